//! The JSON output of the offline repair commands `balsa-node recover` and `balsa-node restore`.

use serde::{Deserialize, Serialize};

/// The output of `balsa-node recover --json`, a dry run that reports the contents of a data directory. If the
/// contents cannot be determined, for example because the log is damaged, the command fails instead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "holds", rename_all = "snake_case")]
pub enum RecoveryLook {
    /// The data directory holds a member's data, which can be recovered.
    Member(RecoveryAnswer),
    /// The data directory holds an unfinished recovery. The fields describe the data from before that
    /// recovery.
    Begun(RecoveryAnswer),
    /// The data directory holds an unfinished restore from a backup, and no other data.
    Restoring,
    /// The data directory definitely holds no recoverable data.
    Nothing {
        /// The reason why there is nothing to recover.
        why: String,
    },
}

/// The output of `balsa-node recover --json --yes`: the surviving data, and the new cluster created from it.
/// IDs are hexadecimal.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecoveryAnswer {
    /// The ID of the cluster that lost its quorum.
    pub cluster: String,
    /// The ID of the member that wrote the data directory.
    pub node: String,
    /// The member's slot: its stable number in the cluster.
    pub slot: u32,
    /// The term of the member's last log entry. Among several surviving members, the one with the highest
    /// term, and then the highest index, has the most recent data.
    pub last_term: u64,
    /// The index of the member's last log entry.
    pub last_index: u64,
    /// The store revision of the member's data.
    pub revision: u64,
    /// The cluster's generation, a counter that increases with every recovery or restore. A cluster with a
    /// higher generation supersedes one with a lower generation, regardless of their Raft terms.
    #[serde(default)]
    pub generation: u64,
    /// The IDs of the voters in the latest configuration in the member's log.
    #[serde(default)]
    pub voters: Vec<String>,
    /// During joint consensus: the IDs of the outgoing voters. A quorum then needs a majority of both
    /// `voters` and `outgoing`.
    #[serde(default)]
    pub outgoing: Vec<String>,
    /// The ID of the cluster that the recovery created, or `None` after a dry run.
    pub new_cluster: Option<String>,
    /// The recovered node's ID in the new cluster.
    pub new_node: Option<String>,
}

/// The output of `balsa-node restore --json`. IDs are hexadecimal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestorationAnswer {
    /// The backup's header.
    pub backup: crate::backup::Header,
    /// The length of the backup, in bytes.
    pub bytes: u64,
    /// For each access token that restoring the backup makes valid again, the caller name that the token
    /// authenticates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub token_owners: Vec<String>,
    /// The store revision at which the cluster restored from the backup begins.
    pub new_revision: u64,
    /// The ID of the cluster that the restore created, or `None` after a dry run.
    pub new_cluster: Option<String>,
    /// The ID of the restored cluster's only node.
    pub new_node: Option<String>,
}

/// The output of `balsa-node restore --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreReport {
    /// The source of the restore, and the new cluster.
    #[serde(flatten)]
    pub answer: RestorationAnswer,
    /// The number of keys that were imported without a lease, because the etcd snapshot lacks their lease.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub keys_with_missing_lease: u64,
    /// The backup that was chosen from a destination, or decrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<RestoreSource>,
}

/// The backup that a restore took from a destination.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The S3 URL or the path of the backup.
    pub url: String,
    /// The number of newer backups that were passed over because they are damaged.
    pub skipped: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
