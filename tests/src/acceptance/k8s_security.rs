//! `k8s-security`: strangers never get anything from a cluster that is installed closed, while those who may use it notice neither the
//! rotation of its key nor a rolling restart. The released chart's cluster goes on through the upgrade, open as before, until
//! `security.closed` closes it.

use super::seed_curl::Session;
use crate::cluster::eventually;
use crate::failure::{Context, Failure, Outcome, ensure};
use crate::k8s::{Forward, Load, NAME, Namespace, Release, Steady};
use balsa_tls::{ClusterKeys, new_key};
use balsa_wire::base64;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(150);
const MEMBERS: u32 = 3;
const CALM_WRITES: u64 = 200;
/// The build whose chart and programs were released.
const RELEASED: &str = "aa0670a";
/// The load's account may write the load's keys.
const ROLES: &str = r#"--set-json=security.roles={"load": {"allow": [{"prefix": "load/", "can": ["read", "write"]},
    {"prefix": "stop/", "can": ["read", "write"]}],
    "members": ["kubernetes:{namespace}/default"]}}"#;

/// Runs the test, and returns its measurements. `quick`: without the upgrade from the released chart.
pub async fn run(quick: bool) -> Outcome<String> {
    let fresh = Namespace::with("balsa-closed", async |namespace| closed(namespace).await).await?;
    match quick {
        true => Ok(fresh),
        false => {
            let upgraded =
                Namespace::with("balsa-released", async |namespace| upgrade(namespace).await).await?;
            Ok(format!("{fresh}; {upgraded}"))
        }
    }
}

fn roles(namespace: &Namespace) -> String {
    ROLES.replace("{namespace}", namespace.name())
}

async fn closed(namespace: &Namespace) -> Outcome<String> {
    let release =
        Release::install(namespace, &["security.closed=true", "etcd.enabled=true", &roles(namespace)])
            .await?;
    let (done, asked) = (AtomicBool::new(false), AtomicU64::new(0));
    let strangers = never_served(&release, &done, &asked);
    let legitimate = async {
        let figures = serve_those_who_may(&release).await;
        done.store(true, Ordering::Relaxed);
        figures
    };
    let (strangers, figures) = tokio::join!(strangers, legitimate);
    let figures = figures?;
    strangers?;
    Ok(format!("closed: 0 of {} requests of strangers served, {figures}", asked.load(Ordering::Relaxed)))
}

