//! The `replace` command, which gives a slot a new Pod with an empty volume. The new node catches up, and
//! then takes the old member's place.
//!
//! This is the only command that deletes a volume. It does so only while the other members form a healthy
//! majority, which has every acknowledged write. It first marks the member on the StatefulSet with a
//! conditional write, so that a concurrent command does not count that member.

use crate::context::{Context, REPLACING};
use crate::observed::{Observed, is_healthy_voter};
use crate::progress::Progress;
use crate::{Failure, Outcome};
use balsa_diagnosis::FindingCode;
use balsa_wire::cluster::{ClusterAnswer, Member, quorum_size};
use balsa_wire::verdict::{Finding, Tone};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::ListParams;
use std::time::Duration;

/// The next step of a replacement that is safe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Wait until Kubernetes has noticed the failure. Until then, it would schedule the new Pod on the lost
    /// host.
    Wait,
    /// Delete the volume and the Pod, whose node shuts down.
    Delete,
    /// Delete the volume and the Pod, without waiting for a host that may never confirm it.
    ForceDelete,
}

/// Plans the replacement of the member in `slot`. A healthy member is replaced only if it `is_moved`.
pub fn plan(observed: &Observed, slot: u32, is_moved: bool) -> Outcome<Step> {
    let reject = |why: String| Err(Failure(format!("slot {slot} was not replaced: {why}")));
    let Some(set) = observed.set.as_ref().filter(|set| !set.being_deleted) else {
        return reject(
            "there is no such StatefulSet. List them with `kubectl get statefulsets`, and pass --name".into(),
        );
    };
    if slot >= set.replicas {
        return reject(format!("the StatefulSet has {} replicas, whose slots start at 0", set.replicas));
    }
    let Some(leader) = observed.leader() else {
        return reject(
            "no leader responds, so its volume may hold the last copy of some writes. Bring the other members back, or \
             see `recover`"
                .into(),
        );
    };

    // The other members must be a majority by themselves, so that one of them has each acknowledged write.
    let (marked, staying): (Vec<&Member>, Vec<&Member>) =
        leader.members.iter().partition(|member| set.replacing.contains(&member.id));
    let confirmed = staying.into_iter().filter(|member| is_confirmed_healthy(observed, leader, member));
    let healthy: Vec<u32> = confirmed.map(|member| member.slot).collect();
    let others = healthy.iter().filter(|other| **other != slot).count();
    let needed = quorum_size(observed.voters().len());
    if others < needed {
        if let Some(Member { slot: other, .. }) = marked.iter().find(|member| member.slot != slot) {
            return reject(format!(
                "slot {other} is being replaced. If that command was interrupted, run it again, or cancel it by removing the \
                 StatefulSet's annotation {REPLACING}"
            ));
        }
        return reject(format!(
            "a majority needs {needed} healthy voters, and without this one the cluster has {others}. Run `status` for details"
        ));
    }

    if let Some(finding) = integrity_finding(observed, slot) {
        return reject(format!("its volume may hold data that the others lack. {}", finding.sentence));
    }

    // A healthy member is given up only on request, and only if some host accepts its new Pod.
    if healthy.contains(&slot) {
        if !is_moved {
            return reject("its member is healthy. To move it to another host, pass --move".into());
        }
        let obstacles: Option<Vec<&str>> =
            observed.pods.iter().map(|pod| pod.host_obstacle.as_deref()).collect();
        if let Some(obstacles) = obstacles
            && observed.unused_domains.is_empty()
        {
            return reject(format!("no host was found for its new Pod: {}", obstacles.join(", ")));
        }
    }

    Ok(match observed.pod(slot) {
        Some(pod) if pod.view.is_some() => Step::Delete,
        Some(pod) if pod.ready => Step::Wait,
        _ => Step::ForceDelete,
    })
}

/// Returns whether a member is a healthy voter, and its own node confirms that. The leader's view alone is
/// outdated for a moment after a failure.
fn is_confirmed_healthy(observed: &Observed, leader: &ClusterAnswer, member: &Member) -> bool {
    let pod = observed.pod(member.slot).filter(|pod| !pod.being_deleted);
    let Some(view) = pod.and_then(|pod| pod.view.as_ref()) else { return false };
    is_healthy_voter(member) && view.node.as_ref() == Some(&member.id) && view.leader == leader.leader
}

/// Returns a finding which suggests that the volume in `slot` holds data that the other members lack.
fn integrity_finding(observed: &Observed, slot: u32) -> Option<&Finding> {
    let mut findings = observed.pods.iter().flat_map(|pod| &pod.findings);
    findings.find(|finding| {
        let warns_about_slot = finding.tone > Tone::Good && finding.slots == [slot];
        finding.code == FindingCode::IntegrityProblem && (finding.tone == Tone::Bad || warns_about_slot)
    })
}

