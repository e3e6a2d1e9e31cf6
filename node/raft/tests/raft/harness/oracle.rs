//! The test oracle: checks Raft's safety properties (figure 3.2 of the thesis) and the linearizability of
//! reads.

use super::State;
use balsa_raft::{Entry, HardState, Index, NodeId, Raft, ReadConfirmed, ReadId, Role, Status, Term};
use std::collections::BTreeMap;

/// The cluster-wide history of leaders, votes, commits and reads, against which new observations are checked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Oracle {
    /// The leader of each term, to check election safety.
    leaders: BTreeMap<Term, NodeId>,
    /// Each node's durable vote in each term, to check that it votes only once.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The term of every entry that any node has committed, by index.
    committed: BTreeMap<Index, Term>,
    /// The state machine's state at each index, to check state machine safety.
    states: BTreeMap<Index, State>,
    /// For each read, the highest index committed on any node when the read started.
    reads: BTreeMap<ReadId, Index>,
    /// The last observed commit index of each node.
    observed: BTreeMap<NodeId, Index>,
    pub(crate) reads_confirmed: usize,
}

impl Oracle {
    /// Returns the highest index that any node has committed.
    pub(crate) fn max_committed(&self) -> Index {
        self.committed.keys().next_back().copied().unwrap_or_default()
    }

    /// Returns the number of terms that had a leader.
    pub(crate) fn terms_led(&self) -> usize {
        self.leaders.len()
    }

    pub(crate) fn observe(&mut self, raft: &Raft, status: &Status) {
        if status.role == Role::Leader {
            let before = self.leaders.insert(status.term, status.id);
            match before {
                None => self.check_completeness(raft),
                Some(other) => assert_eq!(other, status.id, "two leaders of term {}", status.term),
            }
        }
        let seen = self.observed.insert(status.id, status.commit).unwrap_or_default();
        let from = if seen <= status.commit { seen } else { Index::ZERO };
        let from = from.max(status.first.prev());
        for index in from.0 + 1..=status.commit.0 {
            let index = Index(index);
            let Some(term) = raft.term_at(index) else { continue };
            let truth = *self.committed.entry(index).or_insert(term);
            assert_eq!(truth, term, "{} commits another entry {index}", status.id);
        }
    }

    /// Checks leader completeness: a new leader's log must contain every committed entry.
    fn check_completeness(&self, raft: &Raft) {
        for (&index, &term) in self.committed.range(raft.first_index()..) {
            assert_eq!(raft.term_at(index), Some(term), "leader {} lacks committed {index}", raft.id());
        }
    }

    pub(crate) fn voted(&mut self, id: NodeId, hard_state: HardState) {
        if let Some(vote) = hard_state.vote {
            let before = *self.votes.entry((id, hard_state.term)).or_insert(vote);
            assert_eq!(before, vote, "{id} voted twice in term {}", hard_state.term);
        }
    }

    pub(crate) fn applied(&mut self, id: NodeId, entry: &Entry, state: State) {
        let truth = *self.states.entry(entry.index).or_insert(state);
        assert_eq!(truth, state, "{id} has another state at {}", entry.index);
    }

    pub(crate) fn read_arrived(&mut self, read: ReadId) {
        self.reads.insert(read, self.max_committed());
    }

    pub(crate) fn read_confirmed(&mut self, id: NodeId, read: ReadConfirmed) {
        let floor = self.reads.remove(&read.id).expect("a read is confirmed once");
        assert!(read.index >= floor, "{id} confirms {read:?}, though {floor} was committed when it arrived");
        self.reads_confirmed += 1;
    }

    /// Checks log matching: two logs that have an entry with the same index and term must be identical up to
    /// that entry.
    pub(crate) fn check_log_matching<'a>(rafts: impl Iterator<Item = &'a Raft> + Clone) {
        for a in rafts.clone() {
            for b in rafts.clone().filter(|b| b.id() > a.id()) {
                let first = a.first_index().max(b.first_index()).0;
                let last = a.last_index().min(b.last_index()).0;
                let mut equal = false;
                for index in (first..=last).rev().map(Index) {
                    let same = a.term_at(index) == b.term_at(index);
                    assert!(
                        same || !equal,
                        "logs of {} and {} differ at {index} below a match",
                        a.id(),
                        b.id()
                    );
                    equal |= same;
                }
            }
        }
    }
}
