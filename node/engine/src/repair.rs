//! Repair of a damaged store or log.
//!
//! A member with a damaged store has an intact log, vote and identity, so it keeps voting, acknowledging
//! entries and forwarding writes. It applies nothing and serves no reads until one of three repairs succeeds:
//! - **Reload.** The member reads the file again, with exponential backoff. If the fault has passed, it loads
//!   its durable state and replays its log.
//! - **Snapshot.** Its health report names the lowest index of a snapshot that it can install, which is above
//!   its applied index so that its state never moves backwards. The leader flushes up to that index, and
//!   sends an ordinary snapshot.
//! - **Rebuild.** If the fault lasts, no snapshot arrives and the log still has its first entry, the member
//!   replays the whole log into a new store.
//!
//! A damaged leader proposes no commands, sends no snapshots, and transfers leadership to an intact voter. A
//! damaged follower campaigns only as a last resort, in order to pass on entries that no other reachable
//! voter has.
//!
//! The log on disk is read only at startup, so its damage does not affect service. The member continues in a
//! new file, flushes its store, and releases the old files.

use super::Engine;
use super::event::{Effect, LogJob, Replay, Tickets};
use super::health::Impairment;
use super::log_start;
use balsa_raft::message::{Body, Message};
use balsa_raft::{Index, NodeId};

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
pub(super) struct Repair {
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
    fn schedule_recheck(&mut self, now_ms: u64) {
        let delay_ms = RECHECK_DELAY_MS.saturating_mul(2u64.saturating_pow(self.rechecks));
        self.next_recheck_ms = now_ms + delay_ms.min(RECHECK_DELAY_MAX_MS);
    }
}

impl<T: Tickets> Engine<T> {
    /// Stops serving from the store, which has applied entries up to `applied`, and requests a snapshot.
    pub(super) fn handle_store_damaged(&mut self, applied: Index) {
        self.repair.needed = Some(applied.max(self.applied).next());
        if self.now_ms >= self.repair.repaired_ms + RELAPSE_MS {
            self.repair.rechecks = 0;
        }
        self.repair.schedule_recheck(self.now_ms);
        self.raft.set_last_resort(true);
        self.status_changed = true;
        self.reject_reads_as_damaged();
        self.review_health();
        self.advance_repairs();
    }

    /// Has a damaged store read its file again, if that is due.
    pub(super) fn maybe_recheck_store(&mut self) {
        if !self.is_damaged() || self.now_ms < self.repair.next_recheck_ms {
            return;
        }
        let log = self.raft.status();
        let may_rebuild = self.repair.rechecks >= RECHECKS_BEFORE_REBUILD && log.first == Index(1);
        let after = if may_rebuild { Index::ZERO } else { self.durable };
        let mut entries = self.raft.entries_from(after.next(), usize::MAX);
        entries.retain(|entry| entry.index <= log.commit.min(log.stable));
        self.effects.push(Effect::Recheck(Replay { after, entries, may_rebuild }));
        self.repair.rechecks = self.repair.rechecks.saturating_add(1);
        self.repair.schedule_recheck(self.now_ms);
    }

    /// Resumes service after a reload or a rebuild of the store.
    pub(super) fn handle_store_resumed(&mut self, applied: Index, durable: Index, time_ms: u64) {
        self.durable = durable;
        self.finish_repair(applied, time_ms);
        // A backup may be waiting for a flush that the damage has ended.
        self.effects.push(Effect::Flush);
    }

    /// Resumes service if the store was damaged, now that it has the state at `index` with cluster time
    /// `time_ms`.
    pub(super) fn finish_repair(&mut self, index: Index, time_ms: u64) {
        if self.repair.needed.take().is_none() {
            return;
        }
        tracing::info!(node = %self.config.id, %index, "the store is repaired");
        self.repair.repaired_ms = self.now_ms;
        self.raft.set_last_resort(false);
        self.clock.advance_to(index, time_ms);
        self.catch_up_to = None;
        if self.raft.is_leader() {
            self.clock.start_leading(self.now_ms);
            self.catch_up_with(self.raft.last_index());
        }
        self.status_changed = true;
        self.review_health();
    }

