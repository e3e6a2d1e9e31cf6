//! The revision jump: continuing a restored or copied state as a new cluster.
//!
//! The original cluster may have acknowledged writes beyond this state, and so may any cluster that was
//! restored from it or from a relative. None of their revisions and indexes, which are also fencing tokens,
//! may be used again. The new cluster therefore starts at a number that depends only on the wall clock, and
//! that grows faster than any cluster writes. Adding a margin to the state's own numbers would put a cluster
//! ahead of the clock, where the next restore could not get past it.
//!
//! Keys keep their revisions, replies and sessions are kept, and leases restart with their full TTL. All
//! history, even that of kept prefixes, is compacted, so that watchers of the old cluster are told to read
//! again.

use super::{Store, system_tables};
use crate::error::{FailureKind, RowStoreError, StoreError};
use crate::position::Position;

/// The minimum increase of a number that was not derived from the clock. It exceeds any progress that the
/// original cluster can have made beyond the restored state.
pub const REVISION_JUMP_MIN: u64 = 1_000_000_000_000;
/// The starting point of a new cluster grows by this much per millisecond of wall-clock time.
const NUMBERS_PER_MS: u64 = 1_000;
/// The starting point at [`EPOCH_MS`]. Versions before 0.4 began at 0, but could get ahead of the clock by
/// [`REVISION_JUMP_MIN`] with each restore.
const FIRST_NUMBER: u64 = 100 * REVISION_JUMP_MIN;
/// The start of 2025, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_735_689_600_000;
/// The limit up to which JSON numbers represent integers exactly.
const NUMBER_MAX: u64 = 1 << 53;

/// The position at which a new cluster starts when it continues a restored or copied state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionJump {
    /// The applied index at which the new cluster starts.
    pub applied_index: u64,
    /// The revision at which the new cluster starts, which is also its oldest readable one.
    pub revision: u64,
}

impl RevisionJump {
    /// Computes the index and revision at which a new cluster continues a state. `now_ms` is in milliseconds
    /// since the Unix epoch. Returns `None` if either number would reach 2^53.
    pub fn of(applied_index: u64, revision: u64, now_ms: u64) -> Option<RevisionJump> {
        let elapsed = numbers_since_epoch(now_ms).unwrap_or(0);
        let next = |number: u64| {
            // A number is ahead of the clock after a restore under a wrong clock, or in an import. Two
            // restores of that state must still differ.
            let is_ahead = number >= FIRST_NUMBER + elapsed;
            let next = if is_ahead { number.checked_add(REVISION_JUMP_MIN)? } else { FIRST_NUMBER };
            next.checked_add(elapsed).filter(|next| *next < NUMBER_MAX)
        };
        Some(RevisionJump { applied_index: next(applied_index)?, revision: next(revision)? })
    }

    /// Returns whether a clock that shows `now_ms` cannot be correct, given a state that already exists.
    pub fn is_clock_suspect(state: &Position, now_ms: u64) -> bool {
        let is_ahead = |elapsed| state.applied_index.max(state.revision) >= FIRST_NUMBER + elapsed;
        numbers_since_epoch(now_ms).is_none_or(is_ahead)
            || state.timeline.is_some_and(|times| times.last_ms > now_ms)
    }

    /// Returns a number that is higher for a later cluster than for the one that it continues, given a log
    /// index of each. It is 0 for a cluster that was never restored or recovered.
    pub fn generation(index: u64) -> u64 {
        if index < FIRST_NUMBER { index / REVISION_JUMP_MIN } else { index / NUMBERS_PER_MS }
    }
}

/// Returns how far the starting point has grown by `now_ms`, or `None` if that time is before the epoch or so
/// far in the future that it would use up half of the numbers.
fn numbers_since_epoch(now_ms: u64) -> Option<u64> {
    now_ms.checked_sub(EPOCH_MS)?.checked_mul(NUMBERS_PER_MS).filter(|numbers| *numbers < NUMBER_MAX / 2)
}

impl Store {
    /// Computes the index and revision at which a new cluster would continue the applied state
    /// ([`RevisionJump::of`]).
    pub fn revision_jump(&self, now_ms: u64) -> Option<RevisionJump> {
        RevisionJump::of(self.position.applied_index, self.position.revision, now_ms)
    }

    /// Moves the store to the new cluster's starting position, durably.
    ///
    /// # Panics
    /// If `to` is not above the applied state.
    pub fn jump_to(&mut self, to: RevisionJump) -> Result<(), StoreError> {
        let position = self.position;
        assert!(
            position.applied_index < to.applied_index && position.revision < to.revision,
            "a revision jump must go forward: from {position:?} to {to:?}"
        );

        self.position.applied_index = to.applied_index;
        self.position.revision = to.revision;

        // Discard all history, including that of the kept prefixes.
        self.position.compacted = to.revision;
        self.position.timeline = None;
        self.position.hold = None;
        for (prefix, state) in self.prefixes.all().clone() {
            self.set_prefix(&prefix, Some(state.without_history(&self.position)));
        }

        let mut system = system_tables!(self);
        self.leases.renew_all(&mut system, self.position.time_ms);

        self.flush()
    }

    /// Flushes everything that was applied, on the calling thread.
    ///
    /// # Panics
    /// If a flush is already running.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        assert!(!self.is_flushing(), "a flush is under way");
        self.publish();

        while self.durable_index() < self.applied_index() {
            let Some(job) = self.force_rotate() else { break };
            let index = job.run()?;
            self.handle_flushed(index)?;
        }

        // A damaged store starts no flush, which must not look like success.
        match self.damage() {
            Some(damage) => {
                Err(RowStoreError { call: "flush", message: damage.to_owned(), kind: FailureKind::Damage }
                    .into())
            }
            None => Ok(()),
        }
    }
}
