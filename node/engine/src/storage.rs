//! Disk space: nodes report their free space, and the leader decides which writes to accept.
//!
//! A node's disk is *low* if its free space is below the headroom. While a quorum is not low, the leader
//! accepts all writes, but transfers leadership if its own disk is low. If no such quorum exists, or the
//! store has reached its quota, the leader rejects writes that need space ([`command::needs_space`]) and
//! accepts those that free it. This works because the log accepts entries until half of the headroom is left.
//!
//! The [space policy](crate::space) drops history to prevent that condition. This module gives it the
//! measurements, and carries out its decisions.

use super::Engine;
use super::event::{Effect, Tickets};
use super::space::{Compaction, Measurement, Write};
use super::status::SpaceStatus;
use balsa_raft::NodeId;
use balsa_raft::quorum::{VoteResult, joint_vote};
use balsa_store::command::{self, Compact, Operation};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

pub use super::event::Space;

/// The limit on how many other nodes' free disk space reports this node remembers. Beyond this limit, only
/// reports from cluster members are added.
const NON_MEMBERS_MAX: usize = 64;
/// The free space beyond the headroom below which a disk is scarce.
const SCARCE_BYTES: u64 = 512 << 20;
/// The step by which the log's files usually grow: one segment of the default size.
const LOG_STEP_BYTES: u64 = 16 << 20;

/// The factor by which the log's files may exceed the log's size limits. Every sync uses a whole disk block,
/// however small its entries are.
const LOG_FILES_TO_ENTRIES: u64 = 8;

/// The interval at which a node reports its free disk space, in ms.
const REPORT_INTERVAL_MS: u64 = 10_000;

/// This node's view of disk usage across the cluster.
#[derive(Debug, Default)]
pub(super) struct Storage {
    store_bytes: u64,
    log_bytes: u64,
    /// The free space on this node's disk, or `None` if it has not been measured yet.
    own_free_bytes: Option<u64>,
    /// The part of the disk that was free or used by the store, at the last two measurements.
    disk_bytes: [u64; 2],
    /// The free disk space that other nodes reported. Covers the members and at most [`NON_MEMBERS_MAX`]
    /// non-members.
    free_bytes: BTreeMap<NodeId, u64>,
    /// For the same nodes, that space plus the size of this node's store at the time. Writes do not change
    /// the sum.
    reported_disk_bytes: BTreeMap<NodeId, u64>,
    reported_ms: u64,
    /// Whether this node's disk is low on space.
    is_low: bool,
    /// The other nodes that reported being low on disk space. Covers members and at most [`NON_MEMBERS_MAX`]
    /// non-members.
    low: BTreeSet<NodeId>,
    /// The reason for rejecting writes that need disk space, if there is one.
    full: Option<String>,
}

impl Storage {
    /// Returns the size at which the store would leave `free_bytes` on the disk. A single low measurement
    /// does not count, because merged files leave the store a moment before they leave the disk.
    fn disk_capacity(&self, free_bytes: u64) -> u64 {
        self.disk_bytes[0].max(self.disk_bytes[1]).saturating_sub(free_bytes)
    }

    /// Forgets the disk space reports of all nodes except those in the given set, `others`.
    pub(super) fn keep(&mut self, others: &BTreeSet<NodeId>) {
        self.low.retain(|id| others.contains(id));
        self.free_bytes.retain(|id, _| others.contains(id));
        self.reported_disk_bytes.retain(|id, _| others.contains(id));
    }
}

impl<T: Tickets> Engine<T> {
    /// Handles a new measurement of this node's disk usage.
    pub(super) fn handle_space(&mut self, space: Space) {
        let headroom = self.config.disk_headroom_bytes;
        // Hysteresis: a disk that is low on space needs extra free space to count as recovered, so that its
        // state does not flap with each log segment.
        let enough = if self.storage.is_low { headroom.saturating_add(headroom / 8) } else { headroom };
        let is_low = space.free_bytes < enough || space.is_store_full;
        self.storage.store_bytes = space.store_bytes;
        self.storage.log_bytes = space.log_bytes;
        self.storage.own_free_bytes = Some(space.free_bytes);
        let disk_bytes = space.free_bytes.saturating_add(space.store_bytes + self.archived.bytes());
        self.storage.disk_bytes = [disk_bytes, self.storage.disk_bytes[0]];

        let is_due = self.now_ms >= self.storage.reported_ms + REPORT_INTERVAL_MS;
        let has_changed = is_low != self.storage.is_low;
        if has_changed {
            self.storage.is_low = is_low;
            let free_bytes = space.free_bytes;
            match is_low {
                true => {
                    tracing::warn!(node = %self.config.id, free_bytes, headroom, "the disk is nearly full")
                }
                false => {
                    tracing::info!(node = %self.config.id, free_bytes, "the disk has enough free space again")
                }
            }
        }
        if is_due || has_changed {
            self.storage.reported_ms = self.now_ms;
            self.introduce_to_all();
        }

        let limit_bytes = self.limit_bytes(space, enough);
        let measurement = Measurement {
            store_bytes: space.store_bytes,
            limit_bytes,
            log_step_bytes: if limit_bytes == self.quota_bytes() { 0 } else { LOG_STEP_BYTES },
            is_any_disk_scarce: self.is_any_disk_scarce(),
        };
        self.space_policy.measure(self.now_ms, measurement);
        self.update_storage_full();
        self.follow_space_policy();
    }

