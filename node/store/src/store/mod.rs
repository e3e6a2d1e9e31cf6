//! The store: takes entries, returns replies, publishes states.
//!
//! One thread owns it. It knows that entries come in order of their index, and which time they contain. It does not know
//! who agreed on them, and has no clock. The effect of an entry depends only on the entries before it: no reply or digest
//! reveals when the store flushes, how it is layered, when it expires replies, or when it removes old rows.
//!
//! A change takes this path: [`Store::apply`] puts it into the active overlay, [`Store::publish`] makes it visible to
//! readers, [`Store::maybe_rotate`] freezes the overlay, a [`FlushJob`] writes it to the row store on another thread, and
//! [`Store::handle_flushed`] drops the overlay. Until then, the log must keep the entry.
//!
//! The indexes satisfy `durable <= published <= applied`, with one exception: a flush may end before the entries it wrote
//! have been published. Readers then still have the older snapshot of the row store.

mod apply;
mod batch;
mod leases;
mod steps;
pub(crate) mod txn;

mod ages;
mod digest;
pub(crate) mod leader_hints;
pub(crate) mod succession;

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use self::ages::Ages;
use crate::access::Access;
use crate::command::{self, Answer, Caller, Command, Nothing, Operation, Reply, RequestId};
use crate::config::StoreConfig;
use crate::error::{ApplyError, StoreError};
use crate::flush::frozen::{Frozen, LiveTally};
use crate::flush::progress::Progress;
use crate::flush::{FlushJob, Retired};
use crate::format::durable::Durable;
use crate::format::rows::META_KEY;
use crate::mvcc::count_cache::Counts;
use crate::mvcc::layers::Layers;
use crate::mvcc::overlay::{Arena, ClearChange, NewestIndex};
use crate::mvcc::row_cache::HotRows;
use crate::position::Position;
use crate::read::view::{Published, Reader, Stats};
use crate::row_store::{RowSnapshot, RowStore};
use crate::snapshot::{SnapshotSink, SnapshotSource, StagedSnapshot};
use crate::tables::leases::{LeaseLimits, Leases};
use crate::tables::replies::{Admission, Replies};
use crate::tables::sessions::{SessionLimits, Sessions};
use crate::tables::system_rows::{SmallTableLayers, SmallTables};

/// The keyspace and its persistence.
pub struct Store {
    row_store: Arc<dyn RowStore>,
    config: StoreConfig,
    /// The position of the applied state.
    position: Position,
    layers: Layers,
    active: Active,
    /// The overlay being flushed.
    frozen: Option<Arc<Frozen>>,
    /// The last overlay that was flushed. Freeing its many rows takes milliseconds, so this is left to the next flush.
    retired: Option<Retired>,
    /// What the row store contains.
    durable: Durable,
    replies: Replies,
    sessions: Sessions,
    leases: Leases,
    access: Arc<Access>,
    counts: Arc<Counts>,
    ages: Ages,
    published: Arc<ArcSwap<Published>>,
    flushes: u64,
    scratch: Vec<u8>,
}

/// The overlay is flushed after entries of this many times its maximum size, however little they added to it.
const LOG_TO_OVERLAY: usize = 2;

/// The writer's side of the active overlay.
#[derive(Default)]
struct Active {
    small: SmallTables,
    clears: Vec<ClearChange>,
    tally: LiveTally,
    arena: Arena,
    index: NewestIndex,
    /// Keys that were counted as new without checking.
    guesses: Vec<Bytes>,
    /// The approximate memory that the overlay's rows take.
    row_bytes: usize,
    /// The number of changes in the overlay.
    changes: usize,
    /// The total size of the entries since the overlay was empty, in bytes.
    entry_bytes: usize,
    /// How often entries were published since the overlay was empty.
    batches: u64,
}

