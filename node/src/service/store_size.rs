//! The size of this node's store, and the size to which it may grow.

use super::pressure::used_percent;
use super::state::Service;
use crate::metrics::Metrics;
use balsa_wire::bulk::StoreSpace;

/// An undo of several batches leaves a tenth of the store's capacity free, but no more than this.
const UNDO_RESERVE_BYTES_MAX: u64 = 512 << 20;

/// The size and capacity of this node's store, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StoreSize {
    /// The store's files, plus the overlays (memtables) that have not been flushed to them yet. At least 1,
    /// because clients divide by it.
    pub(crate) total_bytes: u64,
    /// The total, less the estimated garbage that compaction of the LSM tree will reclaim.
    pub(crate) in_use_bytes: u64,
    /// The configured quota. Without one, the size at which this node's disk would be nearly full. Never 0.
    pub(crate) quota_bytes: u64,
}

impl Service {
    /// Returns the store's current size, with the latest periodic measurements of its garbage and the disk.
    pub(crate) fn store_size(&self) -> StoreSize {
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

    /// Returns the space for writes that must leave `revision` readable. Older history would be dropped for
    /// them, so it counts as free. Returns `None` until the disk has been measured.
    pub(crate) fn space_above(&self, revision: u64) -> Option<StoreSpace> {
        let status = self.handle.status();
        let space = status.space.as_ref()?;
        let droppable_bytes = space.returning_bytes + space.history.reclaimable_bytes(revision);

        // The view is the first to show a flush, but the engine's measurement may be the first to show a
        // merge.
        let view = self.view();
        let measured_bytes = status.store_bytes? + view.stats().overlay_bytes;
        let total_bytes = if view.has_obsolete_files() { measured_bytes } else { view.size_bytes() };

        let used_bytes = total_bytes.saturating_sub(droppable_bytes);
        Some(StoreSpace {
            used_bytes,
            free_bytes: space.capacity_bytes.saturating_sub(used_bytes),
            reserve_bytes: (space.capacity_bytes / 10).min(UNDO_RESERVE_BYTES_MAX),
        })
    }

    /// Returns the metrics for a scrape, after updating the gauges of the store's size, the quotas and the
    /// limits.
    pub(crate) fn current_metrics(&self) -> &Metrics {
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
