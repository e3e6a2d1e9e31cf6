//! Disk fault injection for an unmodified process.
//!
//! This library is loaded with `LD_PRELOAD`, and intercepts `fsync`, `fdatasync`, `write`, `pwrite64`,
//! `ftruncate64`, `read` and `pread64`. It can also shift the wall clock (`clock_gettime`), which must not
//! affect a node.
//!
//! The environment variable `BALSA_TEST_DISK_FAULTS` names a control file (see `control`). The file is read
//! at every call, so the disk can fail and recover while the process runs. Without the variable or the file,
//! the disk works normally. Sockets, pipes and the standard streams are not affected.
//!
//! The tests therefore run the same binary that ships. It must be linked dynamically and use the disk through
//! the C library, as `std::fs` does. `rustix` makes system calls directly, so `fallocate` and `statvfs`
//! always work normally.

#![cfg(target_os = "linux")]

mod control;
mod dir_entries;
mod reads;
mod undo_log;

use control::Faults;
use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The environment variable that names the control file.
const VARIABLE: &str = "BALSA_TEST_DISK_FAULTS";

/// `RTLD_NEXT`: the next definition after this library. The value is the same on all supported systems.
fn rtld_next() -> *mut c_void {
    usize::MAX as *mut c_void
}

#[allow(unsafe_code, reason = "functions of the C library")]
mod c {
    use super::*;

    unsafe extern "C" {
        pub(super) fn dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void;
        pub(super) fn __errno_location() -> *mut c_int;
    }
}

type Sync = unsafe extern "C" fn(c_int) -> c_int;
type Write = unsafe extern "C" fn(c_int, *const c_void, usize) -> isize;
type WriteAt = unsafe extern "C" fn(c_int, *const c_void, usize, c_long) -> isize;
type SetLength = unsafe extern "C" fn(c_int, c_long) -> c_int;
type Time = unsafe extern "C" fn(c_int, *mut Instant) -> c_int;

/// A point in time, as defined by the C library.
#[derive(Debug)]
#[repr(C)]
pub struct Instant {
    /// The whole seconds of the time.
    seconds: i64,
    /// Nanoseconds within the second.
    nanoseconds: c_long,
}

/// The wall clock (`CLOCK_REALTIME`).
const WALL_CLOCK: c_int = 0;

/// Looks up the C library's function with this name.
#[allow(unsafe_code, reason = "looking a symbol up")]
fn next(name: &CStr) -> usize {
    // SAFETY: the handle is valid, and the name ends with a NUL.
    let found = unsafe { c::dlsym(rtld_next(), name.as_ptr()) };
    assert!(!found.is_null(), "the C library has no {name:?}");
    found as usize
}

/// Sets this thread's `errno` and returns `true` if there is an error to inject into the intercepted call.
#[allow(unsafe_code, reason = "errno belongs to this thread")]
fn fails(errno: Option<c_int>) -> bool {
    let Some(errno) = errno else { return false };
    // SAFETY: the C library returns a valid pointer to this thread's errno.
    unsafe { *c::__errno_location() = errno };
    true
}

/// Returns the path of the control file.
fn control_file() -> Option<&'static Path> {
    static FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
    FILE.get_or_init(|| std::env::var_os(VARIABLE).map(PathBuf::from)).as_deref()
}

/// Reads the current faults from the control file.
fn current_faults() -> Faults {
    let Some(file) = control_file() else { return Faults::default() };
    std::fs::read_to_string(file).map_or_else(|_| Faults::default(), |text| Faults::read(&text))
}

/// The `errno` value for an I/O error.
const EIO: c_int = 5;

/// Counts an intercepted disk call. Ends the process, or returns an error for the call, if the control file
/// selects this call's number.
fn count_call(faults: &Faults) -> Option<c_int> {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let call = CALLS.fetch_add(1, Ordering::Relaxed) + 1;
    if call == faults.ends_at_call {
        eprintln!("disk-faults ends the process at call {call}, as ordered");
        std::process::abort();
    }
    (call == faults.fails_at_call).then(|| {
        eprintln!("disk-faults fails call {call}, as ordered");
        EIO
    })
}

/// Locks the undo log, if it is enabled.
fn records(faults: &Faults) -> Option<undo_log::Guard> {
    control_file().and_then(|file| undo_log::take(faults.keeps_before, file))
}

/// Returns whether `fd` is a regular file other than a standard stream.
#[allow(unsafe_code, reason = "borrows the caller's file descriptor")]
fn is_file(fd: c_int) -> bool {
    // SAFETY: the caller's file is open during its call, and is not closed here.
    let file = std::mem::ManuallyDrop::new(unsafe { File::from_raw_fd(fd.max(0)) });
    fd > 2 && file.metadata().is_ok_and(|metadata| metadata.file_type().is_file())
}

/// Injects the configured sync stall, and then returns the error if the sync must fail.
fn before_sync(faults: &Faults) -> Option<c_int> {
    static SYNCS: AtomicU64 = AtomicU64::new(0);
    let number = SYNCS.fetch_add(1, Ordering::Relaxed);
    if !faults.sync_stall.is_zero() && number.is_multiple_of(faults.sync_stall_every) {
        std::thread::sleep(faults.sync_stall);
    }
    faults.sync_fails
}

