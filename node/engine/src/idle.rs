//! The behaviour of a quiet node: it sleeps through the ticks at which nothing is due, and releases the
//! memory that a load has left.

use crate::Engine;
use crate::event::{Effect, Tickets};

/// The interval over which the load is measured, in ms.
const INTERVAL_MS: u64 = 10_000;
/// An interval is quiet if it commits fewer bytes than this.
const QUIET_BYTES: usize = 256 << 10;
/// The number of bytes that must be committed before memory is released again.
const RELEASE_BYTES: usize = 2 << 20;

/// The recently committed bytes.
#[derive(Debug, Default)]
pub(super) struct Load {
    interval_start_ms: u64,
    interval_bytes: usize,
    unreleased_bytes: usize,
    /// Whether the previous interval was quiet, and has started a flush.
    has_flushed: bool,
}

/// A step towards releasing the memory that a load has left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum IdleStep {
    Flush,
    Release,
}

impl Load {
    /// Records a committed entry of this size.
    pub(super) fn add(&mut self, bytes: usize) {
        self.interval_bytes += bytes;
    }

    /// Ends the interval if it is over. After a load, the first quiet interval leads to a flush, and the
    /// second to the release.
    fn take_due_step(&mut self, now_ms: u64) -> Option<IdleStep> {
        if now_ms < self.interval_start_ms + INTERVAL_MS {
            return None;
        }
        self.interval_start_ms = now_ms;
        let interval_bytes = std::mem::take(&mut self.interval_bytes);
        self.unreleased_bytes += interval_bytes;

        if interval_bytes >= QUIET_BYTES || self.unreleased_bytes < RELEASE_BYTES {
            self.has_flushed = false;
            None
        } else if !self.has_flushed {
            self.has_flushed = true;
            Some(IdleStep::Flush)
        } else {
            self.has_flushed = false;
            self.unreleased_bytes = 0;
            Some(IdleStep::Release)
        }
    }
}

impl<T: Tickets> Engine<T> {
    /// Returns the number of ticks of `tick_ms` that the driver may collect before it delivers them, which is
    /// at least 1.
    pub fn ticks_until_due(&self, tick_ms: u64) -> u64 {
        let is_busy = self.writes.count() > 0
            || self.reads.count() > 0
            || !self.awaiting_persist.is_empty()
            || self.shutdown.has_begun();
        if is_busy {
            return 1;
        }

        // Only a leader proposes expiries.
        let next_expiry_ms = self.hints.due_ms.into_iter().chain(self.hints.cleanup_ms).min();
        let until_expiry = match next_expiry_ms {
            Some(at_ms) if self.raft.is_leader() => {
                at_ms.saturating_sub(self.clock.estimate(self.now_ms)) / tick_ms
            }
            _ => u64::MAX,
        };

        // The upper bound limits the delay of the periodic checks.
        let until_timer = u64::from(self.raft.ticks_until_timer());
        until_expiry.min(until_timer).clamp(1, 2 * self.config.deadline_ticks)
    }

    /// After a load, flushes the store in the first quiet interval, and releases memory in the second.
    pub(super) fn maybe_release_memory(&mut self) {
        match self.load.take_due_step(self.now_ms) {
            Some(IdleStep::Flush) => self.effects.push(Effect::Flush),
            Some(IdleStep::Release) => self.effects.push(Effect::ReleaseMemory),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_once_after_two_quiet_intervals_in_a_row() {
        let mut load = Load::default();
        let intervals = [
            (RELEASE_BYTES, None),
            (0, Some(IdleStep::Flush)),
            (QUIET_BYTES, None),
            (0, Some(IdleStep::Flush)),
            (0, Some(IdleStep::Release)),
            (0, None),
        ];
        for (nth, (bytes, step)) in (1..).zip(intervals) {
            load.add(bytes);
            assert_eq!(load.take_due_step(nth * INTERVAL_MS - 1), None);
            assert_eq!(load.take_due_step(nth * INTERVAL_MS), step, "interval {nth}");
        }
    }
}
