//! Restricts the permissions of a data directory that an older release created.
//!
//! New files are private because of the process's umask. Older releases left their files world-readable.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The permission bits of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// Denies other users access to the subdirectories that hold data. The data directory itself may be a mount
/// point or contain unrelated files, so its permissions are not changed. Neither is the group's access, which
/// Kubernetes' `fsGroup` relies on.
pub(crate) fn restrict_permissions(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        if name == "log" || name == "state" || name.to_string_lossy().starts_with(super::set_aside::PREFIX) {
            let mode = fs::metadata(&path)?.permissions().mode();
            if mode & OTHERS != 0 {
                fs::set_permissions(&path, Permissions::from_mode(mode & !OTHERS))?;
            }
        }
    }
    Ok(())
}
