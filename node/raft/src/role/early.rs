//! Early elections, an extension to basic Raft: a follower campaigns as soon as its connection to the leader
//! breaks.
//!
//! All followers do so at about the same time, without the random timers that usually separate them. Three
//! rules still elect a leader before any timer expires:
//! - The pre-candidate with the most recent log, and then the lowest ID, continues. The others abandon their
//!   pre-votes.
//! - Requests are repeated, because a voter rejects or ignores them until it has noticed the loss of the
//!   leader too.
//! - A vote that nobody can win is started again at once.
//!
//! The rules decide only when a node campaigns, and never whether it may vote, so safety does not depend on
//! them.

use crate::message::Body;
use crate::node::Raft;
use crate::persist::After;
use crate::quorum::has_quorum;
use crate::role::RoleState;
use crate::types::{EntryId, NodeId, Term};
use std::cmp::Reverse;

impl Raft {
    /// Returns whether this node's early campaign goes before that of `rival`, which requests a pre-vote for
    /// `term`.
    pub(super) fn defends_early_candidacy(&self, rival: NodeId, term: Term, rivals_last: EntryId) -> bool {
        match &self.role {
            RoleState::PreCandidate(candidacy) if candidacy.early => {
                // A rival in a later term would reject this node's request.
                let is_same_term = term == self.hard_state.term.next();
                // The more up-to-date log goes first, and the lower ID breaks a tie.
                let own_rank = (self.last_entry(), Reverse(self.config.id));
                is_same_term && own_rank > (rivals_last, Reverse(rival))
            }
            // This node has already won the pre-vote for the term that the rival wants.
            RoleState::Candidate(candidacy) if candidacy.early => term == self.hard_state.term,
            _ => false,
        }
    }

    /// Sends the request of this node's campaign again, unless `voter` has given its final response.
    pub(super) fn repeat_request(&mut self, voter: NodeId) {
        match &self.role {
            RoleState::PreCandidate(_) => self.send_pre_vote(voter),
            RoleState::Candidate(candidacy) if !candidacy.votes.contains_key(&voter) => {
                let EntryId { term: last_term, index: last_index } = self.last_entry();
                self.send(After::HardState, voter, Body::Vote { last_index, last_term, transfer: false });
            }
            _ => {}
        }
    }

    /// Repeats rejected pre-vote requests at the heartbeat interval. A voter that may not campaign sends
    /// nothing when it notices the loss of the leader, so it must be polled.
    pub(super) fn repeat_rejected_pre_votes(&mut self) {
        let RoleState::PreCandidate(candidacy) = &self.role else { return };
        if !candidacy.early || !self.elapsed.is_multiple_of(self.config.heartbeat_ticks) {
            return;
        }

        let rejections = candidacy.votes.iter().filter(|(_, granted)| !**granted);
        let voters: Vec<NodeId> = rejections.map(|(voter, _)| *voter).collect();
        for voter in voters {
            self.send_pre_vote(voter);
        }
    }

    /// Returns whether this node is an early candidate, and the connected voters can elect neither it nor a
    /// rival.
    pub(super) fn is_early_vote_split(&self) -> bool {
        let RoleState::Candidate(candidacy) = &self.role else { return false };
        let vote_of = |voter| candidacy.votes.get(&voter).copied();
        let is_connected = |voter| !self.disconnected.contains(&voter);

        // A connected voter that has not responded could still vote for either side.
        let membership = self.log.membership();
        let may_win = has_quorum(membership, |voter| vote_of(voter).unwrap_or(is_connected(voter)));
        // Another campaign would depose a rival that has just won.
        let rival_may_win =
            has_quorum(membership, |voter| vote_of(voter).map_or(is_connected(voter), |granted| !granted));
        candidacy.early && !may_win && !rival_may_win
    }
}
