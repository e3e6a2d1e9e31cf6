//! The harness of the system tests and the acceptance suites.
//!
//! [`cluster`] starts, kills and repairs real processes on the local machine, and [`k8s`] does the same on
//! Kubernetes. This crate does not link the node, so a change there does not recompile the tests.

use std::path::Path;

pub use balsa_random as random;

pub mod failure;

// Processes and their files
pub mod backup;
pub mod binary;
pub mod cluster;
pub mod dev;
pub mod disk;
pub mod k8s;
pub mod keys;
pub mod members;
pub mod ports;
pub mod process;
pub mod seaweed;
pub mod threading;

// Clients and load
pub mod gateway;
pub mod http;
pub mod load;

// Faults
pub mod damage;
pub mod disk_faults;
pub mod leader_stop;
pub mod membership;
pub mod nemesis;
pub mod proxy;
pub mod volume;

// Commands with expected output
pub mod page;
pub mod readme;
pub mod transcript;

/// Returns the root directory of the repository.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/harness")
}
