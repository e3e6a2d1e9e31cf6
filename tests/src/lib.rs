//! Whole-system tests of Balsa.
//!
//! This crate runs real processes on the local machine: [`cluster`] starts, kills and repairs them, and [`acceptance`] has the
//! acceptance tests that a release must pass. It does not link the node, so a change there does not recompile these tests.

pub use balsa_random as random;

pub mod failure;

pub mod backup;
pub mod binary;
pub mod cluster;
pub mod damage;
pub mod dev;
pub mod disk_faults;
pub mod gateway;
pub mod http;
pub mod members;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod seaweed;

pub mod leader_stop;
pub mod nemesis;

pub mod k8s;
pub mod keys;

pub mod threading;
pub mod transcript;

pub mod acceptance;
