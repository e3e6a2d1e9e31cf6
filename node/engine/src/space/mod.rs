//! The space policy: decides which history to drop, and which writers must wait for space.
//!
//! History beyond the configured age and count is always compacted. Any other history is dropped only for a
//! write that needs its space, oldest first, so an idle store loses nothing however full it is.
//!
//! Compacted space returns only after a flush and a merge of the store's files. While writes continue, the
//! policy therefore keeps a *reserve* free, whose size follows their [demand]. If they outrun the reserve, it
//! [throttle]s the heavy writers. The history of running [undos] is spared until writers have waited too
//! long.
//!
//! The policy is a pure state machine over measurements, the store's hints, writes and the time. It only
//! chooses proposals, so members need not agree on it.

mod demand;
#[cfg(test)]
mod tests;
mod throttle;
mod undos;

use balsa_store::command::{self, CompactKept, Operation};
use balsa_store::{HistorySize, LeaderHints};
use bytes::Bytes;
use demand::Demand;
use std::collections::VecDeque;
use throttle::Throttle;
use undos::Undos;

/// How long compacted space normally takes to return, in ms.
const RETURN_MS: u64 = 10_000;
/// How long compacted space is counted on while writers wait for it, in ms.
const URGENT_RETURN_MS: u64 = 3_000;
/// How long a store counts as short of space, and not as full, after its last history was dropped, in ms.
const GRACE_MS: u64 = 30_000;
/// For this time after history was dropped for space, the writes are expected to need more, in ms.
const STEADY_MS: u64 = 60_000;
/// How long writes are rejected before the last resort, in ms. Somebody may be about to free space.
const LAST_RESORT_DELAY_MS: u64 = 10_000;
/// The interval at which a store at its limit is flushed, so that deletions are counted, in ms.
const RECOUNT_MS: u64 = 5_000;

/// The size of a store, and its limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) store_bytes: u64,
    /// The size beyond which writers are throttled, or `None` if dropping history would not make room.
    pub(crate) limit_bytes: Option<u64>,
    /// The step by which the limit falls when writes make the log grow. It is 0 if the limit is the quota.
    pub(crate) log_step_bytes: u64,
    /// Whether some member's disk is nearly full. The limit does not reflect the other members' disks.
    pub(crate) is_any_disk_scarce: bool,
}

/// A write that needs space, or that may belong to an undo.
#[derive(Clone, Debug, Default)]
pub(crate) struct Write {
    pub(crate) principal: String,
    pub(crate) bytes: u64,
    /// Whether this is a batch of an operation that ends by itself, such as an import.
    pub(crate) is_bulk: bool,
    /// Whether this is a batch that only deletes, and so never waits.
    pub(crate) is_deletion: bool,
    /// The oldest revision that the later batches of an undo need.
    pub(crate) reverts: Option<u64>,
}

impl Write {
    /// Describes an encoded command, or returns `None` if it does not concern the policy.
    pub(crate) fn of(encoded: &Bytes) -> Option<Write> {
        let (_, command) = command::decode(encoded).ok()?;
        let is_deletion = !command.needs_space();
        let is_bulk = matches!(command.operation, Some(Operation::Bulk(_)));
        let reverts = command.provenance.and_then(|provenance| provenance.reverts);
        if is_deletion && !is_bulk && reverts.is_none() {
            return None;
        }

        let principal = command.caller.map(|caller| caller.name).unwrap_or_default();
        Some(Write { principal, bytes: encoded.len() as u64, is_bulk, is_deletion, reverts })
    }
}

/// A compaction that the leader should propose, by its reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Compaction {
    /// The history up to this revision exceeds the configured age or count.
    Expired(u64),
    /// Writes need the space of the history up to this revision.
    ForSpace(u64),
    /// A prefix's kept history exceeds its budget.
    OverBudget(CompactKept),
}

/// Space that a compaction has freed, and that has not left the disk yet.
#[derive(Debug)]
struct Returning {
    since_ms: u64,
    bytes: u64,
}

