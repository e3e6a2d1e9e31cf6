//! Range scans through the memtables and the row store, in ascending and descending key order.

use std::iter::Peekable;
use std::ops::Bound;

use bytes::Bytes;

use super::layers::{self, Layers, Resolved, Values};
use super::overlay::{OverlayChange, OverlayScan};
use super::read_point::ReadPoint;
use super::row_cache::CachedRows;
use crate::error::StoreError;
use crate::format::rows::{self, KeyRange, KeyRow, TABLE_KEYS};
use crate::row_store::{RowIter, RowSnapshot};

/// An existing key and its newest change.
pub(crate) type ScanItem = Result<(Bytes, Resolved), StoreError>;

/// A key that a scan has visited, with its newest change if it exists.
type Step = (Bytes, Option<Resolved>);

/// An ascending scan over the keys that exist at a revision. It merges the memtables and the row store, and
/// the newest layer wins.
pub(crate) struct ForwardScan<'a> {
    layers: &'a Layers,
    read_point: ReadPoint,
    values: Values,
    row_store: Peekable<RowIter>,
    /// The scans of the overlays (memtables), oldest first.
    overlays: Vec<Peekable<OverlayScan<'a>>>,
    /// Whether the last step had to search the key's history, because the row store has a newer version.
    pub(crate) has_searched_history: bool,
}

impl<'a> ForwardScan<'a> {
    pub(crate) fn new(layers: &'a Layers, read_point: ReadPoint, keys: KeyRange<'_>, values: Values) -> Self {
        let row_store = flushed_rows(layers, read_point, keys, CachedRows::scan);
        let overlays = layers.overlays().map(|overlay| overlay.scan(keys, read_point.revision).peekable());
        Self {
            layers,
            read_point,
            values,
            row_store: row_store.peekable(),
            overlays: overlays.collect(),
            has_searched_history: false,
        }
    }

    /// Visits the next key.
    pub(crate) fn step(&mut self) -> Result<Option<Step>, StoreError> {
        let ReadPoint { revision, clear } = self.read_point;
        let newest = self.next_newest()?;
        self.has_searched_history =
            matches!(&newest, Some(Newest::Flushed(_, row)) if row.revision > revision);

        let (change, key) = match newest {
            None => return Ok(None),
            // A key that is known not to exist needs no further lookup.
            Some(Newest::Unflushed(change)) if change.row.deleted || change.revision <= clear => {
                (None, change.key)
            }
            Some(Newest::Flushed(row_key, row))
                if row.revision <= revision && !layers::is_live(&row, clear) =>
            {
                (None, row_key.slice(1..))
            }
            Some(Newest::Unflushed(OverlayChange { key, .. })) => {
                (self.layers.at(&key, revision, self.values)?, key)
            }
            Some(Newest::Flushed(row_key, row)) => {
                (self.layers.flushed_at(&row_key[1..], row, revision, self.values)?, row_key.slice(1..))
            }
        };

        Ok(Some((key, change.filter(|change| change.is_live(clear)))))
    }

    /// Advances all layers past the lowest remaining key, and returns that key's entry in the newest layer
    /// that has it.
    fn next_newest(&mut self) -> Result<Option<Newest<'a>>, StoreError> {
        if let Some(Err(error)) = self.row_store.next_if(Result::is_err) {
            return Err(error.into());
        }
        let flushed =
            self.row_store.peek().and_then(|row| row.as_ref().ok()).map(|(row_key, _)| &row_key[1..]);

        // Among equal keys, `min_by_key` returns the first, which is in the newest overlay.
        let newest_first = self.overlays.iter_mut().enumerate().rev();
        let next_keys = newest_first.filter_map(|(nth, scan)| Some((nth, &scan.peek()?.key)));
        let lowest = next_keys
            .min_by_key(|(_, key)| *key)
            .filter(|(_, key)| flushed.is_none_or(|flushed| key[..] <= *flushed))
            .map(|(nth, _)| nth);

        // Unless an overlay has the lowest key, the row store has it, or the scan is complete.
        let Some(change) = lowest.and_then(|nth| self.overlays[nth].next()) else {
            let Some((row_key, row)) = self.row_store.next().transpose()? else { return Ok(None) };
            let row = rows::decode(&row_key, row)?;
            return Ok(Some(Newest::Flushed(row_key, row)));
        };

