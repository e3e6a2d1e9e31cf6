//! The use of disk space across the cluster, and the limits that follow from it.

use crate::event::Space;
use crate::space::Measurement;
use balsa_raft::membership::Membership;
use balsa_raft::quorum::{VoteResult, joint_vote};
use balsa_raft::{Index, NodeId};
use balsa_store::command;
use std::collections::{BTreeMap, BTreeSet};

/// The limit on how many other nodes' free disk space reports this node remembers. Beyond this limit, only
/// reports from cluster members are added.
const NON_MEMBERS_MAX: usize = 64;
/// The free space beyond the headroom below which a disk is scarce.
const SCARCE_BYTES: u64 = 512 << 20;
/// The step by which the log's files usually grow: one segment of the default size.
pub(crate) const LOG_STEP_BYTES: u64 = 16 << 20;
/// The interval at which a node reports its free disk space, in ms.
const REPORT_INTERVAL_MS: u64 = 10_000;

/// This node's view of disk usage across the cluster.
#[derive(Debug)]
pub(crate) struct Storage {
    own_id: NodeId,
    headroom_bytes: u64,
    quota_bytes: Option<u64>,
    own: OwnDisk,
    others: OtherDisks,
    /// The reason for rejecting writes that need disk space, if there is one.
    full_reason: Option<String>,
    /// The log index of the pending proposal to compact the store's history. At most one is pending.
    compacting: Option<Index>,
}

/// The latest measurements of this node's disk.
#[derive(Debug, Default)]
struct OwnDisk {
    store_bytes: u64,
    log_bytes: u64,
    /// The free space, or `None` if it has not been measured yet.
    free_bytes: Option<u64>,
    /// The part of the disk that was free or used by the store, at the last two measurements.
    disk_bytes: [u64; 2],
    is_low: bool,
    reported_ms: u64,
}

/// The other nodes' reports of their disks. Each collection covers the members and at most
/// [`NON_MEMBERS_MAX`] non-members.
#[derive(Debug, Default)]
struct OtherDisks {
    free_bytes: BTreeMap<NodeId, u64>,
    /// The free space plus the size of this node's store at the time. Writes do not change the sum.
    disk_bytes: BTreeMap<NodeId, u64>,
    low: BTreeSet<NodeId>,
}

impl Storage {
    /// Creates the state before any measurement. A quota of 0 means that there is none.
    pub(crate) fn new(own_id: NodeId, headroom_bytes: u64, quota_bytes: u64) -> Storage {
        Storage {
            own_id,
            headroom_bytes,
            quota_bytes: (quota_bytes > 0).then_some(quota_bytes),
            own: OwnDisk::default(),
            others: OtherDisks::default(),
            full_reason: None,
            compacting: None,
        }
    }

    /// Returns whether a node's disk is known to be low on space.
    pub(crate) fn is_low(&self, id: NodeId) -> bool {
        if id == self.own_id { self.own.is_low } else { self.others.low.contains(&id) }
    }

    /// Returns the last known free space on a node's disk.
    pub(crate) fn free_bytes(&self, id: NodeId) -> Option<u64> {
        if id == self.own_id { self.own.free_bytes } else { self.others.free_bytes.get(&id).copied() }
    }

    /// Returns the size of the store on disk, once it has been measured.
    pub(crate) fn store_bytes(&self) -> Option<u64> {
        self.own.free_bytes.map(|_| self.own.store_bytes)
    }

    /// Returns the size of the log's entries on disk.
    pub(crate) fn log_file_bytes(&self) -> u64 {
        self.own.log_bytes
    }

    /// Returns the reason why this node, as leader, would reject writes that need disk space.
    pub(crate) fn full_reason(&self) -> Option<&str> {
        self.full_reason.as_deref()
    }

    /// As leader, returns the reason for rejecting a command if it needs disk space that the cluster lacks.
    pub(crate) fn reason_to_reject(&self, command: &[u8]) -> Option<String> {
        let full = self.full_reason.as_ref().filter(|_| command::needs_space(command))?;
        Some(format!(
            "{full}. Until the disks are full, deletes still work, unless they return the previous values"
        ))
    }

    /// Returns the size at which the store reaches its quota, or its disk is nearly full.
    pub(super) fn capacity_bytes(&self) -> u64 {
        self.within_quota(self.disk_capacity(self.headroom_bytes))
    }

    /// Returns the free space that this node's disk needs at its next measurement in order not to be low.
    pub(super) fn enough_free_bytes(&self) -> u64 {
        if self.own.is_low { self.recovered_free_bytes() } else { self.headroom_bytes }
    }

