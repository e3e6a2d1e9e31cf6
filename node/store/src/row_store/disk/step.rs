//! One step of compaction: moves the rows of a key span from upper levels into a target level.
//!
//! A step may take only part of an upper table, and writes the rest back as a smaller table. So its size is
//! bounded even if that table spans the whole store, as a table of scattered tombstones does.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;

use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, Slice, Table, TableId};

use super::table_writer::TableWriter;
use super::tree::Tree;
use super::version::{KeySpan, LAST_LEVEL, Run, Version, scan_table, total_bytes};

type Rows<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// The input of a compaction step.
///
/// Invariant: within `span`, every run between the first of `upper` and the target level contributes all its
/// tables. Otherwise, a row would move below an older row of the same key.
pub(super) struct Step {
    pub(super) span: KeySpan,
    /// The tables whose rows within `span` move down to the target level, grouped by sorted run.
    pub(super) upper: Vec<Run>,
    /// Consecutive tables of the target level, including all that overlap `span`. They are rewritten
    /// completely.
    pub(super) target: Run,
    pub(super) target_level: usize,
}

impl Step {
    pub(super) fn input_bytes(&self) -> u64 {
        total_bytes(self.inputs())
    }

    /// Runs the compaction step and commits the result. If it needs more than `space_bytes`, it fails as on a
    /// full disk. If `is_cancelled` returns true, it fails with [`ErrorKind::Interrupted`]. In both cases the
    /// tree is unchanged.
    pub(super) fn run(
        &self,
        tree: &Tree,
        space_bytes: u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> lsm_tree::Result<()> {
        let files = Arc::clone(tree.current().files());

        // All tables that this step writes share one budget of disk space.
        let mut space_bytes = space_bytes;
        let mut write = |rows: Rows<'_>| -> lsm_tree::Result<Run> {
            let mut writer = TableWriter::within(&files, space_bytes);
            for row in rows {
                if is_cancelled() {
                    return Err(io::Error::from(ErrorKind::Interrupted).into());
                }
                writer.write(row?)?;
            }
            let tables = writer.finish()?;
            space_bytes = space_bytes.saturating_sub(total_bytes(&tables));
            Ok(tables)
        };

        let merged = write(self.merged_rows())?;

        // Each input table is replaced by its rows outside the span, if it is an upper table that has any.
        let mut remainders: HashMap<TableId, Run> =
            self.inputs().map(|table| (table.id(), Run::new())).collect();
        for table in self.upper.iter().flatten().filter(|table| !self.span.contains_table(table)) {
            let outside =
                select(scan(std::slice::from_ref(table)), |row| !self.span.contains(&row.key.user_key));
            remainders.insert(table.id(), write(newest_only(outside))?);
        }

        tree.update(|current| {
            // Installing a snapshot may have replaced all tables while this compaction step ran.
            self.is_part_of(current).then(|| {
                let replace = |table: &Arc<Table>| {
                    remainders.get(&table.id()).cloned().unwrap_or_else(|| vec![Arc::clone(table)])
                };
                current.with_replaced(replace).with_added(self.target_level, &merged)
            })
        })
    }

    fn inputs(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.upper.iter().flatten().chain(&self.target)
    }

    fn is_part_of(&self, version: &Version) -> bool {
        let live: HashSet<TableId> = version.tables().map(|table| table.id()).collect();
        self.inputs().all(|table| live.contains(&table.id()))
    }

    fn merged_rows(&self) -> Rows<'_> {
        let upper =
            self.upper.iter().map(|run| select(scan(run), |row| self.span.contains(&row.key.user_key)));
        let rows = newest_only(Box::new(Merger::new(upper.chain([scan(&self.target)]).collect())));
        // Drop tombstones in the LSM tree's last level, where no older rows are left for them to hide.
        select(rows, |row| !(row.is_tombstone() && self.target_level == LAST_LEVEL))
    }
}

/// Reads tables in order, one at a time, bypassing the block cache.
fn scan(run: &[Arc<Table>]) -> Rows<'_> {
    Box::new(run.iter().flat_map(|table| -> Rows<'_> {
        match scan_table(table) {
            Ok(rows) => Box::new(rows),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }))
}

/// Keeps the rows that `keep` accepts, and passes read errors through.
fn select<'a>(rows: Rows<'a>, mut keep: impl FnMut(&InternalValue) -> bool + 'a) -> Rows<'a> {
    Box::new(rows.filter(move |row| row.as_ref().map_or(true, &mut keep)))
}

/// Keeps the first row of each key, which is the newest. A read snapshot never needs the older rows, because
/// it keeps its own tables alive.
fn newest_only(rows: Rows<'_>) -> Rows<'_> {
    let mut previous: Option<Slice> = None;
    select(rows, move |row| previous.replace(row.key.user_key.clone()).as_ref() != Some(&row.key.user_key))
}
