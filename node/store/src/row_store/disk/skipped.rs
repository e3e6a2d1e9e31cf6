//! Read-triggered compaction: finds the tombstones that slow down scans.
//!
//! A few thousand deleted keys may take too little space to be compacted, yet every scan of their range has
//! to skip them. Sampling the skipped tombstones finds a range in proportion to the time that scans waste on
//! it.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use lsm_tree::Slice;

/// Skipping this many tombstones takes about as much CPU time as compacting one table.
const SAMPLE_INTERVAL: u64 = 250_000;

#[derive(Default)]
pub(super) struct SkippedTombstones {
    count: AtomicU64,
    sample: Mutex<Option<Slice>>,
}

impl SkippedTombstones {
    pub(super) fn record(&self, key: &[u8]) {
        if (self.count.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(SAMPLE_INTERVAL) {
            *self.sample.lock() = Some(Slice::from(key));
        }
    }

    /// Returns a key near which scans skip many tombstones, if one was sampled since the last call. The range
    /// around that key is worth compacting.
    pub(super) fn take_sample(&self) -> Option<Slice> {
        self.sample.lock().take()
    }
}
