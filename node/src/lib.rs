//! balsa-node: the server binary and its library.
//!
//! A request enters through a listener, the engine decides what to do, and the answer leaves through the same listener:
//!
//! ```text
//!   http, etcd ──► service ──► shell: balsa-engine, log, apply
//!                                          ▲ ▼
//!                                       balsa-peer
//! ```
//!
//! Each module uses only those above it in this file (checked by `tests/imports`).

pub mod routes;

mod roles;

mod http_call;
mod pace;

pub mod metrics;

pub mod data_dir;

pub mod recent;

pub mod shell;

pub mod watch;

pub mod service;

pub mod http;

pub mod etcd;

pub mod config;

pub mod logging;

pub mod kubernetes;

pub mod membership;

mod parts;

pub mod repair;

pub mod server;

pub mod dev;

#[cfg(test)]
mod reference;
