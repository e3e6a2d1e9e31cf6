//! Operator-style tooling for a Balsa cluster on Kubernetes, installed as `balsa-deploy` or `kubectl balsa`.
//!
//! The tool covers the operations that a StatefulSet cannot perform safely by itself. An *installation* is
//! one Balsa StatefulSet with its Pods and volumes. A member's *slot* is the ordinal of its Pod.
//!
//! Each command consists of a pure planning function and a thin executor, and the [`operator`] uses the same
//! functions. [`observed`] is a snapshot of an installation, the plans ([`status`], [`scale`], [`upgrade`],
//! [`backup`], [`recover`], [`restore`]) are computed from that snapshot, and all Kubernetes requests go
//! through [`context`].
//!
//! Modules in reading order: [`observed`], [`status`], [`scale`], [`upgrade`], [`backup`], [`recover`],
//! [`restore`], [`failover`], [`resource`], [`operator`], [`render`], [`context`], [`progress`], [`cli`].
//!
//! This crate never changes Raft membership, because the nodes reconcile it with their StatefulSet
//! themselves. It never continues after a failed step, and only [`replace`] deletes a volume.

pub mod backup_settings;
pub mod observed;
pub mod status;

pub mod replace;
pub mod scale;
pub mod upgrade;

pub mod backup;
pub mod recover;
pub mod restore;

mod maintenance;

pub mod failover;

pub mod resource;

mod objects;
pub mod operator;
pub mod render;

pub mod context;
mod hosts;
mod node_call;
pub mod progress;

pub mod cli;

#[cfg(test)]
mod sample;

/// An error message for the user that explains why a command failed and what to do next.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

impl From<balsa_backup::Error> for Failure {
    fn from(error: balsa_backup::Error) -> Failure {
        Failure(error.to_string())
    }
}

/// The result of a command.
pub type Outcome<T> = Result<T, Failure>;
