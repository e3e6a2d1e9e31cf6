//! The executor, which performs a plan's steps, publishes an Event for each, and writes the status.

use super::MANAGER;
use super::check;
use super::plan::{ReconcilePlan, Step};
use super::report::{self, Reason, State};
use super::snapshot::{Snapshot, api_of, describe};
use crate::context::{Context, failed};
use crate::resource::{BalsaCluster, ClusterStatus};
use crate::{Failure, Outcome};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Resource, ResourceExt};
use serde_json::json;

/// Kubernetes' limit for the text of an Event.
const NOTE_BYTES_MAX: usize = 1024;

/// Executes `plan`, and returns the cluster's state. Returns `None` if the snapshot turned out to be stale.
pub(super) async fn execute(
    context: &Context,
    snapshot: &Snapshot,
    mut plan: ReconcilePlan,
) -> Outcome<Option<State>> {
    let mut cluster = snapshot.cluster.clone();
    let mut status = cluster.status.clone().unwrap_or_default();
    status.accepted = plan.accepted.map(|accepted| json!(accepted).to_string());
    for step in &plan.steps {
        if let Step::Restart { uid, .. } = step {
            status.restarted_pod = Some(uid.clone());
        }
    }

    // The compare-and-swap precedes all other writes, so that only one operator acts on this snapshot.
    if !plan.steps.is_empty() && !swap_status(context, &mut cluster, &status).await? {
        return Ok(None);
    }

    for step in &plan.steps {
        let (reason, what) = describe_step(step);
        match perform(context, step).await {
            Ok(false) => continue,
            Ok(true) => publish(context, &cluster, EventType::Normal, reason, &what).await,
            Err(StepError::Kubernetes(kube::Error::Api(error))) if is_stale(step, error.code) => {
                return Ok(None);
            }
            Err(StepError::Kubernetes(kube::Error::Api(error))) => {
                let why = if error.code == 404 { "its CRD is not installed" } else { &error.message };
                let message = format!("{what} failed: {why}");
                plan.states.push(State { reason: Reason::StepFailed, message });
            }
            Err(StepError::Kubernetes(error)) => return Err(failed("write to the API server", &error)),
            // The leader rejects the deletion of a role until it has seen that the role is no longer
            // declared.
            Err(StepError::Node(why)) => {
                let message = format!("{what} failed: {why}");
                plan.states.insert(0, State { reason: Reason::Updating, message });
            }
        }

        // The remaining steps were planned for the StatefulSet as it was.
        if step.updates_stateful_set() {
            break;
        }
    }

    let old_ready = status.conditions.first().cloned();
    let state = report::update(&mut status, snapshot, plan.states);
    if cluster.status.as_ref() != Some(&status) && !swap_status(context, &mut cluster, &status).await? {
        return Ok(None);
    }

    // Publish an Event only if the reason of the `Ready` condition has changed.
    let reason = format!("{:?}", state.reason);
    if old_ready.is_none_or(|ready| ready.reason != reason) {
        let type_ = if state.reason.is_failure() { EventType::Warning } else { EventType::Normal };
        publish(context, &cluster, type_, &reason, &state.message).await;
    }
    Ok(Some(state))
}

/// Replaces the conditions after a failed reconciliation, so that none claims a state that the operator
/// cannot see.
pub(super) async fn report_failure(context: &Context, Failure(why): &Failure) -> Outcome<()> {
    let Some(mut cluster) = context.get::<BalsaCluster>(&context.name).await? else { return Ok(()) };
    let mut status = cluster.status.clone().unwrap_or_default();
    report::update_after_failure(&mut status, cluster.metadata.generation, why, Timestamp::now());
    swap_status(context, &mut cluster, &status).await.map(drop)
}

