//! A bounded model checker for the Raft core. It runs the real `balsa-raft` code, not a separate
//! specification, through every interleaving of events within given bounds.
//!
//! The model has several nodes, a network that can drop, duplicate and reorder messages, timers that can
//! expire at any time, disks that complete one write at a time, and crashes that lose unsynced writes. The
//! search is breadth-first and checks every safety property at every step, so it reports a shortest trace to
//! a violation.
//!
//! The model does not cover snapshots, real-time durations, or anything beyond the bounds.

// Modules in reading order.
pub mod node;

pub mod properties;

pub mod world;

pub mod bounds;

pub mod search;
