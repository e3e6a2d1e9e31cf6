//! Cluster status, readiness and membership changes.
//!
//! Node and cluster IDs are hexadecimal strings, because many JSON parsers would round a 64-bit number.

use crate::access::Security;
use crate::backup_status::BackupStatus;
use crate::history::HistoryStatus;
use crate::kv::present;
pub use crate::problem::Check;
use crate::verdict::{Diagnostics, Finding, Standing, Topology, Verdict};
use serde::{Deserialize, Serialize};

/// The lowest feature level at which a cluster, or a backup of it, can contain roles and tokens.
pub const ACCESS_LEVEL: u32 = 3;

/// The response to `GET /v1/cluster`: the responding node's view of the cluster. The node responds even without a
/// leader.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ClusterAnswer {
    /// The cluster's ID, or `None` until the node has bootstrapped or joined a cluster.
    pub cluster: Option<String>,
    /// The responding node's ID, or `None` until it has bootstrapped or joined a cluster.
    pub node: Option<String>,
    /// The responding node's slot: its stable number in the cluster.
    pub slot: u32,
    /// The responding node's software version.
    pub version: String,
    /// The responding node's lifecycle phase.
    pub phase: Phase,
    /// A description of what the node is waiting for before it can serve requests.
    pub waiting_for: Option<String>,
    /// The responding node's Raft role.
    pub role: Role,
    /// The responding node's current Raft term.
    pub term: u64,
    /// The ID of the current leader, if the responding node knows one.
    pub leader: Option<String>,
    /// The leader's client address, `host:port`.
    pub leader_address: Option<String>,
    /// The number of leader changes since the responding node started.
    pub leader_changes: u64,
    /// The index of the oldest entry in the responding node's log.
    pub first_index: u64,
    /// The index of the newest entry in the responding node's log.
    pub last_index: u64,
    /// The highest log index that the responding node knows to be committed.
    pub commit_index: u64,
    /// Whether the node has applied all entries that were committed when it first heard from its leader.
    pub caught_up: bool,
    /// The cluster's feature level at the node's applied index.
    #[serde(default)]
    pub feature_level: u32,
    /// The reason why the cluster rejects writes that need storage space. Absent if the node knows of no such reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_full: Option<String>,
    /// The state of the responding node's store.
    pub store: StoreState,
    /// The cluster's members, ordered by slot (member number).
    pub members: Vec<Member>,
    /// The cluster's security settings.
    #[serde(default)]
    pub security: Security,
    /// The cluster's name, if one is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A human-readable summary of the cluster's health.
    #[serde(default)]
    pub verdict: Verdict,
    /// The problems that the responding node has detected, most severe first.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Each member's last contact, replication delay and free disk space, ordered by slot.
    #[serde(default)]
    pub standing: Vec<Standing>,
    /// The approximate number of keys in the store.
    #[serde(default)]
    pub keys: u64,
    /// The oldest revision that can be read, or 0 if no history has been compacted.
    #[serde(default)]
    pub oldest_revision: u64,
    /// Details about member faults.
    #[serde(default)]
    pub diagnostics: Diagnostics,
    /// The members' locations.
    #[serde(default)]
    pub topology: Topology,
    /// How far back the times of revisions are known.
    #[serde(default)]
    pub history: HistoryStatus,
    /// The state of scheduled backups. Absent if the responding node has no backup destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = BackupStatus, required = false))]
    pub backups: Option<BackupStatus>,
}

impl ClusterAnswer {
    /// Returns the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| member.membership == MembershipKind::Voter)
    }
}

/// Returns the size of a majority of `voters`.
pub fn quorum_size(voters: usize) -> usize {
    voters / 2 + 1
}

/// The state of a node's store at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreState {
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The store's revision.
    pub revision: u64,
    /// A digest of all applied commands, including rejected ones, as 32 hexadecimal digits. Nodes with the same
    /// `applied_index` have the same digest. Empty unless the caller may read all keys.
    pub digest: String,
}

