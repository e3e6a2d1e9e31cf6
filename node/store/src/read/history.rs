//! The past: the state at an earlier revision, and changes in order.
//!
//! It is read from three places, oldest first: the row store's history rows, the frozen overlay, the active overlay.
//! Revisions that compaction has made unreadable are refused and never guessed, because only some of their rows still
//! exist.
//!
//! All of this may read the disk, and a key that changed often costs a row per change. So it is not for threads that must
//! not wait.

use std::ops::Bound;

use bytes::Bytes;

use super::view::{Count, Page, View};
use crate::command::Value;
use crate::error::StoreError;
use crate::format::rows::{self, ChangeAt, ChangeKind, HistoryRow, KeyRow, TABLE_HISTORY};
use crate::mvcc::layers::{self, Resolved, Values};
use crate::mvcc::overlay::{Ordered, Overlay};
use crate::mvcc::scan::{Found, Moment, Walk, WalkBack};
use crate::row_store::RowSnapshot;

/// Why the past could not be read.
#[derive(Debug, thiserror::Error)]
pub enum PastError {
    /// The revision has been compacted.
    #[error("the revision has been compacted; the oldest readable one is {oldest}")]
    Compacted {
        /// The oldest readable revision.
        oldest: u64,
    },
    /// The revision does not exist yet.
    #[error("the revision does not exist yet; the newest one is {newest}")]
    Future {
        /// The store's revision.
        newest: u64,
    },
    /// The state could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A change.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// The store's revision after it.
    pub revision: u64,
    /// What changed.
    pub what: Changed,
    /// The position of the key's previous change, if history has it. For [`View::value_before`].
    pub before: Option<Before>,
    /// The step that made it, if its revision is that of a general transaction. Changes of one revision are in order of key.
    pub nth: u32,
}

/// The position of an earlier change of the same key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Before(ChangeAt);

/// What a change did.
#[derive(Debug, Clone, PartialEq)]
pub enum Changed {
    /// A key was set.
    Put {
        /// The key.
        key: Bytes,
        /// Its new value.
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
    /// From the first key to the last.
    #[default]
    Ascending,
    /// From the last key to the first.
    Descending,
}

/// Which keys to return, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scan<'a> {
    /// The first key.
    pub start: Bound<&'a [u8]>,
    /// The last key.
    pub end: Bound<&'a [u8]>,
    /// The order of the keys.
    pub order: Order,
    /// Whether to include values.
    pub values: Values,
}

impl<'a> Scan<'a> {
    /// From `start` to `end`, in ascending order, with values.
    pub fn new(start: Bound<&'a [u8]>, end: Bound<&'a [u8]>) -> Scan<'a> {
        Scan { start, end, order: Order::default(), values: Values::default() }
    }
}

/// Changes in order of revision, whole revisions only.
#[derive(Debug, Clone, PartialEq)]
pub struct Changes {
    /// The changes of wanted keys, and all clears.
    pub items: Vec<Change>,
    /// Everything up to this revision has been covered.
    pub through: u64,
}

impl View {
    /// The value of a key at a revision; `None` if it did not exist.
    pub fn get_at(&self, key: &[u8], revision: u64) -> Result<Option<Value>, PastError> {
        Ok(self.value_then(key, self.moment(revision)?)?)
    }

