//! Linear-time check for histories with revisions in their responses.
//!
//! Revisions fix the order of operations, so the history is replayed in that order. A violation is a response
//! that does not match the state at its position, or an order that conflicts with real time. To check time,
//! each operation gets its earliest possible linearization point: the latest of its own call and the points
//! of all operations before it. The order agrees with real time if and only if no point is later than its
//! operation's response.
//!
//! - A write that changed the store is positioned at its revision. Exactly one write creates each revision,
//!   so a revision that no write can account for (such as a retry that was applied twice) is a violation.
//! - A read is positioned at the revision in its response. If the response has only the key's revision, any
//!   position from there up to the key's next change is allowed. A read of an absent key gets the latest
//!   position at which the key was absent that its response time allows, because it constrains nothing else
//!   there.
//! - A revision that appears in no response must come from a write with an unknown outcome. The module `fill`
//!   tries the candidates and backtracks.
//! - All steps of a transaction are positioned at the revision in its response.
//!
//! The module `plan` assigns the positions, and `walk` replays them.

mod fill;
mod plan;
mod txn;
mod walk;

use self::plan::ReplayPlan;
use crate::history::{History, Kind, Operation, Outcome, Step, Text};
use crate::verdict::{CheckMethod, Verdict};
use crate::watch::Changes;

/// How many revisions, beyond one pass over the history, may be replayed while searching for the writes that
/// created revisions which no response mentions.
pub const MAX_STEPS: usize = 20_000_000;

/// Returns whether a history's responses contain enough revisions to replay it in revision order.
pub fn is_possible(history: &History) -> bool {
    let decided = || history.operations.iter().filter(|operation| operation.is_decided());
    let is_append = |operation: &Operation| matches!(operation.kind, Kind::Append { .. });
    decided().all(can_be_placed)
        && decided().any(|operation| operation.revision.is_some())
        && !history.operations.iter().any(is_append)
}

/// Returns whether the response of an executed operation is enough to give it a position.
fn can_be_placed(operation: &Operation) -> bool {
    let has_position = operation.revision.is_some() || operation.key_revision.is_some();
    match (&operation.kind, operation.outcome) {
        (Kind::Append { .. }, _) => false,
        // A read of an absent key is placed by its time.
        (Kind::Get { value: None, .. }, _) => true,
        // Without its result, it is unknown whether a deletion created its revision.
        (Kind::Delete { deleted: None, .. } | Kind::Clear { deleted: None }, Outcome::Ok) => false,
        (Kind::Txn(txn), _) if txn.done().iter().any(lacks_result) => false,
        (Kind::Get { .. }, _) | (_, Outcome::ConditionFailed) => has_position,
        _ => operation.revision.is_some(),
    }
}

fn lacks_result(step: &Step) -> bool {
    matches!(step, Step::Delete { deleted: None, .. })
}

/// Checks a history for linearizability by replaying it in revision order.
pub fn check(history: &History) -> Verdict {
    match changes(history) {
        Ok(_) => {
            let operations = history.operations.iter().filter(|operation| operation.counts()).count();
            Verdict::Linearizable { how: CheckMethod::Replay, operations }
        }
        Err(verdict) => verdict,
    }
}

/// Replays a history in revision order. Returns the key changes at each revision if the history is
/// linearizable, and the checker's verdict otherwise.
pub fn changes(history: &History) -> Result<Changes<Text, Text>, Verdict> {
    let found = ReplayPlan::new(history).and_then(|plan| walk::run(&plan));
    found.map_err(|verdict| *verdict)
}
