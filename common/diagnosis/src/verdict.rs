//! The verdict: first on the quorum alone, and then with the findings.

use crate::Diagnosis;
use crate::facts::StatusFacts;
use crate::members::is_explained;
use crate::notice::NoticeKind;
use crate::quorum::{Quorum, VoterCounts, has_fault, is_silent};
use crate::rules::member_outdated::outdated;
use crate::rules::quorum_not_spread::single_points_of_failure;
use crate::rules::{FindingCode, is_note};
use crate::words::{capital, slots, words};
use balsa_wire::cluster::{ClusterAnswer, Health, Member, Phase, quorum_size};
use balsa_wire::verdict::{Fault, Finding, Tone, Verdict};
use std::cmp::Reverse;

pub(crate) const HEALTHY: &str = "The cluster is healthy.";

/// Sorts the findings by severity, with the notes last. The verdict is that on the `quorum`, unless a finding is
/// more severe.
pub(crate) fn conclude(mut quorum: Verdict, mut findings: Vec<Finding>) -> Diagnosis {
    // A leader of an earlier release also counts members that ignore each other.
    if quorum.tone != Tone::Bad && findings.iter().any(|finding| finding.code == FindingCode::MemberOutdated)
    {
        quorum.text = "Some members ignore each other, so the cluster may not tolerate a failure.".to_owned();
    }

    // An integrity problem comes first among equally severe findings, because it is often their cause.
    let is_about_integrity = |finding: &Finding| finding.code == FindingCode::IntegrityProblem;
    findings.sort_by_key(|finding| (is_note(finding), Reverse(finding.tone), !is_about_integrity(finding)));

    let verdict = match findings.first().filter(|worst| !is_note(worst) && worst.tone > quorum.tone) {
        None => quorum,
        // With data in doubt, the number of voters says nothing about fault tolerance.
        Some(worst) if is_about_integrity(worst) => {
            Verdict::new(worst.tone, first_sentence(worst), "The cluster has a leader, but needs attention.")
        }
        Some(worst) if worst.code == FindingCode::BackupOld => {
            Verdict::new(worst.tone, "Scheduled backups are overdue. Writes continue.", quorum.text)
        }
        Some(worst) => {
            Verdict::new(worst.tone, format!("{} Writes continue.", first_sentence(worst)), quorum.text)
        }
    };
    Diagnosis { verdict, findings }
}

fn first_sentence(finding: &Finding) -> &str {
    finding.sentence.split_inclusive(". ").next().unwrap_or_default().trim_end()
}

/// Returns the verdict on the quorum alone.
pub(crate) fn on_quorum(facts: &StatusFacts) -> Verdict {
    let cluster = &facts.cluster;
    if cluster.leader.is_none() && outdated(facts).next().is_some() {
        let text = "They may still have a leader, and serve clients.";
        return Verdict::new(Tone::Bad, "This node is too new for the other members.", text);
    }

    match Quorum::of(facts) {
        Quorum::Outside => outside(facts),
        Quorum::NoIntactStore(_) => without_intact_store(cluster),
        Quorum::Electing => {
            let text = match &cluster.waiting_for {
                Some(what) => format!("It is waiting for {what}."),
                None => "An election takes about a second. Other nodes may already know a leader.".to_owned(),
            };
            Verdict::new(Tone::Bad, "This node knows no leader.", text)
        }
        Quorum::NoSpace(low) => {
            let (disks, are) = if low.len() == 1 { ("disk", "is") } else { ("disks", "are") };
            let text = format!(
                "The {disks} of {} {are} nearly full. A node without free space cannot be the leader.",
                slots(&low).to_lowercase()
            );
            Verdict::new(Tone::Bad, "This node knows no leader.", text)
        }
        Quorum::Lost(silent) => without_quorum(cluster, &silent),
        Quorum::Unreported => {
            let text = "It cannot tell how many failures the cluster can tolerate. Try again in a second.";
            Verdict::new(Tone::Warning, "This node has no recent report from the leader.", text)
        }
        Quorum::Led(counts) => with_leader(facts, &counts),
    }
}

/// Returns the verdict of a node that is not a running member.
fn outside(facts: &StatusFacts) -> Verdict {
    let cluster = &facts.cluster;
    let (title, text) = match cluster.phase {
        Phase::Removed => {
            let has_diverged = facts
                .notices
                .iter()
                .any(|notice| notice.slot == cluster.slot && notice.kind == NoticeKind::Diverged);
            let title = if has_diverged {
                "This node has diverged from the majority."
            } else {
                "This node was removed from the cluster."
            };

            let others = cluster.members.iter().filter(|member| Some(&member.id) != cluster.node.as_ref());
            let others: Vec<&str> = others.map(|member| member.client_address.as_str()).collect();
            let alternatives =
                if others.is_empty() { "another node".to_owned() } else { others.join(" or ") };
            (title, format!("Send requests to {alternatives} instead."))
        }
        Phase::Stopping => ("This node is stopping.", "Send requests to another node.".to_owned()),
        _ => {
            let awaited = cluster.waiting_for.as_deref().unwrap_or("its peers");
            ("This node is not in a cluster yet.", format!("It is waiting for {awaited}."))
        }
    };
    Verdict::new(Tone::Bad, title, text)
}

