//! The pure part of a reconciliation: from a [`Snapshot`] to the next steps.

use super::accepted::{Accepted, hash};
use super::check::{self, Verdict};
use super::record;
use super::report::{Reason, State};
use super::rollout::RETRY;
use super::snapshot::{Snapshot, describe, kind};
use crate::objects::compare::{difference, quantity};
use crate::objects::{Installation, erase, roles, typed};
use crate::observed::{Observed, Set};
use crate::status::{SHARED_SERVICES_ADVICE, shared_services};
use crate::upgrade::{Restart, next_restart};
use crate::{Failure, Outcome, scale};
use balsa_wire::access::Anonymous;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use kube::api::DynamicObject;
use kube::{Resource, ResourceExt};
use serde_json::json;
use std::collections::BTreeSet;

/// The annotation with a hash of the object as the operator applied it. It reveals fields that are no longer
/// wanted.
const APPLIED_HASH: &str = "balsa.kv/applied-hash";
/// The annotation with the name of the resource that an object belongs to. Unlike the owner reference, it
/// survives `kubectl delete --cascade=orphan`.
const OWNER: &str = "balsa.kv/cluster";

/// The result of planning one reconciliation.
#[derive(Debug, Default)]
pub(super) struct ReconcilePlan {
    /// The configuration to store in the status.
    pub(super) accepted: Option<Accepted>,
    pub(super) steps: Vec<Step>,
    /// The ways in which the cluster differs from its resource.
    pub(super) states: Vec<State>,
}

/// A write to the Kubernetes API or to the cluster. There is no step that deletes a volume.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Step {
    /// Create an object unless it exists.
    Create(DynamicObject),
    /// Create or update an object with server-side apply.
    Apply(DynamicObject),
    /// Add annotations to an object with this merge patch.
    Annotate(DynamicObject),
    /// Create the Pod of the settings check.
    Check(Box<Pod>),
    /// Delete an object that is no longer wanted, or the Pod of the settings check.
    Delete(DynamicObject),
    /// Delete the StatefulSet but not its Pods, because its claim template is immutable.
    Orphan(DynamicObject),
    /// Request a larger volume.
    Expand { claim: String, size: String },
    /// Delete a Pod, so that the StatefulSet recreates it from the current template.
    Restart { pod: String, uid: String },
    /// Delete an RBAC role through the node in the slot `leader`.
    DeleteRole { role: String, leader: u32 },
}

/// Plans one reconciliation.
pub(super) fn plan(snapshot: &Snapshot) -> ReconcilePlan {
    let mut plan = ReconcilePlan { accepted: snapshot.accepted.clone(), ..ReconcilePlan::default() };
    match &snapshot.observed.set {
        Some(set) if set.is_paused => {
            if let Some(accepted) = &mut plan.accepted {
                accepted.reset_deadline();
            }

            let cancel = snapshot.observed.command("scale N");
            let advice = format!("If it was interrupted, run it again, or cancel it with `{cancel}`.");
            plan.report(Reason::Paused, format!("A recovery or restore is in progress. {advice}"));
        }
        None if !snapshot.observed.same_selector.is_empty() => {
            plan.report(Reason::NameConflict, name_conflict(snapshot))
        }
        Some(set) if set.being_deleted => plan.report(Reason::Updating, "The StatefulSet is being replaced."),
        _ => {
            if !snapshot.observed.same_selector.is_empty() {
                let conflict = shared_services(&snapshot.observed);
                plan.report(Reason::NameConflict, format!("{conflict} {SHARED_SERVICES_ADVICE}"));
            }

            // An invalid spec does not stop the maintenance of the accepted configuration.
            for part in [ReconcilePlan::validate, ReconcilePlan::converge] {
                if let Err(Failure(why)) = part(&mut plan, snapshot) {
                    plan.report(Reason::InvalidSpec, format!("{why}."));
                }
            }
        }
    }
    plan
}

impl ReconcilePlan {
    fn report(&mut self, reason: Reason, message: impl Into<String>) {
        self.states.push(State { reason, message: message.into() });
    }

