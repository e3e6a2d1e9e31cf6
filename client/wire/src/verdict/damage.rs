//! The assessment of a cluster with damaged stores.

use super::{Diagnostics, Fault, Finding, Place, Standing, Step, Tone, Verdict, is_reached, slots, voters};
use crate::cluster::{ClusterAnswer, Member};

/// The name of the alert for a damaged store.
pub(super) const CODE: &str = "BalsaStoreDamaged";

/// Returns the advice for a damaged member of a cluster that can still have an intact leader.
pub(super) fn advice(seen: &ClusterAnswer) -> &'static str {
    let version =
        seen.members.iter().find(|member| member.leader).and_then(|leader| leader.version.as_deref());
    if version.is_some_and(|version| version.starts_with("0.1.") || version.starts_with("0.2.")) {
        "Its log names the file. It gets a good copy once the leader runs version 0.3 or later."
    } else {
        "Its log names the file. It gets a good copy from the leader automatically, which needs free space for a second copy."
    }
}

/// Returns the assessment if stores are damaged, and no intact voter leads or could be elected.
pub(super) fn without_intact_copy(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    place: &Place,
) -> Option<(Verdict, Vec<Finding>)> {
    let is_damaged = |member: &&Member| {
        diagnostics.faults.iter().any(|found| found.id == member.id && found.fault == Fault::StoreDamaged)
    };
    let (damaged, others): (Vec<&Member>, Vec<&Member>) = voters(seen).partition(is_damaged);
    let may_repair =
        |member: &&Member| member.leader || (seen.leader.is_none() && is_reached(seen, standing, member));
    if damaged.is_empty() || others.iter().any(may_repair) {
        return None;
    }
    let intact = seen.members.iter().find(|member| !is_damaged(member));
    let (sentence, condition) = if let Some(learner) = intact.filter(|_| others.is_empty()) {
        (
            format!(
                "No voter has an intact store. If the learner in slot {} has the data, promote it.",
                learner.slot
            ),
            "Otherwise, keep",
        )
    } else if others.is_empty() {
        ("No voter has an intact store, so restore a backup.".to_owned(), "Keep")
    } else {
        let others = slots(&others).to_lowercase();
        (
            format!(
                "Check that {others} can be reached and has caught up. The repair then starts automatically."
            ),
            "Only if no intact member can take over, keep",
        )
    };
    let run = match place {
        Place::Kubernetes { namespace, stateful_set } => {
            format!("kubectl balsa --namespace {namespace} --name {stateful_set} restore FILE")
        }
        Place::Machines => "balsa-node restore FILE --data EMPTY-DIR".to_owned(),
    };
    let finding = Finding {
        code: CODE.to_owned(),
        tone: Tone::Bad,
        slots: damaged.iter().map(|member| member.slot).collect(),
        for_ms: None,
        sentence,
        steps: vec![Step {
            text: format!("{condition} a copy of the data directories, and restore the newest backup:"),
            run,
        }],
    };
    let text = format!(
        "{}: the store is damaged, and the node's log names the file. Nothing has been deleted.",
        slots(&damaged)
    );
    Some((
        Verdict::new(Tone::Bad, "Writes have stopped: no member with an intact store can lead.", text),
        vec![finding],
    ))
}