/// The state of the space policy. Only a leader sees writes, but every node tracks its own store.
#[derive(Debug, Default)]
pub(crate) struct SpacePolicy {
    measured: Measurement,
    history: HistorySize,
    /// The size of the changes since the last measurement.
    grown_bytes: u64,
    demand: Demand,
    /// Whether a bulk write has arrived since the last measurement.
    has_bulk_write: bool,
    undos: Undos,
    /// Present while heavy writers must wait.
    throttle: Option<Throttle>,
    /// The compactions of the last [`RETURN_MS`], oldest first.
    returning: VecDeque<Returning>,
    grace_until_ms: u64,
    steady_until_ms: u64,
    /// While the storage is full, the time of the next last resort.
    last_resort_ms: Option<u64>,
    recount_ms: u64,
    wants_flush: bool,
}

impl SpacePolicy {
    /// Records a measurement. They must arrive about once a second.
    pub(crate) fn measure(&mut self, now_ms: u64, measured: Measurement) {
        // A store that is smaller than its growth predicts has got back compacted space.
        let expected_bytes = self.measured.store_bytes + std::mem::take(&mut self.grown_bytes);
        self.note_returned(now_ms, expected_bytes.saturating_sub(measured.store_bytes));
        self.measured = measured;

        self.demand.start_interval();
        self.has_bulk_write = false;
        self.undos.expire(now_ms);
        if self.throttle.as_ref().is_some_and(|throttle| throttle.has_lasted_too_long(now_ms)) {
            self.undos.stop_sparing();
        }

        let Some(limit_bytes) = measured.limit_bytes else {
            self.throttle = None;
            return;
        };
        if self.is_history_worth_dropping(limit_bytes) {
            self.grace_until_ms = now_ms + GRACE_MS;
        }
        if self.must_throttle(now_ms, limit_bytes) {
            self.throttle.get_or_insert_with(|| Throttle::new(limit_bytes));
        } else {
            self.throttle = None;
        }

        // The overlay hides both growth and deletions, which matters only near the limit.
        let unflushed_bytes = self.history.unflushed_bytes;
        let needed_bytes = measured.store_bytes + unflushed_bytes + self.reserve_bytes(limit_bytes);
        let is_outdated = unflushed_bytes > limit_bytes / 16 || now_ms >= self.recount_ms;
        if needed_bytes >= limit_bytes && unflushed_bytes > 0 && is_outdated {
            self.recount_ms = now_ms + RECOUNT_MS;
            self.wants_flush = true;
        }
    }

    /// Records the store's history, after entries were applied or flushed.
    pub(crate) fn note_history(&mut self, now_ms: u64, history: &HistorySize) {
        let grown_bytes = history.written_bytes.saturating_sub(self.history.written_bytes);
        self.grown_bytes += grown_bytes;
        self.demand.confirm(grown_bytes);

        if history.compacted > self.history.compacted {
            let bytes = self.history.reclaimable_bytes(history.compacted);
            self.returning.push_back(Returning { since_ms: now_ms, bytes });
            // Only a flush removes the compacted rows.
            self.wants_flush |= self.nearby_limit_bytes().is_some();
        }
        self.history = history.clone();
    }

    /// Records that the cluster has started or stopped to reject all writes that need space.
    pub(crate) fn note_full(&mut self, now_ms: u64, is_full: bool) {
        self.last_resort_ms = is_full.then_some(now_ms + LAST_RESORT_DELAY_MS);
    }

    /// Takes over from another leader, which may just have compacted, or served an undo.
    pub(crate) fn start_leading(&mut self, now_ms: u64, held: Option<u64>) {
        self.postpone_last_resort(now_ms);
        self.undos = Undos::inherited(now_ms, held);
    }

