//! `k8s-security`: strangers never get anything from a cluster that is installed closed, while those who may use it notice neither the
//! rotation of its key nor a rolling restart. Its tools work, it keeps its key when it is installed again, and its backup comes back
//! closed. The released chart's cluster goes on through the upgrade, open as before, and is closed in two steps that cut nobody off.

use super::seed_curl::Session;
use crate::binary;
use crate::cluster::eventually;
use crate::failure::{Context, Failure, Outcome, ensure};
use crate::k8s::{Forward, Load, NAME, Namespace, Release, Steady, deploy, is_401, released_chart};
use balsa_tls::{ClusterKeys, new_key};
use balsa_wire::base64;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(150);
const MEMBERS: u32 = 3;
const CALM_WRITES: u64 = 200;
/// What strangers ask for, and how long they rest once all nodes have refused them.
const PATHS: [&str; 3] = ["exampleKey", "v1/cluster", "v1/kv?prefix="];
const STRANGERS_PAUSE: Duration = Duration::from_secs(2);
/// The build whose chart and programs were released.
const RELEASED: &str = "aa0670a";
/// The load's account may write the load's keys.
const ROLES: &str = r#"--set-json=security.roles={"load": {"allow": [{"prefix": "load/", "can": ["read", "write"]},
    {"prefix": "stop/", "can": ["read", "write"]}],
    "members": ["kubernetes:{namespace}/default"]}}"#;

