//! Jobs for the store's single writer: their scheduling order, their execution and their results.
//!
//! The driver only decides when a job runs, and delivers its results: with threads in production, and with
//! scheduled events in the simulator. The ordering between applying entries, flushes and snapshots is
//! therefore implemented once, and the simulator tests it.

use super::apply_stage::{Applied, ApplyStage, InstallError};
use super::snapshot_receive::{ChunkOutcome, IncomingSnapshot, SpaceBackoff};
use crate::event::{Committed, Event, Replay, Tickets};
use crate::message::PeerMessage;
use crate::request::WriteError;
use crate::snapshot_frame::{Offer, Response};
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId};
use balsa_store::command::{self, Reply};
use balsa_store::{ApplyError, FlushJob, StagedSnapshot, Store, StoreError};
use bytes::Bytes;
use std::collections::VecDeque;

/// The name by which `log_filter` selects this module's lines.
const LOG_TARGET: &str = "balsa_engine::apply_jobs";

/// The interval between garbage collection sweeps of the store, in ms. Sweeps matter under light load; under
/// heavy load, regular flushes collect the garbage.
pub const SWEEP_INTERVAL_MS: u64 = 5_000;
/// The interval at which the store renews its read view, so that data files replaced by compaction can be
/// deleted, in ms.
pub const RENEWAL_INTERVAL_MS: u64 = 500;

/// A job for the store's single writer.
pub enum ApplyJob<T: Tickets> {
    /// Apply these committed entries, and respond to their callers.
    Apply(VecDeque<Committed<T>>),
    /// Inspect an encoded command that the leader is about to propose.
    Inspect(Bytes),
    /// Record that a flush has made the store durable up to this index.
    Flushed(u64),
    /// Start a flush of the store that deletes unreachable data (garbage collection), if there is any such
    /// data. Also report the hints for the leader, which a flush may have changed.
    Sweep,
    /// Renew the store's read view, so that data files replaced by compaction can be deleted, and report its
    /// digests.
    RenewView,
    /// Flush all applied state for a backup or a repair, unless a flush is already running.
    FlushAll,
    /// Free the memtable of the last flush.
    ReleaseMemory,
    /// Try to repair a damaged store from this node's own files, unless a snapshot is arriving.
    Recheck(Replay),
    /// Delete the store's rows to make room for a snapshot, unless one beyond this index is already installed.
    Discard(Index),
    /// Open a snapshot for a peer, unless one is already being sent to it.
    BeginSnapshot {
        /// The peer that needs the snapshot.
        to: NodeId,
    },
    /// Start or resume receiving a snapshot. A new transfer replaces any incoming transfer that is in
    /// progress.
    ReceiveSnapshot {
        /// The snapshot's sender.
        from: NodeId,
        /// The ID of the snapshot transfer, and the snapshot's metadata.
        offer: Offer,
    },
    /// Add a chunk to the snapshot that is being received.
    SnapshotChunk {
        /// The snapshot's sender.
        from: NodeId,
        /// The ID of the snapshot transfer.
        id: u64,
        /// The snapshot chunk's sequence number, starting at 0.
        sequence: u32,
        /// The snapshot chunk's contents.
        data: Bytes,
    },
    /// Install a snapshot that has been received completely.
    Install {
        /// The snapshot's sender.
        from: NodeId,
        /// The ID of the snapshot transfer.
        id: u64,
        /// The received snapshot data, staged on disk.
        staged: StagedSnapshot,
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
    },
}

/// The queue of jobs for the store's writer. Its length is bounded by the amount of work that the engine
/// hands out.
pub struct ApplyQueue<T: Tickets> {
    /// Jobs that complete a flush or free disk space for a flush. These jobs run before all non-urgent jobs.
    urgent: VecDeque<ApplyJob<T>>,
    others: VecDeque<ApplyJob<T>>,
}

impl<T: Tickets> Default for ApplyQueue<T> {
    fn default() -> ApplyQueue<T> {
        ApplyQueue { urgent: VecDeque::new(), others: VecDeque::new() }
    }
}