fn without_intact_store(cluster: &ClusterAnswer) -> Verdict {
    let damaged =
        Vec::from_iter(cluster.voters().filter(|member| has_fault(cluster, member, Fault::StoreDamaged)));
    let discarded = Vec::from_iter(
        cluster.members.iter().filter(|member| has_fault(cluster, member, Fault::StoreDiscarded)),
    );

    let mut sentences = Vec::new();
    if !damaged.is_empty() {
        let slots = slots(&damaged);
        sentences
            .push(format!("{slots}: the store is damaged or unreadable, and the node's log names the file."));
    }

    if discarded.is_empty() {
        sentences.push("Nothing has been deleted.".to_owned());
    } else {
        let slots = slots(&discarded);
        sentences
            .push(format!("{slots}: the node has deleted its outdated store to make room for a snapshot."));
    }
    Verdict::new(
        Tone::Bad,
        "Writes have stopped: no member with an intact store can lead.",
        sentences.join(" "),
    )
}

/// Returns the verdict of a node that cannot reach the voters in `silent`. It may be the one that is cut off, so
/// the verdict points to the others.
fn without_quorum(cluster: &ClusterAnswer, silent: &[&Member]) -> Verdict {
    let all = cluster.voters().count();
    let reached = all - silent.len();
    let others: Vec<&str> = silent.iter().map(|member| member.client_address.as_str()).collect();
    let reach = match reached {
        0 => "no voter".to_owned(),
        _ if cluster.voters().any(|member| Some(&member.id) == cluster.node.as_ref()) => {
            format!("only {} of {} nodes, including itself", words(reached), words(all))
        }
        _ => format!("only {} of {} voters", words(reached), words(all)),
    };
    let text = format!(
        "It reaches {reach}, and a quorum needs {}. Check whether the {} a leader: {}.",
        words(quorum_size(all)),
        if silent.len() == 1 { "other node has" } else { "others have" },
        others.join(", ")
    );
    Verdict::new(Tone::Bad, "Writes have stopped: this node cannot reach a quorum.", text)
}

/// Returns the verdict on a cluster with a leader, from its most severe condition.
fn with_leader(facts: &StatusFacts, counts: &VoterCounts) -> Verdict {
    let cluster = &facts.cluster;
    if !counts.has_quorum() {
        let needed = words(counts.needed);
        let text = match counts.acknowledging {
            0 => "No node can acknowledge writes.".to_owned(),
            some => format!(
                "Only {} of {} nodes can acknowledge writes, and {needed} are needed.",
                words(some),
                words(counts.all)
            ),
        };
        return Verdict::new(Tone::Bad, "Writes have stopped.", text);
    }

    if cluster.storage_full.is_some() {
        let text = "Reads and deletes work. Writes that need space fail with status 507.";
        return Verdict::new(Tone::Bad, "New data is rejected for lack of space.", text);
    }

    let unhealthy: Vec<&Member> =
        cluster.voters().filter(|member| member.health != Health::Healthy).collect();
    let mut verdict =
        if unhealthy.is_empty() { healthy(counts) } else { degraded(facts, counts, &unhealthy) };

    if let Some(domain) = single_points_of_failure(facts).first() {
        let claim = verdict.text.trim_end_matches('.');
        verdict.text = format!("{claim}, but not the loss of the {} {}.", domain.kind, domain.name);
    }
    verdict
}

/// Returns the verdict on a cluster that commits writes without the voters in `unhealthy`.
fn degraded(facts: &StatusFacts, counts: &VoterCounts, unhealthy: &[&Member]) -> Verdict {
    let silent: Vec<&&Member> = unhealthy.iter().filter(|member| is_silent(&facts.cluster, member)).collect();
    let (state, back) =
        if silent.len() == unhealthy.len() { ("unreachable", "back") } else { ("unhealthy", "healthy") };
    let text = match counts.spare() {
        0 if unhealthy.len() == 1 => {
            format!(
                "Until {} is {back}, the cluster cannot tolerate another failure.",
                slots(unhealthy).to_lowercase()
            )
        }
        0 => format!("Until one of them is {back}, the cluster cannot tolerate another failure."),
        1 => "The cluster can tolerate one more failure.".to_owned(),
        more => format!("The cluster can tolerate {} more failures.", words(more)),
    };

    // The title names the real cause, unless a voter is silent for an unknown one.
    let is_unhealthy = |slot: u32| unhealthy.iter().any(|member| member.slot == slot);
    let cause = facts.notices.iter().find(|notice| notice.explains_silence() && is_unhealthy(notice.slot));
    let title = match cause.filter(|_| silent.iter().all(|member| is_explained(facts, member.slot))) {
        Some(notice) => notice.headline(),
        None => {
            let are = if unhealthy.len() == 1 { "node is" } else { "nodes are" };
            format!("{} {are} {state}. Writes continue.", capital(&words(unhealthy.len())))
        }
    };
    Verdict::new(Tone::Warning, title, text)
}

fn healthy(counts: &VoterCounts) -> Verdict {
    let tolerance = match counts.spare() {
        0 => "cannot tolerate a failure".to_owned(),
        1 => "can tolerate one failure".to_owned(),
        more => format!("can tolerate {} failures", words(more)),
    };
    let text = match counts.all {
        1 => "One node holds every write. If its disk is lost, so is the data.".to_owned(),
        all => format!("{} nodes hold every write. The cluster {tolerance}.", capital(&words(all))),
    };
    Verdict::new(Tone::Good, HEALTHY, text)
}
