//! The exclusive file lock that keeps two processes from writing to the same data directory.
//!
//! The holder can also write its process ID to a PID file, for operators and scripts.
//!
//! Operators sometimes run repair commands as root on a service's data directory. When root releases the
//! lock, the files that it created are handed to the directory's owner, so that the service can still open
//! them.

use super::identity;
use balsa_log::{Disk, RealDisk};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, FlockOperation, Mode, OFlags, Stat, chownat, flock, fstat, openat as open,
    statat,
};
use rustix::process::{Gid, Pid, Signal, Uid, kill_process};
use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// Name of the file that contains the process ID of the node that has locked the data directory.
pub const PID_FILE: &str = "balsa.pid";

/// An exclusive lock on a data directory. It is released on drop, or by the kernel when the process dies.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
    folder: PathBuf,
    pid_file: Option<PathBuf>,
}

/// An error from locking a data directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the data directory's lock.
    #[error("another process holds the data directory")]
    Held,
    /// The path cannot be used as a data directory.
    #[error("{} cannot be the data directory: {why}", folder.display())]
    Unusable {
        /// The path of the data directory.
        folder: PathBuf,
        /// The reason why the path is unusable.
        why: String,
    },
}

impl DataDirLock {
    /// Locks the data directory without waiting, and creates it first if it does not exist.
    pub fn try_take(folder: &Path) -> Result<DataDirLock, LockError> {
        let unusable = |error: io::Error| LockError::Unusable {
            folder: folder.to_owned(),
            why: match error.kind() {
                _ if folder.is_file() => "it is a file".into(),
                // In a container, the usual cause of a permission error is a volume that another user owns,
                // so report the user ID.
                io::ErrorKind::PermissionDenied => {
                    format!("{error}; this process runs as user {}", rustix::process::geteuid())
                }
                _ => error.to_string(),
            },
        };

        // Create the directory durably, so that its entry in the parent survives a power failure.
        RealDisk.create_dir_all(folder).map_err(unusable)?;
        let path = folder.join("lock");
        let file =
            OpenOptions::new().create(true).truncate(false).write(true).open(path).map_err(unusable)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(DataDirLock { _file: file, folder: folder.to_owned(), pid_file: None }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(LockError::Held),
            Err(error) => Err(unusable(error.into())),
        }
    }

    /// Writes this process's ID to `balsa.pid` in the data directory. A failure is only logged.
    ///
    /// The file is deleted when the lock is dropped, so that a stale ID cannot lead anyone to kill an
    /// unrelated process. It remains only if this process is killed.
    pub fn write_pid(&mut self, folder: &Path) {
        let path = folder.join(PID_FILE);
        match std::fs::write(&path, format!("{}\n", std::process::id())) {
            Ok(()) => self.pid_file = Some(path),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot write the process ID")
            }
        }
    }
}

/// Kills the node that has locked the data directory with SIGKILL.
pub fn kill_holder(folder: &Path) -> anyhow::Result<()> {
    // A PID file without a held lock was left by a killed node, and its ID may belong to another process by
    // now.
    let is_held = folder.is_dir() && matches!(DataDirLock::try_take(folder), Err(LockError::Held));
    let pid =
        std::fs::read_to_string(folder.join(PID_FILE)).ok().and_then(|text| text.trim().parse::<u32>().ok());

    match pid.filter(|_| is_held).and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
        None => anyhow::bail!("no node is running in {}", folder.display()),
        Some(pid) if pid.is_init() => {
            anyhow::bail!(
                "the node is process 1, which ignores SIGKILL from its own container: set failoverTest.crash"
            )
        }
        Some(pid) => {
            kill_process(pid, Signal::KILL).map_err(|error| anyhow::anyhow!("cannot kill the node: {error}"))
        }
    }
}

