//! Range scans through the memtables and the row store, in ascending and descending key order.

use std::iter::Peekable;
use std::ops::Bound;

use bytes::Bytes;

use super::layers::{self, Layers, Resolved, Values};
use crate::error::StoreError;
use crate::format::rows::{self, KeyRow, TABLE_KEYS};
use crate::row_store::{RowIter, RowSnapshot};

/// The point in history that a read sees. A key exists if its newest change at or below `revision` is a put above
/// `clear`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadPoint {
    pub(crate) revision: u64,
    /// The revision of the newest clear (delete-all) at or below `revision`, or 0 if there is none.
    pub(crate) clear: u64,
}

/// An existing key and its newest change.
pub(crate) type ScanItem = Result<(Bytes, Resolved), StoreError>;

/// An ascending scan over the keys that exist at a revision. It merges the memtables and the row store, and the newest
/// layer wins.
pub(crate) struct ForwardScan<'a> {
    layers: &'a Layers,
    read_point: ReadPoint,
    values: Values,
    row_store: RowIter,
    /// The row store's next row, not yet returned.
    row_store_next: Option<(Bytes, Bytes)>,
    /// The keys of each overlay (memtable) that remain to be scanned.
    overlays: Vec<Peekable<Box<dyn Iterator<Item = Bytes> + 'a>>>,
    from: Bound<Bytes>,
    end: Bound<Bytes>,
}

impl<'a> ForwardScan<'a> {
    pub(crate) fn new(
        layers: &'a Layers,
        read_point: ReadPoint,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        values: Values,
    ) -> Self {
        let (row_start, row_end) = rows::range_of(TABLE_KEYS, start, end);
        let overlays = layers.overlays().map(|overlay| {
            let keys = overlay.keys_at(start, end.map(Bytes::copy_from_slice), read_point.revision);
            (Box::new(keys) as Box<dyn Iterator<Item = Bytes>>).peekable()
        });
        Self {
            layers,
            read_point,
            values,
            overlays: overlays.collect(),
            row_store: layers
                .row_store
                .scan(row_start.as_ref().map(|key| &key[..]), row_end.as_ref().map(|key| &key[..])),
            row_store_next: None,
            from: start.map(Bytes::copy_from_slice),
            end: end.map(Bytes::copy_from_slice),
        }
    }

    /// Returns the next live key.
    fn next_item(&mut self) -> Result<Option<(Bytes, Resolved)>, StoreError> {
        loop {
            let Some((key, row)) = self.next_change()? else { return Ok(None) };
            self.from = Bound::Excluded(key.clone());
            if let Some(row) = row.filter(|row| row.is_live(self.read_point.clear)) {
                return Ok(Some((key, row)));
            }
        }
    }

    /// Returns the next key in any layer with its newest change. The change is `None` if the key is known to be
    /// deleted.
    fn next_change(&mut self) -> Result<Option<(Bytes, Option<Resolved>)>, StoreError> {
        let layers = self.layers;
        let ReadPoint { revision, clear } = self.read_point;
        while self.row_store_next.as_ref().is_none_or(|(key, _)| is_before(&key[1..], &self.from)) {
            self.row_store_next = self.row_store.next().transpose()?;
            if self.row_store_next.is_none() {
                break;
            }
        }
        let changed = self.overlays.iter_mut().filter_map(Peekable::peek).min().cloned();
        let row_store = self.row_store_next.as_ref().map(|(key, _)| key.slice(1..));
        let Some(key) = [&changed, &row_store].into_iter().flatten().min().cloned() else {
            return Ok(None);
        };
        let in_bounds = match &self.end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        };
        if !in_bounds {
            return Ok(None);
        }
        if changed.as_ref() == Some(&key) {
            self.overlays.iter_mut().for_each(|keys| drop(keys.next_if_eq(&key)));
            return Ok(Some((key.clone(), layers.at(&key, revision, self.values)?)));
        }
        let Some((row_key, row)) = self.row_store_next.take() else { return Ok(None) };
        let row: KeyRow = rows::decode(&row_key, row)?;
        if row.revision <= revision && !layers::is_live(&row, clear) {
            return Ok(Some((key, None)));
        }
        let change = layers.flushed_at(&key, row, revision, self.values)?;
        Ok(Some((key, change)))
    }
}

impl Iterator for ForwardScan<'_> {
    type Item = ScanItem;

    fn next(&mut self) -> Option<ScanItem> {
        self.next_item().transpose()
    }
}

/// Returns whether the scan has already passed `key`.
fn is_before(key: &[u8], from: &Bound<Bytes>) -> bool {
    match from {
        Bound::Included(from) => key < from,
        Bound::Excluded(from) => key <= from,
        Bound::Unbounded => false,
    }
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
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        values: Values,
    ) -> Result<Self, StoreError> {
        let (row_start, row_end) = rows::range_of(TABLE_KEYS, start, end);
        let row_start = row_start.as_ref().map(|key| &key[..]);
        let mut row_store = layers.row_store.scan_back(row_start, row_end.as_ref().map(|key| &key[..]));
        let in_row_store = next_key(&mut row_store)?;
        let (start, before) = (start.map(Bytes::copy_from_slice), end.map(Bytes::copy_from_slice));
        Ok(ReverseScan { layers, read_point, values, row_store, in_row_store, start, before })
    }

    fn next_item(&mut self) -> Result<Option<(Bytes, Resolved)>, StoreError> {
        loop {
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
            if let Some(row) = found.filter(|row| row.is_live(self.read_point.clear)) {
                return Ok(Some((key, row)));
            }
        }
    }
}

impl Iterator for ReverseScan<'_> {
    type Item = ScanItem;

    fn next(&mut self) -> Option<ScanItem> {
        self.next_item().transpose()
    }
}

fn next_key(rows: &mut RowIter) -> Result<Option<Bytes>, StoreError> {
    match rows.next() {
        None => Ok(None),
        Some(Ok((row_key, _))) => Ok(Some(row_key.slice(1..))),
        Some(Err(error)) => Err(error.into()),
    }
}
