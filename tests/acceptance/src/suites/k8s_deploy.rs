//! The `k8s-deploy` test: runs `balsa-deploy` on a cluster that it rendered itself. Covers `render`,
//! `status`, `scale`, `backup` and `restore`, including their safety checks. `k8s-upgrade` covers `upgrade`,
//! `k8s-quorum-loss` covers `recover`, and `k8s-install` covers `failover-test`.

use balsa_harness::binary;
use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::k8s::{Forward, NAME, Namespace, Release, deploy};
use balsa_wire::backup::Reader;
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};

/// The timeout for each wait in this test.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const INITIAL_MEMBERS: u32 = 3;
const VALUE: &str = "{\"value\":\"kept\"}";

/// Runs the `k8s-deploy` test, and returns its measurements.
pub(crate) async fn run() -> Outcome<String> {
    Namespace::with("balsa-deploy", async |namespace| use_the_tool(namespace).await).await
}

async fn use_the_tool(namespace: &Namespace) -> Outcome<String> {
    let lab = namespace.lab();
    let size = INITIAL_MEMBERS.to_string();
    let objects = deploy(namespace, &["render", "--size", &size, "--image", lab.image()]).await?;
    let objects = objects.replace("imagePullPolicy: IfNotPresent", "imagePullPolicy: Never");
    let apply = ["--namespace", namespace.name(), "apply", "--filename", "-"];
    lab.call("kubectl", &apply, &objects, WAIT_TIMEOUT).await?;
    let release = Release::existing(namespace);
    release.wait_until_healthy(INITIAL_MEMBERS, WAIT_TIMEOUT).await?;
    expect_output(namespace, &["status"], "The cluster is healthy.").await?;
    let cluster = status(namespace).await?["cluster"].clone();
    put(namespace).await?;

    let folder = tempfile::tempdir().context("create a directory for a backup")?;
    let backup = folder.path().join("balsa.backup");
    let backup_bytes = back_up(namespace, &cluster, &backup).await?;

    let mut walked = INITIAL_MEMBERS.to_string();
    let started = Instant::now();
    for size in [5, 1, 3] {
        deploy(namespace, &["scale", &size.to_string()]).await?;
        // A short timeout is enough, because `balsa-deploy` has already waited for the members.
        release.wait_until_healthy(size, Duration::from_secs(5)).await?;
        walked.push_str(&format!("-{size}"));
    }
    let scaled = started.elapsed();
    expect_error(namespace, &["recover", "--yes"], "nothing to recover").await?;
    wait_until_available(namespace, &size).await?;
    // A broken image stops the rollout at its first Pod. Upgrading to the old image rolls it back.
    expect_error(namespace, &["--timeout", "10", "upgrade", "no-such-image:1"], "no other Pod is touched")
        .await?;
    expect_error(namespace, &["status"], "An update is held back").await?;
    deploy(namespace, &["upgrade", lab.image()]).await?;
    release.wait_until_healthy(INITIAL_MEMBERS, WAIT_TIMEOUT).await?;

    // A StatefulSet rollout would only reach a failed Pod 0 after restarting the other Pods. With
    // `--allow-degraded`, `balsa-deploy upgrade` replaces Pod 0 first.
    namespace.kubectl(&["set", "image", &format!("pod/{NAME}-0"), "balsa=no-such-image:1"]).await?;
    eventually("Pod 0 to fail", WAIT_TIMEOUT, async || {
        let output = deploy(namespace, &["status"]).await.unwrap_or_else(|Failure(output)| output);
        Ok(output.contains("no-such-image").then_some(()))
    })
    .await?;
    expect_error(namespace, &["upgrade", lab.old_image()?], "while Pod 0 is down").await?;
    deploy(namespace, &["upgrade", lab.old_image()?, "--allow-degraded"]).await?;
    release.wait_until_healthy(INITIAL_MEMBERS, WAIT_TIMEOUT).await?;

    let retention = |when: &str| {
        format!("{{\"spec\":{{\"persistentVolumeClaimRetentionPolicy\":{{\"whenScaled\":\"{when}\"}}}}}}")
    };
    let statefulset = format!("statefulset/{NAME}");
    namespace.kubectl(&["patch", &statefulset, "--patch", &retention("Delete")]).await?;
    expect_error(namespace, &["scale", "0"], "delete every volume").await?;
    namespace.kubectl(&["patch", &statefulset, "--patch", &retention("Retain")]).await?;
    deploy(namespace, &["scale", "0"]).await?;
    expect_output(namespace, &["status"], "The cluster is scaled to zero").await?;
    // Scaling to one Pod must be rejected: with five members' volumes, a single Pod could neither serve
    // requests nor remove members.
    expect_error(namespace, &["scale", "1"], "3 are needed for a quorum").await?;
    expect_output(namespace, &["recover"], "The cluster is scaled to zero").await?;
    deploy(namespace, &["scale", &size]).await?;
    ensure(status(namespace).await?["cluster"] == cluster, || "a different cluster came back".into())?;
    ensure_kept(namespace).await?;
    let restored = restore_here(namespace, &release, binary::text(&backup)?, &cluster).await?;
    Ok(format!(
        "rendered and founded, a whole backup of {backup_bytes} bytes, {walked} in {:.0} s, stopped and started with all data, \
         restored in {:.0} s",
        scaled.as_secs_f64(),
        restored.as_secs_f64()
    ))
}