impl<T: Tickets> ApplyQueue<T> {
    /// Queues a job for the store's writer.
    pub fn push(&mut self, job: ApplyJob<T>) {
        match job {
            // Renewing the store's read view is urgent, because the old view pins data files that compaction
            // replaced, and a flush may be waiting for their disk space.
            ApplyJob::Flushed(_) | ApplyJob::RenewView | ApplyJob::Discard(_) => self.urgent.push_back(job),
            job => self.others.push_back(job),
        }
    }

    /// Queues the [rest](Outcome::unfinished) of a job ahead of the jobs that came after it.
    pub fn resume(&mut self, job: ApplyJob<T>) {
        self.others.push_front(job);
    }

    /// Returns whether no job is queued for the store's writer.
    pub fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.others.is_empty()
    }

    /// Returns the next job that can run. While both of the store's overlays (memtables) are full, applying
    /// entries waits for a flush to finish, and so do the non-urgent jobs queued behind those entries.
    pub fn next(&mut self, store: &Store) -> Option<ApplyJob<T>> {
        if let Some(job) = self.urgent.pop_front() {
            return Some(job);
        }
        let must_wait = matches!(self.others.front(), Some(ApplyJob::Apply(_))) && store.must_wait();
        if must_wait { None } else { self.others.pop_front() }
    }
}

/// The results of an [`ApplyJob`]. The driver must handle the fields in the order in which they are declared.
pub struct Outcome<T: Tickets> {
    /// Responses to the writes of this node's clients.
    pub responses: Vec<(T::Write, Result<Reply, WriteError>)>,
    /// Responses for writes that peers forwarded.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// The kind of change that the job made visible to the store's readers, if any.
    pub published: Option<Published>,
    /// A memtable flush to run in the background. It replaces any older flush that is still waiting for disk
    /// space, because a snapshot has superseded the older flush's state.
    pub flush: Option<FlushJob>,
    /// An event to deliver to the engine.
    pub event: Option<Event<T>>,
    /// A response for a snapshot's sender. The response may be lost, in which case the sender offers the
    /// snapshot again.
    pub receipt: Option<(NodeId, Response)>,
    /// The reason why a snapshot offer or chunk was rejected.
    pub rejected: Option<String>,
    /// The number of bytes of an incoming snapshot that the job accepted.
    pub taken_bytes: usize,
    /// A follow-up job for the store's writer, which must run before any other queued job.
    pub next: Option<ApplyJob<T>>,
    /// The rest of a job that may have to wait for a flush. Pass it to [`ApplyQueue::resume`].
    pub unfinished: Option<ApplyJob<T>>,
}

/// The kind of change that a job of the store's writer made visible to the store's readers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Published {
    /// Log entries were applied. Holds the lock requests whose state changed; see
    /// [`Store::take_changed_lock_requests`].
    Entries(Vec<u64>),
    /// A snapshot replaced the store's whole state.
    Snapshot,
    /// The damaged store was loaded again or rebuilt.
    Resumed,
}

impl<T: Tickets> Default for Outcome<T> {
    fn default() -> Outcome<T> {
        Outcome {
            responses: Vec::new(),
            messages: Vec::new(),
            published: None,
            flush: None,
            event: None,
            receipt: None,
            rejected: None,
            taken_bytes: 0,
            next: None,
            unfinished: None,
        }
    }
}