    /// Accepts the resource's spec if it does not affect running Pods, or once it has passed the settings
    /// check.
    fn validate(&mut self, snapshot: &Snapshot) -> Outcome<()> {
        let candidate = Accepted::candidate(snapshot)?;
        reject_taken_names(snapshot, &candidate)?;

        let retry = snapshot.retry();
        if let Some(why) = snapshot.accepted.as_ref().and_then(|old| old.rejection_of(&candidate, retry)) {
            self.delete_check(snapshot);
            if let Some(accepted) = &mut self.accepted {
                accepted.adopt_independent_fields(&candidate);
            }
            let advice = retry_advice(snapshot);
            self.report(Reason::RolledBack, format!("The change was rolled back, because {why}. {advice}"));
            return Ok(());
        }

        if is_harmless(snapshot, &candidate) {
            self.delete_check(snapshot);
        } else {
            reject_undecided_access(snapshot, &candidate)?;
            if !self.check(snapshot, &candidate.template) {
                return Ok(());
            }
        }

        let is_bootstrapped = snapshot.observed.mark.is_some();
        self.accepted = Some(match &snapshot.accepted {
            Some(old) => old.followed_by(candidate, is_bootstrapped),
            None => candidate,
        });
        Ok(())
    }

    /// Advances the settings check, and returns whether `template` has passed it.
    fn check(&mut self, snapshot: &Snapshot, template: &PodTemplateSpec) -> bool {
        match snapshot.check.as_ref().map(|pod| check::verdict(snapshot, pod, template)) {
            None => self.steps.push(Step::Check(Box::new(check::pod(snapshot, template)))),
            Some(Verdict::Outdated) => self.delete_check(snapshot),
            Some(Verdict::Pending) => {}
            Some(Verdict::Unscheduled(why)) => {
                self.report(
                    Reason::Validating,
                    format!("Waiting for a machine to check the change on: {why}"),
                );
                return false;
            }
            Some(Verdict::Passed) => return true,
            Some(Verdict::Failed(why)) => {
                self.report(
                    Reason::CheckFailed,
                    format!("The change is not applied, because its check failed: {why}"),
                );
                return false;
            }
        }

        self.report(Reason::Validating, "Checking the new image and settings.");
        false
    }

    fn delete_check(&mut self, snapshot: &Snapshot) {
        if let Some(pod) = &snapshot.check
            && pod.metadata.deletion_timestamp.is_none()
        {
            self.steps.push(Step::Delete(erase(pod)));
        }
    }

    /// Moves the cluster towards the accepted configuration.
    fn converge(&mut self, snapshot: &Snapshot) -> Outcome<()> {
        let Some(accepted) = self.accepted.clone() else { return Ok(()) };

        // A rollout pauses while a newer spec is unchecked or invalid, because that spec may be meant to undo
        // it.
        let pauses_rollout =
            |state: &State| ![Reason::RolledBack, Reason::NameConflict].contains(&state.reason);
        let is_superseded = self.states.iter().any(pauses_rollout);

        // The claim template of an existing StatefulSet is immutable, so a new size is left to `grow`.
        let mut spec = accepted.spec.clone();
        spec.replica_count = self.replicas(snapshot);
        if let Some(size) = snapshot.observed.set.as_ref().and_then(|set| set.volume_size.clone()) {
            spec.persistence.size.0 = size;
        }

        let installation = snapshot.installation(&spec);
        let mut wanted_set = installation.stateful_set(&accepted.template);
        wanted_set.spec.get_or_insert_default().update_strategy = typed(json!({"type": "OnDelete"}));
        wanted_set.annotations_mut().insert(roles::ANNOTATION.into(), snapshot.declared_roles(&accepted));
        let wanted_set = erase(&wanted_set);
        let supporting = installation.supporting(&accepted.template)?;
        supporting.iter().chain([&wanted_set]).try_for_each(|object| reject_foreign(snapshot, object))?;

        self.create_node_state(snapshot, &installation);
        let first_write = self.steps.len();
        self.delete_unwanted(snapshot, &supporting, &wanted_set);
        for object in supporting {
            self.apply(snapshot, object);
        }
        let live_set = snapshot.objects.get(&describe(&wanted_set));
        let has_changed = self.apply(snapshot, wanted_set);

        // The snapshot describes the StatefulSet before the change, so no Pod is restarted in the same plan.
        let mut retired = snapshot.retired_roles(&accepted);
        match (&snapshot.observed.set, live_set) {
            (Some(set), Some(live_set)) if !has_changed => {
                let is_complete = self.roll_out(snapshot, set, is_superseded);
                let has_succeeded =
                    is_complete && self.accepted.as_ref().is_some_and(|it| it.rollout.is_none());
                if has_succeeded && !is_superseded {
                    self.delete_roles(snapshot, &mut retired);
                }
                self.grow(snapshot, set, live_set, &accepted.spec.persistence.size.0);
            }
            _ => self.report(Reason::Updating, "Applying the configuration to the StatefulSet."),
        }

        // Roles are recorded before a Pod can declare them, and forgotten only after no Pod can.
        let patches = snapshot.annotation_patches(&accepted, &retired);
        self.steps.splice(first_write..first_write, patches.into_iter().map(Step::Annotate));
        Ok(())
    }

