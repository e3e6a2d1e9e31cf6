//! What a node shows of itself. This is a copy: keeping it blocks nothing.

use crate::membership::Membership;
use crate::types::{Index, NodeId, Term};
use std::sync::Arc;

/// A node's role in its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Role {
    /// Follows a leader or waits for one. Voters and learners alike.
    Follower,
    /// Asks whether it would get votes.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
}

/// What a node knows of itself and, as leader, of its peers.
#[derive(Clone, Debug)]
pub struct Status {
    /// This node.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// The node it voted for in this term.
    pub vote: Option<NodeId>,
    /// The last index it knows to be committed.
    pub commit: Index,
    /// The last index that its driver has reported as applied.
    pub applied: Index,
    /// The last index of its log.
    pub last: Index,
    /// The last index of its log that is durable.
    pub stable: Index,
    /// The first index that is still in its log; `last + 1` if there is none.
    pub first: Index,
    /// What a leader knows of each peer, ordered by identity; empty on other nodes.
    pub peers: Vec<PeerStatus>,
    /// The effective membership.
    pub membership: Arc<Membership>,
    /// Whether the membership is joint.
    pub is_joint: bool,
    /// The target of a leadership transfer that is under way.
    pub transferring_to: Option<NodeId>,
    /// The current shortest election timeout in ticks, adapted to links and disks.
    pub election_timeout_ticks: u32,
}

/// What a leader knows of one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer.
    pub id: NodeId,
    /// The peer's log equals the leader's up to here, durably.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// The leader's way of sending to it.
    pub state: PeerState,
    /// Whether it was heard from since the last quorum check.
    pub active: bool,
}

/// How a leader sends to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum PeerState {
    /// One append at a time, to find where the logs match.
    Probe,
    /// Appends one after another, without waiting for answers.
    Replicate,
    /// Only heartbeats: it needs a snapshot, which the driver sends.
    Snapshot,
}
