//! A worker thread's job queue, with a fast path that bypasses it.
//!
//! The engine thread may borrow the worker's writer and run a job itself, but only while no job is queued or
//! running. This keeps the jobs in order.

use parking_lot::{Mutex, MutexGuard};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

/// The sending end of a worker's queue. Clones share the queue.
pub(super) struct Queue<W> {
    work: Sender<W>,
    /// Number of jobs that are queued or running.
    pending: Arc<AtomicUsize>,
}

/// The receiving end of a worker's queue.
pub(super) struct QueueReceiver<W> {
    work: Receiver<W>,
    pending: Arc<AtomicUsize>,
}

impl<W> Queue<W> {
    /// Creates an empty queue, and returns both ends.
    pub(super) fn new() -> (Queue<W>, QueueReceiver<W>) {
        let (sender, receiver) = channel();
        let pending = Arc::new(AtomicUsize::new(0));
        (Queue { work: sender, pending: Arc::clone(&pending) }, QueueReceiver { work: receiver, pending })
    }

    /// Queues a job. The fast path that bypasses the queue stays closed until the worker reports the job as
    /// [done](QueueReceiver::done).
    pub(super) fn send(&self, job: W) {
        self.pending.fetch_add(1, Ordering::Relaxed);
        self.send_unordered(job);
    }

    /// Queues a message that does not count as a pending job, so jobs that bypass the queue (the fast path)
    /// may overtake it.
    pub(super) fn send_unordered(&self, work: W) {
        let _ = self.work.send(work); // sending to the worker thread fails only during shutdown
    }

    /// Locks the worker's `writer`, so that the caller can run a job itself (the fast path). Returns `None`
    /// if a job is pending or the lock is held. Never blocks.
    pub(super) fn try_bypass<'a, T>(&self, writer: &'a Mutex<T>) -> Option<MutexGuard<'a, T>> {
        if self.pending.load(Ordering::Acquire) > 0 { None } else { writer.try_lock() }
    }
}

impl<W> Clone for Queue<W> {
    fn clone(&self) -> Queue<W> {
        Queue { work: self.work.clone(), pending: Arc::clone(&self.pending) }
    }
}

impl<W> QueueReceiver<W> {
    /// Reports that `jobs` jobs have finished. The fast path that bypasses the queue reopens when no job is
    /// pending.
    pub(super) fn done(&self, jobs: usize) {
        self.pending.fetch_sub(jobs, Ordering::Release);
    }
}

impl<W> Deref for QueueReceiver<W> {
    type Target = Receiver<W>;

    fn deref(&self) -> &Receiver<W> {
        &self.work
    }
}
