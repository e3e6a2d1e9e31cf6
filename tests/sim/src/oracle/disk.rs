//! The durability oracle: no node may acknowledge, vote or commit more than its disk holds.
//!
//! The oracle tracks the jobs that the log stage has finished, independently of the core's own view. A
//! violation is therefore found when the message is sent, even if the power does not fail at that moment. The
//! log stage's reports are in turn checked at the node's next start.

use super::Violation;
use super::violated;
use balsa_engine::LogJob;
use balsa_raft::membership::Membership;
use balsa_raft::message::{Body, Message};
use balsa_raft::{HardState, Index, NodeId, Raft, Term};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The oracle's record of what is durable on one node's disk.
#[derive(Debug, Default, Clone)]
struct Durable {
    hard_state: HardState,
    /// The last index of the node's durable log; initially 0.
    last: u64,
    /// The highest index that the node's durable log has ever reached.
    furthest: u64,
    /// The last index before the disk was rolled back, which a leader may still count.
    lost_up_to: u64,
    /// The index and term up to which other nodes rely on this log, because the node acknowledged the entries
    /// or counted itself as their leader. Lowered when a leader truncates the log.
    promised: Option<(u64, Term)>,
}

impl Durable {
    /// Records that other nodes rely on the log up to `index`.
    fn promise(&mut self, raft: &Raft, index: Index) {
        let further = self.promised.is_none_or(|(promised, _)| promised < index.0);
        if let Some(held) = raft.term_at(index).filter(|_| further) {
            self.promised = Some((index.0, held));
        }
    }
}

/// The durability oracle's record of every node's disk and votes.
#[derive(Debug, Default)]
pub struct Disks {
    nodes: BTreeMap<NodeId, Durable>,
    votes: HashMap<(NodeId, Term), NodeId>,
}

impl Disks {
    /// Checks that a starting node's disk holds everything that the node has promised.
    pub fn starts(&mut self, raft: &Raft) -> Result<(), Violation> {
        let (node, last) = (raft.id(), raft.last_index().0);
        let hard_state = HardState { term: raft.term(), vote: raft.status().vote };
        let known = self.nodes.entry(node).or_default();
        let before = known.hard_state;
        if hard_state.term < before.term {
            violated!(
                "durability: {node} starts in term {}, and {} was durable",
                hard_state.term,
                before.term
            );
        }
        if hard_state.term == before.term && before.vote.is_some() && hard_state.vote != before.vote {
            violated!("durability: {node} forgot its vote for {:?} in term {}", before.vote, before.term);
        }
        if let Some((promised, term)) = known.promised {
            let held = raft.term_at(Index(promised));
            let compacted = Index(promised) < raft.first_index();
            if last < promised || (held != Some(term) && !compacted) {
                violated!(
                    "durability: {node} acknowledged {promised} of term {term} and starts with a log up to {last} ({held:?} there)"
                );
            }
        }
        (known.hard_state, known.last) = (hard_state, last);
        known.furthest = known.furthest.max(last);
        Ok(())
    }

    /// Releases a node from the promises that its rolled-back disk has forgotten. Its votes for other nodes
    /// still count.
    pub fn rolled_back(&mut self, node: NodeId) {
        let known = self.nodes.entry(node).or_default();
        *known = Durable { furthest: known.furthest, lost_up_to: known.last, ..Durable::default() };
        self.votes.retain(|(voter, _), candidate| *voter != node || *candidate != node);
    }

