//! Moves the data of a removed member into a subdirectory, so that the node can rejoin under a new identity.
//!
//! ```text
//! data/identity.json        (removed) ──copied──▶ data/removed-ID/identity.json
//! data/log, data/state, …   ────────────moved───▶ data/removed-ID/…
//! data/identity.json        replaced by a new identity that joins, and never bootstraps a cluster
//! data/removed-OTHER        deleted, if the cluster is known to have all of its history
//! ```
//! The order makes this crash-safe: the identity stays marked as removed until everything has been moved, so
//! the next start finishes the job. The remaining members hold every acknowledged write, so the old data is
//! kept only for inspection. Older copies are deleted because a node that is repeatedly removed and added
//! would otherwise fill its volume.
//!
//! The data of a diverged member may have the only copy of a write. It goes to `diverged-ID` instead, which
//! only an operator deletes. A node that has such a directory does not set aside further diverged data.

use super::identity::{self, Identity, IdentityError};
use super::last_flush;
use balsa_engine::evidence::{CommitHistory, MARK_FILE, MarkFile};
use balsa_engine::stages::apply_stage::INSTALLATION_RECORDS;
use balsa_engine::stages::boot;
use balsa_engine::status::ClusterId;
use balsa_log::{DiskDir, LogIdentity};
use balsa_raft::NodeId;
use std::io;
use std::path::{Path, PathBuf};

/// Name prefix of a directory that holds a removed member's old data. The member's node ID follows the
/// prefix.
pub const PREFIX: &str = "removed-";
/// Name prefix of the directory that holds a diverged member's data. The member's node ID follows the prefix.
pub const DIVERGED_PREFIX: &str = "diverged-";
/// Name of the store's subdirectory.
const STATE: &str = "state";
/// Name of the empty file in a removed member's directory which records that the cluster has its history.
const COMPARED: &str = "compared";

/// Moves the data of the member `removed` into a subdirectory, and returns the new identity under which the
/// node rejoins.
pub fn set_aside(dir: &DiskDir, removed: &Identity, new_id: u64) -> Result<Identity, IdentityError> {
    move_data(dir, removed)?;
    let kept = kept_in(dir, removed.node)?;

    // The new identity keeps the cluster ID, so that the node rejoins no other cluster.
    let own = Identity {
        cluster: removed.cluster,
        members: removed.members.clone(),
        ..Identity::without_bootstrap(None, NodeId(new_id), None)
    };
    identity::save(dir, &own)?;

    delete_older_copies(dir, &kept.path, removed.cluster)?;
    tracing::warn!(
        removed = %removed.node, new = %own.node, kept_in = %kept.path.display(),
        "this node is no longer a member: its data was set aside, and it joins again under a new identity"
    );
    Ok(own)
}

/// Deletes the data of earlier removed members that is known to be redundant: the data in `newest_path`
/// includes its history, or the members have confirmed it.
fn delete_older_copies(
    dir: &DiskDir,
    newest_path: &Path,
    cluster: Option<ClusterId>,
) -> Result<(), IdentityError> {
    let history = |path: &Path| history_in(dir, path, cluster?);
    let newest = history(newest_path).map(|(_, history)| history).unwrap_or_default();

    for older in list(dir, PREFIX)?.into_iter().filter(|older| older.as_path() != newest_path) {
        let is_redundant = match history(&older) {
            Some((node, history)) if history.contradicts(&newest) => {
                keep_as_diverged(dir, node)?;
                continue;
            }
            Some((_, history)) => newest.includes(&history) || dir.disk.exists(&older.join(COMPARED))?,
            // A mark that is unreadable, or of another cluster, proves nothing. Data without any mark, as
            // from a release before 0.5.0, could never be compared.
            None => !dir.disk.exists(&older.join(MARK_FILE))?,
        };

        if is_redundant {
            dir.disk.remove_dir_all(&older)?;
        }
    }
    Ok(dir.disk.sync_dir(&dir.path)?)
}

