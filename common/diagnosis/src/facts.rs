//! The input of a diagnosis.

use crate::credential::Credential;
use crate::notice::Notice;
use crate::topology::Domain;
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::ClusterAnswer;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Everything that one node knows about the cluster's health. A fact that keeps its default causes no finding.
///
/// The findings repeat the facts, so their collector leaves out whatever the caller may not know.
#[derive(Clone, Debug, Default)]
pub struct StatusFacts {
    /// The node's view of the members, with their standing, faults and locations. Its verdict and findings are ignored.
    pub cluster: ClusterAnswer,
    /// The platform for which commands are suggested.
    pub place: Place,
    /// The command of the container engine, such as `docker`. Without one, the advice for machines assumes systemd.
    pub container_engine: Option<&'static str>,
    /// An entry for each further host and zone that a member could move to.
    pub unused_domains: Vec<Domain>,
    /// Whether the caller can follow the steps that need an administrator.
    pub is_admin: bool,

    /// The node ignores members that support only a lower feature level than this.
    pub oldest_level: u32,
    /// The members' reports about their data and identity.
    pub notices: Vec<Notice>,
    /// The state of scheduled backups on all members together.
    pub backups: Option<BackupStatus>,

    /// The size of the node's store.
    pub store: Option<StoreSpace>,
    /// The disks of the members that have reported theirs.
    pub disks: Vec<Disk>,
    /// The members that cannot delete replaced files, by slot, each with the users of those files.
    pub pinned_files: BTreeMap<u32, String>,
    /// The principals that wait for space. `None` stands for all that the caller may not know.
    pub throttled: BTreeSet<Option<String>>,
    /// The limits that one principal has nearly reached.
    pub limits: Vec<CrowdedLimit>,
    /// The quotas of prefixes.
    pub quotas: Vec<QuotaShare>,
    /// The declared prefix rules that are not in force.
    pub rule_problems: Vec<RuleProblem>,

    /// The credentials that a client or a member relies on, the most urgent first.
    pub credentials: Vec<Credential>,
    /// The token issuers of the members whose settings are known, by slot.
    pub issuers: BTreeMap<u32, Vec<IssuerFacts>>,
}

impl StatusFacts {
    /// Returns the facts that a node's response contains.
    pub fn of(cluster: ClusterAnswer) -> StatusFacts {
        StatusFacts { cluster, ..StatusFacts::default() }
    }
}

/// The platform on which the nodes run, which determines the commands that health findings suggest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Place {
    /// The nodes run directly on machines, typically as systemd services.
    #[default]
    Machines,
    /// The nodes run in a Kubernetes StatefulSet.
    Kubernetes {
        /// The StatefulSet's namespace.
        namespace: String,
        /// The StatefulSet's name.
        stateful_set: String,
    },
}

/// The size of a store's keys and history.
#[derive(Clone, Copy, Debug)]
pub struct StoreSpace {
    /// The size of the keys, which no compaction frees.
    pub key_bytes: u64,
    /// The share of the quota or of the smallest disk that the keys take, in percent.
    pub used_percent: u64,
    /// The size of the history that a compaction can free.
    pub history_bytes: u64,
    /// The size of the keys and the history, whether flushed or not.
    pub data_bytes: u64,
    /// The compaction that frees the older half of the history.
    pub compaction: Option<Compaction>,
}

/// A compaction of the history that an operator could request.
#[derive(Clone, Copy, Debug)]
pub struct Compaction {
    /// The revision up to which it compacts.
    pub revision: u64,
    /// The space that it frees.
    pub freed_bytes: u64,
}

/// A member's disk.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    /// The member's slot.
    pub slot: u32,
    /// The size of the largest store that fits.
    pub capacity_bytes: u64,
    /// Set if the disk is too small for the leader's store.
    pub shortfall: Option<Shortfall>,
}

/// The space that a member lacks to catch up.
#[derive(Clone, Copy, Debug)]
pub struct Shortfall {
    /// The size by which the volume must grow.
    pub missing_bytes: u64,
    /// Whether the snapshot would fit if the member deleted its outdated store.
    pub fits_without_store: bool,
}

/// A limit that one principal has nearly reached.
#[derive(Clone, Debug)]
pub struct CrowdedLimit {
    /// The things that are limited, as a plural noun.
    pub what: &'static str,
    /// The most that one principal can hold.
    pub limit: usize,
    /// The principal that holds the most, or `None` if the caller may not know it.
    pub heaviest: Option<String>,
    /// The amount that this principal holds.
    pub held: usize,
    /// Whether the limit is the node's own. Otherwise it is the same on all members.
    pub is_local: bool,
}

/// The use of a prefix's quota.
#[derive(Clone, Debug)]
pub struct QuotaShare {
    /// The prefix.
    pub prefix: String,
    /// The use of the tighter of its limits, in percent.
    pub used_percent: u64,
}

/// A declared prefix rule that is not in force.
#[derive(Clone, Debug)]
pub struct RuleProblem {
    /// The rule's prefix, or `None` if the declaration as a whole cannot be parsed.
    pub prefix: Option<String>,
    /// The reason, or `None` if the caller may not know it.
    pub why: Option<String>,
}

/// The state of a token issuer at one member. Members exchange it as JSON.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct IssuerFacts {
    /// The issuer's name in the settings.
    pub name: String,
    /// A hash of the settings that all members must share.
    pub fingerprint: u64,
    /// Why the member cannot fetch the issuer's keys.
    pub failure: Option<String>,
}
