//! Limits how long client tasks run between two turns of the engine.
//!
//! Tokio limits only their number, and a few dozen tasks that each parse a large body can outlast the
//! election timeout.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use tokio::task;

/// How long after the first client task of a turn further ones may start: a tenth of the default election
/// timeout. On a busy machine, a much shorter slice would end at each preemption, which shrinks the batches
/// and costs throughput.
pub(super) const SLICE: Duration = Duration::from_millis(50);

/// The time that the client tasks of the event loop share. Those that come too late run in later slices, in
/// order.
#[derive(Default)]
pub(super) struct TimeSlice {
    /// When the current slice ends, or `None` if no task has run in it yet.
    end: Cell<Option<Instant>>,
    /// The tasks that wait for a later slice. The first one is always scheduled.
    postponed: RefCell<VecDeque<(task::Id, Waker)>>,
}

impl TimeSlice {
    /// Starts a new slice.
    pub(super) fn renew(&self) {
        self.end.set(None);
    }

    /// Runs `work` only within slices. The result must be spawned as a task that is never aborted.
    pub(super) async fn run(self: Rc<Self>, mut work: impl Future<Output = ()> + Unpin) {
        let id = task::id();
        let mut is_postponed = false;
        poll_fn(|context| {
            // A task must not overtake those that are already waiting for a slice.
            let mut postponed = self.postponed.borrow_mut();
            let is_next = postponed.front().is_none_or(|(first, _)| *first == id);
            let may_run = is_next && self.has_time_left();
            if may_run {
                postponed.pop_front();
            } else if !is_postponed {
                postponed.push_back((id, context.waker().clone()));
            }
            is_postponed = !may_run;

            // A postponed task has used up its wake-up, so keep the first one scheduled.
            if let Some((_, first)) = postponed.front() {
                first.wake_by_ref();
            }

            if may_run { Pin::new(&mut work).poll(context) } else { Poll::Pending }
        })
        .await
    }

    /// Returns whether the current slice has time left. The first call after a renewal starts its clock.
    fn has_time_left(&self) -> bool {
        let now = Instant::now();
        let end = self.end.get().unwrap_or_else(|| now + SLICE);
        self.end.set(Some(end));
        now < end
    }
}
