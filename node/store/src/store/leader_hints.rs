//! What an applied state means for a node that may lead with it.

use super::Store;
use crate::level::FIRST_LEVEL;

/// What an applied state means for a node that may lead with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderHints {
    /// The feature level of the cluster.
    pub feature_level: u32,
    /// When the next lease or wait is due, in milliseconds of cluster time. The leader should then propose to end it.
    pub due_ms: Option<u64>,
    /// History has exceeded its limit: the leader should propose to compact up to this revision.
    pub wants_compaction: Option<u64>,
    /// If the disk is full, the leader should propose to compact up to this revision, which keeps half of the history.
    pub half_of_history: Option<u64>,
}

impl Default for LeaderHints {
    /// The hints of the state before the first entry.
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
    /// What the applied state means for a node that may lead with it.
    pub fn leader_hints(&self) -> LeaderHints {
        LeaderHints {
            feature_level: self.position.level(),
            due_ms: self.leases.next_due_ms(),
            wants_compaction: self.wants_compaction(),
            half_of_history: self.half_of_history(),
        }
    }
}
