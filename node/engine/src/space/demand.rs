//! A forecast of the space that writes will need, from the writes between recent measurements.

use std::collections::VecDeque;

/// The number of intervals that the forecast covers. Compacted space returns well within that time.
const FORECAST_INTERVALS: u64 = 15;
/// Writes count as a single burst until they have lasted for more than this number of intervals.
const BURST_INTERVALS: usize = 2;
/// The number of intervals that are remembered.
const INTERVALS_MAX: usize = 60;

/// The size of the recent writes that have taken space, or were rejected for lack of it.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The size of the writes since the last measurement, or `None` if there were none.
    current_bytes: Option<u64>,
    /// The size of the writes since the last measurement that may still fail, as by their conditions.
    proposed_bytes: Option<u64>,
    /// The size of the writes in each finished interval, newest first.
    finished: VecDeque<u64>,
}

impl Demand {
    pub(super) fn add(&mut self, bytes: u64) {
        *self.current_bytes.get_or_insert(0) += bytes;
    }

    pub(super) fn add_proposed(&mut self, bytes: u64) {
        *self.proposed_bytes.get_or_insert(0) += bytes;
    }

    /// Counts the proposed writes, as far as the store has grown.
    pub(super) fn confirm(&mut self, grown_bytes: u64) {
        if let Some(proposed_bytes) = self.proposed_bytes.filter(|_| grown_bytes > 0) {
            let bytes = proposed_bytes.min(grown_bytes);
            self.proposed_bytes = Some(proposed_bytes - bytes);
            self.add(bytes);
        }
    }

    pub(super) fn start_interval(&mut self) {
        self.proposed_bytes = None;
        self.finished.push_front(self.current_bytes.take().unwrap_or(0));
        self.finished.truncate(INTERVALS_MAX);
    }

    /// Returns whether a write has arrived since the last measurement.
    pub(super) fn has_write(&self) -> bool {
        self.current_bytes.is_some()
    }

    /// Extrapolates the latest writes, but expects no more than has been written before them. Neither a new
    /// burst nor a finished one therefore counts.
    pub(super) fn expected_bytes(&self) -> u64 {
        let latest_bytes = self.current_bytes.max(self.finished.front().copied()).unwrap_or(0);
        let earlier_bytes = self.finished.iter().skip(BURST_INTERVALS).sum();
        (latest_bytes * FORECAST_INTERVALS).min(earlier_bytes)
    }
}
