//! Performs a rolling upgrade from the previous release to this build and a rolling rollback, neither of
//! which may fail a request.
//!
//! Two loads run meanwhile, one from this build's client crate and one from the released CLI. Each restarted
//! node also flushes and compacts its store, so that each build opens tables that the other one wrote. The
//! cluster is then upgraded and rolled back again without any load, because no write may be needed to make a
//! node ready.

use super::{NODES, OLDEST_LEVEL, wait_for_level};
use balsa_client::failover::{self, Plan};
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks, OWN_ADDRESS, WAIT_TIMEOUT, eventually, free_address};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::leader_stop::StopMethod;
use balsa_harness::leader_stop::ensure_no_failures;
use balsa_tls::{ClusterKeys, ca_certificates, new_key};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;
use tokio::process::Command;

/// The key that tells the released CLI's load generator to stop.
const END: &str = "upgrade/end";
/// The metric label of the state digest that nodes publish most often.
const NEWEST: &str = "{every=\"256\"}";
/// Node settings with a small overlay (memtable) and a short history, so that a few writes cause flushes and
/// compactions.
const SETTINGS: [&str; 3] = ["--overlay-bytes=131072", "--value-bytes-max=16384", "--history-revisions=200"];
/// The number of writes of [`FILLER_BYTES`] that fill the overlay (memtable) six times.
const FILLER_WRITES: usize = 50;
const FILLER_BYTES: usize = 16_000;
/// The lowest feature level that has roles, tokens and etcd's API, which the loads use.
const LOW_LEVEL: u32 = 3;

/// The security configuration of the cluster that is upgraded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Security {
    /// No cluster key.
    Disabled,
    /// TLS between the peers, roles, a token for the released CLI, and writes through etcd's API.
    Enabled,
}

/// Upgrades clusters of the release in `binaries`, from its highest feature level and from a low one.
pub(super) async fn run(binaries: &Path, quick: bool) -> Outcome<String> {
    let ways: &[StopMethod] =
        if quick { &[StopMethod::Terminate] } else { &[StopMethod::Terminate, StopMethod::Kill] };
    let modes: &[Security] =
        if quick { &[Security::Enabled] } else { &[Security::Disabled, Security::Enabled] };

    let mut figures = Vec::new();
    for level in [OLDEST_LEVEL, LOW_LEVEL] {
        for &security in modes {
            for &how in ways {
                let case =
                    format!("upgrade and rollback from level {level} ({how:?}, security {security:?})");
                let measured = there_and_back(binaries, level, how, security).await;
                let measured = measured.map_err(|Failure(why)| Failure(format!("{case}: {why}")))?;
                figures.push(format!("{case}: {measured}"));
            }
        }
    }

    let mut cluster = start_at_level(&binaries.join("balsa-node"), 5, LOW_LEVEL, &[]).await?;
    let outcome = upgrade_a_follower_while_another_is_down(&mut cluster).await;
    cluster.explain(outcome)?;
    figures.push("the first new node raised the level while a member was down".to_owned());
    Ok(figures.join("; "))
}

/// Five members keep their leader during this, which is of the previous release and waits for all of them.
async fn upgrade_a_follower_while_another_is_down(cluster: &mut Cluster) -> Outcome<()> {
    let leader = cluster.wait_for_leader(&cluster.running()).await?;
    let (absent, upgraded) = ((leader + 1) % 5, (leader + 2) % 5);
    cluster.kill(absent)?;
    replace_binary(cluster, upgraded, &binary::node()?, StopMethod::Terminate).await?;
    cluster.wait_until_ready(upgraded).await?;

    cluster.restart(absent)?;
    wait_for_level(cluster, OLDEST_LEVEL).await
}

/// Upgrades one member of a cluster whose other members are capped below [`OLDEST_LEVEL`], and rolls it back.
pub(super) async fn beside_capped_members(binaries: &Path) -> Outcome<String> {
    let (old, level) = (binaries.join("balsa-node"), OLDEST_LEVEL - 1);
    let mut cluster = Cluster::start_build(old.clone(), Disks::Normal, NODES, &[&cap(level)]).await?;
    let outcome = upgrade_one_member(&mut cluster, &old, level).await;
    cluster.explain(outcome)?;
    Ok(format!("1 new node beside 2 capped at level {level}: unready with the reason, and rolled back"))
}

