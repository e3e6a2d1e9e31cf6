//! The fields of `GET /v1/cluster` that describe the cluster's health. The crate `balsa-diagnosis` derives them.

use crate::cluster::Member;
use serde::{Deserialize, Serialize};

/// A human-readable summary of the cluster's health.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Verdict {
    /// The severity of the cluster's state.
    pub tone: Tone,
    /// A headline that says whether the cluster is working.
    pub title: String,
    /// The details of the verdict: the cluster's fault tolerance, or the recommended action.
    pub text: String,
}

impl Verdict {
    /// Creates a verdict.
    pub fn new(tone: Tone, title: impl Into<String>, text: impl Into<String>) -> Verdict {
        Verdict { tone, title: title.into(), text: text.into() }
    }
}

impl Default for Verdict {
    /// Returns the verdict of a status that has not been assessed, which does not count as healthy.
    fn default() -> Verdict {
        Verdict::new(Tone::Warning, "The cluster's health is unknown.", "")
    }
}

/// The severity of the overall health verdict, or of one detected problem (a finding).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Tone {
    /// The cluster is healthy, and no action is needed.
    Good,
    /// The cluster serves requests, but needs attention.
    Warning,
    /// Requests are failing, as far as the responding node can tell.
    Bad,
}

/// A detected problem, with steps to resolve it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Finding {
    /// The name of the Prometheus alert that corresponds to the problem. The runbook has a section with this name.
    pub code: String,
    /// The severity of the problem.
    pub tone: Tone,
    /// The slots (member numbers) of the members that the problem affects.
    pub slots: Vec<u32>,
    /// How long the responding node has observed the problem, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// A human-readable description of the problem.
    pub sentence: String,
    /// The suggested steps to resolve the problem, in order.
    pub steps: Vec<Step>,
}

/// A suggested step to resolve a problem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Step {
    /// An explanation of the troubleshooting step.
    pub text: String,
    /// The shell command that performs the troubleshooting step.
    pub run: String,
}

/// A member's last contact, replication delay and free disk space, as seen by the responding node. Complements
/// `Member`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Standing {
    /// The member's node ID.
    pub id: String,
    /// The member's slot: its stable number in the cluster.
    pub slot: u32,
    /// The time since the member was last known to respond, in milliseconds. If it has never responded, the time since
    /// the responding node began to track it. `None` before tracking begins.
    pub heard_ms_ago: Option<u64>,
    /// The age of the oldest write that the member may be missing, in milliseconds. 0 if the member has every write.
    pub behind_ms: Option<u64>,
    /// The free space on the member's disk as last reported, in bytes.
    pub free_bytes: Option<u64>,
}

/// Details about member faults, in the field `diagnostics` of `GET /v1/cluster`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Diagnostics {
    /// The faults of members that still respond. A member with a damaged store may have a second fault, which is listed first.
    #[serde(default)]
    pub faults: Vec<MemberFault>,
    /// The size of the responding node's store on disk, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_bytes: Option<u64>,
}

impl Diagnostics {
    /// Returns the most pressing fault of a member that responds.
    pub fn fault_of(&self, member: &Member) -> Option<Fault> {
        self.faults.iter().find(|found| found.id == member.id).map(|found| found.fault)
    }
}

/// A member that responds, and its fault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberFault {
    /// The member's ID.
    pub id: String,
    /// The member's fault. With any fault except `disk_slow`, the member's health is `unreachable`.
    pub fault: Fault,
}

/// A fault of a member that still responds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Fault {
    /// The member's disk has no space for log entries.
    DiskFull,
    /// The member's disk syncs fail, or take too long for an election to finish.
    DiskStalled,
    /// The member has not acknowledged entries that the leader appended several seconds ago.
    Behind,
    /// The member can reach the leader, but not every other voter.
    Partitioned,
    /// The member's median disk sync takes at least 100 ms.
    DiskSlow,
    /// The member's store has a damaged file. The member acknowledges writes, but serves no reads and cannot lead.
    StoreDamaged = 6,
    /// The member has deleted its outdated store to make room for a snapshot. It serves no reads and cannot lead.
    StoreDiscarded = 7,
    /// A fault that this build does not know, sent by a newer node.
    #[serde(other)]
    Other = 5,
}

impl Fault {
    /// Returns the fault's name in the API, such as `disk_full`.
    pub fn name(self) -> &'static str {
        match self {
            Fault::DiskFull => "disk_full",
            Fault::DiskStalled => "disk_stalled",
            Fault::Behind => "behind",
            Fault::Partitioned => "partitioned",
            Fault::DiskSlow => "disk_slow",
            Fault::StoreDamaged => "store_damaged",
            Fault::StoreDiscarded => "store_discarded",
            Fault::Other => "other",
        }
    }

    /// Describes a member's fault as a phrase that follows the member's name, such as "has a full disk and
    /// acknowledges no writes".
    pub fn describe(self) -> &'static str {
        match self {
            Fault::DiskFull => "has a full disk and acknowledges no writes",
            Fault::DiskStalled => "has a stalled disk and does not acknowledge writes in time",
            Fault::Behind => "responds but lacks writes that are several seconds old",
            Fault::Partitioned => "reaches the leader but not every other voter",
            Fault::DiskSlow => "has a slow disk: most syncs take over 100 ms",
            Fault::StoreDamaged => "has a damaged store and serves no reads",
            Fault::StoreDiscarded => "has deleted its outdated store to make room for a snapshot",
            Fault::Other => "has a fault that this version does not know",
        }
    }
}

/// The host and zone of a member, from its settings `topology_host` and `topology_zone`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberLocation {
    /// The member's ID.
    pub id: String,
    /// The machine that the member runs on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The zone or rack that the member runs in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// The members' locations, in the field `topology` of `GET /v1/cluster`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Topology {
    /// The members with a host or zone known to the responding node, ordered by slot.
    pub members: Vec<MemberLocation>,
}
