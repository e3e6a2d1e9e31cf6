//! Sending signals by number, and telling a terminal's signals from those of other processes.

use std::sync::atomic::{AtomicBool, Ordering};

/// The signals that a terminal sends for a key or a new size, each with whether the kernel sent its last instance.
static FROM_KERNEL: [(i32, AtomicBool); 3] = [
    (libc::SIGINT, AtomicBool::new(false)),
    (libc::SIGQUIT, AtomicBool::new(false)),
    (libc::SIGWINCH, AtomicBool::new(false)),
];

/// Sends any signal, including a real-time one, to a process, or to a group if `target` is negative. A target
/// that has exited is not an error.
#[allow(unsafe_code, reason = "the safe wrappers of kill(2) accept only named signals")]
pub fn send_signal(target: i32, signal: i32) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::kill(target, signal) };
}

/// Starts to record the origin of SIGINT and SIGQUIT, which no longer end the process. Call it before adding
/// other listeners.
#[allow(unsafe_code, reason = "only a signal handler can see the sender")]
pub fn note_terminal_signals() {
    for (signal, is_from_kernel) in &FROM_KERNEL {
        // On Linux, the codes of signals from processes are 0 or negative.
        let note = move |info: &libc::siginfo_t| {
            is_from_kernel.store(cfg!(target_os = "linux") && info.si_code > 0, Ordering::Relaxed);
        };
        // SAFETY: the handler only stores an atomic value.
        let _ = unsafe { signal_hook_registry::register_sigaction(*signal, note) }; // best effort
    }
}

/// Returns whether the last instance of a signal came from a terminal, as for Ctrl-C. Only Linux can tell.
pub fn was_from_terminal(signal: i32) -> bool {
    FROM_KERNEL
        .iter()
        .any(|(other, is_from_kernel)| *other == signal && is_from_kernel.load(Ordering::Relaxed))
}
