//! balsa-check: is a recorded history linearizable? That is: can every operation be given a moment between its call and its
//! answer, so that a single store that carries out one operation at a time would have given the same answers (Herlihy and
//! Wing, 1990)?
//!
//! There are two ways to find out:
//! - [`replay`]: if every answer contains a revision, the order is known. The history is replayed in this order, which must
//!   agree with real time. This takes linear time, and also works for operations on many keys.
//! - [`search`]: without revisions, an order must be found, with the algorithm of Wing and Gong (1993) and the memory of
//!   Lowe (2017), key by key: a history is linearizable if it is so for each key (Herlihy and Wing's locality).
//!
//! Before a replay, [`origin`] looks for values that no operation wrote.
//!
//! An operation with unknown outcome may have taken effect at any time after its call, or never.
//!
//! [`watch`] checks the events that a watcher received, and [`locks`] what the holders of a lock did.
//!
//! This crate only knows the meaning of Balsa's operations: no network, no clock, no files. Most users only need [`check`],
//! and [`picture`] to draw a violation.

// In reading order.
pub mod history;

pub mod json_lines;

#[cfg(feature = "testing")]
pub mod foreign;

pub mod model;

pub mod origin;

pub mod search;

pub mod by_key;

pub mod replay;

pub mod verdict;

pub mod watch;

#[cfg(feature = "testing")]
pub mod locks;

pub mod picture;

#[cfg(feature = "testing")]
pub mod generate;

pub use history::{Condition, History, Kind, Operation, Outcome, Step, Txn};
pub use verdict::{Verdict, Violation, check};