/// Returns the subdirectory that keeps the old data of the removed member `removed`.
pub fn kept_in(dir: &DiskDir, removed: NodeId) -> io::Result<DiskDir> {
    let has_diverged = dir.disk.exists(&subdirectory(dir, DIVERGED_PREFIX, removed))?;
    let prefix = if has_diverged { DIVERGED_PREFIX } else { PREFIX };
    Ok(DiskDir { disk: dir.disk.clone(), path: subdirectory(dir, prefix, removed) })
}

/// Creates the directory to which [`set_aside`] then moves this node's diverged data. Fails if there is an
/// earlier one, or if the disk lacks the `needed_bytes` with which the node starts again.
pub fn reserve_for_diverged(dir: &DiskDir, needed_bytes: u64) -> io::Result<()> {
    if dir.disk.free_bytes(&dir.path)? < needed_bytes {
        return Err(io::Error::other(format!("the disk needs {needed_bytes} free bytes")));
    }

    let own = identity::load(dir).map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
    let path = subdirectory(dir, DIVERGED_PREFIX, own.node);
    match find_diverged(dir)? {
        Some(earlier) if earlier != path => Err(io::Error::other(format!(
            "{} holds earlier diverged data: export its keys, and delete it with `balsa-node clear-aside`",
            earlier.display()
        ))),
        _ => dir.disk.create_dir_all(&path),
    }
}

/// Returns the first directory with diverged data, if there is one.
pub fn find_diverged(dir: &DiskDir) -> io::Result<Option<PathBuf>> {
    Ok(list(dir, DIVERGED_PREFIX)?.into_iter().next())
}

/// Returns whether the directory keeps the data of any removed member.
pub fn has_removed(dir: &DiskDir) -> io::Result<bool> {
    Ok(!list(dir, PREFIX)?.is_empty())
}

/// Returns the ID and the history of each removed member of `cluster` whose data the directory keeps.
pub fn list_removed(dir: &DiskDir, cluster: ClusterId) -> Vec<(NodeId, CommitHistory)> {
    let kept = list(dir, PREFIX).unwrap_or_default();
    kept.iter().filter_map(|path| history_in(dir, path, cluster)).collect()
}

/// Records that the members have confirmed the data of the removed member `node`, so that a newer copy may
/// replace it. The record is not synced, because losing it only keeps the data for longer.
pub fn record_comparison(dir: &DiskDir, node: NodeId) -> io::Result<()> {
    let path = subdirectory(dir, PREFIX, node).join(COMPARED);
    if !dir.disk.exists(&path)? {
        dir.disk.create(&path)?;
    }
    Ok(())
}

/// Returns the readable identities of all former members whose data the directory keeps.
pub fn list_identities(dir: &DiskDir) -> Vec<Identity> {
    let paths =
        [PREFIX, DIVERGED_PREFIX].into_iter().flat_map(|prefix| list(dir, prefix).unwrap_or_default());
    paths.filter_map(|path| identity::load(&DiskDir { disk: dir.disk.clone(), path }).ok()?).collect()
}

/// Returns the history in the mark of a member's directory, unless that mark is missing or torn.
pub fn read_history(dir: &DiskDir, cluster: ClusterId, node: NodeId) -> Option<CommitHistory> {
    let (_, mark) = MarkFile::open(dir, LogIdentity { cluster: cluster.0, node: node.0 });
    Some(mark?.history)
}

fn list(dir: &DiskDir, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let names = dir.disk.list(&dir.path)?;
    Ok(names.iter().filter(|name| name.starts_with(prefix)).map(|name| dir.path.join(name)).collect())
}

/// Returns the ID and the history of the member whose data was set aside in `path`.
fn history_in(dir: &DiskDir, path: &Path, cluster: ClusterId) -> Option<(NodeId, CommitHistory)> {
    let (_prefix, hex_id) = path.file_name()?.to_str()?.rsplit_once('-')?;
    let node = NodeId(u64::from_str_radix(hex_id, 16).ok()?);
    let kept = DiskDir { disk: dir.disk.clone(), path: path.to_owned() };
    Some((node, read_history(&kept, cluster, node)?))
}

