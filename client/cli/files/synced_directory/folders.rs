//! The folders that `balsa sync` has created. Only these get its mode, and are removed with their last file.

use super::version::{folder_mode, set_directory_mode, write_private};
use super::{Directory, folders_above};
use anyhow::Context as _;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const RECORD: &str = "..balsa/folders.json";

/// The created folders, each with the mode of the files that its own mode follows from.
type OwnFolders = BTreeMap<PathBuf, Option<u32>>;

impl Directory {
    /// Creates the missing folders, and applies a changed mode to the existing ones.
    pub(super) fn create_folders(&self, folders: &BTreeSet<&Path>) -> anyhow::Result<()> {
        let recorded = self.own_folders();
        let missing: Vec<&Path> =
            folders.iter().copied().filter(|folder| !self.root.join(folder).exists()).collect();

        // The record comes first, so that a crash leaves no folder of unknown origin.
        let mut own = recorded.clone();
        own.extend(missing.iter().map(|folder| (folder.to_path_buf(), None)));
        self.record_folders(&own)?;
        for folder in missing {
            fs::create_dir(self.root.join(folder)).with_context(|| format!("`{}`", folder.display()))?;
        }

        let Some(mode) = self.mode else { return Ok(()) };
        for (folder, applied) in &mut own {
            if applied.replace(mode) != Some(mode) && self.is_real_folder(folder) {
                set_directory_mode(&self.root.join(folder), folder_mode(mode))?;
            }
        }
        Ok(self.record_folders(&own)?)
    }

    /// Returns the first folder at or below `name` that `sync` has not created, or that is in use.
    pub(super) fn first_needed_folder_in(&self, name: &Path) -> Option<PathBuf> {
        let own = self.own_folders();
        let used = UsedFolders::default();

        let entries = WalkDir::new(self.root.join(name)).sort_by_file_name().into_iter().flatten();
        let folders = entries.filter(|entry| entry.file_type().is_dir());
        let mut names =
            folders.filter_map(|entry| Some(entry.path().strip_prefix(&self.root).ok()?.to_owned()));
        names.find(|name| !own.contains_key(name) || used.contains(&self.root.join(name)))
    }

    /// Removes the created folders that are empty and unused.
    pub(super) fn remove_empty_folders(&self, written: &BTreeSet<PathBuf>) -> io::Result<()> {
        let needed: BTreeSet<&Path> = written.iter().flat_map(|name| folders_above(name)).collect();
        let used = UsedFolders::default();
        let mut own = self.own_folders();
        for folder in own.keys().rev().filter(|folder| !needed.contains(folder.as_path())) {
            let path = self.root.join(folder);
            let is_empty = path.read_dir().is_ok_and(|mut entries| entries.next().is_none());
            if is_empty && self.is_real_folder(folder) && !used.contains(&path) {
                let _ = fs::remove_dir(path); // the next update tries again
            }
        }

        own.retain(|folder, _| self.is_real_folder(folder));
        self.record_folders(&own)
    }

    fn own_folders(&self) -> OwnFolders {
        serde_json::from_slice(&fs::read(self.root.join(RECORD)).unwrap_or_default()).unwrap_or_default()
    }

    fn record_folders(&self, own: &OwnFolders) -> io::Result<()> {
        if *own == self.own_folders() {
            return Ok(());
        }
        write_private(&self.root.join(RECORD), &serde_json::to_vec(own)?)
    }
}

/// The folders that a process works in, has open, or watches. It would not notice a new folder of the same name.
/// Only the processes that Linux's `/proc` reveals are found.
#[derive(Default)]
struct UsedFolders(OnceCell<BTreeSet<(Option<u64>, u64)>>);

impl UsedFolders {
    fn contains(&self, folder: &Path) -> bool {
        let Ok(folder) = folder.metadata() else { return false };
        let used = self.0.get_or_init(|| {
            entries(Path::new("/proc")).flat_map(|process| inodes_of(&process.path())).collect()
        });
        used.contains(&(Some(folder.dev()), folder.ino())) || used.contains(&(None, folder.ino()))
    }
}

/// Returns the devices and inodes that a process uses. A watch has no device, which `/proc` encodes differently.
fn inodes_of(process: &Path) -> Vec<(Option<u64>, u64)> {
    let descriptors: Vec<DirEntry> = entries(&process.join("fd")).collect();
    let paths = descriptors.iter().map(DirEntry::path).chain([process.join("cwd")]);
    let mut inodes: Vec<_> =
        paths.filter_map(|path| path.metadata().ok()).map(|it| (Some(it.dev()), it.ino())).collect();

    for descriptor in descriptors {
        if descriptor.path().read_link().is_ok_and(|target| target == Path::new("anon_inode:inotify")) {
            let watches =
                fs::read_to_string(process.join("fdinfo").join(descriptor.file_name())).unwrap_or_default();
            let watched = watches
                .split(' ')
                .filter_map(|field| u64::from_str_radix(field.strip_prefix("ino:")?, 16).ok());
            inodes.extend(watched.map(|inode| (None, inode)));
        }
    }
    inodes
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    directory.read_dir().into_iter().flatten().flatten()
}
