//! Snapshot policy: when to send or accept a snapshot, and how much log to retain for it. The snapshot's data
//! bypasses the engine, and streams from store to store.
//!
//! A peer that installs a snapshot then needs the entries that follow it. If those were already released, it
//! would need another snapshot, possibly forever. The leader therefore retains the entries that live peers
//! need ([`Engine::log_release_limit`]), up to [`super::EngineConfig::log_hold_bytes`]. Beyond that limit it
//! releases them anyway, to bound memory. While a peer catches up from a snapshot, it moves them to the
//! [archive](super::archive), and throttles writes only if that is full
//! ([`Engine::is_throttled_for_snapshots`]).

use super::Engine;
use super::event::{Effect, OfferDecision, Tickets};
use super::snapshot_frame::Offer;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId, PeerState, SnapshotDecision, SnapshotOutcome, Term};
use balsa_store::LeaderHints;
use balsa_store::command::{self, Priority};
use std::collections::BTreeMap;

/// While a peer catches up from a snapshot and the log has reached half of its retention limit, writes are
/// throttled to the rate that would fill the remaining space in this many seconds. The rate falls as that
/// space shrinks.
const REMAINING_LOG_FILL_S: usize = 30;
/// Writes are never throttled below the rate that fills the log's whole retention limit in this many seconds,
/// because writes ultimately have priority over a lagging peer.
const WHOLE_LOG_FILL_MAX_S: usize = 1_024;
/// The burst allowance of the write throttle, expressed as microseconds of writing at the throttled rate.
const BURST_US: u64 = 100_000;
/// Writes up to this size are throttled separately, because one large write can use up the allowance of many
/// seconds.
const SMALL_WRITE_BYTES: usize = 4 << 10;

/// The outgoing snapshots, by peer. Empty unless this node is the leader.
#[derive(Debug, Default)]
pub(super) struct OutgoingSnapshots {
    by_peer: BTreeMap<NodeId, SnapshotState>,
    /// The write throttle's clock for each class of writes, in microseconds: the time at which the writes
    /// accepted so far would finish at the throttled rate.
    paced_until_us: [u64; 4],
}

#[derive(Clone, Copy, Debug)]
struct SnapshotState {
    /// The last log index that the outgoing snapshot covers, known once the store has opened the snapshot.
    /// The receiving peer will need the entries after this index.
    index: Option<Index>,
    /// Whether the snapshot transfer is complete. The peer may still be confirming the snapshot or catching
    /// up from the log.
    arrived: bool,
}

impl OutgoingSnapshots {
    fn under_way(&self) -> usize {
        self.by_peer.values().filter(|out| !out.arrived).count()
    }
}

impl<T: Tickets> Engine<T> {
    /// Starts a snapshot that the Raft core has requested for a peer. If too many snapshots are in progress,
    /// the request fails, and the core repeats it when it next hears from the peer.
    pub(super) fn begin_snapshot(&mut self, to: NodeId) {
        if self.is_damaged() || self.snapshots_out.under_way() >= self.config.max_snapshots {
            self.raft.handle_snapshot_sent(to, SnapshotOutcome::Failed);
            return;
        }
        self.snapshots_out.by_peer.insert(to, SnapshotState { index: None, arrived: false });
        self.effects.push(Effect::BeginSnapshot { to });
    }

    /// Starts a snapshot for a peer with a damaged store, unless one is being sent to it.
    pub(super) fn begin_repair_snapshot(&mut self, to: NodeId) {
        if self.snapshots_out.by_peer.get(&to).is_none_or(|out| out.arrived) {
            self.begin_snapshot(to);
        }
    }

    /// Starts streaming to a peer the snapshot that the store has opened at log index `index`, or drops the
    /// snapshot if it can no longer be used.
    pub(super) fn handle_snapshot_begun(&mut self, to: NodeId, index: Index) {
        match (self.raft.snapshot_meta_at(index), self.snapshots_out.by_peer.get_mut(&to)) {
            (Some(meta), Some(out)) if self.raft.is_leader() => {
                out.index = Some(index);
                let term = self.raft.term();
                self.effects.push(Effect::StreamSnapshot { to, term, meta });
            }
            _ => {
                self.snapshots_out.by_peer.remove(&to);
                self.raft.handle_snapshot_sent(to, SnapshotOutcome::Failed);
                self.effects.push(Effect::DropSnapshot { to });
            }
        }
    }

    /// Reports a finished snapshot transfer to the Raft core. `index` is `None` if the transfer failed.
    pub(super) fn handle_snapshot_sent(&mut self, to: NodeId, index: Option<Index>) {
        match index {
            Some(index) => {
                if let Some(out) = self.snapshots_out.by_peer.get_mut(&to) {
                    out.arrived = true;
                }
                self.raft.handle_snapshot_sent(to, SnapshotOutcome::Done { index });
            }
            None => {
                self.snapshots_out.by_peer.remove(&to);
                self.raft.handle_snapshot_sent(to, SnapshotOutcome::Failed);
            }
        }
    }

    /// Cancels the snapshots for removed peers. If this node is no longer the leader, forgets all outgoing
    /// snapshots; a receiver then continues its transfer until the next leader offers a snapshot.
    pub(super) fn cancel_unneeded_snapshots(&mut self) {
        if !self.raft.is_leader() {
            self.snapshots_out.by_peer.clear();
            return;
        }
        let members = self.other_members();
        for (to, _) in self.snapshots_out.by_peer.extract_if(.., |to, _| !members.contains(to)) {
            self.effects.push(Effect::DropSnapshot { to });
        }
    }

