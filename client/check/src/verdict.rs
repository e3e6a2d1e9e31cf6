//! The result of a check.

use crate::history::Text;

/// The result for a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// There is a valid order.
    Linearizable {
        /// The method that found the order.
        how: CheckMethod,
        /// The number of operations checked.
        operations: usize,
    },
    /// There is no valid order.
    Violation(Box<Violation>),
    /// The check was inconclusive, for this reason.
    Undecided(String),
}

/// The method that found an order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckMethod {
    /// A replay in the order of the revisions in the responses.
    Replay,
    /// A backtracking search.
    Search {
        /// The number of keys that were searched separately.
        keys: usize,
    },
}

/// The evidence that no valid order exists. Operations are indexes into [`History::operations`](crate::History::operations).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The reason in a sentence.
    pub why: String,
    /// The key; `None`: all keys.
    pub key: Option<Text>,
    /// The longest valid order found from the start.
    pub order: Vec<usize>,
    /// The state of the store after that order.
    pub state: String,
    /// The operation that cannot be linearized.
    pub culprit: usize,
}
