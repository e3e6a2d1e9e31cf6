//! Historical reads (MVCC): the state at an earlier revision, and the sequence of changes.
//!
//! History comes from three sources, oldest first: the row store's history table, the frozen overlay (memtable) and the
//! active overlay. A read at a compacted revision fails, because only some of that revision's rows still exist.
//!
//! These methods may read the disk, one row for each change of a key, so do not call them on a thread that must not
//! block.

use std::ops::Bound;

use bytes::Bytes;

use super::view::{Count, Page, View};
use crate::command::Value;
use crate::error::StoreError;
use crate::format::rows::{self, ChangeAt, ChangeKind, HistoryRow, KeyRow, TABLE_HISTORY};
use crate::mvcc::layers::{self, Resolved, Values};
use crate::mvcc::overlay::{Ordered, Overlay};
use crate::mvcc::scan::{ForwardScan, ReadPoint, ReverseScan, ScanItem};
use crate::row_store::RowSnapshot;

/// An error from a historical read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The requested revision has been compacted, so it can no longer be read.
    #[error("the revision has been compacted; the oldest readable one is {oldest}")]
    Compacted {
        /// The oldest readable revision.
        oldest: u64,
    },
    /// The requested revision does not exist yet.
    #[error("the revision does not exist yet; the newest one is {newest}")]
    Future {
        /// The store's revision.
        newest: u64,
    },
    /// The state could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A change in the store's history: a put, a deletion, or the deletion of all keys.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// The revision of the change.
    pub revision: u64,
    /// The kind of change, with its key and value.
    pub what: Changed,
    /// The key's previous change, if known. Pass it to [`View::value_before`].
    pub before: Option<Before>,
    /// The number of the operation that made the change, if it was part of [`EtcdTxn`](crate::command::EtcdTxn). The changes of
    /// one revision are sorted by key, not by operation.
    pub nth: u32,
}

/// A reference to the previous change of a key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Before(ChangeAt);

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

/// The order in which keys are returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    /// Ascending key order.
    #[default]
    Ascending,
    /// Descending key order.
    Descending,
}

/// The range and options of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scan<'a> {
    /// The lower bound of the keys to scan.
    pub start: Bound<&'a [u8]>,
    /// The upper bound of the keys to scan.
    pub end: Bound<&'a [u8]>,
    /// The order of the keys.
    pub order: Order,
    /// Whether the scan returns values as well as keys.
    pub values: Values,
}

