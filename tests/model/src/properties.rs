//! The safety properties that the model checker verifies at every step, including those in figure 3.2 of the
//! Raft thesis.
//!
//! - *Election safety*: a term has at most one leader.
//! - *One vote*: a node votes at most once per term, both on its disk and in its messages.
//! - *Log matching*: if two logs have an entry with the same index and term, they are identical up to that
//!   entry.
//! - *Leader completeness*: a leader has every entry that was committed in an earlier term.
//! - *State machine safety*: no two nodes commit different entries at the same index.
//! - *Commit never regresses* while a node is running.
//! - *Quorum*: the votes that elect a leader, and the entries that it commits, are durable on a majority of
//!   each voter set. During joint consensus, this rules out two disjoint quorums.
//! - *Durable before sent*: granted votes and acknowledged entries are on the sender's disk (thesis 3.8).
//! - *A leader commits by entries of its own term*: the last entry that it commits is of its current term
//!   (thesis 3.6.2).
//!
//! [`crate::node`] asserts the properties of a single node: its membership is the latest in its log, it makes
//! one membership change at a time, its stable entries are on its disk, and its reads see everything
//! committed before they started.

use crate::node::NodeView;
use balsa_raft::{Body, HardState, Index, Membership, Message, NodeId, Role, Term};
use std::collections::BTreeMap;

/// Ghost state: the history of leaders, votes and commits that the safety properties need. The nodes cannot
/// see it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct GhostState {
    /// The leader of each term.
    pub leaders: BTreeMap<Term, NodeId>,
    /// Each node's vote in each term.
    pub votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The committed entries from index 1, each with the lowest term in which any node knew it to be
    /// committed.
    pub committed: Vec<((Term, u64), Term)>,
}

/// One state transition of a node.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// The node's ID.
    pub id: NodeId,
    /// The node's state before the step.
    pub before: &'a NodeView,
    /// The node's state after the step.
    pub after: &'a NodeView,
    /// Whether the node crashed in this step.
    pub crashed: bool,
}

impl GhostState {
    /// Records a step, and returns an error if it violates a safety property. `all` holds the state of every
    /// node after the step, sorted by ID. `sent` holds the messages that the step sent.
    pub fn observe(&mut self, step: Step<'_>, all: &[&NodeView], sent: &[&Message]) -> Result<(), String> {
        let Step { id, before, after, crashed } = step;
        if let Some(vote) = after.hard_state.vote {
            self.vote(id, after.hard_state.term, vote)?;
        }
        for message in sent {
            if let Body::VoteReply { granted: true } = message.body {
                self.vote(id, message.term, message.to)?;
            }
            if !is_durable(message, after) {
                return Err(format!("what is promised is on the disk: node {id} says {:?}", message.body));
            }
        }
        if !crashed && after.commit < before.commit {
            return Err(format!(
                "commit never regresses: node {id} from {} to {}",
                before.commit, after.commit
            ));
        }
        let leads = after.role == Role::Leader;
        if leads && (before.role != Role::Leader || before.term != after.term) {
            self.elected(id, after, all)?;
        }
        if after.commit > before.commit {
            if leads {
                let index = after.commit.0 as usize;
                if after.log.get(index - 1).is_none_or(|(term, _)| *term != after.term) {
                    return Err(format!(
                        "a leader commits by entries of its own term: {id} in term {} commits {index}, which is of another",
                        after.term
                    ));
                }
                let holds = |view: &NodeView| view.durable.get(index - 1) == after.log.get(index - 1);
                // Committing a joint membership makes the leader append the final membership in the same
                // step, so check the quorum against the membership from before the step.
                let led = before.role == Role::Leader && before.term == after.term;
                let membership = if led { &before.membership } else { &after.membership };
                check_quorums(membership, all, holds).map_err(|set| {
                    format!("every decision has its quorum: node {id} commits {index} without a majority of {set:?}")
                })?;
            }
            self.commit(id, after)?;
        }
        Ok(())
    }