    fn value_then(&self, key: &[u8], moment: Moment) -> Result<Option<Value>, StoreError> {
        let found = self.state.layers.at(key, moment.revision, Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(moment.clear)).map(Resolved::into_value))
    }

    /// The value that a key had before its change at a revision. Without `before`, this searches back from the key's
    /// newest change, which takes longer the more changes there are in between.
    pub fn value_before(
        &self,
        key: &[u8],
        revision: u64,
        before: Option<Before>,
    ) -> Result<Option<Value>, PastError> {
        let Some(Before(at)) = before else { return self.get_at(key, revision - 1) };
        let moment = self.moment(revision - 1)?;
        let found = layers::change_at(&*self.state.layers.row_store, key, at, Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(moment.clear)).map(Resolved::into_value))
    }

    /// Keys at a revision with their values: at most `limit` keys, and about `bytes_max` bytes of keys and values (the
    /// last item may exceed that). To continue, use `Bound::Excluded` with the last key as the start or, in descending
    /// order, as the end.
    pub fn page_at(
        &self,
        revision: u64,
        scan: Scan<'_>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, PastError> {
        Ok(Page::gather(self.found_at(revision, scan)?, limit, bytes_max)?)
    }

    /// The number of keys at a revision, counting at most `limit`.
    pub fn count_at(&self, revision: u64, scan: Scan<'_>, limit: usize) -> Result<Count, PastError> {
        Ok(Count::of(self.found_at(revision, Scan { values: Values::LeftOut, ..scan })?, limit)?)
    }

    fn found_at(
        &self,
        revision: u64,
        scan: Scan<'_>,
    ) -> Result<Box<dyn Iterator<Item = Found> + '_>, PastError> {
        let (moment, Scan { start, end, order, values }) = (self.moment(revision)?, scan);
        Ok(match order {
            Order::Ascending => Box::new(Walk::new(&self.state.layers, moment, start, end, values)),
            Order::Descending => Box::new(WalkBack::new(&self.state.layers, moment, start, end, values)?),
        })
    }

    /// The changes above `after` of keys that are `wanted`. Stops after checking about `rows_max` changes or collecting
    /// about `bytes_max` bytes, but always completes the last revision.
    pub fn changes(
        &self,
        after: u64,
        wanted: impl Fn(&[u8]) -> bool,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, PastError> {
        self.check_readable(after)?;
        self.news(after, wanted, rows_max, bytes_max)
    }

    /// Like [`View::changes`], for readers that follow closely. It works even if compaction has passed `after`, as long
    /// as all later changes are still in memory.
    pub fn news(
        &self,
        after: u64,
        wanted: impl Fn(&[u8]) -> bool,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Changes, PastError> {
        let newest = self.revision();
        let in_memory = after < newest && self.first_in_memory().is_some_and(|first| first <= after + 1);
        if !in_memory {
            self.check_readable(after)?;
        }
        if after == newest {
            return Ok(Changes { items: Vec::new(), through: newest });
        }
        let mut page =
            Gather { items: Vec::new(), wanted, rows: 0, bytes: 0, rows_max, bytes_max, through: after };
        let layers = &self.state.layers;
        let row_store = &*layers.row_store;

        // Readers that follow closely need nothing from the disk.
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

    /// The value that a key had before a change returned by [`View::news`].
    pub fn value_before_news(&self, key: &[u8], revision: u64) -> Result<Option<Value>, PastError> {
        if self.first_in_memory().is_none_or(|first| first > revision) {
            return self.get_at(key, revision - 1);
        }
        // Compaction may have passed this revision. But everything older than the overlays is the newest change in the
        // row store, which is kept for live keys.
        Ok(self.value_then(key, self.moment_unchecked(revision - 1)?)?)
    }

    /// The oldest revision from which on the overlays contain all changes.
    fn first_in_memory(&self) -> Option<u64> {
        let layers = &self.state.layers;
        let frozen = layers.frozen.as_ref().and_then(|frozen| frozen.first_revision());
        frozen.or_else(|| layers.active.first_revision())
    }

    /// Checks that the state at a revision, and the changes after it, can be read.
    fn check_readable(&self, revision: u64) -> Result<(), PastError> {
        let (oldest, newest) = (self.compacted_revision(), self.revision());
        if revision < oldest {
            return Err(PastError::Compacted { oldest });
        }
        if revision > newest {
            return Err(PastError::Future { newest });
        }
        Ok(())
    }

    fn moment(&self, revision: u64) -> Result<Moment, PastError> {
        self.check_readable(revision)?;
        Ok(self.moment_unchecked(revision)?)
    }

    fn moment_unchecked(&self, revision: u64) -> Result<Moment, StoreError> {
        let clear = self.state.layers.clear_at(self.state.position.last_clear, revision)?;
        Ok(Moment { revision, clear })
    }
}

/// A page of changes under construction.
struct Gather<W> {
    items: Vec<Change>,
    wanted: W,
    rows: usize,
    bytes: usize,
    rows_max: usize,
    bytes_max: usize,
    /// The last revision covered.
    through: u64,
}

impl<W: Fn(&[u8]) -> bool> Gather<W> {
    /// Whether the page ends before `revision`, which comes next.
    fn is_full_before(&self, revision: u64) -> bool {
        let is_full = self.rows >= self.rows_max.max(1) || self.bytes >= self.bytes_max;
        is_full && revision > self.through
    }

    /// An empty key stands for all keys.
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

    /// Adds the flushed changes above `after`. Returns whether there is room for more.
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

    /// Adds the later changes of an overlay. Returns whether there is room for more.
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
                    let changed = match row.deleted {
                        true => Changed::Delete { key: key.clone() },
                        false => Changed::Put { key: key.clone(), value: row.into_value() },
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
