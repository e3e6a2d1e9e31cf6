//! Pure rules that decide which member the leader removes after a StatefulSet is scaled in.
//!
//! - A decision needs a freshly read StatefulSet with at least one replica. No member is removed if the
//!   StatefulSet is missing, being deleted or scaled to zero, or if the API server does not respond, because
//!   the Pods may come back with their volumes.
//! - Members are removed one at a time, and only by a leader that stays. A leader that is itself scaled in
//!   first transfers leadership to a voter that stays.
//! - No member is removed until the replica count has been stable for `ENDPOINT_REMOVAL_DELAY`. Until then,
//!   Services may still route clients to the departing Pods, and a removed member cannot serve them. The
//!   delay also leaves time to correct a mistyped replica count.
//! - The least valuable member is removed first: learners, then unresponsive voters, then the highest slot,
//!   which matches the order in which a StatefulSet deletes Pods.
//!
//! This module does not check whether a removal would lose the quorum. The engine rejects such a removal, and
//! the leader retries later.

use super::ENDPOINT_REMOVAL_DELAY;
use balsa_engine::status::{MemberStatus, Status};
use balsa_raft::NodeId;
use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

/// The fields of a StatefulSet that affect cluster membership and Pod shutdown.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StatefulSet {
    /// The desired number of Pods.
    pub replicas: u32,
    /// The ordinal of the first Pod, usually 0. A Pod's ordinal is also its member slot.
    pub first_ordinal: u32,
    /// Whether the StatefulSet has a deletion timestamp.
    pub being_deleted: bool,
    /// The Pods' termination grace period.
    pub grace_period: Duration,
    /// Whether some Pod is ready but has not yet been ready for `minReadySeconds`.
    pub is_settling: bool,
}

/// The result of reading the StatefulSet from the API server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StatefulSetLookup {
    /// The StatefulSet exists.
    Found(StatefulSet),
    /// The API server reports that the StatefulSet does not exist.
    Missing,
    /// The StatefulSet request failed or its response was invalid. Contains the error message.
    NoResponse(String),
}

/// The reason why a StatefulSet lookup must not be used to decide which members to remove.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Inconclusive {
    /// The API server gave no valid response. Contains the error message.
    NoResponse(String),
    /// The StatefulSet does not exist.
    Missing,
    /// The StatefulSet is being deleted.
    BeingDeleted,
    /// The StatefulSet is scaled to zero.
    NoReplicas,
}

impl fmt::Display for Inconclusive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Inconclusive::NoResponse(why) => write!(f, "the API server does not answer ({why})"),
            Inconclusive::Missing => write!(f, "there is no such StatefulSet"),
            Inconclusive::BeingDeleted => write!(f, "the StatefulSet is being deleted"),
            Inconclusive::NoReplicas => write!(f, "the StatefulSet is scaled to zero"),
        }
    }
}

impl StatefulSetLookup {
    /// Returns the StatefulSet if it is safe to base membership decisions on it.
    fn conclusive(&self) -> Result<&StatefulSet, Inconclusive> {
        match self {
            StatefulSetLookup::NoResponse(why) => Err(Inconclusive::NoResponse(why.clone())),
            StatefulSetLookup::Missing => Err(Inconclusive::Missing),
            StatefulSetLookup::Found(set) if set.being_deleted => Err(Inconclusive::BeingDeleted),
            StatefulSetLookup::Found(set) if set.replicas == 0 => Err(Inconclusive::NoReplicas),
            StatefulSetLookup::Found(set) => Ok(set),
        }
    }

    /// Returns whether the StatefulSet includes the Pod for member slot `slot`. `Ok(false)` means that the
    /// Pod was scaled in.
    pub fn wants(&self, slot: u32) -> Result<bool, Inconclusive> {
        self.conclusive().map(|set| set.wants(slot))
    }
}

impl StatefulSet {
    fn wants(&self, slot: u32) -> bool {
        slot.checked_sub(self.first_ordinal).is_some_and(|offset| offset < self.replicas)
    }
}

/// The leader's next step toward a membership that matches the StatefulSet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Remove a member whose Pod was scaled in.
    Remove {
        /// The ID of the member to remove.
        id: NodeId,
        /// The member slot (Pod ordinal) of the member to remove.
        slot: u32,
    },
    /// Transfer leadership, because the leader's own Pod was scaled in. The new leader continues the
    /// removals.
    HandOver {
        /// The ID of the new leader.
        to: NodeId,
        /// The member slot (Pod ordinal) of the new leader.
        slot: u32,
    },
    /// Leave the membership as it is for now.
    NoChange(NoChangeReason),
}

/// The reason why the leader removes no member from the cluster for now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NoChangeReason {
    /// Every member has a Pod in the StatefulSet.
    AllWanted,
    /// The StatefulSet is unavailable, being deleted or scaled to zero.
    Inconclusive(Inconclusive),
    /// The StatefulSet's replica count changed too recently to remove a member.
    JustChanged,
    /// None of the members that remain after the scale-in is a voter yet.
    NoVoterStays,
    /// The leader was scaled in, but no remaining voter is responsive enough to take over.
    NobodyTakesOver,
}

impl fmt::Display for NoChangeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoChangeReason::AllWanted => write!(f, "every member has a Pod in the StatefulSet"),
            NoChangeReason::Inconclusive(why) => why.fmt(f),
            NoChangeReason::JustChanged => write!(f, "the StatefulSet has changed just now"),
            NoChangeReason::NoVoterStays => write!(f, "none of the remaining members is a voter yet"),
            NoChangeReason::NobodyTakesOver => {
                write!(f, "this leader was scaled in, but no remaining voter is responding")
            }
        }
    }
}

/// Returns the leader's next step toward a membership that matches the StatefulSet. `unchanged_for` is how
/// long the leader has seen the same set of desired Pods.
pub fn decide(seen: &StatefulSetLookup, unchanged_for: Duration, status: &Status) -> Decision {
    let set = match seen.conclusive() {
        Ok(set) => set,
        Err(why) => return Decision::NoChange(NoChangeReason::Inconclusive(why)),
    };

    let (staying, leaving): (Vec<&MemberStatus>, Vec<&MemberStatus>) =
        status.members.iter().partition(|member| set.wants(member.slot));

    // A member counts as responsive if the leader has heard from it recently, or if it is the leader.
    let responds = |member: &MemberStatus| status.node == Some(member.id) || member.active == Some(true);
    // `false` sorts first, so learners leave before voters, and unresponsive members before responsive ones.
    let next = leaving.iter().min_by_key(|member| (member.voter, responds(member), Reverse(member.slot)));
    let Some(next) = next else { return Decision::NoChange(NoChangeReason::AllWanted) };

    if !staying.iter().any(|member| member.voter) {
        return Decision::NoChange(NoChangeReason::NoVoterStays);
    }

    // A leader that is scaled in hands over to the most up-to-date voter that stays. That removes no member,
    // so it needs no delay.
    if leaving.iter().any(|member| status.node == Some(member.id)) {
        let successors = staying.iter().filter(|member| member.voter && responds(member));
        return match successors.max_by_key(|member| (member.match_index, Reverse(member.slot))) {
            Some(successor) => Decision::HandOver { to: successor.id, slot: successor.slot },
            None => Decision::NoChange(NoChangeReason::NobodyTakesOver),
        };
    }

    if unchanged_for < ENDPOINT_REMOVAL_DELAY {
        return Decision::NoChange(NoChangeReason::JustChanged);
    }
    Decision::Remove { id: next.id, slot: next.slot }
}

#[cfg(test)]
mod tests;
