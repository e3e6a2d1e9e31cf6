//! The etcd v3 API, on its own port. It translates calls to the [service layer](balsa_service), so it has
//! the same keys, leases and roles as the HTTP API.
//!
//! In reading order:
//! - `connection`, `authority`, `delayed_acks`: HTTP/2 and HTTP/1.1 connections.
//! - `router`: the table of methods. `protocol`: the encoding for gRPC and for the JSON gateway.
//! - `call`: the state of a call. `error`: the codes and messages that etcd's clients expect.
//! - `require_leader`: calls that fail fast on a member without a leader.
//! - `kv`, `range`, `txn_size`, `leases`, `members`, `maintenance`, `auth`, `snapshot`, `health`, `watch`:
//!   the handlers.
//! - `users`, `roles`, `access_change`, `permissions`: the management of users and roles.
//! - `concurrency`, `queue`, `key_watch`: the Lock and Election services, composed of transactions and
//!   watches.
//! - `metrics`: the `/metrics` endpoint, and the counting of calls.
//! - `messages`, `json`: the message types, defined once for both encodings.
//!
//! Invariant: the revision in a response is that of its data, and a watch reports progress only for events
//! that it has sent. A revision that is too high would make clients' caches stale without any error.

mod access_change;
mod auth;
mod authority;
mod call;
mod concurrency;
mod connection;
mod delayed_acks;
mod error;
mod health;
mod idempotency;
mod joined_frames;
mod json;
mod key_watch;
mod kv;
mod leases;
mod maintenance;
mod members;
mod messages;
mod metrics;
pub mod permissions;
mod protocol;
mod queue;
mod range;
mod require_leader;
mod roles;
mod router;
mod snapshot;
mod stream_body;
mod txn_size;
mod users;
mod watch;

pub use authority::AuthorityFilter;
pub use connection::serve;
pub use leases::{TTL_SECONDS_MAX, TTL_SECONDS_MIN};
pub use members::with_port_offset;
