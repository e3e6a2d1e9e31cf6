//! A directory whose files change together, by one rename. Its folders are real, and each file is a link. It
//! may be a mount point, and may contain files of other programs, which are called foreign. Those are never
//! moved or copied, and neither are their folders.
//!
//! ```text
//! cert.pem -> ..balsa/current/cert.pem
//! sites/shop.conf -> ../..balsa/current/sites/shop.conf
//! ..balsa/current -> version-x7Kq2a/files
//! ..balsa/prefix
//! ..balsa/version-x7Kq2a/files/cert.pem
//! ..balsa/version-x7Kq2a/written.json
//! ```
//!
//! Many programs skip names that start with two dots, because a mounted ConfigMap has them too. Others, such as
//! Traefik, load every file below the directory after each inotify event in it. So preparing a version causes no
//! event, and every update, even a rejected or interrupted one, ends with a single version and then an event.

mod folders;
mod links;
mod ownership;
mod version;

pub(crate) use version::has_contents;

use anyhow::{Context as _, ensure};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use version::{TRAVERSABLE, Version, set_directory_mode};

/// The subdirectory that has the versions. The names of all temporary entries start with it too.
const STATE_DIRECTORY: &str = "..balsa";
/// The state directory of a layout that is not supported. It also holds the foreign files of all subfolders, so
/// such a directory is rejected, and no key may have this name.
const UNSUPPORTED_STATE_DIRECTORY: &str = ".balsa";
/// A file that appears for a moment, to wake a folder's watchers.
const EVENT: &str = "..balsa-changed";
/// The temporary name of an entry that is about to replace another one in the same folder.
const NEXT: &str = "..balsa-next";
/// A file that exists from the start of an update until the watchers have been woken.
const PENDING_EVENT: &str = "..balsa/changed";
const CURRENT: &str = "..balsa/current";
/// A link to the version to roll back to. It exists while the current version is being checked in place.
const PREVIOUS: &str = "..balsa/previous";

/// The contents of files by their relative paths.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// A synced directory, which is locked against other updates. Dropping it ends the update.
pub(crate) struct Directory {
    root: PathBuf,
    state: File,
    current: Version,
    /// The mode of the files, if the user has chosen one.
    mode: Option<u32>,
    /// The names with a link and a file that are known to be correct. An update only hard-links these files.
    intact: HashSet<String>,
}

/// A version that is not current yet.
pub(crate) struct Staged(Version);

/// Returns whether `balsa sync` uses this relative path for itself.
pub(crate) fn is_reserved(name: &str) -> bool {
    let top = name.split_once('/').map_or(name, |(top, _)| top);
    top == UNSUPPORTED_STATE_DIRECTORY || name.split('/').any(|part| part.starts_with(STATE_DIRECTORY))
}

/// Returns whether `balsa sync` has written to this directory.
pub(crate) fn is_synced(root: &Path) -> bool {
    root.join(STATE_DIRECTORY).is_dir()
}

/// Returns the path of the record of the clusters whose keys a directory has had.
pub(crate) fn cluster_record(root: &Path) -> PathBuf {
    root.join(STATE_DIRECTORY).join("cluster")
}

/// Fails unless each key names a file inside the directory.
pub(crate) fn check_names(files: &Files) -> anyhow::Result<()> {
    for name in files.keys() {
        let is_inside = name.split('/').all(|part| !matches!(part, "" | "." | "..")) && !is_reserved(name);
        ensure!(is_inside, "the key `{name}` is not a valid path inside the directory");

        for folder in name.match_indices('/').map(|(end, _)| &name[..end]) {
            ensure!(!files.contains_key(folder), "`{folder}` is both a key and a folder");
        }
    }
    Ok(())
}