/// Runs a sync with the current faults. `real` calls the C library.
fn sync(fd: c_int, real: impl FnOnce() -> c_int) -> c_int {
    let faults = current_faults();
    if fails(count_call(&faults)) {
        return -1;
    }
    // Note the end of the undo log before the sync, because later writes may not be covered by it.
    let upto = records(&faults).as_ref().and_then(|records| records.as_ref()).map(undo_log::Records::end);
    if fails(before_sync(&faults)) {
        return -1;
    }
    let result = match control_file() {
        Some(file) if faults.keeps_names => dir_entries::sync(fd, file, real),
        _ => real(),
    };
    if result == 0
        && is_file(fd)
        && let Some(upto) = upto
        && let Some(records) = records(&faults).as_mut().and_then(|records| records.as_mut())
    {
        records.synced(fd, upto);
    }
    result
}

/// Runs a write with the current faults. `real` calls the C library with a byte count, and `offset` is as in
/// [`undo_log::Records::write`].
///
/// # Safety
///
/// `bytes` must be valid for reads of `count` bytes.
#[allow(unsafe_code, reason = "reads what the caller writes")]
unsafe fn write_with_faults(
    fd: c_int,
    bytes: *const c_void,
    count: usize,
    offset: Option<c_long>,
    real: impl FnOnce(usize) -> isize,
) -> isize {
    if !is_file(fd) {
        return real(count);
    }
    let faults = current_faults();
    if fails(count_call(&faults).or(faults.write_fails)) {
        return -1;
    }
    let count = if faults.short_writes && count > 4096 { count / 2 } else { count };
    let mut taken = records(&faults);
    if let Some(records) = taken.as_mut().and_then(|records| records.as_mut()) {
        // SAFETY: the caller meets the requirements of the C function.
        let new = unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), count) };
        records.write(fd, offset.map(c_long::cast_unsigned), new);
    }
    // The undo log stays locked until the write is done.
    real(count)
}

/// Intercepts `fdatasync`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: Sync = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"fdatasync"))) };
    // SAFETY: the caller meets the requirements of the C function.
    sync(fd, || unsafe { real(fd) })
}

/// Intercepts `fsync`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: Sync = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"fsync"))) };
    // SAFETY: the caller meets the requirements of the C function.
    sync(fd, || unsafe { real(fd) })
}

/// Returns the C library's `write`.
#[allow(unsafe_code, reason = "looking a symbol up")]
fn real_write() -> Write {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"write"))) }
}

/// Writes all bytes, bypassing fault injection.
#[allow(unsafe_code, reason = "calls the C library's function")]
fn write_directly(fd: c_int, bytes: &[u8]) -> io::Result<()> {
    let mut left = bytes;
    while !left.is_empty() {
        // SAFETY: the pointer and the length come from a slice.
        let write_with_faults = unsafe { real_write()(fd, left.as_ptr().cast(), left.len()) };
        let write_with_faults = usize::try_from(write_with_faults).map_err(|_| io::Error::last_os_error())?;
        left = &left[write_with_faults..];
    }
    Ok(())
}

/// Intercepts `write`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, count: usize) -> isize {
    // SAFETY: the caller meets the requirements of the C function.
    unsafe { write_with_faults(fd, bytes, count, None, |count| real_write()(fd, bytes, count)) }
}

/// Intercepts `pwrite64`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(fd: c_int, bytes: *const c_void, count: usize, offset: c_long) -> isize {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: WriteAt = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"pwrite64"))) };
    // SAFETY: the caller meets the requirements of the C function.
    unsafe { write_with_faults(fd, bytes, count, Some(offset), |count| real(fd, bytes, count, offset)) }
}

/// Intercepts `ftruncate64`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ftruncate64(fd: c_int, length: c_long) -> c_int {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: SetLength = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"ftruncate64"))) };
    let faults = current_faults();
    if fails(count_call(&faults)) {
        return -1;
    }
    let mut taken = records(&faults);
    if is_file(fd)
        && let Some(records) = taken.as_mut().and_then(|records| records.as_mut())
    {
        records.length(fd, length.cast_unsigned());
    }
    // SAFETY: the caller meets the requirements of the C function.
    unsafe { real(fd, length) }
}

/// Intercepts `clock_gettime`.
///
/// # Safety
///
/// The requirements of the C function apply.
#[allow(unsafe_code, reason = "intercepts a C function")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, into: *mut Instant) -> c_int {
    static NEXT: OnceLock<usize> = OnceLock::new();
    // SAFETY: this is the signature of the C function.
    let real: Time = unsafe { std::mem::transmute(*NEXT.get_or_init(|| next(c"clock_gettime"))) };
    // SAFETY: the caller meets the requirements of the C function.
    let result = unsafe { real(clock, into) };
    if clock != WALL_CLOCK || result != 0 {
        return result;
    }
    let shift_ms = current_faults().wall_clock_ms;
    // SAFETY: the C library has just written a valid time to `into`.
    let instant = unsafe { &mut *into };
    instant.seconds += shift_ms / 1_000;
    instant.nanoseconds += shift_ms % 1_000 * 1_000_000;
    instant.seconds += instant.nanoseconds.div_euclid(1_000_000_000);
    instant.nanoseconds = instant.nanoseconds.rem_euclid(1_000_000_000);
    result
}