/// Returns the IDs of the members in `slot`, and of those that are already being replaced.
fn to_mark(observed: &Observed, slot: u32) -> Vec<&str> {
    let is_marked = |member: &Member| observed.set.iter().any(|set| set.replacing.contains(&member.id));
    observed
        .members()
        .iter()
        .filter(|member| member.slot == slot || is_marked(member))
        .map(|member| &member.id[..])
        .collect()
}

/// Replaces the member in `slot`, and waits until its successor is a healthy voter. `timeout` applies to each
/// wait.
pub async fn execute(context: &Context, slot: u32, is_moved: bool, timeout: Duration) -> Outcome<()> {
    let mut progress = Progress::start();
    let name = context.pod_name(slot);

    // The member is marked only if the StatefulSet is unchanged since the plan. Otherwise, the plan is made
    // again.
    let (observed, step) = loop {
        let set = context.get(&context.name).await?;
        let observed = context.observe_set(set.as_ref(), &ListParams::default()).await?;
        let step = plan(&observed, slot, is_moved)?;
        if step == Step::Wait {
            let has_changed = |seen: &Observed| plan(seen, slot, is_moved) != Ok(Step::Wait);
            progress
                .wait(context, &format!("Kubernetes to notice that {name} is down"), timeout, has_changed)
                .await?;
        } else if let Some(set) = set
            && context.mark_replacing(&set, &to_mark(&observed, slot)).await?
        {
            break (observed, step);
        }
    };

    // The claim goes first, so that no new Pod can mount it. Kubernetes keeps it until its Pod is gone.
    if let Some(claim) = observed.claim(slot) {
        progress.say(&format!("the other members are a healthy majority: deleting {}", claim.name));
        context.delete_exactly::<PersistentVolumeClaim>(&claim.name, &claim.uid, None).await?;
    }
    if let Some(pod) = observed.pod(slot) {
        progress.say(&format!("deleting {name}"));
        let grace_s = (step == Step::ForceDelete).then_some(0);
        context.delete_exactly::<Pod>(&name, &pod.uid, grace_s).await?;
    }

    let is_new = |member: &Member| observed.members().iter().all(|old| old.id != member.id);
    let is_replaced = |seen: &Observed| {
        seen.members().iter().any(|member| member.slot == slot && is_new(member) && is_healthy_voter(member))
            && seen.pod(slot).is_some_and(|pod| pod.ready)
    };
    let seen = progress.wait(context, &format!("the new {name} to catch up"), timeout, is_replaced).await?;

    let host = seen.pod(slot).and_then(|pod| pod.node.as_deref()).unwrap_or_default();
    if is_moved && observed.pod(slot).is_some_and(|old| old.node.as_deref() == Some(host)) {
        progress.say("warning: the member has not moved, because the scheduler chose the same host");
    }
    progress.say(&format!("done: {name} runs on {host}; {}", seen.summary()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::typed;
    use crate::sample::installation;
    use serde_json::json;

    const INTEGRITY: &str = FindingCode::IntegrityProblem.name();

    #[track_caller]
    fn assert_rejected(observed: &Observed, slot: u32, words: &str) {
        let why = plan(observed, slot, false).unwrap_err().to_string();
        assert!(why.contains(words), "{why}");
    }

    /// Tries every slot in every combination of healthy, unreachable and lagging members.
    #[test]
    fn a_volume_is_deleted_only_beside_a_healthy_majority() {
        for size in 1..=5 {
            for number in 0..3_usize.pow(size - 1) {
                let mark = |slot: u32| {
                    if slot == 0 { "" } else { ["", "?", "<"][number / 3_usize.pow(slot - 1) % 3] }
                };
                let members = Vec::from_iter((0..size).map(|slot| format!("{slot}{}", mark(slot)))).join(" ");
                for slot in 0..size {
                    let others = (0..size).filter(|other| *other != slot && mark(*other).is_empty()).count();
                    let is_safe = 2 * others > size as usize;
                    let observed = installation(size, &members, Some(0));
                    assert_eq!(plan(&observed, slot, true).is_ok(), is_safe, "{slot} of {members}");
                    assert_eq!(plan(&observed, slot, false).is_ok(), is_safe && !mark(slot).is_empty());
                    assert!(plan(&installation(size, &members, None), slot, true).is_err());
                }
            }
        }
    }

    #[test]
    fn only_a_pod_that_kubernetes_knows_to_be_down_is_deleted_by_force() {
        assert_eq!(plan(&installation(3, "0 1 2", Some(0)), 2, true), Ok(Step::Delete));
        let mut observed = installation(3, "0 1 2?", Some(0));
        assert_eq!(plan(&observed, 2, false), Ok(Step::ForceDelete));
        observed.pods[2].ready = true;
        assert_eq!(plan(&observed, 2, false), Ok(Step::Wait));
        assert_rejected(&observed, 3, "has 3 replicas");
    }

    #[test]
    fn a_member_that_is_stopping_or_silent_does_not_count_although_the_leader_calls_it_healthy() {
        let mut observed = installation(3, "0 1 2?", Some(0));
        observed.pods[1].being_deleted = true;
        assert_rejected(&observed, 2, "the cluster has 1");
        (observed.pods[1].being_deleted, observed.pods[1].view) = (false, None);
        assert_rejected(&observed, 2, "the cluster has 1");
    }

    #[test]
    fn a_member_that_another_command_replaces_does_not_count() {
        for (size, members, at_once) in [(3, "0 1 2", 1), (5, "0 1 2 3 4", 2)] {
            let mut observed = installation(size, members, Some(0));
            for slot in 1..=at_once {
                assert_eq!(plan(&observed, slot, true), Ok(Step::Delete));
                observed.set.as_mut().unwrap().replacing =
                    to_mark(&observed, slot).into_iter().map(str::to_owned).collect();
            }
            assert_rejected(&observed, 0, "slot 1 is being replaced");
            assert_eq!(plan(&observed, 1, true), Ok(Step::Delete));
        }
    }

    #[test]
    fn a_healthy_member_is_not_moved_without_a_destination() {
        let mut observed = installation(3, "0 1 2", Some(0));
        observed.pods.iter_mut().for_each(|pod| pod.host_obstacle = Some("node1 is cordoned".into()));
        assert!(plan(&observed, 2, true).unwrap_err().to_string().contains("node1 is cordoned"));
    }

    #[test]
    fn diverged_data_is_not_deleted() {
        let mut observed = installation(3, "0 1 2?", Some(0));
        observed.pods[0].findings = typed(
            json!([{"code": INTEGRITY, "tone": "warning", "slots": [2], "sentence": "It diverged.", "steps": []}]),
        );
        assert_rejected(&observed, 2, "It diverged.");
    }

    #[test]
    fn no_volume_of_a_stateful_set_that_is_being_deleted_is_deleted() {
        let mut observed = installation(3, "0 1 2?", Some(0));
        observed.set.as_mut().unwrap().being_deleted = true;
        assert_rejected(&observed, 2, "no such StatefulSet");
    }

    #[test]
    fn a_member_counts_only_if_its_node_has_the_same_id_and_leader() {
        let mut new_node = installation(3, "0 1 2?", Some(0));
        new_node.pods[1].view.as_mut().unwrap().node = Some("other".into());
        assert_rejected(&new_node, 2, "the cluster has 1");

        let mut other_leader = installation(3, "0 1 2?", Some(0));
        other_leader.pods[1].view.as_mut().unwrap().leader = Some("other".into());
        assert_rejected(&other_leader, 2, "the cluster has 1");
    }

    #[test]
    fn an_integrity_finding_blocks_the_deletion_if_it_is_bad_or_warns_about_this_slot_alone() {
        for (code, tone, slots, is_blocked) in [
            (INTEGRITY, "bad", vec![1], true),
            (INTEGRITY, "warning", vec![2], true),
            (INTEGRITY, "warning", vec![1], false),
            (INTEGRITY, "warning", vec![1, 2], false),
            (INTEGRITY, "good", vec![2], false),
            ("BalsaOther", "bad", vec![2], false),
        ] {
            let mut observed = installation(3, "0 1 2?", Some(0));
            observed.pods[1].findings =
                typed(json!([{"code": code, "tone": tone, "slots": slots, "sentence": "", "steps": []}]));
            assert_eq!(plan(&observed, 2, false).is_err(), is_blocked, "{code} {tone} {slots:?}");
        }
    }

    #[test]
    fn cordoned_hosts_block_only_a_healthy_member_without_any_other_host() {
        let cordoned = |members: &str| {
            let mut observed = installation(3, members, Some(0));
            observed.pods.iter_mut().for_each(|pod| pod.host_obstacle = Some("it is cordoned".into()));
            observed
        };
        assert_eq!(plan(&cordoned("0 1 2?"), 2, false), Ok(Step::ForceDelete));

        let mut unused_host = cordoned("0 1 2");
        unused_host.unused_domains.push(balsa_diagnosis::topology::Domain::Host);
        assert_eq!(plan(&unused_host, 2, true), Ok(Step::Delete));

        let mut shared_host = cordoned("0 1 2");
        shared_host.pods[0].host_obstacle = None;
        assert_eq!(plan(&shared_host, 2, true), Ok(Step::Delete));
    }
}
