//! The size of this node's store, and the size to which it may grow.

use crate::limits::pressure::used_percent;
use crate::state::Service;
use balsa_shell::metrics::Metrics;
use balsa_store::HistorySize;
use balsa_wire::bulk::StoreSpace;

/// An undo of several batches leaves a tenth of the store's capacity free, but no more than this.
const UNDO_RESERVE_BYTES_MAX: u64 = 512 << 20;

/// The size and capacity of this node's store, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreSize {
    /// The store's files, plus the overlays (memtables) that have not been flushed to them yet. At least 1,
    /// because clients divide by it.
    pub total_bytes: u64,
    /// The total, less the estimated garbage that compaction of the LSM tree will reclaim.
    pub in_use_bytes: u64,
    /// The configured quota. Without one, the size at which this node's disk would be nearly full. Never 0.
    pub quota_bytes: u64,
}

/// The size of the keys and the history, and their limits.
#[derive(Clone, Debug)]
pub struct HistorySpace {
    pub(crate) history: HistorySize,
    /// The size to which the keys may grow.
    pub(crate) capacity_bytes: u64,
    /// The size beyond which the leader drops history.
    pub(crate) target_bytes: u64,
}

impl HistorySpace {
    /// Returns the space for writes that must leave `revision` readable. Older history would be dropped for
    /// them, so it counts as free.
    pub fn above(&self, revision: u64) -> StoreSpace {
        let used_bytes = self.history.data_bytes() - self.history.reclaimable_bytes(revision);
        let reserve_bytes = (self.capacity_bytes / 10).min(UNDO_RESERVE_BYTES_MAX);
        StoreSpace {
            used_bytes,
            free_bytes: self.capacity_bytes.saturating_sub(used_bytes),
            reserve_bytes: reserve_bytes.max(self.capacity_bytes - self.target_bytes),
        }
    }

    /// Returns by how much the store exceeds its target once it has taken `bytes` more.
    pub(crate) fn excess_after(&self, bytes: u64) -> u64 {
        self.history.data_bytes().saturating_add(bytes).saturating_sub(self.target_bytes)
    }
}

impl Service {
    /// Returns the store's current size, with the latest periodic measurements of its garbage and the disk.
    pub fn store_size(&self) -> StoreSize {
        let view = self.view();
        let total_bytes = view.size_bytes().max(1);
        let file_bytes = view.size_bytes() - view.stats().overlay_bytes;
        let garbage_bytes = self.metrics.store_garbage_bytes.get().cast_unsigned();

        let capacity_bytes = self.handle.status().space.as_ref().map_or(0, |space| space.capacity_bytes);
        StoreSize {
            total_bytes,
            in_use_bytes: total_bytes - garbage_bytes.min(file_bytes),
            quota_bytes: self.limits.quota_bytes.unwrap_or(capacity_bytes.max(total_bytes)),
        }
    }

    /// Returns the current size of the keys and the history with their limits, or `None` until the disk has
    /// been measured.
    pub fn history_space(&self) -> Option<HistorySpace> {
        let status = self.handle.status();
        let space = status.space.as_ref()?;
        Some(HistorySpace {
            history: self.view().history_size().clone(),
            capacity_bytes: space.capacity_bytes,
            target_bytes: space.target_bytes,
        })
    }

    /// Returns the metrics for a scrape, after updating the gauges of the store's size, the quotas and the
    /// limits.
    pub fn current_metrics(&self) -> &Metrics {
        let gauge = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let size = self.store_size();
        self.metrics.store_total_bytes.set(gauge(size.total_bytes));
        self.metrics.store_in_use_bytes.set(gauge(size.in_use_bytes));
        self.metrics.store_quota_bytes.set(gauge(size.quota_bytes));

        let view = self.view();
        let fullest_percent = view.quotas().iter().map(used_percent).max().unwrap_or_default();
        self.metrics.quota_used_percent.set(gauge(fullest_percent));

        let crowded = self.crowded_budgets().chain(self.crowded_table_space(&view)).count();
        self.metrics.limits_near.set(gauge((view.crowded_tables().len() + crowded) as u64));
        &self.metrics
    }
}
