//! The nemesis: Jepsen-style fault injection into real processes, with a checked history of client
//! operations.
//!
//! [`plan`] derives the kind, victims and duration of each fault from a seed, without I/O. [`network`] and
//! [`link`] control traffic between nodes, and [`small_disk`] and [`power`] control their storage.
//! [`clients`] send operations and record the history, [`injector`] applies and heals the faults, and
//! [`verify`] checks the history and compares the nodes. The `nemesis` acceptance test
//! (`acceptance/nemesis.rs`) combines these modules. `docs/internals/fault-injection.md` explains how to run
//! it.

pub mod plan;

pub mod link;
pub mod network;

pub mod power;
pub mod small_disk;

pub mod clients;

pub mod injector;

pub mod verify;
