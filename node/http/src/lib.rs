//! The HTTP API. It translates requests into calls to the [service layer](balsa_service), and results into
//! responses.
//!
//! In reading order:
//! - `connection`, `activity`: HTTP/1.1 connections and their timeouts. `relay` sends the bodies of watches.
//! - `router`, `path`, `middleware`, `extract`: the axum router, its layers and its extractors.
//! - `kv`, `range`, `folders`, `txn`, `bulk`, `leases`, `locks`, `history`, `undo`, `watch`, `sessions`,
//!   `backup`, `cluster`, `usage`, `prefixes`, `top`, `access`, `principals`, `health`, `console`: the
//!   handlers, one file for each resource.
//! - [`query`], `conditions`, `expected_cluster`, `holdings`, `request_id`, `moment`, `receive`, `body`: request
//!   parsing.
//! - `error`, `headers`, `item`, `page`, `large_read`, `sse`: response bodies and headers.
//!
//! Invariants: a request that this module rejects was never proposed. Unsupported parts of a request are
//! rejected, never ignored, except for the parameters of health checks.

mod access;
mod activity;
mod backup;
mod body;
mod bulk;
mod cluster;
mod conditions;
mod connection;
mod console;
mod error;
mod expected_cluster;
mod extract;
mod folders;
mod headers;
mod health;
mod history;
mod holdings;
pub mod item;
mod kv;
mod large_read;
mod leases;
mod locks;
mod middleware;
mod moment;
mod page;
mod path;
mod prefixes;
mod principals;
pub mod query;
mod range;
mod receive;
mod relay;
mod request_id;
mod router;
mod sessions;
mod sse;
mod top;
mod txn;
mod undo;
mod usage;
mod watch;

pub use connection::serve;
pub use leases::TTL_MS;
pub use locks::LEASED_WAIT_MS_MAX;
pub use path::RESERVED;
pub use router::HttpApi;
pub use watch::LAST_EVENT_ID;
