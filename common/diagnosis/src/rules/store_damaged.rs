//! `BalsaStoreDamaged`: a member's store is damaged.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::members;
use crate::quorum::{Quorum, has_fault, lacks_store};
use crate::steps::{step_for_damaged_file, steps_to_restore};
use crate::words::slots;
use balsa_wire::cluster::{Health, Member, MembershipKind};
use balsa_wire::verdict::{Fault, Finding, Step, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let Quorum::NoIntactStore(affected) = Quorum::of(facts) else {
        return members::faults(facts, FindingCode::StoreDamaged);
    };

    let lack = if let [only] = affected[..] { members::lack_of_space(facts, only) } else { None };
    let (sentence, steps) = lack.unwrap_or_else(|| ways_to_repair(facts, &affected));
    vec![FindingCode::StoreDamaged.about(&affected, Tone::Bad, sentence, steps)]
}

/// Returns the sentence and the steps for a cluster in which no reachable voter has an intact store.
fn ways_to_repair(facts: &StatusFacts, affected: &[&Member]) -> (String, Vec<Step>) {
    let cluster = &facts.cluster;

    // The advice is about the responding node if that is damaged, because only its log is known here.
    let is_damaged = |member: &&Member| has_fault(cluster, member, Fault::StoreDamaged);
    let damaged: Vec<&Member> = cluster.voters().filter(is_damaged).collect();
    let own = damaged.iter().find(|member| Some(&member.id) == cluster.node.as_ref());
    let first = own.or(damaged.first()).unwrap_or(&affected[0]);

    let intact = cluster.members.iter().filter(|member| !lacks_store(cluster, member));
    let (voters, learners): (Vec<&Member>, Vec<&Member>) =
        intact.partition(|member| member.membership == MembershipKind::Voter);
    let is_caught_up = |learner: &&&Member| learner.health == Health::Healthy && learner.lag == Some(0);
    let possible_sources: Vec<&Member> = voters.iter().chain(&learners).copied().collect();

    // Restoring a backup loses writes, so it is suggested only if no automatic repair is in sight.
    let mut steps = Vec::from_iter(is_damaged(first).then(|| step_for_damaged_file(first, facts)));
    let sentence = if let Some(learner) = learners.iter().find(is_caught_up) {
        format!(
            "The learner in slot {} has the data. It becomes a voter, takes over and repairs the others automatically.",
            learner.slot
        )
    } else if own.is_some() && cluster.first_index <= 1 {
        format!(
            "The log of slot {} is complete, so the node rebuilds its store automatically. That needs free space for a \
             second copy. Do not restore a backup.",
            first.slot
        )
    } else {
        steps.extend(steps_to_restore(first, &facts.place));
        if possible_sources.is_empty() {
            "No member has an intact store. A damaged member reads its file again every few seconds."
                .to_owned()
        } else {
            let sources = slots(&possible_sources).to_lowercase();
            format!(
                "Check that {sources} can be reached. The repair starts automatically from a member that has caught up."
            )
        }
    };
    (sentence, steps)
}
