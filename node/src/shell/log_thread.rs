//! *Persist*: the log's single writer and the two ways to it.
//!
//! The long way is a thread, because a sync may take any amount of time: it takes all waiting jobs, writes them as one,
//! syncs once, and tells the engine. The short way is for a follower with nothing else to do: it persists a small job in the
//! engine's own turn ([`LogLane::try_persist`]), which saves a lone write two wake-ups. While the disk is slow, all jobs
//! take the long way, and a leader's always do: its silence would cost an election (hazard 45).
//!
//! The thread is woken only after the messages to the peers have been written: on a machine with few processors, it would
//! take one from the engine before they are, and from followers on the same machine.

#[cfg(test)]
mod tests;

use super::arrival::Live;
use super::gauges::gauge;
use super::queue::{Queue, Queued};
use super::{Fatal, spawn};
use crate::metrics::Metrics;
use balsa_engine::log_stage::{LogStage, Progress};
use balsa_engine::{Event, LogJob};
use balsa_log::NextSegment;
use balsa_raft::ready::PersistToken;
use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// How often a write that did not fit on a full disk is tried again.
const FULL_RETRY: Duration = Duration::from_millis(100);
/// After this long without work, the end of the log is marked, so that later damage to it is never mistaken for a torn
/// write.
const IDLE: Duration = Duration::from_millis(50);
/// A job is small, and may take the short way, if its entries have at most this many bytes.
const SMALL_BYTES: usize = 16 << 10;
/// If the log's segments have less room than this, a job takes the long way, where the next segment is made.
const ROOM_BYTES: u64 = 512 << 10;
/// If a sync takes longer, the disk is slow.
const SLOW: Duration = Duration::from_millis(10);
/// After a slow sync, the short way stays closed for this many times as long: slow syncs take no more than a hundredth of a
/// follower's time.
const AWAY_FACTOR: u32 = 100;

/// Work for the thread.
pub(super) enum Work {
    /// For the log.
    Job(LogJob),
    /// Nothing has taken the short way for a while: mark the end of the log.
    Settle,
}

/// Both ways to the log's writer.
pub(super) struct LogLane {
    work: Queue<Work>,
    /// Wakes the thread. One wake-up is for everything in the queue.
    wake_up: SyncSender<()>,
    /// There is work that the thread was not woken for.
    needs_wake: bool,
    writer: Arc<Mutex<Writer>>,
    /// When the short way was last taken, unless the thread has been told.
    unsettled: Option<Instant>,
}

impl LogLane {
    /// A lane to `writer`, and the thread's end of it.
    pub(super) fn new(writer: Writer) -> (LogLane, LogThread) {
        let (work, queued) = Queue::new();
        let (wake_up, woken) = std::sync::mpsc::sync_channel(1);
        let writer = Arc::new(Mutex::new(writer));
        let thread = LogThread { work: queued, woken, writer: writer.clone() };
        (LogLane { work, wake_up, needs_wake: false, writer, unsettled: None }, thread)
    }

    /// Queues a job for the thread, which must then be woken.
    pub(super) fn send(&mut self, job: LogJob) {
        self.unsettled = None; // the thread marks the end by itself
        self.work.send(Work::Job(job));
        self.needs_wake = true;
    }

    /// Wakes the thread if there is new work for it.
    pub(super) fn wake(&mut self) {
        if std::mem::take(&mut self.needs_wake) {
            let _ = self.wake_up.try_send(()); // if a wake-up is pending, the thread will see this work, too
        }
    }

    /// Like [`wake`](Self::wake), but after the tasks that are ready now, such as those that write messages to peers.
    pub(super) fn wake_after_messages(&mut self) {
        if std::mem::take(&mut self.needs_wake) {
            let wake_up = self.wake_up.clone();
            tokio::spawn(async move { wake_up.try_send(()) });
        }
    }

    /// Persists a job here and returns its token, if that will not take long; otherwise passes it to the thread, which
    /// reports when it is done. Blocks for one sync, on a disk that has been quick lately.
    pub(super) fn try_persist(&mut self, job: LogJob) -> Result<Option<PersistToken>, String> {
        let mut jobs = VecDeque::from([job]);
        let token = match self.quick_writer(&jobs[0]) {
            Some(mut writer) => writer.run(&mut jobs)?.durable,
            None => None,
        };
        match jobs.pop_front() {
            Some(job) => self.send(job), // also if the disk is full: the thread tries again
            None => self.unsettled = Some(Instant::now()),
        }
        Ok(token)
    }

    /// The writer, if nothing is under way and it will finish the job soon.
    fn quick_writer(&self, job: &LogJob) -> Option<MutexGuard<'_, Writer>> {
        let small = matches!(job, LogJob::Persist { reset: None, .. }) && job.bytes() <= SMALL_BYTES;
        if !small {
            return None;
        }
        let writer = self.work.pass(&self.writer)?;
        let quick = writer.is_quick(Instant::now()) && writer.stage.ready_bytes() >= ROOM_BYTES;
        quick.then_some(writer)
    }

    /// Must be called now and then: lets the thread mark the end of the log once nothing has come for a while.
    pub(super) fn tick(&mut self) {
        if self.unsettled.take_if(|last| last.elapsed() >= IDLE).is_some() {
            self.work.send_passable(Work::Settle);
            self.needs_wake = true;
        }
    }
}