    /// Creates the missing objects that the nodes fill. They get no owner, because they outlive the resource.
    fn create_node_state(&mut self, snapshot: &Snapshot, installation: &Installation<'_>) {
        for mut object in installation.node_state() {
            if !snapshot.objects.contains_key(&describe(&object)) {
                object.annotations_mut().extend(record::protection());
                self.steps.push(Step::Create(object));
            }
        }
    }

    /// Deletes the resource's objects that are neither in `supporting` nor the StatefulSet.
    fn delete_unwanted(&mut self, snapshot: &Snapshot, supporting: &[DynamicObject], set: &DynamicObject) {
        for (name, object) in &snapshot.objects {
            let is_wanted = supporting.iter().chain([set]).any(|wanted| describe(wanted) == *name);
            if is_own(snapshot, object) && !is_wanted && object.metadata.deletion_timestamp.is_none() {
                self.steps.push(Step::Delete(object.clone()));
            }
        }
    }

    /// Returns the replica count to set now. A reduction waits until the remaining members are healthy.
    fn replicas(&mut self, snapshot: &Snapshot) -> u32 {
        let observed = &snapshot.observed;
        let wanted = snapshot.cluster.spec.replica_count;
        let Some(set) = &observed.set else {
            // A StatefulSet that is recreated must adopt all orphaned Pods.
            let previous = snapshot.cluster.status.as_ref().map_or(0, |status| status.replicas);
            return wanted.max(previous);
        };
        if wanted >= set.replicas {
            return wanted;
        }

        let why = match (scale::plan(observed, wanted), observed.unhealthy(wanted).first()) {
            (Ok(_), None) => return wanted,
            _ if observed.mark.is_none() => {
                "the cluster is not bootstrapped yet. To start smaller, delete the resource and its claims"
                    .into()
            }
            (Ok(_), Some(ordinal)) => format!("{}-{ordinal} is down", observed.name),
            (Err(Failure(why)), _) => why,
        };
        self.report(Reason::ScalingBlocked, format!("Not scaling down to {wanted}: {why}."));
        set.replicas
    }

    /// Applies `object` if it differs from the existing one. Returns whether the desired object itself is
    /// new, as opposed to configuration drift that is being corrected.
    fn apply(&mut self, snapshot: &Snapshot, mut object: DynamicObject) -> bool {
        object.owner_references_mut().extend(snapshot.cluster.controller_owner_ref(&()));
        object.annotations_mut().insert(OWNER.into(), snapshot.cluster.name_any());

        let live = snapshot.objects.get(&describe(&object));
        let desired = json!(object);
        let has_drifted = difference(&desired, &json!(live)).is_some();
        let hash = hash(desired);
        let is_new = live.and_then(|live| live.annotations().get(APPLIED_HASH)) != Some(&hash);

        if is_new || has_drifted {
            object.annotations_mut().insert(APPLIED_HASH.into(), hash);
            object.metadata.resource_version = live.and_then(ResourceExt::resource_version);
            self.steps.push(Step::Apply(object));
        }
        is_new
    }