    /// Returns the highest index up to which the log can be released (compacted) without forcing a live peer
    /// to fetch a snapshot, or `None` if the peers impose no limit.
    pub(super) fn log_release_limit(&self) -> Option<Index> {
        self.held_by_live_peers().filter(|_| self.log_bytes() <= self.config.log_hold_bytes)
    }

    /// Returns whether a peer is receiving a snapshot or catching up from one, and can still continue from
    /// the log.
    pub(super) fn has_snapshot_receiver(&self) -> bool {
        self.snapshots_out.by_peer.keys().any(|id| self.held_by_receiver(*id).is_some())
    }

    /// Returns the index after which a snapshot's receiver will continue, unless those entries are gone.
    fn held_by_receiver(&self, id: NodeId) -> Option<Index> {
        let held = self.snapshots_out.by_peer.get(&id)?.index?.max(self.raft.peer_status(id)?.matched);
        (held.next() >= self.first_retained()).then_some(held)
    }

    /// As leader, returns the highest index that all live peers have in their logs or are receiving in a
    /// snapshot.
    pub(super) fn held_by_live_peers(&self) -> Option<Index> {
        let peers = self.other_members().into_iter().filter_map(|id| self.raft.peer_status(id));
        let needed = peers.filter_map(|peer| match self.snapshots_out.by_peer.get(&peer.id) {
            Some(_) => self.held_by_receiver(peer.id),
            None if self.is_alive(peer.id) && peer.state != PeerState::Snapshot => Some(peer.matched),
            None => None,
        });
        needed.filter(|index| *index > Index::ZERO).min()
    }

    /// Stops tracking completed snapshots whose peer has caught up from the log or has gone silent.
    pub(super) fn forget_snapshots_done(&mut self) {
        let is_done = |(id, out): (&NodeId, &SnapshotState)| {
            let goes_on = |peer: balsa_raft::PeerStatus| {
                peer.state != PeerState::Snapshot
                    && (self.is_fit(*id) || !self.is_alive(*id))
                    && !self.is_archived(peer.matched.next())
            };
            (out.arrived && self.raft.peer_status(*id).is_none_or(goes_on)).then_some(*id)
        };
        let done: Vec<NodeId> = self.snapshots_out.by_peer.iter().filter_map(is_done).collect();
        for id in done {
            self.snapshots_out.by_peer.remove(&id);
        }
    }

    /// Returns whether a write must be rejected for now (backpressure), so that the log is not compacted
    /// before a snapshot's receiver has caught up. Renewals always pass: a lost lease is worse than a
    /// repeated snapshot.
    pub(super) fn is_throttled_for_snapshots(&mut self, command: &[u8]) -> bool {
        let hold = self.config.log_hold_bytes;
        let left = hold.saturating_sub(self.log_bytes());
        let benefits = |id: &NodeId| self.is_alive(*id) && self.held_by_receiver(*id).is_some();
        if left == 0 || left > hold / 2 || !self.snapshots_out.by_peer.keys().any(benefits) {
            return false;
        }
        let per_second = (left / REMAINING_LOG_FILL_S).max(hold / WHOLE_LOG_FILL_MAX_S).max(1) as u64;
        let now_us = self.now_ms * 1_000;
        let [release, administration, small, large] = &mut self.snapshots_out.paced_until_us;
        let paced_until_us = match command::priority_of(command) {
            Some(Priority::Renewal) => return false,
            Some(Priority::Release) => release,
            Some(Priority::Administration) => administration,
            None if command.len() <= SMALL_WRITE_BYTES => small,
            None => large,
        };
        let from_us = now_us.max(*paced_until_us);
        if from_us > now_us + BURST_US {
            return true;
        }
        *paced_until_us = from_us + command.len() as u64 * 1_000_000 / per_second;
        false
    }

    /// Lets the Raft core decide whether to accept a snapshot that a peer offers.
    pub(super) fn handle_snapshot_offered(&mut self, from: NodeId, term: Term, offer: Offer) {
        if self.differs_from(from) {
            return self.effects.push(Effect::ReplyOffer { from, offer, decision: OfferDecision::Reject });
        }
        self.leader_commit = self.leader_commit.max(offer.meta.index);
        let repairs = self.repair_index(self.config.id).is_some_and(|needed| offer.meta.index >= needed);
        let decision = match self.raft.offer_snapshot(from, term, &offer.meta) {
            // The log has lost entries that the store still has, so only the log must move on.
            SnapshotDecision::Wanted if offer.meta.index <= self.durable && !self.is_damaged() => {
                self.raft.install_snapshot(offer.meta.clone());
                self.applied = self.applied.max(offer.meta.index);
                OfferDecision::Held
            }
            SnapshotDecision::Wanted => OfferDecision::Accept,
            SnapshotDecision::Stale if offer.meta.index > self.raft.commit_index() => OfferDecision::Reject,
            // The log has the snapshot's entries, but a damaged store cannot apply them.
            SnapshotDecision::Stale if repairs => OfferDecision::Accept,
            SnapshotDecision::Stale => OfferDecision::Held,
        };
        self.effects.push(Effect::ReplyOffer { from, offer, decision });
    }

    /// Resets the log and the engine's state after the store has durably installed a snapshot.
    pub(super) fn handle_snapshot_installed(&mut self, meta: SnapshotMeta, time_ms: u64, hints: LeaderHints) {
        let index = meta.index;
        if self.raft.install_snapshot(meta) {
            // Reset the cluster clock from the snapshot, because this node will never see the timestamps of
            // the entries that the snapshot covers.
            self.clock.reset_to_snapshot(self.now_ms, index, time_ms);
            self.applied = self.applied.max(index);
            self.note_hints(hints);
            self.note_expired();
            self.release_applied_reads();
            self.status_changed = true;
        }
        self.durable = index;
        self.finish_repair(index, time_ms);
    }
}