/// Restores a backup into the installation that it came from. This is only allowed once the installation is
/// scaled to zero and its volumes are empty.
async fn restore_here(
    namespace: &Namespace,
    release: &Release<'_>,
    backup: &str,
    old: &Value,
) -> Outcome<Duration> {
    expect_error(namespace, &["restore", backup, "--yes"], "replicas, but a backup can only be restored")
        .await?;
    deploy(namespace, &["scale", "0"]).await?;
    expect_error(namespace, &["restore", backup, "--yes"], "is not blank: it holds a member").await?;
    expect_output(namespace, &["recover"], "The cluster is scaled to zero").await?;
    // No volume was lost, so `balsa-deploy recover` only starts the existing cluster again.
    deploy(namespace, &["recover", "--yes"]).await?;
    release.wait_until_healthy(INITIAL_MEMBERS, WAIT_TIMEOUT).await?;
    ensure(status(namespace).await?["cluster"] == *old, || "recover replaced a complete cluster".into())?;
    deploy(namespace, &["scale", "0"]).await?;
    namespace.kubectl(&["delete", "persistentvolumeclaims", "--all"]).await?;
    expect_output(namespace, &["restore", backup], "again with --yes").await?;
    let started = Instant::now();
    deploy(namespace, &["restore", backup, "--yes"]).await?;
    let restored = started.elapsed();
    release.wait_until_healthy(INITIAL_MEMBERS, WAIT_TIMEOUT).await?;
    ensure(status(namespace).await?["cluster"] != *old, || {
        "the restored cluster has the old one's id".into()
    })?;
    ensure_kept(namespace).await?;
    Ok(restored)
}

/// Waits until the StatefulSet counts its Pods as available. Until then, a rolling update would not replace
/// any Pod.
async fn wait_until_available(namespace: &Namespace, replicas: &str) -> Outcome<()> {
    let path = "jsonpath={.status.availableReplicas}";
    eventually("all Pods to have been ready for a while", WAIT_TIMEOUT, async || {
        let available = namespace.kubectl(&["get", &format!("statefulset/{NAME}"), "--output", path]).await?;
        Ok((available.trim() == replicas).then_some(()))
    })
    .await
}

/// Takes a backup, verifies the whole file, and returns the file's size in bytes.
async fn back_up(namespace: &Namespace, cluster: &Value, file: &Path) -> Outcome<u64> {
    deploy(namespace, &["backup", binary::text(file)?]).await?;
    let bytes = std::fs::read(file).context("read the backup")?;
    let mut reader = Reader::default();
    let header = reader.check(&bytes).context("check the backup")?;
    reader.finish().context("find the backup's end")?;
    let of_all =
        header.as_ref().is_some_and(|header| header.keys == 1 && *cluster == header.cluster.as_str());
    ensure(of_all, || format!("the backup of cluster {cluster} with one key has the header {header:?}"))?;
    Ok(reader.taken())
}

async fn expect_output(namespace: &Namespace, arguments: &[&str], words: &str) -> Outcome<()> {
    let output = deploy(namespace, arguments).await?;
    ensure(output.contains(words), || format!("{arguments:?} does not print `{words}`, but: {output}"))
}

async fn expect_error(namespace: &Namespace, arguments: &[&str], why: &str) -> Outcome<()> {
    match deploy(namespace, arguments).await {
        Ok(output) => Err(Failure(format!("{arguments:?} is not refused: {output}"))),
        Err(Failure(output)) => {
            ensure(output.contains(why), || format!("{arguments:?} does not print `{why}`, but: {output}"))
        }
    }
}

async fn status(namespace: &Namespace) -> Outcome<Value> {
    let output = deploy(namespace, &["status", "--json"]).await?;
    serde_json::from_str(&output).context(format!("read the status: {output}"))
}

async fn put(namespace: &Namespace) -> Outcome<()> {
    let forward = Forward::open(namespace, &format!("service/{NAME}"), 3000).await?;
    let written =
        send(&format!("127.0.0.1:{}", forward.port()), Request::put("/key", VALUE), WAIT_TIMEOUT).await;
    let written = written.context("write a key")?;
    ensure(written.is_success(), || format!("a write got the response {}", written.text()))
}

async fn ensure_kept(namespace: &Namespace) -> Outcome<()> {
    let forward = Forward::open(namespace, &format!("service/{NAME}"), 3000).await?;
    let read = send(&format!("127.0.0.1:{}", forward.port()), Request::get("/key"), WAIT_TIMEOUT).await;
    let read = read.context("read a key")?.text();
    ensure(read.contains("\"kept\""), || format!("the written key reads as {read}"))
}