impl Store {
    /// Opens the state that the row store contains. An empty row store is the state before the first entry.
    pub fn open(row_store: Arc<dyn RowStore>, config: StoreConfig) -> Result<Store, StoreError> {
        let snapshot = row_store.snapshot();
        let durable = Durable::read(snapshot.get(META_KEY)?)?;
        let replies = Replies::open(&*snapshot, config.reply_ttl_ms, config.reply_limit)?;
        let limits = SessionLimits {
            ttl_ms: config.session_ttl_ms,
            sessions: config.session_limit,
            replies: config.session_reply_limit,
        };
        let sessions = Sessions::open(&*snapshot, limits)?;
        let limits = LeaseLimits {
            leases: config.lease_limit,
            keys: config.leased_key_limit,
            places: config.lock_limit,
            place_bytes: config.lock_bytes_limit,
        };
        let leases = Leases::open(&*snapshot, limits)?;
        let access = Arc::new(Access::open(&*snapshot)?);
        let layers = Layers { active: Arc::default(), frozen: None, row_store: HotRows::of(snapshot) };
        let counts = Arc::<Counts>::default();
        let published = Arc::new(ArcSwap::from_pointee(Published {
            counts: Arc::clone(&counts),
            layers: layers.clone(),
            position: durable.position,
            table: Arc::clone(&leases.table),
            access: Arc::clone(&access),
            stats: Stats::default(),
        }));
        let mut store = Store {
            row_store,
            config,
            position: durable.position,
            layers,
            active: Active::default(),
            frozen: None,
            retired: None,
            durable,
            replies,
            sessions,
            leases,
            access,
            counts,
            ages: Ages::default(),
            published,
            flushes: 0,
            scratch: Vec::new(),
        };
        store.publish();
        Ok(store)
    }

    /// The last applied entry. After a restart, the entries above it must be applied again.
    pub fn applied_index(&self) -> u64 {
        self.position.applied_index
    }

    /// The last entry that is durable in the row store. The log may release entries up to it.
    pub fn durable_index(&self) -> u64 {
        self.durable.position.applied_index
    }

    /// The cluster time in milliseconds: the newest stamp applied.
    pub fn time_ms(&self) -> u64 {
        self.position.time_ms
    }

    /// The feature level; 0 if it was never raised.
    pub fn feature_level(&self) -> u32 {
        self.position.feature_level
    }

    /// The position of the applied state: its index, revision, time and more.
    pub fn position(&self) -> Position {
        self.position
    }

    /// A handle for readers.
    pub fn reader(&self) -> Reader {
        Reader { published: Arc::clone(&self.published) }
    }

    /// Applies a command. `index` must be [`Store::applied_index`] plus one. After an error, the store must no longer be
    /// used, because the entry may be half applied.
    pub fn apply(&mut self, index: u64, entry: &Bytes) -> Result<Reply, ApplyError> {
        let (time_ms, command) = decode(index, entry)?;
        self.active.entry_bytes += entry.len();
        self.apply_decoded(index, time_ms, command)
    }

    /// Like [`Store::apply`], but only if that needs nothing except memory: for a plain PUT, to grant or keep a lease, or for
    /// steps on a few keys that were written lately. `None` means that it might read the row store, so nothing was done.
    pub fn apply_in_memory(&mut self, index: u64, entry: &Bytes) -> Result<Option<Reply>, ApplyError> {
        let (time_ms, command) = decode(index, entry)?;
        let now_ms = self.position.time_ms.max(time_ms);
        let is_plain = command.request.is_none()
            && match &command.operation {
                Some(Operation::Put(put)) => put.is_plain(),
                Some(Operation::GrantLease(_) | Operation::KeepLease(_)) => true,
                Some(Operation::Steps(steps)) => self.has_in_memory(steps),
                _ => false,
            };
        if !is_plain || self.replies.has_expired(now_ms) || self.sessions.has_expired(now_ms) {
            return Ok(None);
        }
        self.active.entry_bytes += entry.len();
        self.apply_decoded(index, time_ms, command).map(Some)
    }

    fn apply_decoded(&mut self, index: u64, time_ms: u64, command: Command) -> Result<Reply, ApplyError> {
        self.assert_next(index);
        let Command { request, operation, caller } = command;
        let operation = operation.ok_or(ApplyError::Unknown { index, what: "an operation" })?;
        // If the leader's clock ran backwards, that would be a bug, but it must not bring expired replies back to life.
        self.position.time_ms = self.position.time_ms.max(time_ms);
        self.expire().map_err(|source| ApplyError::Store { index, source })?;
        let refused = self.missing_permission(caller.as_ref(), &operation);
        let by = caller.as_ref().map_or("", |caller| &caller.name);
        let reply = match refused {
            Some(missing) => refusal(Answer::Forbidden(missing)),
            None => self.apply_request(index, request, &operation, caller.as_ref())?,
        };
        self.ages.note(self.position.time_ms, self.position.revision, self.config.history_age_ms);
        self.position.applied_index = index;
        self.position.digest = digest::advance(
            &mut self.scratch,
            self.position.digest,
            index,
            self.position.time_ms,
            (by, &operation),
            &reply,
        );
        Ok(reply)
    }