    /// Records the demand of a write, and returns `false` if its principal must wait.
    pub(crate) fn admits(&mut self, now_ms: u64, write: &Write) -> bool {
        let is_undo = self.undos.note_attempt(now_ms, write);
        if write.is_deletion {
            self.undos.note_admitted(write);
            return true;
        }

        self.has_bulk_write |= write.is_bulk;

        // Below the limit, writers are throttled only to leave space for undos, so those are exempt.
        let is_exempt = is_undo && !self.is_at_limit();
        let is_admitted =
            is_exempt || self.throttle.as_mut().is_none_or(|throttle| throttle.admits(now_ms, write));

        // A single import is no sign of further writes, so it gets no reserve while it fits.
        let continues = !write.is_bulk || now_ms < self.steady_until_ms;
        let demand_bytes = if continues { write.bytes } else { 0 };
        if is_admitted && !self.is_full() {
            self.demand.add_proposed(demand_bytes);
            self.undos.note_admitted(write);
        } else {
            self.demand.add(demand_bytes);
        }
        is_admitted
    }

    /// Returns the compaction that the leader should propose now, if any.
    pub(crate) fn compaction(&self, now_ms: u64, hints: &LeaderHints) -> Option<Compaction> {
        if let Some(revision) = hints.wants_compaction {
            return Some(Compaction::Expired(revision));
        }

        // The store's hold outlasts a finished undo, so it yields to a shortage.
        let shortage_bytes = self.shortage_bytes(now_ms);
        let held = if shortage_bytes > 0 { self.held(now_ms) } else { hints.held };
        let newest_droppable = held.map_or(u64::MAX, |revision| revision.saturating_sub(1));
        if let Some(trim) = hints.trim.filter(|trim| trim.revision <= newest_droppable) {
            return Some(Compaction::OverBudget(trim));
        }

        // Any other history is dropped only for a write.
        if !self.demand.has_write() {
            return None;
        }
        let is_worthwhile =
            || self.measured.limit_bytes.is_some_and(|limit| self.is_history_worth_dropping(limit));
        let for_shortage =
            self.history.revision_that_frees(shortage_bytes, newest_droppable).filter(|_| is_worthwhile());
        match for_shortage.or_else(|| self.last_resort(now_ms)) {
            Some(revision) => Some(Compaction::ForSpace(revision)),
            None => hints.extra_history.filter(|_| self.measured.is_any_disk_scarce).map(Compaction::Expired),
        }
    }

    /// Records that a [`Compaction::ForSpace`] was proposed.
    pub(crate) fn note_dropped(&mut self, now_ms: u64) {
        self.steady_until_ms = now_ms + STEADY_MS;
        self.postpone_last_resort(now_ms);
    }

    /// Returns whether the store should be flushed now.
    pub(crate) fn take_flush(&mut self) -> bool {
        std::mem::take(&mut self.wants_flush)
    }

    /// Returns whether dropping history can make room, so that a store at its limit is not full.
    pub(crate) fn can_make_room(&self, now_ms: u64) -> bool {
        now_ms < self.grace_until_ms
    }

    /// Returns the principals that must wait.
    pub(crate) fn throttled(&self) -> impl Iterator<Item = &str> {
        self.throttle.iter().flat_map(Throttle::heavy_writers)
    }

    /// Returns the size that the store is expected to have once the recent compactions have taken effect.
    pub(crate) fn used_bytes(&self, now_ms: u64) -> u64 {
        let timeout_ms = if self.throttled().next().is_some() { URGENT_RETURN_MS } else { RETURN_MS };
        let expected = self.returning.iter().filter(|returning| now_ms < returning.since_ms + timeout_ms);
        self.measured.store_bytes.saturating_sub(expected.map(|returning| returning.bytes).sum())
    }

    /// Credits the space that has left the disk to the oldest compactions.
    fn note_returned(&mut self, now_ms: u64, mut returned_bytes: u64) {
        for returning in &mut self.returning {
            let part = returned_bytes.min(returning.bytes);
            returning.bytes -= part;
            returned_bytes -= part;
        }
        self.returning.retain(|returning| returning.bytes > 0 && now_ms < returning.since_ms + RETURN_MS);
    }

