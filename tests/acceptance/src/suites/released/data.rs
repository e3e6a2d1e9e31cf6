//! Checks that this build reads the data of a release: the data directories of three nodes, one of which was
//! killed, and a backup.
//!
//! For a release with feature level 3, the fixtures also include the cluster key, and recorded responses from
//! the etcd API and for token-authenticated callers. Later releases add a directory of encrypted scheduled
//! backups.

use super::response;
use balsa_harness::backup;
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_tls::{ClusterKeys, jwt};
use serde::Deserialize;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The number of data directories in `data.tar.xz`: `data/node-1` and so on.
const NODES: usize = 3;

/// A request and the response that every node of the release gave.
#[derive(Deserialize)]
struct Exchange {
    method: String,
    path: String,
    /// The `Balsa-Session` header of a write that the release had already applied. Repeating the write must
    /// return the recorded response.
    #[serde(default)]
    session: String,
    /// The caller's token, or `None` to send the request as an administrator.
    token: Option<String>,
    #[serde(default)]
    body: String,
    #[serde(rename = "answer")]
    response: Value,
}

impl Exchange {
    fn reads_history(&self) -> bool {
        self.path.starts_with("/v1/history")
            || self.path.contains("revision=")
            || self.body.contains(r#""revision":"#)
    }
}

/// Opens a release's data directories and backup with this build. Returns a summary and the differences.
pub(super) async fn open(release: &Path) -> Outcome<(String, Vec<String>)> {
    let file = release.join("answers.json");
    if !file.exists() {
        // A release has no data fixtures if it wrote the same format as the previous release.
        return Ok(("no data of its own".into(), Vec::new()));
    }
    let responses = std::fs::read(&file).context(format!("read {}", file.display()))?;
    let mut responses: Vec<Exchange> =
        serde_json::from_slice(&responses).context(format!("read {}", file.display()))?;
    let mut differences = Vec::new();

    let unpacked = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
    unpack(release, unpacked.path())?;
    let key = unpacked.path().join("cluster.key");
    let (mut settings, mut admin_token) = (Vec::new(), None);
    if key.exists() {
        settings.extend(["--cluster-key", binary::text(&key)?, "--etcd-listen", OWN_ADDRESS]);
        let keys = ClusterKeys::parse(&std::fs::read(&key).context("read the cluster key")?);
        let token = jwt::admin_token(&keys.context("parse the cluster key")?, "tests");
        admin_token = Some(token.context("make an administrator's token")?);
    }
    for responded in responses.iter_mut().filter(|responded| responded.token.is_none()) {
        responded.token.clone_from(&admin_token);
    }

    let mut cluster = Cluster::start(NODES, &settings).await?;
    cluster.kill_all()?;
    for node in 0..NODES {
        cluster.wipe(node)?;
        let released = unpacked.path().join(format!("node-{}", node + 1));
        std::fs::rename(released, &cluster.process(node).spec().data).context("move a data directory")?;
        cluster.restart(node)?;
    }
    let ready = cluster.wait_until_all_are_ready().await;
    cluster.explain(ready)?;
    for node in 0..NODES {
        compare(&cluster, node, &format!("node {node}"), &responses, &mut differences).await?;
    }
    let mut compared = NODES * responses.len();
    drop(cluster);

    // Skip reads of past revisions, because a cluster restored from a backup has no history.
    responses.retain(|responded| !responded.reads_history());
    let mut cluster = Cluster::start(1, &settings).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    backup::restore(&mut cluster, 0, &release.join("backup.balsa"), true).await?;
    cluster.restart(0)?;
    let ready = cluster.wait_until_ready(0).await;
    cluster.explain(ready)?;
    compare(&cluster, 0, "the restored backup", &responses, &mut differences).await?;
    compared += responses.len();
    drop(cluster);

    let (scheduled, key) = (unpacked.path().join("scheduled"), unpacked.path().join("backup.key"));
    if scheduled.exists() {
        settings.extend(["--restore-from", binary::text(&scheduled)?, "--backup-key", binary::text(&key)?]);
        let cluster = Cluster::start(1, &settings).await?;
        compare(&cluster, 0, "the restored scheduled backup", &responses, &mut differences).await?;
        compared += responses.len();
    }
    Ok((format!("{compared} responses of {NODES} nodes and of restored backups compared"), differences))
}

fn unpack(release: &Path, into: &Path) -> Outcome<()> {
    let archive = release.join("data.tar.xz");
    let mut tar = Command::new("tar");
    tar.arg("--extract").arg("--file").arg(&archive).arg("--directory").arg(into);
    let status = tar.arg("--strip-components=1").status().context("run tar")?;
    ensure(status.success(), || format!("tar could not unpack {}: {status}", archive.display()))
}

async fn compare(
    cluster: &Cluster,
    node: usize,
    whose: &str,
    responses: &[Exchange],
    differences: &mut Vec<String>,
) -> Outcome<()> {
    for Exchange { method, path, session, token, body, response } in responses {
        let bearer = token.as_ref().map(|token| format!("Bearer {token}")).unwrap_or_default();
        // Headers with an empty value are not sent.
        let headers =
            &[("content-type", "application/json"), ("balsa-session", session), ("authorization", &bearer)];
        let address =
            cluster.argument(node, if path.starts_with("/v3/") { "--etcd-listen" } else { "--listen" })?;
        let found = send(&address, Request { method, path, headers, body }, WAIT_TIMEOUT).await;
        let found = found.context(format!("{method} {path} at {whose}"))?;
        let difference = response::difference(response, &found.json()?);
        differences.extend(difference.map(|what| format!("{whose}, {method} {path}: {what}")));
    }
    Ok(())
}
