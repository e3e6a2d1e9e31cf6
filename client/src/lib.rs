//! balsa-client: a client for Balsa clusters that retries by itself and follows the leader.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use balsa_client::Client;
//!
//! let client = Client::connect("http://127.0.0.1:3000,http://127.0.0.1:3001")?;
//! client.put("app/config", &["a", "b"]).await?;
//! if let Some(item) = client.get("app/config").await? {
//!     let config: Vec<String> = item.json()?;
//!     // Applied only if nobody has changed the key since it was read.
//!     let done = client.put("app/config", &config[..1]).if_revision(item.revision).await?;
//!     println!("now at revision {}", done.revision);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! - Every call has a deadline and is retried until then: the first time at once, then with jittered back-off.
//! - A watch ([`Client::watch_key`], [`Client::watch_prefix`]) reconnects by itself and misses nothing.
//! - The client learns the leader from answers and asks it directly. If the leader cannot be reached, as behind a
//!   port-forward to one node, the given endpoints are enough.
//! - Writes carry a number in a session (or an idempotency key), so that a retry is never applied twice.
//! - The error of a write says what became of it: not applied, applied, or unknown ([`WriteError`]).
//!
//! Modules in reading order: `endpoints` (whom to ask), `retry` (whether and when to ask again), `session` (what marks a
//! write, so that it is not applied twice), all three pure; then `transport`, which does as they say over `connections`; `client`, and a
//! file for each kind of request: `request` (one key), `range`, `txn`, `leases`, `watch`, `access`, `backup`; [`recipes`], made of
//! leases and locks; [`failover`], the failover test; [`mod@bench`]; `cli`.
//!
//! A program that only talks to a cluster needs no features: with `default-features = false`, command line tool, benchmark,
//! failover test and TLS are left out. For endpoints that begin with `https://`, add the feature `tls`.
//!
//! Deliberately not here: caching, and any rule of the store. Every value comes from a node.

// Pure, and not part of the API: public so that the simulator and other tests run the same logic.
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
mod transport;
#[cfg(feature = "tls")]
mod trust;

mod client;

mod access;
mod backup;
mod leases;
mod range;
mod request;
mod txn;
mod watch;

mod atomic_file;

pub mod recipes;

#[cfg(feature = "bench")]
pub mod bench;
#[cfg(feature = "cli")]
pub mod cli;
#[cfg(feature = "failover")]
pub mod failover;

pub use atomic_file::{AtomicFile, is_stdout};
pub use backup::{Backup, VerifyError, verify as verify_backup};
pub use balsa_wire as wire;
pub use client::{Builder, Client};
pub use error::{BuildError, Cause, ReadError, WriteError};
pub use range::{DeleteRange, Range};
pub use request::{Clear, Delete, Get, GetRaw, Put, Raw};
pub use transport::ExactlyOnce;
pub use txn::Txn;
pub use watch::{Watch, WatchError, WatchEvent};
