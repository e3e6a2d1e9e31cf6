//! balsa-wire: the types of the HTTP API, shared by the node and the client.
//!
//! This crate contains only types, names and formats. It never opens a socket, never retries, and has no rules of the store.
//!
//! - [`kv`]: answers to requests for keys and sessions
//! - [`txn`]: transactions and ranges; [`leases`]: leases and locks; [`duration`]: durations in text
//! - [`access`]: roles and tokens
//! - [`history`]: compaction, and the events of watches
//! - [`cluster`]: the cluster's state, and requests to change its members; [`verdict`]: that state in words; [`recent`]: the last minutes
//! - [`problem`]: errors (RFC 9457), their stable codes and the outcome of the write
//! - [`repair`]: what the node's offline repair prints for programs
//! - [`backup`]: the format of backups
//! - [`address`]: addresses of nodes; [`environment`]: the variables `BALSA_…`
//! - [`percent`]: keys in paths; [`base64`]: bytes in JSON; [`text`]: text in files; [`secrets`]: keys and tokens in them
//! - [`header`]: the names of Balsa's headers
//!
//! Invariant: clients ignore unknown members and codes, so that an old client can talk to a new node. The node refuses
//! unknown members, so that nothing a user asks for is silently ignored.

pub mod access;
pub mod address;
pub mod backup;
pub mod base64;
pub mod cluster;
pub mod duration;
pub mod environment;
pub mod header;
pub mod history;
pub mod kv;
pub mod leases;
pub mod percent;
pub mod problem;
pub mod recent;
pub mod repair;
pub mod secrets;
pub mod text;
pub mod txn;
pub mod verdict;
