//! The flush: writes a frozen overlay (memtable) to the row store in one sorted ingestion.
//!
//! The flush runs on its own thread, in parallel with the writer and the readers. It computes the version
//! counters that blind puts (puts without a read) deferred, makes the key count exact, and [sweeps](sweep)
//! some of the rows that compaction has made unreadable.
//!
//! Everything is written atomically, including the applied index. After a crash, the row store is therefore
//! at the old or the new index, and replaying the log from either gives the same result.

pub(crate) mod frozen;
pub(crate) mod progress;
mod sweep;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use self::frozen::Frozen;
use self::progress::Stage;
use self::sweep::Budget;
use crate::error::{FailureKind, RowStoreError, StoreError};
use crate::format::durable::Durable;
use crate::format::periods::{self, Period};
use crate::format::rows::{
    self, ChangeAt, ChangeKind, HistoryRow, INLINE_VALUE_BYTES_MAX, KeyRow, META_KEY, TABLE_HISTORY,
    TABLE_KEYS, TABLE_STAMPS,
};
use crate::format::stamps::{BLOCK_REVISIONS, StampBlock};
use crate::mvcc::history_index::{HistoryIndex, Segment};
use crate::mvcc::key_index::KeyIndex;
use crate::mvcc::layers;
use crate::mvcc::overlay::{ClearChange, Counters, OverlayRow};
use crate::mvcc::read_point::ReadPoint;
use crate::mvcc::row_cache::RowCache;
use crate::row_store::{Change, RowSnapshot, RowStore};

/// Each flush sweeps up to this many bytes for garbage, or twice as many as the flush adds if that is more.
const SWEEP_BYTES: usize = 64 << 20;
/// A sweep may take the free space beyond the merges' reserve divided by this number.
const SWEEP_SPACE_DIVISOR: u64 = 2;
/// Without such space, and once merges have ended, it may take the free space divided by this number.
const LAST_RESORT_DIVISOR: u64 = 8;
/// The approximate size of a history row on disk, without its key and value.
const HISTORY_ROW_BYTES: u64 = 40;
/// The approximate size of a key's row on disk, without its key and value.
const KEY_ROW_BYTES: u64 = 24;

/// Returns the free space that a flush of up to `bytes` waits for. It leaves four times what it takes, up to
/// half of the merges' reserve, so that a member whose store outgrows its volume can still vote and merge.
pub fn flush_needs_bytes(bytes: u64, reserve_bytes: u64) -> u64 {
    bytes + (4 * bytes).min(reserve_bytes / 2)
}

/// Estimates the space that the first change of a key takes on disk. A small value is stored twice: with its
/// key, and in the history.
pub(crate) fn file_bytes(key_len: usize, value_len: usize) -> u64 {
    HISTORY_ROW_BYTES + (key_len + value_len) as u64 + key_row_bytes(key_len, value_len as u64)
}

fn key_row_bytes(key_len: usize, value_len: u64) -> u64 {
    let inline_bytes = if value_len <= INLINE_VALUE_BYTES_MAX as u64 { value_len } else { 0 };
    KEY_ROW_BYTES + key_len as u64 + inline_bytes
}

/// A flushed overlay (memtable) and the row cache that was in use with it, both waiting to be freed.
pub(crate) type Retired = (Arc<Frozen>, RowCache);

/// A flush, to be run on another thread. Only one may run at a time.
pub struct FlushJob {
    pub(crate) row_store: Arc<dyn RowStore>,
    /// The state of the row store before the flush.
    pub(crate) durable: Durable,
    pub(crate) frozen: Arc<Frozen>,
    /// The indexes to which the flush adds its changes.
    pub(crate) history: Arc<HistoryIndex>,
    pub(crate) keys: Arc<KeyIndex>,
    /// Memory from the previous flush, which this job frees.
    pub(crate) retired: Cell<Option<Retired>>,
    /// The minimum number of rows that this flush scans for garbage.
    pub(crate) sweep_rows: usize,
    /// The approximate size of the replies, leases and lock requests before the flush.
    pub(crate) table_bytes_before: u64,
    /// The disk space that the flush needs in addition to its rows, as for the manifest.
    pub(crate) overhead_bytes: u64,
    /// See [`StoreConfig::merge_reserve_bytes`](crate::StoreConfig::merge_reserve_bytes).
    pub(crate) reserve_bytes: u64,
}

