//! The Balsa server: the library behind the `balsa-node` binary.
//!
//! A client request arrives at the HTTP or etcd API and passes through the shared service layer to the shell.
//! The shell is the set of threads that run the Raft engine and perform its disk and network I/O:
//!
//! ```text
//!   http, etcd ──► service ──► shell: balsa-engine, log, apply
//!                                          ▲ ▼
//!                                       balsa-peer
//! ```
//!
//! [`server`] starts and stops these parts. The modules are listed in dependency order: each uses only those
//! declared before it, which `tests/meta/imports` checks.

pub mod origins;
pub mod routes;

mod roles;

mod container;
mod fair;
mod http_call;
mod pace;
mod timeline;

mod expiry;

pub mod metrics;

pub mod data_dir;

pub mod recent;

mod gossip;

pub mod shell;

pub mod watch;

pub mod topology;

pub mod service;

pub mod http;

pub mod etcd;

pub mod config;

pub mod logging;

pub mod kubernetes;

pub mod membership;

mod parts;

pub mod restore;

mod scheduled_backups;

pub mod server;

pub mod dev;

pub mod probe;

pub mod throwaway;

pub mod runtime;

#[cfg(test)]
mod reference;
