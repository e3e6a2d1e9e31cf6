//! Findings about the installation itself: its StatefulSet, its Pods, and how its members match them.

use super::{Finding, Severity, backups, roles};
use crate::observed::{Claim, Observed, Pod, Set, stuck_pod_advice};
use balsa_diagnosis::feature_level_advice;
use balsa_wire::cluster::{ClusterAnswer, MembershipKind, Phase, quorum_size};

pub(crate) const SHARED_SERVICES_ADVICE: &str = "Requests reach either cluster, so each may have writes that the other lacks. \
     Back up both, and then remove one or scale it to zero.";
const FIX_ACCESS_ADVICE: &str = "Fix the access to the nodes, then check again. Do not run `recover`.";

/// The findings so far, in the order of their discovery.
#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, severity: Severity, what: impl Into<String>, next: impl Into<String>) {
        self.0.push(Finding { severity, what: what.into(), next: next.into() });
    }
}

/// Returns the findings that the nodes cannot report themselves.
pub(super) fn findings(observed: &Observed) -> Vec<Finding> {
    let mut found = Findings::default();
    let Some(set) = &observed.set else {
        let next = "Install the chart, or pass the right --namespace and --name.";
        found.add(Severity::Critical, "There is no such StatefulSet.", next);
        return found.0;
    };

    if set.being_deleted {
        let next = "Its volumes are kept; install it again to continue.";
        found.add(Severity::Critical, "The StatefulSet is being deleted.", next);
    }
    if set.replicas == 0 {
        scaled_to_zero(observed, &mut found);
        return found.0;
    }
    if !observed.same_selector.is_empty() {
        found.add(Severity::Critical, shared_services(observed), SHARED_SERVICES_ADVICE);
    }

    for pod in &observed.pods {
        pod_findings(observed, pod, &mut found);
    }
    unreachable_nodes(observed, &mut found);
    missing_pods(observed, set, &mut found);

    match observed.leader() {
        None => no_leader(observed, set, &mut found),
        Some(leader) => with_leader(observed, leader, set.replicas, &mut found),
    }

    if set.partition > 0 {
        let what =
            format!("An update is held back: Pods below ordinal {} keep their old image.", set.partition);
        let next = "Run `upgrade IMAGE` again to continue, or with the old image to roll back.";
        found.add(Severity::Warning, what, next);
    } else if let Some(advice) = observed.helm_advice() {
        found.add(Severity::Note, "The size or the image was changed without Helm.", advice);
    }
    found.0.extend(roles::findings(observed, set));
    found.0
}

fn scaled_to_zero(observed: &Observed, found: &mut Findings) {
    for pod in &observed.pods {
        let what = format!("Pod {} has not stopped yet.", pod.place());
        let name = format!("{}-{} --namespace {}", observed.name, pod.ordinal, observed.namespace);
        found.add(Severity::Warning, what, format!("{}.", stuck_pod_advice(&name)));
    }

    let next = format!("Start it with `{}`.", observed.command("scale N"));
    found.add(Severity::Note, "The cluster is scaled to zero.", next);
}

/// Reports why a Pod does not run, and what its node is waiting for.
fn pod_findings(observed: &Observed, pod: &Pod, found: &mut Findings) {
    let namespace = &observed.namespace;
    let pod_name = format!("{}-{}", observed.name, pod.ordinal);
    if let Some(what) = cause(pod) {
        found.add(Severity::Warning, what, format!("See `kubectl -n {namespace} describe pod {pod_name}`."));
    }

    // A claim may be pending while its Pod starts, so it is reported only if the Pod has failed.
    if pod.failure().is_some()
        && let Some(Claim { name, pending_class: Some(class), .. }) = observed.claim(pod.ordinal)
    {
        let what = format!("{name} has no volume of the storage class \"{class}\" yet.");
        let next = format!(
            "A claim keeps its class. If that one is wrong and you have corrected it, run `kubectl -n {namespace} delete \
             pvc/{name} pod/{pod_name}`."
        );
        found.add(Severity::Warning, what, next);
    }

    if let Some(view) = &pod.view
        && let Some(awaited) = &view.waiting_for
    {
        let severity = if view.phase == Phase::Removed { Severity::Note } else { Severity::Warning };
        found.add(severity, format!("The node of slot {} is waiting for {awaited}.", pod.ordinal), "");
    }
}