    /// Flushes the store if the space policy asks for it. As leader, also proposes the policy's compaction.
    pub(super) fn follow_space_policy(&mut self) {
        if self.space_policy.take_flush() {
            self.effects.push(Effect::Flush);
        }
        if self.compacting.is_some() || !self.raft.is_leader() {
            return;
        }

        let Some(compaction) = self.space_policy.compaction(self.now_ms, self.leader_hints()) else { return };
        self.compacting = self.propose_own(match compaction {
            Compaction::Expired(revision) | Compaction::ForSpace(revision) => {
                Operation::Compact(Compact::at(revision))
            }
            Compaction::OverBudget(trim) => Operation::CompactKept(trim),
        });

        if let Compaction::ForSpace(revision) = compaction
            && self.compacting.is_some()
        {
            self.space_policy.note_dropped(self.now_ms);
            tracing::warn!(
                node = %self.config.id, revision, store_bytes = self.storage.store_bytes,
                "compacting the history, because writes need its space"
            );
        }
    }

    /// As leader, reports a command to the space policy, and returns whether the command must wait.
    pub(super) fn is_throttled_for_space(&mut self, command: &Bytes) -> bool {
        let Some(write) = Write::of(command) else { return false };
        let is_admitted = self.space_policy.admits(self.now_ms, &write);
        // An accepted write consults the policy once it is applied.
        if !is_admitted || self.storage.full.is_some() {
            self.follow_space_policy();
        }
        !is_admitted
    }

    /// Returns the use of the store's capacity, once the disk has been measured.
    pub(super) fn space_status(&self) -> Option<SpaceStatus> {
        let store_bytes = self.store_bytes()?;
        let by_disk = self.storage.disk_capacity(self.config.disk_headroom_bytes);
        Some(SpaceStatus {
            capacity_bytes: self.quota_bytes().map_or(by_disk, |quota| quota.min(by_disk)),
            returning_bytes: store_bytes - self.space_policy.used_bytes(self.now_ms),
            history: self.leader_hints().history.clone(),
            can_make_room: self.space_policy.can_make_room(self.now_ms),
            throttled: self.space_policy.throttled().map(str::to_owned).collect(),
        })
    }

    /// Returns the size that the space policy keeps the store below, so that the disk has `enough_bytes`
    /// free.
    fn limit_bytes(&self, space: Space, enough_bytes: u64) -> Option<u64> {
        // The history is not to blame if the store is small, and need not go if another member can lead.
        let headroom = self.config.disk_headroom_bytes;
        let is_small = space.store_bytes < headroom / 8;
        let has_spare_disk = self.storage.full.is_none()
            && self.storage.free_bytes.values().any(|free| *free / 2 > headroom.max(space.free_bytes));
        if is_small || has_spare_disk {
            return self.quota_bytes().filter(|_| self.storage.full.is_none() || self.meets_quota());
        }

        // Light writers may exceed a quota for a while, but not a disk, so a margin is left for them.
        let capacity = match self.smaller_disks_of_quorum() {
            Some(disk_bytes) => disk_bytes.saturating_sub(headroom.saturating_add(headroom / 8)),
            None => self.storage.disk_capacity(enough_bytes),
        };
        let by_disk = capacity - (capacity / 10).min(SCARCE_BYTES);
        Some(self.quota_bytes().map_or(by_disk, |quota| quota.min(by_disk)))
    }

    /// Returns the largest disk size that a quorum has, if that is less than half of this node's. Smaller
    /// differences are within the error of the other members' reports.
    fn smaller_disks_of_quorum(&self) -> Option<u64> {
        let own_bytes = self.storage.disk_capacity(0);
        let reported = &self.storage.reported_disk_bytes;
        let has_quorum = |bytes: &u64| {
            let is_large_enough = |id| Some(reported.get(&id).is_none_or(|disk_bytes| disk_bytes >= bytes));
            joint_vote(self.raft.membership(), is_large_enough) == VoteResult::Won
        };
        let largest = reported.values().copied().chain([own_bytes]).filter(has_quorum).max()?;
        (largest < own_bytes / 2).then_some(largest)
    }

    /// Returns the space beyond the headroom on this node's disk. The archive is temporary, so it counts as
    /// free.
    fn usable_bytes(&self) -> Option<u64> {
        let free_bytes = self.storage.own_free_bytes?.saturating_add(self.archived.bytes());
        Some(free_bytes.saturating_sub(self.config.disk_headroom_bytes))
    }

    fn is_any_disk_scarce(&self) -> bool {
        let headroom = self.config.disk_headroom_bytes;
        let others = self.storage.free_bytes.values().map(|free| free.saturating_sub(headroom));
        others.chain(self.usable_bytes()).any(|usable| usable < SCARCE_BYTES)
    }

