//! Compaction of the history by bytes, so that overwritten values do not fill the store.
//!
//! Once the store is nearly full, the leader keeps halving the *churn*, which is the part of the history that compaction reclaims,
//! until that fits into the free space. A fast writer can outrun the garbage collection. Writes are then throttled instead of
//! rejected as a whole: each principal gets a small allowance, so only those that write much must wait.

use super::Engine;
use super::event::{Effect, Tickets};
use balsa_store::command;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Churn is compacted while the free space is below the capacity divided by this number.
const COMPACTION_DIVISOR: u64 = 5;
/// Writes are throttled while the free space is below the capacity divided by this number.
const THROTTLE_DIVISOR: u64 = 10;
/// Churn up to the capacity divided by this number is not worth the loss of history.
const NEGLIGIBLE_DIVISOR: u64 = 32;
/// A principal's allowance is the capacity divided by this number.
const ALLOWANCE_DIVISOR: u64 = 64;
/// A principal that has stayed within its allowance gets another one after this time, in ms.
const REFILL_MS: u64 = 5_000;
/// All principals together get this many allowances, and as many again for small writes.
const ALLOWANCES: u64 = 8;
/// A write is small up to an allowance divided by this number.
const SMALL_DIVISOR: u64 = 16;
/// How long compacted churn is expected to remain on disk, in ms.
const COLLECTION_MS: u64 = 30_000;

/// The size to which this node's store may grow, and the unused part of that.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Capacity {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
}

impl Capacity {
    fn has_less_free_than(self, divisor: u64) -> bool {
        self.free_bytes < self.total_bytes / divisor
    }
}

/// The state of the compaction by bytes.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    capacity: Capacity,
    /// The churn when it was last checked.
    churn_bytes: u64,
    /// The time until which space is expected to come back.
    expected_until_ms: u64,
    writers: BTreeMap<String, Writer>,
}

impl Reclaim {
    /// Returns the size of all writes since the throttling began.
    fn written_bytes(&self) -> u64 {
        self.writers.values().map(|writer| writer.bytes).sum()
    }
}

/// A principal that has written since the throttling began.
#[derive(Debug)]
struct Writer {
    since_ms: u64,
    bytes: u64,
    /// Whether it has exceeded its allowance, and so waits until the throttling ends.
    is_heavy: bool,
}

impl<T: Tickets> Engine<T> {
    /// Handles a new measurement of the capacity.
    pub(super) fn note_capacity(&mut self, capacity: Capacity) {
        self.reclaim.capacity = capacity;
        self.maybe_reclaim();
        if !self.is_reclaiming() {
            self.reclaim.writers.clear();
        }
    }

    /// As leader, compacts churn if space is short. On any node, starts to collect the garbage of such a compaction at once.
    pub(super) fn maybe_reclaim(&mut self) {
        let (hints, capacity) = (self.leader_hints(), self.reclaim.capacity);
        // An abandoned revert must not stop all writers, so it loses its history before the allowances run out.
        let is_pressing =
            self.reclaim.written_bytes() > capacity.total_bytes / ALLOWANCE_DIVISOR * ALLOWANCES / 2;
        let half = if is_pressing { hints.half_of_all_churn } else { hints.half_of_churn };
        let churn_bytes = hints.churn_bytes;
        let churn_before = std::mem::replace(&mut self.reclaim.churn_bytes, churn_bytes);
        let negligible = capacity.total_bytes / NEGLIGIBLE_DIVISOR;
        if capacity.total_bytes > 0 && churn_bytes > negligible {
            self.reclaim.expected_until_ms = self.now_ms + COLLECTION_MS;
        }
        if !capacity.has_less_free_than(COMPACTION_DIVISOR) {
            return;
        }
        if churn_bytes < churn_before {
            self.effects.push(Effect::Flush);
        }
        // Writers must not wait for churn that is never compacted.
        let tolerated =
            if capacity.has_less_free_than(THROTTLE_DIVISOR) { negligible } else { capacity.free_bytes };
        if churn_bytes > tolerated
            && let Some(revision) = half
            && self.compact(revision)
        {
            tracing::warn!(node = %self.config.id, revision, churn_bytes, "compacting the history, because the store is nearly full");
        }
    }

    /// Returns whether the store is short of space that is expected to come back.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.now_ms < self.reclaim.expected_until_ms
            && self.reclaim.capacity.has_less_free_than(THROTTLE_DIVISOR)
    }

    /// As leader, returns whether a command must wait for space. If not, charges it to its caller's allowance.
    pub(super) fn is_throttled_for_space(&mut self, command: &Bytes) -> bool {
        if !self.is_reclaiming() || !command::needs_space(command) {
            return false;
        }
        let written_bytes = self.reclaim.written_bytes();
        let Reclaim { capacity, writers, .. } = &mut self.reclaim;
        let (allowance, bytes) = (capacity.total_bytes / ALLOWANCE_DIVISOR, command.len() as u64);
        let allowances = if bytes <= allowance / SMALL_DIVISOR { 2 * ALLOWANCES } else { ALLOWANCES };
        if written_bytes + bytes > allowances * allowance {
            return true;
        }
        let own = writers.entry(command::caller_of(command)).or_insert(Writer {
            since_ms: self.now_ms,
            bytes: 0,
            is_heavy: false,
        });
        own.is_heavy |=
            own.bytes > 0 && own.bytes + bytes > allowance * (1 + (self.now_ms - own.since_ms) / REFILL_MS);
        if !own.is_heavy {
            own.bytes += bytes;
        }
        own.is_heavy
    }
}
