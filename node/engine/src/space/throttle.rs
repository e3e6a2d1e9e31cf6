//! Throttling during a shortage of space. Each principal gets a small allowance, so only heavy writers wait.

use super::Write;
use std::collections::BTreeMap;

/// A principal's allowance is the store's limit divided by this number.
const ALLOWANCE_DIVISOR: u64 = 64;
/// A principal that has stayed within its allowance gets another one after this time, in ms.
const REFILL_MS: u64 = 5_000;
/// All principals together get this many allowances, and as many again for small writes.
const ALLOWANCES: u64 = 8;
/// A write is small up to an allowance divided by this number.
const SMALL_DIVISOR: u64 = 16;
/// The longest time that a heavy writer waits for an undo, in ms.
pub(super) const HEAVY_WAIT_MS: u64 = 60_000;

/// The writes of one shortage.
#[derive(Debug)]
pub(super) struct Throttle {
    allowance_bytes: u64,
    written_bytes: u64,
    writers: BTreeMap<String, Writer>,
    first_rejection_ms: Option<u64>,
}

#[derive(Debug)]
struct Writer {
    since_ms: u64,
    bytes: u64,
    /// Whether it has exceeded its allowance, and so waits until the shortage ends.
    is_heavy: bool,
}

impl Throttle {
    pub(super) fn new(limit_bytes: u64) -> Throttle {
        Throttle {
            allowance_bytes: limit_bytes / ALLOWANCE_DIVISOR,
            written_bytes: 0,
            writers: BTreeMap::new(),
            first_rejection_ms: None,
        }
    }

    /// Charges a write to its principal's allowance, or returns `false` if it must wait.
    pub(super) fn admits(&mut self, now_ms: u64, write: &Write) -> bool {
        let is_small = write.bytes <= self.allowance_bytes / SMALL_DIVISOR;
        let shared_bytes = self.allowance_bytes * if is_small { 2 * ALLOWANCES } else { ALLOWANCES };
        let fits_shared = self.written_bytes + write.bytes <= shared_bytes;

        // A first write may exceed the allowance, because one large value makes no heavy writer.
        let newcomer = Writer { since_ms: now_ms, bytes: 0, is_heavy: false };
        let writer = self.writers.entry(write.principal.clone()).or_insert(newcomer);
        let own_bytes = self.allowance_bytes * (1 + (now_ms - writer.since_ms) / REFILL_MS);
        writer.is_heavy |= writer.bytes > 0 && writer.bytes + write.bytes > own_bytes;

        if writer.is_heavy || !fits_shared {
            self.first_rejection_ms.get_or_insert(now_ms);
            return false;
        }
        writer.bytes += write.bytes;
        self.written_bytes += write.bytes;
        true
    }

    /// Returns whether the shortage must end at any cost: light writers will soon have to wait too, or a
    /// heavy one has waited for long.
    pub(super) fn is_overdue(&self, now_ms: u64) -> bool {
        self.written_bytes > self.allowance_bytes * ALLOWANCES / 2 || self.has_lasted_too_long(now_ms)
    }

    pub(super) fn has_lasted_too_long(&self, now_ms: u64) -> bool {
        self.first_rejection_ms.is_some_and(|since_ms| now_ms >= since_ms + HEAVY_WAIT_MS)
    }

    pub(super) fn heavy_writers(&self) -> impl Iterator<Item = &str> {
        self.writers.iter().filter(|(_, writer)| writer.is_heavy).map(|(principal, _)| principal.as_str())
    }
}