    /// Notes an entry that is not a command, such as a new leader's no-op or a membership change. `index` must be
    /// [`Store::applied_index`] plus one.
    pub fn apply_empty(&mut self, index: u64) {
        self.assert_next(index);
        self.position.applied_index = index;
    }

    fn assert_next(&self, index: u64) {
        let applied = self.position.applied_index;
        assert!(index == applied + 1, "entry {index} is applied after entry {applied}");
    }

    fn expire(&mut self) -> Result<(), StoreError> {
        let now_ms = self.position.time_ms;
        let mut small = SmallTableLayers {
            active: &mut self.active.small,
            frozen: self.frozen.as_ref().map(|frozen| &frozen.small),
            row_store: &*self.layers.row_store,
        };
        self.replies.expire(&mut small, now_ms)?;
        self.sessions.expire(&mut small, now_ms)
    }

    /// Applies a request at most once: if it is known, its recorded reply is returned.
    fn apply_request(
        &mut self,
        index: u64,
        request: Option<RequestId>,
        operation: &Operation,
        caller: Option<&Caller>,
    ) -> Result<Reply, ApplyError> {
        let Some(request) = request else { return self.apply_operation(index, operation, caller) };
        let by = caller.map_or("", |caller| &caller.name);
        let now_ms = self.position.time_ms;
        let admission = {
            let mut small = SmallTableLayers {
                active: &mut self.active.small,
                frozen: self.frozen.as_ref().map(|frozen| &frozen.small),
                row_store: &*self.layers.row_store,
            };
            match &request {
                RequestId::Key(id) => self.replies.admit(&mut small, now_ms, &id.key, &id.fingerprint),
                RequestId::Session(id) => self.sessions.admit(&mut small, now_ms, id, by),
            }
            .map_err(|source| ApplyError::Store { index, source })?
        };
        match admission {
            Admission::New => {}
            Admission::Replay(reply) => return Ok(Reply { replayed: true, ..reply }),
            Admission::Mismatch => return Ok(refusal(Answer::RequestMismatch(Nothing {}))),
            Admission::Full => return Ok(refusal(Answer::ReplyTableFull(Nothing {}))),
            Admission::Expired => return Ok(refusal(Answer::SessionExpired(Nothing {}))),
        }
        let reply = self.apply_operation(index, operation, caller)?;
        if reply.is_recorded() {
            let mut small = SmallTableLayers {
                active: &mut self.active.small,
                frozen: self.frozen.as_ref().map(|frozen| &frozen.small),
                row_store: &*self.layers.row_store,
            };
            match &request {
                RequestId::Key(id) => {
                    self.replies.record(&mut small, now_ms, &id.key, &id.fingerprint, &reply);
                }
                RequestId::Session(id) => self.sessions.record(&mut small, now_ms, id, &reply),
            }
        }
        Ok(reply)
    }

    /// Makes everything applied so far visible to readers. To be called once per batch.
    pub fn publish(&mut self) {
        self.active.batches += 1;
        self.publish_state(self.position, Arc::clone(&self.access));
    }

    /// The tokens of places in lock queues that were added, removed or became first since the last call, possibly with
    /// duplicates. After the installation of a snapshot, any other place may have changed too.
    pub fn take_moved_places(&mut self) -> Vec<u64> {
        self.leases.take_moved_places()
    }

    /// Publishes the layers as they are now, once more with the published position.
    fn publish_again(&mut self) {
        let published = self.published.load_full();
        self.publish_state(published.position, Arc::clone(&published.access));
    }

    fn publish_state(&mut self, position: Position, access: Arc<Access>) {
        let stats = self.stats();
        self.published.store(Arc::new(Published {
            layers: self.layers.clone(),
            position,
            stats,
            table: Arc::clone(&self.leases.table),
            access,
            counts: Arc::clone(&self.counts),
        }));
    }

