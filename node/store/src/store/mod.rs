//! The write path: [`Store`] applies log entries, returns their replies and publishes the resulting state.
//!
//! One thread owns the store. Entries arrive in index order, each with a timestamp; the store has no clock.
//! The effect of an entry depends only on the entries before it. No reply or digest reveals when the store
//! flushes, expires replies or removes old rows.
//!
//! A change takes this path: [`Store::apply`] adds it to the active overlay (memtable), [`Store::publish`]
//! makes it visible to readers, [`Store::maybe_rotate`] freezes the overlay, a [`FlushJob`] writes it to the
//! row store on another thread, and [`Store::handle_flushed`] drops the overlay. Until then, the log must
//! keep the entry.
//!
//! The indexes satisfy `durable <= published <= applied`, with one exception: a flush may finish before the
//! entries it wrote have been published. Readers then keep using the older snapshot of the row store.
//!
//! This file holds the store's life cycle. Its child modules implement the operations.

mod apply;
mod batch;
mod bulk;
mod etcd_txn;
mod increment;
mod leases;
mod prefixes;
pub(crate) mod txn;

mod ages;
mod digest;
pub(crate) mod inspect;
pub(crate) mod leader_hints;
mod repair;
pub(crate) mod revision_jump;
pub(crate) mod size;
mod stamps;

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use self::ages::RevisionAges;
use crate::access::Access;
use crate::command::{
    self, Caller, Command, CommandResult, CompactKept, Fence, Nothing, Operation, Reply, RequestId,
};
use crate::config::StoreConfig;
use crate::error::{ApplyError, StoreError};
use crate::flush::frozen::{Frozen, KeyCountDelta};
use crate::flush::progress::Progress;
use crate::flush::{FlushJob, Retired};
use crate::format::durable::Durable;
use crate::format::periods::HistorySize;
use crate::format::rows::META_KEY;
use crate::mvcc::count_cache::CountCache;
use crate::mvcc::layers::Layers;
use crate::mvcc::overlay::{Arena, ClearChange};
use crate::mvcc::row_cache::CachedRows;
use crate::position::Position;
use crate::read::view::{Published, Reader, Stats};
use crate::row_store::memory::MemoryRows;
use crate::row_store::{RowSnapshot, RowStore};
use crate::snapshot::{SnapshotSink, SnapshotSource, StagedSnapshot};
use crate::tables::leases::{LeaseLimits, Leases};
use crate::tables::prefixes::PrefixRules;
use crate::tables::quotas::Accounts;
use crate::tables::replies::{Admission, Replies};
use crate::tables::sessions::{SessionLimits, Sessions};
use crate::tables::space::TableSpace;
use crate::tables::system_rows::SystemRows;

/// The replicated state machine: the keyspace, the system tables and their persistence.
pub struct Store {
    row_store: Arc<dyn RowStore>,
    config: StoreConfig,
    /// The log index, revision and other counters of the applied state.
    position: Position,
    layers: Layers,
    active: Active,
    /// The overlay (memtable) being flushed.
    frozen: Option<Arc<Frozen>>,
    /// The last overlay (memtable) that was flushed. Freeing its many rows takes milliseconds, so the next
    /// flush job frees them.
    retired: Option<Retired>,
    /// Whether the rows were deleted to make room for a snapshot ([`Store::discard`]).
    is_discarded: bool,
    /// The state of the row store after the last flush.
    durable: Durable,
    replies: Replies,
    sessions: Sessions,
    leases: Leases,
    access: Arc<Access>,
    prefixes: Arc<PrefixRules>,
    accounts: Arc<Accounts>,
    table_space: Arc<TableSpace>,
    counts: Arc<CountCache>,
    ages: RevisionAges,
    /// The next step in trimming the kept prefixes to their budgets.
    trim: Option<CompactKept>,
    published: Arc<ArcSwap<Published>>,
    flushes: u64,
    /// The sum of the bounds of all overlays that were flushed since the store was loaded.
    flushed_bytes_max: u64,
    /// The size of the tables at the last flush, as [`Store::table_bytes`] has estimated it.
    flushed_table_bytes: u64,
    /// Whether the last flush has left garbage for lack of disk space.
    is_sweep_paused: bool,
    scratch: Vec<u8>,
}

