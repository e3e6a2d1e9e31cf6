//! Watch delivery in a running node. This module adds the thread and the wake-ups to the pure logic of
//! [`balsa_watch`], whose types it re-exports.
//!
//! The [`Hub`] runs the thread that fills the ring buffer of changes, confirms progress and cancels watches.
//! [`Signal`](crate::threads::Signal) wakes that thread when the store publishes a new state.
//! [`ChangedWatches`] tells a multiplexed stream which of its watches to poll.
//!
//! While there are no watchers, the only cost for a write is one atomic load.

mod endings;
pub mod hub;
pub mod news;

pub use balsa_watch::{
    Cursor, Event, EventKind, Feed, FeedResult, Filter, Interest, Interests, Keys, Multiplex, Next, Revision,
    Ring, Step,
};
pub use endings::{EndReason, Endings, WithoutQuorum};
pub use hub::{Head, Hub, HubConfig, RegisterError, Registration};
pub use news::ChangedWatches;
