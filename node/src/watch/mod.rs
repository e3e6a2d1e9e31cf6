//! Watches: send the store's changes, in order, to the clients that asked for them.
//!
//! ```text
//! store ──publish──▶ signal ──▶ hub: feed ──one batch for all──▶ ring ──▶ cursor of each watcher ──▶ its connection
//!   └──────────────────────── history, for cursors that are behind the ring ──────────────▲
//! ```
//!
//! In reading order: [`filter`], what a watcher wants; [`event`], what it gets; [`cursor`], a watcher's position, pure and
//! also used by the simulator; [`feed`] and [`ring`], the newest changes, prepared once for all watchers; [`hub`], the
//! thread that feeds the ring, proves progress and ends watches; [`Signal`](crate::shell::Signal), which tells it about new states;
//! [`multiplex`], many cursors on one stream; [`news`], which of them to wake.
//!
//! This module does not know HTTP, the format of events, or Raft.
//!
//! Invariants: a watcher has no queue, only a position, so a slow one costs only its connection. Whether a revision comes
//! from the ring or from history, a cursor returns it exactly once, complete and in order. While there are no watchers, a
//! write costs only the load of a counter.

pub mod cursor;
pub mod event;
pub mod feed;
pub mod filter;
pub mod hub;
pub mod multiplex;
pub mod news;
pub mod ring;
#[cfg(test)]
mod tests;

pub use cursor::{Cursor, Next, Revision};
pub use event::{Event, What};
pub use feed::{Fed, Feed};
pub use filter::{Filter, Interest, Interests, Keys};
pub use hub::{Head, Hub, HubConfig, RegisterError, Registration};
pub use multiplex::{Multiplex, Step};
pub use news::News;
pub use ring::Ring;
