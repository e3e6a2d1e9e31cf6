//! Disk space: the leader keeps the store within the members' volumes and the quota.
//!
//! Each member measures its `disk`, and reports the *capacity* that it leaves for the store. The rule
//! compares that with the store's logical size, which a compaction lowers at once:
//! - A write that finds the store above its target (`budget`) makes the leader drop the oldest history, except
//!   that of running `undos`. So does a member that needs the room to catch up.
//! - Writes that need space (`command::needs_space`) are rejected once the keys alone fill the capacity of a
//!   quorum. All others use the headroom.
//! - The files shrink some seconds after a compaction. If writers outrun that, the heavy ones are
//!   throttled (`throttle`).
//!
//! A member for which a snapshot does not fit deletes its outdated store (`catch_up`), and the log has
//! its own limit (`log_release`). All of this only chooses proposals, so members need not agree on it.

mod budget;
mod catch_up;
mod disk;
mod throttle;
mod undos;

pub use crate::event::Space;
pub(crate) use disk::Disks;

use crate::Engine;
use crate::event::{Effect, Tickets};
use crate::status::{SpaceReport, SpaceStatus};
use balsa_raft::{Index, NodeId};
use balsa_store::command::{self, Compact, Operation};
use budget::Budget;
use bytes::Bytes;
use catch_up::CatchUp;
use std::collections::{BTreeMap, BTreeSet};
use throttle::Throttle;
use undos::Undos;

/// The interval at which a store that is short of space is flushed, so that its deletions count, in ms.
const RECOUNT_MS: u64 = 5_000;
/// The unflushed changes may take this fraction of the store's target, or of the free space. No overlay is
/// flushed below the same fraction of its configured size.
const UNFLUSHED_DIVISOR: u64 = 16;

/// The state of the rule. Only a leader sees writes, but every node follows the budget for its status.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    budget: Budget,
    /// The size of this node's keys and readable history.
    data_bytes: u64,
    /// The reason for rejecting writes that need space, if there is one.
    full_reason: Option<String>,
    /// The size of the writes that were admitted since the last measurement.
    admitted_bytes: u64,
    /// Present while heavy writers must wait.
    throttle: Option<Throttle>,
    undos: Undos,
    /// The log index of the pending proposal to compact the history. At most one is pending.
    compacting: Option<Index>,
    next_recount_ms: u64,
    catch_up: CatchUp,
    /// As leader, the other members' match indexes at the last measurement.
    matched: BTreeMap<NodeId, Index>,
    /// The members that had acknowledged entries since the measurement before that.
    advancing: BTreeSet<NodeId>,
}

/// The reason why the leader does not propose a write.
pub(crate) enum Shortage {
    /// The keys fill the store.
    Full(String),
    /// The write's principal must wait until compacted space has returned.
    Throttled,
}

/// A write that needs space, or that may belong to an undo.
#[derive(Clone, Debug, Default)]
struct Write {
    principal: String,
    bytes: u64,
    needs_space: bool,
    /// Whether this is a batch of an operation such as an import or an undo.
    is_bulk: bool,
    /// The oldest revision that the later batches of an undo need.
    reverts: Option<u64>,
}

impl Write {
    /// Describes an encoded command, or returns `None` if it does not concern the rule.
    fn of(encoded: &Bytes) -> Option<Write> {
        let (_, command) = command::decode(encoded).ok()?;
        let needs_space = command.needs_space();
        let is_bulk = matches!(command.operation, Some(Operation::Bulk(_)));
        let reverts = command.provenance.and_then(|provenance| provenance.reverts);
        if !needs_space && !is_bulk && reverts.is_none() {
            return None;
        }

        let principal = command.caller.map(|caller| caller.name).unwrap_or_default();
        Some(Write { principal, bytes: encoded.len() as u64, needs_space, is_bulk, reverts })
    }
}

impl Storage {
    /// Returns the reason why the leader rejects writes that need space.
    pub(crate) fn full_reason(&self) -> Option<&str> {
        self.full_reason.as_deref()
    }

    /// Ends the pending compaction once the store has applied its index.
    pub(crate) fn note_applied(&mut self, applied: Index) {
        self.compacting.take_if(|proposed| *proposed <= applied);
    }

    /// Ends the pending compaction after a change of term or leader, which may have discarded the proposal.
    pub(crate) fn forget_compaction(&mut self) {
        self.compacting = None;
    }

