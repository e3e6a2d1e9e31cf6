//! The simulated disk's directories: the visible file names, the durable ones, and the unsynced changes
//! between the two.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Default)]
pub(super) struct Names {
    /// The existing directories, which are durable as soon as they are created.
    dirs: BTreeSet<PathBuf>,
    /// Maps each file path that currently exists on the simulated disk, durably or not, to its inode.
    visible: BTreeMap<PathBuf, u64>,
    /// Maps each file path to its inode as of the last sync of its directory.
    durable: BTreeMap<PathBuf, u64>,
    /// The unsynced directory changes, in order, that turn the durable file names into the currently visible
    /// ones.
    pending: Vec<Change>,
}

#[derive(Clone)]
enum Change {
    Create { path: PathBuf, inode: u64 },
    Remove { path: PathBuf },
    Rename { from: PathBuf, to: PathBuf, inode: u64 },
}

impl Change {
    fn touches(&self, dir: &Path) -> bool {
        match self {
            Change::Create { path, .. } | Change::Remove { path } => path.parent() == Some(dir),
            Change::Rename { from, to, .. } => from.parent() == Some(dir) || to.parent() == Some(dir),
        }
    }

    fn apply(self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Change::Create { path, inode } => {
                names.insert(path, inode);
            }
            Change::Remove { path } => {
                names.remove(&path);
            }
            Change::Rename { from, to, inode } => {
                // After a power loss, the rename's source path may refer to a different file. Remove that
                // path only if it belongs to the renamed inode.
                if names.get(&from) == Some(&inode) {
                    names.remove(&from);
                }
                names.insert(to, inode);
            }
        }
    }
}

impl Names {
    pub(super) fn file(&self, path: &Path) -> Option<u64> {
        self.visible.get(path).copied()
    }

    pub(super) fn exists(&self, path: &Path) -> bool {
        self.visible.contains_key(path) || self.dirs.contains(path)
    }

    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.visible.keys().cloned().collect()
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_dir(dir)?;
        let all = self.visible.keys().chain(&self.dirs);
        let mut names: Vec<String> = all
            .filter(|path| path.parent() == Some(dir))
            .filter_map(|path| Some(path.file_name()?.to_str()?.to_string()))
            .collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Checks that a file can be created at `path`: the path must be unused and its directory must exist.
    pub(super) fn check_free(&self, path: &Path) -> io::Result<()> {
        if self.exists(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.check_dir(path.parent().unwrap_or(Path::new("")))
    }

    pub(super) fn create(&mut self, path: &Path, inode: u64) {
        self.change(Change::Create { path: path.to_path_buf(), inode });
    }

    pub(super) fn create_durable(&mut self, path: &Path, inode: u64) {
        self.visible.insert(path.to_path_buf(), inode);
        self.durable.insert(path.to_path_buf(), inode);
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.file(path).ok_or(io::ErrorKind::NotFound)?;
        self.change(Change::Remove { path: path.to_path_buf() });
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = self.file(from).ok_or(io::ErrorKind::NotFound)?;
        self.check_dir(to.parent().unwrap_or(Path::new("")))?;
        self.change(Change::Rename { from: from.to_path_buf(), to: to.to_path_buf(), inode });
        Ok(())
    }

    pub(super) fn remove_dir_all(&mut self, dir: &Path) -> io::Result<()> {
        self.check_dir(dir)?;
        for path in self.paths().into_iter().filter(|path| path.starts_with(dir)) {
            self.change(Change::Remove { path });
        }
        self.dirs.retain(|path| !path.starts_with(dir));
        Ok(())
    }

    pub(super) fn create_dir_all(&mut self, dir: &Path) -> io::Result<()> {
        for ancestor in dir.ancestors() {
            if self.visible.contains_key(ancestor) {
                return Err(io::ErrorKind::NotADirectory.into());
            }
        }
        self.dirs.extend(dir.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.check_dir(dir)?;
        for change in std::mem::take(&mut self.pending) {
            if change.touches(dir) {
                change.apply(&mut self.durable);
            } else {
                self.pending.push(change);
            }
        }
        Ok(())
    }

    pub(super) fn power_loss(&mut self, random: &mut impl FnMut() -> u64) {
        for change in std::mem::take(&mut self.pending) {
            let survives = !random().is_multiple_of(2);
            if survives {
                change.apply(&mut self.durable);
            }
        }
        self.visible = self.durable.clone();
    }

    /// Returns the inodes that have a visible name, or could have one after a power loss.
    pub(super) fn reachable(&self) -> BTreeSet<u64> {
        let pending = self.pending.iter().filter_map(|change| match change {
            Change::Create { inode, .. } | Change::Rename { inode, .. } => Some(*inode),
            Change::Remove { .. } => None,
        });
        self.visible.values().chain(self.durable.values()).copied().chain(pending).collect()
    }

    fn change(&mut self, change: Change) {
        change.clone().apply(&mut self.visible);
        self.pending.push(change);
    }

    fn check_dir(&self, dir: &Path) -> io::Result<()> {
        if self.dirs.contains(dir) || dir.parent().is_none() {
            return Ok(());
        }
        Err(io::ErrorKind::NotFound.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        let mut names = Names::default();
        names.create_dir_all(Path::new("/d")).unwrap();
        names
    }

    #[test]
    fn a_rename_that_was_not_synced_may_have_happened_or_not() {
        for keep in [0, 1] {
            let mut names = names();
            names.create(Path::new("/d/a"), 1);
            names.sync_dir(Path::new("/d")).unwrap();
            names.rename(Path::new("/d/a"), Path::new("/d/b")).unwrap();
            assert_eq!(names.list(Path::new("/d")).unwrap(), ["b"]);
            names.power_loss(&mut || keep);
            assert_eq!(names.list(Path::new("/d")).unwrap(), [["a"], ["b"]][keep as usize]);
        }
    }

    #[test]
    fn each_directory_is_synced_separately() {
        let mut names = names();
        names.create_dir_all(Path::new("/e")).unwrap();
        names.create(Path::new("/d/a"), 1);
        names.create(Path::new("/e/b"), 2);
        names.sync_dir(Path::new("/d")).unwrap();
        names.power_loss(&mut || 0);
        assert_eq!(names.paths(), [Path::new("/d/a")]);
    }

    #[test]
    fn removing_a_directory_removes_only_its_contents() {
        let mut names = names();
        names.create_dir_all(Path::new("/d/x/y")).unwrap();
        for path in ["/d/x/a", "/d/x/y/b", "/d/xyz"] {
            names.create(Path::new(path), 1);
        }
        names.remove_dir_all(Path::new("/d/x")).unwrap();
        assert_eq!(names.list(Path::new("/d")).unwrap(), ["xyz"]);
        assert!(names.remove_dir_all(Path::new("/d/x")).is_err());
    }

    #[test]
    fn missing_paths_are_errors() {
        let mut names = names();
        assert!(names.check_free(Path::new("/x/a")).is_err());
        assert!(names.remove(Path::new("/d/a")).is_err());
        assert!(names.rename(Path::new("/d/a"), Path::new("/d/b")).is_err());
        assert!(names.list(Path::new("/x")).is_err());
        assert!(names.create_dir_all(Path::new("/d/f")).is_ok());
        assert_eq!(names.list(Path::new("/d")).unwrap(), ["f"]);
    }
}
