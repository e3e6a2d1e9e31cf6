//! Checks a history whose answers contain revisions. They determine the order in which everything took place, so the history
//! is replayed in this order, and nothing may contradict it.
//!
//! There are two kinds of contradiction: an answer that does not match the state at its place, and real time. For time, it
//! is enough to give each operation its earliest possible moment: the latest of its own call and the moments of all
//! operations before it. The history agrees with real time exactly if no operation's moment is later than its answer.
//!
//! - A write that changed the store is placed at its revision. Each revision was created by exactly one write, so a revision
//!   that no write can have created (a retry that was applied twice) is a violation, too.
//! - An operation that only read is placed at the revision in its answer. If the answer only contains the key's revision,
//!   the place can be anywhere from there to the key's next change. If the key did not exist, the place can be wherever the
//!   key was absent, and is chosen as late as the answer allows, where it constrains nothing else.
//! - A revision that is in no answer must have been created by a write with unknown outcome. The candidates are tried in
//!   turn, and undone if anything contradicts them (`fill`).
//! - A transaction is placed at the revision in its answer, whatever it did: all its steps have the same place.
//!
//! `plan` sorts operations into their places, and `walk` replays them.

mod fill;
mod plan;
mod txn;
mod walk;

use self::plan::Plan;
use crate::history::{History, Kind, Outcome, Step, Text};
use crate::verdict::{How, Verdict};
use crate::watch::Changes;

/// How many revisions, beyond one pass, may be replayed while searching for the writes that created the missing ones.
pub const MAX_STEPS: usize = 20_000_000;

/// Whether the answers contain enough for a replay.
pub fn is_possible(history: &History) -> bool {
    let mut told = false;
    history.operations.iter().filter(|operation| operation.is_decided()).all(|operation| {
        told |= operation.revision.is_some();
        let tells_place = operation.revision.is_some() || operation.key_revision.is_some();
        match (&operation.kind, operation.outcome) {
            (Kind::Append { .. }, _) => false,
            (Kind::Get { value: None, .. }, _) => true,
            (Kind::Delete { deleted: None, .. } | Kind::Clear { deleted: None }, Outcome::Ok) => false,
            (Kind::Txn(txn), _) if txn.done().iter().any(is_untold) => false,
            (Kind::Get { .. }, _) | (_, Outcome::ConditionFailed) => tells_place,
            _ => operation.revision.is_some(),
        }
    }) && told
        && history.operations.iter().all(|operation| !matches!(operation.kind, Kind::Append { .. }))
}

fn is_untold(step: &Step) -> bool {
    matches!(step, Step::Delete { deleted: None, .. })
}

/// Checks a history.
pub fn check(history: &History) -> Verdict {
    match changes(history) {
        Ok(_) => {
            let operations = history.operations.iter().filter(|operation| operation.counts()).count();
            Verdict::Linearizable { how: How::Replay, operations }
        }
        Err(verdict) => verdict,
    }
}

/// The changes at each revision if the history is linearizable; otherwise the verdict.
pub fn changes(history: &History) -> Result<Changes<Text, Text>, Verdict> {
    let found = Plan::new(history).and_then(|plan| walk::run(&plan));
    found.map_err(|verdict| *verdict)
}
