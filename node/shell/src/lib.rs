//! The shell: the part of a node that runs the sans-IO engine, and that every layer above it shares.
//!
//! - [`threads`] feed the engine with events, and perform its disk and network I/O.
//! - [`watch`] delivers the store's changes to watchers.
//! - [`fair`] shares a budget among principals, clients and connections.
//! - [`metrics`] is the table of Prometheus metrics, which the [`routes`] label. [`recent`] samples them.
//! - [`pace`], [`http_call`] and [`timeline`] are small helpers.

pub mod fair;
pub mod http_call;
pub mod metrics;
pub mod pace;
pub mod recent;
pub mod routes;
pub mod threads;
pub mod timeline;
pub mod watch;
