//! The assessment of a cluster with damaged or discarded stores.

use super::steps::{step_for_damaged_file, steps_to_restore};
use super::{Diagnostics, Fault, Finding, Platform, Standing, Tone, Verdict, is_reached, slots};
use crate::cluster::{ClusterAnswer, Health, Member};

/// The name of the alert for a damaged store.
pub(super) const CODE: &str = "BalsaStoreDamaged";

/// The advice for a damaged member of a cluster that can still have an intact leader.
pub(super) const ADVICE: &str = "Its log names the file. It resumes if the file becomes readable again, and otherwise \
                                 gets a good copy from the leader, which needs free space for a second copy.";

/// Returns the assessment if stores are damaged or discarded, unless an intact voter leads, or is reachable
/// while no leader is known.
pub(super) fn without_intact_copy(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    platform: Platform<'_>,
) -> Option<(Verdict, Vec<Finding>)> {
    let has_fault = |member: &Member, fault: Fault| {
        diagnostics.faults.iter().any(|found| found.id == member.id && found.fault == fault)
    };
    let is_damaged = |member: &&Member| has_fault(member, Fault::StoreDamaged);
    let is_discarded = |member: &&Member| has_fault(member, Fault::StoreDiscarded);
    let lacks_store = |member: &&Member| is_damaged(member) || is_discarded(member);
    let (affected, intact_voters): (Vec<&Member>, Vec<&Member>) = seen.voters().partition(lacks_store);

    // An intact voter repairs the others once it leads, so the ordinary assessment applies.
    let may_repair =
        |member: &&Member| member.leader || (seen.leader.is_none() && is_reached(seen, standing, member));
    if affected.is_empty() || intact_voters.iter().any(may_repair) {
        return None;
    }

    // The advice is about the responding node if that is damaged, because only its log is known here.
    let damaged: Vec<&Member> = seen.voters().filter(is_damaged).collect();
    let own = damaged.iter().find(|member| Some(&member.id) == seen.node.as_ref());
    let first = own.or(damaged.first()).unwrap_or(&affected[0]);
    let learners: Vec<&Member> = seen
        .members
        .iter()
        .filter(|member| !lacks_store(member) && !intact_voters.contains(member))
        .collect();
    let is_caught_up = |learner: &&&Member| learner.health == Health::Healthy && learner.lag == Some(0);
    let possible_sources: Vec<&Member> = intact_voters.iter().chain(&learners).copied().collect();

    // Restoring a backup loses writes, so it is suggested only if no automatic repair is in sight.
    let mut steps = Vec::from_iter(is_damaged(first).then(|| step_for_damaged_file(first, platform)));
    let sentence = if let Some(learner) = learners.iter().find(is_caught_up) {
        format!(
            "The learner in slot {} has the data. It becomes a voter, takes over and repairs the others automatically.",
            learner.slot
        )
    } else if own.is_some() && seen.first_index <= 1 {
        format!(
            "The log of slot {} is complete, so the node rebuilds its store automatically. That needs free space for a \
             second copy. Do not restore a backup.",
            first.slot
        )
    } else {
        steps.extend(steps_to_restore(first, platform.place));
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

    let finding = Finding::new(CODE, Tone::Bad, &affected, sentence, steps);
    let discarded: Vec<&Member> = seen.members.iter().filter(is_discarded).collect();
    let title = "Writes have stopped: no member with an intact store can lead.";
    Some((Verdict::new(Tone::Bad, title, describe_stores(&damaged, &discarded)), vec![finding]))
}

/// Says what has happened to the stores of these members.
fn describe_stores(damaged: &[&Member], discarded: &[&Member]) -> String {
    let mut sentences = Vec::new();
    if !damaged.is_empty() {
        let slots = slots(damaged);
        sentences
            .push(format!("{slots}: the store is damaged or unreadable, and the node's log names the file."));
    }

    if discarded.is_empty() {
        sentences.push("Nothing has been deleted.".to_owned());
    } else {
        let slots = slots(discarded);
        sentences
            .push(format!("{slots}: the node has deleted its outdated store to make room for a snapshot."));
    }
    sentences.join(" ")
}
