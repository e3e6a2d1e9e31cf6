//! The cluster's state, and requests to change its members.
//!
//! IDs are hexadecimal strings, because they use all 64 bits, which many JSON parsers would round.

use crate::kv::present;
use serde::{Deserialize, Serialize};

/// The feature level from which a cluster, and a backup of it, may have roles and tokens.
pub const ACCESS_LEVEL: u32 = 3;

/// The answer to `GET /v1/cluster`: what the answering node knows, whether or not there is a leader.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterAnswer {
    /// The cluster; `None` before founding or joining.
    pub cluster: Option<String>,
    /// The answering node; `None` before founding or joining.
    pub node: Option<String>,
    /// Its slot.
    pub slot: u32,
    /// Its software version.
    pub version: String,
    /// Its phase of life.
    pub phase: Phase,
    /// What it is waiting for, in words.
    pub waiting_for: Option<String>,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The current leader, as far as it knows.
    pub leader: Option<String>,
    /// The leader's client address, `host:port`.
    pub leader_address: Option<String>,
    /// The number of leader changes since it started.
    pub leader_changes: u64,
    /// The index of the oldest entry in its log.
    pub first_index: u64,
    /// The index of the newest entry in its log.
    pub last_index: u64,
    /// Its commit index.
    pub commit_index: u64,
    /// Whether it has applied everything that was committed when it first heard from its leader.
    pub caught_up: bool,
    /// The cluster's feature level, as far as it has applied the log; 0: not reported.
    #[serde(default)]
    pub feature_level: u32,
    /// Why writes that need space are refused, as far as it knows; absent: they are accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_full: Option<String>,
    /// Its store.
    pub store: StoreState,
    /// The members, by slot.
    pub members: Vec<Member>,
}

/// The state of a node's store at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreState {
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The store's revision.
    pub revision: u64,
    /// A digest of everything applied, including refused commands, as 32 hexadecimal digits. Nodes with the same
    /// `applied_index` have the same digest. Empty unless the caller may read all keys.
    pub digest: String,
}

/// A member, with what the answering node knows about it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Member {
    /// Its ID.
    pub id: String,
    /// Its slot, a stable number: a new node with the same slot replaces it.
    pub slot: u32,
    /// Whether it votes.
    pub membership: MembershipKind,
    /// Whether it leads, as far as the answering node knows.
    pub leader: bool,
    /// The address for peers, `host:port`.
    pub peer_address: String,
    /// The address for clients, `host:port`.
    pub client_address: String,
    /// The index of the newest entry that it has on disk, according to the leader.
    pub match_index: Option<u64>,
    /// How many entries it is behind the answering node's log.
    pub lag: Option<u64>,
    /// Whether it responds.
    pub health: Health,
    /// The software version that it last reported.
    pub version: Option<String>,
    /// The highest feature level that it accepts, as last reported.
    #[serde(default)]
    pub feature_level: Option<u32>,
    /// Whether its disk is nearly full, as last reported.
    #[serde(default)]
    pub disk_low: bool,
}

/// A node's phase of life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Waits for its peers to found a cluster.
    Founding,
    /// Asks a running cluster to add it.
    Joining,
    /// A member of a cluster.
    Running,
    /// Removed from the cluster: it serves no requests, and joins as a new member when it is restarted.
    Removed,
    /// Hands over leadership, finishes requests and stops.
    Stopping,
    /// A value that this build does not know.
    #[serde(other)]
    Other,
}

/// A node's role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Follows and votes.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
    /// Replicates the log, but does not vote.
    Learner,
    /// A value that this build does not know.
    #[serde(other)]
    Other,
}

/// Whether a member votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum MembershipKind {
    /// Votes.
    Voter,
    /// Replicates the log, but does not vote.
    Learner,
    /// A value that this build does not know.
    #[serde(other)]
    Other,
}

/// Whether a member responds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// It responds to the leader and acknowledges writes. Without a leader: it is the responding node, and its disk works.
    Healthy,
    /// It does not respond to the leader, or cannot be part of a quorum, for example because its disk is full.
    Unreachable,
    /// The answering node does not know, because it knows no leader.
    Unknown,
    /// A value that this build does not know.
    #[serde(other)]
    Other,
}

/// The body of `POST /v1/cluster/members`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddMember {
    /// The new node's ID, which it generated itself: up to 16 hexadecimal digits, not 0.
    pub id: String,
    /// Its slot. Default: the lowest free one.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    /// The address for peers, `host:port`.
    pub peer_address: String,
    /// The address for clients, `host:port`.
    pub client_address: String,
}

/// The body of `POST /v1/cluster/transfer-leadership`; it may be empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TransferLeadership {
    /// The ID of the new leader. Default: the voter with the most complete log.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The answer to a change of members or leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MembershipAnswer {
    /// The cluster.
    pub cluster: String,
    /// The new membership, by slot.
    pub members: Vec<MemberAddress>,
}

/// A member in a [`MembershipAnswer`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberAddress {
    /// Its ID.
    pub id: String,
    /// Its slot.
    pub slot: u32,
    /// Whether it votes.
    pub membership: MembershipKind,
    /// The address for peers, `host:port`.
    pub peer_address: String,
    /// The address for clients, `host:port`.
    pub client_address: String,
}

/// The answer to `GET /readyz?verbose`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReadyAnswer {
    /// Whether all checks passed.
    pub ready: bool,
    /// The checks.
    pub checks: Vec<Check>,
}

/// A condition for readiness.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Check {
    /// Its name.
    pub name: String,
    /// Whether it passed.
    pub ok: bool,
    /// The result in words.
    pub detail: String,
}
