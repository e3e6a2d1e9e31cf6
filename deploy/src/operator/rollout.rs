//! The return to the last good configuration when an updated Pod does not start.
//!
//! The settings check cannot find every mistake, such as a memory request that no machine satisfies. While
//! the StatefulSet has such a template, every Pod that is lost stays down, so the template must not stay.

use super::accepted::{Accepted, Rollout, hash};
use super::snapshot::Snapshot;
use crate::observed::{Observed, Pod, Set};
use balsa_wire::cluster::{Health, Phase, quorum_size};
use kube::ResourceExt;
use serde_json::json;

/// The retry annotation. Changing its value retries a rollout after a rollback.
pub(super) const RETRY: &str = "balsa.kv/retry";

impl Snapshot {
    pub(super) fn retry(&self) -> Option<&str> {
        self.cluster.annotations().get(RETRY).map(String::as_str)
    }
}

impl Accepted {
    /// Returns `next` as the successor of this configuration, with the one to return to if `next` fails.
    pub(super) fn followed_by(&self, next: Accepted, is_bootstrapped: bool) -> Accepted {
        let last_good = match &self.rollout {
            Some(Rollout::Running { .. }) if self.template == next.template => {
                return Accepted { rollout: self.rollout.clone(), ..next };
            }
            // This configuration has not proved itself, so the one before it stays the last good one.
            Some(Rollout::Running { last_good, .. }) => last_good.clone(),
            _ => Box::new(Accepted { rollout: None, ..self.clone() }),
        };

        let can_return = is_bootstrapped && last_good.template != next.template;
        Accepted { rollout: can_return.then_some(Rollout::Running { last_good, down_since_s: None }), ..next }
    }

    /// Returns why the template of `candidate` was rolled back, unless the annotation `retry` has been set
    /// since.
    pub(super) fn rejection_of(&self, candidate: &Accepted, retry: Option<&str>) -> Option<&str> {
        let Some(Rollout::RolledBack { template_hash, why, retry: before }) = &self.rollout else {
            return None;
        };
        let is_same_template = *template_hash == hash(json!(candidate.template));
        let is_retried = retry.is_some() && retry != before.as_deref();
        (is_same_template && !is_retried).then_some(why.as_str())
    }

    /// Takes the fields from `newer` that do not affect the Pods, and that a rollback therefore leaves alone.
    pub(super) fn adopt_independent_fields(&mut self, newer: &Accepted) {
        self.spec.persistence.size = newer.spec.persistence.size.clone();
        self.spec.service = newer.spec.service.clone();
        self.spec.network_policy = newer.spec.network_policy.clone();
        self.spec.security.prefixes = newer.spec.security.prefixes.clone();
    }

    /// Forgets for how long a Pod has been down, because someone else is stopping and starting the Pods.
    pub(super) fn reset_deadline(&mut self) {
        if let Some(Rollout::Running { down_since_s, .. }) = &mut self.rollout {
            *down_since_s = None;
        }
    }

    /// Follows a running rollout, and ends it if it has succeeded or failed. `set` must have the accepted
    /// template. Returns whether the configuration was rolled back.
    pub(super) fn supervise(&mut self, snapshot: &Snapshot, set: &Set) -> bool {
        let observed = &snapshot.observed;
        let Some(Rollout::Running { last_good, down_since_s }) = &mut self.rollout else { return false };

        let is_updated = |pod: &Pod| pod.revision == set.revision;
        if observed.is_healthy(set.replicas) && observed.pods.iter().all(is_updated) {
            self.rollout = None;
            return false;
        }

        // The deadline runs while a Pod is missing, or is updated but not ready.
        let is_down = |ordinal: &u32| observed.pod(*ordinal).is_none_or(|pod| is_updated(pod) && !pod.ready);
        let down: Vec<u32> = (0..set.replicas).filter(is_down).collect();
        let is_waiting = down.iter().any(|ordinal| has_host(observed, *ordinal));
        let now_s = snapshot.now.as_second();
        *down_since_s = is_waiting.then_some(down_since_s.unwrap_or(now_s));

        let deadline_s = i64::from(self.spec.progress_deadline_seconds);
        let is_late = down_since_s.is_some_and(|since_s| now_s - since_s >= deadline_s);
        let is_urgent = is_quorum_at_stake(observed, set);
        let failure =
            down.into_iter().find_map(|ordinal| start_failure(observed, ordinal, is_late, is_urgent));
        let Some(why) = failure else { return false };

        // Return to the last good configuration, and remember the failed template so that it is not tried
        // again.
        let mut restored = (**last_good).clone();
        restored.adopt_independent_fields(self);
        let template_hash = hash(json!(self.template));
        let retry = snapshot.retry().map(str::to_owned);
        restored.rollout = Some(Rollout::RolledBack { template_hash, why, retry });
        *self = restored;
        true
    }
}

/// Returns whether no host stands in the way of a Pod. A Pod whose host is cordoned or lost would not start
/// with the previous template either, so it has no deadline.
fn has_host(observed: &Observed, ordinal: u32) -> bool {
    observed.pod(ordinal).is_none_or(|pod| pod.host_obstacle.is_none())
}

/// Returns why a Pod that is down fails the rollout, or `None` if it may still start. `is_late` means that
/// the deadline has passed, and `is_urgent` that the quorum is at stake.
fn start_failure(observed: &Observed, ordinal: u32, is_late: bool, is_urgent: bool) -> Option<String> {
    let why = match observed.pod(ordinal) {
        Some(pod) if is_late && has_host(observed, ordinal) => obstacle(observed, pod)?,
        Some(pod) if is_urgent => pod.failure()?,
        None if is_late => "Kubernetes does not create the Pod; see the StatefulSet's events",
        _ => return None,
    };
    Some(format!("{}-{ordinal} did not start: {}", observed.name, why.trim_end_matches('.')))
}

/// Returns why an unready Pod does not count as started. A node that only lacks a leader, or is catching up,
/// has started.
fn obstacle<'a>(observed: &Observed, pod: &'a Pod) -> Option<&'a str> {
    let members = observed.leader().into_iter().flat_map(|view| &view.members);
    let is_unreachable = members.clone().any(|it| it.slot == pod.ordinal && it.health == Health::Unreachable);
    let is_healthy =
        members.clone().any(|it| it.slot == pod.ordinal && it.health == Health::Healthy && it.lag == Some(0));

    pod.problem
        .as_deref()
        .or(is_unreachable.then_some("it does not acknowledge the leader's writes"))
        .or(is_healthy.then_some("its member is healthy, but the Pod is not ready"))
}

/// Returns whether too few voters are left for a quorum, although the previous template evidently still
/// works.
fn is_quorum_at_stake(observed: &Observed, set: &Set) -> bool {
    let voters = observed.voters();
    let is_running =
        |pod: &&Pod| !pod.being_deleted && pod.view.as_ref().is_some_and(|it| it.phase == Phase::Running);
    let running: Vec<&Pod> =
        voters.iter().filter_map(|slot| observed.pod(*slot)).filter(is_running).collect();

    let has_quorum = running.len() >= quorum_size(voters.len());
    let previous_template_works = running.iter().any(|pod| pod.revision != set.revision);
    !has_quorum && previous_template_works
}