    fn vote(&mut self, id: NodeId, term: Term, vote: NodeId) -> Result<(), String> {
        let first = *self.votes.entry((id, term)).or_insert(vote);
        if first != vote {
            return Err(format!("one vote: node {id} votes for {first} and for {vote} in term {term}"));
        }
        Ok(())
    }

    fn elected(&mut self, id: NodeId, after: &NodeView, all: &[&NodeView]) -> Result<(), String> {
        let term = after.term;
        let first = *self.leaders.entry(term).or_insert(id);
        if first != id {
            return Err(format!("election safety: {first} and {id} lead term {term}"));
        }
        for (at, (entry, known_in)) in self.committed.iter().enumerate() {
            if *known_in < term && after.log.get(at) != Some(entry) {
                return Err(format!(
                    "leader completeness: {id}, leader of term {term}, lacks committed entry {}",
                    at + 1
                ));
            }
        }
        let voted = |voter: NodeId| self.votes.get(&(voter, term)) == Some(&id);
        check_voters(&after.membership, voted).map_err(|set| {
            format!("every decision has its quorum: {id} leads term {term} without a majority of {set:?}")
        })?;
        assert!(all.len() >= after.membership.all_voters().count(), "unknown voter");
        Ok(())
    }

    fn commit(&mut self, id: NodeId, after: &NodeView) -> Result<(), String> {
        for at in 0..after.commit.0 as usize {
            let index = Index(at as u64 + 1);
            let Some(entry) = after.log.get(at).copied() else {
                return Err(format!("state machine safety: {id} commits {index} beyond its log"));
            };
            match self.committed.get_mut(at) {
                None => self.committed.push((entry, after.term)),
                Some((ghost, _)) if *ghost != entry => {
                    return Err(format!(
                        "state machine safety: {id} commits another entry {index}: of term {}, not {}",
                        entry.0, ghost.0
                    ));
                }
                Some((_, known_in)) => *known_in = (*known_in).min(after.term),
            }
        }
        Ok(())
    }
}

/// Returns whether the vote or the entries that a message reports are on the sender's disk.
fn is_durable(message: &Message, sender: &NodeView) -> bool {
    let HardState { term, vote } = sender.hard_state;
    match message.body {
        Body::VoteReply { granted: true } => {
            term > message.term || (term, vote) == (message.term, Some(message.to))
        }
        // An acknowledgement from an earlier term was valid in that term, even if the entries have since been
        // truncated.
        Body::AppendAccepted { match_index } => {
            term > message.term || match_index.0 <= sender.durable.len() as u64
        }
        _ => true,
    }
}

/// Checks that a majority of each voter set satisfies `holds`. The error contains a set that has no such
/// majority.
fn check_quorums(
    membership: &Membership,
    all: &[&NodeView],
    holds: impl Fn(&NodeView) -> bool,
) -> Result<(), Vec<NodeId>> {
    check_voters(membership, |voter| all.get(voter.0 as usize - 1).is_some_and(|view| holds(view)))
}

fn check_voters(membership: &Membership, holds: impl Fn(NodeId) -> bool) -> Result<(), Vec<NodeId>> {
    for set in [&membership.voters, &membership.outgoing] {
        let held = set.iter().filter(|voter| holds(**voter)).count();
        if !set.is_empty() && held * 2 <= set.len() {
            return Err(set.iter().copied().collect());
        }
    }
    Ok(())
}

