//! Findings about the installation itself: its StatefulSet, its Pods, and how its members match them.

use super::{Finding, Severity, backups, roles};
use crate::observed::{Claim, Observed, Pod, Set, stuck_pod_advice};
use balsa_wire::cluster::{ClusterAnswer, MembershipKind, Phase, quorum_size};
use balsa_wire::verdict::feature_level_advice_for;

pub(super) fn findings(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut report =
        |severity, what: String, next: &str| found.push(Finding { severity, what, next: next.to_owned() });
    let Some(set) = &observed.set else {
        let next = "Install the chart, or pass the right --namespace and --name.";
        report(Severity::Critical, "There is no such StatefulSet.".into(), next);
        return found;
    };
    if set.being_deleted {
        report(
            Severity::Critical,
            "The StatefulSet is being deleted.".into(),
            "Its volumes are kept; install it again to continue.",
        );
    }
    if set.replicas > 0 && !observed.same_selector.is_empty() {
        report(Severity::Critical, shared_services(observed), SHARED_SERVICES_ADVICE);
    }
    if set.replicas == 0 {
        for pod in &observed.pods {
            let what = format!("Pod {} has not stopped yet.", pod.place());
            let name = format!("{}-{} --namespace {}", observed.name, pod.ordinal, observed.namespace);
            report(Severity::Warning, what, &format!("{}.", stuck_pod_advice(&name)));
        }
        let next = format!("Start it with `{}`.", observed.command("scale N"));
        report(Severity::Note, "The cluster is scaled to zero.".into(), &next);
        return found;
    }
    for pod in &observed.pods {
        if let Some(what) = cause(pod) {
            let next = format!(
                "See `kubectl -n {} describe pod {}-{}`.",
                observed.namespace, observed.name, pod.ordinal
            );
            report(Severity::Warning, what, &next);
        }
        let claim =
            observed.claims.iter().find(|claim| claim.ordinal == pod.ordinal && pod.failure().is_some());
        if let Some(Claim { name, pending_class: Some(class), .. }) = claim {
            let next = format!(
                "A claim keeps its class. If that one is wrong and you have corrected it, run `kubectl -n {} delete \
                 pvc/{name} pod/{}-{}`.",
                observed.namespace, observed.name, pod.ordinal
            );
            report(
                Severity::Warning,
                format!("{name} has no volume of the storage class \"{class}\" yet."),
                &next,
            );
        }
        let waits =
            pod.view.as_ref().and_then(|view| view.waiting_for.as_ref().map(|waits| (view.phase, waits)));
        if let Some((phase, waits)) = waits {
            let severity = if phase == Phase::Removed { Severity::Note } else { Severity::Warning };
            report(severity, format!("The node of slot {} is waiting for {waits}.", pod.ordinal), "");
        }
    }
    for (pod, why) in observed.unreachable() {
        if let Some(obstacle) = pod.host_obstacle.as_ref().filter(|_| !pod.ready) {
            report(
                Severity::Warning,
                format!("The node of slot {} is unreachable, and {obstacle}.", pod.ordinal),
                "",
            );
            continue;
        }
        let what = format!("The node of slot {} is unreachable: {why}.", pod.ordinal);
        report(
            Severity::Warning,
            what,
            "You need permission to proxy to Pods, the right --port, and a NetworkPolicy that lets the API server in.",
        );
    }
    let missing = (0..set.replicas).filter(|ordinal| observed.pod(*ordinal).is_none()).count();
    if missing > 0 {
        let what = format!("{missing} of {} Pods do not exist.", set.replicas);
        report(
            Severity::Warning,
            what,
            &format!(
                "Kubernetes should create them; if it does not, see `kubectl -n {} get events`.",
                observed.namespace
            ),
        );
    }
    match observed.leader() {
        None => no_leader(observed, set, &mut report),
        Some(leader) => with_leader(observed, leader, set.replicas, &mut report),
    }
    if set.partition > 0 {
        let what =
            format!("An update is held back: Pods below ordinal {} keep their old image.", set.partition);
        report(
            Severity::Warning,
            what,
            "Run `upgrade IMAGE` again to continue, or with the old image to roll back.",
        );
    }
    found.extend(roles::findings(observed, set));
    found
}

pub(crate) const SHARED_SERVICES_ADVICE: &str = "Requests reach either cluster, so each may have writes that the other lacks. \
     Back up both, and then remove one or scale it to zero.";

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

