//! The connection between the engine and the rule for disk space: builds the rule's input, and executes its
//! actions. It makes no decision of its own.

use super::disk::OtherDisk;
use super::input::{Action, Cluster, Context, Input, Member, Retention, Shortage, Trigger};
use super::write::Write;
use crate::Engine;
use crate::event::{Effect, LogJob, Space, Tickets};
use crate::status::SpaceReport;
use balsa_raft::{EntryKind, Index, NodeId};
use balsa_store::command::{Compact, Operation};
use std::sync::Arc;

impl<T: Tickets> Engine<T> {
    /// Applies the rule, and executes its actions. Returns the reason if it declines the trigger's write.
    pub(crate) fn step_storage(&mut self, trigger: Trigger<'_>) -> Option<Shortage> {
        let input = Input { context: self.storage_context(), trigger };
        let mut declined = None;

        for action in self.storage.step(input) {
            match action {
                Action::CompactExpired { revision } => {
                    self.propose_compaction(Operation::Compact(Compact::at(revision)));
                }
                Action::CompactKept(trim) => {
                    self.propose_compaction(Operation::CompactKept(trim));
                }
                Action::CompactForSpace { revision, store_bytes, target_bytes } => {
                    if self.propose_compaction(Operation::Compact(Compact::at(revision))) {
                        tracing::warn!(
                            node = %self.config.id, revision, store_bytes, target_bytes,
                            "compacting the history, because writes need its space"
                        );
                    }
                }
                Action::Flush => self.effects.push(Effect::Flush),
                Action::AllowReserve(is_allowed) => {
                    self.effects.push(Effect::Log(LogJob::AllowReserve(is_allowed)))
                }
                Action::LimitLog => self.limit_log(),
                Action::Expire { limit } => self.propose_expiry(limit),
                Action::Decline(shortage) => declined = Some(shortage),
                Action::CancelSnapshots => self.cancel_snapshots_for_space(),
                Action::Discard => self.discard_store(),
                Action::Transfer(to) => self.transfer_for_space(to),
                Action::AnnounceDisk { is_low, free_bytes } => self.announce_disk(is_low, free_bytes),
                Action::AnnounceFull => self.announce_full(),
            }
        }
        declined
    }

    /// Handles a new measurement of this node's disk.
    pub(crate) fn handle_space(&mut self, space: Space) {
        self.step_storage(Trigger::Measured(space));
        self.step_storage(Trigger::Review(&self.cluster()));
        self.writes.held.note_space_may_have_returned();
    }

    /// Records another node's report of its disk, in which 0 free bytes mean "not measured".
    pub(crate) fn note_disk(
        &mut self,
        from: NodeId,
        is_low: bool,
        free_bytes: u64,
        report: Option<SpaceReport>,
    ) {
        let is_member = self.directory.get(from).is_some();
        let disk = OtherDisk { is_low, free_bytes: (free_bytes > 0).then_some(free_bytes), report };
        self.step_storage(Trigger::Reported { from, is_member, disk });
        self.step_storage(Trigger::ClusterChanged(&self.cluster()));
        self.writes.held.note_space_may_have_returned();
    }

    /// Tells the rule that the store has applied the log up to `index`.
    pub(crate) fn review_retention(&mut self, index: Index) {
        let hints = &self.hints;
        let retention =
            Retention { wants_compaction: hints.wants_compaction, trim: hints.trim, held: hints.held };
        self.step_storage(Trigger::Applied { index, retention });
    }

    /// Tells the rule the store's new size.
    pub(crate) fn follow_store(&mut self) {
        let (history, pending) = (self.hints.history.clone(), self.hints.pending);
        self.step_storage(Trigger::StoreChanged { applied: self.applied, history, pending });
        self.writes.held.note_space_may_have_returned();
    }

    /// Tells the rule about a change of role or leader. A new leader inherits the entries that are not applied.
    pub(crate) fn restart_storage_account(&mut self) {
        self.step_storage(Trigger::LeaderChanged { held: self.hints.held });
        self.step_storage(Trigger::ClusterChanged(&self.cluster()));
        if !self.raft.is_leader() {
            return;
        }

        let unapplied = self.raft.entries_from(self.applied.next().max(self.raft.first_index()), usize::MAX);
        for entry in unapplied.iter().filter(|entry| entry.kind == EntryKind::Command) {
            self.step_storage(Trigger::Proposed { index: entry.index, write: &Write::of(&entry.data) });
        }
    }