    /// Records a measurement of this node's disk, and returns whether to report it to the peers now. The
    /// archive is temporary, so its `archive_bytes` count as free.
    pub(super) fn note_own_disk(&mut self, now_ms: u64, space: Space, archive_bytes: u64) -> bool {
        let is_low = space.free_bytes < self.enough_free_bytes() || space.is_store_full;
        let must_report = is_low != self.own.is_low || now_ms >= self.own.reported_ms + REPORT_INTERVAL_MS;
        let disk_bytes = space.free_bytes.saturating_add(space.store_bytes + archive_bytes);

        self.own = OwnDisk {
            store_bytes: space.store_bytes,
            log_bytes: space.log_bytes,
            free_bytes: Some(space.free_bytes),
            disk_bytes: [disk_bytes, self.own.disk_bytes[0]],
            is_low,
            reported_ms: if must_report { now_ms } else { self.own.reported_ms },
        };
        must_report
    }

    /// Records another node's report, in which 0 free bytes mean "not measured". Returns whether its disk has
    /// become low or has recovered.
    pub(super) fn note_other_disk(
        &mut self,
        id: NodeId,
        is_member: bool,
        is_low: bool,
        free_bytes: u64,
    ) -> bool {
        let others = &mut self.others;
        if free_bytes > 0 && (is_member || others.free_bytes.len() < NON_MEMBERS_MAX) {
            others.free_bytes.insert(id, free_bytes);
            others.disk_bytes.insert(id, free_bytes.saturating_add(self.own.store_bytes));
        }

        let may_remember = is_member || others.low.len() < NON_MEMBERS_MAX;
        if is_low && may_remember { others.low.insert(id) } else { others.low.remove(&id) }
    }

    /// Forgets the disk space reports of all nodes that are not in the set `known`.
    pub(crate) fn keep(&mut self, known: &BTreeSet<NodeId>) {
        self.others.low.retain(|id| known.contains(id));
        self.others.free_bytes.retain(|id, _| known.contains(id));
        self.others.disk_bytes.retain(|id, _| known.contains(id));
    }

    /// Recomputes whether writes that need space must be rejected, and returns whether that has changed.
    /// `can_make_room` says whether the space policy has history to drop.
    pub(super) fn update_full(&mut self, membership: &Membership, can_make_room: bool) -> bool {
        let was_full = self.full_reason.is_some();
        self.full_reason = self.find_full_reason(membership, can_make_room);
        self.full_reason.is_some() != was_full
    }

    /// Returns the space policy's input for the measurement `space`, after which the disk should have
    /// `enough_bytes` free.
    pub(super) fn measurement(
        &self,
        space: Space,
        enough_bytes: u64,
        archive_bytes: u64,
        membership: &Membership,
    ) -> Measurement {
        let limit_bytes = self.limit_bytes(space, enough_bytes, membership);

        let own_free_bytes = space.free_bytes.saturating_add(archive_bytes);
        let is_scarce = |free_bytes: u64| free_bytes.saturating_sub(self.headroom_bytes) < SCARCE_BYTES;
        let is_any_disk_scarce =
            is_scarce(own_free_bytes) || self.others.free_bytes.values().copied().any(is_scarce);

        Measurement {
            store_bytes: space.store_bytes,
            limit_bytes,
            log_step_bytes: if limit_bytes == self.quota_bytes { 0 } else { LOG_STEP_BYTES },
            is_any_disk_scarce,
        }
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.compacting.is_some()
    }

    /// Records that a compaction of the store's history was proposed at `index`.
    pub(super) fn note_compaction(&mut self, index: Index) {
        self.compacting = Some(index);
    }

    /// Ends the pending compaction once the store has applied its index.
    pub(crate) fn note_applied(&mut self, applied: Index) {
        self.compacting.take_if(|proposed| *proposed <= applied);
    }

    /// Ends the pending compaction after a change of term or leader, which may have discarded the proposal.
    pub(crate) fn forget_compaction(&mut self) {
        self.compacting = None;
    }

    fn find_full_reason(&self, membership: &Membership, can_make_room: bool) -> Option<String> {
        if let Some(quota) = self.reached_quota()
            && !can_make_room
        {
            let store = self.own.store_bytes;
            return Some(format!(
                "the store uses {store} bytes, the quota is {quota}: raise quota_bytes, or delete keys and compact the history"
            ));
        }

        // Writes can commit as long as some quorum has space for them.
        if joint_vote(membership, |id| Some(!self.is_low(id))) != VoteResult::Lost {
            return None;
        }
        let low: Vec<String> =
            membership.all_voters().filter(|id| self.is_low(*id)).map(|id| id.to_string()).collect();
        Some(format!(
            "the disks of {} are nearly full: free space on them, or delete keys and compact the history",
            low.join(", ")
        ))
    }

