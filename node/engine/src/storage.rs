//! Disk space: nodes report their free space, and the leader decides which writes to accept.
//!
//! A node's disk is *low* if its free space is below the headroom. While a quorum is not low, the leader
//! accepts all writes, but transfers leadership if its own disk is low. If no such quorum exists, or the
//! store has reached its quota, the leader rejects writes that need space (`command::needs_space`) and
//! accepts those that free it. This works because the log accepts entries until half of the headroom is left.
//!
//! The space policy (`space/`) drops history to prevent that condition. This module gives it the
//! measurements, and carries out its decisions.

mod usage;

pub use crate::event::Space;
pub(crate) use usage::{LOG_STEP_BYTES, Storage};

use crate::Engine;
use crate::event::{Effect, Tickets};
use crate::space::{Compaction, Write};
use crate::status::SpaceStatus;
use balsa_raft::NodeId;
use balsa_store::command::{Compact, Operation};
use bytes::Bytes;

impl<T: Tickets> Engine<T> {
    /// Handles a new measurement of this node's disk usage.
    pub(super) fn handle_space(&mut self, space: Space) {
        // The measurement is judged by the state that the disk had before it.
        let was_low = self.storage.is_low(self.config.id);
        let enough_bytes = self.storage.enough_free_bytes();
        let archive_bytes = self.archived.bytes();

        let must_report = self.storage.note_own_disk(self.now_ms, space, archive_bytes);
        let is_low = self.storage.is_low(self.config.id);
        let free_bytes = space.free_bytes;
        if is_low && !was_low {
            let headroom = self.config.disk_headroom_bytes;
            tracing::warn!(node = %self.config.id, free_bytes, headroom, "the disk is nearly full");
        } else if was_low && !is_low {
            tracing::info!(node = %self.config.id, free_bytes, "the disk has enough free space again");
        }
        if must_report {
            self.introduce_to_all();
        }
        if is_low {
            self.shrink_log(free_bytes);
        }

        // The policy comes first, because a store at its quota is not full while the policy can make room.
        let measurement =
            self.storage.measurement(space, enough_bytes, archive_bytes, self.raft.membership());
        self.space_policy.measure(self.now_ms, measurement);
        self.update_storage_full();
        self.follow_space_policy();
    }

    /// Records another node's report of its disk space.
    pub(super) fn note_disk(&mut self, from: NodeId, is_low: bool, free_bytes: u64) {
        let is_member = self.directory.get(from).is_some();
        if self.storage.note_other_disk(from, is_member, is_low, free_bytes) {
            self.update_storage_full();
        }
    }

    /// Recomputes whether writes that need space must be rejected, after a change in membership or disk
    /// usage.
    pub(super) fn update_storage_full(&mut self) {
        let can_make_room = self.space_policy.can_make_room(self.now_ms);
        if !self.storage.update_full(self.raft.membership(), can_make_room) {
            return;
        }

        let reason = self.storage.full_reason();
        self.status_changed = true;
        self.space_policy.note_full(self.now_ms, reason.is_some());

        // Every node follows the state for its status, but only the leader rejects writes.
        if !self.raft.is_leader() {
            return;
        }
        if let Some(why) = reason {
            tracing::warn!(node = %self.config.id, why, "writes that need disk space are rejected");
        } else {
            tracing::info!(node = %self.config.id, "writes that need disk space are accepted again");
        }
    }

    /// Flushes the store if the space policy asks for it. As leader, also proposes the policy's compaction.
    pub(super) fn follow_space_policy(&mut self) {
        if self.space_policy.take_flush() {
            self.effects.push(Effect::Flush);
        }
        if self.storage.is_compacting() || !self.raft.is_leader() {
            return;
        }

        let Some(compaction) = self.space_policy.compaction(self.now_ms, &self.hints) else { return };
        let operation = match compaction {
            Compaction::Expired(revision) | Compaction::ForSpace(revision) => {
                Operation::Compact(Compact::at(revision))
            }
            Compaction::OverBudget(trim) => Operation::CompactKept(trim),
        };
        let Some(index) = self.propose_own(operation) else { return };
        self.storage.note_compaction(index);

        if let Compaction::ForSpace(revision) = compaction {
            self.space_policy.note_dropped(self.now_ms);
            tracing::warn!(
                node = %self.config.id, revision, store_bytes = self.storage.store_bytes().unwrap_or(0),
                "compacting the history, because writes need its space"
            );
        }
    }

    /// As leader, reports a command to the space policy, and returns whether the command must wait.
    pub(super) fn is_throttled_for_space(&mut self, command: &Bytes) -> bool {
        let Some(write) = Write::of(command) else { return false };
        let is_admitted = self.space_policy.admits(self.now_ms, &write);

        // An accepted write consults the policy once it is applied.
        if !is_admitted || self.storage.full_reason().is_some() {
            self.follow_space_policy();
        }
        !is_admitted
    }

    /// Returns the use of the store's capacity, once the disk has been measured.
    pub(super) fn space_status(&self) -> Option<SpaceStatus> {
        let store_bytes = self.storage.store_bytes()?;
        Some(SpaceStatus {
            capacity_bytes: self.storage.capacity_bytes(),
            returning_bytes: store_bytes - self.space_policy.used_bytes(self.now_ms),
            history: self.hints.history.clone(),
            can_make_room: self.space_policy.can_make_room(self.now_ms),
            throttled: self.space_policy.throttled().map(str::to_owned).collect(),
        })
    }

    /// If this node is the leader and is low on disk space, transfers leadership to the most up-to-date voter
    /// that has enough space.
    pub(super) fn maybe_transfer_for_disk_space(&mut self) {
        // While the storage is full, another leader would reject the same writes.
        let stays_leader =
            self.raft.is_leader() && !self.shutdown.has_begun() && !self.raft.is_transferring();
        if !stays_leader || !self.storage.is_low(self.config.id) || self.storage.full_reason().is_some() {
            return;
        }

        let can_lead = |id: NodeId| {
            self.raft.membership().is_voter(id)
                && self.connections.is_connected(id)
                && self.is_alive(id)
                && !self.storage.is_low(id)
                && self.repair_index(id).is_none()
        };
        let candidates = self.other_members().into_iter().filter(|id| can_lead(*id));
        let best = candidates.max_by_key(|id| self.raft.peer_status(*id).map(|peer| peer.matched));
        let Some(to) = best else { return };

        if self.raft.transfer_leadership(Some(to)).is_ok() {
            tracing::info!(node = %self.config.id, %to, "the disk is nearly full: transferring leadership");
        }
    }
}
