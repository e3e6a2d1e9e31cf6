//! Point lookups through the layers: active overlay (memtable), frozen overlay, row store.
//!
//! Invariant: every change in the active overlay is newer than all changes in the frozen overlay, and those
//! are newer than all changes in the row store. So the first layer that contains a key has its newest change.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::history_index::HistoryIndex;
use super::key_index::KeyIndex;
use super::overlay::{ClearChange, Counters, Overlay, OverlayRow};
use super::row_cache::CachedRows;
use crate::command::Value;
use crate::error::StoreError;
use crate::format::durable::{Durable, Sweep};
use crate::format::rows::{
    self, ChangeAt, ChangeKind, HistoryRow, INLINE_VALUE_BYTES_MAX, KeyRow, META_KEY, TABLE_HISTORY,
    TABLE_KEYS,
};
use crate::row_store::RowSnapshot;

/// The layers that make up one state of the store: the memtables and a row store snapshot. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Layers {
    pub(crate) active: Arc<Overlay>,
    /// The overlay (memtable) being flushed.
    pub(crate) frozen: Option<Arc<Overlay>>,
    pub(crate) row_store: Arc<CachedRows>,
    /// The revision of `row_store`.
    pub(crate) flushed_revision: u64,
    /// The progress of the sweep in `row_store`. Its history table has gaps up to [`Sweep::swept`].
    pub(crate) sweep: Arc<Sweep>,
    pub(crate) history: Arc<HistoryIndex>,
    pub(crate) keys: Arc<KeyIndex>,
}

/// Whether a read returns values. Leaving them out saves memory, and a lookup for each large value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Values {
    /// Values are read.
    #[default]
    Wanted,
    /// Values are not read; they are returned empty.
    LeftOut,
    /// Values have the right lengths, but may be zeros. This serves to measure a response.
    Lengths,
}

/// The placeholder for [`Values::Lengths`]. Its pages are never written, so they take no memory.
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; 2 << 20].into());

/// A change of a key, with its `create_revision` and `version` computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resolved {
    pub(crate) deleted: bool,
    pub(crate) shared: bool,
    pub(crate) lease: u64,
    pub(crate) revision: u64,
    pub(crate) create_revision: u64,
    pub(crate) version: u64,
    pub(crate) content_type: Option<String>,
    pub(crate) value: Bytes,
    /// The length of the stored value, even if it was left out. `None` if it is unknown.
    pub(crate) value_bytes: Option<u64>,
}

impl Values {
    /// Converts a flag that says whether a read returns values: `Wanted` if it is set, and `LeftOut`
    /// otherwise.
    pub(crate) fn if_wanted(wanted: bool) -> Values {
        if wanted { Values::Wanted } else { Values::LeftOut }
    }

    fn of(self, value: &Bytes) -> Bytes {
        match self {
            Values::Wanted | Values::Lengths => value.clone(),
            Values::LeftOut => Bytes::new(),
        }
    }
}

impl Resolved {
    /// Returns the length of the stored value, if it is known.
    pub(crate) fn value_len(&self) -> Option<u32> {
        self.value_bytes.and_then(|bytes| bytes.try_into().ok())
    }

    /// Returns whether the key exists after this change, given the revision of the newest clear (delete-all).
    pub(crate) fn is_live(&self, last_clear: u64) -> bool {
        !self.deleted && self.revision > last_clear
    }

    /// Returns the reference that locates this change in the key's history.
    pub(crate) fn at(&self) -> ChangeAt {
        ChangeAt { revision: self.revision, shared: self.shared }
    }

    /// Converts the change to a row that has only the length of its value.
    pub(crate) fn into_row(self) -> KeyRow {
        let Resolved {
            deleted,
            shared,
            lease,
            revision,
            create_revision,
            version,
            content_type,
            value_bytes,
            ..
        } = self;
        KeyRow {
            revision,
            create_revision,
            version,
            deleted,
            content_type,
            value: None,
            lease,
            shared,
            value_bytes,
        }
    }

