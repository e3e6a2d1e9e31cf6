//! Synchronization between the writer and a flush on another thread.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::format::durable::Durable;

/// The progress of a flush, shared by the job and the writer.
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
    /// What the row store contains since then; `None` if the flush failed. This is not read back from the row store, because
    /// that may have to wait for a file to be synced, and the writer must not wait.
    Ended(Option<Durable>),
    /// The flush must not run any more, because its state is being replaced.
    Abandoned,
}

impl Progress {
    fn lock(&self) -> MutexGuard<'_, Stage> {
        // The stage is always replaced as a whole, so it is valid even after a panic under the lock.
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the job must not run. The run ends when the returned value is dropped.
    pub(super) fn begin(&self) -> Option<Run<'_>> {
        let mut stage = self.lock();
        match *stage {
            Stage::Waiting => *stage = Stage::Running,
            Stage::Abandoned => return None,
            Stage::Running | Stage::Ended(_) => panic!("an overlay is flushed twice"),
        }
        Some(Run { progress: self, ended: Stage::Ended(None) })
    }

    /// Calls `look` if the flush does not run, and has not run yet, except for attempts without room. It will not begin in
    /// the meantime.
    pub(crate) fn if_waiting<T>(&self, look: impl FnOnce() -> T) -> Option<T> {
        let stage = self.lock();
        matches!(*stage, Stage::Waiting).then(look)
    }

    /// What the row store contains since the flush, if that has ended successfully.
    pub(crate) fn outcome(&self) -> Option<Durable> {
        match &*self.lock() {
            Stage::Ended(outcome) => outcome.clone(),
            _ => None,
        }
    }

    /// Makes sure that the job will not touch the row store any more. Waits for it if it is running.
    pub(crate) fn abandon(&self) {
        let mut stage = self.lock();
        while matches!(*stage, Stage::Running) {
            stage = self.ended.wait(stage).unwrap_or_else(PoisonError::into_inner);
        }
        if matches!(*stage, Stage::Waiting) {
            *stage = Stage::Abandoned;
        }
    }
}

/// A run of a job. It counts as failed unless another result was set, even if it panics.
pub(super) struct Run<'a> {
    progress: &'a Progress,
    pub(super) ended: Stage,
}

impl Drop for Run<'_> {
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
    fn a_flush_that_runs_is_waited_for_and_one_that_does_not_is_called_off() {
        let progress = Progress::default();
        let has_ended = AtomicBool::new(false);
        let (started, is_started) = channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                let run = progress.begin().expect("nobody called it off");
                started.send(()).unwrap();
                thread::yield_now();
                has_ended.store(true, Ordering::SeqCst);
                drop(run);
            });
            is_started.recv().unwrap();
            progress.abandon();
            assert!(has_ended.load(Ordering::SeqCst));
        });
        assert!(progress.outcome().is_none(), "it ended without an outcome");

        let progress = Progress::default();
        progress.abandon();
        assert!(progress.begin().is_none());
    }
}
