//! Tests of operator-provided TLS certificates, including replacing them while the node runs.

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use balsa_harness::http::Request;
use balsa_harness::keys::KeyFiles;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

/// A temporary directory with the cluster key, its `ca.crt`, and the certificates that a test generates.
struct Files(KeyFiles);

impl Files {
    fn path(&self, name: &str) -> PathBuf {
        self.0.key().with_file_name(name)
    }

    /// Generates a certificate authority and writes it to `NAME.crt`.
    fn authority(&self, name: &str) -> Issuer<'static, KeyPair> {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(self.path(&format!("{name}.crt")), params.self_signed(&key).unwrap().pem()).unwrap();
        Issuer::new(params, key)
    }

    /// Writes NAME.crt and NAME.key, for the host `localhost` and the caller `web`.
    fn issue(&self, name: &str, issuer: &Issuer<'_, KeyPair>, last_year: i32) {
        self.issue_to("web", name, issuer, last_year);
    }

    /// Writes NAME.crt and NAME.key, for the host `localhost` and the given common name.
    fn issue_to(&self, common_name: &str, name: &str, issuer: &Issuer<'_, KeyPair>, last_year: i32) {
        let (key, mut params) =
            (KeyPair::generate().unwrap(), CertificateParams::new(["localhost".into()]).unwrap());
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.not_after = date_time_ymd(last_year, 1, 1);
        fs::write(self.path(&format!("{name}.crt")), params.signed_by(&key, issuer).unwrap().pem()).unwrap();
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// Replaces a file with the concatenation of other files, encoded as Windows editors save them.
    fn replace(&self, name: &str, by: &[&str]) {
        let text: String = by.iter().map(|name| fs::read_to_string(self.path(name)).unwrap()).collect();
        fs::write(self.path(name), format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    }

    async fn start(&self, setting: &str, name: &str) -> Outcome<Cluster> {
        self.start_with(setting, name, &[]).await
    }

    async fn start_with(&self, setting: &str, name: &str, more: &[&str]) -> Outcome<Cluster> {
        let (key, path) = (self.0.key(), self.path(name));
        let arguments = [
            "--cluster-key",
            key.to_str().unwrap(),
            setting,
            path.to_str().unwrap(),
            "--etcd-listen",
            OWN_ADDRESS,
        ];
        Cluster::start(1, &[&arguments, more].concat()).await
    }

    fn curl(&self, arguments: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.current_dir(self.path("")).args(["-sfN", "--noproxy", "*"]).args(arguments.split(' '));
        curl.stdout(Stdio::piped()).kill_on_drop(true);
        curl
    }

    async fn is_served(&self, arguments: &str) -> bool {
        self.curl(arguments).output().await.unwrap().status.success()
    }

    async fn wait_until_served(&self, arguments: &str) -> Outcome<()> {
        eventually(arguments, WAIT_TIMEOUT, async || Ok(self.is_served(arguments).await.then_some(()))).await
    }
}

async fn lacks_curl() -> bool {
    let missing = Command::new("curl").arg("--version").output().await;
    missing.inspect_err(|_| eprintln!("skipped: curl is not installed")).is_err()
}

#[tokio::test]
async fn every_certificate_of_a_chain_is_announced_before_its_end() -> Outcome<()> {
    if lacks_curl().await {
        return Ok(());
    }
    let files = Files(KeyFiles::new()?);
    let root = files.authority("root");

    // Only the intermediate CA expires soon.
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
    params.distinguished_name.push(DnType::CommonName, "middle");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = (SystemTime::now() + Duration::from_secs(10 * 86_400)).into();
    fs::write(files.path("middle.crt"), params.signed_by(&key, &root).unwrap().pem()).unwrap();
    files.issue("tls", &Issuer::new(params, key), 3000);
    files.issue("unused", &root, 2001);
    let chain = ["tls.crt", "middle.crt"].map(|name| fs::read_to_string(files.path(name)).unwrap()).concat();
    fs::write(files.path("tls.crt"), chain).unwrap();
    files.replace("clients.crt", &["root.crt", "middle.crt"]);
    let bundle = ["tls.crt", "unused.crt"].map(|name| fs::read_to_string(files.path(name)).unwrap()).concat();
    fs::write(files.path("bundle.crt"), bundle).unwrap();

    let clients = files.path("clients.crt");
    let cluster = files.start_with("--tls", "", &["--etcd-client-ca", clients.to_str().unwrap()]).await?;
    let etcd = cluster.argument(0, "--etcd-listen")?;
    files
        .wait_until_served(&format!("--cacert ca.crt --cert bundle.crt --key tls.key https://{etcd}/version"))
        .await?;

    let status =
        format!("--cacert ca.crt -u :{} https://{}/v1/cluster", files.0.admin_token()?, cluster.address(0));
    let notes = async || Ok(String::from_utf8(files.curl(&status).output().await.unwrap().stdout).unwrap());
    for (kind, note) in [
        (
            "server_certificate",
            "The certificate `CN=middle` in the setting `tls` of slot 0 expires in 10 days.",
        ),
        ("client_ca", "The CA `CN=middle` in the setting `etcd_client_ca` of slot 0 expires in 10 days."),
        (
            "client_certificate",
            "`CN=middle` in the chain of the client certificate of `web` expires in 10 days.",
        ),
    ] {
        eventually(note, WAIT_TIMEOUT, async || {
            let metrics = cluster.request_ok(0, Request::get("/metrics")).await?.text();
            let is_counted = metrics.contains(&format!("balsa_credentials_expiring{{kind=\"{kind}\"}} 1\n"));
            Ok((is_counted && notes().await?.contains(note)).then_some(()))
        })
        .await?;
    }

    files.issue("tls", &root, 3000);
    files.replace("clients.crt", &["root.crt"]);
    eventually("the notes to go", WAIT_TIMEOUT, async || {
        let notes: String = notes().await?;
        Ok((notes.contains("findings") && !notes.contains("BalsaCertificateEnds")).then_some(()))
    })
    .await
}

#[tokio::test]
async fn the_last_valid_certificate_is_served_until_it_expires() -> Outcome<()> {
    if lacks_curl().await {
        return Ok(());
    }
    let files = Files(KeyFiles::new()?);
    let (old, new) = (files.authority("old"), files.authority("new"));
    files.issue("tls", &old, 3000);
    let mut cluster = files.start("--tls", "").await?;
    let address = cluster.address(0).to_owned();
    let trusting = |whom: &str| {
        format!("--cacert {whom}.crt https://{}/livez", address.replace("127.0.0.1", "localhost"))
    };
    assert!(files.is_served(&trusting("old")).await && !files.is_served(&trusting("ca")).await);
    assert!(files.is_served(&format!("--cacert ca.crt https://{address}/livez")).await, "by another name");

    // A client that trusts only the operator's CA cannot connect by an address that the operator's
    // certificate does not list, and the node logs the reason.
    eventually("the reason in the log", WAIT_TIMEOUT, async || {
        assert!(!files.is_served(&format!("--cacert old.crt https://{address}/livez")).await);
        Ok(cluster.process(0).log().contains("do not include the node's address 127.0.0.1").then_some(()))
    })
    .await?;

    files.issue("next", &new, 3000);
    let next = fs::read(files.path("next.crt")).unwrap();
    for (content, why) in [(&next[..200], "is incomplete"), (&next[..], "the key does not match")] {
        fs::write(files.path("tls.crt"), content).unwrap();
        eventually(why, WAIT_TIMEOUT, async || Ok(cluster.process(0).log().contains(why).then_some(())))
            .await?;
        assert!(files.is_served(&trusting("old")).await, "{why}");
        let metrics = cluster.request_ok(0, Request::get("/metrics")).await?.text();
        assert!(metrics.contains("\nbalsa_certificates_unusable 1\n"));
        assert!(metrics.contains("\nbalsa_certificate_end_time_seconds 32503680000\n"));
    }
    files.replace("tls.key", &["next.key"]);
    files.wait_until_served(&trusting("new")).await?;
    files.issue("tls", &new, 2001);
    files.wait_until_served(&trusting("ca")).await?;
    let why = "cannot be used; only clients that trust the cluster key's certificate";
    eventually(why, WAIT_TIMEOUT, async || Ok(cluster.process(0).log().contains(why).then_some(()))).await?;
    assert!(cluster.process(0).log().contains("it has expired"));
    Ok(())
}

#[tokio::test]
async fn openssl_certificates_are_accepted_or_rejected_with_the_cause() -> Outcome<()> {
    let version = Command::new("openssl").arg("version").output().await;
    if !version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL 3")) {
        eprintln!("skipped: OpenSSL 3 is not installed");
        return Ok(());
    }
    let files = Files(KeyFiles::new()?);
    let san = "-addext subjectAltName=DNS:localhost";
    for (make_key, extension, problem) in [
        ("ecparam -genkey -name prime256v1", san, ""),
        ("ecparam -genkey -name secp384r1", san, ""),
        ("genrsa 2048", san, ""),
        ("genpkey -algorithm ed25519", san, ""),
        ("ecparam -genkey -name secp521r1", san, "the key's type is not supported"),
        ("genrsa 1024", san, "the key's type is not supported"),
        ("genpkey -algorithm ed25519 -aes256 -pass pass:secret", san, "the key is encrypted"),
        ("ecparam -genkey -name prime256v1", "", "no subject alternative name"),
    ] {
        let script = format!(
            "openssl {make_key} >k && openssl req -x509 -key k -passin pass:secret -subj /CN=localhost {extension} -out c"
        );
        let made =
            Command::new("sh").args(["-c", &script]).current_dir(files.path("")).output().await.unwrap();
        assert!(made.status.success(), "{script}: {made:?}");
        let [chain, key] = ["c", "k"].map(|name| fs::read(files.path(name)).unwrap());
        let found = match balsa_tls::ServerCertificate::parse(&chain, &key) {
            Ok(own) => own.defect(std::time::SystemTime::now()).unwrap_or_default(),
            Err(error) => error.to_string(),
        };
        assert!(found.contains(problem) && found.is_empty() == problem.is_empty(), "{script}: {found}");
    }
    Ok(())
}

