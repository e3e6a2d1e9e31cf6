//! A coarse, durable record of the history's age and size, from which the leader derives how much history to keep.

use crate::config::StoreConfig;
use crate::position::Position;

/// The maximum number of periods. History is kept or released one period at a time.
const PERIODS_MAX: usize = 64;

/// The changes of one or more consecutive flushes.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Period {
    #[prost(uint64, tag = "1")]
    last_revision: u64,
    /// The cluster time at the end of the period.
    #[prost(uint64, tag = "2")]
    end_ms: u64,
    /// The size of the period's history rows.
    #[prost(uint64, tag = "3")]
    bytes: u64,
    /// The *churn*: the part of `bytes` that has only replaced other values, and that compaction therefore reclaims.
    #[prost(uint64, tag = "4")]
    churn_bytes: u64,
}

/// Records a flush of `bytes` of history that ends at `position`, and drops the compacted periods.
pub(crate) fn record(periods: &mut Vec<Period>, position: &Position, bytes: u64, replaced_bytes: u64) {
    if bytes > 0 {
        // A mass deletion does not grow the store, and its undo needs the history, so it hardly counts.
        let churn_bytes = replaced_bytes.min(bytes);
        periods.push(Period {
            last_revision: position.revision,
            end_ms: position.time_ms,
            bytes,
            churn_bytes,
        });
    }
    periods.retain(|period| period.last_revision > position.compacted);
    if periods.len() > PERIODS_MAX
        && let Some(smallest) = (1..periods.len()).min_by_key(|at| periods[at - 1].bytes + periods[*at].bytes)
    {
        periods[smallest].bytes += periods[smallest - 1].bytes;
        periods[smallest].churn_bytes += periods[smallest - 1].churn_bytes;
        periods.remove(smallest - 1);
    }
}

/// Returns the newest revision up to which history is older than the minimum age, or beyond the budget.
pub(crate) fn releasable(periods: &[Period], now_ms: u64, config: &StoreConfig) -> Option<u64> {
    let mut bytes = 0;
    for period in periods.iter().rev() {
        bytes += period.bytes;
        if bytes > config.history_budget_bytes || period.end_ms + config.history_min_age_ms <= now_ms {
            return Some(period.last_revision);
        }
    }
    None
}

/// Returns the churn above the compacted revision, and the lowest revision whose compaction reclaims half of it.
pub(crate) fn churn(periods: &[Period], compacted: u64) -> (u64, Option<u64>) {
    let readable = &periods[periods.partition_point(|period| period.last_revision <= compacted)..];
    let (total, mut older) = (readable.iter().map(|period| period.churn_bytes).sum(), 0);
    let half = readable.iter().find(|period| {
        older += period.churn_bytes;
        older > 0 && 2 * older >= total
    });
    (total, half.map(|period| period.last_revision))
}
