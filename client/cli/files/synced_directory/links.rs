//! The links through which the files of the current version appear in a synced directory.
//!
//! A link in a folder is relative, so it works only below real folders. Nothing here follows a foreign link.

use super::version::Version;
use super::{CURRENT, Directory, NEXT, folders_above, replace};
use anyhow::Context as _;
use rustix::fs::{Access, access};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

impl Directory {
    /// Creates the missing links of a version, with their folders. It skips those that have an entry in their
    /// way, as when a file of the other version becomes a folder.
    pub(super) fn add_links(&self, version: &Version) -> anyhow::Result<()> {
        let mut missing = version.written();
        missing.retain(|name| {
            !self.is_intact(name)
                && self.root.join(name).symlink_metadata().is_err()
                && self.has_no_file_above(name)
                && self.obstacle_to(name).is_none()
        });

        let folders: BTreeSet<&Path> = missing.iter().flat_map(|name| folders_above(name)).collect();
        self.create_folders(&folders)?;

        for name in &missing {
            symlink(link_target(name), self.root.join(name))
                .with_context(|| format!("`{}`", name.display()))?;
        }
        for folder in folders.into_iter().chain([Path::new("")]) {
            File::open(self.root.join(folder))?.sync_all()?;
        }
        Ok(())
    }

    /// Removes the links that only `old` needed, and the folders that are then left over.
    pub(super) fn remove_links_of(&self, old: &Version) -> anyhow::Result<()> {
        let written = self.current.written();
        for name in old.written().difference(&written).filter(|name| self.is_own_link(name)) {
            let _ = fs::remove_file(self.root.join(name)); // in another user's folder, it stays and leads nowhere
        }
        Ok(self.remove_empty_folders(&written)?)
    }

    /// Replaces an entry with a link into the current version.
    pub(super) fn link(&self, name: &Path) -> io::Result<()> {
        replace(&self.root.join(name), |next| symlink(link_target(name), next))
    }

    pub(super) fn is_own_link(&self, name: &Path) -> bool {
        self.has_own_target(name) && self.has_no_file_above(name)
    }

    /// Returns whether `name` is a link with the target that `sync` gives it.
    pub(super) fn has_own_target(&self, name: &Path) -> bool {
        self.root.join(name).read_link().is_ok_and(|target| target == link_target(name))
    }

    pub(super) fn is_real_folder(&self, name: &Path) -> bool {
        self.root.join(name).symlink_metadata().is_ok_and(|entry| entry.is_dir())
            && self.has_no_file_above(name)
    }

    /// Returns whether `name` is a regular file below real folders.
    pub(super) fn is_real_file(&self, name: &Path) -> bool {
        self.root.join(name).symlink_metadata().is_ok_and(|entry| entry.is_file())
            && self.has_no_file_above(name)
    }

    /// Returns the foreign entry that a file of this name would replace, if there is one.
    pub(super) fn obstacle_to(&self, name: &Path) -> Option<PathBuf> {
        let outermost = name.ancestors().filter(|path| self.is_no_folder(path)).last();
        if let Some(entry) = outermost {
            return (!self.is_own_link(entry)).then(|| entry.to_owned());
        }

        // A new link needs a folder that this user may write.
        if !self.root.join(name).exists() {
            let folder = folders_above(name).find(|folder| self.root.join(folder).exists())?;
            return access(self.root.join(folder), Access::WRITE_OK).is_err().then(|| folder.to_owned());
        }

        // A file replaces only folders that `sync` has created, and that nobody else uses.
        self.first_foreign_file_in(name).or_else(|| self.first_needed_folder_in(name))
    }

    fn first_foreign_file_in(&self, name: &Path) -> Option<PathBuf> {
        let is_foreign = |name: &Path| self.is_no_folder(name) && !self.is_own_link(name);
        let entries = WalkDir::new(self.root.join(name)).sort_by_file_name().into_iter().flatten();
        let mut names =
            entries.filter_map(|entry| Some(entry.path().strip_prefix(&self.root).ok()?.to_owned()));
        names.find(|name| is_foreign(name) && !name.ends_with(NEXT))
    }

    /// Returns whether each folder of `name` is real or missing.
    fn has_no_file_above(&self, name: &Path) -> bool {
        !folders_above(name).any(|folder| self.is_no_folder(folder))
    }

    /// Returns whether an entry exists, and is a file or a link.
    fn is_no_folder(&self, name: &Path) -> bool {
        self.root.join(name).symlink_metadata().is_ok_and(|entry| !entry.is_dir())
    }
}

fn link_target(name: &Path) -> PathBuf {
    let to_root: PathBuf = folders_above(name).map(|_| "..").collect();
    to_root.join(CURRENT).join(name)
}