/// Reports the nodes that do not respond although their Pods appear to be running.
fn unreachable_nodes(observed: &Observed, found: &mut Findings) {
    for (pod, why) in observed.unreachable() {
        let slot = pod.ordinal;
        if !pod.ready
            && let Some(obstacle) = &pod.host_obstacle
        {
            found.add(
                Severity::Warning,
                format!("The node of slot {slot} is unreachable, and {obstacle}."),
                "",
            );
        } else {
            let next = "You need permission to proxy to Pods, the right --port, and a NetworkPolicy that lets the API server in.";
            found.add(Severity::Warning, format!("The node of slot {slot} is unreachable: {why}."), next);
        }
    }
}

fn missing_pods(observed: &Observed, set: &Set, found: &mut Findings) {
    let missing = (0..set.replicas).filter(|ordinal| observed.pod(*ordinal).is_none()).count();
    if missing > 0 {
        let what = format!("{missing} of {} Pods do not exist.", set.replicas);
        let next = format!(
            "Kubernetes should create them; if it does not, see `kubectl -n {} get events`.",
            observed.namespace
        );
        found.add(Severity::Warning, what, next);
    }
}

/// Returns a sentence about the other StatefulSets that receive this installation's requests.
pub(crate) fn shared_services(observed: &Observed) -> String {
    let others: Vec<&str> = observed.same_selector.iter().map(String::as_str).collect();
    format!(
        "The Services of {} also select the Pods of the StatefulSet {}.",
        observed.name,
        others.join(" and ")
    )
}

/// Returns a sentence that says why a Pod is not running.
pub(super) fn cause(pod: &Pod) -> Option<String> {
    let problem = pod.problem.as_deref()?.trim_end_matches('.');
    Some(format!("Pod {} is not running: {problem}.", pod.ordinal))
}

/// Reports why no responding node is the leader.
fn no_leader(observed: &Observed, set: &Set, found: &mut Findings) {
    let silent = observed.pods.iter().filter(|pod| pod.ready && pod.request_error.is_some());
    let ready: Vec<String> = silent.map(|pod| pod.ordinal.to_string()).collect();
    if !ready.is_empty() {
        let what = format!(
            "The cluster's state is unknown: Pod {} is ready, so it knows a leader, but no responding node is the \
             leader.",
            ready.join(", ")
        );
        return found.add(Severity::Critical, what, FIX_ACCESS_ADVICE);
    }

    let slots = observed.voters();
    if slots.is_empty() {
        return no_members(observed, set, found);
    }

    let views = observed.pods.iter().filter_map(|pod| pod.view.as_ref());
    let members = views.filter(|view| view.phase == Phase::Running).count();
    let voters = slots.len();
    let needed = quorum_size(voters);
    let what = format!("There is no leader. {members} members respond, and {needed} of {voters} are needed.");

    let within_replicas = slots.iter().filter(|slot| **slot < set.replicas).count();
    let next = if within_replicas < needed {
        let size = slots.iter().max().map_or(0, |slot| slot + 1);
        format!("The replica count is too low for a quorum: run `{}`.", scale_command(observed, size))
    } else if members < needed {
        format!(
            "Bring the Pods and volumes back. If they are permanently lost, run `{}` to see what can be saved.",
            observed.command("recover")
        )
    } else {
        "An election takes about a second. If this does not change, see the nodes' logs.".to_owned()
    };
    found.add(Severity::Critical, what, next);
}

