//! A progress line for long operations, shown if standard error is a terminal.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Minimum time between updates of the progress line.
const INTERVAL: Duration = Duration::from_millis(250);

/// A terminal progress line for reading `total_bytes` bytes.
pub(super) struct Progress {
    is_terminal: bool,
    total_bytes: u64,
    next: Instant,
}

impl Progress {
    pub(super) fn of(total_bytes: u64) -> Progress {
        Progress {
            is_terminal: std::io::stderr().is_terminal(),
            total_bytes,
            next: Instant::now() + INTERVAL,
        }
    }

    /// Updates the progress line to `bytes` read, unless it was updated recently.
    pub(super) fn show(&mut self, bytes: u64) {
        if self.is_terminal && Instant::now() >= self.next {
            self.next = Instant::now() + INTERVAL;
            let _ = write!(std::io::stderr(), "\r{} of {} MiB", bytes >> 20, self.total_bytes >> 20);
        }
    }
}

impl Drop for Progress {
    /// Clears the progress line.
    fn drop(&mut self) {
        if self.is_terminal {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
