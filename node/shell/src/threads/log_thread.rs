//! Persists Raft log entries and hard state.
//!
//! The log has a single writer, which is reached in two ways. Normally jobs are queued for the log thread,
//! because an fsync can take arbitrarily long. The thread writes all queued jobs with one fsync (group
//! commit) and notifies the engine.
//!
//! On the fast path ([`LogLane::try_persist`]), an otherwise idle follower persists a small job directly on
//! the engine thread, which saves two thread wake-ups. The fast path is disabled while the disk is slow. A
//! leader never uses it, because a stalled fsync would delay its heartbeats and trigger an election.
//!
//! The log thread is woken only after the messages to peers have been written. On a machine with few CPUs, it
//! could otherwise preempt the engine before they are sent, or preempt followers on the same machine.

#[cfg(test)]
mod tests;

use super::arrival::Live;
use super::gauges::gauge;
use super::queue::{Queue, QueueReceiver};
use super::{Fatal, spawn};
use crate::metrics::Metrics;
use balsa_engine::stages::log_stage::{LogStage, Progress};
use balsa_engine::{Event, LogJob};
use balsa_log::NextSegment;
use balsa_raft::ready::PersistToken;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// Interval between retries of a log write while the disk is full.
const FULL_RETRY: Duration = Duration::from_millis(100);
/// Idle time after which the end of the log is marked, so that later corruption of the last write is not
/// mistaken for a torn write.
const IDLE: Duration = Duration::from_millis(50);
/// Maximum size of the entries that may be persisted directly on the engine thread (the fast path), in bytes.
const SMALL_BYTES: usize = 16 << 10;
/// Minimum preallocated space in the log segment for writing on the engine thread (the fast path), in bytes.
/// With less space, jobs go to the log thread, which prepares the next segment.
const SEGMENT_SPACE_MIN_BYTES: u64 = 512 << 10;
/// An fsync that takes longer than this marks the disk as slow.
const SLOW: Duration = Duration::from_millis(10);
/// After a slow fsync, log writes on the engine thread (the fast path) are disabled for this multiple of the
/// fsync's duration. Slow fsyncs therefore block a follower's engine for at most 1% of the time.
const BACKOFF_FACTOR: u32 = 100;

/// A message to the log thread.
pub(super) enum Work {
    /// Run a job on the log.
    Job(LogJob),
    /// Mark the end of the log, because the engine thread wrote to the log directly (the fast path) and has
    /// been idle since.
    Settle,
}

/// Access to the log's single writer, either directly (the fast path) or through the log thread.
pub(super) struct LogLane {
    work: Queue<Work>,
    /// Wakes the log thread. One wake-up covers everything in the queue.
    wake_up: SyncSender<()>,
    /// Whether work was queued since the log thread was last woken.
    needs_wake: bool,
    writer: Arc<Mutex<Writer>>,
    /// Time of the last log write on the engine thread (the fast path), if the log thread has not yet been
    /// told to mark the end of the log.
    unsettled: Option<Instant>,
}

impl LogLane {
    /// Creates a [`LogLane`] for the log's `writer`, and the [`LogThread`] that serves it.
    pub(super) fn new(writer: Writer) -> (LogLane, LogThread) {
        let (work, queued) = Queue::new();
        let (wake_up, woken) = std::sync::mpsc::sync_channel(1);
        let writer = Arc::new(Mutex::new(writer));
        let thread = LogThread { work: queued, woken, writer: writer.clone() };
        (LogLane { work, wake_up, needs_wake: false, writer, unsettled: None }, thread)
    }

    /// Queues a job for the log thread. The caller must wake the thread afterwards.
    pub(super) fn send(&mut self, job: LogJob) {
        self.unsettled = None; // the log thread marks the end of the log when it becomes idle
        self.work.send(Work::Job(job));
        self.needs_wake = true;
    }

    /// Wakes the log thread if there is new work for it.
    pub(super) fn wake(&mut self) {
        if std::mem::take(&mut self.needs_wake) {
            let _ = self.wake_up.try_send(()); // a pending wake-up of the log thread also covers the new work
        }
    }

    /// Wakes the log thread after the tasks that are currently ready have run, such as those that write
    /// messages to peers.
    pub(super) fn wake_after_messages(&mut self) {
        if std::mem::take(&mut self.needs_wake) {
            let wake_up = self.wake_up.clone();
            tokio::spawn(async move { wake_up.try_send(()) });
        }
    }