fn no_leader(observed: &Observed, set: &Set, report: &mut impl FnMut(Severity, String, &str)) {
    let replicas = set.replicas;
    let scale = |size: u32| observed.command(&format!("scale {size}"));
    let fix_access = "Fix the access to the nodes, then check again. Do not run `recover`.";

    let unasked = observed.pods.iter().filter(|pod| pod.ready && pod.request_error.is_some());
    let ready: Vec<String> = unasked.map(|pod| pod.ordinal.to_string()).collect();
    if !ready.is_empty() {
        let what = format!(
            "The cluster's state is unknown: Pod {} is ready, so it knows a leader, but no responding node is the \
             leader.",
            ready.join(", ")
        );
        report(Severity::Critical, what, fix_access);
        return;
    }
    let running = observed.pods.iter().filter_map(|pod| pod.view.as_ref());
    let members = running.clone().filter(|view| view.phase == Phase::Running).count();
    let slots = observed.voters();
    let voters = slots.len();
    if voters == 0 {
        if observed.unreachable().next().is_some() {
            report(
                Severity::Critical,
                "The cluster's state is unknown: no member responds.".into(),
                fix_access,
            );
        } else if let Some(claim) =
            observed.claims.iter().rev().find(|claim| claim.bound && claim.ordinal >= replicas)
        {
            let what = format!(
                "No member responds. Slot {} has a volume, but the replica count is too low for it to have a Pod.",
                claim.ordinal
            );
            let next = format!("If that slot had a member, run `{}`.", scale(claim.ordinal + 1));
            report(Severity::Critical, what, &next);
        } else if observed.mark.is_some() && running.count() < replicas as usize {
            // The volume of a node that does not run may be intact, so nothing suggests giving it up.
            let causes = observed.pods.iter().filter_map(cause);
            let what: Vec<String> = ["No member is running.".to_owned()].into_iter().chain(causes).collect();
            report(Severity::Critical, what.join(" "), "The cluster resumes when its Pods run again.");
        } else if let Some(cluster) = &observed.mark {
            let purpose = match &set.backups.restore_from {
                Some(from) => format!("To restore the newest one in {from}"),
                None => "To bootstrap an empty cluster instead".to_owned(),
            };
            let next = format!(
                "The cluster resumes if its volumes come back. If all are lost, restore a backup. {purpose}, remove only \
                 the key `cluster` from the installation's `-founding` ConfigMap, and then delete the Pods."
            );
            report(
                Severity::Critical,
                format!("Cluster {cluster} was bootstrapped here, but none of its members responds."),
                &next,
            );
        } else if let Some(initial_size) = set.initial_size.filter(|size| *size > replicas) {
            let what = format!(
                "The cluster needs {initial_size} nodes to bootstrap, but has only {replicas} replicas."
            );
            report(
                Severity::Critical,
                what,
                &format!("Run `{}`; you can scale down later.", scale(initial_size)),
            );
        } else {
            let Finding { severity, what, next } = backups::bootstrap(observed, set);
            report(severity, what, &next);
        }
        return;
    }
    let needed = quorum_size(voters);
    let what = format!("There is no leader. {members} members respond, and {needed} of {voters} are needed.");
    let wanted = slots.iter().filter(|slot| **slot < replicas).count();
    let next = if wanted < needed {
        let size = slots.iter().max().map_or(0, |slot| slot + 1);
        format!("The replica count is too low for a quorum: run `{}`.", scale(size))
    } else if members < needed {
        format!(
            "Bring the Pods and volumes back. If they are permanently lost, run `{}` to see what can be saved.",
            observed.command("recover")
        )
    } else {
        "An election takes about a second. If this does not change, see the nodes' logs.".to_owned()
    };
    report(Severity::Critical, what, &next);
}

fn with_leader(
    observed: &Observed,
    leader: &ClusterAnswer,
    replicas: u32,
    report: &mut impl FnMut(Severity, String, &str),
) {
    for member in &leader.members {
        if member.membership != MembershipKind::Voter {
            report(
                Severity::Note,
                format!("Slot {} is a learner: it becomes a voter once it has caught up.", member.slot),
                "",
            );
        }
        if member.slot >= replicas {
            report(
                Severity::Note,
                format!("Slot {} is beyond the replica count and will be removed.", member.slot),
                "",
            );
        }
    }
    for slot in (0..replicas).filter(|slot| leader.members.iter().all(|member| member.slot != *slot)) {
        report(
            Severity::Warning,
            format!("Slot {slot} has no member yet."),
            "Its node joins automatically once it is running.",
        );
    }
    let mut versions: Vec<&str> =
        leader.members.iter().filter_map(|member| member.version.as_deref()).collect();
    versions.sort_unstable();
    versions.dedup();
    if versions.len() > 1 {
        report(Severity::Note, format!("Versions differ: {}.", versions.join(", ")), "Finish the update.");
    }
    let cli = format!("kubectl -n {} exec {}-0 -- /balsa", observed.namespace, observed.name);
    if let Some(advice) = feature_level_advice_for(leader, &cli) {
        report(Severity::Note, advice, "");
    }
    if leader.members.len() == 1 {
        report(
            Severity::Note,
            "A single-node cluster tolerates no failures.".into(),
            &format!("Run `{}` for fault tolerance.", observed.command("scale 3")),
        );
    }
}