/// Runs the test, and returns its measurements. `quick`: without second installations, and without the upgrade from the released
/// chart.
pub async fn run(quick: bool) -> Outcome<String> {
    let fresh = Namespace::with("balsa-closed", async |namespace| closed(namespace, quick).await).await?;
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

async fn closed(namespace: &Namespace, quick: bool) -> Outcome<String> {
    let release =
        Release::install(namespace, &["security.closed=true", "etcd.enabled=true", &roles(namespace)])
            .await?;
    let done = AtomicBool::new(false);
    let strangers = never_served(&release, &done);
    let steps = async {
        let figures = serve_those_who_may(&release).await?;
        let folder = tempfile::tempdir().context("make a folder for a backup")?;
        let backup = folder.path().join("balsa.backup");
        use_the_tools(&release, binary::text(&backup)?).await?;
        if !quick {
            install_again(&release).await?;
            restore(&release, binary::text(&backup)?).await?;
        }
        Ok::<_, Failure>(figures)
    };
    let legitimate = async {
        let figures = steps.await;
        done.store(true, Ordering::Relaxed);
        figures
    };
    let (strangers, figures) = tokio::join!(strangers, legitimate);
    let figures = figures?;
    let refused = strangers?;
    Ok(format!("closed: 0 requests of strangers served, {refused} answered with a 401, {figures}"))
}

/// Asks every node without a name, from the first moment on. Returns how often the answer was a 401.
async fn never_served(release: &Release<'_>, done: &AtomicBool) -> Outcome<u64> {
    let mut refused = [0; MEMBERS as usize];
    while !done.load(Ordering::Relaxed) {
        let refused_before: u64 = refused.iter().sum();
        for (slot, refused) in refused.iter_mut().enumerate() {
            for path in PATHS {
                match release.stranger(&format!("{NAME}-{slot}"), path).await {
                    Ok(answer) => {
                        return Err(Failure(format!("a stranger got /{path} of slot {slot}: {answer}")));
                    }
                    Err(failure) => *refused += u64::from(is_401(&failure)),
                }
            }
        }
        // To start kubectl again and again takes a whole processor. That is worth it only while a node is starting.
        if refused.iter().sum::<u64>() - refused_before == u64::from(MEMBERS) * PATHS.len() as u64 {
            tokio::time::sleep(STRANGERS_PAUSE).await;
        }
    }
    ensure(!refused.contains(&0), || {
        format!("not every node has answered a stranger with a 401: {refused:?}")
    })?;
    Ok(refused.iter().sum())
}

async fn serve_those_who_may(release: &Release<'_>) -> Outcome<String> {
    let namespace = release.namespace();
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let forward = Forward::open(namespace, &format!("service/{NAME}"), 3000).await?;
    let mut session = Session::new();
    session.four_lines(forward.port())?;
    for (path, served) in [("livez", true), ("readyz", true), ("metrics", true), ("exampleKey", false)] {
        let answer = release.stranger(&format!("{NAME}-0"), path).await;
        let is_right = if served { answer.is_ok() } else { answer.as_ref().is_err_and(is_401) };
        ensure(is_right, || format!("a stranger asks for /{path}: {answer:?}"))?;
    }

    let named = Steady { has_name: true, ..Steady::default() };
    let load = Load::start(namespace, "load", &named).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    // Without TLS, the client keeps its token to itself: it is a stranger, and hears what a Pod needs.
    let service = format!("{NAME}.{}.svc", namespace.name());
    let needs = format!("audience: {service}");
    for (scheme, words) in
        [("https", ["may not read", "forbidden"]), ("http", [&needs, "credentials_required"])]
    {
        let url = format!("{scheme}://{service}:3000");
        let answer =
            namespace.kubectl(&["exec", "load", "--", "/balsa", "--endpoints", &url, "get", "other"]).await;
        let is_refused =
            answer.as_ref().is_err_and(|Failure(why)| words.iter().all(|part| why.contains(part)));
        ensure(is_refused, || format!("a Pod asks {url} for a key that no role gives it: {answer:?}"))?;
    }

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

/// `kubectl balsa` and `helm test` need nothing more than in an open cluster.
async fn use_the_tools(release: &Release<'_>, backup: &str) -> Outcome<()> {
    let namespace = release.namespace();
    deploy(namespace, &["status"]).await?; // it fails if no node tells it of a leader
    deploy(namespace, &["backup", backup]).await?;
    release.test().await.context("pass helm test")?;
    release.wait_until_whole(MEMBERS, LIMIT).await.map(drop)
}

/// The Secret goes with the chart, and the nodes' copies fill the next one.
async fn install_again(release: &Release<'_>) -> Outcome<()> {
    let namespace = release.namespace();
    let before = published_keys(namespace).await?;
    release.uninstall(LIMIT).await?;
    Release::install(namespace, &["security.closed=true"]).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let after = eventually("the certificate to be published", LIMIT, async || {
        Ok(Some(published_keys(namespace).await?).filter(|keys| !keys.is_empty()))
    });
    let after = after.await?;
    ensure(after == before, || {
        format!("installed again on its volumes, it has the key {after}, not {before}")
    })
}

/// The backup of a closed cluster gives one, also in an installation that does not ask for it.
async fn restore(release: &Release<'_>, backup: &str) -> Outcome<()> {
    let namespace = release.namespace();
    release.uninstall(LIMIT).await?;
    namespace.kubectl(&["delete", "persistentvolumeclaims", "--all"]).await?;
    Release::install(namespace, &["replicaCount=0", &format!("initialSize={MEMBERS}")]).await?;
    deploy(namespace, &["restore", backup, "--yes", "--without-tokens"]).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    wait_until_closed(release).await
}

async fn wait_until_closed(release: &Release<'_>) -> Outcome<()> {
    eventually("strangers to get a 401", LIMIT, async || {
        Ok(release.refuses_stranger(&format!("{NAME}-0"), "v1/cluster").await.then_some(()))
    })
    .await
}

/// The names of the keys whose certificates clients can have.
async fn published_keys(namespace: &Namespace) -> Outcome<String> {
    namespace.kubectl(&["get", "configmap", &format!("{NAME}-ca"), "--output", "jsonpath={.data.keys}"]).await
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
        Ok((published_keys(namespace).await? == names.join(",")).then_some(()))
    })
    .await
}

async fn upgrade(namespace: &Namespace) -> Outcome<String> {
    let (_folder, chart) = released_chart(RELEASED)?;
    let release = Release::install_chart(namespace, &chart, &[]).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let load = Load::start(namespace, "load", &Steady::default()).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    release.upgrade(&[]).await?;
    release.wait_for_rollout(LIMIT).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;

    // Roles bring the key, and leave the cluster open while its programs get names.
    release.upgrade(&[&roles(namespace)]).await?;
    release.wait_for_rollout(LIMIT).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    let named = Load::start(namespace, "named", &Steady { has_name: true, ..Steady::default() }).await?;
    let report = load.finish().await?;
    report.ensure_unharmed()?;
    release.stranger(&format!("{NAME}-0"), "v1/cluster").await.context("go on as before")?;

    release.upgrade(&["security.closed=true"]).await?;
    release.wait_for_rollout(LIMIT).await?;
    wait_until_closed(&release).await?;
    release.wait_until_whole(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    named.finish().await?.ensure_unharmed()?;
    Ok(format!(
        "released chart: {} writes without a failure through the upgrade, then closed",
        report.writes.ok
    ))
}