impl FlushJob {
    /// Returns the index of the last entry that this flush makes durable.
    pub fn index(&self) -> u64 {
        self.frozen.position.applied_index
    }

    /// Writes the overlay (memtable) durably, and returns the row store's new applied index. Does nothing if
    /// a snapshot has replaced the store's state in the meantime.
    ///
    /// If the disk is full ([`StoreError::is_disk_full`]), nothing is written, and the job must be run again
    /// later. Any other failure is not retried.
    pub fn run(&self) -> Result<u64, StoreError> {
        drop(self.retired.take());
        let Some(mut run) = self.frozen.progress.begin() else { return Ok(self.index()) };

        match self.write() {
            Ok(durable) => {
                run.ended = Stage::Ended(Some(Box::new(durable)));
                Ok(self.index())
            }
            Err(error) => {
                // After any other error, the guard records the flush as failed.
                if error.is_disk_full() {
                    run.ended = Stage::Waiting;
                }
                Err(error)
            }
        }
    }

    /// Checks for free space before the flush writes, so that a failing flush does not take the last free
    /// space from the log. Returns the space that the sweep may take.
    fn check_free_space(&self) -> Result<u64, RowStoreError> {
        let free = self.row_store.free_bytes()?;
        let needed = flush_needs_bytes(self.frozen.file_bytes_max, self.reserve_bytes) + self.overhead_bytes;
        if free < needed {
            let message = format!("the disk has {free} bytes free, but up to {needed} may be needed");
            return Err(RowStoreError { call: "flush", message, kind: FailureKind::NoSpace });
        }

        // Tombstones take space before a merge frees any. They use the merges' reserve only if nothing else
        // is left to merge.
        let left_bytes = free - self.frozen.file_bytes_max - self.overhead_bytes;
        let spare_bytes = left_bytes.saturating_sub(self.reserve_bytes) / SWEEP_SPACE_DIVISOR;
        let last_resort_bytes =
            if self.row_store.is_merging() { 0 } else { left_bytes / LAST_RESORT_DIVISOR };
        Ok(spare_bytes.max(last_resort_bytes))
    }

    /// Writes the overlay (memtable) and the sweep's deletions in one ingestion, and returns the new durable
    /// state.
    fn write(&self) -> Result<Durable, StoreError> {
        let space_bytes = self.check_free_space()?;

        // Take the row store snapshot only now: a flush that waits for disk space must not pin obsolete
        // files.
        let beneath = &*self.row_store.snapshot();
        let changes = self.resolve(beneath)?;

        // Remove garbage rows at least as fast as new rows arrive, or the history on disk would keep growing.
        let budget = Budget {
            rows: self.sweep_rows.max(2 * self.frozen.changes),
            bytes: SWEEP_BYTES.max(2 * self.frozen.bytes),
            space_bytes,
        };
        let sweep = sweep::plan(beneath, &self.durable, &self.frozen, budget)?;

        // Collect and sort all rows other than the new keys and history, including the new metadata row.
        let position = self.frozen.position;
        let (periods, key_bytes) = self.account_for(&changes.history);
        let live_keys = changes.live_keys;
        let durable = Durable { position, live_keys, sweep: sweep.done, periods, key_bytes: Some(key_bytes) };
        let mut system: BTreeMap<Bytes, Option<Bytes>> = sweep.rows.into_iter().collect();
        system.extend(self.frozen.system.iter());
        system.extend(self.stamp_rows(beneath, durable.sweep.swept)?);
        system.insert(Bytes::from_static(META_KEY), Some(Bytes::from(durable.to_row().encode_to_vec())));

        // Encode the keys and the history while the row store ingests them, and index the history along the
        // way.
        let revisions = self.durable.position.revision + 1..=durable.position.revision;
        let mut segment = Segment::new(revisions.clone());
        let history = changes.history.iter().map(|change| {
            let (at, row) = change.row();
            segment.push(at, &row);
            (rows::history_key(at, &row.key), Some(Bytes::from(row.encode_to_vec())))
        });
        let keyspace = changes.keys.iter().map(KeyChange::row).chain(history);
        let mut rows = Merge { keyspace: keyspace.peekable(), system: system.into_iter().peekable() };
        self.row_store.ingest(&mut rows)?;
        // The flushed rows are already in the row store, so the flush must not be retried if a later step
        // fails.
        self.row_store.persist().map_err(|error| RowStoreError { kind: FailureKind::Other, ..error })?;

        // While any journal has entries, rows below the clear may still be read.
        if let Some((clear, _)) = &durable.sweep.clear
            && durable.sweep.journals.is_empty()
        {
            self.row_store
                .abandon(rows::number_key(TABLE_HISTORY, 0)..rows::number_key(TABLE_HISTORY, *clear));
        }

        // Bring the in-memory indexes up to the new rows.
        if !revisions.is_empty() {
            self.history.insert(segment);
        }
        self.history.prune(durable.position.compacted);
        let point = ReadPoint { revision: position.revision, clear: position.last_clear };
        let entries = changes.keys.iter().map(|change| change.index_entry(point.clear));
        self.keys.advance(&self.durable, point, entries);

        Ok(durable)
    }