impl<'a> Scan<'a> {
    /// Creates an ascending scan from `start` to `end` that includes values.
    pub fn new(start: Bound<&'a [u8]>, end: Bound<&'a [u8]>) -> Scan<'a> {
        Scan { start, end, order: Order::default(), values: Values::default() }
    }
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
    /// Returns the value of a key at a revision, or `None` if it did not exist.
    pub fn get_at(&self, key: &[u8], revision: u64) -> Result<Option<Value>, HistoryError> {
        Ok(self.value_at(key, self.read_point(revision)?)?)
    }

    fn value_at(&self, key: &[u8], read_point: ReadPoint) -> Result<Option<Value>, StoreError> {
        let found = self.state.layers.at(key, read_point.revision, Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(read_point.clear)).map(Resolved::into_value))
    }

    /// Returns the value that a key had before its change at `revision`. Without `before`, this searches back from the
    /// key's newest change, in time linear in the number of changes in between.
    pub fn value_before(
        &self,
        key: &[u8],
        revision: u64,
        before: Option<Before>,
    ) -> Result<Option<Value>, HistoryError> {
        let Some(Before(at)) = before else { return self.get_at(key, revision - 1) };
        let read_point = self.read_point(revision - 1)?;
        let found = layers::change_at(&*self.state.layers.row_store, key, at, Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(read_point.clear)).map(Resolved::into_value))
    }

    /// Returns the keys and values at a revision, up to `limit` keys and `bytes_max` bytes. The last item may exceed
    /// `bytes_max`. To continue, use `Bound::Excluded` of the last key as the start or, in descending order, as the
    /// end.
    pub fn page_at(
        &self,
        revision: u64,
        scan: Scan<'_>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, HistoryError> {
        Ok(Page::collect(self.scan_at(revision, scan)?, limit, bytes_max)?)
    }

    /// Counts up to `limit` keys at a revision.
    pub fn count_at(&self, revision: u64, scan: Scan<'_>, limit: usize) -> Result<Count, HistoryError> {
        Ok(Count::of(self.scan_at(revision, Scan { values: Values::LeftOut, ..scan })?, limit)?)
    }

    fn scan_at(
        &self,
        revision: u64,
        scan: Scan<'_>,
    ) -> Result<Box<dyn Iterator<Item = ScanItem> + '_>, HistoryError> {
        let (read_point, Scan { start, end, order, values }) = (self.read_point(revision)?, scan);
        Ok(match order {
            Order::Ascending => {
                Box::new(ForwardScan::new(&self.state.layers, read_point, start, end, values))
            }
            Order::Descending => {
                Box::new(ReverseScan::new(&self.state.layers, read_point, start, end, values)?)
            }
        })
    }

    /// Returns the changes above revision `after` to keys that match `wanted`. Stops after scanning about `rows_max`
    /// changes or collecting about `bytes_max` bytes, but always completes the last revision.
    pub fn changes(
        &self,
        after: u64,
        wanted: impl Fn(&[u8]) -> bool,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, HistoryError> {
        self.check_readable(after)?;
        self.recent_changes(after, wanted, rows_max, bytes_max)
    }

    /// Returns the changes above revision `after`, for watchers that are nearly caught up. Unlike [`View::changes`],
    /// this succeeds even if `after` has been compacted, as long as all later changes are still in memory.
    pub fn recent_changes(
        &self,
        after: u64,
        wanted: impl Fn(&[u8]) -> bool,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, HistoryError> {
        let newest = self.revision();
        let in_memory = after < newest && self.first_in_memory().is_some_and(|first| first <= after + 1);
        if !in_memory {
            self.check_readable(after)?;
        }
        if after == newest {
            return Ok(Changes { items: Vec::new(), through: newest });
        }
        let mut page =
            ChangePage { items: Vec::new(), wanted, rows: 0, bytes: 0, rows_max, bytes_max, through: after };
        let layers = &self.state.layers;
        let row_store = &*layers.row_store;

        // A watcher that is nearly caught up needs no disk reads.
        if !in_memory && !page.add_flushed(row_store, after)? {
            return Ok(page.finish());
        }
        if let Some(frozen) = &layers.frozen {
            let beneath = |key: &[u8]| layers::newest_in_row_store(row_store, key);
            if !page.add_overlay(frozen, newest, beneath)? {
                return Ok(page.finish());
            }
        }
        if page.add_overlay(&layers.active, newest, |key| layers.newest_beneath(key))? {
            page.through = newest;
        }
        Ok(page.finish())
    }

    /// Returns the value that a key had before a change returned by [`View::recent_changes`].
    pub fn value_before_recent(&self, key: &[u8], revision: u64) -> Result<Option<Value>, HistoryError> {
        if self.first_in_memory().is_none_or(|first| first > revision) {
            return self.get_at(key, revision - 1);
        }
        // The previous revision may be compacted, but can still be read: a value older than the memtables is the key's
        // newest change in the row store, which is kept for every live key.
        Ok(self.value_at(key, self.read_point_unchecked(revision - 1)?)?)
    }

    /// Returns the first revision in the overlays (memtables). They contain every change from that revision on.
    fn first_in_memory(&self) -> Option<u64> {
        let layers = &self.state.layers;
        let frozen = layers.frozen.as_ref().and_then(|frozen| frozen.first_revision());
        frozen.or_else(|| layers.active.first_revision())
    }

    /// Checks that the state at a revision, and the changes after it, can be read.
    fn check_readable(&self, revision: u64) -> Result<(), HistoryError> {
        let (oldest, newest) = (self.compacted_revision(), self.revision());
        if revision < oldest {
            return Err(HistoryError::Compacted { oldest });
        }
        if revision > newest {
            return Err(HistoryError::Future { newest });
        }
        Ok(())
    }

    fn read_point(&self, revision: u64) -> Result<ReadPoint, HistoryError> {
        self.check_readable(revision)?;
        Ok(self.read_point_unchecked(revision)?)
    }

    fn read_point_unchecked(&self, revision: u64) -> Result<ReadPoint, StoreError> {
        let clear = self.state.layers.clear_at(self.state.position.last_clear, revision)?;
        Ok(ReadPoint { revision, clear })
    }
}

/// A page of changes under construction.
struct ChangePage<W> {
    items: Vec<Change>,
    wanted: W,
    rows: usize,
    bytes: usize,
    rows_max: usize,
    bytes_max: usize,
    /// The last revision that the page of changes covers.
    through: u64,
}

impl<W: Fn(&[u8]) -> bool> ChangePage<W> {
    /// Returns whether the page of changes is full and must end before `revision`.
    fn is_full_before(&self, revision: u64) -> bool {
        let is_full = self.rows >= self.rows_max.max(1) || self.bytes >= self.bytes_max;
        is_full && revision > self.through
    }

    /// Adds a change to the page of results if its key matches the reader's filter. An empty key stands for a clear
    /// (delete-all), which always matches.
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

    /// Adds the flushed changes above revision `after` to the page of results. Returns `false` if the page is full.
    fn add_flushed(&mut self, row_store: &dyn RowSnapshot, after: u64) -> Result<bool, StoreError> {
        let start = rows::number_key(TABLE_HISTORY, after + 1);
        for row in row_store.scan(Bound::Included(&start), Bound::Excluded(&[TABLE_HISTORY + 1])) {
            let (row_key, row) = row?;
            let revision = rows::read_number(&row_key[1..])?;
            if self.is_full_before(revision) {
                return Ok(false);
            }
            let row: HistoryRow = rows::decode(&row_key, row)?;
            let (key, before, nth) = (row.key.clone(), Before(row.before()), row.nth);
            self.add(revision, &key, Some(before), || Ok((changed(revision, row)?, nth)))?;
        }
        Ok(true)
    }

    /// Adds the remaining changes of a memtable to the page of results. Returns `false` if the page is full.
    fn add_overlay(
        &mut self,
        overlay: &Overlay,
        newest: u64,
        beneath: impl Fn(&[u8]) -> Result<Option<KeyRow>, StoreError>,
    ) -> Result<bool, StoreError> {
        for ordered in overlay.changes_above(self.through) {
            let revision = ordered.revision();
            if revision > newest {
                break;
            }
            if self.is_full_before(revision) {
                return Ok(false);
            }
            match ordered {
                Ordered::Clear(_) => self.add(revision, &[], None, || Ok((Changed::Clear, 0)))?,
                Ordered::Key { key, .. } => self.add(revision, key, None, || {
                    let (_, row) = overlay
                        .newest(key, revision)
                        .ok_or_else(|| StoreError::corrupt(format!("revision {revision} has no row")))?;
                    let nth = row.nth;
                    let row = layers::resolve(revision, row, Values::Wanted, || beneath(key))?;
                    let changed = if row.deleted {
                        Changed::Delete { key: key.clone() }
                    } else {
                        Changed::Put { key: key.clone(), value: row.into_value() }
                    };
                    Ok((changed, nth))
                })?,
            }
        }
        Ok(true)
    }

    fn finish(self) -> Changes {
        Changes { items: self.items, through: self.through }
    }
}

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
