//! The choice of the cluster to restore, in a destination with backups of several.
//!
//! The clusters form a *chain* if the newest one descends from all others, and none has a backup from after
//! the state that its successor started from. Anything else is a *fork*, which only the operator can resolve.

use crate::{Ancestry, BackupName, Catalog, Destination, Error, ErrorKind, ReadOptions};
use balsa_wire::time;

/// The maximum number of clusters that an error lists.
const LISTED_MAX: usize = 8;

/// Returns the cluster that `options` name, or else the end of the chain. `catalog` must have a backup of it.
pub(super) fn choose(
    destination: &Destination,
    catalog: &Catalog,
    options: ReadOptions<'_>,
) -> Result<u64, Error> {
    // Backups after the requested time still reveal a fork.
    let mut clusters = catalog.newest_of_each();
    clusters.retain(|newest| catalog.of(newest.cluster).any(|backup| options.allows_time(backup)));

    let Some(chosen) = options.cluster else {
        let newest = clusters[0].cluster;
        let others = &clusters[1..];
        if others.is_empty() {
            return Ok(newest);
        }

        let ancestry = read_ancestry(destination, catalog, newest, options)?;
        let is_chain = others.iter().all(|other| ancestry.continues(newest, other.cluster, catalog));
        return if is_chain { Ok(newest) } else { Err(fork(destination, &clusters, options)) };
    };
    if !options.is_unattended {
        return Ok(chosen);
    }

    // A setting may be left over from an earlier disaster, and would then lose everything since.
    for newer in clusters.iter().map(|newest| newest.cluster).take_while(|cluster| *cluster != chosen) {
        let ancestry = read_ancestry(destination, catalog, newer, options)?;
        let has_continued = ancestry.continues(newer, chosen, catalog)
            || ancestry.origin_in(chosen).is_some_and(|origin| origin.by_setting);
        if has_continued {
            let setting = setting(options);
            let message = format!(
                "cluster {newer:016x} has continued the data of cluster {chosen:016x}; set {setting} to its ID, or name a \
                 single backup as the source"
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
    }
    Ok(chosen)
}

/// Reads a cluster's ancestry from its newest backup with an intact header. Without one, it has no ancestors.
fn read_ancestry(
    destination: &Destination,
    catalog: &Catalog,
    cluster: u64,
    options: ReadOptions<'_>,
) -> Result<Ancestry, Error> {
    for backup in catalog.of(cluster) {
        match destination.read_header(backup.name, options.keys) {
            Ok((_, ancestry)) => return Ok(ancestry),
            Err(error) if error.kind() == ErrorKind::Damaged => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Ancestry::default())
}

/// Returns the error that asks for one of `clusters`, each given by its newest backup.
pub(super) fn fork(destination: &Destination, clusters: &[BackupName], options: ReadOptions<'_>) -> Error {
    let describe =
        |newest: &BackupName| format!("{:016x} (until {})", newest.cluster, time::format(newest.time_ms));
    let list = clusters.iter().take(LISTED_MAX).map(describe).collect::<Vec<_>>().join(", ");

    let location = destination.location();
    let setting = setting(options);
    Error::new(
        ErrorKind::Conflict,
        format!(
            "{location} holds backups of clusters that have forked or are unrelated; choose one with {setting}: {list}"
        ),
    )
}

fn setting(options: ReadOptions<'_>) -> &'static str {
    if options.is_unattended { "restore_cluster (restore.cluster in the chart)" } else { "--cluster" }
}