        // Skip the key in the older layers.
        for scan in &mut self.overlays {
            scan.next_if(|older| older.key == change.key);
        }
        self.row_store.next_if(|row| row.as_ref().is_ok_and(|(row_key, _)| row_key[1..] == change.key));
        Ok(Some(Newest::Unflushed(change)))
    }
}

/// A key's entry in the newest layer that has the key.
enum Newest<'a> {
    /// The key's newest change in an overlay (memtable) at or below the scan's revision.
    Unflushed(OverlayChange<'a>),
    /// The key's row key and row in the row store. The row may be newer than the scan's revision.
    Flushed(Bytes, KeyRow),
}

/// A descending scan over the keys that exist at a revision.
pub(crate) struct ReverseScan<'a> {
    layers: &'a Layers,
    read_point: ReadPoint,
    values: Values,
    row_store: RowIter,
    /// The row store's next key, not yet returned.
    in_row_store: Option<Bytes>,
    start: Bound<Bytes>,
    before: Bound<Bytes>,
}

impl<'a> ReverseScan<'a> {
    pub(crate) fn new(
        layers: &'a Layers,
        read_point: ReadPoint,
        (start, end): KeyRange<'_>,
        values: Values,
    ) -> Result<Self, StoreError> {
        let mut row_store = flushed_rows(layers, read_point, (start, end), CachedRows::scan_back);
        let in_row_store = next_key(&mut row_store)?;
        let start = start.map(Bytes::copy_from_slice);
        let before = end.map(Bytes::copy_from_slice);
        Ok(ReverseScan { layers, read_point, values, row_store, in_row_store, start, before })
    }

    /// Visits the next key.
    pub(crate) fn step(&mut self) -> Result<Option<Step>, StoreError> {
        // The next key is the highest that any layer has before the previous one.
        let end = self.before.as_ref().map(|key| &key[..]);
        let in_active = self.layers.active.last_before(end);
        let in_frozen = self.layers.frozen.as_ref().and_then(|frozen| frozen.last_before(end));
        let last = [&in_active, &in_frozen, &self.in_row_store].into_iter().flatten().max();
        let Some(key) = last.cloned() else { return Ok(None) };

        let is_past_start = match &self.start {
            Bound::Included(start) => key < start,
            Bound::Excluded(start) => key <= start,
            Bound::Unbounded => false,
        };
        if is_past_start {
            return Ok(None);
        }

        if self.in_row_store.as_ref() == Some(&key) {
            self.in_row_store = next_key(&mut self.row_store)?;
        }

        let found = self.layers.at(&key, self.read_point.revision, self.values)?;
        self.before = Bound::Excluded(key.clone());
        Ok(Some((key, found.filter(|row| row.is_live(self.read_point.clear)))))
    }
}

/// Scans the key table of the row store. The key index narrows the range, which skips the deleted keys at
/// both ends, including the tombstones that the row store hides.
fn flushed_rows(
    layers: &Layers,
    read_point: ReadPoint,
    keys: KeyRange<'_>,
    scan: impl Fn(&CachedRows, Bound<&[u8]>, Bound<&[u8]>) -> RowIter,
) -> RowIter {
    // The table must have every flushed key that the read can see, so it can be neither older than the row
    // store nor newer than the read.
    let usable = layers.flushed_revision..=read_point.revision;
    let base = layers.keys.base().filter(|base| usable.contains(&base.point.revision));
    let (start, end) = match base.as_ref().map(|base| (base, base.ranks(keys))) {
        None => keys,
        Some((_, ranks)) if ranks.is_empty() => return Box::new(std::iter::empty()),
        Some((base, ranks)) => {
            (Bound::Included(base.key(ranks.start)), Bound::Included(base.key(ranks.end - 1)))
        }
    };

    let (start, end) = rows::range_of(TABLE_KEYS, start, end);
    scan(&layers.row_store, start.as_ref().map(|key| &key[..]), end.as_ref().map(|key| &key[..]))
}

fn next_key(rows: &mut RowIter) -> Result<Option<Bytes>, StoreError> {
    match rows.next() {
        None => Ok(None),
        Some(Ok((row_key, _))) => Ok(Some(row_key.slice(1..))),
        Some(Err(error)) => Err(error.into()),
    }
}