    /// Restarts the next outdated Pod, or abandons a rollout that has failed. Returns whether no Pod is
    /// outdated.
    fn roll_out(&mut self, snapshot: &Snapshot, set: &Set, is_superseded: bool) -> bool {
        let observed = &snapshot.observed;
        if let Some(change) = &snapshot.foreign_change {
            let next = "No running Pod is restarted until you undo that change, or add it to the resource.";
            self.report(Reason::ForeignChange, format!("The StatefulSet was changed in {change}. {next}"));
        }

        // Failed Pods are still replaced, and a failed rollout is still abandoned, because the quorum may
        // depend on it.
        let is_paused = is_superseded || snapshot.foreign_change.is_some();
        if set.is_current && self.accepted.as_mut().is_some_and(|it| it.supervise(snapshot, set)) {
            self.report(Reason::Updating, "Returning to the previous configuration.");
            return false;
        }

        let chosen = snapshot.cluster.status.as_ref().and_then(|status| status.restarted_pod.as_deref());
        match next_restart(observed, set, chosen) {
            Restart::Pod(pod) if is_paused && pod.failure().is_none() => {}
            Restart::Pod(pod) => {
                let name = format!("{}-{}", observed.name, pod.ordinal);
                self.report(Reason::Updating, format!("Restarting {name}."));
                self.steps.push(Step::Restart { pod: name, uid: pod.uid.clone() });
            }
            Restart::Wait(what) => {
                self.report(Reason::Updating, format!("Waiting for {}.", what.trim_end_matches('.')))
            }
            Restart::Done if observed.pods.iter().any(|pod| pod.ordinal >= set.replicas) => {
                self.report(Reason::Updating, format!("Scaling down to {}.", set.replicas));
            }
            Restart::Done => return snapshot.foreign_change.is_none(),
        }
        false
    }

    /// Deletes the `retired` roles that still exist, and removes the others from the set. The leader
    /// has usually deleted them already, because it does not wait for a rollout.
    fn delete_roles(&mut self, snapshot: &Snapshot, retired: &mut BTreeSet<String>) {
        let Some(leader) = snapshot.observed.leader().filter(|_| !retired.is_empty()) else { return };
        let names = Vec::from_iter(retired.clone()).join(", ");
        self.report(Reason::Updating, format!("Deleting the roles that are no longer declared: {names}."));

        if let Some(roles) = &snapshot.observed.roles {
            // `anonymous` is listed even after its deletion, without rules.
            let existing = || roles.iter().filter(|role| role.role != "anonymous" || !role.allow.is_empty());
            retired.retain(|name| existing().any(|role| role.role == *name));
            self.steps.extend(
                retired.iter().map(|role| Step::DeleteRole { role: role.clone(), leader: leader.slot }),
            );
        }
    }

    /// Expands the claims, and then replaces the StatefulSet, so that new members get the new size too.
    fn grow(&mut self, snapshot: &Snapshot, set: &Set, live: &DynamicObject, size: &str) {
        let observed = &snapshot.observed;
        let amount = |size: &Option<String>| size.as_deref().and_then(quantity);
        let wanted = quantity(size);

        let smallest_request = observed.claims.iter().map(|claim| amount(&claim.requested)).min().flatten();
        if amount(&set.volume_size) > wanted && smallest_request > wanted {
            let current = set.volume_size.as_deref().unwrap_or_default();
            self.report(
                Reason::InvalidSpec,
                format!("Volumes cannot shrink: set persistence.size to {current}."),
            );
            return;
        }

        for claim in observed.claims.iter().filter(|claim| claim.bound && claim.ordinal < set.replicas) {
            if amount(&claim.requested) < wanted {
                self.steps.push(Step::Expand { claim: claim.name.clone(), size: size.to_owned() });
            }
            if amount(&claim.capacity) < wanted {
                let name = &claim.name;
                let see = format!("`kubectl -n {} describe pvc {name}`", observed.namespace);
                self.report(Reason::Resizing, format!("Waiting for {name} to grow to {size}; see {see}."));
            }
        }

        if amount(&set.volume_size) != wanted {
            // Nothing recreates a Pod while the StatefulSet is missing, so all other work comes first.
            if self.states.is_empty() && observed.unhealthy(set.replicas).is_empty() {
                self.steps.push(Step::Orphan(live.clone()));
            }
            self.report(Reason::Resizing, format!("Changing the StatefulSet's volume size to {size}."));
        }
    }
}

/// Returns whether `candidate` can be accepted without the settings check.
fn is_harmless(snapshot: &Snapshot, candidate: &Accepted) -> bool {
    let observed = &snapshot.observed;
    if let Some(old) = &snapshot.accepted {
        let is_stopped = observed.set.as_ref().is_some_and(|set| set.replicas == 0);
        return old.template == candidate.template || is_stopped;
    }

    // An existing cluster must come back as it was, even with a misspelled setting.
    let has_new_settings = !candidate.spec.config.is_empty() && observed.mark.is_none();
    observed.set.is_none() && (!has_new_settings || candidate.spec.replica_count == 0)
}