    /// Takes over from another leader, which may have served the undo behind the store's hold.
    pub(crate) fn start_leading(&mut self, now_ms: u64, held: Option<u64>) {
        self.undos = Undos::inherited(now_ms, held);
    }

    /// Returns the newest revision that may be compacted for space. Running undos are spared, unless writers
    /// have waited too long for them.
    fn newest_droppable(&self, now_ms: u64) -> u64 {
        let is_overdue = self.throttle.as_ref().is_some_and(|throttle| throttle.is_overdue(now_ms));
        let held = self.undos.oldest_revision().filter(|_| !is_overdue);
        held.map_or(u64::MAX, |revision| revision.saturating_sub(1))
    }
}

impl<T: Tickets> Engine<T> {
    /// Handles a new measurement of this node's disk.
    pub(super) fn handle_space(&mut self, space: Space) {
        let was_low = self.disks.is_low(self.config.id);
        self.disks.measure(space, Some(&self.hints.history).filter(|_| !self.repair.is_damaged()));
        let is_low = self.disks.is_low(self.config.id);
        if is_low != was_low {
            self.report_low_disk(is_low, space.free_bytes);
        }

        self.note_progress();
        self.update_budget();
        self.review_throttle();
        self.review_catch_up();
        self.limit_log();
        self.maybe_recount();
        self.compact_for_lagging_members();
    }

    /// Records another node's report of its disk.
    pub(super) fn note_disk(
        &mut self,
        from: NodeId,
        is_low: bool,
        free_bytes: u64,
        report: Option<SpaceReport>,
    ) {
        let is_member = self.directory.get(from).is_some();
        self.disks.note_other(from, is_member, is_low, free_bytes, report);
        self.update_budget();
    }

    /// Follows a change of the store's hints. `compacted` is the oldest readable revision before it.
    pub(super) fn follow_store_size(&mut self, compacted: u64) {
        let history = &self.hints.history;
        self.storage.data_bytes = history.data_bytes();
        let Some(space) = self.disks.own_space() else { return };

        // A flush must always fit, and only a flush shows which of its changes have become history.
        let target_bytes = self.target_bytes();
        let unflushed_bytes_max = target_bytes.min(2 * space.free_bytes).max(self.config.overlay_bytes);
        let is_large = history.unflushed_bytes > unflushed_bytes_max / UNFLUSHED_DIVISOR;

        // Compacted rows also leave the files only with a flush.
        let is_short = space.store_bytes > target_bytes.min(self.disks.own_capacity_bytes()) / 2;
        if !history.is_flushing && (is_large || (is_short && history.compacted > compacted)) {
            self.flush_if_it_fits();
        }
        self.update_full();
    }

    /// Recomputes the budget from the disks of the members that are running.
    pub(super) fn update_budget(&mut self) {
        let members = self.directory.members.iter().map(|member| NodeId(member.id));
        let running = members.filter(|id| self.is_running(*id));
        let disks = running.filter_map(|id| {
            let report = self.space_report_of(id)?;

            // A new leader sees a member's lag only after some seconds, so the member's own report counts too.
            let lacks_space = report.has_discarded_store || report.shortfall.is_some();
            let needs_snapshot = lacks_space || self.snapshots_out.contains(id);
            let is_behind = needs_snapshot || self.is_behind(id);
            Some(budget::MemberDisk {
                id,
                report,
                is_behind,
                is_advancing: self.storage.advancing.contains(&id),
            })
        });

        self.storage.budget = Budget::new(self.config.quota_bytes, disks.collect(), self.raft.membership());
        self.update_full();
    }

    /// As leader, decides whether there is space for a command, and makes room for the next ones.
    pub(super) fn check_space(&mut self, command: &Bytes) -> Result<(), Shortage> {
        let Some(write) = Write::of(command) else { return Ok(()) };
        let is_undo = self.storage.undos.note_attempt(self.now_ms, &write);

        if write.needs_space {
            self.compact_to(self.target_bytes());
            if let Some(why) = &self.storage.full_reason {
                let deletes =
                    "Until the disks are full, deletes still work, unless they return the previous values";
                return Err(Shortage::Full(format!("{why}. {deletes}")));
            }
            if !self.passes_throttle(&write, is_undo) {
                return Err(Shortage::Throttled);
            }
        }

        self.storage.admitted_bytes += write.bytes;
        self.storage.undos.note_admitted(&write);
        Ok(())
    }