impl Directory {
    /// Creates or opens a directory, and cleans up after an interrupted update.
    pub(crate) fn open(root: &Path, mode: Option<u32>) -> anyhow::Result<Directory> {
        ensure!(
            !root.join(UNSUPPORTED_STATE_DIRECTORY).is_dir(),
            "it has `{UNSUPPORTED_STATE_DIRECTORY}` from a release before 0.7.0, which may hold other programs' files; \
             convert it by running `balsa sync --once` of 0.7.0 on it, or sync into a new directory"
        );

        fs::create_dir_all(root)?;
        let root = root.canonicalize()?;
        let path = root.join(STATE_DIRECTORY);
        if !path.try_exists()? {
            fs::create_dir(&path)?;
            set_directory_mode(&path, TRAVERSABLE)?;
        }
        let state = lock_state(&path)?;

        let current = match Version::linked(&root.join(CURRENT))? {
            Some(current) => current,
            None => {
                let empty = Version::create(&path)?;
                empty.finish(&root, None)?;
                replace(&root.join(CURRENT), |next| symlink(empty.link_target(), next))?;
                state.sync_all()?;
                empty
            }
        };

        let mut directory = Directory { root, state, current, mode, intact: HashSet::new() };
        let was_interrupted = directory.root.join(PENDING_EVENT).exists();
        directory.clean_up()?;
        directory.current.follow_folders(&directory.root)?;
        if was_interrupted {
            directory.wake_subfolders();
        }
        Ok(directory)
    }

    /// Compares the directory with the wanted files once, so that the later steps can skip the intact ones.
    pub(crate) fn find_intact(&mut self, files: &Files) {
        let mut real_folders = BTreeMap::new();
        let mut if_intact = |name: &Path| {
            let (name_text, contents) = files.get_key_value(name.to_str()?)?;
            let is_in_real_folder = folders_above(name).next().is_none_or(|folder| {
                *real_folders.entry(folder.to_owned()).or_insert_with(|| self.is_real_folder(folder))
            });
            let is_as_wanted = is_in_real_folder
                && self.has_own_target(name)
                && self.current.has_file(name, contents, self.mode);
            is_as_wanted.then(|| name_text.clone())
        };
        self.intact = self.current.written().iter().filter_map(|name| if_intact(name)).collect();
    }

    /// Makes the later steps examine and copy every file. That is necessary before a check, which can change files
    /// and takes time, and which must not wake a watcher by a new hard link.
    pub(crate) fn forget_intact(&mut self) {
        self.intact.clear();
    }

    fn is_intact(&self, name: &Path) -> bool {
        name.to_str().is_some_and(|name| self.intact.contains(name))
    }

    /// Returns whether exactly these files are in place.
    pub(crate) fn has(&self, files: &Files) -> bool {
        let is_in_place = |(name, contents): (&String, &Vec<u8>)| {
            self.intact.contains(name) || has_contents(&self.root.join(name), contents, self.mode)
        };
        files.iter().all(is_in_place) && self.current.written() == files.keys().map(PathBuf::from).collect()
    }

    /// Writes a new version.
    pub(crate) fn stage(&mut self, files: &Files) -> anyhow::Result<Staged> {
        self.schedule_event()?;
        let version = Version::create(&self.root.join(STATE_DIRECTORY))?;

        version.set_written(&files.keys().map(PathBuf::from).collect())?;
        version.create_folders(files.keys().map(Path::new))?;
        for (name, contents) in files {
            let old = self.current.path().join(name);
            if self.intact.contains(name) && fs::hard_link(&old, version.path().join(name)).is_ok() {
                continue;
            }

            self.intact.remove(name);
            version.write(Path::new(name), contents, &old, self.mode).with_context(|| format!("`{name}`"))?;
        }

        version.finish(&self.root, self.mode)?;
        Ok(Staged(version))
    }

    /// Makes a version current, and deletes the previous one.
    pub(crate) fn switch_to(&mut self, staged: Staged) -> anyhow::Result<()> {
        let previous = self.swap(&staged.0)?;
        self.retire(&previous)
    }

    /// Makes a version current on trial. It is rolled back, also after a crash, unless [`Self::accept`]
    /// follows.
    pub(crate) fn begin_trial(&mut self, staged: Staged) -> anyhow::Result<()> {
        replace(&self.root.join(PREVIOUS), |next| symlink(self.current.link_target(), next))?;
        let previous = self.swap(&staged.0)?;
        self.remove_links_of(&previous)?;
        self.add_links(&self.current)
    }

