//! The Rust client for Balsa, with automatic retries, leader discovery and exactly-once writes. Start with
//! [`Client`].
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use balsa_client::Client;
//!
//! let client = Client::connect("http://127.0.0.1:3000,http://127.0.0.1:3001")?;
//! client.put("app/config", &["a", "b"]).await?;
//! if let Some(item) = client.get("app/config").await? {
//!     let config: Vec<String> = item.json()?;
//!     // Compare-and-swap: the write is applied only if the key has not changed since it was read.
//!     let done = client.put("app/config", &config[..1]).if_revision(item.revision).await?;
//!     println!("now at revision {}", done.revision);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! - Every call is retried until its deadline: first immediately, then with exponential backoff and jitter.
//! - A watch ([`Client::watch_key`], [`Client::watch_prefix`]) reconnects automatically without missing a
//!   change.
//! - The client learns the leader from responses and contacts it directly. If the leader is unreachable, as
//!   behind a port-forward to one node, the client keeps using the configured endpoints.
//! - Writes carry a session sequence number or an idempotency key, so that a retry is never applied twice.
//! - A client stays with the first cluster that it reaches, and follows only one that was restored from it.
//! - The error of a write states its outcome: not applied, applied, or unknown ([`WriteError`]).
//!
//! To read the source, start with the three state machines that do no I/O: `endpoints` (endpoint selection),
//! `retry` (the retry policy) and `session` (deduplication of writes). `transport` drives them over the pools
//! in `connections`. The public API is in `client`, `request` (single keys), `range`, `txn`, `leases`,
//! `watch`, `mirror`, `access` and `backup`. On top of it are [`recipes`] (locks and elections), [`failover`]
//! (the failover test) and [`mod@bench`] (the benchmark). The command line tool is in the directory `cli`.
//!
//! A program that only talks to a cluster needs no features: `default-features = false` leaves out the
//! command line tool, the benchmark, the failover test and TLS. For endpoints that begin with `https://`, add
//! the feature `tls`.
//!
//! The crate needs a Unix system, such as Linux or macOS.
//!
//! Apart from a [`Mirror`], the client has no cache: every value comes from a node.

// The state machine modules do no I/O and are not part of the API. They are public so that the simulator and
// other tests run the same logic as the real client.
#[doc(hidden)]
pub mod endpoints;
#[doc(hidden)]
pub mod retry;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod sse;

mod boot_clock;
mod connections;
mod connector;
mod credentials;
mod dns;
mod error;
mod expected_cluster;
mod lineage;
mod retries;
mod transport;
#[cfg(feature = "tls")]
mod trust;

mod client;

mod access;
mod backup;
mod fence;
mod history;
mod leases;
mod mirror;
mod prefixes;
mod range;
mod request;
mod txn;
mod usage;
mod watch;

mod atomic_file;
mod file_access;

pub mod recipes;

#[cfg(feature = "bench")]
pub mod bench;
#[cfg(feature = "failover")]
pub mod failover;

pub use access::RolesVersion;
pub use atomic_file::{AtomicFile, is_stdout};
pub use backup::{
    Backup, VerifyError, check_stdout as check_backup_stdout,
    prepare_to_replace as prepare_to_replace_backup, verify as verify_backup,
};
pub use balsa_wire as wire;
pub use client::{Builder, Client};
pub use error::{BuildError, Cause, ReadError, WriteError};
pub use fence::Fence;
pub use history::History;
pub use mirror::{Changes, Mirror, Snapshot};
pub use range::{DeleteRange, Range};
pub use request::{Clear, Delete, Get, GetRaw, Put, Raw};
pub use transport::ExactlyOnce;
pub use txn::Txn;
pub use watch::{Watch, WatchError, WatchEvent};

/// The items that the command line tool needs beyond the API. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::atomic_file::{GROUP_READABLE, is_open_as, resolve_symlinks};
    pub use crate::backup::verify_from;
    pub use crate::client::{NodeStatus, with_json};
    pub use crate::connections::describe;
    #[cfg(feature = "tls")]
    pub use crate::connections::direct_client;
    pub use crate::credentials::{DEFAULTS, Defaults, Renew, Token, set_variable};
    pub use crate::expected_cluster::ExpectedCluster;
    pub use crate::file_access::{admit_readers, copy as copy_access};
    pub use crate::lineage::{Identity, Lineage, keep_replaced};
    pub use crate::retries::Failure;
    pub use crate::transport::{
        BufferedResponse, IDENTITY_PATH, Retry, STRAGGLER_WAIT, conflict, parse, plain, random, text,
    };
}