    /// As leader, compacts the history that exceeds its age, its count, or the budget of a kept prefix.
    pub(super) fn compact_expired_history(&mut self) {
        if let Some(revision) = self.hints.wants_compaction {
            self.propose_compaction(Operation::Compact(Compact::at(revision)));
        } else if let Some(trim) = self.hints.trim {
            // The store's hold outlasts a finished undo, so it yields to a shortage.
            let newest_droppable = if self.storage.data_bytes > self.target_bytes() {
                self.storage.newest_droppable(self.now_ms)
            } else {
                self.hints.held.map_or(u64::MAX, |revision| revision.saturating_sub(1))
            };
            if trim.revision <= newest_droppable {
                self.propose_compaction(Operation::CompactKept(trim));
            }
        }
    }

    /// Flushes the store, unless that would only wait for space, which also stops the log.
    pub(super) fn flush_if_it_fits(&mut self) {
        let needed_bytes = self.hints.history.unflushed_bytes + self.config.overlay_bytes / UNFLUSHED_DIVISOR;
        if self.disks.own_space().is_some_and(|space| space.free_bytes > needed_bytes) {
            self.effects.push(Effect::Flush);
        }
    }

    /// Returns the sizes that this node reports to its peers, once its disk has been measured.
    pub(super) fn own_space_report(&self) -> Option<SpaceReport> {
        // A member without a store cannot wait for lost space to return.
        let capacity_bytes = self.disks.own_capacity_bytes();
        let has_discarded_store = self.storage.catch_up.has_discarded_store;
        Some(SpaceReport {
            capacity_bytes,
            recent_capacity_bytes: if has_discarded_store {
                capacity_bytes
            } else {
                self.disks.own_recent_capacity_bytes()
            },
            room_bytes: self.disks.own_room_bytes(),
            store_bytes: self.disks.own_space()?.store_bytes,
            key_bytes: self.hints.history.key_bytes,
            data_bytes: self.own_data_bytes(),
            shortfall: self.storage.catch_up.shortfall,
            has_discarded_store,
        })
    }

    /// Returns a member's sizes, if they are known.
    pub(super) fn space_report_of(&self, id: NodeId) -> Option<SpaceReport> {
        let own = self.own_space_report()?;
        if id == self.config.id { Some(own) } else { self.disks.report_of(id, own) }
    }

    /// Returns the use of the store's capacity, once the disk has been measured.
    pub(super) fn space_status(&self) -> Option<SpaceStatus> {
        self.disks.own_space()?;
        let heavy_writers = self.storage.throttle.iter().flat_map(Throttle::heavy_writers);
        Some(SpaceStatus {
            capacity_bytes: self.storage.budget.capacity_bytes(),
            target_bytes: self.target_bytes(),
            history: self.hints.history.clone(),
            throttled: heavy_writers.map(str::to_owned).collect(),
        })
    }

    /// If this node is the leader and is low on disk space, transfers leadership to the most up-to-date voter
    /// that has enough space.
    pub(super) fn maybe_transfer_for_disk_space(&mut self) {
        // Another leader would reject the same writes, and would have to start a snapshot again.
        let stays_leader =
            self.raft.is_leader() && !self.shutdown.has_begun() && !self.raft.is_transferring();
        let would_help = self.storage.full_reason.is_none() && self.snapshots_out.is_empty();
        if !stays_leader || !self.disks.is_low(self.config.id) || !would_help {
            return;
        }

        let can_lead = |id: NodeId| {
            self.raft.membership().is_voter(id)
                && self.connections.is_connected(id)
                && self.is_fit(id)
                && !self.disks.is_low(id)
        };
        let candidates = self.other_members().into_iter().filter(|id| can_lead(*id));
        let best = candidates.max_by_key(|id| self.raft.peer_status(*id).map(|peer| peer.matched));
        let Some(to) = best else { return };

        if self.raft.transfer_leadership(Some(to)).is_ok() {
            tracing::info!(node = %self.config.id, %to, "the disk is nearly full: transferring leadership");
        }
    }

    fn report_low_disk(&mut self, is_low: bool, free_bytes: u64) {
        if is_low {
            let headroom = self.config.disk_headroom_bytes;
            tracing::warn!(node = %self.config.id, free_bytes, headroom, "the disk is nearly full");
        } else {
            tracing::info!(node = %self.config.id, free_bytes, "the disk has enough free space again");
        }
        self.introduce_to_all();
    }

