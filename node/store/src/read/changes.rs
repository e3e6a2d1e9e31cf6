//! The sequence of changes, read in pages for watchers.
//!
//! Changes come from three sources, oldest first: the row store's history table, the frozen overlay
//! (memtable) and the active overlay. A reader of a few keys finds their changes through each source's index,
//! so its cost does not grow with the changes to other keys.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::history::{Before, HistoryError};
use super::view::View;
use crate::command::Value;
use crate::error::StoreError;
use crate::format::journal::{self, EntryKind};
use crate::format::rows::{self, ALL_KEYS, ChangeKind, HistoryRow, KeyRange, KeyRow, TABLE_HISTORY};
use crate::mvcc::history_index::{Entry, Segment};
use crate::mvcc::layers::{self, Layers, Values};
use crate::mvcc::overlay::{Ordered, Overlay};
use crate::row_store::RowSnapshot;

/// Searching a segment of the history index counts as visiting this many changes, because it may have to be
/// loaded.
const SEGMENT_ROWS: usize = 16;

/// A change in the store's history: a put, a deletion, or the deletion of all keys.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// The revision of the change.
    pub revision: u64,
    /// The kind of change, with its key and value.
    pub what: Changed,
    /// The key's previous change, if known. Pass it to [`View::value_before`].
    pub before: Option<Before>,
    /// The number of the operation that made the change, if it was part of
    /// [`EtcdTxn`](crate::command::EtcdTxn). The changes of one revision are sorted by key, not by operation.
    pub nth: u32,
}

/// The kinds of change.
#[derive(Debug, Clone, PartialEq)]
pub enum Changed {
    /// A key was set.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Value,
    },
    /// A key was deleted.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// All existing keys were deleted: those that [`View::page_at`] returns for the previous revision.
    Clear,
}

/// A page of changes in revision order. A revision is never split between pages.
#[derive(Debug, Clone, PartialEq)]
pub struct Changes {
    /// The changes to the keys that match the reader's filter, and every clear (delete-all).
    pub items: Vec<Change>,
    /// The last revision that this page of changes covers.
    pub through: u64,
}