/// A fatal error from an [`ApplyJob`]. The node must stop.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// A committed log entry could not be applied to the store.
    #[error("apply failed: {0}")]
    Apply(#[from] ApplyError),
    /// The store could not read the keys of a command.
    #[error("cannot inspect a write: {0}")]
    Inspect(#[source] StoreError),
    /// The store could not switch to the result of a finished flush.
    #[error("a flush of the store failed: {0}")]
    Flushed(#[source] StoreError),
    /// The store could not delete its rows.
    #[error("cannot delete the outdated store: {0}")]
    Discard(#[source] StoreError),
    /// The store could not start staging a snapshot.
    #[error("cannot receive a snapshot: {0}")]
    Receive(#[source] StoreError),
    /// The store could not install a snapshot.
    #[error("cannot install a snapshot: {0}")]
    Install(#[from] InstallError),
}

/// The store's single writer, which executes [`ApplyJob`]s.
pub struct StoreWriter {
    stage: ApplyStage,
    incoming: IncomingSnapshot,
    space_backoff: SpaceBackoff,
    /// Whether the engine has been told that the store is damaged.
    is_damage_reported: bool,
    /// The index of the last snapshot that this writer has installed.
    installed: Index,
}

impl StoreWriter {
    /// Creates the store's writer, which takes ownership of the apply stage.
    pub fn new(stage: ApplyStage) -> StoreWriter {
        StoreWriter {
            stage,
            incoming: IncomingSnapshot::default(),
            space_backoff: SpaceBackoff::default(),
            is_damage_reported: false,
            installed: Index::ZERO,
        }
    }

    /// Returns the stage that applies committed entries to the store.
    pub fn stage(&self) -> &ApplyStage {
        &self.stage
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        self.stage.store()
    }

    /// See [`Store::take_retired`].
    pub fn take_retired(&mut self) -> Option<impl Send + use<>> {
        self.stage.store_mut().take_retired()
    }

    /// Returns whether a snapshot is being received.
    pub fn is_receiving(&self) -> bool {
        self.incoming.is_under_way()
    }

    /// Returns the event that reports a damaged store, once for each time that it is damaged. Every job
    /// checks for damage, and the driver must do so at startup.
    pub fn report_damage<T: Tickets>(&mut self) -> Option<Event<T>> {
        let damage = self.stage.store().damage().filter(|_| !self.is_damage_reported)?;
        tracing::error!(target: LOG_TARGET,
            damage,
            "the store is damaged: this node serves no reads until the file can be read again or is replaced"
        );
        self.is_damage_reported = true;
        Some(Event::StoreDamaged { applied: Index(self.store().applied_index()) })
    }

    /// Applies entries from the front of `committed` until one might need a disk read. Never blocks. Call
    /// this only while no job is queued or running. Returns `None` if the store is waiting for a flush or
    /// receiving a snapshot.
    pub fn apply_in_memory<T: Tickets>(
        &mut self,
        committed: &mut VecDeque<Committed<T>>,
    ) -> Result<Option<Outcome<T>>, JobError> {
        if self.store().must_wait() || self.is_receiving() {
            return Ok(None);
        }
        let applied = self.stage.apply_in_memory(committed)?;
        Ok(Some(self.outcome_of(applied)))
    }

    /// Executes a job. The callback `begin_snapshot` must open a snapshot for the peer, or reuse the one
    /// being sent to it, and return the snapshot's index. After an error, the node must stop.
    pub fn run_job<T: Tickets>(
        &mut self,
        job: ApplyJob<T>,
        begin_snapshot: impl FnOnce(&Store, NodeId) -> Index,
    ) -> Result<Outcome<T>, JobError> {
        // The engine must learn of damage before any result of this job, so the job runs again afterwards.
        if let Some(event) = self.report_damage() {
            return Ok(Outcome { event: Some(event), next: Some(job), ..Outcome::default() });
        }

        match job {
            ApplyJob::Apply(committed) => self.apply(committed),
            ApplyJob::Inspect(command) => self.inspect(&command),
            ApplyJob::Flushed(index) => self.finish_flush(index),
            ApplyJob::Sweep => Ok(self.sweep()),
            ApplyJob::RenewView => {
                self.stage.store_mut().renew_view();
                let event = Event::Digests(self.stage.digests().clone());
                Ok(Outcome { event: Some(event), ..self.flush_if_due() })
            }
            ApplyJob::FlushAll => {
                Ok(Outcome { flush: self.stage.store_mut().force_rotate(), ..Outcome::default() })
            }
            ApplyJob::ReleaseMemory => {
                self.stage.store_mut().free_retired();
                Ok(Outcome::default())
            }
            ApplyJob::Recheck(replay) => self.recheck(&replay),
            // The engine hears of an installation only later, and may have counted the new files as outdated.
            ApplyJob::Discard(outdated) if self.installed > outdated => Ok(Outcome::default()),
            ApplyJob::Discard(_) => self.discard(),
            ApplyJob::BeginSnapshot { to } => {
                let index = begin_snapshot(self.store(), to);
                Ok(Outcome { event: Some(Event::SnapshotBegun { to, index }), ..Outcome::default() })
            }
            ApplyJob::ReceiveSnapshot { from, offer } => self.receive_offer(from, offer),
            ApplyJob::SnapshotChunk { from, id, sequence, data } => {
                Ok(self.receive_chunk(from, id, sequence, data))
            }
            ApplyJob::Install { from, id, staged, meta } => self.install(from, id, staged, meta),
        }
    }

    fn apply<T: Tickets>(&mut self, mut committed: VecDeque<Committed<T>>) -> Result<Outcome<T>, JobError> {
        let applied = self.stage.apply(&mut committed)?;
        if let Some(index) = applied.index {
            self.incoming.handle_applied(index);
        }

        let unfinished = (!committed.is_empty()).then_some(ApplyJob::Apply(committed));
        Ok(Outcome { unfinished, ..self.outcome_of(applied) })
    }

    fn inspect<T: Tickets>(&mut self, encoded: &Bytes) -> Result<Outcome<T>, JobError> {
        let store = self.stage.store_mut();
        let command = command::decode(encoded).ok().filter(|_| store.damage().is_none());

        // The next job reports any damage that the inspection has found.
        let inspection = match command.map(|(_, command)| store.inspect(&command)).transpose() {
            Ok(inspection) => inspection,
            Err(error) if error.is_damage() => None,
            Err(error) => return Err(JobError::Inspect(error)),
        };
        Ok(Outcome { event: Some(Event::Inspected(inspection)), ..Outcome::default() })
    }

    fn finish_flush<T: Tickets>(&mut self, index: u64) -> Result<Outcome<T>, JobError> {
        self.stage.store_mut().handle_flushed(index).map_err(JobError::Flushed)?;
        if self.store().is_discarded() {
            return Ok(Outcome::default());
        }

        Ok(Outcome {
            event: Some(Event::Flushed(Index(index))),
            next: Some(ApplyJob::Sweep),
            ..self.flush_if_due()
        })
    }

    fn sweep<T: Tickets>(&mut self) -> Outcome<T> {
        let store = self.stage.store_mut();
        let index = Index(store.applied_index());
        let hints = store.leader_hints();

        // A damaged store may hold half of an entry, so its state is not reported.
        let event = store.damage().is_none().then_some(Event::Applied { index, hints });
        Outcome { flush: store.rotate_to_sweep(), event, ..Outcome::default() }
    }

    fn recheck<T: Tickets>(&mut self, replay: &Replay) -> Result<Outcome<T>, JobError> {
        // A snapshot that is arriving will replace the store anyway.
        if self.store().damage().is_none() || self.incoming.keep_if_advancing() {
            return Ok(Outcome::default());
        }
        let has_resumed = self.stage.recheck(replay)?;
        if !has_resumed {
            return Ok(Outcome::default());
        }

        self.is_damage_reported = false;
        let store = self.store();
        let event = Event::StoreResumed {
            applied: Index(store.applied_index()),
            durable: Index(store.durable_index()),
            time_ms: store.time_ms(),
        };

        // The entries that were committed during the damage precede all queued ones.
        Ok(Outcome {
            published: Some(Published::Resumed),
            event: Some(event),
            next: Some(ApplyJob::Apply(self.stage.take_deferred())),
            ..Outcome::default()
        })
    }

    fn discard<T: Tickets>(&mut self) -> Result<Outcome<T>, JobError> {
        // Only one replacement may be staged at a time. The sender starts its transfer again.
        self.incoming = IncomingSnapshot::default();
        self.space_backoff = SpaceBackoff::default();

        // The engine repeats the request while the files are there.
        if let Err(error) = self.stage.store_mut().discard()
            && !error.is_disk_full()
        {
            return Err(JobError::Discard(error));
        }

        let was_intact = !std::mem::replace(&mut self.is_damage_reported, true);
        let event = was_intact.then(|| Event::StoreDamaged { applied: Index(self.store().applied_index()) });
        Ok(Outcome { event, ..Outcome::default() })
    }

    fn receive_offer<T: Tickets>(&mut self, from: NodeId, offer: Offer) -> Result<Outcome<T>, JobError> {
        let id = offer.id;
        if !self.stage.has_room() {
            return Ok(self.reject_below_headroom(from, id));
        }
        if !self.is_receiving() && self.space_backoff.skips_offer(self.stage.free_bytes()) {
            return Ok(self.reject(from, id, "the last snapshot did not fit on the disk".into()));
        }

        match self.incoming.begin(self.stage.store(), from, offer) {
            Ok(response) => Ok(Outcome { receipt: Some((from, response)), ..Outcome::default() }),
            Err(error) if error.is_disk_full() => Ok(self.reject(from, id, error.to_string())),
            Err(error) => Err(JobError::Receive(error)),
        }
    }

    fn receive_chunk<T: Tickets>(&mut self, from: NodeId, id: u64, sequence: u32, data: Bytes) -> Outcome<T> {
        if !self.stage.has_room() {
            return self.reject_below_headroom(from, id);
        }

        let taken_bytes = data.len();
        match self.incoming.take(from, id, sequence, &data) {
            ChunkOutcome::Added => Outcome { taken_bytes, ..Outcome::default() },
            ChunkOutcome::Ignored => Outcome::default(),
            ChunkOutcome::Rejected(response, why) => {
                Outcome { receipt: Some((from, response)), rejected: Some(why), ..Outcome::default() }
            }
            ChunkOutcome::DiskFull(why) => self.reject_for_space(from, id, why),
            ChunkOutcome::Complete(staged, meta) => {
                self.space_backoff = SpaceBackoff::default();
                let next = Some(ApplyJob::Install { from, id, staged, meta });
                Outcome { taken_bytes, next, ..Outcome::default() }
            }
        }
    }

    fn install<T: Tickets>(
        &mut self,
        from: NodeId,
        id: u64,
        staged: StagedSnapshot,
        meta: SnapshotMeta,
    ) -> Result<Outcome<T>, JobError> {
        // The transfer also counts as complete if the store already has a later state.
        let receipt = Some((from, Response::Installed { id }));
        if !self.stage.install(&meta, staged)? {
            return Ok(Outcome { receipt, ..Outcome::default() });
        }
        self.installed = meta.index;

        // A snapshot repairs a damaged store, whose deferred entries may reach beyond it.
        let was_damaged = std::mem::take(&mut self.is_damage_reported);
        let time_ms = self.store().time_ms();
        let hints = self.store().leader_hints();
        Ok(Outcome {
            next: was_damaged.then(|| ApplyJob::Apply(self.stage.take_deferred())),
            published: Some(Published::Snapshot),
            event: Some(Event::SnapshotInstalled { meta, time_ms, hints }),
            receipt,
            ..self.flush_if_due()
        })
    }

    /// Converts the result of applying entries, which has no index if the store is damaged.
    fn outcome_of<T: Tickets>(&mut self, applied: Applied<T>) -> Outcome<T> {
        let Applied { responses, messages, index, moved_places } = applied;
        let Some(index) = index else {
            return Outcome { responses, messages, event: self.report_damage(), ..Outcome::default() };
        };

        let hints = self.store().leader_hints();
        Outcome {
            published: Some(Published::Entries(moved_places)),
            responses,
            messages,
            event: Some(Event::Applied { index, hints }),
            ..self.flush_if_due()
        }
    }

    /// Rejects an offer or a chunk because the disk has only its headroom left. The next attempt is delayed
    /// only if a transfer was under way, and so may have caused that.
    fn reject_below_headroom<T: Tickets>(&mut self, from: NodeId, id: u64) -> Outcome<T> {
        let why = "the disk is too full".to_owned();
        if self.is_receiving() { self.reject_for_space(from, id, why) } else { self.reject(from, id, why) }
    }

    fn reject<T: Tickets>(&mut self, from: NodeId, id: u64, why: String) -> Outcome<T> {
        let receipt = Some((from, self.incoming.reject(id)));
        Outcome { receipt, rejected: Some(why), ..Outcome::default() }
    }

    /// Rejects a snapshot that has filled the disk, and delays the next attempt.
    fn reject_for_space<T: Tickets>(&mut self, from: NodeId, id: u64, why: String) -> Outcome<T> {
        // Rejecting deletes the staged data, so the free space is measured afterwards.
        let outcome = self.reject(from, id, why);
        self.space_backoff.begin(self.stage.free_bytes());
        outcome
    }

    /// Starts a flush of the store's memtable to disk, if one is due.
    fn flush_if_due<T: Tickets>(&mut self) -> Outcome<T> {
        Outcome { flush: self.stage.store_mut().maybe_rotate(), ..Outcome::default() }
    }
}
