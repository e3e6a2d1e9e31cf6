//! Administrative requests, and the errors with which writes, reads and administrative requests fail.

use crate::limit::Limit;
use crate::status::ClusterId;
use balsa_raft::NodeId;
use balsa_store::command::{self, CommandResult, Priority, Reply};

/// A membership change or leadership transfer, requested by an operator or a joining node.
#[derive(Clone, PartialEq, Debug)]
pub enum AdminRequest {
    /// Add a new node as a learner (non-voting member), which the leader promotes to a voter once its log has
    /// caught up.
    AddMember {
        /// The new node's ID, which it generated and stored on its disk.
        id: NodeId,
        /// The member slot (a stable number that a member's replacement takes over) for the new node, or
        /// `None` for the lowest free slot.
        slot: Option<u32>,
        /// The new node's address for peers.
        peer_address: String,
        /// The new node's address for clients.
        client_address: String,
    },
    /// Promote a learner to a voter.
    Promote {
        /// The learner to promote.
        id: NodeId,
    },
    /// Remove a member.
    Remove {
        /// The member to remove.
        id: NodeId,
    },
    /// Transfer leadership to another voter.
    TransferLeadership {
        /// The new leader, or `None` for the most up-to-date voter.
        to: Option<NodeId>,
    },
}

/// The response to a successful [`AdminRequest`].
#[derive(Clone, PartialEq, Debug)]
pub struct AdminReply {
    /// The cluster's members after the administrative request was carried out.
    pub members: Vec<MemberSummary>,
    /// The cluster's ID.
    pub cluster: ClusterId,
}

/// A member in an [`AdminReply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberSummary {
    /// The member's node ID.
    pub id: NodeId,
    /// The member's slot: a stable number that its replacement takes over.
    pub slot: u32,
    /// The member's address for peers.
    pub peer_address: String,
    /// The member's address for clients.
    pub client_address: String,
    /// Whether the member is a voter rather than a learner.
    pub is_voter: bool,
}

/// The reason why no leader accepted a request. The request had no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unavailable {
    /// No leader was found before the deadline.
    #[error("no leader")]
    NoLeader,
    /// A queue is full, or the request was throttled.
    #[error("overloaded: {0}")]
    Overloaded(Limit),
    /// This node's store is damaged.
    #[error("this node's store is damaged; use another node, and see `balsa status`")]
    Damaged,
    /// This node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// This node was removed from the cluster.
    #[error("this node was removed from the cluster; use {ask} instead")]
    Removed {
        /// The client addresses of the remaining members, for the caller to try instead.
        ask: String,
    },
    /// A majority of the voters has other data than this node.
    #[error("this node's data has diverged from the majority's; use {ask} instead, and see `balsa status`")]
    Diverged {
        /// The client addresses of the other members, for the caller to try instead.
        ask: String,
    },
}

/// The reason why a write failed. Only [`WriteError::Unknown`] leaves open whether it was applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriteError {
    /// No leader accepted the write, so it was not applied.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The write needs a higher feature level than the cluster has, so it was not applied.
    #[error("this needs feature level {needed}, but the cluster is at {level}: {held_by}")]
    FeatureLevel {
        /// The feature level that the write needs.
        needed: u32,
        /// The cluster's current feature level.
        level: u32,
        /// A description of the members that prevent the cluster's feature level from being raised.
        held_by: String,
    },
    /// The write needs disk space that the cluster lacks, so it was not applied.
    #[error("not enough storage space: {why}")]
    StorageFull {
        /// A description of the full disks or the exceeded quota.
        why: String,
    },
    /// A later leader overwrote the write's entry, so it was not applied.
    #[error("the write was overwritten by a later leader")]
    Overwritten,
    /// The write may or may not have been applied.
    #[error("the outcome is unknown: {why}")]
    Unknown {
        /// The failure that left the write's outcome unknown.
        why: &'static str,
    },
}

/// The reason why a linearizable read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader accepted the read.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// A leader is known, but the read was not confirmed and applied before its deadline.
    #[error("not confirmed by a quorum in time")]
    NotConfirmed,
}

/// The reason why an [`AdminRequest`] failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdminError {
    /// No leader accepted the request, so nothing changed.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The leader rejected the request for the given reason. Nothing changed.
    #[error("{0}")]
    Rejected(String),
    /// The administrative request names a node ID that is not a member of the cluster.
    #[error("no member {0}")]
    NoSuchMember(NodeId),
    /// Another membership change is in progress. The rejected request can be retried.
    #[error("another membership change is in progress")]
    Busy,
    /// The requested membership change or leadership transfer may or may not have been made.
    #[error("the outcome is unknown: {why}")]
    Unknown {
        /// The failure that left the administrative request's outcome unknown.
        why: &'static str,
    },
}

/// Converts the reply to a retried write into its response, given that an earlier attempt may have been
/// applied.
///
/// A rejection says nothing about the earlier attempt, which may have succeeded before its session or
/// permission ended, or may still arrive. The client has seen only one attempt, so it would conclude that the
/// write was not applied.
pub(crate) fn response_to_retry(command: &[u8], reply: Reply) -> Result<Reply, WriteError> {
    match &reply.result {
        // No renewal brings a lease back, and the holder must learn of the loss at once.
        Some(CommandResult::NoLease(_)) if command::priority_of(command) == Some(Priority::Renewal) => {
            Ok(reply)
        }
        Some(result) if result.is_rejection() => {
            Err(WriteError::Unknown { why: "an earlier attempt may have been applied" })
        }
        _ => Ok(reply),
    }
}
