//! Stepping back through the versions of a key, and listing the versions that a revision replaced.
//!
//! A clear (delete-all) has no row for each key, but counts here as a change of every key that existed.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::history::{HistoryError, Scan};
use super::view::View;
use crate::command::Value;
use crate::format::rows::{self, ChangeAt, HistoryRow, KeyRange, TABLE_HISTORY};
use crate::mvcc::layers::{self, Resolved, Values};
use crate::mvcc::overlay::Ordered;
use crate::row_store::RowSnapshot;

/// The state of a key between two of its changes.
#[derive(Clone)]
pub(super) struct Version {
    /// The revision that created this state, or 0 if the key has no known change.
    pub(super) revision: u64,
    /// The key's last row. It is older than `revision` if that is a clear.
    row: Option<Resolved>,
}

impl Version {
    /// Returns the value, or `None` if the key did not exist.
    pub(super) fn into_value(self) -> Option<Value> {
        self.row.filter(|row| !row.deleted && row.revision == self.revision).map(Resolved::into_value)
    }
}

/// Keys in ascending order, each with the version that a revision replaced.
type Replaced<'a> = Box<dyn Iterator<Item = Result<(Bytes, Version), HistoryError>> + 'a>;

impl View {
    /// Returns the version of a key at a readable revision.
    pub(super) fn version_at(&self, key: &[u8], revision: u64) -> Result<Version, HistoryError> {
        self.version_of(self.state.layers.at(key, revision, Values::Wanted)?, revision)
    }

    /// Returns the version before `version`, in constant time.
    pub(super) fn previous_version(&self, key: &[u8], version: Version) -> Result<Version, HistoryError> {
        let layers = &self.state.layers;
        self.check_readable(version.revision.saturating_sub(1))?;

        match version.row {
            None => Ok(version),
            // A clear created this version, so the previous one is that of the row itself.
            Some(row) if row.revision < version.revision => {
                Ok(Version { revision: row.revision, row: Some(row) })
            }
            Some(row) if row.revision > layers.flushed_through(self.revision()) => {
                self.version_at(key, row.revision - 1)
            }
            Some(row) => {
                self.version_before(&layers::retained_row(&*layers.row_store, row.at(), key)?, row.revision)
            }
        }
    }

    /// Returns the keys in a range that `revision` changed, with their previous versions.
    pub(super) fn replaced_by<'a>(
        &'a self,
        revision: u64,
        keys: KeyRange<'a>,
    ) -> Result<Replaced<'a>, HistoryError> {
        self.check_readable(revision - 1)?;

        // A clear has replaced every key that existed before it.
        if self.read_point(revision)?.clear == revision {
            return Ok(Box::new(self.scan_at(revision - 1, Scan::new(keys.0, keys.1))?.map(|item| {
                let (key, row) = item?;
                Ok((key, Version { revision: row.revision, row: Some(row) }))
            })));
        }

        let layers = &self.state.layers;
        let is_in_range = move |key: &Bytes| RangeBounds::<[u8]>::contains(&keys, key);

        // An unflushed revision is in the overlays (memtables), which list its changes in key order.
        if revision > layers.flushed_through(self.revision()) {
            let later = layers.overlays().flat_map(move |overlay| overlay.changes_for(keys, revision - 1));
            let changed = later.map_while(move |change| match change {
                Ordered::Key { key, revision: at } if *at == revision => Some(key),
                _ => None,
            });
            let wanted = changed.filter(move |key| is_in_range(key));
            return Ok(Box::new(
                wanted.map(move |key| Ok((key.clone(), self.version_at(key, revision - 1)?))),
            ));
        }

        // A flushed revision with one change has a single history row, whose row key is only the revision.
        let replaced = move |row: HistoryRow| Ok((row.key.clone(), self.version_before(&row, revision)?));
        if let Some(only) = layers::history_row(&*layers.row_store, revision)? {
            return Ok(Box::new([only].into_iter().filter(move |row| is_in_range(&row.key)).map(replaced)));
        }

        // Otherwise, the row keys end with the changed keys, so the scan can begin at the start of the range.
        let start = match keys.0 {
            Bound::Unbounded => Bound::Included(rows::number_key(TABLE_HISTORY, revision)),
            start => start.map(|key| rows::history_key(ChangeAt { revision, shared: true }, key)),
        };
        let end = rows::number_key(TABLE_HISTORY, revision + 1);
        let found = layers.row_store.scan(start.as_ref().map(|key| &key[..]), Bound::Excluded(&end));

        let decoded = found.map(|row| -> Result<HistoryRow, HistoryError> {
            let (row_key, row) = row.map_err(crate::StoreError::from)?;
            Ok(rows::decode(&row_key, row)?)
        });
        let wanted = decoded.take_while(move |row| row.as_ref().map_or(true, |row| is_in_range(&row.key)));
        Ok(Box::new(wanted.map(move |row| replaced(row?))))
    }

    /// Returns the version that a flushed change at `revision` replaced.
    fn version_before(&self, change: &HistoryRow, revision: u64) -> Result<Version, HistoryError> {
        let row =
            layers::change_at(&*self.state.layers.row_store, &change.key, change.before(), Values::Wanted)?;
        self.version_of(row, revision - 1)
    }

    /// Returns the version at revision `at` of a key whose last row up to then is `row`.
    fn version_of(&self, row: Option<Resolved>, at: u64) -> Result<Version, HistoryError> {
        let mut revision = row.as_ref().map_or(0, |row| row.revision);
        if let Some(row) = row.as_ref().filter(|row| !row.deleted) {
            // The first clear after the row deleted the key.
            let mut clear = self.read_point(at)?.clear;
            while clear > row.revision {
                revision = clear;
                if clear <= self.compacted_revision() {
                    break;
                }
                clear = self.state.layers.clear(clear)?.previous;
            }
        }
        Ok(Version { revision, row })
    }
}