    /// Returns the highest index that a node's durable log has ever reached.
    pub fn furthest(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |known| known.furthest)
    }

    /// Records a job submitted to a node's log. Other nodes no longer rely on the entries that it truncates.
    pub fn begins(&mut self, node: NodeId, job: &LogJob, is_committed: impl Fn(u64, Term) -> bool) {
        let LogJob::Persist { reset, entries, .. } = job else { return };
        match (entries.first(), reset) {
            (Some(first), _) => self.keeps(node, first.index.0 - 1, is_committed),
            (None, Some(reset)) => self.keeps(node, reset.index.0, is_committed),
            (None, None) => {}
        }
    }

    /// Checks that no committed entry is lost when a leader's log or snapshot replaces the entries after
    /// `index`.
    pub fn keeps(&mut self, node: NodeId, index: u64, is_committed: impl Fn(u64, Term) -> bool) {
        let known = self.nodes.entry(node).or_default();
        known.promised =
            known.promised.filter(|&(promised, term)| promised <= index || is_committed(promised, term));
    }

    /// Records that the log stage has made a job durable.
    pub fn ends(&mut self, node: NodeId, job: &LogJob) {
        let LogJob::Persist { hard_state, reset, entries, .. } = job else { return };
        let known = self.nodes.entry(node).or_default();
        if let Some(hard_state) = hard_state {
            known.hard_state = *hard_state;
        }
        if let Some(reset) = reset {
            known.last = reset.index.0;
        }
        if let Some(last) = entries.last() {
            known.last = last.index.0;
        }
        known.furthest = known.furthest.max(known.last);
    }

    /// Checks an outgoing message against the sender's disk. Returns whether it grants a vote.
    pub fn sends(&mut self, sender: &Raft, message: &Message) -> Result<bool, Violation> {
        let (node, term) = (message.from, message.term);
        let known = self.nodes.entry(node).or_default();
        let ahead = term > known.hard_state.term;
        match message.body {
            Body::PreVote { .. } | Body::PreVoteReply { .. } => return Ok(false),
            _ if ahead => violated!(
                "durability: {node} sends {:?} in term {term}, but its disk has term {}",
                message.body,
                known.hard_state.term
            ),
            Body::Vote { .. } => self.votes(node, term, node)?,
            Body::VoteReply { granted: true } => {
                self.votes(node, term, message.to)?;
                return Ok(true);
            }
            Body::AppendAccepted { match_index } | Body::SnapshotInstalled { match_index } => {
                // An acknowledgement that waited for the disk while the term changed was valid in its own
                // term, so compare it with the highest index that the log ever reached. Its entries may have
                // been overwritten since, but then no leader without those entries was elected by nodes that
                // had them.
                let durable = if term < known.hard_state.term { known.furthest } else { known.last };
                if match_index.0 > durable {
                    violated!(
                        "durability: {node} acknowledges {match_index}, but its disk has the log only up to {durable}"
                    );
                }
                if match_index.0 <= known.last && sender.term_at(match_index).is_some_and(|of| of <= term) {
                    known.promise(sender, match_index);
                }
            }
            _ => {}
        }
        Ok(false)
    }

    fn votes(&mut self, voter: NodeId, term: Term, candidate: NodeId) -> Result<(), Violation> {
        let durable = self.nodes.get(&voter).map(|known| known.hard_state).unwrap_or_default();
        if durable.term == term && durable.vote != Some(candidate) {
            violated!(
                "durability: {voter} votes for {candidate} in term {term}, but its disk has {durable:?}"
            );
        }
        let earlier = *self.votes.entry((voter, term)).or_insert(candidate);
        if earlier != candidate {
            violated!("{voter} voted for {earlier} and for {candidate} in term {term}");
        }
        Ok(())
    }

    /// Checks that a quorum voted for a new leader, in both sets of voters if the membership is joint.
    pub fn elected(&self, leader: NodeId, term: Term, membership: &Membership) -> Result<(), Violation> {
        let voted = |voter: &NodeId| {
            let own = self.nodes.get(voter).map(|known| known.hard_state);
            self.votes.get(&(*voter, term)) == Some(&leader)
                || (*voter == leader && own == Some(HardState { term, vote: Some(leader) }))
        };
        match missing_quorum(membership, voted) {
            None => Ok(()),
            Some(set) => violated!("{leader} leads term {term} without a quorum's votes of {set:?}"),
        }
    }

    /// Checks that a leader's commit index is an entry of its own term that is durable on a quorum. `before`
    /// is the membership at the start of the engine's turn; a membership appended after the commit in the
    /// same turn does not count.
    pub fn committed(&mut self, raft: &Raft, index: Index, before: &Membership) -> Result<(), Violation> {
        let (leader, term) = (raft.id(), raft.term());
        if raft.term_at(index).is_some_and(|of| of != term) {
            violated!(
                "{leader} leads term {term} and commits {index}, an entry of an earlier term, by itself"
            );
        }
        let holds = |voter: &NodeId| {
            self.nodes.get(voter).is_some_and(|known| known.last.max(known.lost_up_to) >= index.0)
        };
        if let Some(set) = missing_quorum(before, holds) {
            violated!("{leader} commits {index}, and no quorum of {set:?} has it on disk")
        }
        if let Some(own) = self.nodes.get_mut(&leader).filter(|known| known.last >= index.0) {
            own.promise(raft, index);
        }
        Ok(())
    }
}

/// Returns a set of voters that has no majority in `present`, if there is one.
fn missing_quorum(membership: &Membership, present: impl Fn(&NodeId) -> bool) -> Option<&BTreeSet<NodeId>> {
    let sets = [&membership.voters, &membership.outgoing];
    sets.into_iter()
        .find(|set| !set.is_empty() && set.iter().filter(|id| present(id)).count() <= set.len() / 2)
}
