//! Cluster membership (the *configuration* in the thesis): voters, learners and membership changes.
//!
//! A change is a pure function from one [`Membership`] to the next. The leader validates a change before
//! appending it, and the log entry contains the complete new membership instead of a diff. Applying the entry
//! therefore cannot fail, for example by removing a member that a replica does not know (hazard 18).
//!
//! There are two kinds of change (thesis 4.1, 4.3):
//! - A *simple* change adds or removes at most one voter, so any majority of the old voters overlaps any
//!   majority of the new voters.
//! - A *joint* change (joint consensus) can change any number of voters, and takes two entries. After the
//!   entry that *enters* joint consensus, decisions need a majority of both the old and the new voters. Once
//!   that entry commits, a second entry *leaves* joint consensus. A voter that is being demoted keeps voting
//!   in the outgoing set until then, and is listed in `learners_next`.
//!
//! The leader, not this module, decides when a change is allowed: one at a time, and only after it has
//! committed an entry of its own term.
//!
//! [`Membership::check`] verifies the invariants: learners are disjoint from both voter sets; `learners_next`
//! is a subset of `outgoing` and disjoint from `voters`; and outside joint consensus, `learners_next` is
//! empty and `auto_leave` is false.

use crate::types::NodeId;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::BTreeSet;
use thiserror::Error;

/// The voters and learners of a cluster. During joint consensus, there are two sets of voters (thesis 4.3).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// The voters. During joint consensus, this is the new (incoming) set.
    pub voters: BTreeSet<NodeId>,
    /// The old voters during joint consensus, and otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that receive the log but do not vote. Disjoint from the voters.
    pub learners: BTreeSet<NodeId>,
    /// Outgoing voters that become learners when the cluster leaves joint consensus.
    pub learners_next: BTreeSet<NodeId>,
    /// Whether the leader leaves joint consensus automatically once the entry that began joint consensus has
    /// committed.
    pub auto_leave: bool,
    /// Data that the driver stores with the membership, such as member names and addresses. The Raft core
    /// does not interpret this data.
    pub context: Bytes,
}

/// A change to one node's membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Adds a node as a voter, or promotes a learner.
    AddVoter(NodeId),
    /// Adds a node as a learner, or demotes a voter.
    AddLearner(NodeId),
    /// Removes a member.
    Remove(NodeId),
}

impl Change {
    /// Returns the node that this membership change affects.
    pub fn node(self) -> NodeId {
        match self {
            Change::AddVoter(id) | Change::AddLearner(id) | Change::Remove(id) => id,
        }
    }
}

/// The reason why a membership change is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ChangeError {
    /// The cluster must leave joint consensus before the next membership change.
    #[error("the membership is joint")]
    AlreadyJoint,
    /// The cluster cannot leave joint consensus because it is not in joint consensus.
    #[error("the membership is not joint")]
    NotJoint,
    /// Joint consensus needs outgoing voters, but the current membership has no voters.
    #[error("a membership without voters cannot become joint")]
    NoVoters,
    /// The membership change would leave the cluster without voters.
    #[error("the change removes all voters")]
    RemovesAllVoters,
    /// The membership change affects more than one voter, which requires joint consensus.
    #[error("more than one voter changes without a joint phase")]
    NeedsJoint,
    /// The membership change removes a node that is not a member.
    #[error("node {0} is not a member")]
    UnknownMember(NodeId),
    /// The membership change refers to node ID 0, which is invalid.
    #[error("0 is not a valid node identity")]
    ZeroNode,
}

/// The reason why a membership entry cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    /// A newer version of Balsa wrote the membership entry. The node must stop instead of skipping the entry
    /// (hazard 49).
    #[error("the membership has unknown version {0}")]
    UnknownVersion(u8),
    /// The encoded membership is too short or too long.
    #[error("the membership has the wrong length")]
    WrongLength,
    /// The decoded membership violates its invariants, for example by listing a node as both voter and
    /// learner.
    #[error("the membership's voters and learners are inconsistent")]
    Inconsistent,
}

/// The format version, stored in the first byte of an encoded membership.
const VERSION: u8 = 1;

