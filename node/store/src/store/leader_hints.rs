//! The facts about the applied state that a leader needs in order to propose maintenance commands.

use super::Store;
use crate::level::FIRST_LEVEL;

/// A summary of the applied state that tells a leader when to propose an expiry or a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderHints {
    /// The feature level of the cluster.
    pub feature_level: u32,
    /// The next deadline of a lease or waiting lock request, in milliseconds of cluster time. The leader should propose
    /// an expiry at that time.
    pub due_ms: Option<u64>,
    /// History has exceeded its limit: the leader should propose to compact up to this revision.
    pub wants_compaction: Option<u64>,
    /// If the disk is full, the leader should propose to compact up to this revision, which keeps half of the history.
    pub half_of_history: Option<u64>,
}

impl Default for LeaderHints {
    /// Returns the leader hints for an empty store, before the first log entry.
    fn default() -> Self {
        LeaderHints {
            feature_level: FIRST_LEVEL,
            due_ms: None,
            wants_compaction: None,
            half_of_history: None,
        }
    }
}

impl Store {
    /// Returns the facts about the applied state that tell a leader when to propose an expiry or a compaction.
    pub fn leader_hints(&self) -> LeaderHints {
        LeaderHints {
            feature_level: self.position.level(),
            due_ms: self.leases.next_due_ms(),
            wants_compaction: self.wants_compaction(),
            half_of_history: self.half_of_history(),
        }
    }
}
