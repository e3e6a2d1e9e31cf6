//! Log retention: how much of the log the store's flushes have made unnecessary.
//!
//! The flushed store is this node's snapshot, so crash recovery needs only the entries after the last flush.
//! Older entries are kept for a while, because a member that lags can catch up from them without a snapshot.
//! [`log_release`](crate::log_release) adds the needs of the live peers, and carries out the decisions.

use balsa_raft::Index;

/// The state of the log on which a release depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogState {
    /// The index of the oldest entry.
    pub(crate) first: Index,
    /// The applied index as the Raft core knows it. The core cannot drop later entries.
    pub(crate) applied: Index,
    /// Whether the log is larger than [`log_margin_bytes`](crate::EngineConfig::log_margin_bytes).
    pub(crate) exceeds_margin: bool,
}

/// The log indexes of the store's flushes.
#[derive(Debug)]
pub(crate) struct Retention {
    durable: Index,
    /// The index of the newest flush since this node started.
    last_flush: Index,
    /// The index of the second-newest flush.
    flushed_before: Index,
    flushed_ms: u64,
}

impl Retention {
    /// Creates the state for a store that is durable up to `durable`.
    pub(crate) fn new(durable: Index) -> Retention {
        Retention { durable, last_flush: Index::ZERO, flushed_before: Index::ZERO, flushed_ms: 0 }
    }

    /// Returns the index up to which the store is durable, and at which its snapshots are taken.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the time of the newest flush, or 0 if there was none since this node started.
    pub(crate) fn flushed_ms(&self) -> u64 {
        self.flushed_ms
    }

    pub(crate) fn note_flush(&mut self, index: Index, now_ms: u64) {
        self.flushed_ms = now_ms;
        self.flushed_before = std::mem::replace(&mut self.last_flush, index);
        self.durable = self.durable.max(index);
    }

    /// Records that a snapshot or a repair has replaced the store with one that is durable up to `durable`.
    pub(crate) fn note_store_replaced(&mut self, durable: Index) {
        self.durable = durable;
    }

    /// Returns the index up to which to release the log after a flush, if at all.
    ///
    /// Normally the release lags one flush behind, and happens only if the log exceeds its margin. When disk
    /// space is low, neither delay applies.
    pub(crate) fn releasable_after_flush(&self, log: LogState, is_low_on_disk: bool) -> Option<Index> {
        if !is_low_on_disk && !log.exceeds_margin {
            return None;
        }
        let flushed = if is_low_on_disk { self.durable } else { self.flushed_before };
        Some(flushed.min(log.applied))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flushed_at_10_and_20() -> Retention {
        let mut retention = Retention::new(Index::ZERO);
        retention.note_flush(Index(10), 0);
        retention.note_flush(Index(20), 0);
        retention
    }

    fn log(first: u64, applied: u64, exceeds_margin: bool) -> LogState {
        LogState { first: Index(first), applied: Index(applied), exceeds_margin }
    }

    #[test]
    fn a_release_waits_for_the_margin_and_the_next_flush_unless_the_disk_is_low() {
        for (log, is_low_on_disk, expected) in [
            (log(1, 30, false), false, None),
            (log(1, 30, true), false, Some(10)),
            (log(1, 30, false), true, Some(20)),
            (log(1, 15, false), true, Some(15)),
        ] {
            let found = flushed_at_10_and_20().releasable_after_flush(log, is_low_on_disk);
            assert_eq!(found, expected.map(Index), "{log:?}, {is_low_on_disk}");
        }
    }

    #[test]
    fn a_reloaded_store_keeps_the_entries_after_its_durable_state() {
        let mut retention = flushed_at_10_and_20();
        retention.note_store_replaced(Index(10));
        assert_eq!(retention.releasable_after_flush(log(2, 30, true), true), Some(Index(10)));
    }
}
