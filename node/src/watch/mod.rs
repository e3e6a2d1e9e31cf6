//! Watches in a running node: the thread and the wake-ups around [`balsa_watch`], whose types are re-exported here.
//!
//! The [`Hub`] runs the thread that feeds the ring, confirms progress and ends watches. [`Signal`](crate::shell::Signal) wakes
//! that thread when the store publishes a new state. [`News`] tells a multiplexed stream which of its watches to poll.
//!
//! While there are no watchers, a write costs only the load of a counter.

pub mod hub;
pub mod news;

pub use balsa_watch::{
    Cursor, Event, Fed, Feed, Filter, Interest, Interests, Keys, Multiplex, Next, Revision, Ring, Step, What,
};
pub use hub::{Head, Hub, HubConfig, RegisterError, Registration};
pub use news::News;
