//! Changes Helm values under load while a member is down. No request may fail, Helm must explain each
//! rejection or wait, and a change that repairs the member must be accepted.

use super::{CALM_WRITES, MEMBERS, ROLLOUT_LIMIT};
use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::k8s::{Load, NAME, Pod, Release, Steady, deploy};

const VALID: &str = "config.quota_bytes=1GiB";
const INVALID: &str = "config.quota_bytes=16M";
/// A part of the error message with which a node rejects the invalid setting [`INVALID`].
const INVALID_ERROR: &str = "write the number, or 16MiB";

/// Runs the scenarios that change Helm values while a member is down, and returns their measurements.
pub(super) async fn run(release: &Release<'_>) -> Outcome<String> {
    let load = Load::start(release.namespace(), "load-degraded", &Steady::default()).await?;
    release.wait_for_writes(CALM_WRITES, ROLLOUT_LIMIT).await?;
    while_drained(release, 0, async || lowest_pod_is_down(release).await).await?;
    while_drained(release, MEMBERS - 1, async || highest_pod_is_down(release).await).await?;
    repair(release).await?;
    let report = load.finish().await?;
    report.ensure_no_failures()?;
    Ok(format!("changes with a member down: {} writes", report.writes.ok))
}

/// Drains Pod 0, and checks that every change to the Pod template is rejected, because Kubernetes would
/// restart a healthy Pod first.
async fn lowest_pod_is_down(release: &Release<'_>) -> Outcome<()> {
    let namespace = release.namespace();
    for setting in [VALID, INVALID] {
        ensure_rejected(
            release.upgrade(&[setting]).await,
            "restart the healthy Pod balsa-2 while balsa-0 is down",
        )?;
    }
    // `upgrade.allowDegraded` only skips the availability check, so an invalid setting is still rejected.
    ensure_rejected(release.upgrade(&[INVALID, "upgrade.allowDegraded=true"]).await, INVALID_ERROR)?;
    let by_plugin = deploy(namespace, &["upgrade", namespace.lab().image()]).await;
    ensure_rejected(by_plugin.map(drop), "while Pod 0 is down")?;
    release.upgrade(&["service.annotations.note=restarts-nothing"]).await
}

/// Drains the last Pod, and checks that a valid change is accepted, because Kubernetes waits for that Pod
/// before it restarts another.
async fn highest_pod_is_down(release: &Release<'_>) -> Outcome<()> {
    ensure_rejected(release.upgrade(&[INVALID]).await, INVALID_ERROR)?;
    release.upgrade(&[VALID]).await?;
    let notes = release.notes().await?;
    ensure(notes.contains("The rollout waits for balsa-2"), || {
        format!("the notes do not explain the wait: {notes}")
    })?;
    let updated = ["wait", &format!("statefulset/{NAME}"), "--for=jsonpath={.status.updatedReplicas}=1"];
    release.namespace().kubectl(&updated).await.map(drop)
}

/// Lets an invalid setting crash a Pod. `status` must show the error before it offers to delete the volume,
/// and an upgrade back to the previous value must need no override.
async fn repair(release: &Release<'_>) -> Outcome<()> {
    release.upgrade(&[INVALID, "upgrade.checkSettings=false"]).await?;
    let status = eventually("status to show the crash", ROLLOUT_LIMIT, async || {
        let status = deploy(release.namespace(), &["status"]).await.unwrap_or_else(|Failure(output)| output);
        Ok((status.contains(INVALID_ERROR) && status.contains("replace 2`")).then_some(status))
    })
    .await?;
    println!("{status}");
    ensure(status.find(INVALID_ERROR) < status.find("replace 2`"), || {
        format!("the cause comes too late: {status}")
    })?;
    release.upgrade(&[VALID, "upgrade.checkSettings=true"]).await?;
    wait_for_rollout(release).await
}

/// Runs `scenario` while the given Pod's Kubernetes node is drained, and checks that no other Pod is
/// restarted meanwhile.
async fn while_drained(
    release: &Release<'_>,
    ordinal: u32,
    scenario: impl AsyncFnOnce() -> Outcome<()>,
) -> Outcome<()> {
    let lab = release.namespace().lab();
    let mut others = release.pods().await?;
    let Pod { name, node, .. } = others.remove(ordinal as usize);
    let outcome = async {
        let selector = format!("statefulset.kubernetes.io/pod-name={name}");
        lab.kubectl(&["drain", &node, "--pod-selector", &selector, "--timeout=50s"]).await?;
        eventually("the drained Pod to be unschedulable", ROLLOUT_LIMIT, async || {
            let status =
                deploy(release.namespace(), &["status"]).await.unwrap_or_else(|Failure(output)| output);
            Ok(status.contains("unschedulable").then_some(()))
        })
        .await?;
        scenario().await?;
        release.wait_for_writes(CALM_WRITES, ROLLOUT_LIMIT).await?;
        let pods = release.pods().await?;
        ensure(others.iter().all(|pod| pods.contains(pod)), || format!("a healthy Pod was touched: {pods:?}"))
    }
    .await;
    lab.kubectl(&["uncordon", &node]).await?;
    outcome?;
    wait_for_rollout(release).await
}

async fn wait_for_rollout(release: &Release<'_>) -> Outcome<()> {
    release.wait_for_rollout(ROLLOUT_LIMIT).await?;
    release.wait_until_healthy(MEMBERS, ROLLOUT_LIMIT).await.map(drop)
}

pub(super) fn ensure_rejected(outcome: Outcome<()>, reason: &str) -> Outcome<()> {
    let Err(Failure(output)) = outcome else {
        return Err(Failure(format!("a change was accepted, but should have been rejected with `{reason}`")));
    };
    println!("rejected: {output}");
    ensure(output.contains(reason), || format!("the rejection does not say `{reason}`: {output}"))
}