    /// Persists a log job on the calling thread (the fast path) if possible, which blocks for one fsync, and
    /// returns the job's completion token. Otherwise queues the job for the log thread, which reports its
    /// completion, and returns `None`.
    pub(super) fn try_persist(&mut self, job: LogJob) -> Result<Option<PersistToken>, String> {
        let mut jobs = VecDeque::from([job]);
        let token = match self.fast_path_writer(&jobs[0]) {
            Some(mut writer) => writer.run(&mut jobs)?.durable,
            None => None,
        };

        // The job is still there if the fast path was closed or the disk is full. The log thread takes it
        // over.
        match jobs.pop_front() {
            Some(job) => self.send(job),
            None => self.unsettled = Some(Instant::now()),
        }
        Ok(token)
    }

    /// Locks the log's writer for a direct write (the fast path) if the job is small, the log thread is idle,
    /// the disk has been fast, and enough segment space is preallocated.
    fn fast_path_writer(&self, job: &LogJob) -> Option<MutexGuard<'_, Writer>> {
        let is_small = matches!(job, LogJob::Persist { reset: None, .. }) && job.bytes() <= SMALL_BYTES;
        if !is_small {
            return None;
        }

        let writer = self.work.try_bypass(&self.writer)?;
        let will_be_quick =
            writer.is_quick(Instant::now()) && writer.stage.ready_bytes() >= SEGMENT_SPACE_MIN_BYTES;
        will_be_quick.then_some(writer)
    }

    /// Tells the log thread to mark the end of the log once direct writes (the fast path) have paused for a
    /// while. Call this on every tick.
    pub(super) fn tick(&mut self) {
        if self.unsettled.take_if(|last| last.elapsed() >= IDLE).is_some() {
            self.work.send_unordered(Work::Settle);
            self.needs_wake = true;
        }
    }
}

/// The log's single writer.
pub(super) struct Writer {
    stage: LogStage,
    metrics: Arc<Metrics>,
    /// The time until which the fast path is disabled, because of a slow fsync.
    slow_until: Option<Instant>,
}

impl Writer {
    /// Creates the log's writer, which assumes that the disk is fast until it observes a slow fsync.
    pub(super) fn new(stage: LogStage, metrics: Arc<Metrics>) -> Writer {
        Writer { stage, metrics, slow_until: None }
    }

    /// Runs and removes the queued `jobs`. Those that do not fit on the disk stay in the queue.
    fn run(&mut self, jobs: &mut VecDeque<LogJob>) -> Result<Progress, String> {
        let entries = jobs.iter().map(LogJob::entries).sum::<usize>();
        let started = Instant::now();
        let progress = self.stage.run(jobs).map_err(|error| format!("the log failed: {error}"))?;

        if progress.durable.is_some() {
            let took = started.elapsed();
            self.note(started + took, took);
            self.metrics.fsync_seconds.observe(took.as_secs_f64());
            self.metrics.append_batch_entries.observe(entries as f64);
            self.metrics.log_bytes.set(gauge(self.stage.size_bytes()));
        }
        Ok(progress)
    }

    /// Records the duration of a write and fsync that ended at `now`. A slow fsync disables log writes on the
    /// engine thread (the fast path) for a while.
    fn note(&mut self, now: Instant, took: Duration) {
        if took > SLOW {
            self.slow_until = self.slow_until.max(Some(now + took * BACKOFF_FACTOR));
        }
    }

    fn is_quick(&self, now: Instant) -> bool {
        self.slow_until.is_none_or(|until| now >= until)
    }

    /// Marks the end of the log, because no job has arrived for a while.
    fn idle(&mut self) -> Result<(), String> {
        self.stage.idle().map_err(|error| format!("the log failed: {error}"))?;
        self.metrics.log_bytes.set(gauge(self.stage.size_bytes()));
        Ok(())
    }

    /// Returns the job that creates the log's next segment file, if one is needed.
    fn next_segment(&mut self) -> Result<Option<NextSegment>, String> {
        self.stage.next_segment().map_err(|error| format!("the log failed: {error}"))
    }
}

/// The state of the log thread: the receiving end of a [`LogLane`].
pub(super) struct LogThread {
    work: QueueReceiver<Work>,
    woken: Receiver<()>,
    writer: Arc<Mutex<Writer>>,
}