/// The overlay (memtable) is flushed once the log entries applied to it add up to this multiple of its
/// maximum size, even if they added little to it.
const LOG_TO_OVERLAY: usize = 2;

/// Borrows a store's system tables, and leaves its other fields accessible. A method would borrow the whole
/// store.
macro_rules! system_tables {
    ($store:expr) => {
        $crate::tables::system_rows::SystemTables {
            active: &mut $store.active.system,
            frozen: $store.frozen.as_ref().map(|frozen| &frozen.system),
            row_store: &*$store.layers.row_store,
        }
    };
}
pub(crate) use system_tables;

/// The parts of the active overlay (memtable) that only the writer uses.
#[derive(Default)]
struct Active {
    system: SystemRows,
    clears: Vec<ClearChange>,
    key_count: KeyCountDelta,
    arena: Arena,
    /// Keys that a put counted as new without looking up whether they existed.
    guesses: Vec<Bytes>,
    /// The approximate memory usage of the memtable's rows, in bytes.
    row_bytes: usize,
    /// The number of changes in the memtable.
    changes: usize,
    /// The total size of the log entries applied since the memtable was started, in bytes.
    entry_bytes: usize,
    /// The approximate size that the memtable's changes will have on disk, in bytes.
    file_bytes: u64,
    /// An upper bound of that size.
    file_bytes_max: u64,
    /// Whether a prefix rule or a floor has changed, which the journals reflect only after a flush.
    has_changed_prefixes: bool,
}

impl Store {
    /// Loads the state from a row store. An empty row store holds the state before the first entry.
    pub fn open(row_store: Arc<dyn RowStore>, config: StoreConfig) -> Result<Store, StoreError> {
        Store::load(&*row_store.snapshot(), row_store, config)
    }

    /// Loads the state like [`Store::open`]. If the rows are too damaged for that, returns an empty store
    /// that reports the [damage](Store::damage) and can install a snapshot.
    pub fn open_for_repair(row_store: Arc<dyn RowStore>, config: StoreConfig) -> Result<Store, StoreError> {
        match Store::open(Arc::clone(&row_store), config.clone()) {
            Err(error) if error.is_damage() => {
                let store = Store::load(&*MemoryRows::new().snapshot(), row_store, config)?;
                assert!(store.damage().is_some(), "the row store has not recorded its damage: {error}");
                Ok(store)
            }
            opened => opened,
        }
    }

    fn load(
        snapshot: &dyn RowSnapshot,
        row_store: Arc<dyn RowStore>,
        config: StoreConfig,
    ) -> Result<Store, StoreError> {
        let durable = Durable::read(snapshot.get(META_KEY)?)?;

        // Load the system tables into memory.
        let replies = Replies::open(snapshot, config.reply_ttl_ms, config.reply_limit)?;
        let sessions = Sessions::open(snapshot, SessionLimits::new(&config))?;
        let leases = Leases::open(snapshot, LeaseLimits::new(&config))?;
        let access = Arc::new(Access::open(snapshot)?);
        let prefixes = Arc::new(PrefixRules::open(snapshot)?);
        let accounts = Arc::new(Accounts::open(snapshot)?);
        let table_space = Arc::new(TableSpace::new(&leases, &replies, &sessions));

        // The keys stay in the row store, beneath an empty overlay.
        let layers = Layers {
            active: Arc::default(),
            frozen: None,
            row_store: CachedRows::of(row_store.snapshot()),
            flushed_revision: durable.position.revision,
            sweep: Arc::new(durable.sweep.clone()),
            history: Arc::default(),
            keys: Arc::default(),
        };
        let counts = Arc::<CountCache>::default();
        let published = Arc::new(ArcSwap::from_pointee(Published {
            counts: Arc::clone(&counts),
            layers: layers.clone(),
            position: durable.position,
            table: Arc::clone(&leases.table),
            access: Arc::clone(&access),
            stats: Stats::default(),
            history: HistorySize::default(),
            prefixes: Arc::clone(&prefixes),
            accounts: Arc::clone(&accounts),
            table_space: Arc::clone(&table_space),
            crowded: Vec::new(),
            kept: None,
        }));

        let mut store = Store {
            row_store,
            config,
            position: durable.position,
            layers,
            active: Active::default(),
            frozen: None,
            retired: None,
            is_discarded: false,
            durable,
            replies,
            sessions,
            leases,
            access,
            prefixes,
            accounts,
            table_space,
            counts,
            ages: RevisionAges::default(),
            trim: None,
            published,
            flushes: 0,
            flushed_bytes_max: 0,
            flushed_table_bytes: 0,
            is_sweep_paused: false,
            scratch: Vec::new(),
        };

        store.flushed_table_bytes = store.table_bytes();
        store.plan_trim();
        store.correct_key_bytes();
        store.publish();
        Ok(store)
    }