async fn upgrade_one_member(cluster: &mut Cluster, old: &Path, level: u32) -> Outcome<()> {
    let (capped, upgraded) = ([0, 1], 2);
    let put = |path: &'static str| Request::put(path, r#"{"value":1}"#);
    wait_for_level(cluster, level).await?;
    cluster.request_ok(upgraded, put("/v1/kv/before")).await?;

    remove_cap(cluster, upgraded, level);
    replace_binary(cluster, upgraded, &binary::node()?, StopMethod::Terminate).await?;
    let reason = format!("supports only feature level {level}");
    eventually(&format!("/readyz to say `{reason}`"), WAIT_TIMEOUT, async || {
        let Ok(response) = cluster.request(upgraded, Request::get("/readyz")).await else { return Ok(None) };
        ensure(!response.is_success(), || "the new node is ready beside capped members".into())?;
        Ok(response.text().contains(&reason).then_some(()))
    })
    .await?;

    // The leader reports the new node as unreachable, so the CLI must query that node too. It does so once the
    // leader knows that node's version.
    let mut status = Command::new(binary::cli()?);
    status.env("BALSA_ENDPOINTS", cluster.address(capped[0])).args(["status", "--check"]);
    eventually(&format!("balsa status to say `{reason}`"), WAIT_TIMEOUT, async || {
        let status = status.output().await.context("run balsa status")?;
        Ok((!status.status.success() && String::from_utf8_lossy(&status.stderr).contains(&reason))
            .then_some(()))
    })
    .await?;
    cluster.wait_for_log(upgraded, &reason).await?;

    ensure_no_empty_node_is_added(cluster, capped[0], &reason).await?;

    let rejected =
        cluster.request(upgraded, put("/v1/kv/rejected")).await.context("write to the new node")?;
    ensure(rejected.status == 503, || format!("the new node responds to a write with {}", rejected.text()))?;
    for node in capped {
        cluster.wait_until_ready(node).await?;
        cluster.request_ok(node, put("/v1/kv/meanwhile")).await?;
        cluster.request_ok(node, Request::get("/v1/kv/before")).await?;
    }

    cluster.process(upgraded).spec_mut().arguments.push(cap(level));
    replace_binary(cluster, upgraded, old, StopMethod::Terminate).await?;
    cluster.wait_until_all_are_ready().await?;
    cluster.wait_until_digests_agree().await?;
    wait_for_level(cluster, level).await?;

    cluster.request_ok(upgraded, Request::get("/v1/kv/meanwhile")).await?;
    let read = cluster.request(upgraded, Request::get("/v1/kv/rejected")).await.context("read a key")?;
    ensure(read.status == 404, || format!("the rejected write was applied: {}", read.text()))
}

/// Checks that an empty node of this build does not join through the node `by`, and gives the `reason`.
async fn ensure_no_empty_node_is_added(cluster: &Cluster, by: usize, reason: &str) -> Outcome<()> {
    let data = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
    let [clients, peers] = [free_address()?, free_address()?];
    let mut joining = Command::new(binary::node()?);
    joining.args([
        "serve",
        "--data",
        binary::text(data.path())?,
        "--listen",
        &clients,
        "--peer-listen",
        &peers,
    ]);
    joining.args(["--join", &format!("http://{}", cluster.address(by))]).stderr(Stdio::null());
    let _joining = joining.kill_on_drop(true).spawn().context("start an empty node")?;

    eventually(&format!("the empty node to say `{reason}`"), WAIT_TIMEOUT, async || {
        let response = send(&clients, Request::get("/readyz"), WAIT_TIMEOUT).await;
        Ok(response.is_ok_and(|response| response.text().contains(reason)).then_some(()))
    })
    .await?;
    let members = cluster.status(by).await?.members;
    ensure(members.len() == NODES, || format!("the cluster has added the empty node: {members:?}"))
}

