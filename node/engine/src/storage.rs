//! Disk space policy: nodes report their free space, and the leader decides which writes to accept.
//!
//! A node's disk is *low* if its free space is below the headroom. While a quorum is not low, the leader accepts all
//! writes, but transfers leadership if its own disk is low. If no such quorum exists, or the store has reached its
//! quota, the leader rejects writes that need space ([`command::needs_space`]) and accepts those that free it. This
//! works because the log accepts entries until half of the headroom is left.
//!
//! The condition clears when keys are deleted. If MVCC history is using the space, the leader compacts it automatically:
//! early (see `reclaim`) if values are being overwritten, and otherwise once the store has been full for a while.

use super::Engine;
use super::event::Tickets;
use super::reclaim::Capacity;
use balsa_raft::NodeId;
use balsa_raft::quorum::{VoteResult, joint_vote};
use balsa_store::command::{self, Operation};
use std::collections::{BTreeMap, BTreeSet};

pub use super::event::Space;

/// The limit on how many other nodes' free disk space reports this node remembers. Beyond this limit, only reports from
/// cluster members are added.
const NON_MEMBERS_MAX: usize = 64;
/// The free space beyond the headroom below which history is not kept for its minimum age.
const SCARCE_BYTES: u64 = 512 << 20;

/// The factor by which the log's files may exceed the log's size limits. Every sync uses a whole disk block, however
/// small its entries are.
const LOG_FILES_TO_ENTRIES: u64 = 8;

/// How long operators and clients have to free disk space before the leader compacts history, in ms.
const EMERGENCY_COMPACTION_DELAY_MS: u64 = 10_000;
/// The interval at which a node reports its free disk space, in ms.
const REPORT_INTERVAL_MS: u64 = 10_000;
/// How long the leader waits for a compaction to free disk space before it compacts more MVCC history, in ms.
const EMERGENCY_COMPACTION_INTERVAL_MS: u64 = 60_000;

/// This node's view of disk usage across the cluster.
#[derive(Debug, Default)]
pub(super) struct Storage {
    store_bytes: u64,
    log_bytes: u64,
    /// The free space on this node's disk, or `None` if it has not been measured yet.
    own_free_bytes: Option<u64>,
    /// The free disk space that other nodes reported. Covers the members and at most [`NON_MEMBERS_MAX`] non-members.
    free_bytes: BTreeMap<NodeId, u64>,
    reported_ms: u64,
    /// Whether this node's disk is low on space.
    is_low: bool,
    /// The other nodes that reported being low on disk space. Covers members and at most [`NON_MEMBERS_MAX`]
    /// non-members.
    low: BTreeSet<NodeId>,
    /// The reason for rejecting writes that need disk space, if there is one.
    full: Option<String>,
    /// The time at which the leader will compact the MVCC history to free disk space, if the storage is still full
    /// then.
    compaction_due_ms: u64,
}

impl Storage {
    /// Forgets the disk space reports of all nodes except those in the given set, `others`.
    pub(super) fn keep(&mut self, others: &BTreeSet<NodeId>) {
        self.low.retain(|id| others.contains(id));
        self.free_bytes.retain(|id, _| others.contains(id));
    }
}

impl<T: Tickets> Engine<T> {
    /// Handles a new measurement of this node's disk usage.
    pub(super) fn handle_space(&mut self, space: Space) {
        let headroom = self.config.disk_headroom_bytes;
        // Hysteresis: a disk that is low on space needs extra free space to count as recovered, so that its state does
        // not flap with each log segment.
        let enough = if self.storage.is_low { headroom.saturating_add(headroom / 8) } else { headroom };
        let is_low = space.free_bytes < enough || space.is_store_full;
        self.storage.store_bytes = space.store_bytes;
        self.storage.log_bytes = space.log_bytes;
        self.storage.own_free_bytes = Some(space.free_bytes);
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
        self.note_capacity(self.capacity(space));
        self.update_storage_full();
        self.maybe_trim_history();
        self.maybe_compact_for_space();
    }

    /// Returns the lower of the capacities that the quota and the disk give. It is 0 if neither limits the store.
    fn capacity(&self, space: Space) -> Capacity {
        let (headroom, quota) = (self.config.disk_headroom_bytes, self.config.quota_bytes);
        let usable = space.free_bytes.saturating_add(self.archived.bytes()).saturating_sub(headroom);
        // The history is not to blame if the store is small, and need not go if another member can lead.
        let has_spare_disk =
            self.storage.free_bytes.values().any(|free| *free / 2 > headroom.max(space.free_bytes));
        let by_disk = (space.store_bytes >= headroom / 8 && !has_spare_disk)
            .then(|| space.store_bytes.saturating_add(usable));
        let total_bytes = by_disk.into_iter().chain((quota > 0).then_some(quota)).min().unwrap_or_default();
        Capacity { total_bytes, free_bytes: total_bytes.saturating_sub(space.store_bytes) }
    }

