//! The Linux implementation of the platform-specific calls.

use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use rustix::time::ClockId;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// Linux needs no cap on the requested open-files limit, because its hard limit is always finite.
pub(crate) const OPEN_FILES_MAX: Option<u64> = None;

/// The niceness of a background thread, out of 19. When it competes with a busy thread, a background thread
/// still gets a quarter of a CPU. It must not get much less, because writes eventually wait for a background
/// flush.
const NICENESS: i32 = 5;

/// The time slice of a background thread, in ns. Since Linux 6.12, a waking thread preempts the running
/// thread at once if its own slice is shorter; the default is about 3 ms. Without the long background slice,
/// a message waits for the next scheduler tick, up to 4 ms, at each step of a write.
const SLICE_NS: u64 = 20_000_000;

/// Lowers the priority of the calling thread, and of the threads that it spawns afterwards. Best effort.
pub fn lower_thread_priority() {
    if let Some(mut attributes) = sys::attributes() {
        attributes.sched_nice = attributes.sched_nice.max(NICENESS);
        attributes.sched_runtime = SLICE_NS;
        sys::set_attributes(&attributes);
    }
}

/// Opens a second handle to `file` whose writes bypass the page cache. Returns `None` if that is not
/// supported.
pub fn reopen_direct(file: &File) -> Option<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(OFlags::DIRECT.bits().cast_signed())
        .open(path)
        .ok()
}

/// Sets whether writes to `file` bypass the page cache.
pub fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, is_direct);
    Ok(fcntl_setfl(file, flags)?)
}

/// Reserves disk space for the first `len_bytes` of `file`, if its file system supports that.
pub fn preallocate(file: &File, len_bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len_bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns the number of times that the calling thread has blocked (its voluntary context switches).
pub(crate) fn times_blocked() -> u64 {
    sys::voluntary_switches()
}

/// Wrappers for sched_getattr(2), sched_setattr(2) and getrusage(2), applied to the calling thread.
#[allow(unsafe_code, reason = "the first two have no functions in the C library, the third has no safe one")]
mod sys {
    use libc::{
        RUSAGE_THREAD, SYS_sched_getattr, SYS_sched_setattr, c_uint, getrusage, rusage, sched_attr, syscall,
    };
    use std::mem::MaybeUninit;

    const SIZE: c_uint = size_of::<sched_attr>() as c_uint;

    pub(super) fn attributes() -> Option<sched_attr> {
        let mut attributes = sched_attr {
            size: SIZE,
            sched_policy: 0,
            sched_flags: 0,
            sched_nice: 0,
            sched_priority: 0,
            sched_runtime: 0,
            sched_deadline: 0,
            sched_period: 0,
        };
        // SAFETY: the kernel writes at most `SIZE` bytes, and every field of `sched_attr` is an integer.
        let failed = unsafe { syscall(SYS_sched_getattr, 0, &raw mut attributes, SIZE, 0) };
        (failed == 0).then_some(attributes)
    }

    pub(super) fn set_attributes(attributes: &sched_attr) {
        // SAFETY: the kernel only reads `attributes`, and does not keep the pointer after the call.
        unsafe { syscall(SYS_sched_setattr, 0, &raw const *attributes, 0) };
    }

    pub(super) fn voluntary_switches() -> u64 {
        let mut usage = MaybeUninit::<rusage>::zeroed();
        // SAFETY: `rusage` contains only integers, so it is valid both when zeroed and after the kernel fills
        // it in.
        let usage = unsafe {
            getrusage(RUSAGE_THREAD, usage.as_mut_ptr());
            usage.assume_init()
        };
        u64::try_from(usage.ru_nvcsw).unwrap_or(0)
    }
}

/// Makes the kernel send this process SIGTERM when its parent ends.
pub fn terminate_with_parent() {
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM)); // best effort
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;
    use std::time::{Duration, Instant};

    #[test]
    fn sleeping_counts_as_blocking_but_computing_does_not() {
        let before = times_blocked();
        thread::sleep(Duration::from_millis(1));
        let waited = times_blocked();
        assert!(waited > before);
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_millis(20) {}
        assert_eq!(times_blocked(), waited);
    }

    fn scheduling() -> (i32, u64) {
        let attributes = sys::attributes().unwrap();
        (attributes.sched_nice, attributes.sched_runtime)
    }

    #[test]
    fn lower_priority_affects_only_the_thread_and_its_children() {
        let before = scheduling();
        let background = thread::spawn(|| {
            lower_thread_priority();
            (scheduling(), thread::spawn(scheduling).join().unwrap())
        });
        let (own, started) = background.join().unwrap();
        assert_eq!(own.0, NICENESS.max(before.0));
        // Older kernels do not support per-thread time slices, and report 0.
        assert!(own.1 == SLICE_NS || (own.1, before.1) == (0, 0), "{own:?}, before {before:?}");
        assert_eq!(started, own);
        assert_eq!((scheduling(), thread::spawn(scheduling).join().unwrap()), (before, before));
    }
}
