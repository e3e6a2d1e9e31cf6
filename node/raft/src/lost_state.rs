//! Extension: defences against disks that lose durable state, which basic Raft rules out.
//!
//! The core screens each message for an [`Anomaly`], and lets the driver suspend a node and restrict its
//! votes. The driver decides when the node can be trusted again.

use crate::message::{Body, Message};
use crate::node::Raft;
use crate::ready::Anomaly;
use crate::types::{Entry, EntryId, Index, NodeId, Term};
use std::collections::BTreeSet;

/// A follower's knowledge of how far its log matches that of the current term's leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderMatch {
    /// The last index that this process has compared with the leader's log.
    pub(crate) verified: Index,
    /// The last index that this node has acknowledged according to the leader's heartbeats.
    pub(crate) acknowledged: Index,
}

impl Raft {
    /// Stops leading, campaigning, voting and acknowledging until [`Raft::resume`]. Messages are only
    /// screened.
    pub fn suspend(&mut self) {
        self.become_follower(self.hard_state.term, None);
        self.is_suspended = true;
    }

    /// Takes part in the protocol again, in `term` or a later one. The node may have forgotten a vote in that
    /// term, so it abstains, by voting for itself without campaigning.
    pub fn resume(&mut self, term: Term) {
        self.become_follower(term.max(self.hard_state.term), None);
        if self.hard_state.vote.is_none() {
            self.hard_state.vote = Some(self.config.id);
            self.hard_state_dirty = true;
        }
        self.is_suspended = false;
        self.reset_election_timer();
    }

    /// Makes this node vote, also for itself, only for a log that is at least as up-to-date as one that ends
    /// at `floor`.
    pub fn set_vote_floor(&mut self, floor: EntryId) {
        self.vote_floor = floor;
    }

    /// Commits the log up to an entry that an earlier process knew to be committed, if the log has that
    /// entry.
    pub fn restore_commit(&mut self, entry: EntryId) {
        if self.log.matches(entry.index, entry.term) {
            self.log.commit_to(entry.index);
        }
    }

    /// Returns the nodes that may campaign: the voters of the last committed membership and of all later
    /// ones.
    pub fn possible_voters(&self) -> BTreeSet<NodeId> {
        self.log.possible_voters()
    }

    /// Reports any anomaly that a message reveals, and returns whether the message may be processed.
    pub(crate) fn screen(&mut self, message: &Message) -> bool {
        let Message { from, term, ref body, .. } = *message;

        // A message from an earlier term proves nothing, because the logs may have changed since.
        if term < self.hard_state.term {
            return !self.is_suspended;
        }

        let claims_leadership = matches!(body, Body::Append { .. } | Body::Heartbeat { .. });
        if claims_leadership && self.depose_rival_leaders(from, term) {
            return false;
        }

        let is_current = term == self.hard_state.term;
        let has_lost_entries = match *body {
            // A heartbeat's commit index is capped at the index that this node has acknowledged.
            Body::Heartbeat { commit, .. } => commit > self.log.last(),

            Body::Append { prev_index, prev_term, ref entries, commit } => {
                if let Some(index) = self.find_committed_conflict(prev_index, prev_term, entries) {
                    // An uncommitted entry proves nothing: this node may have crashed before it stored the
                    // term that has deposed the sender.
                    if index <= commit {
                        self.anomalies.push(Anomaly::Contradiction { peer: from, term });
                    }
                    return false;
                }

                // The consistency check cannot fail at an entry that this node has acknowledged to this
                // leader, unless the entry is compacted.
                let acknowledged = self.log.first()..=self.leader_match.acknowledged;
                is_current && acknowledged.contains(&prev_index) && !self.log.matches(prev_index, prev_term)
            }

            // A leader never truncates its log, so no follower can match more of it than there is.
            Body::AppendAccepted { match_index } | Body::SnapshotInstalled { match_index }
                if is_current && self.is_leader() && match_index > self.log.last() =>
            {
                self.anomalies.push(Anomaly::Contradiction { peer: from, term });
                return false;
            }
            _ => false,
        };

        if has_lost_entries {
            self.anomalies.push(Anomaly::LostEntries { term });
            self.suspend();
        }
        !self.is_suspended
    }

    /// Returns the first index at which an append contradicts an entry that this node has committed.
    fn find_committed_conflict(
        &self,
        prev_index: Index,
        prev_term: Term,
        entries: &[Entry],
    ) -> Option<Index> {
        if self.log.has_committed_other(prev_index, prev_term) {
            return Some(prev_index);
        }
        let conflict = entries.iter().find(|entry| self.log.has_committed_other(entry.index, entry.term));
        conflict.map(|entry| entry.index)
    }

    /// Enters the next term if `from` claims to lead a term that has another leader. Returns whether that was
    /// necessary.
    pub(crate) fn depose_rival_leaders(&mut self, from: NodeId, term: Term) -> bool {
        let has_rival = term == self.hard_state.term && self.leader.is_some_and(|leader| leader != from);
        if has_rival {
            self.anomalies.push(Anomaly::TwoLeaders { term });
            self.become_follower(term.next(), None);
        }
        has_rival
    }
}