    fn note_progress(&mut self) {
        let peers = self.other_members().into_iter().filter_map(|id| self.raft.peer_status(id));
        let matched: BTreeMap<NodeId, Index> = peers.map(|peer| (peer.id, peer.matched)).collect();

        let before = std::mem::replace(&mut self.storage.matched, matched);
        let has_advanced = |id: &&NodeId| self.storage.matched.get(id) > before.get(id);
        self.storage.advancing = before.keys().filter(has_advanced).copied().collect();
    }

    /// Returns whether a member is this node, or has been heard recently.
    fn is_running(&self, id: NodeId) -> bool {
        let is_heard = self.is_alive(id) || self.integrity.peers().is_reporting(self.now_ms, id);
        id == self.config.id || (is_heard && self.connections.is_connected(id))
    }

    /// Returns the size of this node's keys and history. A damaged store will be replaced, and so has none.
    fn own_data_bytes(&self) -> u64 {
        if self.repair.is_damaged() { 0 } else { self.storage.data_bytes }
    }

    /// Returns the size beyond which history is dropped.
    fn target_bytes(&self) -> u64 {
        self.storage.budget.target_bytes(self.hints.history.key_bytes, |_| true)
    }

    /// Recomputes whether writes that need space must be rejected.
    fn update_full(&mut self) {
        // A follower's own store may be outdated.
        let key_bytes =
            self.leader_space_report().map_or(self.hints.history.key_bytes, |leader| leader.key_bytes);
        let reason = self.storage.budget.full_reason(key_bytes);
        let has_changed = reason.is_some() != self.storage.full_reason.is_some();
        self.storage.full_reason = reason;
        self.status_changed |= has_changed;

        if has_changed && self.raft.is_leader() {
            match &self.storage.full_reason {
                Some(why) => {
                    tracing::warn!(node = %self.config.id, why, "writes that need disk space are rejected")
                }
                None => {
                    tracing::info!(node = %self.config.id, "writes that need disk space are accepted again")
                }
            }
        }
    }

    /// As follower, returns the leader's sizes.
    fn leader_space_report(&self) -> Option<SpaceReport> {
        self.space_report_of(self.raft.leader().filter(|leader| *leader != self.config.id)?)
    }

    /// As leader, drops the oldest history until the store takes at most `target_bytes`.
    fn compact_to(&mut self, target_bytes: u64) {
        let excess_bytes = self.storage.data_bytes.saturating_sub(target_bytes);
        if excess_bytes == 0 {
            return;
        }

        // No compaction helps a full store, unless part of its history counts as keys.
        let history = &self.hints.history;
        let newest_droppable = self.storage.newest_droppable(self.now_ms);
        let revision = if self.storage.full_reason.is_some() {
            history
                .last_unmeasured_revision()
                .filter(|revision| target_bytes > 0 && *revision <= newest_droppable)
        } else {
            history.revision_that_frees(excess_bytes, newest_droppable)
        };

        if let Some(revision) = revision
            && self.propose_compaction(Operation::Compact(Compact::at(revision)))
        {
            tracing::warn!(
                node = %self.config.id, revision, store_bytes = self.storage.data_bytes, target_bytes,
                "compacting the history, because writes need its space"
            );
        }
    }

    /// As leader, drops the history that keeps a member from catching up, even if nobody writes.
    fn compact_for_lagging_members(&mut self) {
        if self.raft.is_leader() {
            let lags = |id| self.is_behind(id) || self.repair_index(id).is_some();
            let target_bytes = self.storage.budget.target_bytes(self.hints.history.key_bytes, lags);
            if self.other_members().into_iter().any(|id| lags(id) && self.is_running(id)) {
                self.compact_to(target_bytes);
            }
        }
    }

    /// Proposes a compaction, unless one is pending or this node does not lead. Returns whether it did.
    fn propose_compaction(&mut self, operation: Operation) -> bool {
        if self.storage.compacting.is_some() || !self.raft.is_leader() {
            return false;
        }
        self.storage.compacting = self.propose_own(operation);
        self.storage.compacting.is_some()
    }

    /// Flushes a store that is short of space now and then. Deletions add little to the overlay.
    fn maybe_recount(&mut self) {
        let is_short = self.storage.data_bytes > self.target_bytes() || self.disks.own_room_bytes() == 0;
        if is_short && self.retention.durable() < self.applied && self.now_ms >= self.storage.next_recount_ms
        {
            self.storage.next_recount_ms = self.now_ms + RECOUNT_MS;
            self.flush_if_it_fits();
        }
    }
}
