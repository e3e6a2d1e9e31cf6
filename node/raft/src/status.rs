//! A point-in-time copy of a node's Raft state, for monitoring. Holding the copy does not block the node.

use crate::membership::Membership;
use crate::types::{Index, NodeId, Term};
use std::sync::Arc;

/// A node's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Role {
    /// A voter or learner that follows a leader, or is waiting for one.
    Follower,
    /// A node that is running a pre-vote to check whether it could win an election.
    PreCandidate,
    /// A node that is requesting votes in an election.
    Candidate,
    /// The node that accepts proposals and replicates the log in this term.
    Leader,
}

/// A node's Raft state and, on a leader, the replication progress of its peers.
#[derive(Clone, Debug)]
pub struct Status {
    /// This node's ID.
    pub id: NodeId,
    /// This node's role.
    pub role: Role,
    /// This node's current term.
    pub term: Term,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The candidate that this node voted for in the current term, if any.
    pub vote: Option<NodeId>,
    /// The highest log index known to be committed.
    pub commit: Index,
    /// The highest log index that has been reported as applied to the state machine.
    pub applied: Index,
    /// The index of the last log entry.
    pub last: Index,
    /// The index of the last log entry that is durable on this node.
    pub stable: Index,
    /// The index of the first log entry, or `last + 1` if the log is empty.
    pub first: Index,
    /// The replication progress of each peer, sorted by ID. Empty unless this node is the leader.
    pub peers: Vec<PeerStatus>,
    /// The latest membership in the log, whether or not it is committed.
    pub membership: Arc<Membership>,
    /// Whether the cluster is in joint consensus, in which both the old and the new voters must form a
    /// quorum.
    pub is_joint: bool,
    /// The target of the leadership transfer in progress, if any.
    pub transferring_to: Option<NodeId>,
    /// The current minimum election timeout, in ticks, after adapting to network and disk delays.
    pub election_timeout_ticks: u32,
}

/// The replication progress of one peer, as tracked by the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer's ID.
    pub id: NodeId,
    /// The last index known to match the leader's log and be durable on the peer.
    pub matched: Index,
    /// The index of the next entry to send to the peer.
    pub next: Index,
    /// The peer's replication state: probe, replicate or snapshot.
    pub state: PeerState,
    /// Whether the peer has responded since the leader's last quorum check.
    pub active: bool,
}

/// The mode in which the leader replicates to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum PeerState {
    /// The leader sends one append at a time to find where the peer's log matches its own.
    Probe,
    /// The leader pipelines appends without waiting for responses.
    Replicate,
    /// The leader sends only heartbeats while the driver transfers a snapshot to the peer.
    Snapshot,
}
