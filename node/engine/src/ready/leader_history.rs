//! The leaders that this process has seen.

use balsa_raft::{NodeId, Term};

/// The most recent leader, and the number of leaders since startup.
#[derive(Debug)]
pub(crate) struct LeaderHistory {
    /// The term in which this process has started, or has resumed after a loss of data.
    first_term: Term,
    last_leader: Option<(Term, NodeId)>,
    changes: u64,
}

impl LeaderHistory {
    pub(crate) fn new(first_term: Term) -> LeaderHistory {
        LeaderHistory { first_term, last_leader: None, changes: 0 }
    }

    /// Records the current leader. A leader that is elected again counts as a change, and one that this node
    /// has only lost sight of does not.
    pub(crate) fn note_leader(&mut self, term: Term, leader: NodeId) {
        if self.last_leader != Some((term, leader)) {
            self.last_leader = Some((term, leader));
            self.changes += 1;
        }
    }

    /// Records the term that this node has entered on its own after a loss of data.
    pub(crate) fn note_resumed(&mut self, term: Term) {
        self.first_term = term;
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn has_seen_leader(&self) -> bool {
        self.last_leader.is_some()
    }

    /// Returns whether this node may campaign in `term` without an election timeout. Any term after its first
    /// may have an election under way, whose winner the campaign would depose.
    pub(crate) fn may_campaign_at_once(&self, term: Term) -> bool {
        !self.has_seen_leader() && term == self.first_term
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_term_with_a_leader_counts_once() {
        let mut leaders = LeaderHistory::new(Term(1));
        for (term, leader, changes) in [(1, 7, 1), (1, 7, 1), (2, 7, 2), (3, 8, 3)] {
            leaders.note_leader(Term(term), NodeId(leader));
            assert_eq!(leaders.changes(), changes);
        }
    }

    #[test]
    fn a_node_campaigns_at_once_only_in_its_first_term_and_before_any_leader() {
        let mut leaders = LeaderHistory::new(Term(1));
        assert!(leaders.may_campaign_at_once(Term(1)) && !leaders.may_campaign_at_once(Term(2)));
        leaders.note_resumed(Term(2));
        assert!(leaders.may_campaign_at_once(Term(2)));
        leaders.note_leader(Term(2), NodeId(7));
        assert!(!leaders.may_campaign_at_once(Term(2)));
    }
}
