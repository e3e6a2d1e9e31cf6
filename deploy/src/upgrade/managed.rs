//! Upgrades of a cluster that the operator manages. Its StatefulSet updates a Pod only when the Pod is
//! deleted, which allows any order: broken Pods first, then the followers, and the leader last. The leader's
//! preStop hook transfers leadership, so it moves only once.

use super::{obstacle, reject_bare_tag};
use crate::context::Context;
use crate::objects::split_image;
use crate::observed::{Observed, Pod, Set, is_healthy_voter};
use crate::progress::{POLL_INTERVAL, Progress};
use crate::resource::BalsaCluster;
use crate::{Failure, Outcome};
use balsa_wire::cluster::{ClusterAnswer, Member, Phase};
use serde_json::json;
use std::time::{Duration, Instant};

/// The next step towards running all Pods from the StatefulSet's template.
#[derive(PartialEq, Debug)]
pub enum Restart<'a> {
    /// Delete this Pod.
    Pod(&'a Pod),
    /// Wait for the condition that the string describes.
    Wait(String),
    /// No Pod is outdated.
    Done,
}

/// Chooses the next Pod to restart. `chosen` is the UID of the previous choice, which stands until that Pod
/// is gone, because the request that deletes it may still be on its way.
pub fn next_restart<'a>(observed: &'a Observed, set: &Set, chosen: Option<&str>) -> Restart<'a> {
    if !set.is_current {
        return Restart::Wait("Kubernetes to notice the change".into());
    }

    // Broken Pods come first, even in an unhealthy cluster, because the new template may be what repairs
    // them.
    let outdated =
        observed.pods.iter().filter(|pod| pod.ordinal < set.replicas && pod.revision != set.revision);
    if let Some(pod) = outdated.clone().find(|pod| !pod.being_deleted && is_broken(observed, set, pod)) {
        return Restart::Pod(pod);
    }

    let leader = observed.leader().map(|view| view.slot);
    let priority = |pod: &&Pod| (Some(&*pod.uid) == chosen, Some(pod.ordinal) != leader, pod.ordinal);
    let Some(pod) = outdated.max_by_key(priority) else { return Restart::Done };

    if let Some(what) = obstacle(observed, set) {
        return Restart::Wait(what);
    }
    // A member with a full disk may not acknowledge writes, so it cannot stand in for another.
    if let Some(full) = observed.members().iter().find(|member| member.disk_low) {
        return Restart::Wait(format!("free space on the volume of {}-{}", observed.name, full.slot));
    }
    Restart::Pod(pod)
}

/// Returns whether a Pod is out of service, and stopping it cannot cost the quorum. Readiness alone does not
/// tell, because a Pod is also unready without a leader, or with a broken sidecar.
fn is_broken(observed: &Observed, set: &Set, pod: &Pod) -> bool {
    let runs_member = |pod: &Pod| pod.view.as_ref().map(|view| view.phase == Phase::Running);
    let is_up = |member: &Member| {
        let pod = observed.pod(member.slot).filter(|pod| !pod.being_deleted);
        is_healthy_voter(member) && pod.and_then(runs_member) == Some(true)
    };
    let others_are_up =
        |view: &ClusterAnswer| view.members.iter().all(|it| it.slot == pod.ordinal || is_up(it));
    let is_dispensable = set.replicas == 1 || observed.leader().is_some_and(others_are_up);

    // A node that does not respond may still vote, unless Kubernetes reports that its Pod does not run.
    let cannot_vote = match runs_member(pod) {
        Some(is_running) => !is_running,
        None => pod.problem.is_some(),
    };
    !pod.ready && (is_dispensable || cannot_vote)
}

