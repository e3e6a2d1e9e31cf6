//! Watch delivery: turns the store's changes into an ordered stream of events for each watcher.
//!
//! ```text
//! store ──▶ feed ──one batch for all watchers──▶ ring ──▶ cursor of each watcher ──▶ its connection
//!   └──────────────── history, for cursors that are behind the ring ──────▲
//! ```
//!
//! A [`Filter`] selects the changes that a watcher receives as [`Event`]s. The [`Feed`] reads new changes
//! from the store once and caches them in the [`Ring`]. Each watcher has a [`Cursor`], which reads from the
//! ring if it can, and from the store's history otherwise. A [`Multiplex`] schedules many cursors on one
//! stream.
//!
//! This crate starts no threads, reads no clock, and knows nothing of HTTP or Raft. The node and the
//! simulator both drive it.
//!
//! # Invariants
//!
//! - A watcher has a position instead of a queue, so a slow watcher does not accumulate events in memory.
//! - A cursor returns each revision exactly once, complete and in order, whether it comes from the ring or
//!   from history.

pub mod filter;

pub mod event;

pub mod ring;

pub mod feed;

pub mod cursor;

pub mod multiplex;

#[cfg(test)]
mod tests;

pub use cursor::{Cursor, Next, Revision};
pub use event::{Event, EventKind};
pub use feed::{Feed, FeedResult};
pub use filter::{Filter, Interest, Interests, Keys};
pub use multiplex::{Multiplex, Step};
pub use ring::{Ring, RingHead};
