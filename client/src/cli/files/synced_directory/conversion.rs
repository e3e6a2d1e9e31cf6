//! The conversion of a directory that 0.5.0 or 0.6.0 has synced.
//!
//! Those releases linked each top-level entry into `.balsa/current`, which also held the foreign files of the
//! subfolders. The conversion moves the entries out by renaming them, so a program keeps the folder in which it
//! works. The old state directory goes last, so an interrupted conversion is repeated.

use super::version::Version;
use super::{Directory, PENDING_EVENT, folders_above, lock_state};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub(super) const OLD_STATE_DIRECTORY: &str = ".balsa";
/// The top-level names that those releases used for themselves.
pub(super) const RESERVED: [&str; 2] = [OLD_STATE_DIRECTORY, ".balsa-changed"];
const OLD_CURRENT: &str = ".balsa/current";

impl Directory {
    /// Converts the directory if an older release has synced it.
    pub(super) fn convert(&self) -> anyhow::Result<()> {
        let old_state = self.root.join(OLD_STATE_DIRECTORY);
        if !old_state.is_dir() {
            return Ok(());
        }
        let _lock = lock_state(&self.root, OLD_STATE_DIRECTORY)?;
        fs::File::create(self.root.join(PENDING_EVENT))?;

        // This rolls back a version that was still being checked.
        let _ = fs::rename(old_state.join("previous"), self.root.join(OLD_CURRENT));
        if let Some(old) = Version::linked(&self.root.join(OLD_CURRENT))? {
            self.move_entries_out_of(&old)?;
            self.own_files_of(&old)?;
        }
        if let Ok(prefix) = fs::read_to_string(old_state.join("prefix")) {
            self.record_prefix(&prefix)?;
        }

        for entry in self.root.read_dir()? {
            let name = entry?.file_name();
            if self.is_old_link(Path::new(&name)) {
                fs::remove_file(self.root.join(name))?;
            }
        }
        self.remove_old_state(&old_state)
    }

    fn move_entries_out_of(&self, old: &Version) -> anyhow::Result<()> {
        for entry in old.path().read_dir()? {
            let entry = entry?;
            let name = PathBuf::from(entry.file_name());
            let path = self.root.join(&name);
            if path.symlink_metadata().is_ok() && !self.is_old_link(&name) {
                continue;
            }

            // A folder cannot replace a link in one step.
            if entry.file_type()?.is_dir() {
                let _ = fs::remove_file(&path);
            }
            if let Err(error) = fs::rename(entry.path(), &path) {
                let _ = symlink(Path::new(OLD_CURRENT).join(&name), path);
                anyhow::bail!(
                    "cannot move `{}` out of `{OLD_STATE_DIRECTORY}`: {error}; make it writable for this user once, and \
                     unmount anything on it",
                    name.display()
                );
            }
        }
        Ok(())
    }

    /// Takes over the files that were moved out of the old version, and the folders that have no others.
    fn own_files_of(&self, old: &Version) -> anyhow::Result<()> {
        let written = old.written();
        let was_moved = |name: &&PathBuf| !old.path().join(name).exists() && self.is_real_file(name);
        self.take_over(&written.iter().filter(was_moved).cloned().collect())?;

        // A local edit hides its file, and is saved at the next update.
        let mut owned = self.current.written();
        owned.extend(written.iter().filter(|name| self.is_real_file(name)).cloned());
        self.current.set_written(&owned)?;

        let folders: BTreeSet<&Path> = written.iter().flat_map(|name| folders_above(name)).collect();
        let unshared = folders.into_iter().filter(|folder| self.first_foreign_file_in(folder).is_none());
        let mut own = self.own_folders();
        own.extend(unshared.map(|folder| (folder.to_owned(), self.mode)));
        Ok(self.record_folders(&own)?)
    }

    /// Deletes the old versions, and keeps any local files that were saved beside them.
    fn remove_old_state(&self, old_state: &Path) -> anyhow::Result<()> {
        for name in ["current", "changed", "next", "prefix"] {
            let _ = fs::remove_file(old_state.join(name));
        }
        for version in Version::list(old_state)? {
            version.delete();
        }

        if fs::remove_dir(old_state).is_err() {
            let home =
                tempfile::Builder::new().prefix("converted-").tempdir_in(self.saved_directory()?)?.keep();
            fs::rename(old_state, home)?;
        }
        Ok(self.state.sync_all()?)
    }

    fn is_old_link(&self, name: &Path) -> bool {
        self.root.join(name).read_link().is_ok_and(|target| target == Path::new(OLD_CURRENT).join(name))
    }
}
