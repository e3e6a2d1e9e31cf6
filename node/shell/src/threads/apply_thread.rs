//! Applies committed entries to the store, and sends the replies.
//!
//! The store has a single writer, which is reached in two ways. On the fast path ([`ApplyLane::try_apply`]),
//! the engine thread applies entries that need only memory, such as puts without a request ID. All other work
//! may read the disk, so it is queued for the apply thread. Entries stay in order because the fast path is
//! used only while that thread has no pending jobs. [`apply_jobs`](balsa_engine::stages::apply_jobs) defines the jobs
//! and their scheduling.

#[cfg(test)]
mod tests;

use super::arrival::{BufferPermit, Live};
use super::backups::WaitingBackups;
use super::gauges;
use super::peer_send::send_all;
use super::queue::{Queue, QueueReceiver};
use super::signal::Signal;
use super::snapshot_streams::Streams;
use crate::metrics::{Metrics, SnapshotEvent};
use balsa_engine::message::PeerMessage;
use balsa_engine::snapshot_frame::SnapshotFrame;
use balsa_engine::stages::apply_jobs::{ApplyJob, ApplyQueue, Outcome, Published, StoreWriter};
use balsa_engine::{Committed, Event};
use balsa_peer::PeerHub;
use balsa_raft::NodeId;
use balsa_store::{FlushJob, SnapshotSource};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

/// Flushes that follow each other within this time keep their memory, instead of returning it to the kernel.
const BURST_INTERVAL: Duration = Duration::from_secs(1);

/// A callback that runs when a store flush starts. It returns the callback to run once that flush is durable.
pub type BeginFlush = dyn Fn() -> Flushed + Send + Sync;
/// A callback that runs once a store flush is durable.
pub type Flushed = Box<dyn FnOnce() + Send>;

/// A message to the apply thread.
pub(super) enum Work {
    /// Run a job on the store.
    Job(ApplyJob<Live>),
    /// Run a job that stores a snapshot chunk, then release the chunk's buffer permit. The permit is separate
    /// from the chunk's bytes, because the store keeps some of the bytes for longer.
    Received(ApplyJob<Live>, BufferPermit),
    /// Start a backup of the state applied so far.
    BeginBackup(oneshot::Sender<SnapshotSource>),
    /// Run all previously queued jobs that are not blocked, then exit the apply thread.
    Halt,
}

/// Access to the store's single writer, either directly (the fast path) or through the apply thread. Clones
/// share the writer.
#[derive(Clone)]
pub(super) struct ApplyLane {
    sender: Queue<Work>,
    writer: Arc<Mutex<Writer>>,
}

impl ApplyLane {
    /// Creates an [`ApplyLane`] for the store's `writer`, and the queue receiver for the apply thread.
    pub(super) fn new(writer: Writer) -> (ApplyLane, QueueReceiver<Work>) {
        let (sender, queued) = Queue::new();
        (ApplyLane { sender, writer: Arc::new(Mutex::new(writer)) }, queued)
    }

    /// Returns the apply thread's queue.
    pub(super) fn sender(&self) -> &Queue<Work> {
        &self.sender
    }

    /// Queues a job for the apply thread.
    pub(super) fn send(&self, job: ApplyJob<Live>) {
        self.sender.send(Work::Job(job));
    }

    /// Applies entries on the calling thread, if the apply thread is idle. Takes entries from the front of
    /// `committed` until one needs the disk, and returns their replies and events. Never blocks.
    pub(super) fn try_apply(
        &self,
        committed: &mut VecDeque<Committed<Live>>,
    ) -> Result<Option<Outcome<Live>>, String> {
        let Some(mut writer) = self.sender.try_bypass(&self.writer) else { return Ok(None) };

        let started = Instant::now();
        let mut outcome = writer.store.apply_in_memory(committed).map_err(|error| error.to_string())?;
        if let Some(outcome) = &mut outcome {
            writer.publish(started, outcome);
        }
        Ok(outcome)
    }

