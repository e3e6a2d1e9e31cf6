//! The size of this node's store, and the size to which it may grow.

use super::limits::pressure::used_percent;
use super::state::Service;
use crate::metrics::Metrics;
use prometheus::IntGauge;

/// The size and capacity of this node's store, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StoreSize {
    /// The store's files, plus the overlays (memtables) that have not been flushed to them yet. At least 1, because
    /// clients divide by it.
    pub(crate) total_bytes: u64,
    /// The total, less the estimated garbage that compaction of the LSM tree will reclaim.
    pub(crate) in_use_bytes: u64,
    /// The configured quota. Without one, the size at which this node's disk would be nearly full. Never 0.
    pub(crate) quota_bytes: u64,
}

impl Service {
    /// Returns the store's current size, with the latest periodic measurements of its garbage and the disk.
    pub(crate) fn store_size(&self) -> StoreSize {
        let bytes = |gauge: &IntGauge| u64::try_from(gauge.get()).unwrap_or_default();
        let (metrics, view) = (&self.metrics, self.view());
        let (total_bytes, files) = (view.size_bytes().max(1), view.size_bytes() - view.stats().overlay_bytes);
        let usable = bytes(&metrics.disk_available_bytes).saturating_sub(bytes(&metrics.disk_headroom_bytes));
        StoreSize {
            total_bytes,
            in_use_bytes: total_bytes - bytes(&metrics.store_garbage_bytes).min(files),
            quota_bytes: self.limits.quota_bytes.unwrap_or(total_bytes + usable),
        }
    }

    /// Returns the metrics for a scrape, after updating the gauges of the store's size, the quotas and the limits.
    pub(crate) fn current_metrics(&self) -> &Metrics {
        let gauge = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let size = self.store_size();
        self.metrics.store_total_bytes.set(gauge(size.total_bytes));
        self.metrics.store_in_use_bytes.set(gauge(size.in_use_bytes));
        self.metrics.store_quota_bytes.set(gauge(size.quota_bytes));
        let view = self.view();
        self.metrics
            .quota_used_percent
            .set(gauge(view.quotas().iter().map(used_percent).max().unwrap_or_default()));
        let crowded = self.crowded_budgets().chain(self.crowded_table_space(&view)).count();
        self.metrics.limits_near.set(gauge((view.crowded_tables().len() + crowded) as u64));
        &self.metrics
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::service_without_engine;

    #[test]
    fn the_disk_limits_a_store_without_a_quota() {
        let service = service_without_engine();
        let total_bytes = service.view().size_bytes().max(1);
        service.metrics.store_garbage_bytes.set(300);
        service.metrics.disk_available_bytes.set(5_000);
        service.metrics.disk_headroom_bytes.set(2_000);
        let expected = StoreSize { total_bytes, in_use_bytes: total_bytes, quota_bytes: total_bytes + 3_000 };
        assert_eq!(service.store_size(), expected, "a store without files has no garbage");

        service.metrics.disk_available_bytes.set(1_999);
        assert_eq!(service.store_size().quota_bytes, expected.total_bytes, "the disk is nearly full");
    }
}
