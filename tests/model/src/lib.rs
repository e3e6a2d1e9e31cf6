//! balsa-model: runs the real core (balsa-raft, not a copy of it) through every order of events within bounds.
//!
//! There are several nodes; a network in the form of a set of messages that only grows; timers that may run out at any time;
//! disks that complete one write at a time; and crashes that lose what was not durable. All reachable worlds are visited
//! breadth-first, and every property is checked at every step. So a violation is found on a shortest path.
//!
//! Not covered: anything beyond the bounds, durations, and snapshots.

// In reading order.
pub mod site;

pub mod properties;

pub mod world;

pub mod bounds;

pub mod search;
