//! The flush: writes a frozen overlay to the row store in one sorted ingestion.
//!
//! It runs on its own thread, in parallel with the writer and the readers. It computes the counters that plain PUTs left
//! open, makes the count of keys exact, and removes some of the rows that compaction has made unreadable. Everything is
//! written atomically, including the applied index. So after a crash, the row store is at one index or the other, and
//! applying the log from there gives the same result.

pub(crate) mod frozen;
pub(crate) mod progress;
mod sweep;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use self::frozen::Frozen;
use self::progress::Stage;
use self::sweep::Slice;
use crate::error::{RowStoreError, StoreError};
use crate::format::durable::Durable;
use crate::format::rows::{
    self, ChangeAt, ChangeKind, HistoryRow, INLINE_VALUE_BYTES_MAX, KeyRow, META_KEY, TABLE_HISTORY,
    TABLE_KEYS,
};
use crate::mvcc::layers;
use crate::mvcc::overlay::{ClearChange, Lineage, OverlayRow};
use crate::mvcc::row_cache::Remembered;
use crate::row_store::{Change, RowSnapshot, RowStore};

/// Each flush checks up to this many bytes of rows that compaction made unreadable, or twice as many as it adds.
const SWEEP_BYTES: usize = 64 << 20;
/// The disk space that a flush needs in addition to its rows.
const ROOM_BYTES_LEAST: u64 = 1 << 20;

/// A flushed overlay, and the rows remembered from the row store beneath it.
pub(crate) type Retired = (Arc<Frozen>, Remembered);

/// A flush, to be run on another thread. Only one may run at a time.
pub struct FlushJob {
    pub(crate) row_store: Arc<dyn RowStore>,
    /// What the row store contains before the flush.
    pub(crate) durable: Durable,
    pub(crate) frozen: Arc<Frozen>,
    /// What the previous flush left to be freed.
    pub(crate) retired: Cell<Option<Retired>>,
    /// The minimum number of rows to check for removal.
    pub(crate) sweep_rows: usize,
}

impl FlushJob {
    /// The last entry that is durable after the flush.
    pub fn index(&self) -> u64 {
        self.frozen.position.applied_index
    }

    /// Writes the overlay durably, and returns the row store's new applied index. Does nothing if a snapshot was installed
    /// in the meantime, because the overlay's state no longer exists.
    ///
    /// If the disk is full ([`StoreError::is_no_room`]), nothing was written: the overlay is kept, and the job must be
    /// run again later. Any other failure is fatal to the node and is not retried.
    pub fn run(&self) -> Result<u64, StoreError> {
        drop(self.retired.take());
        if let Some(mut run) = self.frozen.progress.begin() {
            match self.write() {
                Ok(durable) => run.ended = Stage::Ended(Some(durable)),
                Err(error) => {
                    if error.is_no_room() {
                        run.ended = Stage::Waiting;
                    }
                    return Err(error);
                }
            }
        }
        Ok(self.index())
    }

    /// Checks that the disk has room for everything, so that an attempt does not take the last space from the log.
    fn has_room(&self) -> Result<(), RowStoreError> {
        let free = self.row_store.free_bytes()?;
        // Small values are written twice: with their keys and in history.
        let needed = 2 * self.frozen.bytes as u64 + ROOM_BYTES_LEAST;
        if free >= needed {
            return Ok(());
        }
        let message = format!("the disk has {free} bytes free, but up to {needed} may be needed");
        Err(RowStoreError { call: "flush", message, no_room: true })
    }

    fn write(&self) -> Result<Durable, StoreError> {
        self.has_room()?;
        // Not earlier: a flush that waits for room must not keep replaced files on the disk.
        let beneath = &*self.row_store.snapshot();
        let changes = self.resolve(beneath)?;
        // Remove rows at least as fast as new ones arrive, or history would grow.
        let slice = Slice {
            rows: self.sweep_rows.max(2 * self.frozen.changes),
            bytes: SWEEP_BYTES.max(2 * self.frozen.bytes),
        };
        let sweep = sweep::plan(beneath, &self.durable, self.frozen.position.compacted, slice)?;

        let durable =
            Durable { position: self.frozen.position, live_keys: changes.live_keys, sweep: sweep.done };
        let mut small: BTreeMap<Bytes, Option<Bytes>> =
            sweep.removed.into_iter().map(|key| (key, None)).collect();
        small.extend(self.frozen.small.iter().map(|(key, value)| (key.clone(), value.clone())));
        small.insert(Bytes::from_static(META_KEY), Some(Bytes::from(durable.to_row().encode_to_vec())));

        let large =
            changes.keys.iter().map(KeyChange::row).chain(changes.history.iter().map(PastChange::row));
        let mut rows = Merge { large: large.peekable(), small: small.into_iter().peekable() };
        self.row_store.ingest(&mut rows)?;
        // The rows are there now, so this must not be tried again.
        self.row_store.persist().map_err(|error| RowStoreError { no_room: false, ..error })?;
        if let Some((clear, _)) = &durable.sweep.clear {
            self.row_store
                .abandon(rows::number_key(TABLE_HISTORY, 0)..rows::number_key(TABLE_HISTORY, *clear));
        }
        Ok(durable)
    }