impl LogThread {
    /// Persists log jobs until the [`LogLane`] is dropped. New segment files are created on helper threads.
    pub(super) fn run(self, events: &UnboundedSender<Event<Live>>, fatal: &Fatal) -> Result<(), String> {
        let mut segment_thread = None;
        let mut make_segment = |next: Option<NextSegment>| {
            if let Some(next) = next {
                // If the helper thread cannot be spawned, the write that needs the next log segment creates
                // the segment itself.
                segment_thread = spawn("balsa-segment", fatal.clone(), move || next.make()).ok();
            }
        };

        if let Err(reason) = self.persist(events, &mut make_segment) {
            // Report the error before joining the thread that creates the next segment, which may hang on the
            // failed disk too.
            fatal.report(reason);
        }

        // The segment must be finished before the log can be opened again.
        let Some(segment_thread) = segment_thread else { return Ok(()) };
        segment_thread.join().map_err(|_| "the thread that makes a log segment panicked".to_owned())
    }

    /// Waits for the log thread's next message. Fails if `wait` elapses or the [`LogLane`] was dropped.
    fn next(&self, wait: Option<Duration>) -> Result<Work, RecvTimeoutError> {
        loop {
            if let Ok(work) = self.work.try_recv() {
                return Ok(work);
            }

            // Sleep on a separate channel, so that the engine chooses when queued work wakes this thread.
            let woken = match wait {
                Some(wait) => self.woken.recv_timeout(wait),
                None => self.woken.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match woken {
                Ok(()) => {}
                Err(RecvTimeoutError::Timeout) => return Err(RecvTimeoutError::Timeout),
                // The sending `LogLane` was dropped, but it may have queued work just before.
                Err(end) => return self.work.try_recv().map_err(|_| end),
            }
        }
    }

    /// Runs the log thread's loop. `make_segment` starts creating the next segment file, if one is needed.
    fn persist(
        self,
        events: &UnboundedSender<Event<Live>>,
        make_segment: &mut impl FnMut(Option<NextSegment>),
    ) -> Result<(), String> {
        let mut queue = VecDeque::new();
        let mut is_idle = false;
        let mut is_full = false;

        loop {
            // Wake up without new work only to retry on a full disk, or to mark the end of the log.
            let wait = if is_full {
                Some(FULL_RETRY)
            } else if is_idle {
                None
            } else {
                Some(IDLE)
            };
            let next = self.next(wait);

            let mut writer = self.writer.lock();
            match next {
                Ok(Work::Job(job)) => queue.push_back(job),
                // Retry the jobs that wait for disk space.
                Err(RecvTimeoutError::Timeout) | Ok(Work::Settle) if is_full => {}
                Err(RecvTimeoutError::Timeout) | Ok(Work::Settle) => {
                    writer.idle()?;
                    make_segment(writer.next_segment()?);
                    is_idle = true;
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => {
                    // The jobs that still wait for disk space were never acknowledged, so they can be
                    // dropped.
                    return if is_full { Ok(()) } else { writer.idle() };
                }
            }
            is_idle = false;

            // Group commit: all jobs that are queued by now share one fsync. A `Settle` can be ignored,
            // because this thread marks the end of the log anyway once it is idle.
            for work in self.work.try_iter() {
                if let Work::Job(job) = work {
                    queue.push_back(job);
                }
            }
            let queued = queue.len();
            let progress = writer.run(&mut queue)?;
            if !progress.full {
                make_segment(writer.next_segment()?);
            }

            // Sending to the engine fails only during shutdown.
            for read in writer.stage.take_archive_reads() {
                let _ = events.send(Event::ArchiveRead(read));
            }

            // Reopen the fast path before the engine learns of the write, so that its next job can use it.
            drop(writer);
            self.work.done(queued - queue.len());
            if let Some(token) = progress.durable {
                let _ = events.send(Event::Persisted(token));
            }

            if progress.full != is_full {
                is_full = progress.full;
                log_space_change(is_full);
            }
        }
    }
}

/// Logs that the disk has become full, or has free space again.
fn log_space_change(is_full: bool) {
    if is_full {
        tracing::error!(
            "the disk is full: this node acknowledges no writes until more than `disk_headroom_bytes` is free"
        );
    } else {
        tracing::info!("the disk has free space again");
    }
}
