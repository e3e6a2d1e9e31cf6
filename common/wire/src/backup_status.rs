//! The state of scheduled backups, in the field `backups` of `GET /v1/cluster`.

use serde::{Deserialize, Serialize};

/// The number of intervals without a backup after which backups count as overdue. The alert uses the same
/// threshold.
pub const OVERDUE_INTERVALS: u64 = 3;

/// The responding node's view of scheduled backups. A node without a backup destination does not send it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BackupStatus {
    /// The S3 URL or the directory that backups are written to.
    pub destination: String,
    /// The interval between backups, in milliseconds.
    pub interval_ms: u64,
    /// Whether backups are encrypted.
    pub encrypted: bool,
    /// The newest verified backup that the node has seen in the destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<NewestBackup>,
    /// The age of the newest verified backup or, without one, the time since backups were configured, in milliseconds.
    pub age_ms: u64,
    /// The reason why the node's last attempt to list the destination or to take a backup failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Sentences about backups that are kept because many keys were deleted, and about other clusters' backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The newest verified backup in a destination.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NewestBackup {
    /// The name of the backup in its destination.
    pub name: String,
    /// The time at which the backup was started, as Unix time in milliseconds.
    pub time_ms: u64,
    /// The store revision that the backup captures.
    pub revision: u64,
    /// The size of the backup in its destination, in bytes.
    pub bytes: u64,
}

impl BackupStatus {
    /// Merges the members' views into the one with the newest backup or, if there is none, the longest wait.
    /// It gets the first error of any member, because only the node that made an attempt knows why it failed.
    pub fn merge<'a>(mut views: impl Iterator<Item = &'a BackupStatus> + Clone) -> Option<BackupStatus> {
        let newest = views.clone().filter(|view| view.newest.is_some()).min_by_key(|view| view.age_ms);
        let best = newest.or_else(|| views.clone().max_by_key(|view| view.age_ms))?;
        Some(BackupStatus { error: views.find_map(|view| view.error.clone()), ..best.clone() })
    }

    /// Returns whether [`OVERDUE_INTERVALS`] have passed without a verified backup.
    pub fn is_overdue(&self) -> bool {
        self.age_ms > self.interval_ms.saturating_mul(OVERDUE_INTERVALS)
    }
}
