//! Records which names a directory has at each sync of it, so that a test can undo later changes of names. `before` does the
//! same for the content of files.
//!
//! A name that was created, renamed or removed is durable only once its directory has been synced. It does not matter which
//! calls have changed it, so these are not replaced. Instead, each sync of a directory lists it. The lists are in a folder
//! next to the control file (`.names`), with a link to each listed file, because it may be removed before the next sync.
//!
//! ```text
//! folder-INODE-BORN   the names in a directory at its last sync, as lines: `file-INODE-BORN NAME` or `folder-INODE-BORN NAME`
//! file-INODE-BORN     a listed file
//! ```

use crate::before::{born_ns, own};
use std::ffi::c_int;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

const FILE: &str = "file";
const FOLDER: &str = "folder";

/// Held during the sync of a directory, so that an older list never replaces a newer one.
static LISTING: Mutex<()> = Mutex::new(());

/// Carries out a sync. If it is that of a directory with data, and succeeds, its names are recorded.
pub(crate) fn sync(fd: c_int, order: &Path, real: impl FnOnce() -> c_int) -> c_int {
    let folder = PathBuf::from(format!("/proc/self/fd/{fd}"));
    let is_of_data = fs::read_link(&folder).is_ok_and(|path| path.starts_with(order.with_extension("")));
    let metadata = own(|| fs::metadata(&folder));
    if !is_of_data || !metadata.is_dir() {
        return real();
    }
    let _listing = LISTING.lock().unwrap_or_else(PoisonError::into_inner);
    let kept = order.with_extension("names");
    // Names that change from here on may not be covered by this sync.
    let names = own(|| list(&folder, &kept));
    let answer = real();
    if answer == 0 {
        let draft = kept.join("draft");
        let file = own(|| File::create(&draft));
        own(|| super::write_past_this_library(file.as_raw_fd(), names.as_bytes()));
        own(|| fs::rename(&draft, kept.join(id(&metadata))));
    }
    answer
}

/// The names in a directory. Leaves a link to each file in `kept`.
fn list(folder: &Path, kept: &Path) -> io::Result<String> {
    let once = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(folder)? {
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
    // If a name changes meanwhile, it may be listed twice, or not at all.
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
    format!("{kind}-{}-{}", metadata.ino(), born_ns(metadata))
}
