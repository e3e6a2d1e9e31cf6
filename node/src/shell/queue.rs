//! The queue to a thread that owns a writer, and the rule for passing it.
//!
//! The engine may do a job itself, with the thread's writer, only while nothing is queued or running. So jobs keep their order.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};

/// The senders' end. Clones share it.
pub(super) struct Queue<W> {
    work: Sender<W>,
    /// How many jobs are queued or running.
    pending: Arc<AtomicUsize>,
}

/// The thread's end.
pub(super) struct Queued<W> {
    work: Receiver<W>,
    pending: Arc<AtomicUsize>,
}

impl<W> Queue<W> {
    /// Both ends of an empty queue.
    pub(super) fn new() -> (Queue<W>, Queued<W>) {
        let ((sender, receiver), pending) = (channel(), Arc::<AtomicUsize>::default());
        (Queue { work: sender, pending: Arc::clone(&pending) }, Queued { work: receiver, pending })
    }

    /// Queues a job. Nothing passes it until the thread calls it [done](Queued::done).
    pub(super) fn send(&self, job: W) {
        self.pending.fetch_add(1, Ordering::Relaxed);
        self.send_passable(job);
    }

    /// Queues work whose order does not matter. It is no job.
    pub(super) fn send_passable(&self, work: W) {
        let _ = self.work.send(work); // the thread is gone only when everything stops
    }

    /// The short way: the thread's writer, unless a job is under way. Never blocks.
    pub(super) fn pass<'a, T>(&self, writer: &'a Mutex<T>) -> Option<MutexGuard<'a, T>> {
        if self.pending.load(Ordering::Acquire) > 0 { None } else { writer.try_lock().ok() }
    }
}

impl<W> Clone for Queue<W> {
    fn clone(&self) -> Queue<W> {
        Queue { work: self.work.clone(), pending: Arc::clone(&self.pending) }
    }
}

impl<W> Queued<W> {
    /// So many jobs have ended.
    pub(super) fn done(&self, jobs: usize) {
        self.pending.fetch_sub(jobs, Ordering::Release);
    }
}

impl<W> Deref for Queued<W> {
    type Target = Receiver<W>;

    fn deref(&self) -> &Receiver<W> {
        &self.work
    }
}
