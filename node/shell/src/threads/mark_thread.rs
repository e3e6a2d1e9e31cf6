//! Writes the log's [mark](balsa_engine::evidence::Mark) on its own thread, so that no write waits for that
//! sync.

use balsa_engine::evidence::{Mark, MarkFile};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The delay before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Writes the newest mark whenever it changes, until the sender is dropped. A failure is not fatal, because
/// an old mark is still true.
pub(super) fn run(mut file: MarkFile, mut marks: watch::Receiver<Mark>, runtime: &Handle) {
    let mut is_failing = false;
    while runtime.block_on(marks.changed()).is_ok() {
        let mark = marks.borrow_and_update().clone();
        let Err(error) = file.write(mark) else {
            is_failing = false;
            continue;
        };

        // Log only the first of consecutive failures.
        if !is_failing {
            is_failing = true;
            tracing::warn!(%error, "cannot write the log's mark, so the next start may not notice a lost end of the log");
        }

        // Try again after a delay, even without a new mark, unless that would hold up the shutdown.
        let is_stopping = marks.has_changed().is_err();
        if !is_stopping {
            std::thread::sleep(RETRY_DELAY);
            marks.mark_changed();
        }
    }
}
