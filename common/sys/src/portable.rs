//! The fallback for the platform-specific calls, used on macOS and other Unix systems.

use rustix::time::ClockId;
use std::fs::File;
use std::io;

/// On macOS, the monotonic clock keeps running while the machine sleeps (clock_gettime(3)).
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;
/// The soft limit on open files to request if there is no hard limit. macOS may reject more than its
/// `OPEN_MAX`.
pub(crate) const OPEN_FILES_MAX: Option<u64> = Some(10_240);

/// Does nothing: background threads keep the normal priority.
pub fn lower_thread_priority() {}

/// Returns `None`: all writes go through the page cache.
pub fn reopen_direct(_file: &File) -> Option<File> {
    None
}

/// Does nothing: all writes go through the page cache.
pub fn set_direct(_file: &File, _is_direct: bool) -> io::Result<()> {
    Ok(())
}

/// Does nothing: without preallocation, a file's disk space is allocated when it is written.
pub fn preallocate(_file: &File, _len_bytes: u64) -> io::Result<()> {
    Ok(())
}

/// Returns 0: there is no portable count of how often a thread has blocked.
pub(crate) fn times_blocked() -> u64 {
    0
}

/// Does nothing, because only Linux can signal the end of the parent.
pub fn terminate_with_parent() {}