    /// As leader, compacts the history that exceeds its limits. If space is scarce, its minimum age does not apply.
    pub(super) fn maybe_trim_history(&mut self) {
        let hints = self.leader_hints();
        if let Some(revision) =
            hints.wants_compaction.max(hints.extra_history.filter(|_| self.is_space_scarce()))
        {
            self.compact(revision);
        } else if let Some(trim) = hints.trim {
            self.propose_compaction(Operation::CompactKept(trim));
        }
    }

    /// Returns whether the quota or a member's disk may soon be full. The margins leave time to reclaim the space.
    fn is_space_scarce(&self) -> bool {
        let (quota, Storage { store_bytes, own_free_bytes, free_bytes, .. }) =
            (self.config.quota_bytes, &self.storage);
        // The archive is temporary, so it is no reason to discard history.
        let own_free_bytes = own_free_bytes.map(|free| free.saturating_add(self.archived.bytes()));
        let comfortable = self.config.disk_headroom_bytes.saturating_add(SCARCE_BYTES);
        quota > 0 && *store_bytes >= quota / 3 * 2
            || free_bytes.values().chain(&own_free_bytes).any(|free| *free < comfortable)
    }

    /// Returns the log size that counts against its limits, in bytes: the larger of its entries' size in memory and its
    /// scaled-down size on disk.
    pub(super) fn log_bytes(&self) -> usize {
        let files = self.storage.log_bytes / LOG_FILES_TO_ENTRIES;
        self.raft.log_bytes().max(usize::try_from(files).unwrap_or(usize::MAX))
    }

    /// As leader with full storage, compacts the older half of the MVCC history, and repeats that while the storage
    /// stays full.
    ///
    /// A few large, frequently written keys can fill any disk with history, and no operator may be around to compact
    /// it. Even if the older half freed little space, the newer half may free a lot.
    fn maybe_compact_for_space(&mut self) {
        let bytes = self.storage.store_bytes;
        // If the store is small compared with the space that must stay free on the disk (the headroom), something else
        // is filling the disk, and compacting the store's history would not help.
        let may_help = self.meets_quota() || bytes >= self.config.disk_headroom_bytes / 8;
        if self.storage.full.is_some()
            && self.now_ms >= self.storage.compaction_due_ms
            && may_help
            && let Some(revision) = self.leader_hints().half_of_history
            && self.compact(revision)
        {
            self.storage.compaction_due_ms = self.now_ms + EMERGENCY_COMPACTION_INTERVAL_MS;
            tracing::warn!(node = %self.config.id, revision, store_bytes = bytes, "compacting the history to free disk space");
        }
    }

    /// Delays a new leader's next compaction for disk space, because the previous leader may just have compacted.
    pub(super) fn postpone_emergency_compaction(&mut self) {
        self.storage.compaction_due_ms = self.now_ms + EMERGENCY_COMPACTION_INTERVAL_MS;
    }

    fn meets_quota(&self) -> bool {
        self.config.quota_bytes > 0 && self.storage.store_bytes >= self.config.quota_bytes
    }

    /// Records another node's report of its disk space.
    pub(super) fn note_disk(&mut self, of: NodeId, is_low: bool, free_bytes: u64) {
        let Storage { low, free_bytes: all_free, .. } = &mut self.storage;
        let is_member = self.directory.get(of).is_some();
        if free_bytes > 0 && (is_member || all_free.len() < NON_MEMBERS_MAX) {
            all_free.insert(of, free_bytes);
        }
        let has_place = is_member || low.len() < NON_MEMBERS_MAX;
        let changed = if is_low && has_place { low.insert(of) } else { low.remove(&of) };
        if changed {
            self.update_storage_full();
        }
    }

    /// Recomputes whether writes that need space must be rejected, after a change in membership or disk usage.
    pub(super) fn update_storage_full(&mut self) {
        let membership = self.raft.membership();
        let has_room = |id| Some(!self.is_low_on_disk(id));
        let (quota, store) = (self.config.quota_bytes, self.storage.store_bytes);
        let full = if self.meets_quota() && !self.is_reclaiming() {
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
            self.storage.compaction_due_ms = self.now_ms + EMERGENCY_COMPACTION_DELAY_MS;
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

    /// If this node is the leader and is low on disk space, transfers leadership to the most up-to-date voter that has
    /// enough space.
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
