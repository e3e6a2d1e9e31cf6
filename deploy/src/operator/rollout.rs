//! The return to the last good configuration when an updated Pod does not start.
//!
//! The settings check cannot find every mistake, such as a memory request that no machine satisfies. While
//! the StatefulSet has such a template, every Pod that is lost stays down, so the template must not stay.

use super::accepted::{Accepted, Rollout, hash};
use super::snapshot::Snapshot;
use crate::observed::{Observed, Pod, Set};
use balsa_wire::cluster::{Health, Phase};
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
            Some(Rollout::Running { last_good, .. }) => last_good.clone(),
            _ => Box::new(Accepted { rollout: None, ..self.clone() }),
        };
        let can_return = is_bootstrapped && last_good.template != next.template;
        Accepted { rollout: can_return.then_some(Rollout::Running { last_good, down_since_s: None }), ..next }
    }

    /// Returns why the template of `candidate` was rolled back, unless the annotation `retry` has been set
    /// since.
    pub(super) fn rejection_of(&self, candidate: &Accepted, retry: Option<&str>) -> Option<&str> {
        match &self.rollout {
            Some(Rollout::RolledBack { template_hash, why, retry: before })
                if *template_hash == hash(json!(candidate.template))
                    && (retry.is_none() || retry == before.as_deref()) =>
            {
                Some(why)
            }
            _ => None,
        }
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
        let (observed, now) = (&snapshot.observed, snapshot.now);
        let Some(Rollout::Running { last_good, down_since_s }) = &mut self.rollout else { return false };
        let is_updated = |pod: &Pod| pod.revision == set.revision;
        if observed.is_healthy(set.replicas) && observed.pods.iter().all(is_updated) {
            self.rollout = None;
            return false;
        }
        let is_down = |ordinal: &u32| observed.pod(*ordinal).is_none_or(|pod| is_updated(pod) && !pod.ready);
        let down: Vec<u32> = (0..set.replicas).filter(is_down).collect();
        // A Pod whose host is cordoned or lost would not start with the previous template either, so it has
        // no deadline.
        let has_host = |ordinal: &u32| observed.pod(*ordinal).is_none_or(|pod| pod.host_obstacle.is_none());
        *down_since_s = down.iter().any(has_host).then(|| down_since_s.unwrap_or(now.as_second()));
        let deadline_s = i64::from(self.spec.progress_deadline_seconds);
        let is_late = down_since_s.is_some_and(|since_s| now.as_second() - since_s >= deadline_s);
        let is_urgent = is_quorum_at_stake(observed, set);
        let why = down.into_iter().find_map(|ordinal| {
            let why = match observed.pod(ordinal) {
                Some(pod) if is_late && has_host(&ordinal) => obstacle(observed, pod)?,
                Some(pod) if is_urgent => pod.failure()?,
                None if is_late => "Kubernetes does not create the Pod; see the StatefulSet's events",
                _ => return None,
            };
            Some(format!("{}-{ordinal} did not start: {}", observed.name, why.trim_end_matches('.')))
        });
        let Some(why) = why else { return false };
        let mut restored = (**last_good).clone();
        restored.adopt_independent_fields(self);
        let (template_hash, retry) = (hash(json!(self.template)), snapshot.retry().map(str::to_owned));
        restored.rollout = Some(Rollout::RolledBack { template_hash, why, retry });
        *self = restored;
        true
    }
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
        .or(is_unreachable.then_some("the leader cannot reach it"))
        .or(is_healthy.then_some("its member is healthy, but the Pod is not ready"))
}

/// Returns whether too few voters are left for a quorum, although the previous template evidently still
/// works.
fn is_quorum_at_stake(observed: &Observed, set: &Set) -> bool {
    let voters = observed.voters();
    let is_running =
        |pod: &&Pod| !pod.being_deleted && pod.view.as_ref().is_some_and(|it| it.phase == Phase::Running);
    let mut running = voters.iter().filter_map(|slot| observed.pod(*slot)).filter(is_running);
    running.clone().count() <= voters.len() / 2 && running.any(|pod| pod.revision != set.revision)
}
