//! A forecast of the space that writes will need, from the writes between recent measurements.

use std::collections::VecDeque;

/// The number of intervals that the forecast covers. Compacted space returns well within that time.
const FORECAST_INTERVALS: u64 = 15;
/// Writes count as a single burst until they have lasted this long, in ms.
const BURST_MS: u64 = 1_500;
/// How long writes are remembered, in ms.
const MEMORY_MS: u64 = 60_000;

/// The size of recent writes, including rejected ones.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The size of the writes since the last measurement, or `None` if there were none.
    current_bytes: Option<u64>,
    finished: VecDeque<Interval>,
}

#[derive(Debug)]
struct Interval {
    end_ms: u64,
    bytes: u64,
}

impl Demand {
    pub(super) fn add(&mut self, bytes: u64) {
        *self.current_bytes.get_or_insert(0) += bytes;
    }

    pub(super) fn start_interval(&mut self, now_ms: u64) {
        self.finished.retain(|interval| now_ms < interval.end_ms + MEMORY_MS);
        self.finished.push_back(Interval { end_ms: now_ms, bytes: self.current_bytes.take().unwrap_or(0) });
    }

    /// Returns whether a write has arrived since the last measurement.
    pub(super) fn has_write(&self) -> bool {
        self.current_bytes.is_some()
    }

    /// Extrapolates the latest writes, but expects no more than has been written before them. Neither a new
    /// burst nor a finished one therefore counts.
    pub(super) fn expected_bytes(&self, now_ms: u64) -> u64 {
        let previous_bytes = self.finished.back().map(|interval| interval.bytes);
        let latest_bytes = self.current_bytes.max(previous_bytes).unwrap_or(0);

        let earlier = self.finished.iter().filter(|interval| interval.end_ms + BURST_MS <= now_ms);
        let earlier_bytes = earlier.map(|interval| interval.bytes).sum();
        (latest_bytes * FORECAST_INTERVALS).min(earlier_bytes)
    }
}
