//! The `k8s-heal` test: removes Pods, volumes and Kubernetes nodes, and checks that the cluster repairs
//! itself.
//!
//! The faults, all under load, are: losing a Pod with its volume, losing Pod 0 with its volume (which must
//! not bootstrap a second cluster), deleting all Pods at once, draining a node, and disconnecting a node
//! (including the one that runs cluster DNS). No acknowledged write may be lost. Finally, the last remaining
//! member loses its volume, and must not silently bootstrap an empty cluster. The `hosts` module loses a host
//! for good.

mod hosts;

use super::k8s_failover::{self, Arguments};
use super::k8s_scale;
use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::k8s::{Load, LoadReport, NAME, NODE_PODS, Namespace, Release, Steady};
use std::time::{Duration, Instant};

/// How long the cluster may take to have three voters again after a fault.
const HEAL_LIMIT: Duration = Duration::from_secs(60);
/// The timeout for waits that have no specific limit.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a node is cut off from the network.
const CUT: Duration = Duration::from_secs(60);
/// How long to observe a node with an empty disk to confirm that it does not bootstrap a cluster.
const WATCHED: Duration = Duration::from_secs(10);
const MEMBERS: u32 = 3;

/// Runs the `k8s-heal` test, and returns its measurements. With `quick`, only lost volumes and a lost host
/// are tested.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let spread = Namespace::with("balsa-hosts", hosts::run).await?;
    let healed =
        Namespace::with("balsa-heal", async |namespace| heal_and_evaluate(namespace, arguments, quick).await);
    Ok(format!("{spread}; {}", healed.await?))
}

async fn heal_and_evaluate(namespace: &Namespace, arguments: &Arguments, quick: bool) -> Outcome<String> {
    let release = Release::install(namespace, &[]).await?;
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let cluster = cluster_id(&release).await?;
    let mut figures = vec![k8s_failover::run(&release, arguments, quick).await?];
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    for slot in [2, 0] {
        let name = format!("volume-{slot}");
        let report = under_load(&release, &name, None, async || {
            let started = Instant::now();
            release.lose_volume(slot, WAIT_TIMEOUT).await?;
            release.wait_until_healthy(MEMBERS, HEAL_LIMIT).await?;
            let took = started.elapsed().as_secs_f64();
            println!("Pod {slot} and its volume lost: {MEMBERS} voters again after {took:.1} s");
            figures.push(format!("lost volume {slot} replaced in {took:.0} s"));
            Ok(())
        });
        report.await?.ensure_no_failures()?;
        ensure(cluster_id(&release).await? == cluster, || "another cluster replaced the first".into())?;
    }
    if !quick {
        all_pods(&release).await?;
        drain(&release).await?;
        let nodes = nodes_to_cut(&release).await?;
        for node in &nodes {
            cut(&release, node).await?;
        }
        figures.push(format!("all Pods at once, a drain, {} cut nodes: 0 lost", nodes.len()));
    }
    figures.push(k8s_scale::run(&release, quick).await?);
    last_volume(&release).await?;
    figures.push("the last volume lost: no empty cluster".into());
    Ok(figures.join("; "))
}

/// Injects a fault under load, and returns the load generator's report. The load generator's Pod avoids the
/// Kubernetes node `but_not`.
async fn under_load(
    release: &Release<'_>,
    name: &str,
    but_not: Option<&str>,
    deed: impl AsyncFnOnce() -> Outcome<()>,
) -> Outcome<LoadReport> {
    let pods = release.pods().await?;
    let node = but_not.and_then(|cut| pods.iter().map(|pod| &pod.node).find(|node| *node != cut)).cloned();
    let steady = Steady { node, ..Steady::default() };
    let load = Load::start(release.namespace(), &format!("load-{name}"), &steady).await?;
    deed().await?;
    let report = load.finish().await?;
    println!(
        "{name}: {} writes, longest gap {} ms, {} lost, {} twice, first errors {:?}",
        report.writes.ok,
        report.gap_longest_ms,
        report.lost.len(),
        report.twice.len(),
        report.first_errors
    );
    Ok(report)
}