impl Membership {
    /// Creates a membership with the given voters and no learners.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Membership {
        Membership { voters: voters.into_iter().collect(), ..Membership::default() }
    }

    /// Returns whether the cluster is in joint consensus, with both old and new voters.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether the node is in the incoming or the outgoing set of voters.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Returns whether the node is a learner, which receives the log but does not vote.
    pub fn is_learner(&self, id: NodeId) -> bool {
        self.learners.contains(&id)
    }

    /// Returns whether the node is a voter or a learner.
    pub fn is_member(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.is_learner(id)
    }

    /// Returns the union of the incoming and outgoing voters, sorted by ID.
    pub fn all_voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.union(&self.outgoing).copied()
    }

    /// Returns all voters and learners.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.all_voters().chain(self.learners.iter().copied()).collect()
    }

    /// Applies membership changes that together add or remove at most one voter. The operation is idempotent.
    /// It ignores the removal of an unknown node, and any change to node 0.
    pub fn simple(&self, changes: &[Change]) -> Result<Membership, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::AlreadyJoint);
        }
        let next = self.clone().with_all(changes)?;
        if self.voters.symmetric_difference(&next.voters).count() > 1 {
            return Err(ChangeError::NeedsJoint);
        }
        Ok(next)
    }

    /// Enters joint consensus: the current voters become the outgoing set, and applying `changes` gives the
    /// incoming set.
    pub fn enter_joint(&self, auto_leave: bool, changes: &[Change]) -> Result<Membership, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::AlreadyJoint);
        }
        if self.voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        let joint = Membership { outgoing: self.voters.clone(), auto_leave, ..self.clone() };
        joint.with_all(changes)
    }

    /// Leaves joint consensus: drops the outgoing voters, and turns demoted voters into learners.
    pub fn leave_joint(&self) -> Result<Membership, ChangeError> {
        if !self.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        Ok(Membership {
            voters: self.voters.clone(),
            outgoing: BTreeSet::new(),
            learners: self.learners.union(&self.learners_next).copied().collect(),
            learners_next: BTreeSet::new(),
            auto_leave: false,
            context: self.context.clone(),
        })
    }

    /// Returns the membership that a leader should append for `changes`. Uses a single-step change if at most
    /// one voter is affected, and otherwise enters joint consensus with `auto_leave` set. Unlike
    /// [`Membership::simple`], this method rejects the removal of an unknown node.
    pub fn change(&self, changes: &[Change], context: Bytes) -> Result<Membership, ChangeError> {
        for change in changes {
            if change.node() == NodeId(0) {
                return Err(ChangeError::ZeroNode);
            }
            if let Change::Remove(id) = *change
                && !self.is_member(id)
            {
                return Err(ChangeError::UnknownMember(id));
            }
        }

        let mut next = match self.simple(changes) {
            Err(ChangeError::NeedsJoint) => self.enter_joint(true, changes)?,
            other => other?,
        };
        next.context = context;
        Ok(next)
    }

    /// Applies `changes` in order, and checks that a voter remains.
    fn with_all(mut self, changes: &[Change]) -> Result<Membership, ChangeError> {
        for &change in changes {
            self.apply(change);
        }
        if self.voters.is_empty() {
            return Err(ChangeError::RemovesAllVoters);
        }
        assert!(self.check(), "changes {changes:?} gave the inconsistent membership {self:?}");
        Ok(self)
    }

    /// Gives a node the role that `change` names, whatever its role was.
    fn apply(&mut self, change: Change) {
        let id = change.node();
        if id == NodeId(0) {
            return;
        }

        // The outgoing voters stay as they are until the cluster leaves joint consensus.
        self.voters.remove(&id);
        self.learners.remove(&id);
        self.learners_next.remove(&id);
        match change {
            Change::AddVoter(_) => self.voters.insert(id),
            // A demoted voter keeps voting in the outgoing set until the cluster leaves joint consensus.
            Change::AddLearner(_) if self.outgoing.contains(&id) => self.learners_next.insert(id),
            Change::AddLearner(_) => self.learners.insert(id),
            Change::Remove(_) => false,
        };
    }

    /// Returns whether the membership satisfies its invariants, for example that no node is both a voter and
    /// a learner. The module documentation lists them all.
    pub fn check(&self) -> bool {
        let joint = self.is_joint();
        self.learners.is_disjoint(&self.voters)
            && self.learners.is_disjoint(&self.outgoing)
            && self.learners_next.is_subset(&self.outgoing)
            && self.learners_next.is_disjoint(&self.voters)
            && (joint || (self.learners_next.is_empty() && !self.auto_leave))
    }

    /// Encodes the membership as the payload of a log entry. Each set is a `u32` count followed by that many
    /// `u64` IDs, all little-endian.
    /// ```text
    /// | version | auto_leave | voters | outgoing | learners | learners_next | context |
    /// ```
    pub fn encode(&self) -> Bytes {
        let sets = [&self.voters, &self.outgoing, &self.learners, &self.learners_next];
        let ids: usize = sets.iter().map(|set| set.len()).sum();
        let mut out = BytesMut::with_capacity(2 + 4 * sets.len() + 8 * ids + self.context.len());

        out.put_u8(VERSION);
        out.put_u8(u8::from(self.auto_leave));
        for set in sets {
            out.put_u32_le(set.len() as u32);
            for id in set {
                out.put_u64_le(id.0);
            }
        }
        out.put_slice(&self.context);
        out.freeze()
    }

    /// Decodes the payload of a membership entry. The `context` field shares the memory of `data`.
    pub fn decode(data: &Bytes) -> Result<Membership, DecodeError> {
        let mut rest = data.clone();
        match rest.try_get_u8() {
            Ok(VERSION) => {}
            Ok(other) => return Err(DecodeError::UnknownVersion(other)),
            Err(_) => return Err(DecodeError::WrongLength),
        }
        let auto_leave = match rest.try_get_u8() {
            Ok(0) => false,
            Ok(1) => true,
            Ok(_) => return Err(DecodeError::Inconsistent),
            Err(_) => return Err(DecodeError::WrongLength),
        };

        let mut sets: [BTreeSet<NodeId>; 4] = Default::default();
        for set in &mut sets {
            let count = rest.try_get_u32_le().map_err(|_| DecodeError::WrongLength)?;
            for _ in 0..count {
                let id = rest.try_get_u64_le().map_err(|_| DecodeError::WrongLength)?;
                set.insert(NodeId(id));
            }
        }

        let [voters, outgoing, learners, learners_next] = sets;
        let membership = Membership { voters, outgoing, learners, learners_next, auto_leave, context: rest };
        if membership.check() { Ok(membership) } else { Err(DecodeError::Inconsistent) }
    }
}
