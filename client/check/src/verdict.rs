//! The result of a check, and the choice between its two methods.

use crate::history::{History, Text};
use crate::{by_key, origin, replay};

/// The result for a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// There is a valid order.
    Linearizable {
        /// How it was found.
        how: How,
        /// The number of operations checked.
        operations: usize,
    },
    /// There is no valid order.
    Violation(Box<Violation>),
    /// It could not be determined, for this reason.
    Undecided(String),
}

/// How an order was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum How {
    /// From the revisions in the answers.
    Replay,
    /// By searching.
    Search {
        /// The number of keys that were searched separately.
        keys: usize,
    },
}

/// Why there is no valid order. Operations are indexes in [`History::operations`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The reason in a sentence.
    pub why: String,
    /// The key; `None`: all keys.
    pub key: Option<Text>,
    /// The longest valid order found from the start.
    pub order: Vec<usize>,
    /// The state of the store after it.
    pub state: String,
    /// The operation that does not fit.
    pub misfit: usize,
}

/// Checks a history: by its revisions if every answered write has one, otherwise by searching.
pub fn check(history: &History) -> Verdict {
    if !replay::is_possible(history) {
        return by_key::check(history);
    }
    // With many unknown writes, a replay may give up before it finds what this finds at once.
    match origin::from_nowhere(history) {
        Some(violation) => Verdict::Violation(Box::new(violation)),
        None => replay::check(history),
    }
}
