//! Rolls back unsynced directory entries: creations, renames and deletions that were not followed by a sync
//! of their directory.
//!
//! The disk fault library records each directory's entries at its last sync (`tests/harness/disk-faults`,
//! `dir_entries`). Recording must start on an empty tree, so a directory that was never synced counts as
//! empty.

use crate::failure::{Context, Outcome};
use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

const FOLDER: &str = "folder";

/// Identifies a file or directory in the disk fault library's records, as `file-INODE-BORN` or
/// `folder-INODE-BORN`, where `BORN` is its creation time.
type Id = String;
type Names = BTreeMap<String, Id>;

/// Rolls back the unsynced directory entries below `data`, except for a random subset. `kept` is the
/// directory that holds the records. Returns the number of entries rolled back.
pub(super) fn lose(data: &Path, kept: &Path, random: &mut Random) -> Outcome<u64> {
    // Choose how many unsynced directory changes reached the disk: none, about half, or nearly all.
    let per_mille = *random.pick(&[0, 500, 970]);
    let mut loss = Loss { kept, per_mille, random, undone: 0 };
    loss.undo(data, &id(data)?)?;
    Ok(loss.undone)
}

struct Loss<'a> {
    kept: &'a Path,
    /// The probability, in thousandths, that a directory change had reached the disk.
    per_mille: u64,
    random: &'a mut Random,
    undone: u64,
}

impl Loss<'_> {
    /// Undoes unsynced changes in a directory and below. `id` identifies the directory in the records; the
    /// directory on disk is a new one if its removal was undone.
    fn undo(&mut self, folder: &Path, id: &str) -> Outcome<()> {
        let (synced, mut names) = (self.synced(id)?, names(folder)?);
        let changed: BTreeSet<&String> =
            synced.keys().chain(names.keys()).filter(|name| synced.get(*name) != names.get(*name)).collect();
        let mut undone: BTreeSet<String> = changed
            .iter()
            .filter(|_| !self.random.chance(self.per_mille))
            .map(|name| (*name).clone())
            .collect();
        // A renamed file must end up with either its old name or its new name.
        for (old, id) in synced.iter().filter(|(old, _)| changed.contains(old)) {
            match names.iter().find(|(new, new_id)| *new_id == id && changed.contains(new)) {
                Some((new, _)) if undone.contains(new) => drop(undone.insert(old.clone())),
                Some(_) => drop(undone.remove(old)),
                None => {}
            }
        }
        for name in &undone {
            let path = folder.join(name);
            if let Some(id) = names.remove(name) {
                self.remove(&path, &id).context(format!("undo the name {}", path.display()))?;
            }
            if let Some(id) = synced.get(name) {
                self.restore(&path, id).context(format!("restore {}", path.display()))?;
                names.insert(name.clone(), id.clone());
            }
        }
        self.undone += undone.len() as u64;
        for (name, id) in names.iter().filter(|(_, id)| id.starts_with(FOLDER)) {
            self.undo(&folder.join(name), id)?;
        }
        Ok(())
    }

    /// Returns the names that a directory had at its last sync.
    fn synced(&self, id: &str) -> Outcome<Names> {
        let path = self.kept.join(id);
        match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Names::new()),
            text => {
                let text = text.context(format!("read {}", path.display()))?;
                let pairs = text.lines().filter_map(|line| line.split_once(' '));
                Ok(pairs.map(|(id, name)| (name.into(), id.into())).collect())
            }
        }
    }

    /// Removes a directory entry. A file is preserved, because it may have another name. A directory is
    /// deleted with its contents.
    fn remove(&self, path: &Path, id: &str) -> std::io::Result<()> {
        if id.starts_with(FOLDER) {
            return std::fs::remove_dir_all(path);
        }
        match std::fs::hard_link(path, self.kept.join(id)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => std::fs::remove_file(path),
        }
    }

    fn restore(&self, path: &Path, id: &str) -> std::io::Result<()> {
        match id.starts_with(FOLDER) {
            true => std::fs::create_dir(path),
            false => std::fs::hard_link(self.kept.join(id), path),
        }
    }
}

/// Returns the names in a directory.
fn names(folder: &Path) -> Outcome<Names> {
    let what = || format!("list {}", folder.display());
    let entries = std::fs::read_dir(folder).context(what())?;
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.context(what())?;
        Ok((entry.file_name().to_string_lossy().into_owned(), id(&entry.path())?))
    };
    entries.map(name).collect()
}

fn id(path: &Path) -> Outcome<Id> {
    let metadata = path.symlink_metadata().context(format!("inspect {}", path.display()))?;
    let (inode, born) = super::identify(path, &metadata)?;
    Ok(format!("{}-{inode}-{born}", if metadata.is_dir() { FOLDER } else { "file" }))
}