    pub(crate) fn into_value(self) -> Value {
        Value {
            value: self.value,
            content_type: self.content_type,
            revision: self.revision,
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

impl Layers {
    /// Returns the newest change of `key` at or below `revision`, which must not be older than the row
    /// store's revision. For older revisions, use [`Layers::at`].
    pub(crate) fn newest(
        &self,
        key: &[u8],
        revision: u64,
        values: Values,
    ) -> Result<Option<Resolved>, StoreError> {
        let flushed = || self.row_store.get_cached(key);
        if let Some((revision, row)) = self.active.newest(key, revision) {
            return resolve(revision, row, values, || self.newest_frozen_or(key, flushed)).map(Some);
        }
        if let Some((revision, row)) = self.frozen.as_ref().and_then(|frozen| frozen.newest(key, revision)) {
            return resolve(revision, row, values, flushed).map(Some);
        }
        let Some(row) = flushed()? else { return Ok(None) };
        resolve_key_row(&*self.row_store, key, row, values).map(Some)
    }

    /// Returns the newest change of `key` at or below `revision`, which must not be compacted. Returns `None`
    /// if there is no such change, or if it was a tombstone that has been swept.
    pub(crate) fn at(
        &self,
        key: &[u8],
        revision: u64,
        values: Values,
    ) -> Result<Option<Resolved>, StoreError> {
        if let Some((revision, row)) = self.active.newest(key, revision) {
            return resolve(revision, row, values, || self.newest_beneath(key)).map(Some);
        }
        if let Some((revision, row)) = self.frozen.as_ref().and_then(|frozen| frozen.newest(key, revision)) {
            return resolve(revision, row, values, || newest_in_row_store(&*self.row_store, key)).map(Some);
        }
        let Some(row) = newest_in_row_store(&*self.row_store, key)? else { return Ok(None) };
        self.flushed_at(key, row, revision, values)
    }

    /// Returns the newest flushed change of `key` at or below `revision`, given the key's row in the row
    /// store.
    pub(crate) fn flushed_at(
        &self,
        key: &[u8],
        row: KeyRow,
        revision: u64,
        values: Values,
    ) -> Result<Option<Resolved>, StoreError> {
        let row_store = &*self.row_store;
        if row.revision <= revision {
            return resolve_key_row(row_store, key, row, values).map(Some);
        }

        // Follow the key's version chain back. The index skips all of the key's changes in a segment at once.
        let mut at = row.at();
        while at.revision > revision {
            let segment = self.history.get(at.revision);
            at = match segment.and_then(|segment| segment.before_changes_above(key, revision)) {
                Some(before) => before,
                None => {
                    let change = retained_row(row_store, at, key)?;
                    let complete = revision.max(self.sweep.swept) + 1..=row.revision;
                    self.history.record_miss(row_store, complete, change.value.len())?;
                    change.before()
                }
            };
        }

        change_at(row_store, key, at, values)
    }

    /// Returns the last revision, up to `newest`, that is in the row store rather than in the overlays
    /// (memtables).
    pub(crate) fn flushed_through(&self, newest: u64) -> u64 {
        let first = self.overlays().find_map(Overlay::first_revision);
        first.map_or(newest, |first| newest.min(first - 1))
    }

    /// Completes a row of the key index with its value.
    pub(crate) fn resolve_indexed(
        &self,
        key: &[u8],
        mut row: KeyRow,
        values: Values,
    ) -> Result<Resolved, StoreError> {
        // Try the cheap sources first: the overlay that has the change, or the key's row if the value is
        // small and still current. Otherwise, the value comes from the history table.
        if values != Values::LeftOut && row.revision > self.flushed_revision {
            let change = self.overlays().filter_map(|overlay| overlay.newest(key, row.revision)).last();
            row.value = change.map(|(_, change)| change.value.clone());
        } else if values == Values::Wanted
            && row.value_bytes.is_some_and(|bytes| bytes <= INLINE_VALUE_BYTES_MAX as u64)
        {
            row.value = newest_in_row_store(&*self.row_store, key)?
                .filter(|newest| newest.revision == row.revision)
                .and_then(|newest| newest.value);
        }

        resolve_key_row(&*self.row_store, key, row, values)
    }

    /// Returns the revision of the newest change in any layer. It grows while the active memtable is being
    /// written.
    pub(crate) fn last_revision(&self) -> u64 {
        self.overlays().filter_map(Overlay::last_revision).fold(self.flushed_revision, u64::max)
    }

    /// Returns the overlays (memtables), oldest first.
    pub(crate) fn overlays(&self) -> impl Iterator<Item = &Overlay> {
        self.frozen.as_deref().into_iter().chain([&*self.active])
    }

    /// Returns the revision of the newest clear (delete-all) at or below `revision`, or 0 if there is none.
    /// `revision` must not be compacted, and `last` is the newest clear overall.
    pub(crate) fn clear_at(&self, last: u64, revision: u64) -> Result<u64, StoreError> {
        let mut clear = last;
        while clear > revision {
            clear = self.clear(clear)?.previous;
        }
        Ok(clear)
    }

    /// Returns the clear (delete-all) at a revision above the compacted one.
    pub(crate) fn clear(&self, revision: u64) -> Result<ClearChange, StoreError> {
        if let Some(clear) = self.overlays().find_map(|overlay| overlay.clear_at(revision)) {
            return Ok(clear);
        }
        let missing = || StoreError::corrupt(format!("the clear at revision {revision} is missing"));
        let row = history_row(&*self.row_store, revision)?.ok_or_else(missing)?;
        Ok(ClearChange { revision, deleted: row.create_revision, previous: row.previous })
    }

    /// Returns the newest change of `key` in the layers older than the active memtable, possibly without its
    /// value.
    pub(crate) fn newest_beneath(&self, key: &[u8]) -> Result<Option<KeyRow>, StoreError> {
        self.newest_frozen_or(key, || newest_in_row_store(&*self.row_store, key))
    }

    /// Returns the newest change of `key` in the frozen memtable, or else the row that `flushed` looks up.
    fn newest_frozen_or(
        &self,
        key: &[u8],
        flushed: impl FnOnce() -> Result<Option<KeyRow>, StoreError>,
    ) -> Result<Option<KeyRow>, StoreError> {
        match self.frozen.as_ref().and_then(|frozen| frozen.newest(key, u64::MAX)) {
            Some((revision, row)) => {
                let row = resolve(revision, row, Values::Wanted, flushed)?;
                Ok(Some(KeyRow { value: Some(row.value.clone()), ..row.into_row() }))
            }
            None => flushed(),
        }
    }
}

/// Returns the row of a key in the row store, possibly without its value.
pub(crate) fn newest_in_row_store(
    row_store: &dyn RowSnapshot,
    key: &[u8],
) -> Result<Option<KeyRow>, StoreError> {
    let row_key = rows::row_key(TABLE_KEYS, key);
    row_store.get(&row_key)?.map(|row| rows::decode(&row_key, row)).transpose()
}

/// Converts a key's row into a complete change. Fetches the value from the history table if it is wanted and
/// not stored inline.
pub(crate) fn resolve_key_row(
    row_store: &dyn RowSnapshot,
    key: &[u8],
    mut row: KeyRow,
    values: Values,
) -> Result<Resolved, StoreError> {
    let value_bytes = row.value_len();
    let value = match (row.value.take(), value_bytes) {
        _ if row.deleted || values == Values::LeftOut => Bytes::new(),
        (Some(value), _) => value,
        (None, Some(bytes)) if values == Values::Lengths && bytes <= ZEROS.len() as u64 => {
            ZEROS.slice(..bytes as usize)
        }
        (None, _) => value_in_history(row_store, row.at(), key)?,
    };

    Ok(Resolved {
        deleted: row.deleted,
        shared: row.shared,
        lease: row.lease,
        revision: row.revision,
        create_revision: row.create_revision,
        version: row.version,
        content_type: row.content_type,
        value,
        value_bytes,
    })
}

/// Reads a value that the key's row does not have from the history table.
fn value_in_history(row_store: &dyn RowSnapshot, at: ChangeAt, key: &[u8]) -> Result<Bytes, StoreError> {
    if let Some(change) = change_row(row_store, at, key)? {
        return Ok(change.value);
    }

    // After a clear (delete-all), the row store may drop the key's history before the key's row is removed
    // (`RowStore::abandon`).
    if is_being_cleared(row_store, at.revision)? {
        return Ok(Bytes::new());
    }
    Err(StoreError::corrupt(format!("the value at revision {} is missing", at.revision)))
}

/// Returns whether this revision is hidden by the clear (delete-all) whose rows are being removed.
fn is_being_cleared(row_store: &dyn RowSnapshot, revision: u64) -> Result<bool, StoreError> {
    let sweep = Durable::read(row_store.get(META_KEY)?)?.sweep;
    Ok(sweep.clear.is_some_and(|(clear, _)| revision < clear))
}

/// Returns the history row of a key's change.
pub(crate) fn change_row(
    row_store: &dyn RowSnapshot,
    at: ChangeAt,
    key: &[u8],
) -> Result<Option<HistoryRow>, StoreError> {
    let row_key = rows::history_key(at, key);
    row_store.get(&row_key)?.map(|row| rows::decode(&row_key, row)).transpose()
}

/// Returns the history row at a revision with only one change.
pub(crate) fn history_row(
    row_store: &dyn RowSnapshot,
    revision: u64,
) -> Result<Option<HistoryRow>, StoreError> {
    let row_key = rows::number_key(TABLE_HISTORY, revision);
    row_store.get(&row_key)?.map(|row| rows::decode(&row_key, row)).transpose()
}

/// Returns the history row of a change above the compacted revision. Garbage collection never removes such a
/// row, so its absence means corruption.
pub(crate) fn retained_row(
    row_store: &dyn RowSnapshot,
    at: ChangeAt,
    key: &[u8],
) -> Result<HistoryRow, StoreError> {
    change_row(row_store, at, key)?
        .ok_or_else(|| StoreError::corrupt(format!("the change at revision {} is missing", at.revision)))
}

/// Returns a change of a key, or `None` if it does not exist or has been swept.
pub(crate) fn change_at(
    row_store: &dyn RowSnapshot,
    key: &[u8],
    at: ChangeAt,
    values: Values,
) -> Result<Option<Resolved>, StoreError> {
    if at.revision == 0 {
        return Ok(None);
    }
    Ok(change_row(row_store, at, key)?.map(|row| Resolved {
        deleted: row.kind == ChangeKind::Delete as i32,
        shared: at.shared,
        lease: row.lease,
        revision: at.revision,
        create_revision: row.create_revision,
        version: row.version,
        content_type: row.content_type,
        value: values.of(&row.value),
        value_bytes: Some(row.value.len() as u64),
    }))
}

/// Computes the `create_revision` and `version` of a memtable row. Calls `beneath` to read the older layers
/// only if the put deferred these counters.
pub(crate) fn resolve(
    revision: u64,
    row: &OverlayRow,
    values: Values,
    beneath: impl FnOnce() -> Result<Option<KeyRow>, StoreError>,
) -> Result<Resolved, StoreError> {
    let (create_revision, version) = match row.counters {
        Counters::Known { create_revision, version } => (create_revision, version),
        Counters::Deferred { .. } => resolve_counters(row.counters, beneath()?.as_ref()),
    };

    Ok(Resolved {
        deleted: row.deleted,
        shared: row.shared,
        lease: row.lease,
        revision,
        create_revision,
        version,
        content_type: row.content_type.clone(),
        value: values.of(&row.value),
        value_bytes: Some(row.value.len() as u64),
    })
}

/// Returns the `create_revision` and `version` of a memtable change, given the key's row in the older layers.
pub(crate) fn resolve_counters(counters: Counters, beneath: Option<&KeyRow>) -> (u64, u64) {
    match counters {
        Counters::Known { create_revision, version } => (create_revision, version),
        Counters::Deferred { first, delta, floor, .. } => match beneath {
            Some(base) if is_live(base, floor) => (base.create_revision, base.version + delta),
            _ => (first, delta),
        },
    }
}

/// Returns whether the key exists after this change, given the revision of the newest clear (delete-all).
pub(crate) fn is_live(row: &KeyRow, last_clear: u64) -> bool {
    !row.deleted && row.revision > last_clear
}
