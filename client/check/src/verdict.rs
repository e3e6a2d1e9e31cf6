//! The result of a linearizability check.

use crate::history::Text;

/// The result of checking a history for linearizability.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The history is linearizable: its operations have a valid order.
    Linearizable {
        /// The method that found the linearization.
        how: CheckMethod,
        /// The number of operations that were checked for linearizability.
        operations: usize,
    },
    /// The history is not linearizable: its operations have no valid order.
    Violation(Box<Violation>),
    /// The linearizability check was inconclusive, for the given reason.
    Undecided(String),
}

/// The method that found a linearization of a history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckMethod {
    /// The history was replayed in the order of the revisions in its responses.
    Replay,
    /// A backtracking search over the possible orders of operations.
    Search {
        /// The number of keys whose operations were searched separately for a linearization.
        keys: usize,
    },
}

/// The evidence that a history is not linearizable. Operations are indexes into
/// [`History::operations`](crate::History::operations).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// A one-sentence explanation of the violation.
    pub why: String,
    /// The key that the violation concerns, or `None` if it concerns all keys.
    pub key: Option<Text>,
    /// The longest valid order of operations that was found, from the start of the history.
    pub order: Vec<usize>,
    /// The state of the store after the longest valid order of operations.
    pub state: String,
    /// The operation that cannot be linearized.
    pub culprit: usize,
}
