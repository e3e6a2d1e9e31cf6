//! Snapshots of directory entries, from which a test can undo unsynced creations, renames and removals.
//!
//! A directory entry is durable only once its directory has been synced. So instead of intercepting the calls
//! that change entries, each sync of a directory lists it. The lists are in a directory next to the control
//! file (`.names`), with a hard link to each listed file, because the file may be removed before the next
//! sync.
//!
//! ```text
//! folder-INODE-BORN   the names in a directory at its last sync, as lines: `file-INODE-BORN NAME` or `directory-INODE-BORN NAME`
//! file-INODE-BORN     a listed file
//! ```

use crate::undo_log::{created_ns, or_abort};
use std::ffi::c_int;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

const FILE: &str = "file";
const FOLDER: &str = "folder";

/// A lock held during the sync of a directory, so that an older listing of its entries never replaces a newer
/// one.
static LISTING: Mutex<()> = Mutex::new(());

/// Runs a sync. If it succeeds for a directory below the data directory, records the entries of that
/// directory.
pub(crate) fn sync(fd: c_int, control: &Path, real: impl FnOnce() -> c_int) -> c_int {
    let directory = PathBuf::from(format!("/proc/self/fd/{fd}"));
    let is_of_data = fs::read_link(&directory).is_ok_and(|path| path.starts_with(control.with_extension("")));
    let metadata = or_abort(|| fs::metadata(&directory));
    if !is_of_data || !metadata.is_dir() {
        return real();
    }
    let _listing = LISTING.lock().unwrap_or_else(PoisonError::into_inner);
    let kept = control.with_extension("names");
    // List the directory before the sync, because entries that change later may not be covered by it.
    let names = or_abort(|| list(&directory, &kept));
    let result = real();
    if result == 0 {
        let draft = kept.join("draft");
        let file = or_abort(|| File::create(&draft));
        or_abort(|| super::write_directly(file.as_raw_fd(), names.as_bytes()));
        or_abort(|| fs::rename(&draft, kept.join(id(&metadata))));
    }
    result
}

/// Lists a directory, and creates a hard link to each of its files in `kept`.
fn list(directory: &Path, kept: &Path) -> io::Result<String> {
    let once = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let id = id(&entry.metadata()?);
            let linked =
                if id.starts_with(FILE) { fs::hard_link(entry.path(), kept.join(&id)) } else { Ok(()) };
            match linked {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => names.push(format!("{id} {}\n", entry.file_name().to_string_lossy())),
            }
        }
        names.sort();
        Ok(names)
    };
    // An entry that is renamed while the directory is read may be listed twice, or not at all.
    loop {
        match (once(), once()) {
            (Ok(names), Ok(again)) if names == again => return Ok(names.concat()),
            (Err(error), _) | (_, Err(error)) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
}

/// Identifies a file or directory regardless of its name.
fn id(metadata: &Metadata) -> String {
    let kind = if metadata.is_dir() { FOLDER } else { FILE };
    format!("{kind}-{}-{}", metadata.ino(), created_ns(metadata))
}
