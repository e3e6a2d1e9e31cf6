//! etcd's v3 API, on a port of its own: for programs that speak it, on the same keys, leases and roles as the HTTP API.
//!
//! In reading order:
//! - [`serve`](fn@serve): connections, with `late_acks`; `router`: the table of calls; `protocol`: how they travel, by gRPC and by
//!   the JSON gateway
//! - `call`: who asks, and what all answers say; `refusal`: errors in the words that clients look for
//! - `kv`: reads, writes and transactions, which are all steps of the store; `txn_size`: their limits; `leases`, `members`, `health`
//! - `watch`: any number of watches on one stream
//! - `messages`: the protocol, once for both forms; `json`: how it looks in JSON
//!
//! Numbers that clients compare with revisions are true promises: an answer's revision is that of the data in it, and progress of a
//! watch says only what was sent. A value too high makes caches stale without any error.

mod call;
mod health;
mod json;
mod kv;
mod late_acks;
mod leases;
mod members;
mod messages;
mod protocol;
mod refusal;
mod router;
mod serve;
mod txn_size;
mod watch;

pub use serve::serve;
