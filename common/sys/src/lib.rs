//! Platform-specific system calls for thread scheduling, direct I/O, clocks, signals, host names and process
//! limits.
//!
//! `linux.rs` uses Linux system calls, and `portable.rs` is a fallback for other Unix systems that affects
//! only performance. Durability never depends on this crate: it relies on std's `sync_all` and `sync_data`,
//! which use `F_FULLFSYNC` on macOS. The `portable` feature selects the fallback on Linux too, so that it can
//! be tested there.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "linux.rs"]
mod os;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
#[path = "portable.rs"]
mod os;

mod names;
mod signals;

pub use names::{ignore_name_service_modules, is_local_name, lookup_host};
use os::times_blocked;
pub use os::{lower_thread_priority, preallocate, reopen_direct, set_direct, terminate_with_parent};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
pub use signals::{note_terminal_signals, send_signal, was_from_terminal};
use std::cell::Cell;
use std::mem::MaybeUninit;
use std::time::Duration;

/// The per-thread state of [`detect_blocking`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tracking {
    Off,
    Armed,
    /// Holds the number of times that the thread had blocked when it called [`may_block`].
    Since(u64),
}

thread_local! {
    static TRACKING: Cell<Tracking> = const { Cell::new(Tracking::Off) };
}

/// Runs `work`, and returns its result with a closure that reports whether the thread has blocked since
/// `work` called [`may_block`]. Preemption does not count as blocking.
///
/// Querying the kernel costs about as much as serving a read from memory, so no system call is made unless
/// `work` calls [`may_block`].
pub fn detect_blocking<T>(work: impl FnOnce() -> T) -> (T, impl FnOnce() -> bool) {
    TRACKING.set(Tracking::Armed);
    let done = work();
    let tracking = TRACKING.replace(Tracking::Off);
    (done, move || matches!(tracking, Tracking::Since(before) if times_blocked() > before))
}

/// Tells an enclosing [`detect_blocking`] call that the following code may block, for example on disk I/O.
pub fn may_block() {
    if TRACKING.get() == Tracking::Armed {
        TRACKING.set(Tracking::Since(times_blocked()));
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
    let can_raise = limit.current.is_some_and(|current| wanted.is_none_or(|wanted| current < wanted));
    if can_raise && setrlimit(Resource::Nofile, Rlimit { current: wanted, ..limit }).is_ok() {
        return wanted;
    }
    limit.current
}

/// Makes a child process get SIGTERM when the thread that starts it ends, even by SIGKILL. Only Linux can do
/// that.
#[allow(unsafe_code, reason = "code between fork and exec has no safe wrapper")]
pub fn tie_to_parent(command: &mut std::process::Command) {
    use std::os::unix::process::CommandExt as _;
    let tie = || {
        terminate_with_parent();
        Ok(())
    };
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(tie) };
}

/// Makes a child process lead a new session and process group. It can still use an inherited terminal, but
/// gets no signals from it.
#[allow(unsafe_code, reason = "code between fork and exec has no safe wrapper")]
pub fn start_session(command: &mut std::process::Command) {
    use std::os::unix::process::CommandExt as _;
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
}

/// Makes a child process start with these signals ignored.
#[allow(unsafe_code, reason = "code between fork and exec has no safe wrapper")]
pub fn ignore_signals(command: &mut std::process::Command, signals: Vec<Signal>) {
    use std::os::unix::process::CommandExt as _;
    let ignore = move || {
        for signal in &signals {
            // SAFETY: ignoring a signal runs no code.
            unsafe { libc::signal(signal.as_raw(), libc::SIG_IGN) };
        }
        Ok(())
    };
    // SAFETY: the closure makes only system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(ignore) };
}

/// Returns whether standard input is a terminal that has another job in the foreground.
#[allow(unsafe_code, reason = "the safe wrapper needs all of termios")]
pub fn is_background_job() -> bool {
    // SAFETY: the call takes no pointers.
    let foreground = unsafe { libc::tcgetpgrp(libc::STDIN_FILENO) };
    foreground > 0 && foreground != rustix::process::getpgrp().as_raw_pid()
}

/// Returns whether this process ignores `SIGHUP`, as it does under `nohup`.
pub fn ignores_hangups() -> bool {
    ignores(Signal::HUP)
}

/// Returns whether this process ignores `signal`.
#[allow(unsafe_code, reason = "sigaction(2) has no safe wrapper")]
pub fn ignores(signal: Signal) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: when given no new signal action, `sigaction` only fills in `action`, for which all zeros is a
    // valid value.
    let action = unsafe {
        libc::sigaction(signal.as_raw(), std::ptr::null(), action.as_mut_ptr());
        action.assume_init()
    };
    action.sa_sigaction == libc::SIG_IGN
}

/// Terminates this process as if it had no handler for `signal`. A shell stops its script on Ctrl-C only if
/// the running command was killed by the signal.
#[allow(unsafe_code, reason = "signal(2) has no safe wrapper")]
pub fn die_of(signal: Signal) -> ! {
    // SAFETY: the default action runs no code in this process.
    unsafe {
        libc::signal(signal.as_raw(), libc::SIG_DFL);
        libc::raise(signal.as_raw());
    }
    // PID 1 of a container survives the signal, and exits with the code that a shell would report.
    std::process::exit(128 + signal.as_raw())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;
    use std::time::Instant;

    #[test]
    fn the_boot_clock_advances() {
        let (before, began) = (since_boot(), Instant::now());
        thread::sleep(Duration::from_millis(1));
        let elapsed = began.elapsed();
        assert!(since_boot() - before >= elapsed / 2);
    }

    #[test]
    fn the_open_files_limit_is_raised() {
        setrlimit(Resource::Nofile, Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) }).unwrap();
        let raised = raise_open_files_limit();
        assert!(raised.is_none_or(|files| files > 256), "{raised:?}");
        assert_eq!(raised, getrlimit(Resource::Nofile).current);
    }
}
