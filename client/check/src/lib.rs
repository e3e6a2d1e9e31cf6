//! A linearizability checker for recorded histories of a key-value store.
//!
//! A history is linearizable if each operation can be assigned a point in time between its call and its
//! response, such that a store that executes one operation at a time would have returned the same responses
//! (Herlihy and Wing, 1990). An operation with an unknown outcome may have taken effect at any time after its
//! call, or never.
//!
//! [`check`] first uses [`origin`] to look for values that no operation wrote, and then picks one of two
//! methods:
//! - [`replay`] applies if the responses contain revisions, which fix the order. It replays the history in
//!   that order and compares it with real time. This takes linear time, and also works for operations on many
//!   keys.
//! - [`search`] finds an order with the algorithm of Wing and Gong (1993) and the memoization of Lowe (2017).
//!   Linearizability is a local property, so [`by_key`] searches each key separately.
//!
//! [`picture`] draws a violation, and [`watch`] checks the events that a watcher received. The feature
//! `testing` adds a history generator, parsers for the formats of other projects, and a checker for locks.
//!
//! This crate uses no network, clock or files.

// The modules are listed in reading order.
pub mod history;

pub mod json_lines;

#[cfg(feature = "testing")]
pub mod foreign;

pub mod verdict;

pub mod model;

pub mod origin;

pub mod search;

pub mod by_key;

pub mod replay;

pub mod watch;

#[cfg(feature = "testing")]
pub mod locks;

pub mod picture;

#[cfg(feature = "testing")]
pub mod generate;

pub use history::{Condition, History, Kind, Operation, Outcome, Step, Txn};
pub use verdict::{Verdict, Violation};

/// Checks a history for linearizability. Replays it in revision order if every acknowledged write has a
/// revision, and searches for a valid order otherwise.
pub fn check(history: &History) -> Verdict {
    if !replay::is_possible(history) {
        return by_key::check(history);
    }
    // Look for reads of never-written values first: with many unknown-outcome writes, a replay may give up
    // before it reaches such a read.
    match origin::from_nowhere(history) {
        Some(violation) => Verdict::Violation(Box::new(violation)),
        None => replay::check(history),
    }
}