    /// Returns the periods of the history and the size of the keys after this flush.
    fn account_for(&self, history: &[HistoryChange<'_>]) -> (Arc<[Period]>, u64) {
        let position = &self.frozen.position;
        let earlier = &self.durable.periods;
        let mut key_bytes = self.durable.key_bytes.unwrap_or_default();

        // The oldest releases recorded no periods, so the first one may include their history.
        let is_complete = !earlier.is_empty() || self.durable.position.revision <= position.compacted;

        let revisions = history.chunk_by(|one, next| one.revision() == next.revision()).map(|changes| {
            let reclaimable = changes.iter().map(|change| match change {
                HistoryChange::Key { replaced_bytes, .. } => *replaced_bytes,
                // A clear deletes keys without reading them, so their size can only be estimated.
                HistoryChange::Clear(_) => key_bytes,
            });
            let period = Period {
                last_revision: changes[0].revision(),
                end_ms: position.time_ms,
                bytes: changes.iter().map(HistoryChange::bytes).sum(),
                reclaimable_bytes: reclaimable.sum(),
                is_complete,
            };

            let added_bytes =
                period.bytes + changes.iter().map(HistoryChange::new_key_row_bytes).sum::<u64>();
            key_bytes = (key_bytes + added_bytes).saturating_sub(period.reclaimable_bytes);
            period
        });
        let periods = periods::record(earlier, revisions, position.compacted);
        (periods, (key_bytes + self.frozen.table_bytes).saturating_sub(self.table_bytes_before))
    }

    /// Returns the rows for the memtable's stamps, and the deletions of the blocks that this flush has swept.
    fn stamp_rows(&self, row_store: &dyn RowSnapshot, swept: u64) -> Result<Vec<Change>, StoreError> {
        let key = |revision| rows::number_key(TABLE_STAMPS, revision);
        let mut changes = Vec::new();

        let was_swept = self.durable.sweep.swept;
        if was_swept < swept {
            for row in row_store.scan(Bound::Included(&key(was_swept)), Bound::Excluded(&key(swept))) {
                changes.push((row?.0, None));
            }
        }

        // A block has consecutive revisions, and is stored under the last of them.
        let stamps: Vec<_> = self.frozen.overlay.stamps().collect();
        let runs = stamps.chunk_by(|one, next| one.revision + 1 == next.revision);
        for block in runs.flat_map(|run| run.chunks(BLOCK_REVISIONS)) {
            let last_revision = block[block.len() - 1].revision;
            changes.push((key(last_revision), Some(StampBlock::new(block).encode_to_vec().into())));
        }
        Ok(changes)
    }

    /// Computes the `create_revision` and `version` of every change in the memtable.
    fn resolve(&self, row_store: &dyn RowSnapshot) -> Result<Changes<'_>, StoreError> {
        let mut changes = Changes::default();
        let mut wrong_guesses = 0;

        for (key, rows) in self.frozen.overlay.iter() {
            // The key's row in the row store is looked up at most once, and only if a change needs it.
            let mut beneath: Option<Option<KeyRow>> = None;
            let mut rows = rows.enumerate().peekable();
            while let Some((newer_changes, (revision, row))) = rows.next() {
                // The lookup supplies a blind put's predecessor and counters, or a deleted value's length.
                let replaces_flushed =
                    row.previous.is_none_or(|at| at.revision <= self.durable.position.revision);
                let needs_lookup = row.previous.is_none()
                    || row.deleted && replaces_flushed && row.previous_len.is_none()
                    || matches!(row.counters, Counters::Deferred { .. });
                if needs_lookup && beneath.is_none() {
                    beneath = Some(layers::newest_in_row_store(row_store, &key)?);
                }
                let base = beneath.as_ref().and_then(Option::as_ref);

                let (create_revision, version) = layers::resolve_counters(row.counters, base);
                if is_wrong_guess(row.counters, base) {
                    wrong_guesses += 1;
                }

                // Every change goes into the history, and the newest also becomes the key's row.
                let previous = row.previous.unwrap_or_else(|| base.map(KeyRow::at).unwrap_or_default());
                let change = KeyChange { key: key.clone(), revision, create_revision, version, row };
                if newer_changes == 0 {
                    changes.keys.push(change.clone());
                }

                // Estimate the space that compacting this change will free.
                let replaced_len = match rows.peek() {
                    Some((_, (_, older))) => (version > 1).then_some(older.value.len() as u64),
                    // The key rows of old releases lack the length, which is then presumed to be unchanged.
                    None if replaces_flushed && version > 1 => {
                        let known_len = base.and_then(KeyRow::value_len).or(row.previous_len.map(u64::from));
                        Some(known_len.unwrap_or(row.value.len() as u64))
                    }
                    None => None,
                };
                let replaced_bytes = replaced_len.map_or(0, |len| {
                    let history_bytes = HISTORY_ROW_BYTES + key.len() as u64 + len;
                    // A deletion also takes its own history row and the key's row with it.
                    let deletion_bytes = HISTORY_ROW_BYTES + key.len() as u64 + key_row_bytes(key.len(), len);
                    history_bytes + if row.deleted { deletion_bytes } else { 0 }
                });
                changes.history.push(HistoryChange::Key { change, previous, replaced_bytes });
            }
        }

        changes.history.extend(self.frozen.clears.iter().copied().map(HistoryChange::Clear));
        changes.history.sort_unstable_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        changes.live_keys = self.frozen.key_count.apply_to(self.durable.live_keys, wrong_guesses);
        Ok(changes)
    }
}

