//! One version of a synced directory: its files, and a manifest of those that came from keys.
//!
//! Invariant: a published file is deleted only if the manifest lists it, or if it has another hard link. The
//! manifest is written first, so the next update cleans up after a crash at any point.

use balsa_client::internal;
use balsa_client::internal::GROUP_READABLE;
use rustix::fs::{Mode, OFlags};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;
use walkdir::{DirEntry, WalkDir};

/// The mode of the directories above a version's files. The synced directory's mode decides who reaches them.
pub(super) const TRAVERSABLE: u32 = 0o755;
/// The permissions of the group and of others to list and enter a directory.
const READERS: u32 = 0o055;
/// The extension of a saved local file, which keeps programs from loading it.
pub(super) const SAVED: &str = "saved";
const VERSION_PREFIX: &str = "version-";
const FILES: &str = "files";
const MANIFEST: &str = "written.json";

/// The directory that has one version's files.
#[derive(Clone, PartialEq)]
pub(super) struct Version(PathBuf);

/// Returns whether a file has these bytes, and this mode if one is given.
pub(crate) fn has_contents(path: &Path, contents: &[u8], mode: Option<u32>) -> bool {
    path.metadata().is_ok_and(|file| is_similar(&file, contents, mode))
        && fs::read(path).is_ok_and(|old| old == contents)
}

/// Returns whether a file is regular, and has the wanted length and mode.
fn is_similar(file: &fs::Metadata, contents: &[u8], mode: Option<u32>) -> bool {
    file.is_file()
        && file.len() == contents.len() as u64
        && mode.is_none_or(|mode| file.mode() & 0o777 == mode)
}

/// Returns the mode of a folder for files of the given mode. Whoever may read the files may also list and enter
/// the folder.
pub(super) fn folder_mode(file_mode: u32) -> u32 {
    let readers = file_mode & 0o044;
    0o700 | readers | (readers >> 2)
}

impl Version {
    /// Creates an empty version in the state directory. Only its owner can read it until [`Self::finish`].
    pub(super) fn create(state: &Path) -> io::Result<Version> {
        let home = tempfile::Builder::new().prefix(VERSION_PREFIX).tempdir_in(state)?.keep();
        set_directory_mode(&home, 0o700)?;
        fs::create_dir(home.join(FILES))?;
        Ok(Version(home.join(FILES)))
    }

    pub(super) fn list(state: &Path) -> io::Result<Vec<Version>> {
        let mut versions = Vec::new();
        for entry in state.read_dir()? {
            let entry = entry?;
            let has_prefix = entry.file_name().to_string_lossy().starts_with(VERSION_PREFIX);
            if has_prefix && entry.file_type()?.is_dir() {
                versions.push(Version(entry.path().join(FILES)));
            }
        }
        Ok(versions)
    }

    /// Returns the version that a link in a state directory points to.
    pub(super) fn linked(link: &Path) -> io::Result<Option<Version>> {
        let (Ok(target), Some(state)) = (link.read_link(), link.parent()) else { return Ok(None) };
        let versions = Version::list(state)?;
        Ok(versions.into_iter().find(|version| version.link_target() == target && version.path().is_dir()))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path relative to the state directory.
    pub(super) fn link_target(&self) -> PathBuf {
        Path::new(self.home().file_name().expect("a version has a name")).join(FILES)
    }

    /// Returns the paths in the manifest.
    pub(super) fn written(&self) -> BTreeSet<PathBuf> {
        serde_json::from_slice(&fs::read(self.home().join(MANIFEST)).unwrap_or_default()).unwrap_or_default()
    }

    pub(super) fn set_written(&self, names: &BTreeSet<PathBuf>) -> io::Result<()> {
        write_private(&self.home().join(MANIFEST), &serde_json::to_vec(names)?)
    }

    /// Returns whether the version has a regular file with these bytes, and with this mode if one is given.
    pub(super) fn has_file(&self, name: &Path, contents: &[u8], mode: Option<u32>) -> bool {
        let read = || -> io::Result<bool> {
            // Opening a named pipe must not block.
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let mut file = File::from(rustix::fs::open(self.0.join(name), flags, Mode::empty())?);
            if !is_similar(&file.metadata()?, contents, mode) {
                return Ok(false);
            }

            let mut found = vec![0; contents.len()];
            file.read_exact(&mut found)?;
            Ok(found == contents)
        };
        read().unwrap_or(false)
    }

    /// Creates the directories above some files.
    pub(super) fn create_folders<'a>(&self, names: impl Iterator<Item = &'a Path>) -> io::Result<()> {
        let folders: BTreeSet<&Path> = names.filter_map(Path::parent).collect();
        folders.into_iter().try_for_each(|folder| fs::create_dir_all(self.0.join(folder)))
    }

    /// Returns whether another version has a regular file with the same name, contents and mode.
    pub(super) fn has_same_file(&self, other: &Version, name: &Path) -> bool {
        let own = self.0.join(name);
        let other = other.0.join(name);
        let mode = own.metadata().ok().map(|file| file.mode() & 0o777);
        !other.is_symlink() && fs::read(own).is_ok_and(|contents| has_contents(&other, &contents, mode))
    }

    /// Writes a file without syncing it. It inherits the permissions of the file `old`, if that exists.
    pub(super) fn write(
        &self,
        name: &Path,
        contents: &[u8],
        old: &Path,
        mode: Option<u32>,
    ) -> io::Result<()> {
        let path = self.prepare(name)?;
        let mut file =
            File::options().write(true).create_new(true).mode(mode.unwrap_or(GROUP_READABLE)).open(path)?;

        copy_access(old, &file)?;
        if let Some(mode) = mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(contents)
    }

