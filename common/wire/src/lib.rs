//! The request and response types of Balsa's HTTP API, shared by the node and the client.
//!
//! This crate contains types, constants and formats, and the checks of the settings that all programs read. It does
//! no network I/O and has no retry or store logic.
//!
//! - [`kv`]: responses for single keys and sessions
//! - [`txn`]: transactions and range reads
//! - [`bulk`]: writes to thousands of keys at one revision
//! - [`leases`]: leases and locks
//! - [`access`]: authentication and role-based access control (RBAC)
//! - [`roles`]: validation of roles
//! - [`issuers`]: the identity providers whose tokens a cluster accepts
//! - [`prefixes`]: quotas and kept history
//! - [`history`]: compaction and watch events
//! - [`revisions`]: sets of revisions
//! - [`time`], [`zone`]: times, and those that are typed without a zone
//! - [`cluster`]: cluster status and membership changes
//! - [`verdict`]: the cluster's health, and the findings behind it
//! - [`recent`]: a node's recent load, latency and events
//! - [`problem`]: error responses (RFC 9457) and their stable codes
//! - [`repair`]: the JSON output of `balsa-node recover` and `balsa-node restore`
//! - [`backup`]: the backup file format
//! - [`backup_status`]: the state of scheduled backups
//! - [`header`]: HTTP header names
//! - [`address`], [`duration`], [`size`], [`percent`], [`base64`], [`text`]: parsers and encodings
//! - [`environment`]: detection of misspelled `BALSA_…` variables
//! - [`ca_variables`]: detection of mistakes in `SSL_CERT_FILE` and similar variables
//! - [`setting`]: cleaning of setting values
//! - [`secrets`]: reading tokens from files, and masking secrets in messages
//!
//! Clients ignore unknown fields and error codes, so that an old client works with a new node. The node
//! rejects unknown fields, so that no part of a request is silently ignored.

pub mod access;
pub mod address;
pub mod backup;
pub mod backup_status;
pub mod base64;
pub mod bulk;
pub mod ca_variables;
pub mod cluster;
pub mod duration;
pub mod environment;
pub mod header;
pub mod history;
pub mod issuers;
pub mod kv;
pub mod leases;
pub mod percent;
pub mod prefix_check;
pub mod prefixes;
pub mod principals;
pub mod problem;
pub mod recent;
pub mod repair;
pub mod revisions;
pub mod roles;
pub mod secrets;
pub mod setting;
pub mod size;
pub mod text;
pub mod time;
pub mod txn;
pub mod usage;
pub mod verdict;
pub mod zone;