    /// Computes the counters of every change.
    fn resolve(&self, row_store: &dyn RowSnapshot) -> Result<Changes<'_>, StoreError> {
        let mut changes = Changes::default();
        let mut wrong_guesses = 0;
        for (key, rows) in self.frozen.overlay.iter() {
            let mut beneath: Option<Option<KeyRow>> = None;
            for (newer, (revision, row)) in rows.enumerate() {
                let asks = row.previous.is_none() || matches!(row.lineage, Lineage::Under { .. });
                if asks && beneath.is_none() {
                    beneath = Some(layers::newest_in_row_store(row_store, &key)?);
                }
                let base = beneath.as_ref().and_then(Option::as_ref);
                let (create_revision, version) = layers::counters(row.lineage, base);
                if is_wrong_guess(row.lineage, || Ok(base.cloned()))? {
                    wrong_guesses += 1;
                }
                let previous = row.previous.unwrap_or_else(|| base.map(KeyRow::at).unwrap_or_default());
                let change = KeyChange { key: key.clone(), revision, create_revision, version, row };
                if newer == 0 {
                    changes.keys.push(change.clone());
                }
                changes.history.push(PastChange::Key { change, previous });
            }
        }
        changes.history.extend(self.frozen.clears.iter().copied().map(PastChange::Clear));
        changes.history.sort_unstable_by(|one, other| one.place().cmp(&other.place()));
        changes.live_keys = self.frozen.tally.apply_to(self.durable.live_keys, wrong_guesses);
        Ok(changes)
    }
}

/// The changes in an overlay, with their counters.
#[derive(Default)]
struct Changes<'a> {
    /// The newest change of each key, in order of keys.
    keys: Vec<KeyChange<'a>>,
    /// All changes, in order of revision.
    history: Vec<PastChange<'a>>,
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
        let inline = !self.row.deleted && self.row.value.len() <= INLINE_VALUE_BYTES_MAX;
        let row = KeyRow {
            revision: self.revision,
            create_revision: self.create_revision,
            version: self.version,
            deleted: self.row.deleted,
            content_type: self.row.content_type.clone(),
            value: inline.then(|| self.row.value.clone()),
            lease: self.row.lease,
            shared: self.row.shared,
        };
        (rows::row_key(TABLE_KEYS, &self.key), Some(Bytes::from(row.encode_to_vec())))
    }
}

enum PastChange<'a> {
    Key { change: KeyChange<'a>, previous: ChangeAt },
    Clear(ClearChange),
}

impl PastChange<'_> {
    /// The order of the rows.
    fn place(&self) -> (u64, &[u8]) {
        match self {
            PastChange::Key { change, .. } => (change.revision, &change.key),
            PastChange::Clear(clear) => (clear.revision, &[]),
        }
    }

    fn row(&self) -> Change {
        let row = match self {
            PastChange::Key { change, previous } => HistoryRow {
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
            PastChange::Clear(clear) => HistoryRow {
                kind: ChangeKind::Clear as i32,
                create_revision: clear.deleted,
                previous: clear.previous,
                ..HistoryRow::default()
            },
        };
        let key = match self {
            PastChange::Key { change, .. } => {
                let at = ChangeAt { revision: change.revision, shared: change.row.shared };
                rows::history_key(at, &change.key)
            }
            PastChange::Clear(clear) => rows::number_key(TABLE_HISTORY, clear.revision),
        };
        (key, Some(Bytes::from(row.encode_to_vec())))
    }
}

/// Merges two sorted streams. If both have a key, the large one wins, so that a row that is being rewritten is not
/// removed.
struct Merge<L: Iterator<Item = Change>, S: Iterator<Item = Change>> {
    large: Peekable<L>,
    small: Peekable<S>,
}

impl<L: Iterator<Item = Change>, S: Iterator<Item = Change>> Iterator for Merge<L, S> {
    type Item = Change;

    fn next(&mut self) -> Option<Change> {
        match (self.large.peek(), self.small.peek()) {
            (Some((large, _)), Some((small, _))) if small < large => self.small.next(),
            (Some((large, _)), Some((small, _))) if small == large => {
                self.small.next();
                self.large.next()
            }
            (Some(_), _) => self.large.next(),
            (None, _) => self.small.next(),
        }
    }
}

fn is_wrong_guess(
    lineage: Lineage,
    beneath: impl FnOnce() -> Result<Option<KeyRow>, StoreError>,
) -> Result<bool, StoreError> {
    match lineage {
        Lineage::Under { guessed_new: true, floor, .. } => {
            Ok(beneath()?.is_some_and(|row| layers::is_live(&row, floor)))
        }
        _ => Ok(false),
    }
}
