//! Ownership in a synced directory: the prefix that it follows, and the files that an update may replace.
//!
//! `balsa sync` owns the names in the current version's manifest. Adoption adds the foreign files that equal
//! their keys, and never changes the contents that a reader sees.

use super::version::{SAVED, write_private};
use super::{Directory, Files, STATE_DIRECTORY, has_contents, top_of};
use anyhow::ensure;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

/// The file that has the prefix of the last successful update.
const PREFIX: &str = ".balsa/prefix";

impl Directory {
    /// Fails if the directory has the files of another prefix. If that is unknown, returns the files that an
    /// update would delete.
    pub(in crate::cli) fn check_prefix(&self, prefix: &str, files: &Files) -> anyhow::Result<Vec<String>> {
        let advice = "give each prefix its own directory, or pass --switch-prefix to replace the files";
        if let Some(recorded) = self.recorded_prefix() {
            ensure!(recorded == prefix, "it has the files of the prefix `{recorded}`; {advice}");
            return Ok(Vec::new());
        }

        // Balsa 0.5.0 recorded no prefix, so the names are the only evidence.
        let written = self.current.written();
        let is_related = written.is_empty() || files.keys().any(|name| written.contains(Path::new(name)));
        ensure!(is_related, "none of its synced files is a key of `{prefix}`; {advice}");

        let names = written.iter().map(|name| name.display().to_string());
        Ok(names.filter(|name| !files.contains_key(name)).collect())
    }

    pub(in crate::cli) fn record_prefix(&self, prefix: &str) -> anyhow::Result<()> {
        if self.recorded_prefix().as_deref() != Some(prefix) {
            write_private(&self.root.join(PREFIX), prefix.as_bytes())?;
            self.state.sync_all()?;
        }
        Ok(())
    }

    /// Takes over the foreign files that equal their keys, and the files that an editor has put in the place
    /// of links. The next version overwrites such edits, so this saves copies of them, and returns their
    /// paths.
    pub(in crate::cli) fn adopt(&self, files: &Files) -> anyhow::Result<Vec<String>> {
        let mut written = self.current.written();
        let names = files.keys().map(Path::new).chain(written.iter().map(PathBuf::as_path));
        let tops: BTreeSet<&Path> = names.map(top_of).collect();

        let mut copies = Vec::new();
        for top in tops {
            if self.is_occupied(top) && self.is_adoptable(top, files, &written) {
                // An entry that cannot be moved, such as a mount point, is reported by `skip_blocked`.
                let Ok(copy) = self.save_edit(top, files) else { continue };
                if self.move_into_current(top, &written).is_ok() {
                    copies.extend(copy);
                }
            }
        }

        let foreign = self.current.foreign_files().map(|(name, _)| name);
        let visible = foreign.filter(|name| !self.is_occupied(top_of(name)));
        let identical: Vec<PathBuf> =
            visible.filter(|name| equals_key(self.current.path(), name, files)).collect();
        if !identical.is_empty() {
            written.extend(identical);
            self.current.set_written(&written)?;
        }
        Ok(copies)
    }

    /// Removes the keys that would replace a foreign file, and returns the entries that are in their way.
    pub(in crate::cli) fn skip_blocked(&self, files: &mut Files) -> BTreeSet<String> {
        let foreign: BTreeSet<PathBuf> = self.current.foreign_files().map(|(name, _)| name).collect();
        let foreign_folders: BTreeSet<&Path> =
            foreign.iter().flat_map(|name| name.ancestors().skip(1)).collect();

        let mut obstacles = BTreeSet::new();
        files.retain(|name, _| {
            let name = Path::new(name);
            let obstacle = if self.is_occupied(top_of(name)) {
                Some(top_of(name))
            } else if foreign_folders.contains(name) {
                foreign.iter().map(PathBuf::as_path).find(|path| path.starts_with(name))
            } else {
                name.ancestors().find(|path| foreign.contains(*path))
            };
            obstacles.extend(obstacle.map(|path| path.display().to_string()));
            obstacle.is_none()
        });
        obstacles
    }

    fn recorded_prefix(&self) -> Option<String> {
        fs::read_to_string(self.root.join(PREFIX)).ok()
    }

    /// Returns whether a top-level entry is or contains a file to own, or is a directory without files.
    fn is_adoptable(&self, top: &Path, files: &Files, written: &BTreeSet<PathBuf>) -> bool {
        let mut names = Vec::new();
        for entry in WalkDir::new(self.root.join(top)).follow_root_links(false) {
            match entry {
                Ok(entry) if entry.file_type().is_dir() => {}
                Ok(entry) if entry.file_type().is_file() => {
                    names.extend(entry.path().strip_prefix(&self.root).map(Path::to_owned));
                }
                // A relative link would point elsewhere after the move.
                _ => return false,
            }
        }
        names.is_empty()
            || names.iter().any(|name| written.contains(name) || equals_key(&self.root, name, files))
    }

    /// Copies a top-level file into the state directory if it differs from its key, and returns the copy's
    /// path.
    fn save_edit(&self, top: &Path, files: &Files) -> io::Result<Option<String>> {
        let path = self.root.join(top);
        if path.is_dir() || equals_key(&self.root, top, files) {
            return Ok(None);
        }

        let copy = self.root.join(STATE_DIRECTORY).join(top).with_added_extension(SAVED);
        write_private(&copy, &fs::read(path)?)?;
        Ok(Some(copy.display().to_string()))
    }

    /// Moves a top-level entry into the current version, and leaves a link in its place.
    fn move_into_current(&self, top: &Path, written: &BTreeSet<PathBuf>) -> io::Result<()> {
        let source = self.root.join(top);
        let target = self.current.path().join(top);

        // The entry hides the version's own files of that name, which make way for it.
        for entry in WalkDir::new(&target).follow_root_links(false).contents_first(true).into_iter().flatten()
        {
            if entry.file_type().is_dir() {
                fs::remove_dir(entry.path())?;
            } else if entry.path().strip_prefix(self.current.path()).is_ok_and(|name| written.contains(name))
            {
                fs::remove_file(entry.path())?;
            }
        }

        // With a hard link, which a directory cannot have, the name never disappears.
        if fs::hard_link(&source, &target).is_err() {
            fs::rename(&source, &target)?;
        }
        self.link(top).inspect_err(|_| drop(fs::rename(&target, &source)))
    }
}

/// Returns whether `name` is a regular file below `root` with the value of its key.
fn equals_key(root: &Path, name: &Path, files: &Files) -> bool {
    let path = root.join(name);
    let value = name.to_str().and_then(|name| files.get(name));
    value.is_some_and(|value| !path.is_symlink() && has_contents(&path, value, None))
}
