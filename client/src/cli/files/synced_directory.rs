//! A directory whose files change together, by one rename. It may be a mount point, and may contain files of
//! other programs, which are called foreign.
//!
//! ```text
//! cert.pem -> .balsa/current/cert.pem
//! .balsa/current -> version-x7Kq2a/files
//! .balsa/prefix
//! .balsa/version-x7Kq2a/files/cert.pem
//! .balsa/version-x7Kq2a/written.json
//! ```
//!
//! Programs such as Traefik load every file below the directory, also hidden ones, after each inotify event
//! in it. So preparing a version causes no event, and every update, even a rejected or interrupted one, ends
//! with a single version and then an event.

mod ownership;
mod version;

pub(in crate::cli) use version::has_contents;

use anyhow::{Context as _, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use version::{TRAVERSABLE, Version, set_directory_mode};

/// The subdirectory that has the versions.
pub(in crate::cli) const STATE_DIRECTORY: &str = ".balsa";
/// A file that appears for a moment, to wake the directory's watchers.
const EVENT: &str = ".balsa-changed";
/// A file that exists from the start of an update until the watchers have been woken.
const PENDING_EVENT: &str = ".balsa/changed";
const CURRENT: &str = ".balsa/current";
/// A link to the version to roll back to. It exists while the current version is being checked in place.
const PREVIOUS: &str = ".balsa/previous";
/// The temporary name of a link that is about to replace another entry.
const NEXT: &str = ".balsa/next";

/// The contents of files by their relative paths.
pub(in crate::cli) type Files = BTreeMap<String, Vec<u8>>;

/// A synced directory, which is locked against other updates. Dropping it ends the update.
pub(in crate::cli) struct Directory {
    root: PathBuf,
    state: File,
    current: Version,
}

/// A version that is deleted on drop, unless it has become the current one.
pub(in crate::cli) struct Staged {
    version: Version,
    mode: Option<u32>,
    is_current: bool,
}

/// Returns whether `balsa sync` uses this name in a directory for itself.
pub(in crate::cli) fn is_reserved(name: &str) -> bool {
    name == STATE_DIRECTORY || name == EVENT
}

/// Fails unless each key names a file inside the directory.
pub(in crate::cli) fn check_names(files: &Files) -> anyhow::Result<()> {
    for name in files.keys() {
        let top = name.split_once('/').map_or(name.as_str(), |(top, _)| top);
        let is_inside = name.split('/').all(|part| !matches!(part, "" | "." | "..")) && !is_reserved(top);
        ensure!(is_inside, "the key `{name}` is not a valid path inside the directory");

        for folder in name.match_indices('/').map(|(end, _)| &name[..end]) {
            ensure!(!files.contains_key(folder), "`{folder}` is both a key and a folder");
        }
    }
    Ok(())
}

impl Directory {
    /// Creates or opens a directory, and cleans up after an interrupted update.
    pub(in crate::cli) fn open(root: &Path) -> anyhow::Result<Directory> {
        fs::create_dir_all(root)?;
        let root = root.canonicalize()?;
        let path = root.join(STATE_DIRECTORY);
        if !path.try_exists()? {
            fs::create_dir(&path)?;
            set_directory_mode(&path, TRAVERSABLE)?;
        }
        ensure!(path.symlink_metadata()?.is_dir(), "`{STATE_DIRECTORY}` is not a directory");

        ensure!(
            !root.join(CURRENT).symlink_metadata().is_ok_and(|current| current.is_dir()),
            "`{CURRENT}` is no link, as after a copy that followed links; delete `{STATE_DIRECTORY}`"
        );

        // Some file systems have no locks.
        let state = File::open(&path)?;
        ensure!(
            !matches!(state.try_lock(), Err(TryLockError::WouldBlock)),
            "another `balsa sync` is writing it"
        );

        let current = match linked_version(&root, CURRENT)? {
            Some(current) => current,
            None => {
                let empty = Version::create(&path)?;
                empty.finish(&empty, None)?;
                replace(&root, CURRENT, |next| symlink(empty.link_target(), next))?;
                state.sync_all()?;
                empty
            }
        };

        let mut directory = Directory { root, state, current };
        directory.clean_up()?;
        Ok(directory)
    }

    /// Returns whether exactly these files are in place.
    pub(in crate::cli) fn has(&self, files: &Files, mode: Option<u32>) -> bool {
        self.current.written() == files.keys().map(PathBuf::from).collect()
            && files.iter().all(|(name, contents)| has_contents(&self.root.join(name), contents, mode))
    }

    /// Writes a new version, with the foreign files of the current one.
    pub(in crate::cli) fn stage(&self, files: &Files, mode: Option<u32>) -> anyhow::Result<Staged> {
        self.schedule_event()?;
        let version = Version::create(&self.root.join(STATE_DIRECTORY))?;
        let staged = Staged { version, mode, is_current: false };

        staged.version.set_written(&files.keys().map(PathBuf::from).collect())?;
        for (name, contents) in files {
            let written = staged.version.write(Path::new(name), contents, &self.current, mode);
            written.with_context(|| format!("`{name}`"))?;
        }

        staged.version.carry_foreign_files(&self.current)?;
        staged.version.finish(&self.current, mode)?;
        Ok(staged)
    }

    /// Makes a version current, and deletes the previous one.
    pub(in crate::cli) fn switch_to(&mut self, staged: Staged) -> anyhow::Result<()> {
        let previous = self.swap(staged)?;
        Ok(self.retire(&previous)?)
    }

    /// Makes a version current on trial. It is rolled back, also after a crash, unless [`Self::accept`]
    /// follows.
    pub(in crate::cli) fn begin_trial(&mut self, staged: Staged) -> anyhow::Result<()> {
        replace(&self.root, PREVIOUS, |next| symlink(self.current.link_target(), next))?;
        self.swap(staged)?;
        Ok(self.remove_dangling_links()?)
    }

    /// Keeps the version that is on trial, and deletes the previous one.
    pub(in crate::cli) fn accept(&self) -> anyhow::Result<()> {
        let previous = linked_version(&self.root, PREVIOUS)?.context("its previous version is gone")?;
        fs::remove_file(self.root.join(PREVIOUS))?;
        self.state.sync_all()?;
        Ok(self.retire(&previous)?)
    }

    /// Makes a version durable and current, and returns the previous one.
    fn swap(&mut self, mut staged: Staged) -> anyhow::Result<Version> {
        for name in staged.version.written() {
            // Other programs may have changed their files during the check.
            ensure!(!self.is_occupied(top_of(&name)), "`{}` was changed meanwhile", top_of(&name).display());
            self.persist_file(&staged.version, &name).with_context(|| format!("`{}`", name.display()))?;
        }
        staged.version.carry_foreign_files(&self.current)?;
        staged.version.finish(&self.current, staged.mode)?;
        self.state.sync_all()?;

        self.add_links(&staged.version)?;
        replace(&self.root, CURRENT, |next| symlink(staged.version.link_target(), next))?;
        staged.is_current = true;
        let previous = std::mem::replace(&mut self.current, staged.version.clone());

        self.state.sync_all()?;
        Ok(previous)
    }

    /// Syncs a new version's file, or reuses the current one if it is unchanged. This must follow the check,
    /// because a new hard link wakes the file's watchers.
    fn persist_file(&self, new: &Version, name: &Path) -> io::Result<()> {
        let path = new.path().join(name);
        let reuse = |next: &Path| fs::hard_link(self.current.path().join(name), next);
        if new.has_same_file(&self.current, name) && replace(&self.root, &path, reuse).is_ok() {
            return Ok(());
        }
        File::open(path)?.sync_all()
    }

    /// Deletes the version that was current until now.
    fn retire(&self, old: &Version) -> io::Result<()> {
        let written = self.current.written();
        let changed = written.iter().filter(|name| !self.current.has_same_file(old, name));
        let changed: BTreeSet<&Path> = changed.map(|name| top_of(name)).collect();

        old.hand_over_foreign_files(&self.current);
        old.delete();
        self.remove_dangling_links()?;

        // Some watchers react only to an event that has their file's name.
        for name in changed.into_iter().filter(|name| self.is_own_link(name)) {
            let _ = self.link(name); // the old link is still correct
        }
        Ok(())
    }

    /// Leaves only the last accepted version, and wakes the watchers if they may have seen another one.
    fn clean_up(&mut self) -> io::Result<()> {
        if let Some(previous) = linked_version(&self.root, PREVIOUS)? {
            self.roll_back(previous)?;
        }

        for version in Version::list(&self.root.join(STATE_DIRECTORY))? {
            if version != self.current {
                if !version.written().is_empty() {
                    let _ = self.schedule_event(); // a full disk must not prevent the deletion
                }
                version.delete();
            }
        }
        self.remove_dangling_links()?;

        // Both steps fail if no event is pending.
        let _ = fs::rename(self.root.join(PENDING_EVENT), self.root.join(EVENT));
        let _ = fs::remove_file(self.root.join(EVENT));
        Ok(())
    }

    fn roll_back(&mut self, previous: Version) -> io::Result<()> {
        self.add_links(&previous)?;
        fs::rename(self.root.join(PREVIOUS), self.root.join(CURRENT))?;
        let rejected = std::mem::replace(&mut self.current, previous);
        self.state.sync_all()?;

        // A trial may have been interrupted before its swap.
        if rejected == self.current { Ok(()) } else { self.retire(&rejected) }
    }

    fn schedule_event(&self) -> io::Result<()> {
        replace(&self.root, PENDING_EVENT, |next| File::create_new(next).map(drop))
    }

    /// Creates the missing links for a version that is about to become current.
    fn add_links(&self, version: &Version) -> io::Result<()> {
        for entry in version.path().read_dir()? {
            let name = entry?.file_name();
            if self.root.join(&name).symlink_metadata().is_err() {
                symlink(Path::new(CURRENT).join(&name), self.root.join(&name))?;
            }
        }
        File::open(&self.root)?.sync_all()
    }

    /// Replaces a top-level entry with a link into the current version.
    fn link(&self, name: &Path) -> io::Result<()> {
        replace(&self.root, name, |next| symlink(Path::new(CURRENT).join(name), next))
    }

    fn is_own_link(&self, name: &Path) -> bool {
        self.root.join(name).read_link().is_ok_and(|target| target == Path::new(CURRENT).join(name))
    }

    /// Returns whether a top-level entry exists that is not a link into the current version.
    fn is_occupied(&self, name: &Path) -> bool {
        !self.is_own_link(name) && self.root.join(name).symlink_metadata().is_ok()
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

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = self.clean_up(); // the next update tries again, and reports the error

        // A child that has been forked, but has not yet executed its program, shares the lock.
        let _ = self.state.unlock();
    }
}

impl Staged {
    pub(in crate::cli) fn path(&self) -> &Path {
        self.version.path()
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

/// Returns the version that a link in the state directory points to.
fn linked_version(root: &Path, link: &str) -> io::Result<Option<Version>> {
    let Ok(target) = root.join(link).read_link() else { return Ok(None) };
    let versions = Version::list(&root.join(STATE_DIRECTORY))?;
    Ok(versions.into_iter().find(|version| version.link_target() == target && version.path().is_dir()))
}

/// Atomically replaces an entry below `root` with the one that `create` makes under a temporary name.
fn replace(
    root: &Path,
    name: impl AsRef<Path>,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let next = root.join(NEXT);
    let _ = fs::remove_file(&next); // it exists only after a failure
    create(&next)?;
    fs::rename(next, root.join(name))
}

/// Returns the first component of a relative path.
fn top_of(name: &Path) -> &Path {
    name.iter().next().map_or(name, Path::new)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;

    fn stage(root: &Path, value: u8) -> (Directory, Staged) {
        let files = Files::from([("same".to_owned(), vec![0]), ("changing".to_owned(), vec![value])]);
        let directory = Directory::open(root).unwrap();
        let staged = directory.stage(&files, None).unwrap();
        (directory, staged)
    }

    fn publish(root: &Path, value: u8) {
        let (mut directory, staged) = stage(root, value);
        directory.switch_to(staged).unwrap();
    }

    /// Returns the names in the queued events. An event of a watched file has an empty name.
    fn events(watcher: &OwnedFd) -> Vec<String> {
        let mut buffer = [MaybeUninit::uninit(); 1024];
        let mut reader = inotify::Reader::new(watcher, &mut buffer);
        let mut names = Vec::new();
        while let Ok(event) = reader.next() {
            names.push(event.file_name().unwrap_or_default().to_string_lossy().into_owned());
        }
        names
    }

    #[test]
    fn watchers_wake_after_an_update_but_not_for_an_unchecked_version() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        publish(root, 1);

        let watcher = inotify::init(CreateFlags::NONBLOCK).unwrap();
        for path in [root, &root.join("same")] {
            inotify::add_watch(&watcher, path, WatchFlags::CREATE | WatchFlags::MOVE | WatchFlags::ATTRIB)
                .unwrap();
        }

        let (directory, rejected) = stage(root, 2);
        assert!(events(&watcher).is_empty());
        drop(rejected);
        drop(directory);
        assert_eq!(events(&watcher), [EVENT]);

        publish(root, 3);
        let named: Vec<_> = events(&watcher).into_iter().filter(|name| !name.is_empty()).collect();
        assert_eq!(named, ["changing", EVENT]);
    }
}
