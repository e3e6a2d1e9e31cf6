//! The behaviour of a quiet node: it sleeps through the ticks at which nothing is due, and releases the
//! memory that a load has left.

use super::Engine;
use super::event::{Effect, Tickets};
use balsa_raft::Entry;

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

impl Load {
    pub(super) fn add(&mut self, entry: &Entry) {
        self.interval_bytes += entry.size_bytes();
    }
}

impl<T: Tickets> Engine<T> {
    /// Returns the number of ticks of `tick_ms` that the driver may collect before it delivers them, which is
    /// at least 1.
    pub fn ticks_until_due(&self, tick_ms: u64) -> u64 {
        if self.writes.len() > 0
            || self.reads.count() > 0
            || !self.awaiting_persist.is_empty()
            || self.stopping.is_some()
        {
            return 1;
        }
        let hints = self.leader_hints();
        let next_ms =
            hints.due_ms.into_iter().chain(hints.cleanup_ms).min().filter(|_| self.raft.is_leader());
        let until_expiry =
            next_ms.map_or(u64::MAX, |ms| ms.saturating_sub(self.clock.estimate(self.now_ms)) / tick_ms);
        until_expiry.min(self.raft.ticks_until_timer().into()).clamp(1, 2 * self.config.deadline_ticks)
    }

    /// After a load, flushes the store in the first quiet interval, and releases memory in the second.
    pub(super) fn maybe_release_memory(&mut self) {
        let load = &mut self.load;
        if self.now_ms < load.interval_start_ms + INTERVAL_MS {
            return;
        }
        load.interval_start_ms = self.now_ms;
        load.unreleased_bytes += load.interval_bytes;
        let has_flushed = std::mem::take(&mut load.has_flushed);
        if std::mem::take(&mut load.interval_bytes) >= QUIET_BYTES || load.unreleased_bytes < RELEASE_BYTES {
            return;
        }
        if !has_flushed {
            load.has_flushed = true;
            return self.effects.push(Effect::Flush);
        }
        load.unreleased_bytes = 0;
        self.release_replicated_log(self.durable);
        self.effects.push(Effect::ReleaseMemory);
    }
}