/// The changes in an overlay (memtable), with their `create_revision` and `version`.
#[derive(Default)]
struct Changes<'a> {
    /// The newest change of each key, in order of keys.
    keys: Vec<KeyChange<'a>>,
    /// All changes, in order of revision.
    history: Vec<HistoryChange<'a>>,
    live_keys: u64,
}

#[derive(Clone)]
struct KeyChange<'a> {
    key: Bytes,
    revision: u64,
    create_revision: u64,
    version: u64,
    row: &'a OverlayRow,
}

impl KeyChange<'_> {
    fn row(&self) -> Change {
        let row = self.key_row(!self.row.deleted && self.row.value.len() <= INLINE_VALUE_BYTES_MAX);
        (rows::row_key(TABLE_KEYS, &self.key), Some(Bytes::from(row.encode_to_vec())))
    }

    /// Returns the change's entry for the key index, given the revision of the newest clear (delete-all).
    fn index_entry(&self, clear: u64) -> (&[u8], Option<KeyRow>) {
        (&self.key, Some(self.key_row(false)).filter(|row| layers::is_live(row, clear)))
    }

    fn key_row(&self, inline: bool) -> KeyRow {
        KeyRow {
            revision: self.revision,
            create_revision: self.create_revision,
            version: self.version,
            deleted: self.row.deleted,
            content_type: self.row.content_type.clone(),
            value: inline.then(|| self.row.value.clone()),
            lease: self.row.lease,
            shared: self.row.shared,
            value_bytes: (!inline && !self.row.deleted).then_some(self.row.value.len() as u64),
        }
    }
}

