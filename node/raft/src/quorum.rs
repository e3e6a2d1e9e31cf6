//! Quorum arithmetic for majorities and joint consensus.
//!
//! These are pure functions of a voter set and one value per voter. Candidates use them to tally votes, and
//! leaders use them for match indexes, ReadIndex rounds and CheckQuorum. During joint consensus, every
//! decision needs a majority of both voter sets (thesis 4.3).
//!
//! An empty voter set agrees to everything, so a normal membership is just a joint one whose outgoing set is
//! empty.

use crate::membership::Membership;
use crate::types::NodeId;
use std::collections::BTreeSet;

/// The current result of an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VoteResult {
    /// The votes received so far do not decide the election.
    Pending,
    /// A quorum has granted its votes.
    Won,
    /// So many voters have rejected the candidate that it can no longer reach a quorum.
    Lost,
}

/// Returns the number of voters that form a majority of `voters`.
pub fn majority_size(voters: usize) -> usize {
    voters / 2 + 1
}

/// Tallies an election among `voters`. `vote` returns whether a voter granted its vote, or `None` if it has
/// not responded.
pub fn majority_vote(voters: &BTreeSet<NodeId>, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }

    let mut granted = 0;
    let mut outstanding = 0;
    for &voter in voters {
        match vote(voter) {
            Some(true) => granted += 1,
            Some(false) => {}
            None => outstanding += 1,
        }
    }

    let needed = majority_size(voters.len());
    if granted >= needed {
        VoteResult::Won
    } else if granted + outstanding >= needed {
        VoteResult::Pending
    } else {
        VoteResult::Lost
    }
}

/// Tallies an election under joint consensus. The election is won once it is won in both the old and the new
/// voter set, and lost once it is lost in either.
pub fn joint_vote(membership: &Membership, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    use VoteResult::{Lost, Pending, Won};

    let incoming = majority_vote(&membership.voters, &vote);
    let outgoing = majority_vote(&membership.outgoing, &vote);
    match (incoming, outgoing) {
        (Won, Won) => Won,
        (Lost, _) | (_, Lost) => Lost,
        _ => Pending,
    }
}

/// Returns the highest value, such as a match index, that a majority of `voters` has reached, or `None` if
/// there are no voters.
pub fn majority_reached<T: Ord + Copy>(
    voters: &BTreeSet<NodeId>,
    reached: impl Fn(NodeId) -> T,
) -> Option<T> {
    // The quorum calculation runs for every acknowledgement, so it uses a stack buffer for clusters of up to
    // this many voters.
    const SMALL: usize = 9;
    let count = voters.len();
    let mut small = [None; SMALL];
    let mut large = Vec::new();
    let values = if count <= SMALL {
        &mut small[..count]
    } else {
        large.resize(count, None);
        &mut large[..]
    };

    for (slot, &voter) in values.iter_mut().zip(voters) {
        *slot = Some(reached(voter));
    }
    values.sort_unstable();

    // In ascending order, the last `majority` values are all at least as high as the first of them. For five
    // voters with the values 3, 4, 6, 7, 9, a majority has reached 6.
    let position = count.checked_sub(majority_size(count))?;
    values.get(position).copied().flatten()
}

/// Returns the highest value, such as a match index, that a quorum of `membership` has reached. During joint
/// consensus, this is the lower of the two voter sets' results.
pub fn joint_reached<T: Ord + Copy>(membership: &Membership, reached: impl Fn(NodeId) -> T) -> Option<T> {
    let incoming = majority_reached(&membership.voters, &reached);
    let outgoing = majority_reached(&membership.outgoing, &reached);
    match (incoming, outgoing) {
        (Some(incoming), Some(outgoing)) => Some(incoming.min(outgoing)),
        _ => incoming.or(outgoing),
    }
}

/// Returns whether the nodes for which `present` is true form a quorum of `membership`.
pub fn has_quorum(membership: &Membership, present: impl Fn(NodeId) -> bool) -> bool {
    joint_vote(membership, |id| Some(present(id))) == VoteResult::Won
}