/// Upgrades an uncapped cluster at feature level `level`, rolls it back, and upgrades it again.
async fn there_and_back(binaries: &Path, level: u32, how: StopMethod, security: Security) -> Outcome<String> {
    let (old, new) = (binaries.join("balsa-node"), binary::node()?);
    let key = tempfile::NamedTempFile::new().context("create a file for the cluster key")?;
    let mut settings = SETTINGS.to_vec();
    if security == Security::Enabled {
        std::fs::write(&key, new_key().context("make a cluster key")?).context("write the cluster key")?;
        settings.extend(["--cluster-key", binary::text(key.path())?, "--etcd-listen", OWN_ADDRESS]);
    }
    let mut cluster = start_at_level(&old, NODES, level, &settings).await?;
    let addresses: Vec<String> = (0..NODES).map(|node| cluster.address(node).to_owned()).collect();
    let mut released = Command::new(binaries.join("balsa"));
    match security {
        Security::Disabled => released.env("BALSA_ENDPOINTS", addresses.join(",")),
        Security::Enabled => released.envs(grant_access(&cluster, key.path()).await?),
    };
    // The preparations must not have raised the level, which is the upgrade's job.
    wait_for_level(&cluster, level).await?;

    released.args(["load", "--until", END]);
    released.args(["--writes-per-second", "50", "--reads-per-second", "50", "--clients", "4"]);
    released.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let released = released.spawn().context("run the released balsa")?;

    let plan = Plan { writes_per_second: 50, reads_per_second: 50, clients: 4, ..Plan::new(addresses) };
    let report = failover::under_load(&plan, async || {
        let went = restart_under_load(&mut cluster, &[&new, &old, &new], how, security).await;
        went.map_err(|Failure(why)| failover::Failure(why))
    });
    let report = report.await.context("run the load");
    let report = cluster.explain(report)?;
    println!("{report}");
    cluster.request_ok(0, Request::put(&format!("/v1/kv/{END}"), "{\"value\":1}")).await?;
    let released = tokio::time::timeout(WAIT_TIMEOUT, released.wait_with_output()).await;
    let released = released.context("wait for the released balsa")?.context("wait for the released balsa")?;
    let agreed = ensure_no_failures(&report).and(ensure(released.status.success(), || {
        let output = [released.stdout, released.stderr].concat();
        format!("the released balsa saw errors: {}", String::from_utf8_lossy(&output))
    }));
    cluster.explain(agreed)?;
    let idle = restart_while_idle(&mut cluster, &[&old, &new]).await;
    cluster.explain(idle)?;
    for node in 0..NODES {
        let log = cluster.process(node).log();
        let alarm = log.lines().find(|line| line.contains("has lost data") || line.contains("data differs"));
        ensure(alarm.is_none(), || format!("node {node} raised a false alarm: {alarm:?}"))?;
    }
    Ok(format!(
        "{} writes, 0 lost, 0 twice, 0 errors, longest gap {} ms",
        report.writes.ok,
        report.gap_longest.as_millis()
    ))
}

/// Starts a cluster that is at feature level `level` without a cap, as if an older release had created it.
async fn start_at_level(binary: &Path, nodes: usize, level: u32, settings: &[&str]) -> Outcome<Cluster> {
    let cap = cap(level);
    let settings = [settings, &[cap.as_str()]].concat();
    let mut cluster = Cluster::start_build(binary.to_owned(), Disks::Normal, nodes, &settings).await?;
    wait_for_level(&cluster, level).await?;

    cluster.kill_all()?;
    for node in 0..nodes {
        remove_cap(&mut cluster, node, level);
        cluster.restart(node)?;
    }
    let ready = cluster.wait_until_all_are_ready().await;
    cluster.explain(ready)?;
    Ok(cluster)
}

/// Returns the argument that caps a node's feature level.
fn cap(level: u32) -> String {
    format!("--feature-level={level}")
}

/// Removes a node's cap, from its next start on.
fn remove_cap(cluster: &mut Cluster, node: usize, level: u32) {
    cluster.process(node).spec_mut().arguments.retain(|argument| *argument != cap(level));
}

/// Stops a node, and starts it with another binary.
async fn replace_binary(cluster: &mut Cluster, node: usize, binary: &Path, how: StopMethod) -> Outcome<()> {
    match how {
        StopMethod::Kill => cluster.kill(node)?,
        StopMethod::Terminate => {
            cluster.process(node).signal(Signal::TERM)?;
            let status = cluster.process(node).wait_for_exit(WAIT_TIMEOUT).await?;
            ensure(status.success(), || format!("node {node} ended with {status} on SIGTERM"))?;
        }
    }
    binary.clone_into(&mut cluster.process(node).spec_mut().binary);
    cluster.restart(node)
}