/// Fails if the cluster has no authentication, and `candidate` neither enables it nor allows anonymous clients. A
/// restarted member would exit, which the settings check cannot tell without the cluster's data.
fn reject_undecided_access(snapshot: &Snapshot, candidate: &Accepted) -> Outcome<()> {
    let is_open =
        snapshot.observed.leader().is_some_and(|view| view.security.anonymous == Anonymous::Everything);
    let security = &candidate.spec.security;
    let is_decided = security.allow_anonymous || security.closed || security.roles.contains_key("anonymous");
    if !is_open || is_decided {
        return Ok(());
    }

    Err(Failure(
        "Authentication is disabled in this cluster, and that needs a decision. To require credentials, give clients \
         theirs, and set security.closed. To let every client read and write all keys, set security.allowAnonymous"
            .to_owned(),
    ))
}

/// Returns the advice after a rollback, with a new value for the retry annotation.
fn retry_advice(snapshot: &Snapshot) -> String {
    let Observed { namespace, name, .. } = &snapshot.observed;
    let attempt = snapshot.retry().and_then(|number| number.parse::<u64>().ok()).unwrap_or(0);
    format!(
        "Correct the resource, or try the same change again with `kubectl -n {namespace} annotate balsacluster/{name} \
         --overwrite {RETRY}={}`.",
        attempt.wrapping_add(1)
    )
}

fn name_conflict(snapshot: &Snapshot) -> String {
    let others = Vec::from_iter(snapshot.observed.same_selector.clone()).join(" and ");
    format!(
        "The StatefulSet {others} has the labels that this resource would use, so requests would reach both clusters. \
         Choose another name, or see \"Move a Helm release to the operator\" in docs/operating/operator.md."
    )
}

fn is_own(snapshot: &Snapshot, object: &DynamicObject) -> bool {
    object.annotations().get(OWNER) == snapshot.cluster.metadata.name.as_ref()
}

/// Fails if one of the objects for `candidate` already exists and belongs to someone else.
fn reject_taken_names(snapshot: &Snapshot, candidate: &Accepted) -> Outcome<()> {
    let installation = snapshot.installation(&candidate.spec);
    let mut wanted = installation.supporting(&candidate.template)?;
    wanted.push(erase(&installation.stateful_set(&candidate.template)));
    wanted.iter().try_for_each(|object| reject_foreign(snapshot, object))?;

    // The objects that the nodes fill have no owner annotation. Once a spec is accepted, they count as its
    // own.
    if snapshot.accepted.is_none() {
        installation.node_state().iter().try_for_each(|object| reject_foreign_data(snapshot, object))?;
    }
    Ok(())
}

/// Fails if the name of `object` is taken, for example by a Helm release or by the application's own Service.
fn reject_foreign(snapshot: &Snapshot, object: &DynamicObject) -> Outcome<()> {
    match snapshot.objects.get(&describe(object)) {
        Some(live) if !is_own(snapshot, live) => Err(Failure(format!(
            "{} already exists and does not belong to this resource: choose another name",
            describe(object)
        ))),
        _ => Ok(()),
    }
}

/// Fails if an object that the nodes would write belongs to another application. The user may have restored a
/// cluster key.
fn reject_foreign_data(snapshot: &Snapshot, object: &DynamicObject) -> Outcome<()> {
    let is_for_nodes = |live: &DynamicObject| {
        live.labels().get("app.kubernetes.io/name").is_some_and(|name| name == "balsa")
            || live.data["data"]["cluster.key"].is_string()
    };
    if snapshot.objects.get(&describe(object)).is_some_and(is_for_nodes) {
        Ok(())
    } else {
        reject_foreign(snapshot, object)
    }
}

impl Step {
    /// Returns whether the step updates the StatefulSet. The later steps of a plan assume that it changes
    /// nothing.
    pub(super) fn updates_stateful_set(&self) -> bool {
        matches!(self, Step::Apply(object) if kind(object).kind == "StatefulSet")
    }
}

#[cfg(test)]
mod tests;
