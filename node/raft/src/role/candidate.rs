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
    /// Whether each node that has responded granted its vote.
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
        let is_only_voter = self.log.membership().all_voters().eq([self.config.id]);
        let skips_timer = is_only_voter && matches!(self.role, RoleState::Follower);
        if self.elapsed < self.timeout && !skips_timer {
            // Extension (early elections).
            self.repeat_rejected_pre_votes();
            return;
        }

        // The leader has been silent for too long, or this node's campaign has timed out.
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
        let lets_others_go_first = self.is_last_resort && self.elapsed / LAST_RESORT_TIMEOUTS < self.timeout;
        // A candidate votes for itself, so the vote floor applies to its own log too.
        let meets_vote_floor = self.last_entry() >= self.vote_floor;

        self.log.is_possible_voter(self.config.id)
            && !self.is_disk_stalled()
            && !lets_others_go_first
            && !self.is_suspended
            && meets_vote_floor
    }

    /// Starts a pre-vote for the next term by sending requests to all other voters.
    pub(crate) fn become_pre_candidate(&mut self, early: bool) {
        self.leader = None;
        self.reset_election_timer();

        // A pre-vote is not persisted, so the node's own counts at once.
        let votes = BTreeMap::from([(self.config.id, true)]);
        self.role = RoleState::PreCandidate(Candidacy { votes, early });
        for voter in self.other_voters() {
            self.send_pre_vote(voter);
        }

        // A single voter has already won.
        self.count_votes();
    }

    /// Sends a pre-vote request for the next term to one node.
    pub(crate) fn send_pre_vote(&mut self, to: NodeId) {
        let term = self.hard_state.term.next();
        let body = Body::PreVote { last_index: self.log.last(), last_term: self.log.last_term() };
        self.send_message(After::Nothing, Message { from: self.config.id, to, term, body });
    }

    /// Starts an election: increments the term, votes for this node, and requests votes from the other
    /// voters. `transfer` is true if the election is part of a leadership transfer.
    pub(crate) fn become_candidate(&mut self, transfer: bool) {
        self.leader = None;
        self.reset_election_timer();

        let term = self.hard_state.term.next();
        self.hard_state = HardState { term, vote: Some(self.config.id) };
        self.hard_state_dirty = true;
        self.leader_match = Default::default();

        // The tally starts empty: `maybe_count_own_vote` adds this node's vote once it is durable.
        let early = matches!(&self.role, RoleState::PreCandidate(candidacy) if candidacy.early);
        self.role = RoleState::Candidate(Candidacy { votes: BTreeMap::new(), early });

        // The requests wait for the disk too. A candidate that lost its vote in a crash could vote again in
        // this term (thesis 3.8).
        let last_index = self.log.last();
        let last_term = self.log.last_term();
        for voter in self.other_voters() {
            self.send(After::HardState, voter, Body::Vote { last_index, last_term, transfer });
        }
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.log.membership().all_voters().filter(|&id| id != self.config.id).collect()
    }

    /// Counts a response to this node's pre-vote.
    pub(crate) fn handle_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        let RoleState::PreCandidate(candidacy) = &mut self.role else { return };

        // A granted pre-vote carries the requested term, and a rejection carries the responder's term. A
        // reply with any other term belongs to an earlier pre-vote.
        let expected_term = if granted { self.hard_state.term.next() } else { self.hard_state.term };
        if term != expected_term {
            return;
        }

        // The election timer has run since the first request, so it measures the round trip. The response to
        // a repeated request does not measure one.
        let is_first_response = candidacy.votes.insert(from, granted).is_none();
        if is_first_response {
            self.adaptive_timeout.record_delay(self.now, self.elapsed.into());
        }
        self.count_votes();
    }

    /// Counts a vote of the current term, unless the election is over.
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
        let RoleState::Candidate(candidacy) = &mut self.role else { return };
        let is_durable = !self.hard_state_dirty && self.pipeline.waits_for(After::HardState).is_none();
        if !is_durable {
            return;
        }

        let was_counted = candidacy.votes.insert(self.config.id, true).is_some();
        if !was_counted {
            self.count_votes();
        }
    }

    /// Tallies the pre-vote or election in progress, and changes role if it is decided.
    fn count_votes(&mut self) {
        let (RoleState::PreCandidate(candidacy) | RoleState::Candidate(candidacy)) = &self.role else {
            return;
        };
        let result = joint_vote(self.log.membership(), |id| candidacy.votes.get(&id).copied());
        let is_pre_vote = matches!(self.role, RoleState::PreCandidate(_));

        // Extension (early elections): neither a rejected pre-vote nor a split vote waits for the timer. The
        // pre-candidate stays and repeats its requests, and the candidate starts again.
        if result == VoteResult::Lost && is_pre_vote && candidacy.early {
            return;
        }
        if result != VoteResult::Won && self.is_early_vote_split() && self.may_campaign() {
            self.become_pre_candidate(true);
            return;
        }

        match result {
            VoteResult::Pending => {}
            VoteResult::Lost => self.become_follower(self.hard_state.term, None),
            VoteResult::Won if is_pre_vote => self.become_candidate(false),
            VoteResult::Won => self.become_leader(),
        }
    }
}
