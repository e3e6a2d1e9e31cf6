//! Repair of a damaged store from the leader's copy.
//!
//! The member's log, vote and identity are intact, so it keeps voting, acknowledging entries and forwarding writes. It applies
//! nothing and serves no reads. Its health report names the lowest index of a snapshot that it can install, which is above its
//! applied index so that its state never moves backwards. The leader flushes up to that index, and sends an ordinary snapshot.
//! Installing it replaces the damaged files atomically, and the member resumes from its log.
//!
//! A damaged leader proposes no commands, sends no snapshots, and transfers leadership to an intact voter. A damaged follower
//! campaigns only as a last resort, in order to pass on entries that no other reachable voter has.

use super::Engine;
use super::event::{Effect, Tickets};
use super::health::Impairment;
use balsa_raft::message::{Body, Message};
use balsa_raft::{Index, NodeId};

/// The interval at which a leader takes the next step of each repair, in ms.
const STEP_INTERVAL_MS: u64 = 250;

/// This node's part in repairs, as a damaged member or as the leader.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// Set while this node's store is damaged: the lowest index of a snapshot that repairs it.
    needed: Option<Index>,
    next_step_ms: u64,
}

impl<T: Tickets> Engine<T> {
    /// Stops serving from the store, which has applied entries up to `applied`, and requests a snapshot.
    pub(super) fn handle_store_damaged(&mut self, applied: Index) {
        self.repair.needed = Some(applied.max(self.applied).next());
        self.raft.set_last_resort(true);
        self.status_changed = true;
        self.reject_reads_as_damaged();
        self.review_health();
        self.advance_repairs();
    }

    /// Resumes service if the store was damaged, now that it has installed a snapshot at `index` with cluster time `time_ms`.
    pub(super) fn finish_repair(&mut self, index: Index, time_ms: u64) {
        if self.repair.needed.take().is_none() {
            return;
        }
        tracing::info!(node = %self.config.id, %index, "the store is repaired");
        self.raft.set_last_resort(false);
        self.clock.advance_to(index, time_ms);
        if self.raft.is_leader() {
            self.clock.start_leading(self.now_ms);
        }
        self.catch_up_to = Some((self.raft.term(), self.leader_commit.max(self.raft.commit_index())));
        self.status_changed = true;
        self.review_health();
    }

    /// Returns the lowest index of a snapshot that repairs a member's store, or `None` if it is not known to be damaged.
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

    /// Returns whether a damaged member drops this message to bound its log, which it cannot release. A new leader must
    /// commit in its term before it can take a recent snapshot, so its entries are accepted until then.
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

    /// As leader, hands over if this node is damaged, and otherwise takes the next step towards a snapshot for each damaged
    /// member.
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