    /// Runs the apply thread's loop until it receives [`Work::Halt`].
    pub(super) fn run(&self, work: &QueueReceiver<Work>) -> Result<(), String> {
        let mut queue = ApplyQueue::default();
        let mut permits = Vec::new();

        loop {
            let Ok(first) = work.recv() else { return Ok(()) };
            let mut writer = self.writer.lock();

            // Move all waiting work to the job queue first, which lets urgent jobs overtake the others.
            let mut is_halting = false;
            let mut done = 0;
            for work in std::iter::once(first).chain(work.try_iter()) {
                match work {
                    Work::Job(job) => queue.push(job),
                    Work::Received(job, permit) => {
                        queue.push(job);
                        permits.push(permit);
                    }
                    Work::BeginBackup(response) => {
                        // The request counts as one job: it is either done at once, or continues as a flush.
                        let Writer { backups, store, .. } = &mut *writer;
                        backups.add(store.store(), response);
                        backups.begin_durable(store.store());
                        if backups.are_waiting() {
                            queue.push(ApplyJob::FlushAll);
                        } else {
                            done += 1;
                        }
                    }
                    Work::Halt => {
                        is_halting = true;
                        break;
                    }
                }
            }

            // Jobs that must wait for a flush stay queued, and keep the fast path closed.
            while let Some(job) = queue.next(writer.store.store()) {
                match writer.run_and_report(job)? {
                    Some(unfinished) => queue.resume(unfinished),
                    None => done += 1,
                }
            }
            drop(writer);

            // Any queued job could be a snapshot chunk, whose permit must be held until it is stored.
            if queue.is_empty() {
                permits.clear();
            }
            work.done(done);

            // Exiting is safe, because the entries that were not applied are still in the log.
            if is_halting {
                return Ok(());
            }
        }
    }
}

/// The store's single writer, with the channels on which it reports its results.
pub(super) struct Writer {
    pub(super) store: StoreWriter,
    pub(super) flushes: Sender<(FlushJob, Flushed)>,
    pub(super) begin_flush: Arc<BeginFlush>,
    pub(super) events: UnboundedSender<Event<Live>>,
    pub(super) hub: Arc<PeerHub>,
    pub(super) streams: Streams,
    pub(super) metrics: Arc<Metrics>,
    /// Signaled each time the store publishes a new state.
    pub(super) published: Arc<Signal>,
    pub(super) backups: WaitingBackups,
    /// The time at which the last flushed overlay was freed.
    pub(super) last_freed: Option<Instant>,
}

impl Writer {
    /// Runs a job and the jobs that follow from it, and reports their outcomes. Returns the part that has to
    /// go back to the queue.
    fn run_and_report(&mut self, job: ApplyJob<Live>) -> Result<Option<ApplyJob<Live>>, String> {
        let mut unfinished = None;
        let mut next = Some(job);
        while let Some(job) = next.take() {
            let started = Instant::now();
            let ends_flush = matches!(job, ApplyJob::Flushed(_));
            let releases_memory = matches!(job, ApplyJob::ReleaseMemory);

            let streams = &self.streams;
            let outcome = self.store.run_job(job, |store, to| streams.begin(to, || store.begin_snapshot()));
            let mut outcome = outcome.map_err(|error| error.to_string())?;
            if releases_memory {
                mimalloc::collect(true);
            }

            self.respond(&mut outcome);
            self.publish(started, &mut outcome);
            if let Some(event) = outcome.event {
                // Sending to the engine fails only during shutdown.
                let _ = self.events.send(event);
            }

            // Respond to the peer that is sending a snapshot.
            if let Some((to, response)) = outcome.receipt {
                self.hub.offer_bulk(to, SnapshotFrame::Response(response).encode());
                if let Some(reason) = outcome.rejected {
                    tracing::warn!(peer = %to, reason, answer = ?response, "rejected a snapshot or one of its chunks");
                }
            }
            self.metrics.snapshot_received_bytes.inc_by(outcome.taken_bytes as u64);

            // A backup that is still waiting needs entries that the finished flush did not include, so flush
            // again.
            let flushes_again = ends_flush && self.backups.are_waiting();
            next = if flushes_again { Some(ApplyJob::FlushAll) } else { outcome.next };
            unfinished = outcome.unfinished;
        }
        Ok(unfinished)
    }

