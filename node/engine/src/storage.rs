//! Disk space: what each node says about its disk, and which writes a leader takes.
//!
//! A node whose disk has less space left than the headroom is *low*, and tells the others. As long as a quorum is not low, a
//! leader takes all writes, but one that is low itself hands over. Without such a quorum, or once the store has reached the
//! quota, writes that need room are refused, and those that free room are taken ([`command::needs_room`]): entries are taken
//! until only half of the headroom is left. Both states end by themselves if history takes the room, because it is then
//! given up, or when keys are deleted.

use super::Engine;
use super::event::Tickets;
use balsa_raft::NodeId;
use balsa_raft::quorum::{VoteResult, joint_vote};
use balsa_store::command;
use std::collections::{BTreeMap, BTreeSet};

pub use super::event::Space;

/// How many nodes that are not members are remembered at most.
const STRANGERS_MAX: usize = 64;

/// On the disk, the log may take this many times its limits, because each sync takes a physical block, however small its
/// entries are.
const LOG_FILES_TO_ENTRIES: u64 = 8;

/// How long others have to make room before history is given up.
const RELIEF_BEGINS_MS: u64 = 10_000;
/// How often a node says how much room its disk has.
const REPORT_INTERVAL_MS: u64 = 10_000;
/// How long a compaction has to make room before more history is given up.
const RELIEF_INTERVAL_MS: u64 = 60_000;

/// What a node knows about the cluster's disk space.
#[derive(Debug, Default)]
pub(super) struct Storage {
    store_bytes: u64,
    log_bytes: u64,
    /// The free space on this node's disk; `None`: not measured yet.
    own_free_bytes: Option<u64>,
    /// The free space on the disks of others, as they said. Bounded like `low`.
    free_bytes: BTreeMap<NodeId, u64>,
    reported_ms: u64,
    /// This node's disk is low.
    is_low: bool,
    /// Other nodes that said that their disks are low: members, and at most [`STRANGERS_MAX`] that this node does not know
    /// yet.
    low: BTreeSet<NodeId>,
    /// Why a leader takes no writes that need room.
    full: Option<String>,
    /// When part of the history is given up, if there is still no room by then.
    relief_due_ms: u64,
}

impl Storage {
    /// Forgets all nodes except these.
    pub(super) fn keep(&mut self, others: &BTreeSet<NodeId>) {
        self.low.retain(|id| others.contains(id));
        self.free_bytes.retain(|id, _| others.contains(id));
    }
}