    /// Returns the index of the last applied entry. After a restart, later entries must be applied again.
    pub fn applied_index(&self) -> u64 {
        self.position.applied_index
    }

    /// Returns the index of the last entry that is durable in the row store. The log may release entries up
    /// to this index.
    pub fn durable_index(&self) -> u64 {
        self.durable.position.applied_index
    }

    /// Returns the cluster time in milliseconds, which is the newest timestamp applied.
    pub fn time_ms(&self) -> u64 {
        self.position.time_ms
    }

    /// Returns the feature level, or 0 if it was never raised.
    pub fn feature_level(&self) -> u32 {
        self.position.feature_level
    }

    /// Returns the log index, revision and other counters of the applied state.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns a description of the damaged file, if one has been found. A damaged store may hold a
    /// half-applied entry, so it starts no flush, and the caller must neither apply nor publish until it has
    /// installed a snapshot or [resumed](Store::resume_from).
    pub fn damage(&self) -> Option<&str> {
        self.layers.row_store.damage()
    }

    /// Returns a handle for readers.
    pub fn reader(&self) -> Reader {
        Reader { published: Arc::clone(&self.published) }
    }

    /// Applies a command. `index` must be [`Store::applied_index`] plus one. After an error, the store must
    /// no longer be used, because the entry may be half applied.
    pub fn apply(&mut self, index: u64, entry: &Bytes) -> Result<Reply, ApplyError> {
        let (time_ms, command) = decode(index, entry)?;
        self.active.entry_bytes += entry.len();
        self.apply_decoded(index, time_ms, command)
    }

    /// Applies a command only if that cannot block on the disk. This holds for a put that does not read the
    /// previous value, a lease grant or keep-alive, and increments and etcd transactions on a few recently
    /// written keys, unless the command has a request ID. Otherwise, changes nothing and returns `None`. See
    /// [`Store::apply`] for the other rules.
    pub fn apply_in_memory(&mut self, index: u64, entry: &Bytes) -> Result<Option<Reply>, ApplyError> {
        let (time_ms, command) = decode(index, entry)?;
        let now_ms = self.position.time_ms.max(time_ms);

        // Every command first removes expired replies and sessions, which reads their rows.
        if !self.needs_only_memory(&command)
            || self.replies.has_expired(now_ms)
            || self.sessions.has_expired(now_ms)
        {
            return Ok(None);
        }

        self.active.entry_bytes += entry.len();
        self.apply_decoded(index, time_ms, command).map(Some)
    }

    /// Returns whether a command is known not to read the row store.
    fn needs_only_memory(&self, command: &Command) -> bool {
        // Deduplication may have to read recorded replies.
        if command.request.is_some() {
            return false;
        }

        match &command.operation {
            // Under a quota, even a blind put reads the length of the old value.
            Some(Operation::Put(put)) => {
                put.is_blind() && (!self.prefixes.is_counted(&put.key) || self.is_in_memory(&put.key))
            }
            Some(Operation::GrantLease(_) | Operation::KeepLease(_) | Operation::KeepLeases(_)) => true,
            Some(Operation::Increment(increment)) => self.is_in_memory(&increment.key),
            Some(Operation::EtcdTxn(txn)) => self.has_in_memory(txn),
            _ => false,
        }
    }

