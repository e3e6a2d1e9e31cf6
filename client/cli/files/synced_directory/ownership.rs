//! Ownership in a synced directory: the prefix that it follows, and the files that an update may replace.
//!
//! `balsa sync` owns the names in the current version's manifest. Adoption adds the foreign files that equal
//! their keys, and never changes the contents that a reader sees.

use super::version::{SAVED, write_private};
use super::{Directory, Files, has_contents};
use anyhow::ensure;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The file that has the prefix of the last successful update.
const PREFIX: &str = "..balsa/prefix";
/// The folder for copies of the files that an update would otherwise destroy.
const SAVED_DIRECTORY: &str = "..balsa/saved";

impl Directory {
    /// Fails if the directory has the files of another prefix.
    pub(crate) fn check_prefix(&self, prefix: &str) -> anyhow::Result<()> {
        let Some(recorded) = self.recorded_prefix() else { return Ok(()) };
        ensure!(
            recorded == prefix,
            "it has the files of the prefix `{recorded}`; give each prefix its own directory, or pass --switch-prefix to \
             replace the files"
        );
        Ok(())
    }

    pub(crate) fn record_prefix(&self, prefix: &str) -> anyhow::Result<()> {
        if self.recorded_prefix().as_deref() != Some(prefix) {
            write_private(&self.root.join(PREFIX), prefix.as_bytes())?;
            self.state.sync_all()?;
        }
        Ok(())
    }

    /// Takes over the foreign files that equal their keys, and the files that an editor has put in the place
    /// of links. The next version overwrites such edits, so this saves copies of them, and returns their
    /// paths.
    pub(crate) fn adopt(&self, files: &Files) -> anyhow::Result<Vec<String>> {
        let equals_key = |name: &Path| {
            let value = name.to_str().and_then(|name| files.get(name));
            value.is_some_and(|value| has_contents(&self.root.join(name), value, None))
        };
        let unknown = files.keys().filter(|name| !self.intact.contains(*name));
        let mut adopted: BTreeSet<PathBuf> = unknown.map(PathBuf::from).collect();
        adopted.retain(|name| self.is_real_file(name) && equals_key(name));

        // A file that cannot be saved is reported by `skip_blocked`.
        let mut copies = Vec::new();
        for name in self.current.written() {
            let is_edited = !self.is_intact(&name) && self.is_real_file(&name) && !adopted.contains(&name);
            if is_edited && let Ok(copy) = self.saved_directory().and_then(|saved| self.save(&name, &saved)) {
                copies.push(copy.display().to_string());
                adopted.insert(name);
            }
        }

        self.take_over(&adopted)?;
        Ok(copies)
    }

    /// Saves copies of all current files in a folder with this name, and returns its path.
    pub(crate) fn save_all(&self, folder: &str) -> io::Result<PathBuf> {
        let saved = self.saved_directory()?.join(folder);
        for name in self.current.written().iter().filter(|name| self.root.join(name).is_file()) {
            self.save(name, &saved)?;
        }
        Ok(saved)
    }

    /// Removes the keys that would replace a foreign file, and returns the entries that are in their way.
    pub(crate) fn skip_blocked(&self, files: &mut Files) -> BTreeSet<String> {
        let mut obstacles = BTreeSet::new();
        files.retain(|name, _| {
            if self.intact.contains(name) {
                return true;
            }

            let obstacle = self.obstacle_to(Path::new(name));
            obstacles.extend(obstacle.iter().map(|path| path.display().to_string()));
            obstacle.is_none()
        });
        obstacles
    }

    /// Puts regular files into the current version, and leaves links in their place. A file that cannot be
    /// replaced, such as a mount point, stays foreign.
    fn take_over(&self, names: &BTreeSet<PathBuf>) -> io::Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let mut written = self.current.written();
        written.extend(names.iter().cloned());
        self.current.set_written(&written)?;

        // The files are durable and protected before any link leads to them.
        let inserted: Vec<&PathBuf> =
            names.iter().filter(|name| self.current.insert(name, &self.root.join(name)).is_ok()).collect();
        self.current.finish(&self.root, None)?;
        let linked: BTreeSet<&PathBuf> =
            inserted.into_iter().filter(|name| self.link(name).is_ok()).collect();

        for name in names.iter().filter(|name| !linked.contains(name)) {
            let _ = fs::remove_file(self.current.path().join(name));
            written.remove(name);
        }
        self.current.set_written(&written)
    }

    /// Creates the private folder for saved files, and returns its path.
    fn saved_directory(&self) -> io::Result<PathBuf> {
        let path = self.root.join(SAVED_DIRECTORY);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path).map(|()| path)
    }

    fn recorded_prefix(&self) -> Option<String> {
        fs::read_to_string(self.root.join(PREFIX)).ok()
    }

    /// Copies a file into `folder`, and returns the copy's path.
    fn save(&self, name: &Path, folder: &Path) -> io::Result<PathBuf> {
        let copy = folder.join(name).with_added_extension(SAVED);
        copy.parent().map_or(Ok(()), fs::create_dir_all)?;
        write_private(&copy, &fs::read(self.root.join(name))?)?;
        Ok(copy)
    }
}
