//! A directory whose files change together, by one rename. It may be a mount point, and may contain files of other programs.
//!
//! ```text
//! cert.pem -> .balsa/current/cert.pem
//! .balsa/current -> version-x7Kq2a/files
//! .balsa/version-x7Kq2a/files/cert.pem
//! .balsa/version-x7Kq2a/written.json
//! ```
//!
//! Invariant: a published file is deleted only if its version's manifest lists it, or if it has another hard link. The manifest is written
//! first, so the next update cleans up after a crash at any point.

use crate::file_access;
use anyhow::{Context as _, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// The subdirectory that has the versions.
pub(in crate::cli) const STATE_DIRECTORY: &str = ".balsa";
const CURRENT: &str = ".balsa/current";
const VERSION_PREFIX: &str = "version-";
const FILES: &str = "files";
const MANIFEST: &str = "written.json";
/// The mode of the directories above a version's files. The synced directory's own mode decides who can reach them.
const TRAVERSABLE: u32 = 0o755;

/// The contents of files by their relative paths.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// A synced directory, which is locked against other updates.
pub(super) struct Directory {
    root: PathBuf,
    state: File,
    current: Option<Version>,
}

/// The directory that has one version's files.
#[derive(Clone, PartialEq)]
struct Version(PathBuf);

/// A version that is deleted on drop, unless it has become the current one.
pub(super) struct Staged {
    version: Version,
    is_current: bool,
}

/// Returns whether a file has these bytes, and this mode if one is given.
pub(super) fn has_contents(path: &Path, contents: &[u8], mode: Option<u32>) -> bool {
    let is_similar = |file: fs::Metadata| {
        file.is_file()
            && file.len() == contents.len() as u64
            && mode.is_none_or(|mode| file.mode() & 0o777 == mode)
    };
    path.metadata().is_ok_and(is_similar) && fs::read(path).is_ok_and(|old| old == contents)
}

impl Directory {
    /// Creates or opens a directory, and deletes its outdated versions.
    pub(super) fn open(root: &Path) -> anyhow::Result<Directory> {
        fs::create_dir_all(root)?;
        let root = root.canonicalize()?;
        let path = root.join(STATE_DIRECTORY);
        if !path.try_exists()? {
            fs::create_dir(&path)?;
            set_directory_mode(&path, TRAVERSABLE)?;
        }
        ensure!(path.symlink_metadata()?.is_dir(), "`{STATE_DIRECTORY}` is not a directory");
        let state = File::open(&path)?;
        // Some file systems have no locks.
        ensure!(
            !matches!(state.try_lock(), Err(TryLockError::WouldBlock)),
            "another `balsa sync` is writing it"
        );
        let (linked, mut current) =
            (root.join(CURRENT).read_link().ok().map(|target| path.join(target)), None);
        for entry in path.read_dir()? {
            let entry = entry?;
            if entry.file_type()?.is_dir() && entry.file_name().to_string_lossy().starts_with(VERSION_PREFIX)
            {
                let version = Version(entry.path().join(FILES));
                if Some(&version.0) == linked.as_ref() { current = Some(version) } else { version.delete() }
            }
        }
        let directory = Directory { root, state, current };
        directory.remove_dangling_links()?;
        Ok(directory)
    }

    /// Returns whether exactly these files are in place.
    pub(super) fn has(&self, files: &Files, mode: Option<u32>) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| current.written() == files.keys().map(PathBuf::from).collect())
            && files.iter().all(|(name, contents)| has_contents(&self.root.join(name), contents, mode))
    }

    /// Writes a new version durably, with the files that others have added to the current one.
    pub(super) fn stage(&self, files: &Files, mode: Option<u32>) -> anyhow::Result<Staged> {
        files.keys().try_for_each(|name| self.check_name(name, files))?;
        let home = tempfile::Builder::new()
            .prefix(VERSION_PREFIX)
            .tempdir_in(self.root.join(STATE_DIRECTORY))?
            .keep();
        set_directory_mode(&home, 0o700)?;
        let staged = Staged { version: Version(home.join(FILES)), is_current: false };
        write_file(
            &home.join(MANIFEST),
            &serde_json::to_vec(&Vec::from_iter(files.keys()))?,
            None,
            Some(0o600),
        )?;
        let old = |name: &Path| self.current.as_ref().map(|current| current.0.join(name));
        for (name, contents) in files {
            let write = |path: PathBuf| match old(Path::new(name)) {
                Some(old)
                    if !old.is_symlink()
                        && has_contents(&old, contents, mode)
                        && fs::hard_link(&old, &path).is_ok() =>
                {
                    Ok(())
                }
                old => write_file(&path, contents, old, mode),
            };
            staged.version.prepare(Path::new(name)).and_then(write).with_context(|| format!("`{name}`"))?;
        }
        self.carry_foreign_files(&staged.version)?;
        self.finish(&staged.version, mode)?;
        Ok(staged)
    }

    /// Gives a new version exactly the files and empty directories that others have added to the current one.
    fn carry_foreign_files(&self, new: &Version) -> anyhow::Result<()> {
        let written = new.written();
        new.remove_files(|name| !written.contains(name));
        let Some(current) = &self.current else { return Ok(()) };
        for (name, entry) in current.foreign_files() {
            let linked = new.prepare(&name).and_then(|path| fs::hard_link(entry.path(), path));
            linked.with_context(|| in_the_way(&name))?;
        }
        for (name, entry) in current.entries().filter(|(_, entry)| entry.file_type().is_dir()) {
            if entry.path().read_dir()?.next().is_none() {
                fs::create_dir_all(new.0.join(&name)).with_context(|| in_the_way(&name))?;
            }
        }
        Ok(())
    }

    /// Sets the permissions of a new version's directories, and syncs them.
    fn finish(&self, new: &Version, mode: Option<u32>) -> io::Result<()> {
        for (name, entry) in new.entries().filter(|(_, entry)| entry.file_type().is_dir()) {
            let folder = File::open(entry.path())?;
            copy_access(self.current.as_ref().map(|current| current.0.join(name)), &folder)?;
            if entry.depth() == 0 {
                set_directory_mode(entry.path(), TRAVERSABLE)?;
            } else if let Some(mode) = mode {
                set_directory_mode(entry.path(), 0o700 | mode & 0o044 | (mode & 0o044) >> 2)?;
            }
            folder.sync_all()?;
        }
        set_directory_mode(new.home(), TRAVERSABLE)?;
        File::open(new.home())?.sync_all()?;
        self.state.sync_all()
    }

    /// Makes a version current. The previous one stays until the next update, for readers that are just opening its files.
    pub(super) fn switch_to(self, mut staged: Staged, mode: Option<u32>) -> anyhow::Result<()> {
        // Other programs may have changed their files during the check.
        self.carry_foreign_files(&staged.version)?;
        self.finish(&staged.version, mode)?;
        for entry in staged.path().read_dir()? {
            let name = PathBuf::from(entry?.file_name());
            if !self.is_own_link(&name) {
                symlink(Path::new(CURRENT).join(&name), self.root.join(&name))
                    .with_context(|| format!("`{}`", name.display()))?;
            }
        }
        File::open(&self.root)?.sync_all()?;
        let state = self.root.join(STATE_DIRECTORY);
        let next = state.join("next");
        let _ = fs::remove_file(&next); // it exists only after a crash
        symlink(staged.path().strip_prefix(&state)?, &next)?;
        fs::rename(next, self.root.join(CURRENT))?;
        staged.is_current = true;
        self.remove_dangling_links()?;
        self.state.sync_all()?;
        self.current.iter().for_each(|previous| previous.retire(&staged.version, mode));
        Ok(())
    }

    /// Fails unless a key names a file inside the directory that replaces nobody else's.
    fn check_name(&self, name: &str, files: &Files) -> anyhow::Result<()> {
        let top = name.split_once('/').map_or(name, |(top, _)| top);
        let is_inside =
            name.split('/').all(|part| !matches!(part, "" | "." | "..")) && top != STATE_DIRECTORY;
        ensure!(is_inside, "the key `{name}` is not a valid path inside the directory");
        for folder in name.match_indices('/').map(|(end, _)| &name[..end]) {
            ensure!(!files.contains_key(folder), "`{folder}` is both a key and a folder");
        }
        let top = Path::new(top);
        ensure!(self.is_own_link(top) || self.root.join(top).symlink_metadata().is_err(), in_the_way(top));
        Ok(())
    }

    fn is_own_link(&self, name: &Path) -> bool {
        self.root.join(name).read_link().is_ok_and(|target| target == Path::new(CURRENT).join(name))
    }

    fn remove_dangling_links(&self) -> io::Result<()> {
        for entry in self.root.read_dir()? {
            let entry = entry?;
            if self.is_own_link(Path::new(&entry.file_name())) && !entry.path().try_exists()? {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

impl Version {
    fn home(&self) -> &Path {
        self.0.parent().expect("the files are in a subdirectory")
    }

    /// Returns the paths in the manifest.
    fn written(&self) -> BTreeSet<PathBuf> {
        serde_json::from_slice(&fs::read(self.0.with_file_name(MANIFEST)).unwrap_or_default())
            .unwrap_or_default()
    }

    /// Returns all entries with their relative paths, each directory after its contents.
    fn entries(&self) -> impl Iterator<Item = (PathBuf, DirEntry)> {
        let all = WalkDir::new(&self.0).follow_root_links(false).contents_first(true).into_iter().flatten();
        all.filter_map(|entry| Some((entry.path().strip_prefix(&self.0).ok()?.to_owned(), entry)))
    }

    fn foreign_files(&self) -> impl Iterator<Item = (PathBuf, DirEntry)> {
        let written = self.written();
        self.entries().filter(move |(name, entry)| !entry.file_type().is_dir() && !written.contains(name))
    }

    /// Creates the directories above a file, and returns its path.
    fn prepare(&self, name: &Path) -> io::Result<PathBuf> {
        let path = self.0.join(name);
        path.parent().map_or(Ok(()), fs::create_dir_all).map(|()| path)
    }

    /// Removes this version's links to the foreign files that another version has too.
    fn unlink_carried_files(&self) {
        for (_, entry) in
            self.foreign_files().filter(|(_, entry)| entry.metadata().is_ok_and(|file| file.nlink() > 1))
        {
            let _ = fs::remove_file(entry.path()); // the next update tries again
        }
    }

    /// Moves the foreign files that were written during the switch to the successor, and removes the files that have another mode.
    fn retire(&self, successor: &Version, mode: Option<u32>) {
        self.unlink_carried_files();
        let (modified, taken) = (
            |path: &Path| path.symlink_metadata().and_then(|file| file.modified()).ok(),
            successor.written(),
        );
        for (name, entry) in self.foreign_files() {
            if !taken.contains(&name) && modified(entry.path()) > modified(&successor.0.join(&name)) {
                let _ = successor.prepare(&name).and_then(|path| fs::rename(entry.path(), path)); // or else it stays here
            }
        }
        if let Some(mode) = mode {
            let written = self.written();
            self.remove_files(|name| {
                written.contains(name)
                    && self.0.join(name).metadata().is_ok_and(|file| file.mode() & 0o777 != mode)
            });
        }
    }

    /// Removes some files, and all empty subdirectories. Errors are ignored, because the next update tries again.
    fn remove_files(&self, is_unwanted: impl Fn(&Path) -> bool) {
        for (name, entry) in self.entries().filter(|(_, entry)| entry.depth() > 0) {
            if entry.file_type().is_dir() {
                let _ = fs::remove_dir(entry.path());
            } else if is_unwanted(&name) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Deletes as much of the version as the invariant allows.
    fn delete(&self) {
        self.unlink_carried_files();
        let written = self.written();
        self.remove_files(|name| written.contains(name));
        if fs::remove_dir(&self.0).is_ok() || !self.0.exists() {
            let _ = fs::remove_file(self.0.with_file_name(MANIFEST));
            let _ = fs::remove_dir(self.home());
        }
    }
}

impl Staged {
    pub(super) fn path(&self) -> &Path {
        &self.version.0
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_current {
            self.version.remove_files(|_| true);
            self.version.delete();
        }
    }
}

fn write_file(path: &Path, contents: &[u8], old: Option<PathBuf>, mode: Option<u32>) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode.unwrap_or(0o666)).open(path)?;
    copy_access(old, &file)?;
    if let Some(mode) = mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    file.write_all(contents)?;
    file.sync_all()
}

/// Gives a file or directory the owner, group, mode and ACL of its predecessor, if it has one.
fn copy_access(old: Option<PathBuf>, new: &File) -> io::Result<()> {
    if let Some(old) = old
        && let Ok(metadata) = old.symlink_metadata()
        && metadata.file_type() == new.metadata()?.file_type()
    {
        file_access::copy(&old, &metadata, new)?;
    }
    Ok(())
}

/// Sets a directory's permissions. It keeps its setgid bit, by which a Pod's `fsGroup` reaches the files.
fn set_directory_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(path.metadata()?.mode() & 0o2000 | mode))
}

fn in_the_way(name: &Path) -> String {
    format!("`{}` was not written by Balsa, and is in the way; move it elsewhere", name.display())
}
