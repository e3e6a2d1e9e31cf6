//! A real S3-compatible store for the backup tests: SeaweedFS, with one set of credentials.
//!
//! The storage servers listen on loopback. The S3 gateway is a separate process, which a test can stop and
//! start quickly. [`Bucket`] accesses the store with `curl`, and thus independently of Balsa's own S3 client.

mod bucket;

pub use bucket::{Bucket, Object};

use crate::binary::{self, text};
use crate::cluster::eventually_at;
use crate::failure::{Context, Failure, Outcome};
use crate::http::{Request, send};
use crate::ports;
use crate::process::{Process, ProcessSpec};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The access key ID that the store accepts.
pub const KEY_ID: &str = "BALSATESTACCESSKEYID";
/// The secret of [`KEY_ID`]. Like a real one, it has characters that must be escaped in a URL.
pub const SECRET: &str = "balsa/test+secret/0123456789abcdefghijkl";

/// The number and size of the writes that show a bucket to be ready. A new SeaweedFS accepts its first write
/// at once, but stalls the following ones for up to 20 s.
const PROBES: usize = 3;
const PROBE_BYTES: usize = 5 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A running SeaweedFS. Dropping it kills the processes and removes their data.
#[derive(Debug)]
pub struct Seaweed {
    gateway: Process,
    storage: Process,
    /// The gateway's addresses for HTTP and HTTPS, as `host:port`.
    address: String,
    tls_address: String,
    ports: Vec<u16>,
    // This field is declared after the processes, so that they are killed before their directory is removed.
    directory: TempDir,
}

impl Seaweed {
    /// Starts a store that serves S3 on free ports of `host`. Runs the binary in `BALSA_WEED`, or `weed` from
    /// the `PATH`.
    pub async fn start(host: Ipv4Addr) -> Outcome<Seaweed> {
        let directory = tempfile::Builder::new().prefix("seaweed-").tempdir_in(binary::scratch()?);
        let directory = directory.context("create a directory for SeaweedFS")?;
        let root = directory.path();
        write_settings(root, &host.to_string())?;

        let mut ports = Vec::new();
        let mut port = || ports::free().inspect(|port| ports.push(*port));
        let (filer, filer_grpc, http, https) = (port()?, port()?, port()?, port()?);
        let storage = [
            "server".to_owned(),
            format!("-dir={}", text(root)?),
            "-ip=127.0.0.1".to_owned(),
            "-master.telemetry=false".to_owned(),
            "-master.volumeSizeLimitMB=256".to_owned(),
            format!("-master.port={}", port()?),
            format!("-master.port.grpc={}", port()?),
            "-volume.max=1000".to_owned(),
            "-volume.minFreeSpace=500MiB".to_owned(),
            format!("-volume.port={}", port()?),
            format!("-volume.port.grpc={}", port()?),
            "-filer".to_owned(),
            format!("-filer.port={filer}"),
            format!("-filer.port.grpc={filer_grpc}"),
        ];
        let gateway = [
            "s3".to_owned(),
            format!("-filer=127.0.0.1:{filer}.{filer_grpc}"),
            format!("-config={}", text(&root.join("s3.json"))?),
            format!("-cert.file={}", text(&root.join("server.crt"))?),
            format!("-key.file={}", text(&root.join("server.key"))?),
            format!("-ip.bind={host}"),
            format!("-port={http}"),
            format!("-port.https={https}"),
            format!("-port.grpc={}", port()?),
            "-port.iceberg=0".to_owned(),
        ];
        let mut seaweed = Seaweed {
            gateway: process(root, &gateway),
            storage: process(root, &storage),
            address: format!("{host}:{http}"),
            tls_address: format!("{host}:{https}"),
            ports,
            directory,
        };
        seaweed.storage.start()?;
        seaweed.resume().await?;
        Ok(seaweed)
    }

    /// Returns the address at which the store serves HTTP, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the store's HTTP URL, for `AWS_ENDPOINT_URL`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the store's HTTPS URL. Its certificate is signed by [`Seaweed::ca`].
    pub fn tls_endpoint(&self) -> String {
        format!("https://{}", self.tls_address)
    }

