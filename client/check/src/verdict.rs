//! The result of a check, and the choice between its two methods.

use crate::history::{History, Text};
use crate::{by_key, origin, replay};

/// The result for a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// There is a valid order.
    Linearizable {
        /// The method that found the order.
        how: How,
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
pub enum How {
    /// A replay in the order of the revisions in the responses.
    Replay,
    /// A backtracking search.
    Search {
        /// The number of keys that were searched separately.
        keys: usize,
    },
}

/// The evidence that no valid order exists. Operations are indexes into [`History::operations`].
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

/// Checks a history. Uses a replay if every acknowledged write has a revision, and a search otherwise.
pub fn check(history: &History) -> Verdict {
    if !replay::is_possible(history) {
        return by_key::check(history);
    }
    // With many unknown writes, a replay may give up before it reaches a value that was never written.
    match origin::from_nowhere(history) {
        Some(violation) => Verdict::Violation(Box::new(violation)),
        None => replay::check(history),
    }
}