enum HistoryChange<'a> {
    Key {
        change: KeyChange<'a>,
        previous: ChangeAt,
        /// The approximate size of the history row that this change has overwritten or deleted.
        replaced_bytes: u64,
    },
    Clear(ClearChange),
}

impl HistoryChange<'_> {
    /// Estimates the size of the history row.
    fn bytes(&self) -> u64 {
        let HistoryChange::Key { change, .. } = self else { return HISTORY_ROW_BYTES };
        let key_copies = if change.row.shared { 2 } else { 1 };
        HISTORY_ROW_BYTES + (key_copies * change.key.len() + change.row.value.len()) as u64
    }

    /// Estimates the size of the key's row if this change creates the key.
    fn new_key_row_bytes(&self) -> u64 {
        match self {
            HistoryChange::Key { change, .. } if change.version == 1 => {
                key_row_bytes(change.key.len(), change.row.value.len() as u64)
            }
            _ => 0,
        }
    }

    fn revision(&self) -> u64 {
        self.sort_key().0
    }

    /// Returns the sort key of the history row.
    fn sort_key(&self) -> (u64, &[u8]) {
        match self {
            HistoryChange::Key { change, .. } => (change.revision, &change.key),
            HistoryChange::Clear(clear) => (clear.revision, &[]),
        }
    }

    fn row(&self) -> (ChangeAt, HistoryRow) {
        let row = match self {
            HistoryChange::Key { change, previous, .. } => HistoryRow {
                kind: if change.row.deleted { ChangeKind::Delete } else { ChangeKind::Put } as i32,
                key: change.key.clone(),
                create_revision: change.create_revision,
                version: change.version,
                previous: previous.revision,
                previous_shared: previous.shared,
                lease: change.row.lease,
                content_type: change.row.content_type.clone(),
                value: change.row.value.clone(),
                nth: change.row.nth,
            },
            HistoryChange::Clear(clear) => HistoryRow {
                kind: ChangeKind::Clear as i32,
                create_revision: clear.deleted,
                previous: clear.previous,
                ..HistoryRow::default()
            },
        };

        let at = match self {
            HistoryChange::Key { change, .. } => change.row.at(change.revision),
            HistoryChange::Clear(clear) => ChangeAt { revision: clear.revision, shared: false },
        };
        (at, row)
    }
}

/// Merges two sorted streams of rows. For equal keys, `keyspace` wins, so that garbage collection (the sweep)
/// cannot delete a row that is being rewritten.
struct Merge<L: Iterator<Item = Change>, S: Iterator<Item = Change>> {
    keyspace: Peekable<L>,
    system: Peekable<S>,
}

impl<L: Iterator<Item = Change>, S: Iterator<Item = Change>> Iterator for Merge<L, S> {
    type Item = Change;

    fn next(&mut self) -> Option<Change> {
        match (self.keyspace.peek(), self.system.peek()) {
            (Some((keyspace, _)), Some((system, _))) if system < keyspace => self.system.next(),
            (Some((keyspace, _)), Some((system, _))) if system == keyspace => {
                self.system.next();
                self.keyspace.next()
            }
            (Some(_), _) => self.keyspace.next(),
            (None, _) => self.system.next(),
        }
    }
}

/// Returns whether a blind put counted its key as new, although `beneath` shows that the key existed.
fn is_wrong_guess(counters: Counters, beneath: Option<&KeyRow>) -> bool {
    match counters {
        Counters::Deferred { guessed_new: true, floor, .. } => {
            beneath.is_some_and(|row| layers::is_live(row, floor))
        }
        _ => false,
    }
}