    /// Numbers for the metrics.
    pub fn stats(&self) -> Stats {
        let (leases, leased_keys, lock_places) = self.leases.counts();
        let frozen_bytes = self.frozen.as_ref().map_or(0, |frozen| frozen.bytes);
        Stats {
            overlay_bytes: (self.active_bytes() + frozen_bytes) as u64,
            reply_entries: self.replies.len() as u64,
            sessions: self.sessions.len() as u64,
            session_limit: self.config.session_limit as u64,
            session_replies: self.sessions.replies() as u64,
            leases: leases as u64,
            leased_keys: leased_keys as u64,
            lock_places: lock_places as u64,
            live_keys: self.guess_live_keys(),
            flushes: self.flushes,
            durable_index: self.durable_index(),
        }
    }

    fn active_bytes(&self) -> usize {
        self.active.row_bytes + self.active.small.bytes()
    }

    /// The row store, which knows its size on disk.
    pub fn row_store(&self) -> Arc<dyn RowStore> {
        Arc::clone(&self.row_store)
    }

    /// The revision that the leader should propose to compact up to. `None` unless there is clearly more history than is
    /// to be kept, or some of it is too old. While a client compacts regularly, its number does not count.
    pub fn wants_compaction(&self) -> Option<u64> {
        let Position { revision, compacted, time_ms, client_compacts_until_ms, .. } = self.position;
        let kept = self.config.history_revisions;
        let is_left = time_ms >= client_compacts_until_ms;
        let many = (is_left && revision - compacted > kept + kept / 5).then(|| revision - kept);
        let old = self.ages.old(time_ms, self.config.history_age_ms).filter(|old| *old > compacted);
        many.max(old)
    }

    /// The revision in the middle of the history, if there is any.
    pub(crate) fn half_of_history(&self) -> Option<u64> {
        let Position { revision, compacted, .. } = self.position;
        (revision > compacted).then(|| compacted + (revision - compacted).div_ceil(2))
    }

    /// If no flush is running, freezes the overlay if it is full or old, or if there are rows to remove. The caller must
    /// run the job on another thread, repeat it while it fails for lack of disk space, and pass its result to
    /// [`Store::handle_flushed`]. If it fails for another reason, the node stops.
    pub fn maybe_rotate(&mut self) -> Option<FlushJob> {
        let full = self.active_bytes() >= self.config.overlay_bytes;
        // Even entries that change nothing stay in the log and in the leader's memory until a flush.
        let old = self.applied_index() - self.durable_index() >= self.config.overlay_entries
            || self.active.batches >= self.config.overlay_batches
            || self.active.entry_bytes >= LOG_TO_OVERLAY * self.config.overlay_bytes;
        let sweep = self.durable.sweep_is_behind();
        if full || old || sweep { self.force_rotate() } else { None }
    }

    /// Like [`Store::maybe_rotate`], but freezes the overlay if this lets a flush remove rows that have become
    /// unreadable. Otherwise, with few writes, the next flush may be far off.
    pub fn rotate_to_sweep(&mut self) -> Option<FlushJob> {
        let (applied, durable) = (&self.position, &self.durable.position);
        let more = applied.compacted > durable.compacted || applied.last_clear > durable.last_clear;
        if more { self.force_rotate() } else { None }
    }

    /// Takes a new snapshot of the row store if the present one keeps replaced files on the disk.
    pub fn renew_view(&mut self) {
        if !self.layers.row_store.is_outdated() {
            return;
        }
        let renew = || self.layers.row_store.renewed(self.row_store.snapshot());
        let renewed = match &self.frozen {
            None => Some(renew()),
            // In the middle of a flush, the row store already has rows that would still count as those of the overlay, too.
            Some(frozen) => frozen.progress.if_waiting(renew),
        };
        if let Some(row_store) = renewed {
            self.layers.row_store = row_store;
            self.publish_again();
        }
    }