/// Writes the status unless the resource has changed since `cluster` was read, and returns whether it did.
async fn swap_status(context: &Context, cluster: &mut BalsaCluster, status: &ClusterStatus) -> Outcome<bool> {
    let patch = json!({"metadata": {"resourceVersion": cluster.resource_version()}, "status": status});
    let clusters = context.api::<BalsaCluster>();
    match clusters.patch_status(&context.name, &PatchParams::apply(MANAGER), &Patch::Merge(patch)).await {
        Ok(updated) => {
            *cluster = updated;
            Ok(true)
        }
        Err(kube::Error::Api(error)) if [404, 409].contains(&error.code) => Ok(false),
        Err(error) => Err(failed("update the status", &error)),
    }
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Kubernetes(#[from] kube::Error),
    #[error(transparent)]
    Node(#[from] Failure),
}

/// Performs a step, and returns whether it changed anything.
async fn perform(context: &Context, step: &Step) -> Result<bool, StepError> {
    let params = PatchParams::apply(MANAGER);
    // A precondition keeps a late request from deleting a replacement with the same name.
    let only = |uid| DeleteParams::background().preconditions(Preconditions { uid, resource_version: None });

    match step {
        Step::Create(object) => drop(api_of(context, object).create(&PostParams::default(), object).await?),
        Step::Apply(object) => {
            let applied = api_of(context, object)
                .patch(&object.name_any(), &params.force(), &Patch::Apply(object))
                .await?;
            return Ok(applied.resource_version() != object.resource_version());
        }
        Step::Annotate(patch) => {
            api_of(context, patch).patch(&patch.name_any(), &params, &Patch::Merge(patch)).await?;
        }
        Step::Check(pod) => {
            let pods = context.pods();
            let params = PostParams::default();
            match pods.create(&params, &check::with_small_resources(pod)).await {
                // A LimitRange may forbid the small resources, but must allow those of a member.
                Err(kube::Error::Api(error)) if error.code == 403 => pods.create(&params, pod).await?,
                created => created?,
            };
        }
        Step::DeleteRole { role, leader } => context.delete_role(*leader, role).await?,
        Step::Delete(object) => {
            drop(api_of(context, object).delete(&object.name_any(), &only(object.uid())).await?)
        }
        Step::Orphan(set) => {
            let unchanged = Preconditions { uid: set.uid(), resource_version: set.resource_version() };
            context.sets().delete(&set.name_any(), &DeleteParams::orphan().preconditions(unchanged)).await?;
        }
        Step::Expand { claim, size } => {
            let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            context.claims().patch(claim, &params, &Patch::Merge(patch)).await?;
        }
        Step::Restart { pod, uid } => drop(context.pods().delete(pod, &only(Some(uid.clone()))).await?),
    }
    Ok(true)
}

/// Returns whether an error status means a concurrent modification of the step's object. Server-side apply
/// creates a missing object, so its status 404 means that the object's CRD is missing.
fn is_stale(step: &Step, code: u16) -> bool {
    code == 409 || code == 404 && !matches!(step, Step::Apply(_))
}

/// Returns the reason and the text of a step's Event.
fn describe_step(step: &Step) -> (&'static str, String) {
    match step {
        Step::Create(object) => ("Create", format!("Creating {}", describe(object))),
        Step::Apply(object) => ("Apply", format!("Applying {}", describe(object))),
        Step::Annotate(patch) => ("Annotate", format!("Annotating {}", describe(patch))),
        Step::Check(pod) => ("Create", format!("Creating Pod {}", pod.name_any())),
        Step::DeleteRole { role, .. } => ("DeleteRole", format!("Deleting the role {role}")),
        Step::Delete(object) => ("Delete", format!("Deleting {}", describe(object))),
        Step::Orphan(set) => ("Recreate", format!("Recreating {} without stopping its Pods", describe(set))),
        Step::Expand { claim, size } => ("Expand", format!("Expanding {claim} to {size}")),
        Step::Restart { pod, .. } => ("Restart", format!("Restarting {pod}")),
    }
}

async fn publish(context: &Context, cluster: &BalsaCluster, type_: EventType, reason: &str, note: &str) {
    tracing::info!(reason, note);
    let note = Some(note[..note.floor_char_boundary(NOTE_BYTES_MAX)].to_owned());
    let event = Event { type_, reason: reason.into(), note, action: "Reconcile".into(), secondary: None };

    // A shared recorder would merge Events that differ only in their text.
    let recorder = Recorder::new(context.client.clone(), MANAGER.into());
    if let Err(error) = recorder.publish(&event, &cluster.object_ref(&())).await {
        tracing::warn!(%error, "cannot publish an Event");
    }
}
