//! The catalog of a destination, which is derived from its listing alone.

use crate::{BackupName, ClaimName};
use std::cmp::Reverse;

/// A file in the listing of a destination.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// A complete backup in a destination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backup {
    /// The name of the backup.
    pub name: BackupName,
    /// The size of the backup in the destination, in bytes.
    pub bytes: u64,
    /// Whether the node that wrote the backup has read it back and checked it.
    pub is_verified: bool,
}

/// The contents of a destination.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalog {
    /// The scheduled backups, newest first. They are ordered by revision, which does not depend on the nodes' clocks, and
    /// which rises when a cluster is restored.
    pub backups: Vec<Backup>,
    /// The claims of backups that are in progress or were interrupted.
    pub claims: Vec<ClaimName>,
    /// The names of other files that look like backups, such as those made by hand.
    pub others: Vec<String>,
}

impl Catalog {
    pub(crate) fn from_listing(listing: &[Entry]) -> Catalog {
        // An empty claim has been confirmed by a node that may not delete it.
        let claims: Vec<ClaimName> = listing
            .iter()
            .filter(|entry| entry.bytes > 0)
            .filter_map(|entry| ClaimName::parse(&entry.name))
            .collect();
        let mut catalog = Catalog { claims, ..Catalog::default() };
        for entry in listing {
            if let Some(name) = BackupName::parse(&entry.name) {
                let is_verified = !catalog.claims.iter().any(|claim| claim.is_for(&name));
                catalog.backups.push(Backup { name, bytes: entry.bytes, is_verified });
            } else if looks_like_backup(&entry.name) {
                catalog.others.push(entry.name.clone());
            }
        }
        catalog.backups.sort_by_key(|backup| Reverse((backup.name.revision, backup.name.time_ms)));
        catalog.others.sort();
        catalog
    }

    /// Returns whether the backup that `claim` announces is complete.
    pub fn has_backup_for(&self, claim: &ClaimName) -> bool {
        self.backups.iter().any(|backup| claim.is_for(&backup.name))
    }
}

/// Returns whether people would give this name to a backup or to a compressed copy of one.
pub(crate) fn looks_like_backup(name: &str) -> bool {
    !name.starts_with('.')
        && name.split('.').skip(1).any(|part| matches!(part, "backup" | "bak" | "age" | "db"))
}

/// A cluster and its ancestors: the clusters that it was restored or recovered from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lineage {
    /// The ID of the cluster.
    pub cluster: u64,
    /// The IDs of the cluster's ancestors.
    pub ancestors: Vec<u64>,
}

impl Lineage {
    pub(crate) fn contains(&self, cluster: u64) -> bool {
        cluster == self.cluster || self.ancestors.contains(&cluster)
    }
}