impl<T: Tickets> Engine<T> {
    /// The shell has checked the disk space.
    pub(super) fn handle_space(&mut self, space: Space) {
        let headroom = self.config.disk_headroom_bytes;
        // A little more than was missing, so that the state does not change with each segment of the log.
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
                false => tracing::info!(node = %self.config.id, free_bytes, "the disk has room again"),
            }
        }
        if is_due || has_changed {
            self.storage.reported_ms = self.now_ms;
            self.introduce_to_all();
        }
        self.judge_storage();
        self.maybe_give_up_history();
    }

    /// The size of the log that counts against its limits, in bytes: what its entries take in memory, or the part of that which
    /// its files stand for.
    pub(super) fn log_bytes(&self) -> usize {
        let files = self.storage.log_bytes / LOG_FILES_TO_ENTRIES;
        self.raft.log_bytes().max(usize::try_from(files).unwrap_or(usize::MAX))
    }

    /// As leader without room: gives up half of the history, and later half of what is left. There may be nobody to do it,
    /// and a few large keys that are often written can fill any disk with their past. Even if the older half took little,
    /// the newer one may take much.
    fn maybe_give_up_history(&mut self) {
        let bytes = self.storage.store_bytes;
        // If the store takes this little, something else fills the disk, and giving up all of the history would not help.
        let may_help = self.meets_quota() || bytes >= self.config.disk_headroom_bytes / 8;
        if self.storage.full.is_some()
            && self.now_ms >= self.storage.relief_due_ms
            && may_help
            && let Some(revision) = self.leader_hints().half_of_history
            && self.compact(revision)
        {
            self.storage.relief_due_ms = self.now_ms + RELIEF_INTERVAL_MS;
            tracing::warn!(node = %self.config.id, revision, store_bytes = bytes, "compacting the history to make room");
        }
    }

    /// As a new leader: the previous one may just have given up history.
    pub(super) fn begin_relief_anew(&mut self) {
        self.storage.relief_due_ms = self.now_ms + RELIEF_INTERVAL_MS;
    }

    fn meets_quota(&self) -> bool {
        self.config.quota_bytes > 0 && self.storage.store_bytes >= self.config.quota_bytes
    }

    /// Another node said how its disk is.
    pub(super) fn note_disk(&mut self, of: NodeId, is_low: bool, free_bytes: u64) {
        let Storage { low, free_bytes: all_free, .. } = &mut self.storage;
        let is_member = self.directory.get(of).is_some();
        if free_bytes > 0 && (is_member || all_free.len() < STRANGERS_MAX) {
            all_free.insert(of, free_bytes);
        }
        let has_place = is_member || low.len() < STRANGERS_MAX;
        let changed = if is_low && has_place { low.insert(of) } else { low.remove(&of) };
        if changed {
            self.judge_storage();
        }
    }

    /// The membership or the disk space has changed.
    pub(super) fn judge_storage(&mut self) {
        let membership = self.raft.membership();
        let has_room = |id| Some(!self.is_low_on_disk(id));
        let (quota, store) = (self.config.quota_bytes, self.storage.store_bytes);
        let full = if self.meets_quota() {
            Some(format!(
                "the store takes {store} bytes, the quota is {quota}: delete keys and compact the history"
            ))
        } else if joint_vote(membership, has_room) == VoteResult::Lost {
            let low: Vec<String> = membership
                .all_voters()
                .filter(|id| self.is_low_on_disk(*id))
                .map(|id| id.to_string())
                .collect();
            Some(format!("the disks of {} are nearly full: delete keys, or make room there", low.join(", ")))
        } else {
            None
        };
        if full.is_some() != self.storage.full.is_some() {
            self.status_changed = true;
            self.storage.relief_due_ms = self.now_ms + RELIEF_BEGINS_MS;
            if self.raft.is_leader() {
                match &full {
                    Some(why) => {
                        tracing::warn!(node = %self.config.id, why, "writes that need room are refused")
                    }
                    None => {
                        tracing::info!(node = %self.config.id, "writes that need room are accepted again")
                    }
                }
            }
        }
        self.storage.full = full;
    }

    /// Whether a node's disk is low, as far as is known.
    pub(super) fn is_low_on_disk(&self, id: NodeId) -> bool {
        if id == self.config.id { self.storage.is_low } else { self.storage.low.contains(&id) }
    }

    /// The free space on a node's disk in bytes, as far as is known.
    pub(super) fn free_bytes(&self, id: NodeId) -> Option<u64> {
        match id == self.config.id {
            true => self.storage.own_free_bytes,
            false => self.storage.free_bytes.get(&id).copied(),
        }
    }

    /// Returns the size of the store on disk, once it has been measured.
    pub(super) fn store_bytes(&self) -> Option<u64> {
        self.storage.own_free_bytes.map(|_| self.storage.store_bytes)
    }

    /// Why writes that need room would be refused here, if this node led.
    pub(super) fn storage_full(&self) -> Option<&str> {
        self.storage.full.as_deref()
    }

    /// As leader: why a command is refused, if it is.
    pub(super) fn lacks_room(&self, command: &[u8]) -> Option<String> {
        let full = self.storage.full.as_ref().filter(|_| command::needs_room(command))?;
        Some(format!(
            "{full} (deletes that ask for values need room, too: their answers are kept for retries)"
        ))
    }

    /// As leader whose disk is low: hands over to the most up-to-date voter that has room.
    pub(super) fn maybe_leave_to_roomier(&mut self) {
        let leads = self.raft.is_leader() && self.stopping.is_none() && !self.raft.is_transferring();
        if !leads || !self.storage.is_low || self.storage.full.is_some() {
            return;
        }
        let others = self.other_members().into_iter();
        let fit = others.filter(|id| {
            self.raft.membership().is_voter(*id) && self.connected.contains(id) && self.is_alive(*id)
        });
        let roomier = fit.filter(|id| !self.is_low_on_disk(*id));
        let next = roomier.max_by_key(|id| self.raft.peer_status(*id).map(|peer| peer.matched));
        if next.is_some() && self.raft.transfer_leadership(next).is_ok() {
            tracing::info!(
                node = %self.config.id, to = next.map(tracing::field::display),
                "the disk is nearly full: handing leadership over"
            );
        }
    }
}