    /// Adds an existing file, or replaces the version's own with it.
    pub(super) fn insert(&self, name: &Path, source: &Path) -> io::Result<()> {
        let path = self.prepare(name)?;
        let _ = fs::remove_file(&path);

        // A hard link is impossible across mounts, and Linux may deny one to another user's file.
        if fs::hard_link(source, &path).is_err() {
            self.write(name, &fs::read(source)?, source, None)?;
        }
        File::open(path)?.sync_all()
    }

    /// Sets the permissions of the version's directories, and syncs them. `mode` is that of the files.
    pub(super) fn finish(&self, root: &Path, mode: Option<u32>) -> io::Result<()> {
        for (name, entry) in self.entries().filter(|(_, entry)| entry.file_type().is_dir()) {
            if entry.depth() == 0 {
                set_directory_mode(entry.path(), TRAVERSABLE)?;
            } else if root.join(&name).is_dir() {
                follow_folder(&root.join(name), entry.path())?;
            } else if let Some(mode) = mode {
                set_directory_mode(entry.path(), folder_mode(mode))?;
            }
            File::open(entry.path())?.sync_all()?;
        }

        set_directory_mode(self.home(), TRAVERSABLE)?;
        File::open(self.home())?.sync_all()
    }

    /// Applies any changes of the permissions of the folders below `root` to the version's directories.
    pub(super) fn follow_folders(&self, root: &Path) -> io::Result<()> {
        let access = |folder: fs::Metadata| (folder.uid(), folder.gid(), folder.mode() & READERS);
        for (name, entry) in
            self.entries().filter(|(_, entry)| entry.file_type().is_dir() && entry.depth() > 0)
        {
            let folder = root.join(name);
            if folder.is_dir() && access(folder.metadata()?) != access(entry.path().symlink_metadata()?) {
                follow_folder(&folder, entry.path())?;
            }
        }
        Ok(())
    }

    /// Removes some files, and all empty subdirectories. Errors are ignored: the next update tries again.
    pub(super) fn remove_files(&self, is_unwanted: impl Fn(&Path) -> bool) {
        for (name, entry) in self.entries().filter(|(_, entry)| entry.depth() > 0) {
            if entry.file_type().is_dir() {
                let _ = fs::remove_dir(entry.path());
            } else if is_unwanted(&name) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Deletes as much of the version as the invariant allows, and marks the other files as [`SAVED`].
    pub(super) fn delete(&self) {
        let written = self.written();
        let has_other_link =
            |name: &Path| self.0.join(name).symlink_metadata().is_ok_and(|file| file.nlink() > 1);
        self.remove_files(|name| written.contains(name) || has_other_link(name));

        // A program that has resolved a link may have written beside its target.
        let others =
            self.entries().filter(|(name, entry)| !entry.file_type().is_dir() && !written.contains(name));
        for (name, entry) in others {
            let saved = entry.path().with_added_extension(SAVED);
            if name.extension().is_none_or(|extension| extension != SAVED) && !saved.exists() {
                let _ = fs::rename(entry.path(), saved);
            }
        }

        if self.entries().all(|(name, _)| !written.contains(&name)) {
            let _ = fs::remove_file(self.home().join(MANIFEST));
        }
        if fs::remove_dir(&self.0).is_ok() || self.0.try_exists().is_ok_and(|exists| !exists) {
            let _ = fs::remove_dir_all(self.home());
        }
    }

    fn home(&self) -> &Path {
        self.0.parent().expect("the files are in a subdirectory")
    }

    /// Returns all entries with their relative paths, each directory after its contents.
    fn entries(&self) -> impl Iterator<Item = (PathBuf, DirEntry)> {
        let all = WalkDir::new(&self.0).follow_root_links(false).contents_first(true).into_iter().flatten();
        all.filter_map(|entry| Some((entry.path().strip_prefix(&self.0).ok()?.to_owned(), entry)))
    }

    /// Creates the directories above a file, and returns its path.
    fn prepare(&self, name: &Path) -> io::Result<PathBuf> {
        let path = self.0.join(name);
        path.parent().map_or(Ok(()), fs::create_dir_all).map(|()| path)
    }
}

/// Atomically writes a file that only its owner can read. A link with its name is replaced, not followed.
pub(super) fn write_private(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(path.parent().expect("the path is absolute"))?;
    file.write_all(contents)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// Sets a directory's permissions. It keeps its setgid bit, by which a Pod's `fsGroup` reaches the files.
pub(super) fn set_directory_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(path.metadata()?.mode() & 0o2000 | mode))
}

/// Lets the same users into a version's directory as into its folder, past which its files could otherwise be
/// read. Only the owner writes it.
fn follow_folder(folder: &Path, directory: &Path) -> io::Result<()> {
    copy_access(folder, &File::open(directory)?)?;
    set_directory_mode(directory, directory.metadata()?.mode() & READERS | 0o700)?;

    // Only root can give a directory away. Without ACLs, the files' own permissions must protect them.
    let (wanted, copy) = (folder.metadata()?, directory.metadata()?);
    let may_enter = |shift: u32| wanted.mode() >> shift & 1 == 1;
    let locks_out =
        (wanted.uid() != copy.uid() || wanted.gid() != copy.gid() && may_enter(3)) && !may_enter(0);
    if locks_out && internal::admit_readers(&wanted, directory).is_err() {
        set_directory_mode(directory, TRAVERSABLE)?;
    }
    Ok(())
}

/// Gives a file or directory the owner, group, mode and ACL of its predecessor, if it has one.
fn copy_access(old: &Path, new: &File) -> io::Result<()> {
    if let Ok(metadata) = old.symlink_metadata()
        && metadata.file_type() == new.metadata()?.file_type()
    {
        internal::copy_access(old, &metadata, new)?;
    }
    Ok(())
}
