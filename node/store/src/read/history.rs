//! Historical reads (MVCC): the state at an earlier revision.
//!
//! A read at a compacted revision fails, because only some of that revision's rows still exist. These methods
//! may read the disk, so do not call them on a thread that must not block.

use std::ops::Bound;

use super::live_scan::LiveScan;
use super::view::{Count, Page, View};
use crate::command::Value;
use crate::error::StoreError;
use crate::format::rows::ChangeAt;
use crate::mvcc::layers::{self, Resolved, Values};
use crate::mvcc::read_point::ReadPoint;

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

/// A reference to the previous change of a key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Before(pub(super) ChangeAt);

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

impl View {
    /// Returns the value of a key at a revision, or `None` if it did not exist.
    pub fn get_at(&self, key: &[u8], revision: u64) -> Result<Option<Value>, HistoryError> {
        Ok(self.value_at(key, self.read_point(revision)?)?)
    }

    fn value_at(&self, key: &[u8], read_point: ReadPoint) -> Result<Option<Value>, StoreError> {
        self.check_key(key)?;
        let found = self.state.layers.at(key, read_point.revision, Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(read_point.clear)).map(Resolved::into_value))
    }

    /// Returns the value that a key had before its change at `revision`. Without `before`, this searches back
    /// from the key's newest change.
    pub fn value_before(
        &self,
        key: &[u8],
        revision: u64,
        before: Option<Before>,
    ) -> Result<Option<Value>, HistoryError> {
        let Some(Before(at)) = before else { return self.get_at(key, revision - 1) };
        self.check_key(key)?;
        let read_point = self.read_point(revision - 1)?;
        let found = layers::change_at(&*self.state.layers.row_store, key, at, Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(read_point.clear)).map(Resolved::into_value))
    }

    /// Returns the keys and values at a revision, up to `limit` keys and `bytes_max` bytes. The last item may
    /// exceed `bytes_max`. To continue, use `Bound::Excluded` of the last key as the start or, in descending
    /// order, as the end.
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
        Ok(self.scan_at(revision, Scan { values: Values::LeftOut, ..scan })?.count_up_to(limit)?)
    }

    pub(super) fn scan_at<'a>(&'a self, revision: u64, scan: Scan<'a>) -> Result<LiveScan<'a>, HistoryError> {
        self.check_keys((scan.start, scan.end))?;
        Ok(LiveScan::new(&self.state.layers, self.read_point(revision)?, scan)?)
    }

    /// Returns the value that a key had before a change returned by [`View::recent_changes`].
    pub fn value_before_recent(&self, key: &[u8], revision: u64) -> Result<Option<Value>, HistoryError> {
        if revision <= self.state.layers.flushed_through(self.revision()) {
            return self.get_at(key, revision - 1);
        }
        // The previous revision may be compacted, but can still be read: a value older than the memtables is
        // the key's newest change in the row store, which is kept for every live key.
        Ok(self.value_at(key, self.read_point_unchecked(revision - 1)?)?)
    }

    /// Checks that the state at a revision, and the changes after it, can be read.
    pub(super) fn check_readable(&self, revision: u64) -> Result<(), HistoryError> {
        let oldest = self.compacted_revision();
        let newest = self.revision();
        if revision < oldest {
            return Err(HistoryError::Compacted { oldest });
        }
        if revision > newest {
            return Err(HistoryError::Future { newest });
        }
        Ok(())
    }

    pub(super) fn read_point(&self, revision: u64) -> Result<ReadPoint, HistoryError> {
        self.check_readable(revision)?;
        Ok(self.read_point_unchecked(revision)?)
    }

    fn read_point_unchecked(&self, revision: u64) -> Result<ReadPoint, StoreError> {
        let clear = self.state.layers.clear_at(self.state.position.last_clear, revision)?;
        Ok(ReadPoint { revision, clear })
    }
}
