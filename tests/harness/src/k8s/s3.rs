//! SeaweedFS in a Pod: an S3 store that Balsa's Pods reach over HTTPS, with a private CA.
//!
//! With `KUBELAB`, the image is made from the binary in `BALSA_WEED`. Any other cluster must already have the
//! image that `BALSA_WEED_IMAGE` names, with `weed` on its `PATH`.

use super::{Forward, Lab, Namespace, run_command};
use crate::binary::text;
use crate::cluster::eventually_at;
use crate::failure::{Context, Failure, Outcome};
use crate::seaweed::{self, Bucket, KEY_ID, SECRET};
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

/// The name of the store's Pod, Service and Secret, and of the objects that [`S3Store::grant_access`]
/// creates.
const STORE: &str = "s3";
const HTTP_PORT: u16 = 8333;
const HTTPS_PORT: u16 = 8443;
const START_LIMIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A running store with one bucket.
#[derive(Debug)]
pub struct S3Store<'a> {
    namespace: &'a Namespace,
    forward: Forward,
    bucket: Bucket,
    certificates: TempDir,
}

impl S3Store<'_> {
    /// The chart values that refer to the objects of [`S3Store::grant_access`].
    pub const VALUES: &'static str = "backup.secret=s3,backup.caConfigMap=s3";

    /// Starts the store in `namespace`, and waits until its bucket accepts data.
    pub async fn start(namespace: &Namespace) -> Outcome<S3Store<'_>> {
        let certificates = tempfile::tempdir().context("create a directory for certificates")?;
        seaweed::write_settings(certificates.path(), &host(namespace))?;
        let files = format!("--from-file={}", text(certificates.path())?);
        namespace.kubectl(&["create", "secret", "generic", STORE, &files]).await?;
        namespace.apply(&pod(&image(namespace.lab()).await?)).await?;
        let timeout = format!("--timeout={}s", START_LIMIT.as_secs());
        let ready =
            ["--namespace", namespace.name(), "wait", "pod", STORE, "--for=condition=Ready", &timeout];
        namespace.lab().call("kubectl", &ready, "", START_LIMIT).await?;

        let forward = Forward::open(namespace, &format!("pod/{STORE}"), HTTP_PORT).await?;
        let bucket = Bucket::new(&format!("http://127.0.0.1:{}", forward.port()), "backups");
        bucket.create().await?;
        eventually_at(POLL_INTERVAL, "a writable bucket", START_LIMIT, async || {
            Ok(bucket.put("probe", b"probe").await.ok())
        })
        .await?;
        let store = S3Store { namespace, forward, bucket, certificates };
        store.resume().await?;
        Ok(store)
    }

    /// Returns the bucket.
    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// Returns the environment variables with which a process on this machine accesses the store.
    pub fn variables(&self) -> [(&'static str, String); 3] {
        variables(format!("http://127.0.0.1:{}", self.forward.port()))
    }

    /// Creates a Secret with the store's credentials and endpoint in `namespace`, and a ConfigMap with its
    /// CA.
    pub async fn grant_access(&self, namespace: &Namespace) -> Outcome<()> {
        let endpoint = format!("https://{}:{HTTPS_PORT}", host(self.namespace));
        let data: Value = variables(endpoint).into_iter().collect();
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": STORE}, "stringData": data});
        namespace.apply(&secret).await?;
        let ca = format!("--from-file={}", text(&self.certificates.path().join("ca.crt"))?);
        namespace.kubectl(&["create", "configmap", STORE, &ca]).await.map(drop)
    }

    /// Makes the store unreachable for Pods. Its data remains.
    pub async fn stop(&self) -> Outcome<()> {
        self.namespace.apply(&service("nothing")).await
    }

    /// Makes the store reachable for Pods.
    pub async fn resume(&self) -> Outcome<()> {
        self.namespace.apply(&service(STORE)).await
    }
}

fn host(namespace: &Namespace) -> String {
    format!("{STORE}.{}.svc", namespace.name())
}

fn variables(endpoint: String) -> [(&'static str, String); 3] {
    [
        ("AWS_ACCESS_KEY_ID", KEY_ID.into()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.into()),
        ("AWS_ENDPOINT_URL", endpoint),
    ]
}

/// A container image with SeaweedFS.
struct Image {
    name: String,
    /// The command that runs `weed` in the image.
    command: &'static [&'static str],
}

/// Returns SeaweedFS's image. Builds and loads it if necessary.
async fn image(lab: &Lab) -> Outcome<Image> {
    if let Ok(name) = std::env::var("BALSA_WEED_IMAGE") {
        return Ok(Image { name, command: &["weed"] });
    }
    let weed = std::env::var_os("BALSA_WEED");
    let weed = weed.ok_or_else(|| Failure("set BALSA_WEED or BALSA_WEED_IMAGE".into()))?;
    let directory = tempfile::tempdir().context("create a directory for an image")?;
    let (root, tar) = (directory.path().join("root"), directory.path().join("image.tar"));
    // The binary of conda-forge needs no libraries, but it needs the dynamic loader, which this process has
    // mapped too.
    let maps = std::fs::read_to_string("/proc/self/maps").context("read this process's memory map")?;
    let loader = maps.split_whitespace().find(|word| word.contains("/ld-"));
    let loader = loader.ok_or_else(|| Failure("cannot find the dynamic loader".into()))?;
    let link = || {
        std::fs::create_dir(&root)?;
        std::os::unix::fs::symlink(loader, root.join("ld.so"))?;
        std::os::unix::fs::symlink(std::fs::canonicalize(&weed)?, root.join("weed"))
    };
    link().context("link to BALSA_WEED")?;
    let image = "seaweedfs:test";
    let mut build = Command::new("python3");
    build.arg(crate::workspace().join("deploy/image.py"));
    build.arg(&root).args([image, "test"]).arg(&tar);
    run_command(build, "", START_LIMIT).await?;
    lab.load_image(&tar).await?;
    Ok(Image { name: image.to_owned(), command: &["/ld.so", "/weed"] })
}

fn pod(image: &Image) -> Value {
    let arguments = [
        "server",
        "-dir=/tmp",
        "-ip=127.0.0.1",
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=64",
        "-volume.minFreeSpace=100MiB",
        "-s3",
        "-s3.ip.bind=0.0.0.0",
        &format!("-s3.port={HTTP_PORT}"),
        &format!("-s3.port.https={HTTPS_PORT}"),
        "-s3.port.iceberg=0",
        "-s3.config=/settings/s3.json",
        "-s3.cert.file=/settings/server.crt",
        "-s3.key.file=/settings/server.key",
    ];
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": STORE, "labels": {"app": STORE}},
        "spec": {
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 1,
            "securityContext": {"runAsNonRoot": true, "runAsUser": 65532, "seccompProfile": {"type": "RuntimeDefault"}},
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "settings", "secret": {"secretName": STORE}}],
            "containers": [{
                "name": STORE,
                "image": image.name,
                "imagePullPolicy": "Never",
                "resources": {"requests": {"cpu": "100m"}},
                "command": image.command,
                "args": arguments,
                "workingDir": "/tmp",
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                "readinessProbe": {"httpGet": {"path": "/status", "port": HTTP_PORT}, "periodSeconds": 1, "failureThreshold": 30},
                "volumeMounts": [{"name": "data", "mountPath": "/tmp"}, {"name": "settings", "mountPath": "/settings"}],
            }],
        },
    })
}

/// Returns the store's Service, which selects the Pods with the label `app`.
fn service(app: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": STORE},
        "spec": {"selector": {"app": app}, "ports": [{"port": HTTPS_PORT}]},
    })
}
