//! The `clear-aside` command, which deletes the old data kept by repairs and member removal. It exists
//! because the container image has no shell.

use super::{RepairError, recover};
use crate::data_dir::repair_work::unfinished_command;
use crate::data_dir::set_aside;
use balsa_log::{Disk, DiskDir, RealDisk};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Deletes the set-aside directories in the data directory `path`, and returns their paths. Without
/// `confirmed`, only lists them.
///
/// The node may be running, because it never uses set-aside data. Fails if a repair is unfinished, because
/// the repair may still need that data.
pub fn clear_aside(path: &Path, confirmed: bool) -> Result<Vec<PathBuf>, RepairError> {
    let disk = RealDisk;
    if !disk.exists(path)? {
        return Err(RepairError::Rejected(format!("there is no directory {}: set --data", path.display())));
    }
    let dir = DiskDir { disk: Arc::new(RealDisk), path: path.to_owned() };
    if let Some(command) = unfinished_command(&dir)? {
        return Err(RepairError::Rejected(format!(
            "`{command}` has not finished here: finish it first with `balsa-node {command} --yes`"
        )));
    }

    let is_aside = |name: &&String| name.starts_with(set_aside::PREFIX) || name.starts_with(recover::PREFIX);
    // Status names one directory of diverged data at a time, so only that one has been exported.
    let mut kept = Vec::from_iter(set_aside::find_diverged(&dir)?);
    kept.extend(disk.list(path)?.iter().filter(is_aside).map(|name| path.join(name)));

    if confirmed {
        for kept in &kept {
            disk.remove_dir_all(kept)?;
        }
        disk.sync_dir(path)?;
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::repair_work::RECOVERY;
    use std::fs;

    #[test]
    fn deletes_one_directory_of_diverged_data_at_a_time() {
        let home = tempfile::tempdir().unwrap();
        let paths = ["diverged-a", "diverged-b"].map(|name| home.path().join(name));
        paths.iter().for_each(|path| fs::create_dir(path).unwrap());
        for path in paths {
            assert_eq!(clear_aside(home.path(), true).unwrap(), [path]);
        }
    }

    #[test]
    fn deletes_only_set_aside_data_and_only_when_confirmed() {
        let home = tempfile::tempdir().unwrap();
        let names = ["log", "recovered-000000000000000a", "removed-000000000000000b", "state"];
        for name in names {
            fs::create_dir(home.path().join(name)).unwrap();
            fs::write(home.path().join(name).join("file"), "x").unwrap();
        }
        let there = || RealDisk.list(home.path()).unwrap();
        assert_eq!(clear_aside(home.path(), false).unwrap().len(), 2);
        assert_eq!(there(), names);

        fs::write(home.path().join(RECOVERY), "{}").unwrap();
        let why = clear_aside(home.path(), true).unwrap_err().to_string();
        assert!(why.contains("`recover` has not finished"), "{why}");
        fs::remove_file(home.path().join(RECOVERY)).unwrap();
        assert_eq!(there(), names);

        let gone = clear_aside(home.path(), true).unwrap();
        assert_eq!(gone, [home.path().join(names[1]), home.path().join(names[2])]);
        assert_eq!(there(), ["log", "state"]);
        assert!(clear_aside(home.path(), true).unwrap().is_empty());
        assert!(clear_aside(&home.path().join("nowhere"), true).is_err());
    }
}