    /// Sends the responses in `outcome` to this node's clients, and to the peers that forwarded writes.
    fn respond(&self, outcome: &mut Outcome<Live>) {
        for (ticket, response) in outcome.responses.drain(..) {
            ticket.send(response);
        }

        // If the reply to a forwarded request is lost, the forwarding peer fails the request when it times
        // out or the connection breaks.
        let mut by_peer: BTreeMap<NodeId, Vec<PeerMessage>> = BTreeMap::new();
        for (to, reply) in outcome.messages.drain(..) {
            by_peer.entry(to).or_default().push(reply);
        }
        send_all(&self.hub, by_peer);
    }

    /// Wakes the tasks that wait for the store if `outcome` published a new state, starts a flush if one is
    /// due, and updates the metrics. `started` is when the job began.
    fn publish(&mut self, started: Instant, outcome: &mut Outcome<Live>) {
        match outcome.published.take() {
            Some(Published::Entries(moved_places)) => {
                self.published.published(&moved_places);
                self.metrics.apply_seconds.observe(started.elapsed().as_secs_f64());
            }
            Some(Published::Snapshot) => {
                self.published.replaced();
                self.metrics.snapshot(SnapshotEvent::Received);
                tracing::info!(index = self.store.store().applied_index(), "a snapshot was installed");
            }
            Some(Published::Resumed) => self.published.replaced(),
            None => {}
        }
        if let Some(Event::StoreDamaged { .. }) = outcome.event {
            // Wake watchers and lock waiters, so that they move to another node.
            self.published.replaced();
        }

        if let Some(job) = outcome.flush.take() {
            // Sending to the flush thread fails only during shutdown.
            let _ = self.flushes.send((job, (self.begin_flush)()));
        }
        if let Some(overlay) = self.store.take_retired() {
            self.free(overlay);
        }

        self.backups.begin_durable(self.store.store());
        self.publish_stats();
    }

    /// Drops a flushed overlay on another thread, because that takes milliseconds.
    fn free(&mut self, overlay: impl Send + 'static) {
        // In a burst of large values, the next overlay needs the same pages at once.
        let now = Instant::now();
        let is_burst = is_burst(self.last_freed, now);
        self.last_freed = Some(now);

        // If no thread can be started, the overlay is dropped here.
        let _ = std::thread::Builder::new().name("balsa-free".into()).spawn(move || {
            balsa_sys::lower_thread_priority();
            drop(overlay);
            if !is_burst {
                mimalloc::collect(true);
            }
        });
    }

    fn publish_stats(&self) {
        let store = self.store.store();
        gauges::set_store(&self.metrics, &store.position(), &store.stats());
        gauges::set_digests(&self.metrics, self.store.stage().digests());

        // The gauge still has the previous state, so a change to undamaged is a completed repair.
        let is_damaged = store.damage().is_some() && !store.is_discarded();
        if !is_damaged && self.metrics.store_damaged.get() != 0 {
            self.metrics.store_repairs.inc();
        }
        self.metrics.store_damaged.set(i64::from(is_damaged));
        self.metrics.snapshots_in.set(i64::from(self.store.is_receiving()));
    }
}

/// Returns whether an overlay that is freed at `now` belongs to a burst of flushes, given when the previous
/// one was freed.
fn is_burst(last_freed: Option<Instant>, now: Instant) -> bool {
    last_freed.is_some_and(|at| now.duration_since(at) < BURST_INTERVAL)
}