    /// As leader, lets the rule hand the leadership to a member with more space.
    pub(crate) fn maybe_transfer_for_disk_space(&mut self) {
        let stays_leader =
            self.raft.is_leader() && !self.shutdown.has_begun() && !self.raft.is_transferring();
        if stays_leader && self.storage.lacks_space_to_lead() {
            self.step_storage(Trigger::MayTransfer(&self.cluster()));
        }
    }

    /// Returns a member's sizes, if they are known.
    pub(crate) fn space_report_of(&self, id: NodeId) -> Option<SpaceReport> {
        self.storage.report_of(&self.storage_context(), id)
    }

    /// Describes the rest of this node to the rule.
    pub(crate) fn storage_context(&self) -> Context {
        Context {
            now_ms: self.now_ms,
            leader: self.raft.leader(),
            is_leader: self.raft.is_leader(),
            is_damaged: self.repair.is_damaged(),
            is_log_hung: self.health.is_log_hung(self.now_ms, &self.config),
            has_unflushed_entries: self.retention.durable() < self.applied,
            has_unapplied_entries: self.applied < self.raft.commit_index(),
            is_sending_snapshots: !self.snapshots_out.is_empty(),
        }
    }

    /// Describes the members to the rule.
    pub(crate) fn cluster(&self) -> Cluster {
        let members = self.directory.members.iter().map(|member| self.describe_member(NodeId(member.id)));
        Cluster { membership: Arc::clone(self.raft.membership()), members: members.collect() }
    }

    fn describe_member(&self, id: NodeId) -> Member {
        let is_own = id == self.config.id;
        let is_connected = self.connections.is_connected(id);
        let is_heard = self.is_alive(id) || self.integrity.peers().is_reporting(self.now_ms, id);

        let is_intact = self.report_of(id).is_some_and(|report| report.repair_index.is_none());
        let committed = self.integrity.peers().committed_by(self.now_ms, id);
        let is_voter = self.raft.membership().is_voter(id);

        Member {
            id,
            is_running: is_own || (is_heard && is_connected),
            is_behind: self.is_behind(id),
            is_damaged: self.repair_index(id).is_some(),
            is_receiving_snapshot: self.snapshots_out.contains(id),
            matched: self.raft.peer_status(id).filter(|_| !is_own).map(|peer| peer.matched),
            has_newer_copy: !is_own && is_intact && committed.is_some_and(|index| index > self.applied),
            can_lead: !is_own && is_voter && is_connected && self.is_fit(id),
        }
    }

    /// Proposes a compaction, and returns whether the Raft core has accepted it.
    fn propose_compaction(&mut self, operation: Operation) -> bool {
        let Some(index) = self.propose_own(operation) else { return false };
        self.step_storage(Trigger::CompactionProposed(index));
        true
    }

    fn discard_store(&mut self) {
        tracing::warn!(
            node = %self.config.id,
            "deleting the outdated store, because a snapshot does not fit beside it; a quorum of the other voters has its data"
        );
        let applied = self.raft.applied_index();
        let outdated = self.retention.durable().max(applied);
        self.effects.push(Effect::DiscardStore(outdated));

        // The applied entries can no longer be replayed, and the snapshot may need their space too.
        self.retention.note_store_replaced(outdated);
        self.release_log(applied);
    }

    fn cancel_snapshots_for_space(&mut self) {
        for to in Vec::from_iter(self.snapshots_out.peers()) {
            tracing::warn!(node = %self.config.id, %to, "cancelling a snapshot, because writes need the space that it pins");
            self.handle_snapshot_sent(to, None);
            self.effects.push(Effect::DropSnapshot { to });
        }
    }

    fn transfer_for_space(&mut self, to: NodeId) {
        if self.raft.transfer_leadership(Some(to)).is_ok() {
            tracing::info!(node = %self.config.id, %to, "the disk is nearly full: transferring leadership");
        }
    }

    fn announce_disk(&mut self, is_low: bool, free_bytes: u64) {
        if is_low {
            let headroom = self.config.disk_headroom_bytes;
            tracing::warn!(node = %self.config.id, free_bytes, headroom, "the disk is nearly full");
        } else {
            tracing::info!(node = %self.config.id, free_bytes, "the disk has enough free space again");
        }
        self.introduce_to_all();
    }

    fn announce_full(&mut self) {
        self.status_changed = true;
        if !self.raft.is_leader() {
            return;
        }

        match self.storage.full_reason() {
            Some(why) => {
                tracing::warn!(node = %self.config.id, why, "writes that need disk space are rejected")
            }
            None => tracing::info!(node = %self.config.id, "writes that need disk space are accepted again"),
        }
    }
}
