//! The catalog of a destination, which is derived from its listing alone.

use crate::name::{CONFIRMED, Hold};
use crate::{BackupName, ClaimName};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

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
    /// The time until which the backup is kept because many keys were deleted after it, as Unix time in
    /// milliseconds.
    pub held_until_ms: Option<u64>,
}

/// The contents of a destination.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalog {
    /// The scheduled backups, newest first. They are ordered by revision, which does not depend on the nodes'
    /// clocks, and which rises when a cluster is restored.
    pub backups: Vec<Backup>,
    /// The claims of backups that are in progress or were interrupted.
    pub claims: Vec<ClaimName>,
    /// The names of other files that look like backups, such as those made by hand.
    pub others: Vec<String>,
    /// The claims that were confirmed by a node that could not delete them.
    pub(crate) confirmed: Vec<ClaimName>,
    pub(crate) holds: Vec<Hold>,
}

impl Catalog {
    pub(crate) fn from_listing(listing: &[Entry]) -> Catalog {
        let mut catalog = Catalog::default();

        // Read the markers first, because they determine the state of each backup.
        let marked: BTreeSet<&str> =
            listing.iter().filter_map(|entry| entry.name.strip_suffix(CONFIRMED)).collect();
        catalog.confirmed.extend(marked.iter().filter_map(|name| ClaimName::parse(name)));
        for entry in listing.iter().filter(|entry| !marked.contains(entry.name.as_str())) {
            // Version 0.2 confirms a claim by emptying it.
            let claims = if entry.bytes == 0 { &mut catalog.confirmed } else { &mut catalog.claims };
            claims.extend(ClaimName::parse(&entry.name));
            catalog.holds.extend(Hold::parse(&entry.name));
        }

        // Claims and holds name their backup by cluster and time. Of several holds, the latest one prevails.
        catalog.holds.sort_by_key(|hold| hold.until_ms);
        let claimed: HashSet<_> = catalog.claims.iter().map(|claim| (claim.cluster, claim.time_ms)).collect();
        let held: HashMap<_, _> =
            catalog.holds.iter().map(|hold| ((hold.cluster, hold.time_ms), hold.until_ms)).collect();

        for entry in listing {
            if let Some(name) = BackupName::parse(&entry.name) {
                let id = (name.cluster, name.time_ms);
                let is_verified = !claimed.contains(&id);
                let held_until_ms = held.get(&id).copied();
                catalog.backups.push(Backup { name, bytes: entry.bytes, is_verified, held_until_ms });
            } else if looks_like_backup(&entry.name) {
                catalog.others.push(entry.name.clone());
            }
        }

        catalog.backups.sort_by_key(|backup| Reverse((backup.name.revision, backup.name.time_ms)));
        catalog.others.sort();
        catalog
    }

    /// Returns the backups of one cluster, newest first.
    pub fn of(&self, cluster: u64) -> impl Iterator<Item = &Backup> {
        self.backups.iter().filter(move |backup| backup.name.cluster == cluster)
    }

    /// Returns the newest backup of each cluster. A cluster comes before its ancestors.
    pub(crate) fn newest_of_each(&self) -> Vec<BackupName> {
        let mut seen = HashSet::new();
        self.backups.iter().map(|backup| backup.name).filter(|name| seen.insert(name.cluster)).collect()
    }
}

/// Returns whether people would give this name to a backup or to a compressed copy of one.
pub(crate) fn looks_like_backup(name: &str) -> bool {
    !name.starts_with('.')
        && name.split('.').skip(1).any(|part| {
            matches!(part, "backup" | "bak" | "age" | "db" | "gz" | "tgz" | "tar" | "zip" | "zst")
        })
}