/// The log's single writer.
pub(super) struct Writer {
    stage: LogStage,
    metrics: Arc<Metrics>,
    slow_until: Option<Instant>,
}

impl Writer {
    /// A writer of a log on a disk that has not been slow yet.
    pub(super) fn new(stage: LogStage, metrics: Arc<Metrics>) -> Writer {
        Writer { stage, metrics, slow_until: None }
    }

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

    /// A write and its sync, which ended at `now`, took this long.
    fn note(&mut self, now: Instant, took: Duration) {
        if took > SLOW {
            self.slow_until = self.slow_until.max(Some(now + took * AWAY_FACTOR));
        }
    }

    fn is_quick(&self, now: Instant) -> bool {
        self.slow_until.is_none_or(|until| now >= until)
    }

    fn idle(&mut self) -> Result<(), String> {
        self.stage.idle().map_err(|error| format!("the log failed: {error}"))?;
        self.metrics.log_bytes.set(gauge(self.stage.size_bytes()));
        Ok(())
    }

    /// The log's next segment, if it has to be made.
    fn next_segment(&mut self) -> Result<Option<NextSegment>, String> {
        self.stage.next_segment().map_err(|error| format!("the log failed: {error}"))
    }
}

/// The thread's end of a lane.
pub(super) struct LogThread {
    work: Queued<Work>,
    woken: Receiver<()>,
    writer: Arc<Mutex<Writer>>,
}

impl LogThread {
    /// Persists jobs until no more can come. The log's segments are made by threads of their own.
    pub(super) fn run(self, events: &UnboundedSender<Event<Live>>, fatal: &Fatal) -> Result<(), String> {
        let mut maker = None;
        let mut make = |next: Option<NextSegment>| {
            if let Some(next) = next {
                // If the system refuses to start a thread, the write that needs the segment makes it.
                maker = spawn("balsa-segment", fatal.clone(), move || next.make()).ok();
            }
        };
        if let Err(reason) = self.persist(events, &mut make) {
            fatal.report(reason); // before the wait: the thread that makes a segment may hang on the same disk
        }
        maker.map_or(Ok(()), |maker| {
            maker.join().map_err(|_| "the thread that makes a log segment panicked".to_owned())
        })
    }

    /// The next piece of work, or an error if none came within this time, or none will ever come.
    fn next(&self, wait: Option<Duration>) -> Result<Work, RecvTimeoutError> {
        loop {
            if let Ok(work) = self.work.try_recv() {
                return Ok(work);
            }
            let woken = match wait {
                Some(wait) => self.woken.recv_timeout(wait),
                None => self.woken.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match woken {
                Ok(()) => {}
                Err(RecvTimeoutError::Timeout) => return Err(RecvTimeoutError::Timeout),
                // The lane is gone. What it queued just before is still to be done.
                Err(end) => return self.work.try_recv().map_err(|_| end),
            }
        }
    }

    fn persist(
        self,
        events: &UnboundedSender<Event<Live>>,
        make: &mut impl FnMut(Option<NextSegment>),
    ) -> Result<(), String> {
        let mut queue = VecDeque::new();
        let mut idle = false;
        let mut full = false;
        loop {
            let next = match (full, idle) {
                (true, _) => self.next(Some(FULL_RETRY)),
                (false, true) => self.next(None),
                (false, false) => self.next(Some(IDLE)),
            };
            let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
            match next {
                Ok(Work::Job(job)) => queue.push_back(job),
                Err(RecvTimeoutError::Timeout) | Ok(Work::Settle) if full => {}
                Err(RecvTimeoutError::Timeout) | Ok(Work::Settle) => {
                    writer.idle()?;
                    make(writer.next_segment()?);
                    idle = true;
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) if full => return Ok(()), // what still waits was never acknowledged
                Err(RecvTimeoutError::Disconnected) => return writer.idle(),
            }
            idle = false;
            queue.extend(self.work.try_iter().filter_map(|work| match work {
                Work::Job(job) => Some(job),
                Work::Settle => None, // it will be idle soon enough
            }));
            let before = queue.len();
            let progress = writer.run(&mut queue)?;
            if !progress.full {
                make(writer.next_segment()?);
            }
            drop(writer);
            self.work.done(before - queue.len());
            if let Some(token) = progress.durable {
                let _ = events.send(Event::Persisted(token)); // the engine is gone only when everything stops
            }
            if progress.full != full {
                full = progress.full;
                if full {
                    tracing::error!(
                        "the disk is full: this node acknowledges nothing more until there is room again, with `disk_headroom_bytes` to spare"
                    );
                } else {
                    tracing::info!("there is room on the disk again");
                }
            }
        }
    }
}
