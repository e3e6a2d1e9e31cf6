//! Freshness: how far this node's store lags behind the cluster.
//!
//! A node is *caught up* once it has applied what was committed when it first heard from a leader. It stays
//! caught up however far it lags later. It is *fresh* at each moment at which its store is known to contain
//! every committed entry, which bounds the age of a stale read.

use balsa_raft::{Index, Term};

/// This node's knowledge of the leader's commit index, and the last time at which its store had reached it.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// The catch-up target: a leader's term, and its commit index when this node first heard from that
    /// leader.
    target: Option<(Term, Index)>,
    /// The highest commit index that any leader has announced. It is ahead of the Raft core's commit index
    /// while this node lags, but can be lower on a leader, which receives no announcements.
    leader_commit: Index,
    /// The term of the last leader that announced its commit index. A new leader's commit index is unknown
    /// until its first append.
    leader_commit_term: Term,
    fresh_ms: u64,
}

impl Freshness {
    /// Returns the last time at which the store was known to contain every committed entry.
    pub(crate) fn fresh_ms(&self) -> u64 {
        self.fresh_ms
    }

    /// Returns whether this node knows how far it must catch up.
    pub(crate) fn has_target(&self) -> bool {
        self.target.is_some()
    }

    pub(crate) fn is_caught_up(&self, applied: Index) -> bool {
        self.target.is_some_and(|(_, index)| applied >= index)
    }

    /// Makes `index` the catch-up target, unless this node has caught up or has a target from the leader of
    /// `term`. Returns whether the target has changed.
    pub(crate) fn catch_up_with(&mut self, term: Term, index: Index, applied: Index) -> bool {
        // Under load, a target that followed every announcement might never be reached.
        if self.is_caught_up(applied) || self.target.is_some_and(|(of, _)| of == term) {
            return false;
        }

        // A new leader may announce 0, but a node without the first entry does not even know the members.
        self.target = Some((term, index.max(Index(1))));
        true
    }

    /// Makes this node catch up again, after a loss of data or a repair of its store.
    pub(crate) fn forget_target(&mut self) {
        self.target = None;
    }

    /// Records the commit index that the leader of `term` has announced.
    pub(crate) fn note_leader_commit(&mut self, term: Term, commit: Index) {
        self.leader_commit = self.leader_commit.max(commit);
        self.leader_commit_term = term;
    }

    /// Records the index of an offered snapshot, which covers only committed entries.
    pub(crate) fn note_snapshot_offer(&mut self, index: Index) {
        self.leader_commit = self.leader_commit.max(index);
    }

    /// As follower, records a message from the leader of `term`. `commit` is this node's own commit index.
    pub(crate) fn note_leader_contact(&mut self, now_ms: u64, term: Term, commit: Index, applied: Index) {
        let has_all = applied >= self.leader_commit.max(commit);
        if self.is_caught_up(applied) && has_all && self.leader_commit_term == term {
            self.fresh_ms = now_ms;
        }
    }

    /// As leader, records that a quorum has confirmed a check that began at `asked_ms`, with the commit
    /// index `commit`.
    pub(crate) fn note_leadership_confirmed(&mut self, asked_ms: u64, commit: Index, applied: Index) {
        if commit <= applied {
            self.fresh_ms = self.fresh_ms.max(asked_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_leader_moves_the_target_and_only_until_it_is_reached() {
        let mut freshness = Freshness::default();
        assert!(freshness.catch_up_with(Term(1), Index(5), Index(0)));
        assert!(!freshness.catch_up_with(Term(1), Index(9), Index(4)));
        assert!(freshness.catch_up_with(Term(2), Index(7), Index(4)));
        assert!(!freshness.is_caught_up(Index(6)));

        assert!(!freshness.catch_up_with(Term(3), Index(20), Index(7)));
        assert!(freshness.is_caught_up(Index(7)));

        freshness.forget_target();
        assert!(!freshness.has_target() && !freshness.is_caught_up(Index(7)));
    }

    #[test]
    fn a_follower_is_fresh_only_with_everything_that_the_current_leader_has_committed() {
        for (term, commit, applied, fresh_ms) in [(1, 9, 9, 50), (1, 8, 8, 0), (1, 10, 9, 0), (2, 9, 9, 0)] {
            let mut freshness = Freshness::default();
            freshness.catch_up_with(Term(1), Index(5), Index(0));
            freshness.note_leader_commit(Term(1), Index(5));
            freshness.note_snapshot_offer(Index(9));
            freshness.note_leader_contact(50, Term(term), Index(commit), Index(applied));
            assert_eq!(freshness.fresh_ms(), fresh_ms, "{term}, {commit}, {applied}");
        }
    }

    #[test]
    fn a_leader_is_fresh_as_of_a_check_whose_index_it_has_applied() {
        let mut freshness = Freshness::default();
        freshness.note_leadership_confirmed(10, Index(5), Index(5));
        freshness.note_leadership_confirmed(20, Index(6), Index(5));
        assert_eq!(freshness.fresh_ms(), 10);
    }
}