    /// Returns the path of the private CA's certificate, for `AWS_CA_BUNDLE`.
    pub fn ca(&self) -> PathBuf {
        self.directory.path().join("ca.crt")
    }

    /// Creates a bucket, and waits until it accepts data.
    pub async fn create_bucket(&self, name: &str) -> Outcome<Bucket> {
        let bucket = Bucket::new(&self.endpoint(), name);
        self.explain(bucket.create().await)?;
        let probe = vec![0; PROBE_BYTES];
        for _ in 0..PROBES {
            let stored = eventually_at(POLL_INTERVAL, "a writable bucket", START_TIMEOUT, async || {
                Ok(bucket.put("probe", &probe).await.ok())
            });
            self.explain(stored.await)?;
        }
        bucket.delete("probe").await?;
        Ok(bucket)
    }

    /// Kills the S3 gateway, so that the store refuses connections. The data remains.
    pub fn stop(&mut self) -> Outcome<()> {
        self.gateway.kill()
    }

    /// Starts the S3 gateway on its previous ports, and waits until it responds.
    pub async fn resume(&mut self) -> Outcome<()> {
        self.gateway.start()?;
        let started = eventually_at(POLL_INTERVAL, "SeaweedFS to start", START_TIMEOUT, async || {
            if let Some(status) = self.storage.ended()?.or(self.gateway.ended()?) {
                return Err(Failure(format!("SeaweedFS exited with {status}")));
            }
            Ok(send(&self.address, Request::get("/status"), Duration::from_secs(1)).await.ok().map(drop))
        });
        let started = started.await;
        self.explain(started)
    }

    /// Adds the store's last log lines to a failure.
    pub fn explain<T>(&self, outcome: Outcome<T>) -> Outcome<T> {
        outcome.map_err(|why| {
            let (storage, gateway) = (self.storage.log_tail(10), self.gateway.log_tail(10));
            Failure(format!("{why}\n--- SeaweedFS\n{storage}\n--- S3 gateway\n{gateway}"))
        })
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        // SeaweedFS creates a Unix socket for most of its ports, in a directory that cannot be configured.
        for port in &self.ports {
            for server in ["master-grpc", "volume-grpc", "filer-grpc", "s3-grpc", "filer", "s3"] {
                let _ = fs::remove_file(format!("/tmp/seaweedfs-{server}-{port}.sock"));
            }
        }
    }
}

/// Returns a process of `weed` that has not been started yet. The first argument is the subcommand.
fn process(root: &Path, arguments: &[String]) -> Process {
    Process::new(ProcessSpec {
        binary: std::env::var_os("BALSA_WEED").map_or_else(|| "weed".into(), PathBuf::from),
        data: root.to_owned(),
        log: root.join(&arguments[0]).with_extension("log"),
        // SeaweedFS would also accept the credentials in these variables.
        runner: ["env", "-u", "AWS_ACCESS_KEY_ID", "-u", "AWS_SECRET_ACCESS_KEY"].map(str::to_owned).into(),
        arguments: arguments.to_vec(),
        environment: Vec::new(),
    })
}

/// Writes the credentials (`s3.json`) and the certificates of a store at `host` into `root`.
pub(crate) fn write_settings(root: &Path, host: &str) -> Outcome<()> {
    write_certificates(root, host).context("create certificates for SeaweedFS")?;
    let credentials = json!([{ "accessKey": KEY_ID, "secretKey": SECRET }]);
    let identity = json!({ "name": "tests", "credentials": credentials, "actions": ["Admin"] });
    fs::write(root.join("s3.json"), json!({ "identities": [identity] }).to_string())
        .context("write the configuration of SeaweedFS")
}

/// Writes the certificate of a new CA, and a certificate and key for `host`.
fn write_certificates(root: &Path, host: &str) -> Result<(), Box<dyn std::error::Error>> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "Test CA");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([host.to_owned()])?.signed_by(&key, &ca)?;
    fs::write(root.join("ca.crt"), ca.pem())?;
    fs::write(root.join("server.crt"), certificate.pem())?;
    Ok(fs::write(root.join("server.key"), key.serialize_pem())?)
}
