//! Estimates of the disk space that compaction can reclaim.
//!
//! A tombstone takes a few bytes, but the row that it hides may take a megabyte. So the size of a level says
//! nothing about its garbage. This module looks up the rows that a table hides, and remembers their size by
//! key range.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use lsm_tree::{Slice, Table, TableId};

use super::table_writer::ROW_OVERHEAD_BYTES;
use super::version::{KeySpan, LAST_LEVEL, Run, Version, min_key, newest_row, scan_table, total_bytes};

/// A table's garbage is measured in this many chunks, plus one for each table of the last level that it
/// overlaps.
const CHUNKS: u64 = 64;

/// How a table's garbage is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precision {
    /// Estimates garbage by looking up one row per chunk of a table. This can miss a few large rows among
    /// many small ones.
    Sampled,
    /// Measures garbage by looking up every row of a table.
    Exact,
}

/// The reclaimable garbage of each table file above the last level of the LSM tree.
#[derive(Default)]
pub(super) struct Garbage {
    tables: HashMap<TableId, Measurement>,
}

struct Measurement {
    precision: Precision,
    /// The chunks of a table file whose garbage has been measured, sorted by key.
    chunks: Vec<Chunk>,
}

/// Consecutive rows of a table, and the bytes that merging them into the last level reclaims.
struct Chunk {
    first_key: Slice,
    bytes: u64,
}

impl Garbage {
    /// Measures the garbage of the tables that have not been measured with this precision, until
    /// `is_cancelled` returns true.
    pub(super) fn measure(
        &mut self,
        version: &Version,
        precision: Precision,
        is_cancelled: &dyn Fn() -> bool,
    ) -> lsm_tree::Result<()> {
        let live: HashSet<TableId> = version.tables().map(|table| table.id()).collect();
        self.tables.retain(|id, _| live.contains(id));

        let (last_level, upper) = version.runs().split_last().expect("a version has a last level");
        for (depth, run) in upper.iter().enumerate() {
            for table in run {
                if self.tables.get(&table.id()).is_some_and(|known| known.precision >= precision) {
                    continue;
                }

                let chunks = if may_hide_much(table, last_level) {
                    let older = &version.runs()[depth + 1..];
                    measure_table(table, older, version.level(LAST_LEVEL), precision, is_cancelled)?
                } else {
                    Vec::new()
                };

                // A cancelled measurement may be incomplete, so it is not recorded.
                if is_cancelled() {
                    return Ok(());
                }
                self.tables.insert(table.id(), Measurement { precision, chunks });
            }
        }
        Ok(())
    }

    /// Returns the bytes that merging all measured tables into the last level reclaims.
    pub(super) fn total_bytes(&self) -> u64 {
        self.tables.values().flat_map(|table| &table.chunks).map(|chunk| chunk.bytes).sum()
    }

    /// Returns the bytes that merging the rows of these tables within `span` into the last level reclaims.
    pub(super) fn hidden_by<'a>(
        &self,
        tables: impl IntoIterator<Item = &'a Arc<Table>>,
        span: &KeySpan,
    ) -> u64 {
        let measurements = tables.into_iter().filter_map(|table| self.tables.get(&table.id()));
        let chunks = measurements.flat_map(|Measurement { chunks, .. }| {
            let first = chunks.partition_point(|chunk| chunk.first_key < span.start);
            chunks[first..].iter().take_while(|chunk| span.ends_after(&chunk.first_key))
        });
        chunks.map(|chunk| chunk.bytes).sum()
    }
}

/// Returns the garbage within a table of the LSM tree's last level. Only earlier releases of Balsa leave
/// tombstones in that level.
pub(super) fn within(table: &Table) -> u64 {
    // A deleted row counts twice as garbage: once for the row and once for its tombstone.
    row_bytes(table) * (2 * table.tombstone_count()).min(table.metadata.item_count)
}

/// Returns whether a table can make much more than its own size obsolete in deeper levels. Otherwise, the
/// size limit of its level bounds its garbage.
fn may_hide_much(table: &Table, last_level: &Run) -> bool {
    let below = KeySpan::of(table).tables_in(last_level);
    let rows_below: u64 = below.iter().map(|table| table.metadata.item_count).sum();
    table.tombstone_count() > 0 || total_bytes(below) > 2 * row_bytes(table) * rows_below
}

/// Measures the garbage that a table causes in the `older` runs, in chunks of consecutive rows.
fn measure_table(
    table: &Table,
    older: &[Run],
    last_level: &Run,
    precision: Precision,
    is_cancelled: &dyn Fn() -> bool,
) -> lsm_tree::Result<Vec<Chunk>> {
    let chunk_rows = table.metadata.item_count.div_ceil(CHUNKS);
    let mut boundaries = last_level.iter().map(|table| min_key(table)).peekable();
    let mut chunks: Vec<Chunk> = Vec::new();
    let mut rows_left = 0;
    let mut hidden_bytes = 0;

    for row in scan_table(table)? {
        let row = row?;
        let key = &row.key.user_key;

        // A chunk must not span two tables of the last level, because their key ranges are compacted
        // separately.
        while boundaries.next_if(|boundary| *boundary <= key).is_some() {
            rows_left = 0;
        }

        // When sampling, the first row of a chunk stands for all of its rows.
        let overhead = row_bytes(table).min(key.len() as u64 + ROW_OVERHEAD_BYTES);
        if rows_left == 0 || precision == Precision::Exact {
            hidden_bytes = newest_row(older, key)?.map_or(0, |hidden| hidden.value.len() as u64 + overhead);
        }

        if rows_left == 0 {
            if is_cancelled() {
                break;
            }
            // Copy the key, because a slice would keep its whole block in memory.
            chunks.push(Chunk { first_key: Slice::from(&**key), bytes: 0 });
            rows_left = chunk_rows;
        }

        rows_left -= 1;
        let chunk = chunks.last_mut().expect("the first row starts a chunk");
        chunk.bytes += hidden_bytes + if row.is_tombstone() { overhead } else { 0 };
    }
    Ok(chunks)
}

/// Returns the average size of a row on disk.
fn row_bytes(table: &Table) -> u64 {
    table.metadata.file_size / table.metadata.item_count.max(1)
}
