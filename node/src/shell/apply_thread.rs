//! *Apply* and *respond*: the two ways to the store's single writer.
//!
//! What needs only memory (plain PUTs, most writes), the engine's thread applies itself while nothing else is under way:
//! that is the short way, [`ApplyLane::try_apply`]. Everything else takes the long way and waits for the apply thread,
//! because it may read the disk. The order of entries is kept because the short way is taken only when the long one is
//! empty. What the jobs do, and which one runs next, is in [`apply_jobs`](balsa_engine::apply_jobs).

#[cfg(test)]
mod tests;

use super::arrival::{Live, Room};
use super::backups::WaitingBackups;
use super::gauges;
use super::queue::{Queue, Queued};
use super::signal::Signal;
use super::snapshot_streams::Streams;
use crate::metrics::{Metrics, SnapshotEvent};
use balsa_engine::apply_jobs::{ApplyJob, ApplyQueue, Outcome, Published, StoreWriter};
use balsa_engine::snapshot_frame::SnapshotFrame;
use balsa_engine::{Committed, Event, message};
use balsa_peer::PeerHub;
use balsa_raft::NodeId;
use balsa_store::{FlushJob, SnapshotSource};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

/// Called when a flush begins. What it returns is called once the flushed state is on disk.
pub type BeginFlush = dyn Fn() -> Flushed + Send + Sync;
/// See [`BeginFlush`].
pub type Flushed = Box<dyn FnOnce() + Send>;

/// What the thread is told.
pub(super) enum Work {
    /// Carry this out.
    Job(ApplyJob<Live>),
    /// The same, and release the room that it takes. The store keeps some of the bytes for longer, so they cannot hold it.
    Received(ApplyJob<Live>, Room),
    /// Begin a backup of what is applied.
    BeginBackup(oneshot::Sender<SnapshotSource>),
    /// End, after what was queued before, as far as that can run.
    Halt,
}

/// Both ways to the store's single writer. Clones share them.
#[derive(Clone)]
pub(super) struct ApplyLane {
    sender: Queue<Work>,
    writer: Arc<Mutex<Writer>>,
}

impl ApplyLane {
    /// A lane to `writer`, and the thread's end of it.
    pub(super) fn new(writer: Writer) -> (ApplyLane, Queued<Work>) {
        let (sender, queued) = Queue::new();
        (ApplyLane { sender, writer: Arc::new(Mutex::new(writer)) }, queued)
    }

    /// Only the long way.
    pub(super) fn sender(&self) -> &Queue<Work> {
        &self.sender
    }

    /// Queues a job for the thread.
    pub(super) fn send(&self, job: ApplyJob<Live>) {
        self.sender.send(Work::Job(job));
    }

    /// If nothing is under way, applies entries from the front as long as they need only memory, and returns what the
    /// engine has to carry out. Leaves the rest. Never blocks.
    pub(super) fn try_apply(
        &self,
        committed: &mut VecDeque<Committed<Live>>,
    ) -> Result<Option<Outcome<Live>>, String> {
        let Some(mut writer) = self.sender.pass(&self.writer) else { return Ok(None) };
        let started = Instant::now();
        let outcome = writer.store.apply_in_memory(committed).map_err(|error| error.to_string())?;
        Ok(outcome.map(|mut outcome| {
            writer.publish(started, &mut outcome);
            outcome
        }))
    }

    /// Runs the apply thread until it is told to halt.
    pub(super) fn run(&self, work: &Queued<Work>) -> Result<(), String> {
        let (mut queue, mut rooms) = (ApplyQueue::default(), Vec::new());
        loop {
            let Ok(first) = work.recv() else { return Ok(()) };
            let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
            let (mut halts, mut done) = (false, 0);
            for work in std::iter::once(first).chain(work.try_iter()) {
                match work {
                    Work::Job(job) => queue.push(job),
                    Work::Received(job, room) => {
                        queue.push(job);
                        rooms.push(room);
                    }
                    Work::BeginBackup(answer) => {
                        let Writer { backups, store, .. } = &mut *writer;
                        backups.add(store.store(), answer);
                        backups.begin_durable(store.store());
                        if backups.are_waiting() {
                            queue.push(ApplyJob::FlushAll);
                        } else {
                            done += 1;
                        }
                    }
                    Work::Halt => {
                        halts = true;
                        break;
                    }
                }
            }
            while let Some(job) = queue.next(writer.store.store()) {
                writer.carry_out(job)?;
                done += 1;
            }
            drop(writer);
            if queue.is_empty() {
                rooms.clear();
            }
            work.done(done);
            if halts {
                return Ok(()); // what was not applied is in the log
            }
        }
    }
}

/// The store's single writer, and whom it tells what.
pub(super) struct Writer {
    pub(super) store: StoreWriter,
    pub(super) flushes: Sender<(FlushJob, Flushed)>,
    pub(super) begin_flush: Arc<BeginFlush>,
    pub(super) events: UnboundedSender<Event<Live>>,
    pub(super) hub: Arc<PeerHub>,
    pub(super) streams: Streams,
    pub(super) metrics: Arc<Metrics>,
    /// Notified of each published state.
    pub(super) published: Arc<Signal>,
    pub(super) backups: WaitingBackups,
}

impl Writer {
    fn carry_out(&mut self, job: ApplyJob<Live>) -> Result<(), String> {
        let mut next = Some(job);
        while let Some(job) = next.take() {
            let (started, streams) = (Instant::now(), &self.streams);
            let ends_flush = matches!(job, ApplyJob::Flushed(_));
            let outcome = self.store.carry_out(job, |store, to| streams.begin(to, || store.begin_snapshot()));
            let mut outcome = outcome.map_err(|error| error.to_string())?;
            outcome.answers.drain(..).for_each(|(ticket, answer)| ticket.send(answer));
            let mut by_peer: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
            for (to, reply) in outcome.messages.drain(..) {
                by_peer.entry(to).or_default().push(message::encode(&reply));
            }
            for (to, frames) in by_peer {
                self.hub.send_requests(to, frames); // if lost, the peer's deadline or broken connection tells its client
            }
            self.publish(started, &mut outcome);
            if let Some(event) = outcome.event {
                let _ = self.events.send(event); // the engine is gone only when everything stops
            }
            if let Some((to, answer)) = outcome.receipt {
                self.hub.offer_bulk(to, SnapshotFrame::Answer(answer).encode());
                if let Some(reason) = outcome.refused {
                    tracing::warn!(peer = %to, reason, ?answer, "a snapshot was refused, or a part of it");
                }
            }
            self.metrics.snapshot_received_bytes.inc_by(outcome.taken_bytes as u64);
            // What the last flush did not hold needs another.
            let flushes_again = || (ends_flush && self.backups.are_waiting()).then_some(ApplyJob::FlushAll);
            next = outcome.next.or_else(flushes_again);
        }
        Ok(())
    }

    /// Tells who waits for a new state, and begins the flush that is due. The job began at `started`.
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
            None => {}
        }
        if let Some(job) = outcome.flush.take() {
            let _ = self.flushes.send((job, (self.begin_flush)())); // the thread is gone only when everything stops
        }
        self.backups.begin_durable(self.store.store());
        self.publish_stats();
    }

    fn publish_stats(&self) {
        let store = self.store.store();
        gauges::set_store(&self.metrics, &store.position(), &store.stats());
        gauges::set_digests(&self.metrics, self.store.stage().checkpoints());
        self.metrics.snapshots_in.set(i64::from(self.store.is_receiving()));
    }
}
