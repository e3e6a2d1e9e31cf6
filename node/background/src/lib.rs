//! Platform-specific calls: thread scheduling, direct I/O, clocks and process limits.
//!
//! `linux.rs` implements them with Linux's system calls, and `portable.rs` with what every Unix has. The fallback gives up
//! only speed. Durability never depends on this crate, but on std's `sync_all` and `sync_data`, which use `F_FULLFSYNC` on macOS.
//! The feature `portable` selects the fallback on Linux too, so that it can be tested there.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "linux.rs"]
mod os;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
#[path = "portable.rs"]
mod os;

use os::times_waited;
pub use os::{disable_huge_pages, give_way, preallocate, reopen_direct, set_direct};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::cell::Cell;
use std::mem::MaybeUninit;
use std::time::Duration;

/// What [`noting_waits`] knows so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waits {
    NotNoted,
    NoneYet,
    /// Possible, since the thread had waited this often.
    Since(u64),
}

thread_local! {
    static WAITS: Cell<Waits> = const { Cell::new(Waits::NotNoted) };
}

/// Runs `work`. The second result tells whether this thread has waited for something other than a processor since `work` called
/// [`may_wait`]. To ask the kernel costs as much as a read from memory, so it is not asked for work that stays there.
pub fn noting_waits<T>(work: impl FnOnce() -> T) -> (T, impl FnOnce() -> bool) {
    WAITS.set(Waits::NoneYet);
    let done = work();
    let waits = WAITS.replace(Waits::NotNoted);
    (done, move || matches!(waits, Waits::Since(before) if times_waited() > before))
}

/// Says that what follows may wait, e.g. for a disk; see [`noting_waits`].
pub fn may_wait() {
    if WAITS.get() == Waits::NoneYet {
        WAITS.set(Waits::Since(times_waited()));
    }
}

/// Reads a monotonic clock that, unlike `Instant`, keeps running while the machine sleeps.
pub fn since_boot() -> Duration {
    let now = rustix::time::clock_gettime(os::BOOT_CLOCK);
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// Raises the soft limit on open files as far as the system allows, and returns it. `None` means unlimited.
pub fn raise_open_files_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.or(os::OPEN_FILES_MAX);
    if limit.current.is_some_and(|current| wanted.is_none_or(|wanted| current < wanted))
        && setrlimit(Resource::Nofile, Rlimit { current: wanted, ..limit }).is_ok()
    {
        return wanted;
    }
    limit.current
}

/// Returns whether this process ignores `SIGHUP`, as it does under `nohup`.
#[allow(unsafe_code, reason = "sigaction(2) has no safe wrapper")]
pub fn ignores_hangups() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only fills in `action`, for which all zeros is a valid value.
    let action = unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr());
        action.assume_init()
    };
    action.sa_sigaction == libc::SIG_IGN
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;
    use std::time::Instant;

    #[test]
    fn the_clock_goes_on() {
        let (before, began) = (since_boot(), Instant::now());
        thread::sleep(Duration::from_millis(1));
        assert!(since_boot() - before >= began.elapsed() / 2);
    }

    #[test]
    fn the_open_files_limit_is_raised() {
        setrlimit(Resource::Nofile, Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) }).unwrap();
        let raised = raise_open_files_limit();
        assert!(raised.is_none_or(|files| files > 256), "{raised:?}");
        assert_eq!(raised, getrlimit(Resource::Nofile).current);
    }
}
