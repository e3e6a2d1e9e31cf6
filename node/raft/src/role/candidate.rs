//! Leader election on the candidate: a pre-vote, followed by the real vote (thesis 3.4, 9.6).
//!
//! The pre-vote checks that a quorum would vote for the node, without incrementing any term. A node that
//! rejoins after a partition therefore cannot depose a healthy leader. A candidate's vote for itself, like
//! any other vote, counts only once it is durable.

use crate::message::{Body, Message};
use crate::node::Raft;
use crate::persist::After;
use crate::quorum::{VoteResult, joint_vote};
use crate::role::RoleState;
use crate::types::{HardState, NodeId, Term};
use std::collections::BTreeMap;

/// The number of election timeouts for which a candidate of last resort lets the other voters go first.
const LAST_RESORT_TIMEOUTS: u32 = 3;

/// The votes received so far in a pre-vote or an election.
#[derive(Clone, Debug, Default)]
pub(crate) struct Candidacy {
    pub(super) votes: BTreeMap<NodeId, bool>,
    /// Whether a connection event, instead of the election timer, started this campaign; see
    /// [`super::early`].
    pub(crate) early: bool,
}

impl Raft {
    /// Advances the election timer of a non-leader by one tick, and starts a pre-vote when it expires.
    pub(crate) fn tick_election(&mut self) {
        self.elapsed = self.elapsed.saturating_add(1);
        // The only voter of a cluster campaigns without waiting for the election timeout.
        let alone = self.log.membership().all_voters().eq([self.config.id]);
        if self.elapsed < self.timeout && !(alone && matches!(self.role, RoleState::Follower)) {
            return self.repeat_rejected_pre_votes();
        }
        if matches!(self.role, RoleState::Candidate(_)) {
            self.adaptive_timeout.record_give_up();
        }
        if self.may_campaign() {
            self.become_pre_candidate(false);
        } else {
            // A learner or a node with a stalled disk cannot campaign, but it still forgets the silent
            // leader.
            self.leader = None;
        }
    }

    /// Returns whether this node may start an election. Its disk must not be stalled, and it must be a voter
    /// in the latest membership or in one that a truncation could restore.
    ///
    /// A node whose removal is uncommitted may be the only one that can win an election. It therefore
    /// campaigns, but its own vote does not count (thesis 4.2.2).
    pub(crate) fn may_campaign(&self) -> bool {
        let defers = self.is_last_resort && self.elapsed / LAST_RESORT_TIMEOUTS < self.timeout;
        self.log.is_possible_voter(self.config.id)
            && !self.is_disk_stalled()
            && !defers
            && !self.is_suspended
            && self.last_entry() >= self.vote_floor
    }

    /// Starts a pre-vote for the next term by sending requests to all other voters.
    pub(crate) fn become_pre_candidate(&mut self, early: bool) {
        self.leader = None;
        self.reset_election_timer();
        let votes = BTreeMap::from([(self.config.id, true)]);
        self.role = RoleState::PreCandidate(Candidacy { votes, early });
        for voter in self.other_voters() {
            self.send_pre_vote(voter);
        }
        self.count_votes();
    }

    /// Sends a pre-vote request for the next term to one node.
    pub(crate) fn send_pre_vote(&mut self, to: NodeId) {
        let (last_index, last_term) = (self.log.last(), self.log.last_term());
        let (from, term) = (self.config.id, self.hard_state.term.next());
        self.send_message(
            After::Nothing,
            Message { from, to, term, body: Body::PreVote { last_index, last_term } },
        );
    }

    /// Starts an election: increments the term, votes for this node, and requests votes from the other
    /// voters. `transfer` is true if the election is part of a leadership transfer.
    pub(crate) fn become_candidate(&mut self, transfer: bool) {
        self.leader = None;
        self.reset_election_timer();
        let term = self.hard_state.term.next();
        self.hard_state = HardState { term, vote: Some(self.config.id) };
        self.hard_state_unsent = true;
        self.leader_match = Default::default();
        let early = matches!(&self.role, RoleState::PreCandidate(candidacy) if candidacy.early);
        self.role = RoleState::Candidate(Candidacy { votes: BTreeMap::new(), early });
        let (last_index, last_term) = (self.log.last(), self.log.last_term());
        for voter in self.other_voters() {
            self.send(After::HardState, voter, Body::Vote { last_index, last_term, transfer });
        }
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.log.membership().all_voters().filter(|&id| id != self.config.id).collect()
    }

    pub(crate) fn handle_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        let requested_term = self.hard_state.term.next();
        // A granted pre-vote carries the requested term, and a rejection carries the responder's term. A
        // reply with any other term belongs to an earlier pre-vote.
        let current = if granted { term == requested_term } else { term == self.hard_state.term };
        if let RoleState::PreCandidate(candidacy) = &mut self.role
            && current
        {
            // The response to a repeated request does not measure a round trip.
            if candidacy.votes.insert(from, granted).is_none() {
                self.adaptive_timeout.record_delay(self.now, self.elapsed.into());
            }
            self.count_votes();
        }
    }

    pub(crate) fn handle_vote_reply(&mut self, from: NodeId, granted: bool) {
        if let RoleState::Candidate(candidacy) = &mut self.role {
            candidacy.votes.insert(from, granted);
            self.count_votes();
        } else {
            self.adaptive_timeout.record_late_response(self.now);
        }
    }

    /// Counts the candidate's vote for itself, once that vote is durable (hazard 4). Called after each
    /// completed log write.
    pub(crate) fn maybe_count_own_vote(&mut self) {
        let durable = !self.hard_state_unsent && self.pipeline.waits_for(After::HardState).is_none();
        if let RoleState::Candidate(candidacy) = &mut self.role
            && durable
            && candidacy.votes.insert(self.config.id, true).is_none()
        {
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let (RoleState::PreCandidate(candidacy) | RoleState::Candidate(candidacy)) = &self.role else {
            return;
        };
        let result = joint_vote(self.log.membership(), |id| candidacy.votes.get(&id).copied());
        match (result, &self.role) {
            // Extension (early elections): neither a split vote nor a rejected pre-vote waits for the timer.
            (VoteResult::Pending | VoteResult::Lost, _)
                if self.is_early_vote_split() && self.may_campaign() =>
            {
                self.become_pre_candidate(true)
            }
            (VoteResult::Lost, RoleState::PreCandidate(_)) if candidacy.early => {}

            (VoteResult::Pending, _) => {}
            (VoteResult::Lost, _) => self.become_follower(self.hard_state.term, None),
            (VoteResult::Won, RoleState::PreCandidate(_)) => self.become_candidate(false),
            (VoteResult::Won, _) => self.become_leader(),
        }
    }
}