    /// Applies a decoded command: advances the cluster time, authorizes and runs the command, stamps its
    /// revision, and extends the digest.
    fn apply_decoded(&mut self, index: u64, time_ms: u64, command: Command) -> Result<Reply, ApplyError> {
        self.assert_next(index);
        let Command { request, operation, caller, provenance, table_bytes_max, fences } = command;
        let revision_before = self.position.revision;
        let operation = operation.ok_or(ApplyError::Unknown { index, what: "an operation" })?;

        // A timestamp that runs backwards is a bug in the leader, but it must not revive expired replies.
        self.position.time_ms = self.position.time_ms.max(time_ms);
        self.expire().map_err(|source| ApplyError::Store { index, source })?;

        // Authorize before deduplicating, so that a caller that has lost its permission cannot get a recorded
        // reply by retrying.
        let rejected = self.missing_permission(caller.as_ref(), &operation);
        let caller_name = caller.as_ref().map_or("", |caller| &caller.name);
        let reply = match rejected {
            Some(missing) => rejection(CommandResult::Forbidden(missing)),
            None => {
                self.apply_request(index, request, &operation, caller.as_ref(), table_bytes_max, &fences)?
            }
        };

        self.ages.sample(self.position.time_ms, self.position.revision, self.config.history_age_ms);
        if self.position.revision > revision_before {
            if let Some(revision) = provenance.as_ref().and_then(|provenance| provenance.reverts) {
                self.extend_hold(revision);
            }

            // etcd's API skips revision 1 of a new store. A skipped revision is stamped as having no time.
            for _ in revision_before + 1..self.position.revision {
                self.stamp_revision(command::Provenance::default(), &operation, None);
            }
            self.stamp_revision(provenance.unwrap_or_default(), &operation, caller.as_ref());
        }

        // Even a rejected command advances the index and the digest.
        self.position.applied_index = index;
        self.position.digest = digest::advance(
            &mut self.scratch,
            self.position.digest,
            index,
            self.position.time_ms,
            caller_name,
            &operation,
            &reply,
        );
        Ok(reply)
    }

    /// Skips over an entry that is not a command, such as a new leader's no-op or a membership change.
    /// `index` must be [`Store::applied_index`] plus one.
    pub fn apply_empty(&mut self, index: u64) {
        self.assert_next(index);
        self.position.applied_index = index;
    }

    fn assert_next(&self, index: u64) {
        let applied = self.position.applied_index;
        assert!(index == applied + 1, "entry {index} is applied after entry {applied}");
    }

    /// Removes some of the recorded replies and sessions that have expired.
    fn expire(&mut self) -> Result<(), StoreError> {
        let now_ms = self.position.time_ms;
        let mut system = system_tables!(self);
        self.replies.expire(&mut system, now_ms)?;
        self.sessions.expire(&mut system, now_ms)
    }

    /// Applies a request at most once. A retry gets the recorded reply.
    fn apply_request(
        &mut self,
        index: u64,
        request: Option<RequestId>,
        operation: &Operation,
        caller: Option<&Caller>,
        table_bytes_max: Option<u64>,
        fences: &[Fence],
    ) -> Result<Reply, ApplyError> {
        let Some(request) = request else {
            return self.apply_operation(index, operation, caller, table_bytes_max, fences);
        };

        // Check whether the request is new, and whether there is capacity to record its reply.
        let caller_name = caller.map_or("", |caller| &caller.name);
        let now_ms = self.position.time_ms;
        let claimant = self.claimant(caller_name);
        let allowance = self.reply_allowance(operation, table_bytes_max);
        let mut system = system_tables!(self);
        let admission = match &request {
            RequestId::Key(id) => {
                self.replies.admit(&mut system, &self.position, &id.key, &id.fingerprint, allowance)
            }
            RequestId::Session(id) => self.sessions.admit(&mut system, now_ms, id, claimant, allowance),
        };
        match admission.map_err(|source| ApplyError::Store { index, source })? {
            Admission::New => {}
            Admission::Replay(reply) => return Ok(Reply { replayed: true, ..reply }),
            Admission::Mismatch => return Ok(rejection(CommandResult::RequestMismatch(Nothing {}))),
            Admission::Full => return Ok(rejection(CommandResult::ReplyTableFull(Nothing {}))),
            Admission::Expired => return Ok(rejection(CommandResult::SessionExpired(Nothing {}))),
        }

        let reply = self.apply_operation(index, operation, caller, table_bytes_max, fences)?;

        if reply.is_recorded() {
            let mut system = system_tables!(self);
            match &request {
                RequestId::Key(id) => {
                    self.replies.record(&mut system, &self.position, &id.key, &id.fingerprint, &reply);
                }
                RequestId::Session(id) => self.sessions.record(&mut system, &self.position, id, &reply),
            }
        }
        Ok(reply)
    }

