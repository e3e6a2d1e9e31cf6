//! The state of repairs: the damage to this node's store and log, and the schedule of the next attempts.

use crate::event::Replay;
use balsa_raft::message::{Body, Message};
use balsa_raft::{Index, Raft};

/// The interval at which a leader takes the next step of each repair, in ms.
const STEP_INTERVAL_MS: u64 = 250;
/// The delay before a damaged file is read again for the first time, in ms. It doubles with each recheck.
const RECHECK_DELAY_MS: u64 = 500;
const RECHECK_DELAY_MAX_MS: u64 = 8_000;
/// The number of rechecks before a fault counts as lasting, so that the store may be rebuilt.
const RECHECKS_BEFORE_REBUILD: u32 = 3;
/// Damage within this time of a repair continues the backoff, in ms. A file that only some reads fail on then
/// leaves the leader time to send a snapshot.
const RELAPSE_MS: u64 = 60_000;

/// This node's part in repairs, as a damaged member or as the leader.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// Set while this node's store is damaged: the lowest index of a snapshot that repairs it.
    needed: Option<Index>,
    next_step_ms: u64,
    /// The number of rechecks since the store was last intact for [`RELAPSE_MS`].
    rechecks: u32,
    next_recheck_ms: u64,
    repaired_ms: u64,
    /// Set while the log on disk is damaged: the last index that its abandoned files may contain.
    abandoned_up_to: Option<Index>,
}

impl Repair {
    /// Returns whether this node's store is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.needed.is_some()
    }

    /// Returns the lowest index of a snapshot that repairs this node's store, if it is damaged.
    pub(crate) fn needed(&self) -> Option<Index> {
        self.needed
    }

    /// Records that the store is damaged, after it has applied the entries up to `applied`.
    pub(super) fn begin(&mut self, now_ms: u64, applied: Index) {
        self.needed = Some(applied.next());
        if now_ms >= self.repaired_ms + RELAPSE_MS {
            self.rechecks = 0;
        }
        self.schedule_recheck(now_ms);
    }

    /// Records that the store is intact. Returns `false` if it was not damaged.
    pub(super) fn finish(&mut self, now_ms: u64) -> bool {
        if self.needed.take().is_none() {
            return false;
        }
        self.repaired_ms = now_ms;
        true
    }

    /// If a recheck of the damaged store is due, returns the entries that it may need, and schedules the next
    /// one. The store's files are durable up to `durable`.
    pub(super) fn take_due_recheck(&mut self, now_ms: u64, raft: &Raft, durable: Index) -> Option<Replay> {
        if !self.is_damaged() || now_ms < self.next_recheck_ms {
            return None;
        }

        // A reload continues from the store's files, and a rebuild needs the whole log.
        let log = raft.status();
        let may_rebuild = self.rechecks >= RECHECKS_BEFORE_REBUILD && log.first == Index(1);
        let after = if may_rebuild { Index::ZERO } else { durable };

        // The store must not get ahead of the log on disk, even with committed entries.
        let mut entries = raft.entries_from(after.next(), usize::MAX);
        entries.retain(|entry| entry.index <= log.commit.min(log.stable));

        self.rechecks = self.rechecks.saturating_add(1);
        self.schedule_recheck(now_ms);
        Some(Replay { after, entries, may_rebuild })
    }

    /// Returns whether a damaged member drops this message to bound its log, which it cannot release. A new
    /// leader must commit in its term before it can take a recent snapshot, so its uncommitted entries are accepted
    /// until then.
    pub(crate) fn must_drop(&self, message: &Message, raft: &Raft, is_log_large: impl Fn() -> bool) -> bool {
        let Some(needed) = self.needed else { return false };
        let Body::Append { entries, commit: leader_commit, .. } = &message.body else { return false };
        let Some(last) = entries.last() else { return false };

        let commit = raft.commit_index();
        let has_committed_in_term = commit >= needed && raft.term_at(commit) == Some(message.term);
        let has_committed_entries = *leader_commit >= last.index.max(needed);
        (has_committed_in_term || has_committed_entries) && is_log_large()
    }

    /// As leader, returns whether to take the next step of the other members' repairs now, and if so starts
    /// the next interval.
    pub(super) fn take_due_step(&mut self, now_ms: u64) -> bool {
        if now_ms < self.next_step_ms {
            return false;
        }
        self.next_step_ms = now_ms + STEP_INTERVAL_MS;
        true
    }

    /// Records that the log's files, which end at `last`, are damaged. Returns `false` if their repair has
    /// already begun.
    pub(super) fn abandon_log(&mut self, last: Index) -> bool {
        if self.abandoned_up_to.is_some() {
            return false;
        }
        self.abandoned_up_to = Some(last);
        true
    }

    /// Returns the last index that the log's abandoned files may contain, if there are any.
    pub(super) fn abandoned_up_to(&self) -> Option<Index> {
        self.abandoned_up_to
    }

    pub(super) fn finish_log_repair(&mut self) {
        self.abandoned_up_to = None;
    }

    fn schedule_recheck(&mut self, now_ms: u64) {
        let delay_ms = RECHECK_DELAY_MS.saturating_mul(2u64.saturating_pow(self.rechecks));
        self.next_recheck_ms = now_ms + delay_ms.min(RECHECK_DELAY_MAX_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_raft::{Config, NodeId, Restored};

    /// Returns whether a recheck at this time may rebuild the store, or `None` if none is due.
    fn recheck(repair: &mut Repair, now_ms: u64) -> Option<bool> {
        let raft = Raft::new(Config::with_defaults(NodeId(1), 1), Restored::blank()).unwrap();
        repair.take_due_recheck(now_ms, &raft, Index::ZERO).map(|replay| replay.may_rebuild)
    }

    #[test]
    fn rechecks_back_off_and_the_fourth_may_rebuild() {
        let mut repair = Repair::default();
        repair.begin(0, Index(5));
        assert_eq!(repair.needed(), Some(Index(6)));
        for (due_ms, may_rebuild) in [(500, false), (1_500, false), (3_500, false), (7_500, true)] {
            assert_eq!(recheck(&mut repair, due_ms - 1), None);
            assert_eq!(recheck(&mut repair, due_ms), Some(may_rebuild));
        }
    }

    #[test]
    fn damage_soon_after_a_repair_continues_the_backoff() {
        for (intact_ms, delay_ms) in [(RELAPSE_MS - 1, 1_000), (RELAPSE_MS, 500)] {
            let mut repair = Repair::default();
            repair.begin(0, Index(5));
            recheck(&mut repair, 500);
            assert!(repair.finish(500));

            let damaged_ms = 500 + intact_ms;
            repair.begin(damaged_ms, Index(5));
            assert_eq!(recheck(&mut repair, damaged_ms + delay_ms - 1), None);
            assert_eq!(recheck(&mut repair, damaged_ms + delay_ms), Some(false));
        }
    }
}
