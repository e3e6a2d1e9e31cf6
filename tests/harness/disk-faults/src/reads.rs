//! Read faults. They affect only the store's files, so the control file itself stays readable.

use super::{current_faults, fails, next};
use std::ffi::{c_int, c_long, c_void};
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;

type Read = unsafe extern "C" fn(c_int, *mut c_void, usize) -> isize;
type ReadAt = unsafe extern "C" fn(c_int, *mut c_void, usize, c_long) -> isize;

/// Returns the error with which a read of `fd` must fail, if any.
fn error_of(fd: c_int) -> Option<c_int> {
    let link = format!("/proc/self/fd/{fd}");
    std::fs::read_link(&link).ok().filter(|path| path.to_string_lossy().contains("/state/keyspaces/"))?;
    let faults = current_faults();
    let is_selected = |inode| std::fs::metadata(&link).is_ok_and(|file| file.ino() == inode);
    faults.read_fails.filter(|_| faults.read_fails_inode.is_none_or(is_selected))
}

/// Intercepts `read`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
unsafe extern "C" fn read(fd: c_int, bytes: *mut c_void, count: usize) -> isize {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: Read = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"read"))) };
    // SAFETY: the caller meets the requirements of the C function.
    if fails(error_of(fd)) { -1 } else { unsafe { real(fd, bytes, count) } }
}

/// Intercepts `pread64`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, bytes: *mut c_void, count: usize, offset: c_long) -> isize {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: ReadAt = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"pread64"))) };
    // SAFETY: the caller meets the requirements of the C function.
    if fails(error_of(fd)) { -1 } else { unsafe { real(fd, bytes, count, offset) } }
}
