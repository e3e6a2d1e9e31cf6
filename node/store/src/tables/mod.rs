//! The system tables: replicated state other than keys, such as recorded replies, sessions, leases and locks.
//!
//! Each table keeps an index in memory, and persists its rows through [`system_rows`].

pub(crate) mod shares;
pub(crate) mod system_rows;

pub(crate) mod replies;
pub(crate) mod sessions;

pub(crate) mod deadlines;
pub(crate) mod lease_table;
pub(crate) mod leases;

pub(crate) mod prefixes;
pub(crate) mod quotas;
pub(crate) mod space;