/// `openssl req -x509` makes a certificate that is its own authority.
#[tokio::test]
async fn the_client_accepts_a_server_certificate_that_is_itself_trusted() -> Outcome<()> {
    let files = Files(KeyFiles::new()?);
    let self_signed = |name: &str| {
        let (key, mut params) =
            (KeyPair::generate().unwrap(), CertificateParams::new(["localhost".into()]).unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(files.path(&format!("{name}.crt")), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(files.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    };
    self_signed("tls");
    self_signed("other");
    let cluster = files.start("--tls", "").await?;
    let endpoint = format!("https://{}", cluster.address(0).replace("127.0.0.1", "localhost"));
    for (trusted, is_accepted) in [("tls.crt", true), ("other.crt", false)] {
        let mut balsa = Command::new(binary::cli()?);
        balsa
            .args(["--endpoints", &endpoint, "--timeout", "3s", "whoami"])
            .env("BALSA_CA", files.path(trusted));
        let said = balsa.env("BALSA_TOKEN", files.0.admin_token()?).output().await.unwrap();
        assert_eq!(said.status.success(), is_accepted, "{trusted}: {said:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_client_certificate_must_be_unexpired_and_from_a_configured_ca() -> Outcome<()> {
    if lacks_curl().await {
        return Ok(());
    }
    let files = Files(KeyFiles::new()?);
    let (old, new) = (files.authority("old"), files.authority("new"));
    for (name, issuer, last_year) in [("of-old", &old, 3000), ("of-new", &new, 3000), ("ended", &old, 2001)] {
        files.issue(name, issuer, last_year);
    }
    files.replace("clients.crt", &["old.crt"]);
    let mut cluster = files.start("--etcd-client-ca", "clients.crt").await?;
    let mut balsa = Command::new(binary::cli()?);
    balsa.args([
        "--endpoints",
        &format!("http://{}", cluster.address(0)),
        "role",
        "put",
        "admin",
        "--member",
        "web",
    ]);
    let said = balsa.env("BALSA_TOKEN", files.0.admin_token()?).output().await.unwrap();
    assert!(said.status.success(), "{said:?}");
    let etcd = cluster.argument(0, "--etcd-listen")?;
    let call = |who: &str, what: &str| {
        format!("--cacert ca.crt --cert {who}.crt --key {who}.key https://{etcd}/v3/{what}")
    };
    let put = |who| call(who, r#"kv/put -d {"key":"YQ=="}"#);
    let watch = async |who| {
        let mut curl =
            files.curl(&call(who, r#"watch -d {"create_request":{"key":"Yg=="}}"#)).spawn().unwrap();
        curl.stdout.as_mut().unwrap().read_u8().await.expect("the watch begins");
        curl
    };
    for (who, is_served) in [("of-old", true), ("of-new", false), ("ended", false)] {
        assert_eq!(files.is_served(&put(who)).await, is_served, "{who}");
    }
    let why = "rejected a client certificate";
    eventually(why, WAIT_TIMEOUT, async || Ok(cluster.process(0).log().contains(why).then_some(()))).await?;

    files.replace("clients.crt", &["old.crt", "new.crt"]);
    files.wait_until_served(&put("of-new")).await?;
    let (mut stays, mut ends) = (watch("of-new").await, watch("of-old").await);
    files.replace("clients.crt", &["new.crt"]);
    eventually("the end of the old authority's connection", WAIT_TIMEOUT, async || {
        assert!(files.is_served(&put("of-new")).await);
        Ok(ends.try_wait().unwrap())
    })
    .await?;
    assert!(!files.is_served(&put("of-old")).await && stays.try_wait().unwrap().is_none());
    Ok(())
}

#[tokio::test]
async fn all_certificates_of_a_ca_can_share_a_principal() -> Outcome<()> {
    if lacks_curl().await {
        return Ok(());
    }
    let files = Files(KeyFiles::new()?);
    let (ours, foreign) = (files.authority("clients"), files.authority("foreign"));
    for (name, issuer) in [("node-1", &ours), ("root", &ours), ("outsider", &foreign)] {
        files.issue_to(name, name, issuer, 3000);
    }
    let mut cluster =
        files.start_with("--etcd-client-ca", "clients.crt", &["--etcd-client-principal", "fleet"]).await?;
    let (etcd, endpoint) = (cluster.argument(0, "--etcd-listen")?, format!("http://{}", cluster.address(0)));
    let (cli, token) = (binary::cli()?, files.0.admin_token()?);
    let balsa = async |arguments: &str| {
        let mut balsa = Command::new(&cli);
        balsa.args(["--endpoints", &endpoint]).args(arguments.split(' ')).env("BALSA_TOKEN", &token);
        let said = balsa.output().await.unwrap();
        assert!(said.status.success(), "{said:?}");
    };
    // Deleting all keys is recorded in the audit log.
    let clear = |who: &str| {
        let call = r#"kv/deleterange -d {"key":"AA==","range_end":"AA=="}"#;
        format!("--cacert ca.crt --cert {who}.crt --key {who}.key https://{etcd}/v3/{call}")
    };

    balsa("role put anonymous --allow public/=read").await;
    assert!(!files.is_served(&clear("root")).await, "the principal has no role yet");
    balsa("role add-member admin fleet").await;
    for (who, is_served) in [("node-1", true), ("root", true), ("outsider", false)] {
        assert_eq!(files.is_served(&clear(who)).await, is_served, "{who}");
    }
    for (who, status) in [("root", 403), ("node-1", 200)] {
        let (caller, status) = (format!("fleet (certificate {who})"), format!("status={status}"));
        eventually(&caller, WAIT_TIMEOUT, async || {
            let log = cluster.process(0).log();
            Ok(log.lines().any(|line| line.contains(&caller) && line.contains(&status)).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn files_with_a_key_certificates_and_a_token_work_as_windows_saves_them() -> Outcome<()> {
    let files = Files(KeyFiles::new()?);
    fs::write(files.path("token"), files.0.admin_token()? + "\n").unwrap();
    let names = ["cluster.key", "ca.crt", "token"];
    let texts = names.map(|name| fs::read_to_string(files.path(name)).unwrap().replace('\n', "\r\n"));
    let encodings: [fn(String) -> Vec<u8>; 2] =
        [String::into_bytes, |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect()];
    for encoded in encodings {
        for (name, text) in names.iter().zip(&texts) {
            fs::write(files.path(name), encoded(format!("\u{feff}{text}"))).unwrap();
        }
        let cluster = Cluster::start(1, &["--cluster-key", files.0.key().to_str().unwrap()]).await?;
        let mut balsa = Command::new(binary::cli()?);
        balsa.args(["--endpoints", &format!("https://{}", cluster.address(0)), "whoami"]);
        balsa.env("BALSA_CA", files.0.ca()).env("BALSA_TOKEN_FILE", files.path("token"));
        let said = balsa.env_remove("BALSA_TOKEN").output().await.unwrap();
        assert!(said.stdout.starts_with(b"root"), "{said:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_secret_in_place_of_its_file_is_not_printed() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let (key, token) = (fs::read_to_string(files.key()).unwrap(), files.admin_token()?);
    let (node, cli) = (binary::node()?, binary::cli()?);
    let whoami = ["--endpoints", "https://127.0.0.1:1", "whoami"];
    for (given, secret) in [(&key, key.lines().nth(2).unwrap()), (&token, token.rsplit('.').next().unwrap())]
    {
        for (program, arguments, variable) in [
            (&node, &["ca", "--cluster-key", given][..], "NONE"),
            (&node, &["ca"], "BALSA_CLUSTER_KEY"),
            (&node, &["serve", "--help"], "BALSA_CLUSTER_KEY"),
            (&cli, &whoami, "BALSA_TOKEN_FILE"),
            (&cli, &["whoami", "--", given], "NONE"),
        ] {
            let mut command = Command::new(program);
            command.args(arguments).env_clear().env("BALSA_CA", files.ca()).env(variable, given);
            let said = command.output().await.unwrap();
            let said = String::from_utf8([said.stdout, said.stderr].concat()).unwrap();
            assert!(said.contains("***") && !said.contains(secret), "{arguments:?} {variable}: {said}");
        }
    }
    Ok(())
}
