//! Space for a member that catches up.
//!
//! A snapshot is staged beside the store that it replaces. If both do not fit, the member deletes its store
//! first, and is then [repaired](crate::repair) like one with a damaged store. It keeps its log, its term and
//! its vote. The same frees a member whose disk is too full to log the compaction that would shrink its store.
//!
//! The store is deleted only while a quorum of the other voters has intact stores and more committed entries.
//! Otherwise, and if the volume is too small even for the keys, the member reports the missing space.

use crate::Engine;
use crate::event::{Effect, Tickets};
use crate::status::Shortfall;
use balsa_raft::NodeId;
use balsa_raft::quorum::{VoteResult, joint_vote};

/// A member counts as waiting for a snapshot for this long after an offer, in ms. A leader repeats a rejected
/// offer about once a second.
const OFFER_TTL_MS: u64 = 5_000;

/// The state of this node's catch-up.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The time of the last offer of a snapshot that this node needs.
    offered_ms: Option<u64>,
    pub(super) shortfall: Option<Shortfall>,
    pub(super) has_discarded_store: bool,
}

impl<T: Tickets> Engine<T> {
    /// Makes room for a snapshot that this node is about to accept.
    pub(crate) fn prepare_for_snapshot(&mut self) {
        let is_first_offer = !self.awaits_snapshot();
        self.storage.catch_up.offered_ms = Some(self.now_ms);
        if is_first_offer {
            self.review_catch_up();
        }
    }

    /// Records that this node's store is up to date with a snapshot, or repaired.
    pub(crate) fn finish_catch_up(&mut self) {
        self.storage.catch_up = CatchUp::default();
    }

    /// Returns how much space this node's log may take beyond its smallest size: half of what the store
    /// leaves of the disk's capacity, and none while a snapshot needs it.
    pub(crate) fn log_allowance_bytes(&self) -> u64 {
        let is_outdated = self.awaits_snapshot() && !self.repair.is_damaged();
        if is_outdated || self.storage.catch_up.has_discarded_store {
            return 0;
        }
        let leader_bytes = self.leader_space_report().map_or(0, |leader| leader.data_bytes);
        self.disks.own_capacity_bytes().saturating_sub(self.own_data_bytes().max(leader_bytes)) / 2
    }

    /// Returns whether this node's log has been waiting for space for several seconds.
    pub(crate) fn is_log_blocked(&self) -> bool {
        self.disks.may_stall_log() && self.health.is_log_hung(self.now_ms, &self.config)
    }

    /// Returns whether a member reports that its volume cannot hold the keys.
    pub(crate) fn is_too_small(&self, id: NodeId) -> bool {
        self.space_report_of(id)
            .and_then(|report| report.shortfall)
            .is_some_and(|shortfall| shortfall.is_too_small)
    }

    /// As follower, deletes the store if it is in the way, and finds the space that is missing all the same.
    pub(super) fn review_catch_up(&mut self) {
        self.storage.catch_up.shortfall = None;
        let (Some(own), Some(leader)) = (self.own_space_report(), self.leader_space_report()) else { return };

        // The leader's files are an upper bound of its snapshot.
        let blocks_snapshot =
            self.awaits_snapshot() && own.store_bytes + leader.store_bytes > own.capacity_bytes;
        let blocks_log = self.is_log_blocked() && !self.repair.is_damaged();
        let has_copies = self.quorum_has_newer_copies();
        let fits_alone = leader.data_bytes <= own.capacity_bytes;

        if (blocks_snapshot || blocks_log) && own.store_bytes > 0 && fits_alone && has_copies {
            self.discard_store();
        }

        // The volume that the sizing guide recommends, less the log's smallest size.
        let with_headroom = |bytes: u64| bytes.saturating_add(self.config.disk_headroom_bytes);
        let recommended_bytes =
            with_headroom(leader.key_bytes + leader.key_bytes / 4 + self.config.log_segment_bytes);
        let for_both_bytes =
            with_headroom(own.store_bytes + leader.store_bytes + self.config.log_segment_bytes);

        let needs_other_voters = blocks_snapshot && !has_copies;
        let needed_bytes =
            if needs_other_voters { for_both_bytes.max(recommended_bytes) } else { recommended_bytes };
        let missing_bytes = needed_bytes.saturating_sub(self.disks.own_usable_bytes());

        let is_too_small = leader.key_bytes >= own.capacity_bytes;
        let is_tight = blocks_snapshot && own.store_bytes == 0 && missing_bytes > 0;
        let lacks_space = needs_other_voters || is_too_small || is_tight;
        self.storage.catch_up.shortfall = lacks_space.then_some(Shortfall { missing_bytes, is_too_small });
    }

    fn discard_store(&mut self) {
        tracing::warn!(
            node = %self.config.id,
            "deleting the outdated store, because a snapshot does not fit beside it; a quorum of the other voters has its data"
        );
        self.storage.catch_up.has_discarded_store = true;
        self.effects.push(Effect::DiscardStore);

        // The applied entries can no longer be replayed, and the snapshot may need their space too.
        let applied = self.raft.applied_index();
        self.retention.note_store_replaced(self.retention.durable().max(applied));
        self.release_log(applied);
    }

    fn awaits_snapshot(&self) -> bool {
        self.storage.catch_up.offered_ms.is_some_and(|offered_ms| self.now_ms < offered_ms + OFFER_TTL_MS)
    }

    /// Returns whether a quorum of the other voters has everything that this node's store has. Their copies
    /// must be newer, so that two members never rely on each other.
    fn quorum_has_newer_copies(&self) -> bool {
        let has_newer_copy = |id: NodeId| {
            let is_intact = self.report_of(id).is_some_and(|report| report.repair_index.is_none());
            let committed = self.integrity.peers().committed_by(self.now_ms, id);
            Some(id != self.config.id && is_intact && committed.is_some_and(|index| index > self.applied))
        };
        joint_vote(self.raft.membership(), has_newer_copy) == VoteResult::Won
    }
}