/// Sets the image in the `BalsaCluster`, and waits until the operator has rolled it out.
pub(super) async fn execute(context: &Context, set: &Set, image: &str, timeout: Duration) -> Outcome<()> {
    reject_bare_tag(image, &set.image)?;
    if set.is_paused {
        return Err(Failure("a recovery or restore is in progress: finish it first".into()));
    }

    let mut progress = Progress::start();
    progress.say(&format!("setting the image of BalsaCluster {} to {image}", context.name));
    let (repository, tag) = split_image(image);
    let tag = tag.get(1..).unwrap_or("latest");
    context.patch_cluster(json!({"image": {"repository": repository, "tag": tag}})).await?;

    let until = Instant::now() + timeout * set.replicas.max(1);
    while Instant::now() < until {
        let cluster = context.get::<BalsaCluster>(&context.name).await?;
        let Some(cluster) =
            cluster.filter(|it| it.spec.image.repository == repository && it.spec.image.tag == tag)
        else {
            return Err(Failure(
                "another client changed the BalsaCluster: if it comes from Git, change it there".into(),
            ));
        };

        // A condition of an earlier generation describes the previous image.
        let generation = cluster.metadata.generation;
        let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
        match conditions.find(|it| it.type_ == "Ready" && it.observed_generation == generation) {
            None => progress.say("waiting for the operator"),
            Some(ready) => match &*ready.reason {
                "Healthy" | "Stopped" => {
                    progress.say(&format!("done: all Pods run {image}"));
                    return Ok(());
                }
                "InvalidSpec" | "CheckFailed" | "RolledBack" => {
                    return Err(Failure(format!(
                        "{}\nTo withdraw the change, run `upgrade {}`",
                        ready.message, set.image
                    )));
                }
                "ForeignChange" => return Err(Failure(ready.message.clone())),
                _ => progress.say(&ready.message),
            },
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(Failure(
        "timed out. The operator continues the upgrade; to roll back, run this again with the old image"
            .into(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;

    /// Returns the ordinal of the Pod that is restarted next, if all Pods are outdated before `edit`.
    fn restarted(members: &str, leader: Option<u32>, edit: impl FnOnce(&mut Observed)) -> Option<u32> {
        let mut observed = installation(members.split(' ').count() as u32, members, leader);
        observed.set.as_mut().unwrap().revision = "new".into();
        edit(&mut observed);
        match next_restart(&observed, observed.set.as_ref().unwrap(), None) {
            Restart::Pod(pod) => Some(pod.ordinal),
            Restart::Wait(_) | Restart::Done => None,
        }
    }

    #[test]
    fn only_outdated_pods_within_the_replica_count_are_restarted() {
        assert_eq!(restarted("0 1 2", Some(0), |_| {}), Some(2));
        assert_eq!(restarted("0 1 2", Some(0), |seen| seen.pods[2].revision = "new".into()), Some(1));

        let scaled_in = installation(4, "0 1 2", Some(0)).pods.remove(3);
        assert_eq!(restarted("0 1 2", Some(0), |seen| seen.pods.push(scaled_in)), Some(2));
    }

    #[test]
    fn no_pod_is_restarted_while_the_stateful_sets_status_is_stale() {
        assert_eq!(restarted("0 1 2?", Some(0), |seen| seen.set.as_mut().unwrap().is_current = false), None);
    }

    #[test]
    fn no_healthy_member_is_restarted_beside_a_lagging_member_or_a_full_disk() {
        assert_eq!(restarted("0 1< 2", Some(0), |_| {}), None);
        assert_eq!(restarted("0 1! 2", Some(0), |_| {}), None);
    }

    #[test]
    fn a_terminating_pod_is_not_deleted_again() {
        assert_eq!(restarted("0 1? 2", Some(0), |seen| seen.pods[1].being_deleted = true), None);
    }

    #[test]
    fn an_unready_pod_that_may_vote_is_restarted_only_if_all_others_are_up() {
        assert_eq!(restarted("0 1? 2", Some(0), |_| {}), Some(1));
        assert_eq!(restarted("0?", None, |_| {}), Some(0));

        assert_eq!(restarted("0 1? 2<", Some(0), |_| {}), None);
        assert_eq!(restarted("0 1? 2", Some(0), |seen| seen.pods[2].being_deleted = true), None);
        assert_eq!(restarted("0 1? 2", Some(0), |seen| seen.pods[2].view = None), None);
    }

    #[test]
    fn without_a_leader_only_a_pod_that_runs_no_member_is_restarted() {
        let problem = || Some("CrashLoopBackOff".to_owned());
        assert_eq!(restarted("0 1? 2?", None, |seen| seen.pods[2].problem = problem()), Some(2));
        assert_eq!(restarted("0 1 2", None, |seen| seen.pods[1].problem = problem()), None, "it responds");

        let joining =
            restarted("0 1 2", None, |seen| seen.pods[1].view.as_mut().unwrap().phase = Phase::Joining);
        assert_eq!(joining, Some(1));
    }
}
