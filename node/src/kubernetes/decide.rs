//! What a StatefulSet means for the membership: which members are wanted, which one leaves next, and when nothing may be
//! concluded.
//!
//! Pure. The rules (hazards 19, 50, 51):
//! - Only a StatefulSet that was just read, is not being deleted, and wants at least one replica counts. If it is missing,
//!   being deleted or wants no replicas, or if the API server does not answer, no member is removed: the Pods may come back,
//!   with their volumes.
//! - Members are removed one at a time, and only by a leader that stays. A leader that has to leave first hands over to a
//!   voter that stays.
//! - No member is removed before the StatefulSet has wanted the same Pods for `FORGET_TIME`. Until then, Services may still
//!   send clients to the Pods that leave, and a removed member answers none. It also leaves time to correct a wrong size.
//! - Members whose removal costs least leave first: learners, then voters that do not answer, then the highest slot, which
//!   is also the order of the StatefulSet.
//!
//! This module does not judge whether a removal would lose the quorum: the engine refuses it then, and the leader tries
//! again later.

use super::FORGET_TIME;
use balsa_engine::status::{MemberStatus, Status};
use balsa_raft::NodeId;
use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

/// What the membership and the end of a Pod depend on in a StatefulSet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StatefulSet {
    /// How many Pods it wants.
    pub replicas: u32,
    /// The ordinal of its first Pod, usually 0. A Pod's ordinal is the slot of its member.
    pub first_ordinal: u32,
    /// It was deleted, and its Pods are being removed.
    pub being_deleted: bool,
    /// How long its Pods may take to stop.
    pub grace_period: Duration,
    /// A Pod is ready, but has not been for as long as `minReadySeconds` wants.
    pub is_settling: bool,
}

/// The result of asking for the StatefulSet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    /// It exists.
    Found(StatefulSet),
    /// The API server says that it does not exist.
    Missing,
    /// There was no usable answer.
    Unanswered(String),
}

/// Why no conclusion can be drawn.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unsaid {
    /// The API server does not answer.
    Unanswered(String),
    /// There is no such StatefulSet.
    Missing,
    /// It is being deleted.
    BeingDeleted,
    /// It wants no Pods: the cluster is scaled to zero.
    NoReplicas,
}

impl fmt::Display for Unsaid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unsaid::Unanswered(why) => write!(f, "the API server does not answer ({why})"),
            Unsaid::Missing => write!(f, "there is no such StatefulSet"),
            Unsaid::BeingDeleted => write!(f, "the StatefulSet is being deleted"),
            Unsaid::NoReplicas => write!(f, "the StatefulSet wants no replicas"),
        }
    }
}

impl Seen {
    /// The StatefulSet, if conclusions may be drawn from it.
    fn said(&self) -> Result<&StatefulSet, Unsaid> {
        match self {
            Seen::Unanswered(why) => Err(Unsaid::Unanswered(why.clone())),
            Seen::Missing => Err(Unsaid::Missing),
            Seen::Found(set) if set.being_deleted => Err(Unsaid::BeingDeleted),
            Seen::Found(set) if set.replicas == 0 => Err(Unsaid::NoReplicas),
            Seen::Found(set) => Ok(set),
        }
    }

    /// Whether the Pod of this slot is wanted; `Ok(false)`: it was scaled in.
    pub fn wants(&self, slot: u32) -> Result<bool, Unsaid> {
        self.said().map(|set| set.wants(slot))
    }
}

impl StatefulSet {
    fn wants(&self, slot: u32) -> bool {
        slot.checked_sub(self.first_ordinal).is_some_and(|place| place < self.replicas)
    }
}

/// What the leader does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Remove this member.
    Remove {
        /// Which.
        id: NodeId,
        /// Its slot.
        slot: u32,
    },
    /// This leader has to leave: hand over to a voter that stays, which continues.
    HandOver {
        /// The new leader.
        to: NodeId,
        /// Its slot.
        slot: u32,
    },
    /// Nothing.
    Nobody(Reason),
}

/// Why no member is removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Every member is wanted.
    AllWanted,
    /// No conclusion can be drawn from the StatefulSet.
    Unsaid(Unsaid),
    /// The StatefulSet has wanted these Pods for too short a time.
    JustChanged,
    /// None of the members that stay is a voter yet.
    NoVoterStays,
    /// This leader has to leave, but no voter that stays answers.
    NobodyTakesOver,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::AllWanted => write!(f, "all members are wanted"),
            Reason::Unsaid(unsaid) => unsaid.fmt(f),
            Reason::JustChanged => write!(f, "the StatefulSet has changed just now"),
            Reason::NoVoterStays => write!(f, "none of the members that stay is a voter yet"),
            Reason::NobodyTakesOver => {
                write!(f, "this leader has to leave, but no voter that stays answers")
            }
        }
    }
}

/// What the leader does next. `unchanged_for`: how long it has seen the StatefulSet want the same Pods.
pub fn decide(seen: &Seen, unchanged_for: Duration, status: &Status) -> Decision {
    let set = match seen.said() {
        Ok(set) => set,
        Err(unsaid) => return Decision::Nobody(Reason::Unsaid(unsaid)),
    };
    let (staying, leaving): (Vec<&MemberStatus>, Vec<&MemberStatus>) =
        status.members.iter().partition(|member| set.wants(member.slot));
    // As far as the leader knows; it always counts itself.
    let answers = |member: &MemberStatus| status.node == Some(member.id) || member.active == Some(true);
    let next = leaving.iter().min_by_key(|member| (member.voter, answers(member), Reverse(member.slot)));
    let Some(next) = next else { return Decision::Nobody(Reason::AllWanted) };
    if !staying.iter().any(|member| member.voter) {
        return Decision::Nobody(Reason::NoVoterStays);
    }
    if leaving.iter().any(|member| status.node == Some(member.id)) {
        let successors = staying.iter().filter(|member| member.voter && answers(member));
        return match successors.max_by_key(|member| (member.match_index, Reverse(member.slot))) {
            Some(successor) => Decision::HandOver { to: successor.id, slot: successor.slot },
            None => Decision::Nobody(Reason::NobodyTakesOver),
        };
    }
    if unchanged_for < FORGET_TIME {
        return Decision::Nobody(Reason::JustChanged);
    }
    Decision::Remove { id: next.id, slot: next.slot }
}

#[cfg(test)]
mod tests;