/// Protects the data of the removed member `node` from automatic deletion, because it has turned out to be
/// diverged.
pub fn keep_as_diverged(dir: &DiskDir, node: NodeId) -> Result<(), IdentityError> {
    let kept = kept_in(dir, node)?;
    if let Some(own) = identity::load(&kept)? {
        // Diverged data is not outdated, so `recover` must accept it.
        identity::save(&kept, &Identity { removed: false, ..own })?;
        let path = subdirectory(dir, DIVERGED_PREFIX, node);
        dir.disk.rename(&kept.path, &path)?;
        tracing::error!(
            %node, kept_in = %path.display(),
            "the data of this removed member contradicts the cluster, and may hold acknowledged writes that the cluster \
             lacks; `balsa status` at a member says how to export it"
        );
    }
    Ok(dir.disk.sync_dir(&dir.path)?)
}

fn subdirectory(dir: &DiskDir, prefix: &str, node: NodeId) -> PathBuf {
    dir.path.join(format!("{prefix}{:016x}", node.0))
}

/// Moves the log, the store and any snapshot installation records of `removed` to its set-aside directory,
/// and saves a copy of its identity there. Idempotent: files moved by an earlier attempt stay where they are.
pub fn move_data(dir: &DiskDir, removed: &Identity) -> Result<(), IdentityError> {
    assert!(removed.removed, "the data of a member is set aside: {removed:?}");
    let disk = &dir.disk;
    let kept = kept_in(dir, removed.node)?;
    disk.create_dir_all(&kept.path)?;

    // Diverged data is not outdated, so `recover` must accept it.
    let is_outdated = kept.path == subdirectory(dir, PREFIX, removed.node);
    identity::save(&kept, &Identity { removed: is_outdated, ..removed.clone() })?;

    let records =
        INSTALLATION_RECORDS.into_iter().chain([last_flush::FILE, MARK_FILE]).map(|name| dir.path.join(name));
    for from in [boot::log_folder(dir).path, dir.path.join(STATE)].into_iter().chain(records) {
        if disk.exists(&from)?
            && let Some(file_name) = from.file_name()
        {
            disk.rename(&from, &kept.path.join(file_name))?;
        }
    }

    disk.sync_dir(&kept.path)?;
    disk.sync_dir(&dir.path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::evidence::Mark;
    use balsa_engine::status::ClusterId;
    use balsa_log::{Disk, RealDisk};
    use balsa_raft::{Entry, EntryId, EntryKind, Index, Term};
    use bytes::Bytes;
    use std::fs;
    use std::sync::Arc;

    fn removed(node: u64) -> Identity {
        let member = Identity::without_bootstrap(Some(ClusterId(7)), NodeId(node), Some(2));
        Identity { removed: true, ..member }
    }

    fn names(path: &Path) -> Vec<String> {
        RealDisk.list(path).unwrap()
    }

    #[test]
    fn keeps_only_the_newest_copy_and_creates_a_new_identity() {
        let home = tempfile::tempdir().unwrap();
        let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
        for node in [0xa, 0xb] {
            identity::save(&folder, &removed(node)).unwrap();
            for part in ["log", "state"] {
                fs::create_dir(home.path().join(part)).unwrap();
                fs::write(home.path().join(part).join("file"), node.to_string()).unwrap();
            }
            for record in INSTALLATION_RECORDS.into_iter().chain([last_flush::FILE]) {
                fs::write(home.path().join(record), "").unwrap();
            }
            let own = set_aside(&folder, &removed(node), node + 100).unwrap();
            assert_eq!(identity::load(&folder).unwrap(), Some(own.clone()));
            assert_eq!((own.node, own.cluster), (NodeId(node + 100), Some(ClusterId(7))));
            assert!(
                own.initial_members.is_empty() && !own.removed && !own.begun,
                "it joins, and founds nothing"
            );
            let kept = format!("removed-{node:016x}");
            assert_eq!(
                names(home.path()),
                ["identity.json".to_string(), kept.clone()],
                "only the newest is kept"
            );
            let parts =
                ["flushed", "identity.json", "installing.snapshot", "log", "previous.snapshot", "state"];
            assert_eq!(names(&home.path().join(&kept)), parts);
            let file = fs::read_to_string(home.path().join(&kept).join("log/file")).unwrap();
            assert_eq!(file, node.to_string());
        }
    }

    /// Returns the history of a log in which one leader has written the entries 1 to `last` in term 2.
    fn replayed(last: u64) -> CommitHistory {
        let mut history = CommitHistory::default();
        for index in 1..=last {
            let stamp = Bytes::from_static(&[7; 8]);
            history.add_entry(&Entry {
                index: Index(index),
                term: Term(2),
                kind: EntryKind::Noop,
                data: stamp,
            });
        }
        history
    }

    fn installed(term: u64, index: u64) -> CommitHistory {
        let mut history = CommitHistory::default();
        history.add_snapshot(EntryId { term: Term(term), index: Index(index) });
        history
    }

    #[test]
    fn an_older_copy_is_deleted_only_if_the_cluster_is_known_to_have_its_history() {
        for (case, newer, is_compared, expected) in [
            ("included", replayed(9), false, None),
            ("not caught up", replayed(3), false, Some(PREFIX)),
            ("gap", installed(3, 9), false, Some(PREFIX)),
            ("gap, but compared", installed(3, 9), true, None),
            ("contradicted", installed(3, 5), false, Some(DIVERGED_PREFIX)),
            ("contradicted after the comparison", installed(3, 5), true, Some(DIVERGED_PREFIX)),
        ] {
            let home = tempfile::tempdir().unwrap();
            let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
            let remove = |node, history| {
                let mut mark = Mark::default();
                mark.history = history;
                MarkFile::open(&folder, LogIdentity { cluster: 7, node }).0.write(mark).unwrap();
                set_aside(&folder, &removed(node), 1).unwrap();
            };

            remove(0xa, replayed(5));
            if is_compared {
                record_comparison(&folder, NodeId(0xa)).unwrap();
            }
            remove(0xb, newer);

            let names = names(home.path());
            let prefix = names.iter().find_map(|name| name.strip_suffix("000000000000000a"));
            assert_eq!(prefix, expected, "{case}");
        }
    }

    #[test]
    fn an_older_copy_is_kept_if_its_mark_is_damaged_or_of_another_cluster() {
        for (cluster, is_damaged) in [(7, true), (8, false)] {
            let home = tempfile::tempdir().unwrap();
            let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
            MarkFile::open(&folder, LogIdentity { cluster, node: 0xa }).0.write(Mark::default()).unwrap();
            if is_damaged {
                fs::write(home.path().join(MARK_FILE), "damaged").unwrap();
            }

            for node in [0xa, 0xb] {
                set_aside(&folder, &removed(node), 1).unwrap();
            }
            assert!(home.path().join("removed-000000000000000a").exists(), "cluster {cluster}");
        }
    }

    #[test]
    fn the_next_start_finishes_after_a_crash_at_any_step() {
        // Simulate a crash: some directories have been moved, and the identity is still marked as removed.
        for moved in 0..3 {
            let home = tempfile::tempdir().unwrap();
            let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
            identity::save(&folder, &removed(0xa)).unwrap();
            let kept = home.path().join(format!("removed-{:016x}", 0xa));
            fs::create_dir(&kept).unwrap();
            for (at, part) in ["log", "state"].into_iter().enumerate() {
                let place = if at < moved { kept.join(part) } else { home.path().join(part) };
                fs::create_dir(&place).unwrap();
                fs::write(place.join("file"), "x").unwrap();
            }
            set_aside(&folder, &removed(0xa), 5).unwrap();
            assert_eq!(names(&kept), ["identity.json", "log", "state"], "{moved} moved before");
            assert_eq!(identity::load(&folder).unwrap().map(|own| own.node), Some(NodeId(5)));
        }
    }

    #[test]
    #[should_panic(expected = "the data of a member is set aside")]
    fn the_data_of_a_member_is_never_touched() {
        let home = tempfile::tempdir().unwrap();
        let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
        let _ = set_aside(&folder, &Identity { removed: false, ..removed(1) }, 5);
    }
}