impl Drop for DataDirLock {
    fn drop(&mut self) {
        if let Some(path) = &self.pid_file {
            let _ = std::fs::remove_file(path); // if deleting fails, the PID file stays, as after a kill
        }
        if rustix::process::geteuid().is_root()
            && let Err(error) = leave_to_owner(&self.folder)
        {
            tracing::warn!(folder = %self.folder.display(), %error, "cannot change the files' owner to that of the data directory");
        }
    }
}

/// Changes the owner of root's files in `folder` to the directory's owner. If `folder` has no identity file,
/// it may not be a data directory, so only the lock file is changed.
fn leave_to_owner(folder: &Path) -> io::Result<()> {
    let opened = open(CWD, folder, OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    let owner = fstat(&opened)?;
    if owner.st_uid == 0 {
        return Ok(());
    }
    if folder.join(identity::FILE).exists() {
        leave_to(&owner, opened)
    } else {
        leave_entry_to(&owner, &opened, c"lock").map(|_| ())
    }
}

/// Recursively changes the owner of root's files below `folder` to `owner`. Symbolic links are not followed,
/// because the unprivileged owner may have created them.
fn leave_to(owner: &Stat, folder: OwnedFd) -> io::Result<()> {
    for entry in Dir::read_from(&folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if !matches!(name.to_bytes(), b"." | b"..") && leave_entry_to(owner, &folder, name)? {
            let flags = OFlags::DIRECTORY | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            leave_to(owner, open(&folder, name, flags, Mode::empty())?)?;
        }
    }
    Ok(())
}

/// Changes the owner of one directory entry to `owner` if root owns it. Returns whether the entry is a
/// directory.
fn leave_entry_to(owner: &Stat, folder: &OwnedFd, name: &CStr) -> io::Result<bool> {
    let found = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if found.st_uid == 0 {
        let user = Uid::from_raw(owner.st_uid);
        let group = Gid::from_raw(owner.st_gid);
        chownat(folder, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(FileType::from_raw_mode(found.st_mode).is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, lchown};

    #[test]
    fn the_lock_is_exclusive_until_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataDirLock::try_take(folder.path()).unwrap();
        assert!(matches!(DataDirLock::try_take(folder.path()), Err(LockError::Held)));
        drop(first);
        DataDirLock::try_take(folder.path()).unwrap();
    }

    #[test]
    fn a_file_is_no_data_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let rejected = DataDirLock::try_take(file.path()).unwrap_err().to_string();
        assert_eq!(rejected, format!("{} cannot be the data directory: it is a file", file.path().display()));
    }

    #[test]
    fn files_created_by_root_go_to_the_directory_owner() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: only root can give files away");
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        lchown(folder.path(), Some(1234), Some(5678)).unwrap();
        std::fs::create_dir(path("log")).unwrap();
        for name in ["log/segment", "another's"] {
            std::fs::write(path(name), "").unwrap();
        }
        lchown(path("another's"), Some(99), Some(99)).unwrap();
        std::os::unix::fs::symlink(path("log"), path("link")).unwrap();
        let users = |names: &[&str]| {
            names.iter().map(|name| std::fs::symlink_metadata(path(name)).unwrap().uid()).collect::<Vec<_>>()
        };
        drop(DataDirLock::try_take(folder.path()).unwrap());
        assert_eq!(
            users(&["lock", "log", "log/segment", "another's"]),
            [1234, 0, 0, 99],
            "it is no data directory"
        );
        std::fs::write(path(identity::FILE), "").unwrap();
        drop(DataDirLock::try_take(folder.path()).unwrap());
        assert_eq!(users(&["log", "log/segment", "link", "another's"]), [1234, 1234, 1234, 99]);
    }

    #[test]
    fn the_pid_file_is_optional_and_deleted_with_the_lock() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("balsa.pid");
        let mut lock = DataDirLock::try_take(folder.path()).unwrap();
        lock.write_pid(folder.path());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        drop(lock);
        assert!(!path.exists());
        std::fs::create_dir(&path).unwrap();
        let mut lock = DataDirLock::try_take(folder.path()).unwrap();
        lock.write_pid(folder.path());
    }
}
