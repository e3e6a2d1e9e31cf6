//! What the engine publishes about itself: read by listeners, metrics and tests, written only by the engine.

use balsa_raft::{Index, NodeId, Term};
use balsa_store::FIRST_LEVEL;
use std::collections::BTreeSet;
use std::fmt;

/// A cluster's identity, created at founding. Never 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The stage of a node's life.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// A blank disk that waits to found a cluster with its peers.
    Founding,
    /// A blank disk that asks a running cluster to add it.
    Joining,
    /// A member (or a learner) of a cluster.
    Running,
    /// The node was removed from the cluster while it ran: it serves nothing, and joins anew when it is started again.
    Removed,
    /// It hands over, drains and stops.
    Stopping,
}

/// A node's role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Follows, votes.
    Follower,
    /// Asks for votes (or for pre-votes).
    Candidate,
    /// Leads.
    Leader,
    /// Replicates, does not vote.
    Learner,
}

/// A member, as the cluster's membership records it, and what this node knows of its state.
#[derive(Clone, PartialEq, Debug)]
pub struct MemberStatus {
    /// Its identity.
    pub id: NodeId,
    /// Its slot: the stable name under which it is replaced.
    pub slot: u32,
    /// Where peers reach it (`host:port`).
    pub peer_address: String,
    /// Where clients reach it (`host:port`): a hint.
    pub client_address: String,
    /// Votes.
    pub voter: bool,
    /// The leader makes it a voter once it has caught up.
    pub promote: bool,
    /// The last index that it is known to hold durably, as the leader knows or recently said.
    pub match_index: Option<Index>,
    /// Whether it responds to the leader and has no disabling impairment, as the leader knows or recently said.
    pub active: Option<bool>,
    /// Its fault, if it has one and is not known to be silent.
    pub impairment: Option<Impairment>,
    /// The software version that it last reported, if any.
    pub version: Option<String>,
    /// The feature level that it supports, as it last reported.
    pub feature_level: Option<u32>,
    /// Its disk is nearly full, as it last reported.
    pub is_low_on_disk: bool,
    /// How long ago this node itself heard from it, in ms; `None`: not since its own start.
    pub heard_ms_ago: Option<u64>,
    /// The free space on its disk in bytes, as it last reported.
    pub free_bytes: Option<u64>,
}

/// The engine's state at one moment.
#[derive(Clone, Debug)]
pub struct Status {
    /// The cluster; `None` before founding or joining.
    pub cluster: Option<ClusterId>,
    /// This node; `None` before founding or joining.
    pub node: Option<NodeId>,
    /// This node's slot.
    pub slot: u32,
    /// The stage of its life.
    pub phase: Phase,
    /// What the node waits for, if it waits, for people to read.
    pub waiting_for: Option<String>,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader it knows.
    pub leader: Option<NodeId>,
    /// The oldest entry still in the log.
    pub first_index: Index,
    /// The newest entry in the log.
    pub last_index: Index,
    /// Committed up to here.
    pub commit_index: Index,
    /// Applied up to here.
    pub applied_index: Index,
    /// This node has applied what was committed when it first heard from its leader after its start.
    pub caught_up: bool,
    /// The cluster's feature level, as far as this node has applied.
    pub feature_level: u32,
    /// Cluster time in ms: the leader's own, or an estimate of it.
    pub cluster_time_ms: u64,
    /// Why writes that need room are refused, if they are.
    pub storage_full: Option<String>,
    /// The size of this node's store on disk; `None`: not measured yet.
    pub store_bytes: Option<u64>,
    /// The members, by slot.
    pub members: Vec<MemberStatus>,
    /// Leader changes seen since start.
    pub leader_changes: u64,
}

/// A node that is no member yet.
impl Default for Status {
    fn default() -> Status {
        Status {
            cluster: None,
            node: None,
            slot: 0,
            phase: Phase::Founding,
            waiting_for: None,
            role: Role::Follower,
            term: Term(0),
            leader: None,
            first_index: Index::ZERO,
            last_index: Index::ZERO,
            commit_index: Index::ZERO,
            applied_index: Index::ZERO,
            caught_up: false,
            feature_level: FIRST_LEVEL,
            cluster_time_ms: 0,
            storage_full: None,
            store_bytes: None,
            members: Vec::new(),
            leader_changes: 0,
        }
    }
}

impl Status {
    /// Whether this node is to become a voter, and is not one yet.
    pub fn awaits_vote(&self) -> bool {
        self.members.iter().any(|member| Some(member.id) == self.node && member.promote && !member.voter)
    }

    /// The client address of the leader, if known.
    pub fn leader_client_address(&self) -> Option<&str> {
        let leader = self.leader?;
        self.members.iter().find(|m| m.id == leader).map(|m| m.client_address.as_str())
    }
}

/// A fault of a member that still responds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Impairment {
    /// Its disk has no space for log entries.
    DiskFull,
    /// Its syncs fail, or take too long for an election to finish.
    DiskStalled,
    /// It has not acknowledged entries that the leader appended several seconds ago.
    Behind,
    /// It reaches the leader, but not another voter. The two cannot elect a leader together.
    Partitioned,
    /// Its syncs are slow, but it can be part of a quorum.
    DiskSlow,
}

impl Impairment {
    /// Returns whether the member must be left out when counting how many others may fail.
    pub fn is_disabling(self) -> bool {
        self != Impairment::DiskSlow
    }
}

/// A node's report about itself. The default reports no fault.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SelfReport {
    /// The fault of its disk.
    pub disk: Option<Impairment>,
    /// The members to which it has no connection.
    pub disconnected: BTreeSet<NodeId>,
}