    /// Makes everything applied so far visible to readers. Call this once per batch of log entries.
    pub fn publish(&mut self) {
        self.publish_state(self.applied_state());
    }

    /// Returns the tokens of the lock requests that were queued, granted or removed since the last call,
    /// possibly with duplicates. After a snapshot is installed, lock requests that are not listed may have
    /// changed too.
    pub fn take_changed_lock_requests(&mut self) -> Vec<u64> {
        self.leases.take_changed_lock_requests()
    }

    /// Publishes the current memtables and row store snapshot to readers, without advancing the published log
    /// position.
    fn publish_again(&mut self) {
        let published = self.published.load_full();
        self.publish_state(Published { layers: self.layers.clone(), ..(*published).clone() });
    }

    fn publish_state(&mut self, state: Published) {
        let tables = self.leases.crowding().into_iter().chain(self.sessions.crowding());
        let crowded = tables.flatten().chain(self.replies.crowding()).collect();
        self.published.store(Arc::new(Published {
            stats: self.stats(),
            history: self.history_size(),
            crowded,
            ..state
        }));
    }

    /// Returns the applied state, without statistics.
    fn applied_state(&self) -> Published {
        Published {
            layers: self.layers.clone(),
            position: self.position,
            stats: Stats::default(),
            history: HistorySize::default(),
            crowded: Vec::new(),
            table: Arc::clone(&self.leases.table),
            access: Arc::clone(&self.access),
            prefixes: Arc::clone(&self.prefixes),
            accounts: Arc::clone(&self.accounts),
            table_space: Arc::clone(&self.table_space),
            counts: Arc::clone(&self.counts),
            kept: None,
        }
    }