    /// Freezes the overlay if it contains anything and no flush is running. For a shutdown, or before a snapshot.
    pub fn force_rotate(&mut self) -> Option<FlushJob> {
        if self.frozen.is_some()
            || (self.durable.position == self.position && !self.durable.sweep_is_behind())
        {
            return None;
        }
        let bytes = self.active_bytes();
        // Start with the size of the last index, because growing moves every entry.
        let index = NewestIndex::with_capacity(self.active.index.len());
        let active = std::mem::replace(&mut self.active, Active { index, ..Active::default() });
        let frozen = Arc::new(Frozen {
            overlay: std::mem::take(&mut self.layers.active),
            small: active.small,
            index: active.index,
            guesses: active.guesses,
            clears: active.clears,
            tally: active.tally,
            position: self.position,
            bytes,
            changes: active.changes,
            progress: Progress::default(),
        });
        self.layers.frozen = Some(Arc::clone(&frozen.overlay));
        self.frozen = Some(Arc::clone(&frozen));
        Some(FlushJob {
            row_store: Arc::clone(&self.row_store),
            durable: self.durable.clone(),
            frozen,
            retired: std::cell::Cell::new(self.retired.take()),
            sweep_rows: self.config.sweep_rows,
        })
    }

    /// Both overlays are full: nothing more may be applied until the flush has ended.
    pub fn must_wait(&self) -> bool {
        self.frozen.is_some() && self.active_bytes() >= self.config.overlay_bytes
    }

    /// Whether a flush is running.
    pub fn is_flushing(&self) -> bool {
        self.frozen.is_some()
    }

    /// Drops what was flushed. `index` is the return value of [`FlushJob::run`]. The result of a flush that was abandoned
    /// for a snapshot is ignored.
    pub fn handle_flushed(&mut self, index: u64) -> Result<(), StoreError> {
        let expected = self.frozen.as_ref().map(|frozen| frozen.position.applied_index);
        // A flush that only removes old rows ends at the same index as the one before it; an abandoned one ends at a
        // lower index.
        if expected != Some(index) && index < self.durable_index() {
            return Ok(());
        }
        let frozen = self.frozen.take();
        assert!(expected == Some(index), "a flush up to {index} ended, expected was {expected:?}");
        let outcome = frozen.as_ref().and_then(|frozen| frozen.progress.outcome());
        let Some(durable) = outcome else {
            panic!("the flush up to {index} is said to have ended, and has not")
        };
        self.durable = durable;
        self.flushes += 1;
        self.retired = frozen.map(|frozen| (frozen, self.layers.row_store.remembered()));
        self.layers.frozen = None;
        self.layers.row_store = HotRows::of(self.row_store.snapshot());
        // Readers of a state older than the flush need the previous snapshot of the row store, because the new one has only
        // the newest change of each key. They get the new one with the next publication.
        if self.published.load().position.applied_index >= index {
            self.publish_again();
        }
        Ok(())
    }

    /// Starts to stream the durable state, at [`Store::durable_index`]. For a newer one, flush first
    /// ([`Store::force_rotate`]). Entries applied in the meantime do not affect the stream.
    pub fn begin_snapshot(&self) -> SnapshotSource {
        SnapshotSource::new(self.layers.row_store.snapshot(), &self.durable)
    }

    /// Starts to receive a snapshot. Until [`Store::install_snapshot`], the present state remains and can be changed.
    pub fn begin_install(&self) -> Result<SnapshotSink, StoreError> {
        Ok(SnapshotSink::new(self.row_store.begin_replace()?))
    }

    /// Replaces the whole state with a received snapshot; durable on return. The snapshot must be newer than the applied
    /// state. This waits for a flush that is running; one that has not started yet will do nothing.
    pub fn install_snapshot(&mut self, staged: StagedSnapshot) -> Result<(), StoreError> {
        let (snapshot, applied) = (staged.index(), self.applied_index());
        if snapshot <= applied {
            return Err(StoreError::StaleSnapshot { snapshot, applied });
        }
        if let Some(frozen) = &self.frozen {
            frozen.progress.abandon();
        }
        staged.finish()?;
        let installed = Store::open(Arc::clone(&self.row_store), self.config.clone())?;
        let at = installed.applied_index();
        assert!(at == snapshot, "a snapshot at {snapshot} was installed, the row store is at {at}");
        let (published, flushes) = (Arc::clone(&self.published), self.flushes);
        *self = Store { published, flushes, ..installed };
        self.publish();
        Ok(())
    }
}

fn decode(index: u64, entry: &Bytes) -> Result<(u64, Command), ApplyError> {
    command::decode(entry).map_err(|source| ApplyError::Undecodable { index, source })
}

fn refusal(answer: Answer) -> Reply {
    Reply { answer: Some(answer), replayed: false }
}
