//! Synchronization between the writer and a flush on another thread.

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::format::durable::Durable;

/// The progress of a flush, shared by the flush job and the writer.
#[derive(Default)]
pub(crate) struct Progress {
    stage: Mutex<Stage>,
    ended: Condvar,
}

#[derive(Default)]
pub(super) enum Stage {
    #[default]
    Waiting,
    Running,
    /// The flush has ended with this new durable state, or with `None` if it failed. The writer does not read
    /// this state back from the row store, because that could block on an fsync.
    Ended(Option<Box<Durable>>),
    /// The flush must not run, because a received snapshot is replacing the store's state.
    Abandoned,
}

impl Progress {
    fn lock(&self) -> MutexGuard<'_, Stage> {
        // The flush's stage is always replaced as a whole, so it is valid even after a panic under the lock.
        self.stage.lock()
    }

    /// Marks the flush as running until the guard is dropped. Returns `None` if the flush was cancelled.
    pub(super) fn begin(&self) -> Option<RunGuard<'_>> {
        let mut stage = self.lock();
        match *stage {
            Stage::Waiting => *stage = Stage::Running,
            Stage::Abandoned => return None,
            Stage::Running | Stage::Ended(_) => panic!("an overlay is flushed twice"),
        }
        Some(RunGuard { progress: self, ended: Stage::Ended(None) })
    }

    /// Calls `action` if the flush has not started, or is waiting for disk space. The flush cannot start
    /// during the call.
    pub(crate) fn if_waiting<T>(&self, action: impl FnOnce() -> T) -> Option<T> {
        let stage = self.lock();
        matches!(*stage, Stage::Waiting).then(action)
    }

    /// Returns the new durable state if the flush has succeeded.
    pub(crate) fn outcome(&self) -> Option<Durable> {
        match &*self.lock() {
            Stage::Ended(outcome) => outcome.as_deref().cloned(),
            _ => None,
        }
    }

    /// Returns whether the flush has ended without writing its rows.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(*self.lock(), Stage::Ended(None))
    }

    /// Cancels the flush, or waits for it if it is running. Afterwards, the job no longer accesses the row
    /// store.
    pub(crate) fn abandon(&self) {
        let mut stage = self.lock();
        self.ended.wait_while(&mut stage, |stage| matches!(stage, Stage::Running));
        if matches!(*stage, Stage::Waiting) {
            *stage = Stage::Abandoned;
        }
    }
}

/// A guard for a running flush. The flush counts as failed unless another result is set, so a panic is a
/// failure too.
pub(super) struct RunGuard<'a> {
    progress: &'a Progress,
    pub(super) ended: Stage,
}

impl Drop for RunGuard<'_> {
    fn drop(&mut self) {
        *self.progress.lock() = std::mem::take(&mut self.ended);
        self.progress.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    #[test]
    fn abandon_waits_for_a_running_flush_and_cancels_a_pending_one() {
        let progress = Progress::default();
        let has_expired = AtomicBool::new(false);
        let (started, is_started) = channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                let run = progress.begin().expect("nobody called it off");
                started.send(()).unwrap();
                thread::yield_now();
                has_expired.store(true, Ordering::SeqCst);
                drop(run);
            });
            is_started.recv().unwrap();
            progress.abandon();
            assert!(has_expired.load(Ordering::SeqCst));
        });
        assert!(progress.outcome().is_none(), "it ended without an outcome");

        let progress = Progress::default();
        progress.abandon();
        assert!(progress.begin().is_none());
    }
}