/// Reports why no node knows a voter. The causes that leave the data intact are ruled out first, so that the
/// advice to restore or bootstrap comes last.
fn no_members(observed: &Observed, set: &Set, found: &mut Findings) {
    let replicas = set.replicas;
    if observed.unreachable().next().is_some() {
        let what = "The cluster's state is unknown: no member responds.";
        return found.add(Severity::Critical, what, FIX_ACCESS_ADVICE);
    }

    if let Some(claim) = observed.claims.iter().rev().find(|claim| claim.bound && claim.ordinal >= replicas) {
        let what = format!(
            "No member responds. Slot {} has a volume, but the replica count is too low for it to have a Pod.",
            claim.ordinal
        );
        let next =
            format!("If that slot had a member, run `{}`.", scale_command(observed, claim.ordinal + 1));
        return found.add(Severity::Critical, what, next);
    }

    // The volume of a node that does not run may be intact, so nothing suggests giving it up.
    let responding = observed.pods.iter().filter(|pod| pod.view.is_some()).count();
    if observed.mark.is_some() && responding < replicas as usize {
        let causes = observed.pods.iter().filter_map(cause);
        let what: Vec<String> = ["No member is running.".to_owned()].into_iter().chain(causes).collect();
        return found.add(Severity::Critical, what.join(" "), "The cluster resumes when its Pods run again.");
    }

    if let Some(cluster) = &observed.mark {
        let what = format!("Cluster {cluster} was bootstrapped here, but none of its members responds.");
        let purpose = match &set.backups.restore_from {
            Some(from) => format!("To restore the newest one in {from}"),
            None => "To bootstrap an empty cluster instead".to_owned(),
        };
        let next = format!(
            "The cluster resumes if its volumes come back. If all are lost, restore a backup. {purpose}, remove only \
             the key `cluster` from the installation's `-founding` ConfigMap, and then delete the Pods."
        );
        return found.add(Severity::Critical, what, next);
    }

    if let Some(initial_size) = set.initial_size.filter(|size| *size > replicas) {
        let what =
            format!("The cluster needs {initial_size} nodes to bootstrap, but has only {replicas} replicas.");
        let next = format!("Run `{}`; you can scale down later.", scale_command(observed, initial_size));
        return found.add(Severity::Critical, what, next);
    }
    found.0.push(backups::bootstrap(observed, set));
}

/// Reports the differences between the leader's members and the StatefulSet, and unfinished upgrades.
fn with_leader(observed: &Observed, leader: &ClusterAnswer, replicas: u32, found: &mut Findings) {
    for member in &leader.members {
        let slot = member.slot;
        if member.membership != MembershipKind::Voter {
            let what = format!("Slot {slot} is a learner: it becomes a voter once it has caught up.");
            found.add(Severity::Note, what, "");
        }
        if slot >= replicas {
            found.add(
                Severity::Note,
                format!("Slot {slot} is beyond the replica count and will be removed."),
                "",
            );
        }
    }
    for slot in (0..replicas).filter(|slot| leader.members.iter().all(|member| member.slot != *slot)) {
        let next = "Its node joins automatically once it is running.";
        found.add(Severity::Warning, format!("Slot {slot} has no member yet."), next);
    }

    let mut versions: Vec<&str> =
        leader.members.iter().filter_map(|member| member.version.as_deref()).collect();
    versions.sort_unstable();
    versions.dedup();
    if versions.len() > 1 {
        found.add(Severity::Note, format!("Versions differ: {}.", versions.join(", ")), "Finish the update.");
    }

    let cli = format!("kubectl -n {} exec {}-0 -- /balsa", observed.namespace, observed.name);
    if let Some(advice) = feature_level_advice(leader, &cli) {
        found.add(Severity::Note, advice, "");
    }

    if leader.members.len() == 1 {
        let next = format!("Run `{}` for fault tolerance.", scale_command(observed, 3));
        found.add(Severity::Note, "A single-node cluster tolerates no failures.", next);
    }
}

fn scale_command(observed: &Observed, replicas: u32) -> String {
    observed.command(&format!("scale {replicas}"))
}
