//! The steps that the scenarios of `k8s-backup` share.

use balsa_backup::BackupName;
use balsa_harness::cluster::eventually_at;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::k8s::{Forward, NAME, NODE_PODS, Namespace, Release, deploy};
use serde_json::{Value, json};
use std::time::Duration;

/// The timeout for each step. The kubelet may take two minutes to mount a Secret that was created after its
/// Pod.
pub(super) const LIMIT: Duration = Duration::from_secs(180);
pub(super) const MEMBERS: u32 = 3;
/// The pause between two runs of `kubectl balsa status`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Sends a request as an administrator, and returns the body of its successful response.
pub(super) async fn call(namespace: &Namespace, request: Request<'_>) -> Outcome<String> {
    let forward = Forward::open(namespace, &format!("pod/{NAME}-0"), 3000).await?;
    let response = send(&format!("127.0.0.1:{}", forward.port()), request, LIMIT).await;
    Ok(response.context(format!("request {}", request.path))?.ensure_success(request.path)?.text())
}

/// Writes the key that the scenarios check.
pub(crate) async fn put(namespace: &Namespace, value: &str) -> Outcome<()> {
    call(namespace, Request::put("/order", &json!({"value": value}).to_string())).await.map(drop)
}

/// Fails unless the key that [`put`] writes has this value.
pub(crate) async fn ensure_value(namespace: &Namespace, value: &str) -> Outcome<()> {
    ensure_contains(&call(namespace, Request::get("/order")).await?, value)
}

pub(crate) fn ensure_contains(output: &str, expected: &str) -> Outcome<()> {
    ensure(output.contains(expected), || format!("`{expected}` is missing in: {output}"))
}

/// Waits until the status shows a backup with all writes so far, and returns its name.
pub(crate) async fn wait_for_backup(release: &Release<'_>) -> Outcome<BackupName> {
    let revision = release.wait_for_leader(LIMIT).await?.store.revision;
    eventually_at(POLL_INTERVAL, &format!("a backup of revision {revision}"), LIMIT, async || {
        let Ok(status) = deploy(release.namespace(), &["status", "--json"]).await else { return Ok(None) };
        let status: Value = serde_json::from_str(&status).context("parse the status")?;
        let newest = status["backups"]["newest"]["name"].as_str().and_then(BackupName::parse);
        Ok(newest.filter(|newest| newest.revision >= revision))
    })
    .await
}

/// Waits until the status gives `reason` for the wait, and checks that no cluster has started. Returns the
/// status.
pub(super) async fn ensure_waiting(release: &Release<'_>, reason: &str) -> Outcome<String> {
    let namespace = release.namespace();
    let mut status = String::new();
    let what = format!("`{reason}` in the status");
    let shown = eventually_at(POLL_INTERVAL, &what, LIMIT, async || {
        ensure(release.pods().await?.iter().all(|pod| !pod.ready), || "a Pod is ready".to_owned())?;
        status = deploy(namespace, &["status"]).await.unwrap_or_else(|Failure(output)| output);
        Ok(status.contains(reason).then_some(()))
    });
    shown.await.map_err(|why| Failure(format!("{why}\n{status}")))?;
    let mark = ["get", "configmap", &format!("{NAME}-founding"), "--output", "jsonpath={.data.cluster}"];
    let cluster = namespace.kubectl(&mark).await?;
    ensure(cluster.is_empty(), || format!("cluster {cluster} was bootstrapped although `{reason}`"))?;
    ensure_contains(&status, "No Pod becomes ready until")?;
    println!("{}", status.lines().find(|line| line.contains(reason)).unwrap_or_default());
    Ok(status)
}

/// Stops the cluster, and deletes its members' volumes.
pub(super) async fn lose_all_volumes(namespace: &Namespace) -> Outcome<()> {
    deploy(namespace, &["scale", "0"]).await?;
    let claims = ["delete", "persistentvolumeclaims", "--selector", NODE_PODS];
    namespace.kubectl(&claims).await.map(drop)
}