async fn cluster_id(release: &Release<'_>) -> Outcome<String> {
    let seen = release.wait_for_leader(WAIT_TIMEOUT).await?;
    seen.cluster.ok_or_else(|| Failure("the leader does not report its cluster".into()))
}

async fn all_pods(release: &Release<'_>) -> Outcome<()> {
    let namespace = release.namespace();
    let before = cluster_id(release).await?;
    let report = under_load(release, "all-pods", None, async || {
        let delete = ["delete", "pods", "--selector", NODE_PODS, "--grace-period=0", "--force"];
        namespace.kubectl(&delete).await?;
        release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await.map(|_| ())
    });
    report.await?.ensure_consistent()?;
    ensure(cluster_id(release).await? == before, || "another cluster replaced the first".into())
}

/// Drains the leader's Kubernetes node, and then uncordons it, because the leader's volume cannot move to
/// another node.
async fn drain(release: &Release<'_>) -> Outcome<()> {
    let lab = release.namespace().lab();
    let leader = release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let report = under_load(release, "drain", Some(&leader.node), async || {
        let drain = [
            "drain",
            &leader.node,
            "--ignore-daemonsets",
            "--delete-emptydir-data",
            "--force",
            "--timeout=50s",
        ];
        let selector = ["--pod-selector", NODE_PODS];
        let drained = lab.kubectl(&[&drain[..], &selector[..]].concat()).await;
        lab.kubectl(&["uncordon", &leader.node]).await?;
        drained?;
        release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await.map(|_| ())
    });
    report.await?.ensure_no_failures()
}

/// Returns the Kubernetes nodes to disconnect: one that hosts a Balsa member, and the one that runs cluster
/// DNS.
async fn nodes_to_cut(release: &Release<'_>) -> Outcome<Vec<String>> {
    let lab = release.namespace().lab();
    let path = "jsonpath={.items[*].spec.nodeName}";
    let dns = lab
        .kubectl(&["--namespace", "kube-system", "get", "pods", "-l", "k8s-app=kube-dns", "-o", path])
        .await?;
    let dns =
        dns.split_whitespace().next().ok_or_else(|| Failure("no Pod of the cluster's DNS found".into()))?;
    let leader = release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let mut nodes = vec![leader.node, dns.to_string()];
    nodes.dedup();
    Ok(nodes)
}

async fn cut(release: &Release<'_>, node: &str) -> Outcome<()> {
    let lab = release.namespace().lab();
    let name = format!("cut-{node}");
    let report = under_load(release, &name, Some(node), async || {
        lab.script(&["cut", node]).await?;
        // Sleep for a fixed time, because the length of the network outage is part of the test.
        tokio::time::sleep(CUT).await;
        lab.script(&["heal", node]).await?;
        release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await.map(|_| ())
    });
    report.await?.ensure_consistent()
}

/// Scales down to one member, and deletes its volume.
async fn last_volume(release: &Release<'_>) -> Outcome<()> {
    let namespace = release.namespace();
    namespace.kubectl(&["scale", &format!("statefulset/{NAME}"), "--replicas=1"]).await?;
    release.wait_until_healthy(1, WAIT_TIMEOUT).await?;
    release.lose_volume(0, WAIT_TIMEOUT).await?;
    let name = format!("{NAME}-0");
    let waits = async || -> Outcome<Option<()>> {
        // A node without data does not know the roles, so it shows its status only to an administrator. The
        // command fails, because there is no leader.
        let status = namespace.kubectl(&["exec", &name, "--", "/balsa", "status"]).await;
        Ok(status.is_err_and(|failure| failure.0.contains("bootstrapped here")).then_some(()))
    };
    eventually("the node with the blank disk to report why it does not found a cluster", WAIT_TIMEOUT, waits)
        .await?;
    let until = Instant::now() + WATCHED;
    while Instant::now() < until {
        let ready = release.pods().await?.iter().any(|pod| pod.ready);
        ensure(!ready, || "a blank disk replaced the lost cluster".into())?;
        // Poll for the whole observation period, because the node with the empty disk must never bootstrap a
        // cluster.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    eventually("the node with the blank disk to keep waiting", WAIT_TIMEOUT, waits).await
}
