//! Whole-system tests of Balsa.
//!
//! [`sim`] runs whole clusters of the production node on a simulated clock, network and disk, in one thread and from one
//! seed. [`fuzz`] feeds malformed input to all parsers. The rest runs real processes on this machine: [`cluster`] starts,
//! kills and repairs them, and [`acceptance`] has the acceptance tests that a release must pass.

pub mod random;

pub mod sim;

pub mod failure;

pub mod backup;
pub mod binary;
pub mod cluster;
pub mod disk_faults;
pub mod http;
pub mod members;
pub mod ports;
pub mod process;
pub mod proxy;

pub mod leader_stop;
pub mod nemesis;

pub mod fuzz;
pub mod k8s;
pub mod keys;

pub mod transcript;

pub mod acceptance;
