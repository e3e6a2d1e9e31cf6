//! Marker files and temporary files of an unfinished [repair](crate::restore).

use super::{random_id, temporary};
use balsa_engine::stages::boot;
use balsa_log::{Disk, DiskDir, Log, RealDisk, durable_file};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// Name of the file that records the progress of `balsa-node recover`.
pub(crate) const RECOVERY: &str = "recovering.json";
/// Name of the file that records the progress of `balsa-node restore`.
pub(crate) const RESTORE: &str = "restoring.json";
/// Name of the temporary copy of a backup that `balsa-node restore` reads from a pipe.
pub(crate) const INCOMING: &str = "incoming.backup";
/// Name of the file that marks the store as the work of a restore at bootstrap, for as long as there is no
/// log.
const INITIAL_RESTORE: &str = "restoring-at-bootstrap";
/// Name of the file that `balsa-node restore --yes` creates first, and that remains if it fails.
pub(crate) const EXPECTED: &str = "restore-expected";
/// Prefix of the name of a [`ScratchDir`].
const SCRATCH: &str = "sorting-";

/// Returns the name of the repair command that was interrupted in this data directory, if any. A node must
/// not start until that command has finished.
pub(crate) fn unfinished_command(dir: &DiskDir) -> io::Result<Option<&'static str>> {
    for (file, command) in [(RECOVERY, "recover"), (RESTORE, "restore")] {
        if dir.disk.exists(&dir.path.join(file))? {
            return Ok(Some(command));
        }
    }
    Ok(None)
}

/// Returns whether a restore has left temporary files. It creates them before it records its progress in
/// [`RESTORE`].
pub(crate) fn has_temporary_files(dir: &DiskDir) -> io::Result<bool> {
    Ok(dir.disk.exists(&dir.path.join(INCOMING))? || !ScratchDir::list(&dir.path)?.is_empty())
}

/// Returns whether the data directory at `path` is known to hold an unfinished repair.
pub(crate) fn is_under_repair(path: &Path) -> bool {
    let dir = DiskDir { disk: Arc::new(RealDisk), path: path.to_owned() };
    matches!(unfinished_command(&dir), Ok(Some(_)))
        || has_temporary_files(&dir).unwrap_or(false)
        || is_restore_expected(&dir).unwrap_or(false)
}

/// Deletes the temporary files that a killed restore left behind. The caller must hold the data directory's
/// lock.
pub(crate) fn sweep(dir: &DiskDir) -> io::Result<()> {
    ScratchDir::sweep(&dir.path)?;
    let incoming = dir.path.join(INCOMING);
    if dir.disk.exists(&incoming)? { dir.disk.remove(&incoming) } else { Ok(()) }
}

/// Records that the operator wants restored data in this directory.
pub(crate) fn expect_restore(dir: &DiskDir) -> io::Result<()> {
    // An empty file can be created even on a disk that has no space for data.
    fs::File::create(dir.path.join(EXPECTED))?;
    dir.disk.sync_dir(&dir.path)
}

pub(crate) fn is_restore_expected(dir: &DiskDir) -> io::Result<bool> {
    dir.disk.exists(&dir.path.join(EXPECTED))
}

pub(crate) fn end_expected_restore(dir: &DiskDir) -> io::Result<()> {
    if is_restore_expected(dir)? { dir.disk.remove(&dir.path.join(EXPECTED)) } else { Ok(()) }
}

/// Records that a restore at bootstrap is about to create the store.
pub(crate) fn begin_initial_restore(dir: &DiskDir) -> io::Result<()> {
    durable_file::write(dir, INITIAL_RESTORE, b"")
}

/// Ends a restore at bootstrap, if one has begun. Creating the log commits the restore. Without a log, no
/// cluster has used the restored store, so it is deleted.
pub(crate) fn end_initial_restore(dir: &DiskDir) -> io::Result<()> {
    let disk = &dir.disk;
    let marker = dir.path.join(INITIAL_RESTORE);
    if !disk.exists(&marker)? {
        return Ok(());
    }

    // The marker is deleted last, so that a crash cannot leave an unused store without it.
    let state = dir.path.join("state");
    let has_log = Log::exists(&boot::log_folder(dir)).map_err(io::Error::other)?;
    if !has_log && disk.exists(&state)? {
        disk.remove_dir_all(&state)?;
        disk.sync_dir(&dir.path)?;
    }
    disk.remove(&marker)?;
    disk.sync_dir(&dir.path)
}

/// A temporary directory in which a restore sorts the keys of an etcd snapshot. It is inside the data
/// directory, because the system's temporary directory may be small, read-only or in memory.
///
/// Dropping it deletes it, along with any directories that were created for it and are still empty.
#[derive(Debug)]
pub(crate) struct ScratchDir {
    path: PathBuf,
    /// The directories that were created to contain this one, innermost first.
    created: Vec<PathBuf>,
}

impl ScratchDir {
    /// Creates a scratch directory, and the data directory `data` if that is missing.
    pub(crate) fn create(data: &Path) -> io::Result<ScratchDir> {
        let created = data.ancestors().take_while(|path| !path.exists()).map(Path::to_owned).collect();
        let scratch = ScratchDir { path: data.join(format!("{SCRATCH}{:016x}", random_id())), created };
        temporary::create(&scratch.path, || RealDisk.create_dir_all(&scratch.path))?;
        Ok(scratch)
    }

    /// Deletes the scratch directories of killed restores. The caller must hold the data directory's lock.
    pub(crate) fn sweep(data: &Path) -> io::Result<()> {
        ScratchDir::list(data)?.iter().try_for_each(fs::remove_dir_all)
    }

    fn list(data: &Path) -> io::Result<Vec<PathBuf>> {
        let is_scratch = |name: &str| {
            name.strip_prefix(SCRATCH).is_some_and(|id| id.len() == 16 && u64::from_str_radix(id, 16).is_ok())
        };

        let mut found = Vec::new();
        if !data.exists() {
            return Ok(found);
        }
        for entry in fs::read_dir(data)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(is_scratch) {
                found.push(entry.path());
            }
        }
        Ok(found)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // If deleting the scratch directory fails, the next restore or the node's start deletes it.
        let _ = fs::remove_dir_all(&self.path);
        let _ = self.created.iter().try_for_each(fs::remove_dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_deletes_the_temporary_files_of_a_killed_restore() {
        let home = tempfile::tempdir().unwrap();
        let left = home.path().join(INCOMING);
        std::fs::write(&left, "half").unwrap();
        let scratch = ScratchDir::create(home.path()).unwrap();
        let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
        sweep(&folder).unwrap();
        sweep(&folder).unwrap();
        assert!(!left.exists() && !scratch.path().exists());
    }
}