impl View {
    /// Returns the changes above revision `after` to the keys in a range. Stops after visiting about
    /// `rows_max` changes or collecting about `bytes_max` bytes, but always completes the last revision.
    pub fn changes(
        &self,
        after: u64,
        keys: KeyRange<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, HistoryError> {
        self.changes_until(after, self.revision(), keys, rows_max, bytes_max)
    }

    /// Returns changes like [`View::changes`], but none above the revision `last`.
    pub(super) fn changes_until(
        &self,
        after: u64,
        last: u64,
        keys: KeyRange<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, HistoryError> {
        self.check_keys(keys)?;
        self.check_readable(after)?;
        let wanted = |key: &[u8]| RangeBounds::<[u8]>::contains(&keys, key);
        Ok(ChangePage::new(after, keys, wanted, rows_max, bytes_max).read(self, last)?)
    }

    /// Returns the changes above revision `after` to keys that match `wanted`, for watchers that are nearly
    /// caught up. Unlike [`View::changes`], this succeeds even if `after` has been compacted, as long as all
    /// later changes are still in memory.
    pub fn recent_changes(
        &self,
        after: u64,
        wanted: impl Fn(&[u8]) -> bool,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, HistoryError> {
        self.check_keys(ALL_KEYS)?;
        if after >= self.revision() || after < self.state.layers.flushed_through(self.revision()) {
            self.check_readable(after)?;
        }
        Ok(ChangePage::new(after, ALL_KEYS, wanted, rows_max, bytes_max).read(self, self.revision())?)
    }
}

/// A page of changes under construction.
struct ChangePage<'a, W> {
    items: Vec<Change>,
    /// A range that contains every key that `wanted` accepts.
    keys: KeyRange<'a>,
    wanted: W,
    rows: usize,
    bytes: usize,
    rows_max: usize,
    bytes_max: usize,
    /// The last revision that the page covers.
    through: u64,
}

impl<'a, W: Fn(&[u8]) -> bool> ChangePage<'a, W> {
    fn new(after: u64, keys: KeyRange<'a>, wanted: W, rows_max: usize, bytes_max: usize) -> Self {
        ChangePage { items: Vec::new(), keys, wanted, rows: 0, bytes: 0, rows_max, bytes_max, through: after }
    }

    fn read(mut self, view: &View, newest: u64) -> Result<Changes, StoreError> {
        let is_complete = self.fill(view, newest)?;
        Ok(Changes { items: self.items, through: if is_complete { newest } else { self.through } })
    }

    /// Adds the changes up to `newest` from each source, oldest first. Returns `false` if the page is full.
    fn fill(&mut self, view: &View, newest: u64) -> Result<bool, StoreError> {
        let layers = &view.state.layers;
        if let Some(kept) = view.state.kept
            && !self.add_journal(layers, kept.id, newest)?
        {
            return Ok(false);
        }
        if !self.add_flushed(layers, layers.flushed_through(newest))? {
            return Ok(false);
        }

        let flushed = |key: &[u8]| layers::newest_in_row_store(&*layers.row_store, key);
        if let Some(frozen) = &layers.frozen
            && !self.add_overlay(frozen, newest, flushed)?
        {
            return Ok(false);
        }
        self.add_overlay(&layers.active, newest, |key| layers.newest_beneath(key))
    }

    /// Returns whether the page is full and must end before `revision`.
    fn is_full_before(&self, revision: u64) -> bool {
        let is_full = self.rows >= self.rows_max.max(1) || self.bytes >= self.bytes_max;
        is_full && revision > self.through
    }

    /// Adds a change if its key is wanted. An empty key stands for a clear (delete-all), which is always
    /// wanted.
    fn add(
        &mut self,
        revision: u64,
        key: &[u8],
        before: Option<Before>,
        change: impl FnOnce() -> Result<(Changed, u32), StoreError>,
    ) -> Result<(), StoreError> {
        self.rows += 1;
        self.through = revision;

        if key.is_empty() || (self.wanted)(key) {
            let (what, nth) = change()?;
            self.bytes += key.len();
            if let Changed::Put { value, .. } = &what {
                self.bytes += value.value.len();
            }
            self.items.push(Change { revision, what, before, nth });
        }
        Ok(())
    }

    fn add_row(&mut self, revision: u64, row: HistoryRow) -> Result<(), StoreError> {
        let key = row.key.clone();
        let before = Before(row.before());
        let nth = row.nth;
        self.add(revision, &key, Some(before), || Ok((changed(revision, row)?, nth)))
    }

    /// Adds a kept prefix's remaining changes among the swept revisions. Returns `false` if the page is full.
    fn add_journal(&mut self, layers: &Layers, id: u64, newest: u64) -> Result<bool, StoreError> {
        let row_store = &*layers.row_store;
        let last = layers.sweep.swept.min(newest);

        for entry in journal::entries(row_store, id, self.through + 1..=last) {
            let entry = entry?;
            if self.is_full_before(entry.revision) {
                return Ok(false);
            }

            // The clear has an entry of its own, and its effect on one key is not a separate change.
            if entry.row.kind() != EntryKind::ClearedKey {
                self.add(entry.revision, &entry.key, Some(Before(entry.replaced())), || {
                    let row = layers::retained_row(row_store, entry.at(), &entry.key)?;
                    let nth = row.nth;
                    Ok((changed(entry.revision, row)?, nth))
                })?;
            }
        }

        self.through = self.through.max(last);
        Ok(true)
    }

    /// Adds the remaining changes up to `flushed`, the row store's revision. Returns `false` if the page is
    /// full.
    fn add_flushed(&mut self, layers: &Layers, flushed: u64) -> Result<bool, StoreError> {
        let row_store = &*layers.row_store;

        // A reader of all keys needs every row, so the index cannot help.
        if self.keys == ALL_KEYS && self.through < flushed {
            return self.add_scanned(row_store, flushed);
        }

        while self.through < flushed {
            if self.is_full_before(self.through + 1) {
                return Ok(false);
            }

            let segment = layers.history.get_or_load(row_store, self.through + 1..=flushed)?;
            let last = segment.last_revision().min(flushed);
            // A scan is faster than a lookup for each row.
            let is_complete = if segment.is_mostly_in(self.keys) {
                self.add_scanned(row_store, last)?
            } else {
                self.add_indexed(row_store, &segment, last)?
            };
            if !is_complete {
                return Ok(false);
            }

            self.through = last;
            self.rows += SEGMENT_ROWS;
        }
        Ok(true)
    }

    /// Adds the remaining changes up to `last` by scanning the history table. Returns `false` if the page is
    /// full.
    fn add_scanned(&mut self, row_store: &dyn RowSnapshot, last: u64) -> Result<bool, StoreError> {
        let start = rows::number_key(TABLE_HISTORY, self.through + 1);
        let end = rows::number_key(TABLE_HISTORY, last + 1);
        for row in row_store.scan(Bound::Included(&start), Bound::Excluded(&end)) {
            let (row_key, row) = row?;
            let revision = rows::parse_history_key(&row_key)?.revision;
            if self.is_full_before(revision) {
                return Ok(false);
            }
            self.add_row(revision, rows::decode(&row_key, row)?)?;
        }
        Ok(true)
    }

    /// Adds a segment's remaining changes up to `last` by looking up their rows. Returns `false` if the page
    /// is full.
    fn add_indexed(
        &mut self,
        row_store: &dyn RowSnapshot,
        segment: &Segment,
        last: u64,
    ) -> Result<bool, StoreError> {
        let remaining = self.through + 1..=last;
        let mut entries: Vec<&Entry> =
            segment.changes_in(self.keys).filter(|entry| remaining.contains(&entry.revision)).collect();
        // The sort is stable, so the changes of each revision stay in key order.
        entries.sort_by_key(|entry| entry.revision);

        for entry in entries {
            if self.is_full_before(entry.revision) {
                return Ok(false);
            }
            self.add_row(entry.revision, layers::retained_row(row_store, entry.at(), segment.key(entry))?)?;
        }
        Ok(true)
    }

    /// Adds the remaining changes of an overlay (memtable). Returns `false` if the page is full.
    fn add_overlay(
        &mut self,
        overlay: &Overlay,
        newest: u64,
        beneath: impl Fn(&[u8]) -> Result<Option<KeyRow>, StoreError>,
    ) -> Result<bool, StoreError> {
        for ordered in overlay.changes_for(self.keys, self.through) {
            let revision = ordered.revision();
            if revision > newest {
                break;
            }
            if self.is_full_before(revision) {
                return Ok(false);
            }

            match ordered {
                Ordered::Clear(_) => self.add(revision, &[], None, || Ok((Changed::Clear, 0)))?,
                Ordered::Key { key, .. } => {
                    self.add(revision, key, None, || {
                        unflushed_change(overlay, key, revision, || beneath(key))
                    })?;
                }
            }
        }
        Ok(true)
    }
}

/// Returns a key's change in an overlay (memtable), and the number of the operation that made it. `beneath`
/// reads the key's row in the older layers.
fn unflushed_change(
    overlay: &Overlay,
    key: &Bytes,
    revision: u64,
    beneath: impl FnOnce() -> Result<Option<KeyRow>, StoreError>,
) -> Result<(Changed, u32), StoreError> {
    let missing = || StoreError::corrupt(format!("revision {revision} has no row"));
    let (_, row) = overlay.newest(key, revision).ok_or_else(missing)?;
    let resolved = layers::resolve(revision, row, Values::Wanted, beneath)?;

    let changed = if resolved.deleted {
        Changed::Delete { key: key.clone() }
    } else {
        Changed::Put { key: key.clone(), value: resolved.into_value() }
    };
    Ok((changed, row.nth))
}

/// Returns the change that a history row records.
fn changed(revision: u64, row: HistoryRow) -> Result<Changed, StoreError> {
    let HistoryRow { key, content_type, value, create_revision, version, lease, .. } = row;
    match ChangeKind::try_from(row.kind) {
        Ok(ChangeKind::Put) => {
            let value = Value { value, content_type, revision, create_revision, version, lease };
            Ok(Changed::Put { key, value })
        }
        Ok(ChangeKind::Delete) => Ok(Changed::Delete { key }),
        Ok(ChangeKind::Clear) => Ok(Changed::Clear),
        Err(_) => {
            Err(StoreError::corrupt(format!("the kind of the change at revision {revision} is unknown")))
        }
    }
}
