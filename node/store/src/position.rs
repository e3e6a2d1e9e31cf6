//! The position of a state in the log.
//!
//! Invariants: `compacted <= revision` and `last_clear <= revision`. The revision is the one that the entries
//! up to `applied_index` produced, except after a revision jump (continuing a restored state as a new
//! cluster), which advances both numbers.

use crate::level::FIRST_LEVEL;

/// The log index of a state, with the counters that describe the state as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// The index of the last applied log entry; 0 before the first entry.
    pub applied_index: u64,
    /// The store's revision; 0 before the first change.
    pub revision: u64,
    /// The digest of everything applied. It is equal on all nodes at the same index.
    pub digest: u128,
    /// The cluster time in milliseconds, which is the newest timestamp applied.
    pub time_ms: u64,
    /// The oldest readable revision, or 0 if nothing has been compacted.
    pub compacted: u64,
    /// The revision of the last clear (delete-all), which hides all earlier changes, or 0 if there was none.
    pub last_clear: u64,
    /// The feature level that was set; 0 if it was never raised.
    pub feature_level: u32,
    /// The index of the last entry that changed roles or tokens, or 0 if there was none.
    pub access: u64,
    /// The cluster time in milliseconds until which compaction by revision count is left to a client that
    /// compacts periodically.
    pub client_compacts_until_ms: u64,
    /// The revisions that can be found by their time, or `None` if the newest revision has no time.
    pub timeline: Option<Timeline>,
    /// The last hold on the history.
    pub hold: Option<Hold>,
}

/// Keeps automatic compaction from the history that unfinished reverts need. It only guides a leader, so it
/// needs no feature level: older builds ignore it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Hold {
    /// The oldest revision that is being reverted.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The cluster time at which the hold ends.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
    /// The latest cluster time to which the hold can be extended.
    #[prost(uint64, tag = "3")]
    pub limit_ms: u64,
}

/// The newest readable revisions whose wall-clock times are known and ascending. Times are Unix time in
/// milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Timeline {
    /// The first of the revisions. The last one is the store's revision.
    #[prost(uint64, tag = "1")]
    pub first_revision: u64,
    /// The time of the first revision.
    #[prost(uint64, tag = "2")]
    pub first_ms: u64,
    /// The time of the last revision.
    #[prost(uint64, tag = "3")]
    pub last_ms: u64,
    /// The period in which times cannot be trusted. It only restricts reads, so it needs no feature level:
    /// older builds ignore it.
    #[prost(message, optional, tag = "4")]
    pub doubt: Option<ClockDoubt>,
}

/// The largest difference between two clocks that casts no doubt on them.
pub(crate) const SKEW_MS: u64 = 60_000;

/// A period that covers all steps back of the leader's clock. The times before a step, or those after it, are
/// wrong.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ClockDoubt {
    /// The lowest time to which the clock stepped back.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// The time from which the clock last stepped back.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
    /// The last revision that was written while the clock was behind.
    #[prost(uint64, tag = "3")]
    pub last_revision: u64,
}

impl Position {
    /// Returns the feature level of the cluster.
    pub fn level(&self) -> u32 {
        self.feature_level.max(FIRST_LEVEL)
    }
}