/// Checks the log matching property for two nodes.
pub fn check_log_matching(one: &NodeView, other: &NodeView) -> Result<(), String> {
    let common = one.log.len().min(other.log.len());
    let matching = (0..common).rev().find(|&at| one.log[at].0 == other.log[at].0);
    match matching {
        Some(last) if one.log[..=last] != other.log[..=last] => {
            Err(format!("log matching: logs that agree at {} differ before", last + 1))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(role: Role, term: u64, commit: u64, terms: &[u64]) -> NodeView {
        let log: Vec<(Term, u64)> = terms.iter().map(|term| (Term(*term), 7)).collect();
        NodeView {
            role,
            term: Term(term),
            commit: Index(commit),
            durable: log.clone(),
            log,
            hard_state: HardState { term: Term(term), vote: None },
            leader: None,
            membership: Membership::of_voters([1, 2, 3].map(NodeId)),
            is_writing: false,
        }
    }

    /// Checks a step of node 1 in a three-node cluster, and returns the violation, or an empty string if
    /// there is none.
    fn step(ghost: &mut GhostState, before: &NodeView, after: &NodeView, others: [&NodeView; 2]) -> String {
        let step = Step { id: NodeId(1), before, after, crashed: false };
        ghost.observe(step, &[after, others[0], others[1]], &[]).err().unwrap_or_default()
    }

    #[test]
    fn each_property_can_fail() {
        let follower = view(Role::Follower, 2, 1, &[1, 2]);
        let leader = |commit, terms: &[u64]| view(Role::Leader, 2, commit, terms);
        let mut ghost = GhostState::default();
        let voted = |ghost: &mut GhostState, voters: &[u64]| {
            voters.iter().for_each(|voter| {
                ghost.votes.insert((NodeId(*voter), Term(2)), NodeId(1));
            });
        };
        let others = [&follower, &follower];
        assert!(step(&mut ghost, &follower, &leader(1, &[1, 2]), others).contains("has its quorum"));
        voted(&mut ghost, &[1, 3]);
        ghost.leaders.clear();
        assert_eq!(step(&mut ghost, &follower, &leader(1, &[1, 2]), others), "");
        let (before, after) = (leader(1, &[1, 2]), leader(2, &[1, 2]));
        let empty = view(Role::Follower, 2, 0, &[1]);
        assert!(step(&mut ghost.clone(), &before, &after, [&empty, &empty]).contains("without a majority"));
        assert_eq!(step(&mut ghost, &before, &after, [&follower, &empty]), "");
        assert!(step(&mut ghost.clone(), &after, &before, others).contains("never regresses"));
        let other = view(Role::Follower, 3, 2, &[1, 3]);
        assert!(step(&mut ghost.clone(), &empty, &other, others).contains("state machine safety"));
        let old = view(Role::Leader, 4, 2, &[1, 3]);
        assert!(
            step(&mut GhostState::default(), &view(Role::Leader, 4, 1, &[1, 3]), &old, others)
                .contains("own term")
        );
        let newer = view(Role::Leader, 5, 2, &[1, 3]);
        assert!(step(&mut ghost.clone(), &other, &newer, others).contains("leader completeness"));
        let mut twice = ghost.clone();
        twice.leaders.insert(Term(2), NodeId(3));
        assert!(step(&mut twice, &follower, &before, others).contains("election safety"));
        let promise = |body| {
            let message = Message { from: NodeId(1), to: NodeId(2), term: Term(2), body };
            let step = Step { id: NodeId(1), before: &follower, after: &follower, crashed: false };
            let broken = GhostState::default().observe(step, &[&follower; 3], &[&message]);
            broken.is_err_and(|why| why.contains("on the disk"))
        };
        assert!(promise(Body::VoteReply { granted: true }) && !promise(Body::VoteReply { granted: false }));
        assert!(promise(Body::AppendAccepted { match_index: Index(3) }));
        assert!(!promise(Body::AppendAccepted { match_index: Index(2) }));
        let mut votes = follower.clone();
        votes.hard_state.vote = Some(NodeId(2));
        assert!(step(&mut ghost, &follower, &votes, others).contains("one vote"));
        assert!(
            check_log_matching(
                &view(Role::Follower, 2, 0, &[1, 2, 2]),
                &view(Role::Follower, 2, 0, &[1, 1, 2])
            )
            .is_err()
        );
        assert!(
            check_log_matching(&view(Role::Follower, 2, 0, &[1, 1]), &view(Role::Follower, 2, 0, &[1, 2]))
                .is_ok()
        );
    }
}