    /// Keeps the version that is on trial, and deletes the previous one.
    pub(crate) fn accept(&self) -> anyhow::Result<()> {
        let previous = Version::linked(&self.root.join(PREVIOUS))?.context("its previous version is gone")?;
        fs::remove_file(self.root.join(PREVIOUS))?;
        self.state.sync_all()?;
        self.retire(&previous)
    }

    /// Makes a version durable and current, and returns the previous one.
    fn swap(&mut self, new: &Version) -> anyhow::Result<Version> {
        let written = new.written();
        for name in written.iter().filter(|name| !self.is_intact(name)) {
            // Other programs may have changed their files during the check.
            if let Some(obstacle) = self.obstacle_to(name) {
                anyhow::bail!("`{}` was changed meanwhile", obstacle.display());
            }
            self.persist_file(new, name).with_context(|| format!("`{}`", name.display()))?;
        }
        new.remove_files(|name| !written.contains(name));

        // The version's directories follow the folders, which the links bring up to date.
        self.add_links(new)?;
        new.finish(&self.root, self.mode)?;
        self.state.sync_all()?;

        replace(&self.root.join(CURRENT), |next| symlink(new.link_target(), next))?;
        let previous = std::mem::replace(&mut self.current, new.clone());

        self.state.sync_all()?;
        Ok(previous)
    }

    /// Syncs a new version's file, or reuses the current one if it is unchanged. This must follow the check,
    /// because a new hard link wakes the file's watchers.
    fn persist_file(&self, new: &Version, name: &Path) -> io::Result<()> {
        let path = new.path().join(name);
        let reuse = |next: &Path| fs::hard_link(self.current.path().join(name), next);
        if new.has_same_file(&self.current, name) && replace(&path, reuse).is_ok() {
            return Ok(());
        }
        File::open(path)?.sync_all()
    }

    /// Deletes the version that was current until now.
    fn retire(&self, old: &Version) -> anyhow::Result<()> {
        let mut changed = self.current.written();
        changed.retain(|name| !self.is_intact(name) && !self.current.has_same_file(old, name));
        self.discard(old)?;

        // This is the event for a subfolder's watchers, and for those that react only to their file's name.
        for name in changed.iter().filter(|name| self.is_own_link(name)) {
            let _ = self.link(name); // the old link is still correct
        }
        Ok(())
    }

    /// Deletes a version that is not current, and the links that only it needed.
    fn discard(&self, old: &Version) -> anyhow::Result<()> {
        self.remove_links_of(old)?;
        let linked = self.add_links(&self.current);
        old.delete();
        linked
    }

    /// Leaves only the last accepted version, and wakes the watchers if they may have seen another one.
    fn clean_up(&mut self) -> anyhow::Result<()> {
        if let Some(previous) = Version::linked(&self.root.join(PREVIOUS))? {
            self.roll_back(previous)?;
        }

        for version in Version::list(&self.root.join(STATE_DIRECTORY))? {
            if version != self.current {
                if !version.written().is_empty() {
                    let _ = self.schedule_event(); // a full disk must not prevent the deletion
                }
                self.discard(&version)?;
            }
        }

        // Both steps fail if no event is pending.
        let _ = fs::rename(self.root.join(PENDING_EVENT), self.root.join(EVENT));
        let _ = fs::remove_file(self.root.join(EVENT));
        Ok(())
    }

    fn roll_back(&mut self, previous: Version) -> anyhow::Result<()> {
        let _ = self.add_links(&previous); // `retire` tries again
        fs::rename(self.root.join(PREVIOUS), self.root.join(CURRENT))?;
        let rejected = std::mem::replace(&mut self.current, previous);
        self.state.sync_all()?;

        // A trial may have been interrupted before its swap.
        if rejected == self.current { Ok(()) } else { self.retire(&rejected) }
    }

