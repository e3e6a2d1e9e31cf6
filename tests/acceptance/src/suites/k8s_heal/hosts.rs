//! Spreads the members over unevenly loaded hosts, loses a host, and repairs the cluster with the commands
//! that status advises.

use super::{MEMBERS, WAIT_TIMEOUT};
use crate::suites::k8s_backup::steps::ensure_contains;
use balsa_harness::cluster::eventually_at;
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::k8s::{Load, Namespace, Release, Steady, advised, deploy, paste};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// The limit for the write outage after a host is cut off. A client's attempt at a silent leader lasts a
/// third of its timeout.
const GAP_MAX_MS: u64 = 3_000;

pub(super) async fn run(namespace: &Namespace) -> Outcome<String> {
    let lab = namespace.lab();
    let hosts = lab.kubectl(&["get", "nodes", "--output=jsonpath={.items[*].metadata.name}"]).await?;
    let hosts: Vec<&str> = hosts.split(' ').collect();
    for host in &hosts[1..] {
        occupy(namespace, host).await?;
    }
    let release = Release::install(namespace, &[]).await?;
    let leader = release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    ensure_spread(&release).await?;
    let healthy = deploy(namespace, &["replace", &leader.name]).await.unwrap_or_else(|Failure(why)| why);
    ensure_contains(&healthy, "its member is healthy")?;

    // Cluster DNS and the volume provisioner have one replica each, and the new Pod needs both.
    let system = lab
        .kubectl(&["-n", "kube-system", "get", "pods", "--output=jsonpath={.items[*].spec.nodeName}"])
        .await?;
    let pods = release.pods().await?;
    let lost = pods.iter().find(|pod| !system.split(' ').any(|host| host == pod.node));
    let lost = lost.ok_or_else(|| Failure(format!("every host runs a system Pod: {system}")))?;
    let slot = lost.name.rsplit('-').next().unwrap_or_default();
    let id = release.cluster_view(&lost.name).await?.node.unwrap_or_default();
    namespace.kubectl(&["exec", &leader.name, "--", "/balsa", "transfer", &id]).await?;
    let node = hosts.iter().find(|host| **host != lost.node).map(|host| (*host).to_owned());
    let load = Load::start(namespace, "load", &Steady { node, per_second: 50, ..Steady::default() }).await?;
    release.wait_for_writes(100, WAIT_TIMEOUT).await?;
    lab.script(&["cut", &lost.node]).await?;
    let replaced = follow_advice(namespace, &format!("replace {slot}`")).await;
    lab.script(&["heal", &lost.node]).await?;
    replaced?;

    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    // The nodes know of no third host, so they report the shared one, but pass the check.
    let check = ["exec", &lost.name, "--", "/balsa", "status", "--check", "--output=json"];
    ensure_contains(&namespace.kubectl(&check).await?, "share the host")?;
    let taints = ["get", "node", &lost.node, "--output=jsonpath={.spec.taints}"];
    eventually_at(Duration::from_secs(1), "the host to return", WAIT_TIMEOUT, async || {
        Ok(lab.kubectl(&taints).await?.trim().is_empty().then_some(()))
    })
    .await?;
    follow_advice(namespace, "--move`").await?;
    ensure_spread(&release).await?;
    release.wait_until_healthy(MEMBERS, WAIT_TIMEOUT).await?;
    let both = tokio::join!(
        deploy(namespace, &["replace", "1", "--move"]),
        deploy(namespace, &["replace", "2", "--move"])
    );
    ensure(both.0.is_ok() != both.1.is_ok(), || {
        format!("exactly one of two concurrent moves must succeed: {both:?}")
    })?;

    let report = load.finish().await?;
    report.ensure_no_failures()?;
    let gap_ms = report.gap_longest_ms;
    ensure(gap_ms <= GAP_MAX_MS, || format!("{gap_ms} ms without writes, more than {GAP_MAX_MS} ms"))?;
    Ok(format!("the leader's host lost, replaced and spread again: no failure, longest gap {gap_ms} ms"))
}

/// Runs an idle Pod that makes `host` less attractive to the scheduler.
async fn occupy(namespace: &Namespace, host: &str) -> Outcome<()> {
    let container = json!({
        "name": "idle", "image": "kubelab.local/pause:1", "imagePullPolicy": "Never",
        "resources": {"requests": {"cpu": "400m", "memory": "2Gi"}},
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 65532, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    let spec = json!({"nodeName": host, "automountServiceAccountToken": false, "containers": [container]});
    namespace
        .apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": host}, "spec": spec}))
        .await
}

async fn ensure_spread(release: &Release<'_>) -> Outcome<()> {
    let pods = release.pods().await?;
    let hosts: BTreeSet<&str> = pods.iter().map(|pod| pod.node.as_str()).collect();
    ensure(hosts.len() == pods.len(), || format!("members share a host: {pods:?}"))?;
    ensure_contains(&deploy(release.namespace(), &["status"]).await?, "can tolerate one failure.")
}

/// Waits until status advises a command with `text`, and runs all commands of that finding.
async fn follow_advice(namespace: &Namespace, text: &str) -> Outcome<()> {
    let finding = eventually_at(Duration::from_secs(1), text, WAIT_TIMEOUT, async || {
        let status = deploy(namespace, &["status"]).await.unwrap_or_else(|Failure(output)| output);
        Ok(status.lines().find(|line| line.contains(text)).map(str::to_owned))
    });
    let finding = finding.await?;
    println!("{finding}");
    paste(namespace, &advised(&finding).join("\n")).await.map(drop)
}
