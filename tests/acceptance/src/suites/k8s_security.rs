//! The `k8s-security` test: authentication on Kubernetes.
//!
//! A cluster installed with authentication must never serve an unauthenticated client, and neither key
//! rotation nor a rolling restart may fail an authorized request. The tools must work, a reinstall must keep
//! the cluster key, and a restored backup must still require authentication. A cluster from the previous
//! chart must survive the upgrade with authentication still disabled, and then enable it in two steps without
//! locking out any client.

mod application;
mod service;
mod upgrades;

use super::k8s_chart::{load_previous_image, previous_chart};
use balsa_harness::binary;
use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::k8s::{Forward, Load, NAME, Namespace, Release, Steady, deploy, is_401};
use balsa_harness::readme::Session;
use balsa_tls::{ClusterKeys, new_key};
use balsa_wire::base64;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(150);
const MEMBERS: u32 = 3;
const CALM_WRITES: u64 = 200;
/// The paths that unauthenticated clients request. The clients pause for `ANONYMOUS_PAUSE` once every node
/// has rejected every path.
const PATHS: [&str; 3] = ["exampleKey", "v1/cluster", "v1/kv?prefix="];
const ANONYMOUS_PAUSE: Duration = Duration::from_secs(2);
/// A role that lets the load generator's service account read and write its keys.
const ROLES: &str = r#"--set-json=security.roles={"load": {"allow": [{"prefix": "load/", "can": ["read", "write"]},
    {"prefix": "stop/", "can": ["read", "write"]}],
    "members": ["kubernetes:{namespace}/default"]}}"#;

/// Runs the `k8s-security` test, and returns its measurements. `quick` skips the second installations and the
/// upgrade from the previous chart.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    let mut figures = Vec::new();
    if !quick {
        figures.push(Namespace::with("balsa-released", async |namespace| upgrade(namespace).await).await?);
    }
    figures.push(Namespace::with("balsa-closed", async |it| fresh_install(it, quick).await).await?);
    Ok(figures.join("; "))
}

/// Returns the commands of a page that contain `text`. They add the page's role to the lab's values, in place of
/// the reader's file.
fn with_documented_role(page: &str, text: &str) -> Outcome<String> {
    let role = balsa_harness::k8s::documented(page, "kubernetes:shop/")?;
    let commands = balsa_harness::k8s::documented(page, text)?;
    Ok(commands.replace("-f values.yaml", &format!("--reuse-values -f - <<END\n{role}END")))
}

fn roles(namespace: &Namespace) -> String {
    ROLES.replace("{namespace}", namespace.name())
}

async fn fresh_install(namespace: &Namespace, quick: bool) -> Outcome<String> {
    let release = Release::install(
        namespace,
        &["security.allowAnonymous=null", "etcd.enabled=true", &roles(namespace)],
    )
    .await?;
    let done = AtomicBool::new(false);
    let strangers = never_served(&release, &done);
    let steps = async {
        let figures = serve_authorized_clients(&release).await?;
        let sidecar =
            Namespace::with("balsa-shop", async |shop| application::run(&release, shop).await).await?;
        let service =
            Namespace::with("balsa-greeter", async |shop| service::run(&release, shop).await).await?;
        let folder = tempfile::tempdir().context("make a folder for a backup")?;
        let backup = folder.path().join("balsa.backup");
        use_the_tools(&release, binary::text(&backup)?).await?;
        if !quick {
            install_again(&release).await?;
            restore(&release, binary::text(&backup)?).await?;
        }
        Ok::<_, Failure>(format!("{figures}, {sidecar}, {service}"))
    };
    let legitimate = async {
        let figures = steps.await;
        done.store(true, Ordering::Relaxed);
        figures
    };
    let (strangers, figures) = tokio::join!(strangers, legitimate);
    let figures = figures?;
    let rejected = strangers?;
    Ok(format!("closed: 0 requests of strangers served, {rejected} answered with a 401, {figures}"))
}

/// Sends unauthenticated requests to every node from the start of the installation, and fails if one
/// succeeds. Returns the number of 401 responses.
async fn never_served(release: &Release<'_>, done: &AtomicBool) -> Outcome<u64> {
    let mut rejected = [0; MEMBERS as usize];
    while !done.load(Ordering::Relaxed) {
        let rejected_before: u64 = rejected.iter().sum();
        for (slot, rejected) in rejected.iter_mut().enumerate() {
            for path in PATHS {
                match release.stranger(&format!("{NAME}-{slot}"), path).await {
                    Ok(response) => {
                        return Err(Failure(format!("a stranger got /{path} of slot {slot}: {response}")));
                    }
                    Err(failure) => *rejected += u64::from(is_401(&failure)),
                }
            }
        }
        // Running kubectl in a tight loop uses a whole CPU, so pause between rounds unless a node is still
        // starting.
        if rejected.iter().sum::<u64>() - rejected_before == u64::from(MEMBERS) * PATHS.len() as u64 {
            tokio::time::sleep(ANONYMOUS_PAUSE).await;
        }
    }
    ensure(!rejected.contains(&0), || {
        format!("not every node has answered a stranger with a 401: {rejected:?}")
    })?;
    Ok(rejected.iter().sum())
}

