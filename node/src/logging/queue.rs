//! A bounded queue of log lines, which a dedicated thread writes to standard error.
//!
//! A pipe, socket or terminal blocks its writer for as long as nothing reads from it. With the queue, only
//! the dedicated thread can block. When the queue is full, lines are dropped and counted.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

/// Capacity of the log queue, in bytes.
const BYTES_MAX: usize = 4 << 20;
/// Maximum time that an exiting process waits for queued log lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A queue of the log lines that have not been written yet.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    pushed: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// Total size of the queued log lines and of the line that is being written, in bytes.
    bytes: usize,
    /// The number of dropped log lines that have not been reported yet.
    dropped: u64,
}

impl Queue {
    /// Adds a log line, or drops it if the queue is full. Never waits for the reader of standard error.
    pub(super) fn push(&self, line: Vec<u8>) {
        let mut state = self.state();
        if state.bytes + line.len() > BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.pushed.notify_one();
    }

    /// Waits until all queued log lines are written, for at most [`FLUSH_TIMEOUT`].
    pub(super) fn flush(&self) {
        self.drained.wait_while_for(&mut self.state(), |state| state.bytes > 0, FLUSH_TIMEOUT);
    }

    /// Writes queued log lines to standard error until the process exits.
    pub(super) fn write_forever(&self) -> ! {
        loop {
            let dropped = self.write_next(&mut io::stderr());
            if dropped > 0 {
                tracing::warn!(dropped, "log lines were dropped because standard error was not being read");
            }
        }
    }

    /// Waits for a log line and writes it. If the queue is then empty, returns and resets the number of
    /// dropped lines; otherwise returns 0.
    fn write_next(&self, output: &mut impl Write) -> u64 {
        let line = {
            let mut state = self.state();
            self.pushed.wait_while(&mut state, |state| state.lines.is_empty());
            state.lines.pop_front().unwrap_or_default()
        };

        // The lock is released meanwhile, because the write may block. A failure cannot be reported anywhere.
        let _ = output.write_all(&line);

        let mut state = self.state();
        state.bytes -= line.len();
        if state.bytes > 0 {
            return 0;
        }
        self.drained.notify_all();
        std::mem::take(&mut state.dropped)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_new_lines_and_counts_them_once() {
        let (queue, mut output) = (Queue::default(), Vec::new());
        let line = |byte| vec![byte; BYTES_MAX / 2];
        (0..5).for_each(|byte| queue.push(line(byte)));
        assert_eq!([queue.write_next(&mut output), queue.write_next(&mut output)], [0, 3]);
        queue.push(line(5));
        assert_eq!(queue.write_next(&mut output), 0);
        assert!(output == [line(0), line(1), line(5)].concat());
    }
}