    /// Returns statistics for the metrics.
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
        self.active.row_bytes + self.active.system.bytes()
    }

    /// Returns the row store.
    pub fn row_store(&self) -> Arc<dyn RowStore> {
        Arc::clone(&self.row_store)
    }

    /// Freezes the overlay (memtable) if no flush is running and the overlay is full or old, or there are
    /// garbage rows to remove.
    ///
    /// The caller must run the returned flush job on another thread, retry it while the disk is full, and
    /// pass its result to [`Store::handle_flushed`]. Any other failure is fatal to the node.
    pub fn maybe_rotate(&mut self) -> Option<FlushJob> {
        // Even log entries that change nothing stay in the log and in the leader's memory until a memtable
        // flush.
        let is_old = self.applied_index() - self.durable_index() >= self.config.overlay_entries
            || self.active.entry_bytes >= LOG_TO_OVERLAY * self.config.overlay_bytes;
        let has_garbage = self.durable.sweep_is_behind() && !self.is_sweep_paused;

        if self.is_overlay_full() || is_old || has_garbage { self.force_rotate() } else { None }
    }

    /// Freezes the overlay (memtable) if a flush could remove rows that a compaction or clear (delete-all)
    /// has made unreadable. With few writes, [`Store::maybe_rotate`] alone could delay their removal for a
    /// long time.
    pub fn rotate_to_sweep(&mut self) -> Option<FlushJob> {
        let applied = &self.position;
        let durable = &self.durable.position;
        let has_new_garbage = applied.compacted > durable.compacted
            || applied.last_clear > durable.last_clear
            || self.active.has_changed_prefixes;
        if has_new_garbage { self.force_rotate() } else { None }
    }

    /// Corrects the store's logical size, lets a sweep continue that has waited for space, and takes a new
    /// snapshot of the row store if the current one pins obsolete files.
    pub fn renew_view(&mut self) {
        // Small steps would keep the row store from ever finishing its merges.
        let is_worthwhile = |rows: &dyn RowStore| {
            let free_bytes = rows.free_bytes().unwrap_or(0);
            let spare_bytes = free_bytes.saturating_sub(self.config.merge_reserve_bytes);
            spare_bytes >= self.config.overlay_bytes as u64 || !rows.is_merging()
        };
        if self.is_sweep_paused && is_worthwhile(&*self.row_store) {
            self.is_sweep_paused = false;
        }

        if self.correct_key_bytes() {
            self.publish_again();
        }

        // A damaged store keeps its snapshot, because a newer one may no longer report the damage.
        if !self.layers.row_store.is_outdated() || self.damage().is_some() {
            return;
        }

        let renew = || self.layers.row_store.renewed(self.row_store.snapshot());
        let renewed = match &self.frozen {
            None => Some(renew()),
            // Do not renew the snapshot during a running flush: the row store may already contain the frozen
            // memtable's rows, which would count twice.
            Some(frozen) => frozen.progress.if_waiting(renew),
        };

        if let Some(row_store) = renewed {
            self.layers.row_store = row_store;
            self.publish_again();
        }
    }

    /// Freezes the overlay (memtable) for a flush, unless a flush is running or there is nothing to flush.
    /// Used at shutdown and before a snapshot.
    pub fn force_rotate(&mut self) -> Option<FlushJob> {
        if self.frozen.is_some() || self.damage().is_some() {
            return None;
        }
        if self.durable.position == self.position && !self.durable.sweep_is_behind() {
            return None;
        }

        // Start an empty overlay. Reads keep using the frozen one until its flush has ended.
        let bytes = self.active_bytes();
        let file_bytes = self.active_file_bytes();
        let file_bytes_max = self.active_file_bytes_max();
        let active = std::mem::take(&mut self.active);
        let next = Arc::new(self.layers.active.successor());
        let frozen = Arc::new(Frozen {
            overlay: std::mem::replace(&mut self.layers.active, next),
            system: active.system,
            guesses: active.guesses,
            clears: active.clears,
            key_count: active.key_count,
            position: self.position,
            bytes,
            file_bytes,
            file_bytes_max,
            table_bytes: self.table_bytes(),
            changes: active.changes,
            prefixes: Arc::clone(&self.prefixes),
            progress: Progress::default(),
        });
        self.layers.frozen = Some(Arc::clone(&frozen.overlay));
        self.frozen = Some(Arc::clone(&frozen));

        Some(FlushJob {
            row_store: Arc::clone(&self.row_store),
            durable: self.durable.clone(),
            history: Arc::clone(&self.layers.history),
            keys: Arc::clone(&self.layers.keys),
            frozen,
            retired: std::cell::Cell::new(self.retired.take()),
            sweep_rows: self.config.sweep_rows,
            table_bytes_before: self.flushed_table_bytes,
            overhead_bytes: self.config.overlay_bytes as u64 / 16,
            reserve_bytes: self.config.merge_reserve_bytes,
        })
    }

    /// Returns whether the active overlay (memtable) is full while the frozen one is still being flushed. The
    /// caller must then wait for the flush before it applies more entries.
    pub fn must_wait(&self) -> bool {
        self.frozen.is_some() && self.is_overlay_full() && self.damage().is_none()
    }

    /// Returns whether the active overlay (memtable) has reached the size at which it is flushed.
    pub fn is_overlay_full(&self) -> bool {
        self.active_bytes() >= self.config.overlay_bytes
    }

    /// Returns whether a flush is running.
    pub fn is_flushing(&self) -> bool {
        self.frozen.is_some()
    }

    /// Drops the flushed overlay (memtable). `index` is the return value of [`FlushJob::run`]. The result of
    /// a flush that was cancelled by a snapshot or by [`Store::discard`] is ignored.
    pub fn handle_flushed(&mut self, index: u64) -> Result<(), StoreError> {
        if self.is_discarded {
            self.frozen = None;
            return Ok(());
        }

        let expected = self.frozen.as_ref().map(|frozen| frozen.position.applied_index);
        // A flush that only removes garbage has the same index as the previous flush, and a cancelled flush
        // has a lower one.
        if expected != Some(index) && index < self.durable_index() {
            return Ok(());
        }

        let frozen = self.frozen.take();
        assert!(expected == Some(index), "a flush up to {index} ended, expected was {expected:?}");
        let outcome = frozen.as_ref().and_then(|frozen| frozen.progress.outcome());
        let (Some(frozen), Some(durable)) = (frozen, outcome) else {
            panic!("the flush up to {index} is said to have ended, and has not")
        };

        self.layers.sweep = Arc::new(durable.sweep.clone());
        self.durable = durable;
        self.plan_trim();
        self.flushes += 1;
        self.flushed_bytes_max += frozen.file_bytes_max;
        self.flushed_table_bytes = frozen.table_bytes;
        self.is_sweep_paused = self.durable.sweep.lacks_space;

        // The frozen overlay's rows are in the row store, so a new snapshot replaces the overlay.
        self.retired = Some((frozen, self.layers.row_store.cache()));
        self.layers.frozen = None;
        self.layers.flushed_revision = self.durable.position.revision;
        self.layers.row_store = CachedRows::of(self.row_store.snapshot());
        self.correct_key_bytes();

        // A published state older than the flush needs the previous snapshot of the row store, because the
        // new snapshot has only the newest change of each key. In that case, the next `publish` switches to
        // the new snapshot.
        if self.published.load().position.applied_index >= index {
            self.publish_again();
        }
        Ok(())
    }

    /// Returns the last flushed overlay once no reader uses it. Dropping it takes milliseconds, so the caller
    /// should do that on another thread.
    pub fn take_retired(&mut self) -> Option<impl Send + use<>> {
        self.retired.take_if(|(frozen, _)| Arc::strong_count(&frozen.overlay) == 1)
    }

    /// Frees the last flushed overlay (memtable) without waiting for the next flush. This takes milliseconds.
    pub fn free_retired(&mut self) {
        self.retired = None;
    }

    /// Starts a snapshot of the durable state at [`Store::durable_index`]. For a newer snapshot, flush first
    /// ([`Store::force_rotate`]). Entries applied later do not affect the snapshot.
    pub fn begin_snapshot(&self) -> SnapshotSource {
        SnapshotSource::new(self.layers.row_store.snapshot(), &self.durable)
    }

    /// Starts to receive a snapshot. The store remains usable until [`Store::install_snapshot`].
    pub fn begin_install(&self) -> Result<SnapshotSink, StoreError> {
        Ok(SnapshotSink::new(self.row_store.begin_replace()?, self.config.overlay_bytes))
    }

    /// Replaces the whole state with a received snapshot, durably. The snapshot must be newer than the
    /// applied state. Waits for a running flush, and cancels a flush that has not started.
    pub fn install_snapshot(&mut self, staged: StagedSnapshot) -> Result<(), StoreError> {
        let snapshot = staged.index();
        let applied = self.applied_index();
        if snapshot <= applied {
            return Err(StoreError::StaleSnapshot { snapshot, applied });
        }

        // A flush of the old state must not write to the new one.
        if let Some(frozen) = &self.frozen {
            frozen.progress.abandon();
        }
        staged.finish()?;

        let installed = Store::open(Arc::clone(&self.row_store), self.config.clone())?;
        let at = installed.applied_index();
        assert!(at == snapshot, "a snapshot at {snapshot} was installed, the row store is at {at}");
        self.resume_from(installed);
        Ok(())
    }

    /// Replaces this store's state with that of `other`, which uses the same row store, and publishes it to
    /// this store's readers.
    ///
    /// # Panics
    /// If `other` is behind this store.
    pub fn resume_from(&mut self, other: Store) {
        let from = self.applied_index();
        let to = other.applied_index();
        assert!(from <= to, "the store would go back from index {from} to {to}");

        // Existing readers hold this store's `published`, so it must survive the replacement.
        let published = Arc::clone(&self.published);
        let flushes = self.flushes;
        *self = Store { published, flushes, ..other };
        self.publish();
    }
}

fn decode(index: u64, entry: &Bytes) -> Result<(u64, Command), ApplyError> {
    command::decode(entry).map_err(|source| ApplyError::Undecodable { index, source })
}

fn rejection(result: CommandResult) -> Reply {
    Reply { result: Some(result), replayed: false }
}