async fn serve_authorized_clients(release: &Release<'_>) -> Outcome<String> {
    let namespace = release.namespace();
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    let forward = Forward::open(namespace, &format!("service/{NAME}"), 3000).await?;
    let mut session = Session::default();
    session.four_lines(forward.port())?;
    for (path, served) in [("livez", true), ("readyz", true), ("metrics", true), ("exampleKey", false)] {
        let response = release.stranger(&format!("{NAME}-0"), path).await;
        let is_right = if served { response.is_ok() } else { response.as_ref().is_err_and(is_401) };
        ensure(is_right, || format!("a stranger asks for /{path}: {response:?}"))?;
    }

    let named = Steady { has_name: true, ..Steady::default() };
    let load = Load::start(namespace, "load", &named).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    // The client never sends its token without TLS, so its request is anonymous and gets an error that
    // explains how a Pod authenticates.
    let service = format!("{NAME}.{}.svc", namespace.name());
    let needs = format!("audience: {service}");
    for (scheme, words) in
        [("https", ["may not read", "forbidden"]), ("http", [&needs, "credentials_required"])]
    {
        let url = format!("{scheme}://{service}:3000");
        let response =
            namespace.kubectl(&["exec", "load", "--", "/balsa", "--endpoints", &url, "get", "other"]).await;
        let is_rejected =
            response.as_ref().is_err_and(|Failure(why)| words.iter().all(|part| why.contains(part)));
        ensure(is_rejected, || format!("a Pod asks {url} for a key that no role gives it: {response:?}"))?;
    }

    // Rotate the cluster key in three steps: add the new key, make it the primary key, and remove the old
    // one.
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
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    let second = second.finish().await?;
    for report in [&first, &second] {
        report.ensure_no_failures()?;
    }
    Ok(format!(
        "{} answers to curl, {} writes and {} reads of a service account without a failure through a new key and a rolling restart",
        session.compared(),
        first.writes.ok + second.writes.ok,
        first.reads.ok + second.reads.ok
    ))
}

/// Checks that `kubectl balsa` and `helm test` work without extra configuration when authentication is
/// enabled.
async fn use_the_tools(release: &Release<'_>, backup: &str) -> Outcome<()> {
    let namespace = release.namespace();
    deploy(namespace, &["status"]).await?; // `status` fails unless a node reports a leader.
    deploy(namespace, &["backup", backup]).await?;
    release.test().await.context("pass helm test")?;
    release.wait_until_healthy(MEMBERS, LIMIT).await.map(drop)
}

/// Uninstalls and reinstalls the chart. Uninstalling deletes the Secret with the cluster key, and the nodes
/// must refill the new Secret from their copies of the key.
async fn install_again(release: &Release<'_>) -> Outcome<()> {
    let namespace = release.namespace();
    let before = published_keys(namespace).await?;
    release.uninstall(LIMIT).await?;
    Release::install(namespace, &["security.closed=true"]).await?;
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    let after = eventually("the certificate to be published", LIMIT, async || {
        Ok(Some(published_keys(namespace).await?).filter(|keys| !keys.is_empty()))
    });
    let after = after.await?;
    ensure(after == before, || {
        format!("installed again on its volumes, it has the key {after}, not {before}")
    })
}

/// Checks that restoring a backup of a cluster with authentication keeps it enabled, even if the
/// installation's values do not enable it.
async fn restore(release: &Release<'_>, backup: &str) -> Outcome<()> {
    let namespace = release.namespace();
    release.uninstall(LIMIT).await?;
    namespace.kubectl(&["delete", "persistentvolumeclaims", "--all"]).await?;
    Release::install(namespace, &["replicaCount=0", &format!("initialSize={MEMBERS}")]).await?;
    deploy(namespace, &["restore", backup, "--yes", "--without-tokens"]).await?;
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    wait_for_authentication(release).await
}

async fn wait_for_authentication(release: &Release<'_>) -> Outcome<()> {
    eventually("strangers to get a 401", LIMIT, async || {
        Ok(release.rejects_anonymous(&format!("{NAME}-0"), "v1/cluster").await.then_some(()))
    })
    .await
}

/// Returns the names of the cluster keys whose CA certificates are published for clients.
async fn published_keys(namespace: &Namespace) -> Outcome<String> {
    namespace.kubectl(&["get", "configmap", &format!("{NAME}-ca"), "--output", "jsonpath={.data.keys}"]).await
}

/// Installs a cluster key file, and waits until all nodes use its keys and their CA certificates are
/// published.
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
    let Some(image) = load_previous_image(namespace).await? else { return Ok("not upgraded".into()) };
    let (_directory, chart) = previous_chart()?;
    let release = Release::install_chart(namespace, &chart, &image, &[]).await?;
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    let load = Load::start(namespace, "load", &Steady::default()).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    upgrades::stop_without_a_decision(&release).await?;
    release.upgrade(&["security.allowAnonymous=true"]).await?;
    release.wait_for_rollout(LIMIT).await?;
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;

    // Defining roles creates the cluster key but still allows anonymous access, so that clients can migrate
    // to credentials.
    release.upgrade(&[&roles(namespace)]).await?;
    release.wait_for_rollout(LIMIT).await?;
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    let named = Load::start(namespace, "named", &Steady { has_name: true, ..Steady::default() }).await?;
    let report = load.finish().await?;
    report.ensure_no_failures()?;
    release.stranger(&format!("{NAME}-0"), "v1/cluster").await.context("go on as before")?;

    release.upgrade(&["security.closed=true,security.allowAnonymous=false"]).await?;
    release.wait_for_rollout(LIMIT).await?;
    wait_for_authentication(&release).await?;
    release.wait_until_healthy(MEMBERS, LIMIT).await?;
    release.wait_for_writes(CALM_WRITES, LIMIT).await?;
    named.finish().await?.ensure_no_failures()?;
    Ok(format!(
        "previous chart: {} writes without a failure through the upgrade, then closed",
        report.writes.ok
    ))
}