    /// Moves the log on to a new file, because one of its files is damaged.
    pub(super) fn handle_log_damaged(&mut self) {
        if self.repair.abandoned_up_to.is_none() {
            self.repair.abandoned_up_to = Some(self.raft.last_index());
            self.effects.push(Effect::Log(LogJob::Abandon));
        }
    }

    /// Flushes the entries of the log's abandoned files, and then releases those files. The entries stay in
    /// memory.
    pub(super) fn advance_log_repair(&mut self) {
        let Some(last) = self.repair.abandoned_up_to.filter(|_| !self.is_damaged()) else { return };
        let last = last.min(self.raft.last_index());
        if self.durable >= last {
            self.repair.abandoned_up_to = None;
            let start = self.raft.snapshot_meta_at(last).map(|meta| log_start(&meta));
            self.effects.extend(start.map(|start| Effect::Log(LogJob::Release(start))));
        } else if self.applied >= last {
            self.effects.push(Effect::Flush);
        }
    }

    /// Returns the lowest index of a snapshot that repairs a member's store, or `None` if it is not known to
    /// be damaged.
    pub(super) fn repair_index(&self, id: NodeId) -> Option<Index> {
        if id == self.config.id { self.repair.needed } else { self.report_of(id)?.repair_index }
    }

    /// Returns whether this node's store is damaged.
    pub(super) fn is_damaged(&self) -> bool {
        self.repair.needed.is_some()
    }

    /// Returns whether this node's store is damaged, and it reaches no voter with an intact one.
    pub(super) fn lacks_intact_voter(&self) -> bool {
        self.is_damaged() && self.intact_voters().next().is_none()
    }

    /// As leader, returns the best target for a new leadership transfer.
    pub(super) fn successor(&self) -> Option<NodeId> {
        if self.raft.is_transferring() {
            return None;
        }
        let responsive = self.intact_voters().filter(|id| self.raft.is_peer_responsive(*id));
        responsive.max_by_key(|id| {
            let is_able = !self.impairment(*id).is_some_and(Impairment::is_disabling);
            (is_able, self.raft.peer_status(*id).map(|peer| peer.matched), std::cmp::Reverse(*id))
        })
    }

    /// Returns whether a damaged member drops this message to bound its log, which it cannot release. A new
    /// leader must commit in its term before it can take a recent snapshot, so its entries are accepted until
    /// then.
    pub(super) fn must_drop(&self, message: &Message) -> bool {
        let (Some(needed), Body::Append { entries, .. }) = (self.repair.needed, &message.body) else {
            return false;
        };
        let commit = self.raft.commit_index();
        !entries.is_empty()
            && self.raft.log_bytes() > self.config.log_hold_bytes
            && commit >= needed
            && self.raft.term_at(commit) == Some(message.term)
    }

    /// As leader, hands over if this node is damaged, and otherwise takes the next step towards a snapshot
    /// for each damaged member.
    pub(super) fn advance_repairs(&mut self) {
        if !self.raft.is_leader() {
            return;
        }
        if self.is_damaged() {
            if let Some(to) = self.successor() {
                // A failed transfer is repeated at the next call.
                let _ = self.raft.transfer_leadership(Some(to));
            }
            return;
        }
        if self.now_ms < self.repair.next_step_ms {
            return;
        }
        self.repair.next_step_ms = self.now_ms + STEP_INTERVAL_MS;
        for id in self.other_members() {
            let Some(needed) = self.repair_index(id).filter(|_| self.is_alive(id)) else { continue };
            if self.raft.last_index() < needed {
                // A rejected proposal is repeated at the next step.
                let _ = self.raft.propose_noop();
            } else if self.durable >= needed {
                self.begin_repair_snapshot(id);
            } else if self.applied >= needed {
                self.effects.push(Effect::Flush);
            }
        }
    }

    /// Returns the connected voters that have reported no damage.
    fn intact_voters(&self) -> impl Iterator<Item = NodeId> {
        let is_intact =
            |id: &NodeId| self.raft.membership().is_voter(*id) && self.repair_index(*id).is_none();
        self.connected.iter().copied().filter(is_intact)
    }
}