/// Creates roles for the load generators of both builds, and returns the environment with which the released
/// CLI authenticates over TLS. This build's load and the writes through etcd's API are anonymous.
async fn grant_access(cluster: &Cluster, key: &Path) -> Outcome<[(&'static str, String); 3]> {
    let allow = |prefixes: &[&str]| -> Value {
        prefixes.iter().map(|prefix| json!({"prefix": prefix, "can": ["read", "write"]})).collect()
    };
    let anonymous = json!({"allow": allow(&["failover-test/", "etcd"])});
    cluster.request_ok(0, Request::put("/v1/roles/anonymous", &anonymous.to_string())).await?;
    let load = json!({"allow": allow(&["load/", END]), "members": ["released"]});
    cluster.request_ok(0, Request::put("/v1/roles/load", &load.to_string())).await?;
    let request = Request { method: "POST", ..Request::put("/v1/tokens", r#"{"name":"released"}"#) };
    let created: Value = cluster.request_ok(0, request).await?.json()?;

    let keys = ClusterKeys::parse(&std::fs::read(key).context("read the cluster key")?);
    let ca = ca_certificates(&keys.context("parse the cluster key")?).context("derive the CA certificate")?;
    let endpoints: Vec<String> =
        (0..NODES).map(|node| format!("https://{}", cluster.address(node))).collect();
    Ok([
        ("BALSA_ENDPOINTS", endpoints.join(",")),
        ("BALSA_CA", ca),
        ("BALSA_TOKEN", created["token"].as_str().unwrap_or_default().to_owned()),
    ])
}

/// Performs a rolling restart onto each of the given builds in turn. Returns the times at which the nodes
/// were stopped.
async fn restart_under_load(
    cluster: &mut Cluster,
    builds: &[&Path],
    how: StopMethod,
    security: Security,
) -> Outcome<Vec<Instant>> {
    let mut stops = Vec::new();
    for build in builds {
        for node in 0..NODES {
            stops.push(Instant::now());
            replace_binary(cluster, node, build, how).await?;
            cluster.wait_until_ready(node).await?;
            cluster.wait_for_voters(node, NODES).await?;
            // The first new node has the level raised, although the other members are not upgraded yet.
            wait_for_level(cluster, OLDEST_LEVEL).await?;

            fill_overlay(cluster, node).await?;
            if security == Security::Enabled {
                write_through_etcd_api(cluster, node).await?;
            }
            agree(cluster).await?;
        }
        println!("all nodes run {}", build.display());
    }
    Ok(stops)
}

/// Performs a rolling restart onto each of the given builds in turn, without a write. The followers go first,
/// so that no election adds an entry before the leader's turn.
async fn restart_while_idle(cluster: &mut Cluster, builds: &[&Path]) -> Outcome<()> {
    for build in builds {
        let leader = cluster.wait_for_leader(&cluster.running()).await?;
        for node in (1..=NODES).map(|offset| (leader + offset) % NODES) {
            replace_binary(cluster, node, build, StopMethod::Kill).await?;
            cluster.wait_until_ready(node).await?;
        }
    }
    Ok(())
}

/// Overwrites a few keys until every node has flushed its overlay (memtable) several times.
async fn fill_overlay(cluster: &Cluster, node: usize) -> Outcome<()> {
    let body = json!({"value": "x".repeat(FILLER_BYTES)}).to_string();
    for write in 0..FILLER_WRITES {
        cluster.request_ok(node, Request::put(&format!("/v1/kv/filler/{}", write % 10), &body)).await?;
    }
    Ok(())
}

/// Puts the key `etcd` in a nested transaction, a log entry that only etcd's API writes.
async fn write_through_etcd_api(cluster: &Cluster, node: usize) -> Outcome<()> {
    let put = json!({"request_put": {"key": "ZXRjZA==", "value": "/wA="}});
    let body = json!({"success": [{"request_txn": {"success": [put]}}]}).to_string();
    let request = Request { method: "POST", ..Request::put("/v3/kv/txn", &body) };
    let response = send(&cluster.argument(node, "--etcd-listen")?, request, WAIT_TIMEOUT).await;
    response.context("write through etcd's API")?.ensure_success("a transaction of etcd's API")?;
    Ok(())
}

/// Waits until all nodes publish the same state digest at the same index, even if they run different builds.
async fn agree(cluster: &Cluster) -> Outcome<()> {
    eventually("all nodes to publish the same digest", WAIT_TIMEOUT, async || {
        let mut digests = BTreeSet::new();
        for node in 0..NODES {
            let metrics = cluster.request_ok(node, Request::get("/metrics")).await?.text();
            let newest =
                metrics.lines().filter(|line| line.starts_with("balsa_digest") && line.contains(NEWEST));
            digests.insert(newest.map(str::to_owned).collect::<Vec<_>>());
        }
        let is_there =
            |lines: &Vec<String>| lines.len() == 2 && lines.iter().all(|line| !line.ends_with(" 0"));
        Ok((digests.len() == 1 && digests.iter().all(is_there)).then_some(()))
    })
    .await
}
