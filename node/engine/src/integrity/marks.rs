//! The schedule of the [`Mark`]: a changed mark is written about once a second, and never before the log has
//! reached the state that it describes. An earlier mark would turn an ordinary crash into evidence of a loss.

use crate::evidence::Mark;
use crate::ready::persist_queue::PersistQueue;
use balsa_raft::{Index, PersistToken};

/// The shortest interval between two marks, in ms.
const MARK_INTERVAL_MS: u64 = 1_000;

/// The last mark, and the progress of the next one.
#[derive(Debug, Default)]
pub(super) struct MarkSchedule {
    /// The last mark that the driver was told to write.
    written: Mark,
    /// A mark that waits for a log write.
    pending: Option<(PersistToken, Mark)>,
    is_due: bool,
    next_due_ms: u64,
}

impl MarkSchedule {
    /// Creates the schedule for a data directory whose newest mark is `written`.
    pub(super) fn new(written: Mark) -> MarkSchedule {
        MarkSchedule { written, ..MarkSchedule::default() }
    }

    /// Returns an index that is committed and durable on this node, so that its log can never end earlier.
    pub(super) fn kept(&self) -> Index {
        self.written.history.last().index
    }

    /// Makes a mark due if the interval since the last changed one has passed.
    pub(super) fn tick(&mut self, now_ms: u64) {
        self.is_due |= now_ms >= self.next_due_ms;
    }

    /// Makes a mark due at once.
    pub(super) fn request(&mut self) {
        self.is_due = true;
    }

    /// Returns whether to [offer](MarkSchedule::offer) a mark. A pending one is never replaced, because under
    /// load every replacement would have a later log write to wait for.
    pub(super) fn wants_mark(&self) -> bool {
        self.is_due && self.pending.is_none()
    }

    /// Takes the current mark, which is true once the log write with `token` is durable. An unchanged mark is
    /// dropped, so that an idle node writes none.
    pub(super) fn offer(&mut self, now_ms: u64, mark: Mark, token: PersistToken) {
        self.is_due = false;
        if mark != self.written {
            self.next_due_ms = now_ms + MARK_INTERVAL_MS;
            self.pending = Some((token, mark));
        }
    }

    /// Returns the pending mark once its log write has finished. The caller must have it written.
    pub(super) fn take_durable(&mut self, log_writes: &PersistQueue) -> Option<Mark> {
        let (_, mark) = self.pending.take_if(|(token, _)| log_writes.is_durable(*token))?;
        self.written = mark.clone();
        Some(mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_raft::{EntryId, Term};

    fn mark(committed: u64) -> Mark {
        let mut mark = Mark::default();
        mark.history.add_snapshot(EntryId { term: Term(1), index: Index(committed) });
        mark
    }

    #[test]
    fn a_mark_counts_as_kept_only_once_its_log_write_is_durable() {
        let mut log_writes = PersistQueue::default();
        log_writes.push(PersistToken(1), Vec::new());
        let mut marks = MarkSchedule::new(mark(3));
        marks.offer(0, mark(5), PersistToken(1));
        assert_eq!((marks.take_durable(&log_writes), marks.kept()), (None, Index(3)));

        log_writes.pop_durable(PersistToken(1));
        assert_eq!((marks.take_durable(&log_writes), marks.kept()), (Some(mark(5)), Index(5)));
    }

    #[test]
    fn an_unchanged_mark_is_dropped_and_does_not_delay_the_next_one() {
        let mut marks = MarkSchedule::new(mark(3));
        marks.request();
        marks.offer(0, mark(3), PersistToken(0));
        assert_eq!(marks.take_durable(&PersistQueue::default()), None);
        assert!(!marks.wants_mark());

        marks.tick(1);
        assert!(marks.wants_mark());
    }
}