/// A cluster member, as seen by the responding node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Member {
    /// The member's node ID.
    pub id: String,
    /// The member's slot: its stable number in the cluster. A new node that joins with the same slot replaces the
    /// member.
    pub slot: u32,
    /// Whether the member is a voter or a learner.
    pub membership: MembershipKind,
    /// Whether the responding node considers this member the leader.
    pub leader: bool,
    /// The address at which other nodes reach the member, as `host:port`.
    pub peer_address: String,
    /// The address at which clients reach the member, as `host:port`.
    pub client_address: String,
    /// The index of the newest log entry that the member has on disk, according to the leader.
    pub match_index: Option<u64>,
    /// The number of entries by which the member's log trails the responding node's log.
    pub lag: Option<u64>,
    /// Whether the member responds and can be part of a quorum.
    pub health: Health,
    /// The software version that the member last reported.
    pub version: Option<String>,
    /// The highest feature level that the member accepts, as last reported.
    #[serde(default)]
    pub feature_level: Option<u32>,
    /// Whether the member's disk is nearly full, as last reported.
    #[serde(default)]
    pub disk_low: bool,
}

/// A node's lifecycle phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The node is waiting for the other initial members, to bootstrap a cluster.
    #[default]
    Founding,
    /// The node is waiting for an existing cluster to add it.
    Joining,
    /// The node is a member of a cluster.
    Running,
    /// The node was removed from the cluster. It serves no requests, and joins as a new member when it is restarted.
    Removed,
    /// The node is shutting down: it transfers leadership and finishes pending requests.
    Stopping,
    /// A lifecycle phase that this build does not know, sent by a newer node.
    #[serde(other)]
    Other,
}

/// The body of `POST /v1/cluster/feature-level`, and its response.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FeatureLevel {
    /// The feature level. It never decreases, and builds that do not support it can no longer be members.
    pub level: u32,
}

/// A node's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A voter that replicates the leader's log.
    #[default]
    Follower,
    /// A voter that is running for election.
    Candidate,
    /// The voter that orders writes and replicates them to the other members.
    Leader,
    /// A member that replicates the log but does not vote.
    Learner,
    /// A Raft role that this build does not know, sent by a newer node.
    #[serde(other)]
    Other,
}

/// Whether a member votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum MembershipKind {
    /// The member votes in elections and counts towards the quorum.
    Voter,
    /// The member replicates the log but does not vote.
    Learner,
    /// A kind of membership that this build does not know, sent by a newer node.
    #[serde(other)]
    Other,
}

/// Whether a member responds and can be part of a quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// The member responds to the leader and acknowledges writes. Without a leader, only the responding node can be
    /// healthy, and only if its disk works.
    Healthy,
    /// The member does not respond to the leader, or cannot be part of a quorum, for example because its disk is full.
    Unreachable,
    /// The responding node has no current report about the member from a leader.
    Unknown,
    /// A health state that this build does not know, sent by a newer node.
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
    /// The new member's slot: its stable number in the cluster. Defaults to the lowest free slot.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    /// The address at which other nodes reach the new member, as `host:port`.
    pub peer_address: String,
    /// The address at which clients reach the new member, as `host:port`.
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

/// The response to a membership change or a leadership transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MembershipAnswer {
    /// The cluster's ID.
    pub cluster: String,
    /// The cluster's members after the change, ordered by slot (member number).
    pub members: Vec<MemberAddress>,
}

/// A [`MembershipAnswer`], with the field that only a joining node needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The new membership.
    #[serde(flatten)]
    pub membership: MembershipAnswer,
    /// The peer addresses that must not be dialled, because they may lead to the cluster that this one was
    /// copied from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_addresses: Vec<String>,
}

/// A member in a [`MembershipAnswer`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberAddress {
    /// The member's node ID.
    pub id: String,
    /// The member's slot: its stable number in the cluster.
    pub slot: u32,
    /// Whether the member is a voter or a learner.
    pub membership: MembershipKind,
    /// The address at which other nodes reach the member, as `host:port`.
    pub peer_address: String,
    /// The address at which clients reach the member, as `host:port`.
    pub client_address: String,
}

/// The response to `GET /readyz?verbose`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReadyAnswer {
    /// Whether all readiness checks passed.
    pub ready: bool,
    /// The result of each readiness check.
    pub checks: Vec<Check>,
}
