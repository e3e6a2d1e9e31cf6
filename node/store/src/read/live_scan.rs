//! A scan over the keys that exist at a revision. It starts as a plain scan, and continues in the
//! [key index](crate::mvcc::key_index) once that is cheaper.

use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::history::{HistoryError, Order, Scan};
use super::view::{Count, View};
use crate::error::StoreError;
use crate::format::rows::{INLINE_VALUE_BYTES_MAX, KeyRow};
use crate::mvcc::key_table::KeyTable;
use crate::mvcc::layers::{Layers, Resolved, Values};
use crate::mvcc::read_point::ReadPoint;
use crate::mvcc::scan::{ForwardScan, ReverseScan, ScanItem};

/// The number of wasted rows after which a scan first tries the index.
const WASTE_MIN: usize = 32;
/// Looking up a value by its key costs as much as scanning this many rows.
const LOOKUP_ROWS: usize = 4;

pub(crate) struct LiveScan<'a> {
    layers: &'a Layers,
    point: ReadPoint,
    scan: Scan<'a>,
    source: Source<'a>,
    /// The rows that the index would have saved since it was last tried.
    waste: usize,
    /// The waste at which the index is tried next.
    waste_threshold: usize,
}

enum Source<'a> {
    Forward(ForwardScan<'a>),
    Reverse(ReverseScan<'a>),
    /// A table and the ranks of the remaining keys.
    Index(Arc<KeyTable>, Range<usize>),
}

impl<'a> LiveScan<'a> {
    pub(super) fn new(
        layers: &'a Layers,
        point: ReadPoint,
        scan: Scan<'a>,
    ) -> Result<LiveScan<'a>, StoreError> {
        let keys = (scan.start, scan.end);

        // A plain scan reads small values along with their keys, but a large value needs a lookup either way.
        let is_large = |(_, row): (Bytes, KeyRow)| {
            row.value_bytes.is_none_or(|bytes| bytes > INLINE_VALUE_BYTES_MAX as u64)
        };
        let indexed = layers.keys.table_at(layers, point, 0)?.map(|table| (table.ranks(keys), table));
        let indexed = indexed.filter(|(ranks, table)| {
            scan.values != Values::Wanted
                || ranks.len() <= LOOKUP_ROWS
                || table.entry(ranks.start).is_ok_and(is_large)
        });

        let source = match (indexed, scan.order) {
            (Some((ranks, table)), _) => Source::Index(table, ranks),
            (None, Order::Ascending) => Source::Forward(ForwardScan::new(layers, point, keys, scan.values)),
            (None, Order::Descending) => Source::Reverse(ReverseScan::new(layers, point, keys, scan.values)?),
        };
        Ok(LiveScan { layers, point, scan, source, waste: 0, waste_threshold: WASTE_MIN })
    }

    /// Counts up to `limit` keys. The scan must not have started.
    pub(super) fn count_up_to(mut self, limit: usize) -> Result<Count, StoreError> {
        // A plain count visits every key, so charge that waste up front. The scan may then start in the
        // index.
        let expected =
            self.layers.keys.base().map_or(0, |base| base.ranks((self.scan.start, self.scan.end)).len());
        self.add_waste(expected.min(limit), None)?;

        let mut count = Count { keys: 0, last: None, more: false };
        while let Some((key, _)) = self.next_item()? {
            if count.keys == limit {
                return Ok(Count { more: true, ..count });
            }
            count.keys += 1;
            count.last = Some(key);

            // The index counts by rank, so skip to the last key that will be counted.
            if let Source::Index(_, ranks) = &mut self.source {
                let skipped = ranks.len().min(limit - count.keys).saturating_sub(1);
                count.keys += skipped;
                match self.scan.order {
                    Order::Ascending => ranks.start += skipped,
                    Order::Descending => ranks.end -= skipped,
                }
            }
        }

        Ok(count)
    }

    fn next_item(&mut self) -> Result<Option<(Bytes, Resolved)>, StoreError> {
        loop {
            let step = match &mut self.source {
                Source::Forward(scan) => scan.step()?,
                Source::Reverse(scan) => scan.step()?,
                Source::Index(table, ranks) => {
                    let rank =
                        if self.scan.order == Order::Ascending { ranks.next() } else { ranks.next_back() };
                    let Some((key, row)) = rank.map(|rank| table.entry(rank)).transpose()? else {
                        return Ok(None);
                    };
                    let change = self.layers.resolve_indexed(&key, row, self.scan.values)?;
                    return Ok(Some((key, change)));
                }
            };
            let Some((key, change)) = step else { return Ok(None) };

            // The index would have saved a search of the history, or a row that has no wanted value. But it
            // needs a lookup for each wanted value, which reduces the waste.
            if matches!(&self.source, Source::Forward(scan) if scan.has_searched_history) {
                self.add_waste(LOOKUP_ROWS, Some(&key))?;
            } else if change.is_some() && self.scan.values == Values::Wanted {
                self.waste = self.waste.saturating_sub(LOOKUP_ROWS);
            } else {
                self.add_waste(1, Some(&key))?;
            }

            if let Some(change) = change {
                return Ok(Some((key, change)));
            }
        }
    }

    /// Records wasted rows, and switches to the index for the keys beyond `scanned` if it is available.
    fn add_waste(&mut self, rows: usize, scanned: Option<&[u8]>) -> Result<(), StoreError> {
        self.waste += rows;
        if self.waste < self.waste_threshold {
            return Ok(());
        }

        self.waste_threshold = 2 * self.waste;
        let waste = std::mem::take(&mut self.waste);
        if let Some(table) = self.layers.keys.table_at(self.layers, self.point, waste)? {
            let Scan { start, end, order, .. } = self.scan;
            let ranks = table.ranks(match order {
                Order::Ascending => (scanned.map_or(start, Bound::Excluded), end),
                Order::Descending => (start, scanned.map_or(end, Bound::Excluded)),
            });
            self.source = Source::Index(table, ranks);
        }
        Ok(())
    }
}

impl Iterator for LiveScan<'_> {
    type Item = ScanItem;

    fn next(&mut self) -> Option<ScanItem> {
        self.next_item().transpose()
    }
}

impl View {
    /// Returns whether [`View::index_keys`] should run, as after a restart or a snapshot. Flushes keep the
    /// index current.
    pub fn needs_key_index(&self) -> bool {
        self.damage().is_none()
            && self.state.layers.keys.needs_building(&self.state.layers, self.stats().live_keys)
    }

    /// Builds the in-memory index of the keys at a revision. This may scan all keys.
    pub fn index_keys(&self, revision: u64) -> Result<(), HistoryError> {
        Ok(self.state.layers.keys.build(&self.state.layers, self.read_point(revision)?)?)
    }
}