    /// Returns the size that the space policy keeps the store below, so that the disk has `enough_bytes`
    /// free.
    fn limit_bytes(&self, space: Space, enough_bytes: u64, membership: &Membership) -> Option<u64> {
        // The history is not to blame if the store is small, and need not go if another member can lead.
        let is_full = self.full_reason.is_some();
        let is_small = space.store_bytes < self.headroom_bytes / 8;
        let is_spare = |free_bytes: &u64| *free_bytes / 2 > self.headroom_bytes.max(space.free_bytes);
        let has_spare_disk = !is_full && self.others.free_bytes.values().any(is_spare);
        if is_small || has_spare_disk {
            return if is_full { self.reached_quota() } else { self.quota_bytes };
        }

        // Light writers may exceed a quota for a while, but not a disk, so a margin is left for them.
        let capacity = match self.smaller_disks_of_quorum(membership) {
            Some(disk_bytes) => disk_bytes.saturating_sub(self.recovered_free_bytes()),
            None => self.disk_capacity(enough_bytes),
        };
        let margin = (capacity / 10).min(SCARCE_BYTES);
        Some(self.within_quota(capacity - margin))
    }

    /// Returns the largest disk size that a quorum has, if that is less than half of this node's. Smaller
    /// differences are within the error of the other members' reports.
    fn smaller_disks_of_quorum(&self, membership: &Membership) -> Option<u64> {
        let own_bytes = self.disk_capacity(0);
        let reported = &self.others.disk_bytes;
        let has_quorum = |bytes: &u64| {
            let is_large_enough = |id| Some(reported.get(&id).is_none_or(|disk_bytes| disk_bytes >= bytes));
            joint_vote(membership, is_large_enough) == VoteResult::Won
        };

        let largest = reported.values().copied().chain([own_bytes]).filter(has_quorum).max()?;
        (largest < own_bytes / 2).then_some(largest)
    }

    /// Returns the size at which the store would leave `free_bytes` on the disk. A single low measurement
    /// does not count, because merged files leave the store a moment before they leave the disk.
    fn disk_capacity(&self, free_bytes: u64) -> u64 {
        self.own.disk_bytes[0].max(self.own.disk_bytes[1]).saturating_sub(free_bytes)
    }

    /// Returns the free space at which a low disk counts as recovered. It exceeds the headroom (hysteresis),
    /// so that the disk's state does not flap with each log segment.
    fn recovered_free_bytes(&self) -> u64 {
        self.headroom_bytes.saturating_add(self.headroom_bytes / 8)
    }

    fn within_quota(&self, bytes: u64) -> u64 {
        self.quota_bytes.map_or(bytes, |quota| quota.min(bytes))
    }

    /// Returns the quota if the store has reached it.
    fn reached_quota(&self) -> Option<u64> {
        self.quota_bytes.filter(|quota| self.own.store_bytes >= *quota)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    fn three_voters() -> Membership {
        Membership::of_voters([ME, NodeId(2), NodeId(3)])
    }

    #[test]
    fn a_low_disk_needs_extra_space_to_recover_and_each_change_is_reported() {
        let mut storage = Storage::new(ME, 800, 0);
        for (free_bytes, is_low, is_reported) in
            [(800, false, false), (799, true, true), (899, true, false), (900, false, true)]
        {
            assert_eq!(storage.note_own_disk(0, Space { free_bytes, ..Space::default() }, 0), is_reported);
            assert_eq!(storage.is_low(ME), is_low, "{free_bytes}");
        }
    }

    #[test]
    fn the_storage_is_full_once_no_quorum_has_space() {
        let mut storage = Storage::new(ME, 800, 0);
        for (id, is_full) in [(2, false), (3, true)] {
            assert!(storage.note_other_disk(NodeId(id), true, true, 1));
            assert_eq!(storage.update_full(&three_voters(), true), is_full);
            assert_eq!(storage.full_reason().is_some(), is_full);
        }
    }

    #[test]
    fn a_store_at_its_quota_is_full_only_without_history_to_drop() {
        let mut storage = Storage::new(ME, 0, 1_000);
        storage.note_own_disk(0, Space { store_bytes: 1_000, ..Space::default() }, 0);
        assert!(!storage.update_full(&three_voters(), true));
        assert!(storage.update_full(&three_voters(), false));
    }
}