/// Asks every node without a name, from the first moment on.
async fn never_served(release: &Release<'_>, done: &AtomicBool, asked: &AtomicU64) -> Outcome<()> {
    while !done.load(Ordering::Relaxed) {
        for slot in 0..MEMBERS {
            for path in ["exampleKey", "v1/cluster", "v1/kv?prefix="] {
                if let Ok(answer) = release.stranger(&format!("{NAME}-{slot}"), path).await {
                    return Err(Failure(format!("a stranger got /{path} of slot {slot}: {answer}")));
                }
                asked.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
    Ok(())
}

async fn serve_those_who_may(release: &Release<'_>) -> Outcome<String> {
    let namespace = release.namespace();
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let forward = Forward::open(namespace, &format!("service/{NAME}"), 3000).await?;
    let mut session = Session::new();
    session.four_lines(forward.port())?;
    for (path, served) in [("livez", true), ("readyz", true), ("metrics", true), ("exampleKey", false)] {
        let answer = release.stranger(&format!("{NAME}-0"), path).await;
        ensure(answer.is_ok() == served, || format!("a stranger asks for /{path}: {answer:?}"))?;
    }

    let named = Steady { has_name: true, ..Steady::default() };
    let load = Load::start(namespace, "load", &named).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    let url = format!("https://{NAME}.{}.svc:3000", namespace.name());
    let other = ["exec", "load", "--", "/balsa", "--endpoints", &url, "get", "other"];
    let Err(Failure(why)) = namespace.kubectl(&other).await else {
        return Err(Failure("a service account may read what no role gives it".into()));
    };
    ensure(why.contains("may not read"), || format!("a service account reads another key: {why}"))?;

    // A new key: first beside the old one, then in front of it, then alone.
    let secret = format!("{NAME}-key");
    let old = ["get", "secret", &secret, "--output", r"jsonpath={.data.cluster\.key}"];
    let old =
        base64::decode(namespace.kubectl(&old).await?.trim()).and_then(|old| String::from_utf8(old).ok());
    let old = old.ok_or_else(|| Failure(format!("{secret} has no key")))?;
    let new = new_key().context("make a key")?;
    use_keys(release, &format!("{old}{new}")).await?;
    let second = Load::start(namespace, "load-with-both", &named).await?;
    let first = load.finish().await?;
    use_keys(release, &format!("{new}{old}")).await?;
    use_keys(release, &new).await?;

    namespace.kubectl(&["rollout", "restart", &format!("statefulset/{NAME}")]).await?;
    release.wait_for_rollout(LIMIT).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    let second = second.finish().await?;
    for report in [&first, &second] {
        report.ensure_unharmed()?;
    }
    Ok(format!(
        "{} answers to curl, {} writes and {} reads of a service account without a failure through a new key and a rolling restart",
        session.compared(),
        first.writes.ok + second.writes.ok,
        first.reads.ok + second.reads.ok
    ))
}

/// Gives the nodes this key file, and waits until all of them use it, and clients can have its certificates.
async fn use_keys(release: &Release<'_>, file: &str) -> Outcome<()> {
    let namespace = release.namespace();
    let patch = json!({ "data": { "cluster.key": base64::encode(file.as_bytes()) } }).to_string();
    namespace.kubectl(&["patch", "secret", &format!("{NAME}-key"), "--patch", &patch]).await?;
    let names = ClusterKeys::parse(file.as_bytes()).context("parse the key")?.names();
    eventually("all nodes to use the key", LIMIT, async || {
        for pod in release.pods().await? {
            let status = ["exec", &pod.name, "--", "/balsa", "status", "--output", "json"];
            let status: Value =
                serde_json::from_str(&namespace.kubectl(&status).await?).context("parse the status")?;
            if status["security"]["keys"] != json!(names) {
                return Ok(None);
            }
        }
        let published = ["get", "configmap", &format!("{NAME}-ca"), "--output", "jsonpath={.data.keys}"];
        Ok((namespace.kubectl(&published).await? == names.join(",")).then_some(()))
    })
    .await
}

async fn upgrade(namespace: &Namespace) -> Outcome<String> {
    let (_folder, chart) = released_chart()?;
    let release = Release::install_chart(namespace, &chart).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let load = Load::start(namespace, "load", &Steady::default()).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    release.upgrade(&[]).await?;
    release.wait_for_rollout(LIMIT).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    let report = load.finish().await?;
    report.ensure_unharmed()?;
    release.stranger(&format!("{NAME}-0"), "v1/cluster").await.context("go on as before")?;

    release.upgrade(&["security.closed=true", &roles(namespace)]).await?;
    release.wait_for_rollout(LIMIT).await?;
    eventually("the cluster to be closed", LIMIT, async || {
        Ok(release.stranger(&format!("{NAME}-0"), "v1/cluster").await.is_err().then_some(()))
    })
    .await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let named = Load::start(namespace, "named", &Steady { has_name: true, ..Steady::default() }).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    named.finish().await?.ensure_unharmed()?;
    Ok(format!(
        "released chart: {} writes without a failure through the upgrade, then closed",
        report.writes.ok
    ))
}

/// The chart as it was released.
fn released_chart() -> Outcome<(TempDir, PathBuf)> {
    let folder = tempfile::tempdir().context("make a folder")?;
    let root = env!("CARGO_MANIFEST_DIR");
    let script = r#"git -C "$1" archive "$2" charts/balsa | tar -x -C "$3""#;
    let mut shell = Command::new("bash");
    shell.args(["-o", "pipefail", "-c", script, "bash", &format!("{root}/.."), RELEASED]).arg(folder.path());
    let status = shell.status().context("unpack the released chart")?;
    ensure(status.success(), || format!("git has no {RELEASED}: this test needs the whole history"))?;
    let chart = folder.path().join("charts/balsa");
    Ok((folder, chart))
}
