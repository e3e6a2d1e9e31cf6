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
    let observed = &snapshot.observed;
    let report = diagnose(observed);
    let size = report.replicas.unwrap_or(0);
    let pod_name = |ordinal: u32| format!("{}-{ordinal}", observed.name);

    let down: Vec<String> = observed.unhealthy(size).into_iter().map(pod_name).collect();
    let not_ready = (!down.is_empty()).then(|| format!("Not ready: {}.", down.join(", ")));
    let findings = report.findings.iter().filter(|finding| finding.severity > Severity::Note && size > 0);
    let findings = findings.map(|finding| format!("{} {}", finding.what, finding.next).trim().to_owned());
    let problems = not_ready.clone().into_iter().chain(findings).collect::<Vec<_>>().join(" ");

    // The plan's most important state comes first. Without one, the members' health decides.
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
    let state = State { reason, message };
    status.conditions = conditions(status, snapshot, &state, &problems);

    let versions: BTreeSet<&str> = report.rows.iter().filter_map(|row| row.version.as_deref()).collect();
    status.observed_generation = snapshot.cluster.metadata.generation;
    status.replicas = report.replicas.unwrap_or(status.replicas);
    status.ready_members =
        Some(format!("{}/{}", size as usize - down.len(), snapshot.cluster.spec.replica_count));
    status.leader = report.leader.map(pod_name);
    status.version = Some(Vec::from_iter(versions).join(","));

    // Without a leader, the time of the last backup is kept, because it matters most when no member can
    // report it.
    if report.leader.is_some() {
        let backup_s = report.backups.and_then(|backups| i64::try_from(backups.newest?.time_ms / 1000).ok());
        status.last_backup_time = backup_s.and_then(|seconds| Timestamp::from_second(seconds).ok()).map(Time);
    }
    state
}

/// Returns the conditions for `state`, with `Ready` first. `status` still has the previous conditions.
fn conditions(status: &ClusterStatus, snapshot: &Snapshot, state: &State, problems: &str) -> Vec<Condition> {
    let observed = &snapshot.observed;
    let reason = state.reason;

    let (is_available, availability) = match observed.leader() {
        Some(_) => (Some(true), "HasLeader"),
        // A ready Pod knows a leader.
        None if observed.pods.iter().any(|pod| pod.ready) => (None, "LeaderUnreachable"),
        None if observed.set.is_none() && status.replicas > 0 => (None, "StatefulSetMissing"),
        None => (Some(false), "NoLeader"),
    };
    let degradation = if problems.is_empty() { "NoProblems" } else { "ProblemsFound" };

    // A spec that has not reached a stuck Pod yet may repair it.
    let old_accepted = snapshot.cluster.status.as_ref().and_then(|old| old.accepted.as_ref());
    let is_new = reason == Reason::Validating || status.accepted.as_ref() != old_accepted;
    let is_pending = reason.is_progress() || reason == Reason::MembersNotReady;
    let is_stalled = reason.is_failure() || is_pending && !is_new && has_stuck_pod(snapshot);
    let is_reconciling = is_pending && !is_stalled;

    let build = |type_: &str, holds: Option<bool>, reason: &str, message: &str| Condition {
        message: message.to_owned(),
        observed_generation: snapshot.cluster.metadata.generation,
        ..condition(status, type_, holds, reason, snapshot.now)
    };
    let reason_name = format!("{reason:?}");
    let explain = |holds: bool| if holds { state.message.as_str() } else { "" };
    vec![
        build("Ready", Some(reason == Reason::Healthy), &reason_name, &state.message),
        build("Available", is_available, availability, ""),
        build("Progressing", Some(reason.is_progress()), &reason_name, ""),
        build("Degraded", Some(!problems.is_empty()), degradation, problems),
        build("Reconciling", Some(is_reconciling), &reason_name, explain(is_reconciling)),
        build("Stalled", Some(is_stalled), &reason_name, explain(is_stalled)),
    ]
}

/// Returns whether a Pod with the current template has been failing for `progressDeadlineSeconds`.
fn has_stuck_pod(snapshot: &Snapshot) -> bool {
    let Some(set) = snapshot.observed.set.as_ref().filter(|set| set.is_current) else { return false };
    let deadline_s = i64::from(snapshot.cluster.spec.progress_deadline_seconds);
    let is_stuck = |pod: &Pod| {
        let is_failing = !pod.ready && !pod.being_deleted && (pod.problem.is_some() || pod.restarts > 0);
        is_failing && snapshot.now.duration_since(pod.since).as_secs() >= deadline_s
    };
    snapshot.observed.pods.iter().any(|pod| pod.revision == set.revision && is_stuck(pod))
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
