//! Marker files of an unfinished [repair](crate::repair).

use balsa_log::DiskDir;
use std::io;

/// Name of the file that records the progress of `balsa-node recover`.
pub(crate) const RECOVERY: &str = "recovering.json";
/// Name of the file that records the progress of `balsa-node restore`.
pub(crate) const RESTORE: &str = "restoring.json";
/// Name of the temporary copy of a backup that `balsa-node restore` reads from a pipe.
pub(crate) const INCOMING: &str = "incoming.backup";

/// Returns the name of the repair command that was interrupted in this data directory, if any. A node must not start
/// until that command has finished.
pub(crate) fn unfinished_command(folder: &DiskDir) -> io::Result<Option<&'static str>> {
    for (file, command) in [(RECOVERY, "recover"), (RESTORE, "restore")] {
        if folder.disk.exists(&folder.path.join(file))? {
            return Ok(Some(command));
        }
    }
    Ok(None)
}

/// Deletes the temporary backup copy that a killed restore left behind. The caller must hold the data directory's lock.
pub(crate) fn sweep(folder: &DiskDir) -> io::Result<()> {
    let left = folder.path.join(INCOMING);
    if folder.disk.exists(&left)? { folder.disk.remove(&left) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_log::RealDisk;
    use std::sync::Arc;

    #[test]
    fn sweep_deletes_the_backup_copy_of_a_killed_restore() {
        let home = tempfile::tempdir().unwrap();
        let left = home.path().join(INCOMING);
        std::fs::write(&left, "half").unwrap();
        let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
        sweep(&folder).unwrap();
        sweep(&folder).unwrap();
        assert!(!left.exists());
    }
}
