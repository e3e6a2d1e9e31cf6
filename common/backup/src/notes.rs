//! The remarks in a node's status about backups that an operator should know of.

use crate::{Ancestry, BackupName, Catalog};
use balsa_wire::time;

/// The maximum number of notes of each kind.
const NOTES_MAX: usize = 5;

/// Describes the held backups of `cluster`, and the backups of other clusters.
pub fn notes(catalog: &Catalog, cluster: u64, ancestry: &Ancestry, now_ms: u64) -> Vec<String> {
    let held = catalog.of(cluster).filter_map(|backup| {
        let until = time::format(backup.held_until_ms.filter(|until_ms| *until_ms > now_ms)?);
        Some(format!(
            "the number of keys fell by more than half after {}, which is kept until {until} with the next backup",
            backup.name
        ))
    });
    let mut notes: Vec<String> = held.take(NOTES_MAX).collect();

    // Deleting another cluster's backups must not be suggested while they are the only ones.
    let has_own = catalog.of(cluster).any(|backup| backup.is_verified);
    if has_own {
        let others = catalog.newest_of_each().into_iter().filter(|newest| newest.cluster != cluster);
        for newest in others.take(NOTES_MAX) {
            notes.push(other_cluster_note(newest, catalog, cluster, ancestry));
        }
    }
    notes
}

/// Describes the backups of the cluster whose newest one is `newest`, and whether `cluster` continues them.
fn other_cluster_note(newest: BackupName, catalog: &Catalog, cluster: u64, ancestry: &Ancestry) -> String {
    let other = newest.cluster;
    let count = catalog.of(other).count();
    let time = time::format(newest.time_ms);

    let relation = if ancestry.continues(cluster, other, catalog) {
        format!(
            "this cluster continues them; `balsa backup --delete-cluster {other:016x} DESTINATION` deletes them"
        )
    } else {
        format!(
            "this cluster does not continue them, so they may have the only copy of some writes, and a restore may need \
             a cluster ID (theirs is {other:016x})"
        )
    };
    format!("another cluster has backups here ({count}, the newest from {time}); {relation}")
}
