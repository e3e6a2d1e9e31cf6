//! The assessment of a cluster with damaged stores.

use super::steps::{step_for_damaged_file, steps_to_restore};
use super::{Diagnostics, Fault, Finding, Platform, Standing, Tone, Verdict, is_reached, slots};
use crate::cluster::{ClusterAnswer, Health, Member};

/// The name of the alert for a damaged store.
pub(super) const CODE: &str = "BalsaStoreDamaged";

/// Returns the advice for a damaged member of a cluster that can still have an intact leader.
pub(super) fn advice(seen: &ClusterAnswer) -> &'static str {
    let version =
        seen.members.iter().find(|member| member.leader).and_then(|leader| leader.version.as_deref());
    if version.is_some_and(|version| version.starts_with("0.1.") || version.starts_with("0.2.")) {
        "Its log names the file. Unless the file becomes readable again, it needs a leader of version 0.3 or later."
    } else {
        "Its log names the file. It resumes if the file becomes readable again, and otherwise gets a good copy from the \
         leader, which needs free space for a second copy."
    }
}

/// Returns the assessment if stores are damaged, unless an intact voter leads, or is reachable while no
/// leader is known.
pub(super) fn without_intact_copy(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    platform: Platform<'_>,
) -> Option<(Verdict, Vec<Finding>)> {
    let is_damaged = |member: &&Member| {
        diagnostics.faults.iter().any(|found| found.id == member.id && found.fault == Fault::StoreDamaged)
    };
    let (damaged, intact_voters): (Vec<&Member>, Vec<&Member>) = seen.voters().partition(is_damaged);

    // An intact voter repairs the others once it leads, so the ordinary assessment applies.
    let may_repair =
        |member: &&Member| member.leader || (seen.leader.is_none() && is_reached(seen, standing, member));
    if damaged.is_empty() || intact_voters.iter().any(may_repair) {
        return None;
    }

    // The advice is about the responding node if that is damaged, because only its log is known here.
    let own = damaged.iter().find(|member| Some(&member.id) == seen.node.as_ref());
    let first = own.unwrap_or(&damaged[0]);
    let learners: Vec<&Member> =
        seen.members.iter().filter(|member| !is_damaged(member) && !intact_voters.contains(member)).collect();
    let is_caught_up = |learner: &&&Member| learner.health == Health::Healthy && learner.lag == Some(0);
    let possible_sources: Vec<&Member> = intact_voters.iter().chain(&learners).copied().collect();

    // Restoring a backup loses writes, so it is suggested only if no automatic repair is in sight.
    let mut steps = vec![step_for_damaged_file(first, platform)];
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
            "No member has an intact store. Each reads its file again every few seconds.".to_owned()
        } else {
            let sources = slots(&possible_sources).to_lowercase();
            format!(
                "Check that {sources} can be reached. The repair starts automatically from a member that has caught up."
            )
        }
    };

    let finding = Finding::new(CODE, Tone::Bad, &damaged, sentence, steps);
    let text = format!(
        "{}: the store is damaged or unreadable, and the node's log names the file. Nothing has been deleted.",
        slots(&damaged)
    );
    Some((
        Verdict::new(Tone::Bad, "Writes have stopped: no member with an intact store can lead.", text),
        vec![finding],
    ))
}
