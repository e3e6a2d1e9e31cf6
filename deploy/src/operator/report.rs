//! The resource's status and conditions, computed from the plan and the plugin's diagnosis.

use super::snapshot::Snapshot;
use crate::observed::Pod;
use crate::resource::ClusterStatus;
use crate::status::{Severity, diagnose};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use std::collections::BTreeSet;

/// The reason and the message of the `Ready` condition.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct State {
    pub(super) reason: Reason,
    pub(super) message: String,
}

/// The reasons of the `Ready` condition. If several apply, the first is shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reason {
    /// The operator could not read the cluster's state, or could not write to the API server.
    ReconcileFailed,
    Paused,
    /// Another StatefulSet has the cluster's selector.
    NameConflict,
    InvalidSpec,
    CheckFailed,
    RolledBack,
    /// The API server rejected a step.
    StepFailed,
    /// Someone else changed the StatefulSet's Pod template.
    ForeignChange,
    ScalingBlocked,
    Validating,
    Updating,
    Resizing,
    MembersNotReady,
    Stopped,
    Healthy,
}

impl Reason {
    /// Returns whether the operator is applying a change.
    pub(super) fn is_progress(self) -> bool {
        matches!(self, Reason::Validating | Reason::Updating | Reason::Resizing)
    }

    /// Returns whether a change needs manual intervention.
    pub(super) fn is_failure(self) -> bool {
        (Reason::NameConflict..=Reason::ScalingBlocked).contains(&self)
    }
}

/// Updates `status` from the snapshot and the plan's `states`, and returns the state that it shows.
pub(super) fn update(status: &mut ClusterStatus, snapshot: &Snapshot, states: Vec<State>) -> State {
    let (observed, generation) = (&snapshot.observed, snapshot.cluster.metadata.generation);
    let report = diagnose(observed);
    let size = report.replicas.unwrap_or(0);
    let pod_name = |ordinal: u32| format!("{}-{ordinal}", observed.name);
    let down: Vec<String> = observed.unhealthy(size).into_iter().map(pod_name).collect();
    let not_ready = (!down.is_empty()).then(|| format!("Not ready: {}.", down.join(", ")));
    let findings = report.findings.iter().filter(|finding| finding.severity > Severity::Note && size > 0);
    let findings = findings.map(|finding| format!("{} {}", finding.what, finding.next).trim().to_owned());
    let problems = not_ready.clone().into_iter().chain(findings).collect::<Vec<_>>().join(" ");

    let (reason, message) = match states.into_iter().min_by_key(|state| state.reason) {
        Some(State { reason, message }) => match not_ready {
            Some(not_ready) if reason.is_progress() => (reason, format!("{message} {not_ready}")),
            _ => (reason, message),
        },
        None if size == 0 => (Reason::Stopped, "The cluster is scaled to zero.".into()),
        None if observed.is_healthy(size) => {
            (Reason::Healthy, "All members are healthy and up to date.".into())
        }
        None => (Reason::MembersNotReady, problems.clone()),
    };
    let condition = |type_: &str, holds: Option<bool>, reason: &str, message: &str| Condition {
        message: message.to_owned(),
        observed_generation: generation,
        ..condition(status, type_, holds, reason, snapshot.now)
    };
    let (is_available, availability) = match report.leader {
        Some(_) => (Some(true), "HasLeader"),
        // A ready Pod knows a leader.
        None if observed.pods.iter().any(|pod| pod.ready) => (None, "LeaderUnreachable"),
        None if observed.set.is_none() && status.replicas > 0 => (None, "StatefulSetMissing"),
        None => (Some(false), "NoLeader"),
    };
    let degradation = if problems.is_empty() { "NoProblems" } else { "ProblemsFound" };
    let deadline_s = i64::from(snapshot.cluster.spec.progress_deadline_seconds);
    let is_stuck = |pod: &Pod| {
        let is_failing = !pod.ready && !pod.being_deleted && (pod.problem.is_some() || pod.restarts > 0);
        is_failing && snapshot.now.duration_since(pod.since).as_secs() >= deadline_s
    };
    let is_pending = reason.is_progress() || reason == Reason::MembersNotReady;
    // A spec that has not reached the stuck Pod yet may repair it.
    let is_updated =
        |pod: &Pod| observed.set.as_ref().is_some_and(|set| set.is_current && set.revision == pod.revision);
    let is_new = reason == Reason::Validating
        || status.accepted.as_ref() != snapshot.cluster.status.as_ref().and_then(|old| old.accepted.as_ref());
    let is_stalled = reason.is_failure()
        || is_pending && !is_new && observed.pods.iter().any(|pod| is_stuck(pod) && is_updated(pod));
    let explain = |holds: bool| if holds { message.as_str() } else { "" };
    let is_reconciling = is_pending && !is_stalled;
    status.conditions = vec![
        condition("Ready", Some(reason == Reason::Healthy), &format!("{reason:?}"), &message),
        condition("Available", is_available, availability, ""),
        condition("Progressing", Some(reason.is_progress()), &format!("{reason:?}"), ""),
        condition("Degraded", Some(!problems.is_empty()), degradation, &problems),
        condition("Reconciling", Some(is_reconciling), &format!("{reason:?}"), explain(is_reconciling)),
        condition("Stalled", Some(is_stalled), &format!("{reason:?}"), explain(is_stalled)),
    ];

    let versions: BTreeSet<&str> = report.rows.iter().filter_map(|row| row.version.as_deref()).collect();
    let backup_s = report.backups.and_then(|backups| i64::try_from(backups.newest?.time_ms / 1000).ok());
    status.observed_generation = generation;
    status.replicas = report.replicas.unwrap_or(status.replicas);
    status.ready_members =
        Some(format!("{}/{}", size as usize - down.len(), snapshot.cluster.spec.replica_count));
    status.leader = report.leader.map(pod_name);
    status.version = Some(Vec::from_iter(versions).join(","));
    // The time of the last backup matters most when no member can report it.
    if report.leader.is_some() {
        status.last_backup_time = backup_s.and_then(|seconds| Timestamp::from_second(seconds).ok()).map(Time);
    }
    State { reason, message }
}

/// Updates `status` after a reconciliation that failed, which leaves the cluster's state unknown.
pub(super) fn update_after_failure(
    status: &mut ClusterStatus,
    generation: Option<i64>,
    why: &str,
    now: Timestamp,
) {
    let reason = format!("{:?}", Reason::ReconcileFailed);
    let values = [
        ("Ready", None),
        ("Available", None),
        ("Progressing", None),
        ("Degraded", None),
        ("Reconciling", Some(true)),
        ("Stalled", Some(false)),
    ];
    let conditions = values.map(|(type_, holds)| Condition {
        message: format!("The operator will retry: {why}."),
        observed_generation: generation,
        ..condition(status, type_, holds, &reason, now)
    });
    status.conditions = conditions.into();
    status.observed_generation = generation;
}

/// Builds a condition without a message. It keeps the time of the one in `status` if its value is the same.
fn condition(
    status: &ClusterStatus,
    type_: &str,
    holds: Option<bool>,
    reason: &str,
    now: Timestamp,
) -> Condition {
    let value = holds.map_or("Unknown", |holds| if holds { "True" } else { "False" });
    let unchanged = status.conditions.iter().find(|old| old.type_ == type_ && old.status == value);
    Condition {
        type_: type_.into(),
        status: value.into(),
        reason: reason.into(),
        message: String::new(),
        observed_generation: None,
        last_transition_time: unchanged.map_or(Time(now), |old| old.last_transition_time.clone()),
    }
}
