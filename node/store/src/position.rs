//! The position of a state in the log, and other data about the state as a whole.
//!
//! `swept <= compacted <= revision` and `last_clear <= revision`. Revisions never exceed what the entries up to
//! `applied_index` produced, except after a succession, where both leap ahead. The durable state is never ahead of the
//! applied one: `durable.applied_index <= applied_index`.

use crate::level::FIRST_LEVEL;

/// The position of a state in the log, and other data about the state as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// The last applied entry; 0 before the first.
    pub applied_index: u64,
    /// The store's revision; 0 before the first change.
    pub revision: u64,
    /// The digest of everything applied. It is equal on all nodes at the same index.
    pub digest: u128,
    /// The cluster time in milliseconds: the newest stamp applied.
    pub time_ms: u64,
    /// The oldest readable revision; 0: all are.
    pub compacted: u64,
    /// The revision of the last clear, which kills all earlier changes; 0: none.
    pub last_clear: u64,
    /// The feature level that was set; 0 if it was never raised.
    pub feature_level: u32,
    /// The last entry that changed roles or tokens; 0: none.
    pub access: u64,
    /// Until when compaction by count is left to a client that compacts regularly, in milliseconds of cluster time.
    pub client_compacts_until_ms: u64,
}

impl Position {
    /// The feature level of the cluster.
    pub fn level(&self) -> u32 {
        self.feature_level.max(FIRST_LEVEL)
    }
}