    fn schedule_event(&self) -> io::Result<()> {
        replace(&self.root.join(PENDING_EVENT), |next| File::create_new(next).map(drop))
    }

    /// Causes an event in each subfolder, whose files may have changed without one.
    fn wake_subfolders(&self) {
        let written = self.current.written();
        let folders: BTreeSet<&Path> = written.iter().flat_map(|name| folders_above(name)).collect();
        for folder in folders.into_iter().filter(|folder| self.is_real_folder(folder)) {
            let event = self.root.join(folder).join(EVENT);
            let _ = replace(&event, |next| File::create_new(next).map(drop))
                .and_then(|()| fs::remove_file(event));
        }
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
    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Deletes a version that its check has rejected, with any files that the check has left in it.
    pub(crate) fn reject(self) {
        self.0.remove_files(|_| true);
    }
}

/// Opens the state directory, and locks it against other updates.
fn lock_state(path: &Path) -> anyhow::Result<File> {
    ensure!(path.symlink_metadata()?.is_dir(), "`{STATE_DIRECTORY}` is not a directory");
    ensure!(
        !path.join("current").symlink_metadata().is_ok_and(|current| current.is_dir()),
        "`{CURRENT}` is no link, as after a copy that followed links; delete `{STATE_DIRECTORY}`"
    );

    // Some file systems have no locks.
    let state = File::open(path)?;
    ensure!(!matches!(state.try_lock(), Err(TryLockError::WouldBlock)), "another `balsa sync` is writing it");
    Ok(state)
}

/// Atomically replaces an entry with the one that `create` makes under a temporary name.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let next = path.with_file_name(NEXT);
    let _ = fs::remove_file(&next); // it exists only after a crash
    create(&next)?;
    fs::rename(&next, path).inspect_err(|_| drop(fs::remove_file(&next)))
}

/// Returns the folders of a relative path, innermost first.
fn folders_above(name: &Path) -> impl Iterator<Item = &Path> {
    name.ancestors().skip(1).filter(|folder| !folder.as_os_str().is_empty())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;

    fn stage(root: &Path, value: u8) -> (Directory, Staged) {
        let files = Files::from([("same".to_owned(), vec![0]), ("changing".to_owned(), vec![value])]);
        let mut directory = Directory::open(root, None).unwrap();
        let staged = directory.stage(&files).unwrap();
        (directory, staged)
    }

    fn publish(root: &Path, value: u8) {
        let (mut directory, staged) = stage(root, value);
        directory.switch_to(staged).unwrap();
    }

    #[test]
    fn only_a_file_that_is_as_wanted_behind_its_own_link_counts_as_intact() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let names =
            ["same", "a/same", "changed", "edited", "unlinked", "replaced", "redirected", "moved/file"];
        let mut files = Files::from(names.map(|name| (name.to_owned(), vec![0])));
        let mut directory = Directory::open(root, None).unwrap();
        let staged = directory.stage(&files).unwrap();
        directory.switch_to(staged).unwrap();

        files.insert("changed".to_owned(), vec![1]);
        fs::write(root.join("edited"), [2]).unwrap();
        for name in ["unlinked", "replaced", "redirected"] {
            fs::remove_file(root.join(name)).unwrap();
        }
        fs::write(root.join("replaced"), [0]).unwrap();
        symlink("same", root.join("redirected")).unwrap();
        fs::rename(root.join("moved"), root.join("elsewhere")).unwrap();
        symlink("elsewhere", root.join("moved")).unwrap();

        directory.find_intact(&files);
        assert_eq!(directory.intact, ["same", "a/same"].map(str::to_owned).into());

        directory.mode = Some(0o400);
        directory.find_intact(&files);
        assert!(directory.intact.is_empty());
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
        rejected.reject();
        drop(directory);
        assert_eq!(events(&watcher), [EVENT]);

        publish(root, 3);
        let named: Vec<_> =
            events(&watcher).into_iter().filter(|name| !name.is_empty() && name != NEXT).collect();
        assert_eq!(named, ["changing", EVENT]);
    }
}