    fn is_full(&self) -> bool {
        self.last_resort_ms.is_some()
    }

    /// Returns the limit, unless the store is so far below it that any reserve fits.
    fn nearby_limit_bytes(&self) -> Option<u64> {
        let Measurement { store_bytes, limit_bytes, log_step_bytes, .. } = self.measured;
        limit_bytes.filter(|limit| store_bytes + log_step_bytes >= limit / 2)
    }

    fn is_at_limit(&self) -> bool {
        self.measured.limit_bytes.is_some_and(|limit| self.measured.store_bytes >= limit)
    }

    fn is_history_worth_dropping(&self, limit_bytes: u64) -> bool {
        self.history.reclaimable_bytes(u64::MAX) > limit_bytes / 32
    }

    fn must_throttle(&self, now_ms: u64, limit_bytes: u64) -> bool {
        // The space that an undo pins cannot return, so heavy writers leave it the last third of the store.
        // An inherited undo has probably finished, so it throttles no writer below the limit.
        let held = self.held(now_ms).filter(|_| self.undos.is_any_confirmed());
        let crowds_an_undo = held.is_some_and(|held| {
            let droppable_bytes = self.history.reclaimable_bytes(held.saturating_sub(1));
            self.used_bytes(now_ms).saturating_sub(droppable_bytes) >= limit_bytes / 3 * 2
        });
        self.can_make_room(now_ms) && (self.is_at_limit() || crowds_an_undo)
    }

    /// Returns the oldest revision that running undos need, unless writers have waited too long for them.
    fn held(&self, now_ms: u64) -> Option<u64> {
        let is_overridden =
            self.is_full() || self.throttle.as_ref().is_some_and(|throttle| throttle.is_overdue(now_ms));
        self.undos.oldest_revision().filter(|_| !is_overridden)
    }

    fn reserve_bytes(&self, limit_bytes: u64) -> u64 {
        self.demand.expected_bytes().min(limit_bytes / 3)
    }

    /// Returns how much history to drop, so that the reserve is free again.
    fn shortage_bytes(&self, now_ms: u64) -> u64 {
        let Some(limit_bytes) = self.nearby_limit_bytes() else { return 0 };

        // A bulk write gets no reserve, but the log takes its next step all the same.
        let logged_bytes = if self.has_bulk_write { u64::MAX } else { self.demand.expected_bytes() };
        let log_bytes = logged_bytes.min(self.measured.log_step_bytes);
        let used_bytes = self.used_bytes(now_ms) + log_bytes;

        // Writes that have never filled the store may still end in time, so the first drop comes late.
        let reserve_bytes = self.reserve_bytes(limit_bytes);
        let is_steady = now_ms < self.steady_until_ms;
        let wanted_bytes = if is_steady { reserve_bytes } else { reserve_bytes.min(limit_bytes / 10) };
        if used_bytes + wanted_bytes < limit_bytes {
            return 0;
        }

        // The store merges no files for less garbage than this.
        let step_bytes = (limit_bytes / 16).max(reserve_bytes / 2);
        used_bytes + reserve_bytes + step_bytes - limit_bytes
    }

    /// Returns the middle of the history if writes are still rejected, unless it is known to be too small to
    /// help.
    fn last_resort(&self, now_ms: u64) -> Option<u64> {
        let HistorySize { compacted, revision, .. } = self.history;
        let is_due = self.last_resort_ms.is_some_and(|due_ms| now_ms >= due_ms);
        let excess_bytes = self.measured.store_bytes.saturating_sub(self.measured.limit_bytes?);
        let may_help = revision > compacted
            && (!self.history.is_complete() || self.history.reclaimable_bytes(u64::MAX) > excess_bytes);
        (is_due && may_help).then(|| compacted + (revision - compacted).div_ceil(2))
    }

    fn postpone_last_resort(&mut self, now_ms: u64) {
        if let Some(due_ms) = &mut self.last_resort_ms {
            *due_ms = now_ms + STEADY_MS;
        }
    }
}
