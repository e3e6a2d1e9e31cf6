//! The nemesis: faults on real processes, while clients record the answers, which are then checked.
//!
//! [`plan`] is pure: it derives from a seed which faults occur, on which nodes, and for how long. The rest acts: [`network`]
//! and [`link`] are between the nodes, [`small_disk`] and [`power`] below them; [`clients`] send operations and keep a
//! history; [`injector`] causes and heals faults; [`verify`] checks the history and compares the nodes. The acceptance test
//! `nemesis` (`acceptance/nemesis.rs`) combines them. `docs/internals/fault-injection.md` explains how to run it.

pub mod plan;

pub mod link;
pub mod network;

pub mod power;
pub mod small_disk;

pub mod clients;

pub mod injector;

pub mod verify;