    /// Returns the log size that counts against its limits, in bytes: the larger of its entries' size in
    /// memory and its scaled-down size on disk.
    pub(super) fn log_bytes(&self) -> usize {
        let files = self.storage.log_bytes / LOG_FILES_TO_ENTRIES;
        self.raft.log_bytes().max(usize::try_from(files).unwrap_or(usize::MAX))
    }

    fn quota_bytes(&self) -> Option<u64> {
        Some(self.config.quota_bytes).filter(|quota| *quota > 0)
    }

    fn meets_quota(&self) -> bool {
        self.quota_bytes().is_some_and(|quota| self.storage.store_bytes >= quota)
    }

    /// Records another node's report of its disk space.
    pub(super) fn note_disk(&mut self, of: NodeId, is_low: bool, free_bytes: u64) {
        let Storage { low, free_bytes: all_free, reported_disk_bytes, store_bytes, .. } = &mut self.storage;
        let is_member = self.directory.get(of).is_some();
        if free_bytes > 0 && (is_member || all_free.len() < NON_MEMBERS_MAX) {
            all_free.insert(of, free_bytes);
            reported_disk_bytes.insert(of, free_bytes.saturating_add(*store_bytes));
        }
        let has_place = is_member || low.len() < NON_MEMBERS_MAX;
        let changed = if is_low && has_place { low.insert(of) } else { low.remove(&of) };
        if changed {
            self.update_storage_full();
        }
    }

    /// Recomputes whether writes that need space must be rejected, after a change in membership or disk
    /// usage.
    pub(super) fn update_storage_full(&mut self) {
        let membership = self.raft.membership();
        let has_room = |id| Some(!self.is_low_on_disk(id));
        let (quota, store) = (self.config.quota_bytes, self.storage.store_bytes);
        let full = if self.meets_quota() && !self.space_policy.can_make_room(self.now_ms) {
            Some(format!(
                "the store uses {store} bytes, the quota is {quota}: raise quota_bytes, or delete keys and compact the history"
            ))
        } else if joint_vote(membership, has_room) == VoteResult::Lost {
            let low: Vec<String> = membership
                .all_voters()
                .filter(|id| self.is_low_on_disk(*id))
                .map(|id| id.to_string())
                .collect();
            Some(format!(
                "the disks of {} are nearly full: free space on them, or delete keys",
                low.join(", ")
            ))
        } else {
            None
        };
        if full.is_some() != self.storage.full.is_some() {
            self.status_changed = true;
            self.space_policy.note_full(self.now_ms, full.is_some());
            if self.raft.is_leader() {
                match &full {
                    Some(why) => {
                        tracing::warn!(node = %self.config.id, why, "writes that need disk space are rejected")
                    }
                    None => {
                        tracing::info!(node = %self.config.id, "writes that need disk space are accepted again")
                    }
                }
            }
        }
        self.storage.full = full;
    }

    /// Returns whether a node's disk is known to be low on space.
    pub(super) fn is_low_on_disk(&self, id: NodeId) -> bool {
        if id == self.config.id { self.storage.is_low } else { self.storage.low.contains(&id) }
    }

    /// Returns the last known free space on a node's disk, in bytes.
    pub(super) fn free_bytes(&self, id: NodeId) -> Option<u64> {
        if id == self.config.id {
            self.storage.own_free_bytes
        } else {
            self.storage.free_bytes.get(&id).copied()
        }
    }

    /// Returns the size of the store on disk, once it has been measured.
    pub(super) fn store_bytes(&self) -> Option<u64> {
        self.storage.own_free_bytes.map(|_| self.storage.store_bytes)
    }

    /// Returns the reason why this node, as leader, would reject writes that need disk space.
    pub(super) fn storage_full(&self) -> Option<&str> {
        self.storage.full.as_deref()
    }

    /// As leader, returns the reason for rejecting a command if it needs disk space that the cluster lacks.
    pub(super) fn storage_full_reason(&self, command: &[u8]) -> Option<String> {
        let full = self.storage.full.as_ref().filter(|_| command::needs_space(command))?;
        Some(format!("{full}. Deletes still work, unless they return the previous values"))
    }

    /// If this node is the leader and is low on disk space, transfers leadership to the most up-to-date voter
    /// that has enough space.
    pub(super) fn maybe_transfer_for_disk_space(&mut self) {
        let leads = self.raft.is_leader() && self.stopping.is_none() && !self.raft.is_transferring();
        if !leads || !self.storage.is_low || self.storage.full.is_some() {
            return;
        }
        let others = self.other_members().into_iter();
        let fit = others.filter(|id| {
            self.raft.membership().is_voter(*id) && self.connected.contains(id) && self.is_alive(*id)
        });
        let with_space = fit.filter(|id| !self.is_low_on_disk(*id) && self.repair_index(*id).is_none());
        let next = with_space.max_by_key(|id| self.raft.peer_status(*id).map(|peer| peer.matched));
        if next.is_some() && self.raft.transfer_leadership(next).is_ok() {
            tracing::info!(
                node = %self.config.id, to = next.map(tracing::field::display),
                "the disk is nearly full: transferring leadership"
            );
        }
    }
}
