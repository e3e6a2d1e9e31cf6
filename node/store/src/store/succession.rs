//! Continues a state as that of a new cluster, after its own cluster was lost or is being copied.
//!
//! The lost cluster may have given answers beyond this state, and so may another cluster that continued from the same
//! state earlier. These must not be confused with the answers of the new cluster. So its revisions and indexes start far
//! higher, and the later it starts, the higher. Keys keep their revisions, replies and sessions are kept, and leases
//! restart with their full duration. History is compacted, so that those who watched the old cluster are told to read
//! again.

use super::Store;
use super::batch::small_tables_and_leases;
use crate::error::StoreError;

/// The minimum increase of the revision and the applied index. It exceeds what any cluster can have done beyond the
/// remaining state, and is small enough for more than a thousand recoveries below 2^53.
pub const SUCCESSION_STEP: u64 = 1_000_000_000_000;
/// The numbers start at this many per millisecond since 2025 at least, which is more than any cluster uses on average.
const NUMBERS_PER_MS: u64 = 1_000;
/// The beginning of 2025, in ms since 1970.
const CLOCK_BEGINS_MS: u64 = 1_735_689_600_000;
/// The limit for exact JSON numbers.
const NUMBER_MAX: u64 = 1 << 53;

/// The position at which the new cluster starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Succession {
    /// The new applied index.
    pub applied_index: u64,
    /// The new revision, which is also the oldest readable one.
    pub revision: u64,
}

impl Succession {
    /// The succession of a state with this index and revision at this time, in ms since 1970. `None` if the numbers would
    /// become too large.
    pub fn of(applied_index: u64, revision: u64, now_ms: u64) -> Option<Succession> {
        let clock = now_ms.saturating_sub(CLOCK_BEGINS_MS).saturating_mul(NUMBERS_PER_MS);
        let least = if clock < NUMBER_MAX / 2 { clock } else { 0 }; // ignore a clock that is this far ahead
        let next = |number: u64| {
            Some(number.checked_add(SUCCESSION_STEP)?.max(least)).filter(|number| *number < NUMBER_MAX)
        };
        Some(Succession { applied_index: next(applied_index)?, revision: next(revision)? })
    }
}

impl Store {
    /// Like [`Succession::of`], for the applied state.
    pub fn succession(&self, now_ms: u64) -> Option<Succession> {
        Succession::of(self.position.applied_index, self.position.revision, now_ms)
    }

    /// Continues from there as another cluster; durable on return.
    ///
    /// # Panics
    /// If `to` is not above the applied state.
    pub fn succeed(&mut self, to: Succession) -> Result<(), StoreError> {
        let position = self.position;
        assert!(
            position.applied_index < to.applied_index && position.revision < to.revision,
            "a succession leads up: from {position:?} to {to:?}"
        );
        self.position.applied_index = to.applied_index;
        self.position.revision = to.revision;
        self.position.compacted = to.revision;
        let now_ms = self.position.time_ms;
        let (mut small, leases) = small_tables_and_leases!(self);
        leases.renew_all(&mut small, now_ms);
        self.flush()
    }

    /// Flushes everything that was applied; durable on return. Only for a store that nothing else drives: no flush may be
    /// running.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        assert!(!self.is_flushing(), "a flush is under way");
        self.publish();
        while self.durable_index() < self.applied_index() {
            let Some(job) = self.force_rotate() else { break };
            let index = job.run()?;
            self.handle_flushed(index)?;
        }
        Ok(())
    }
}
