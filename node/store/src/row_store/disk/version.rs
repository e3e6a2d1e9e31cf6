//! An immutable list of the tree's tables, and reads from them.
//!
//! A *run* is a sorted list of tables whose key ranges do not overlap. Level 0 has any number of runs, and
//! levels 1 to 6 have one each. Runs are ordered from newest to oldest: the first run that has a key has its
//! newest row.
//!
//! A *section* consists of all keys with the same first byte. New tables never span sections, so each section
//! is compacted on its own. Tables that a released build wrote may span sections until they are rewritten.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{InternalValue, SeqNo, Slice, Table};

use super::damage::blame;
use super::generation::Generation;
use super::table_writer::TableFiles;

/// The deepest level of the LSM tree. The manifest format fixes the number of levels.
pub(super) const LAST_LEVEL: usize = 6;

/// Sorted tables whose key ranges do not overlap. The reference count shows when a replaced table has no
/// readers left.
pub(super) type Run = Vec<Arc<Table>>;

/// The tables of the tree at one point in time.
#[derive(Clone)]
pub(super) struct Version {
    /// The runs of level 0, followed by exactly one run, possibly empty, for each deeper level.
    runs: Vec<Run>,
    generation: Arc<Generation>,
    /// This field is declared last, so that the directory stays locked until the tables have been dropped.
    files: Arc<TableFiles>,
}

impl Version {
    /// Builds a version of the tree from the tables of level 0, newest first, and the sorted runs of levels 1
    /// to 6.
    pub(super) fn new(
        files: Arc<TableFiles>,
        generation: Arc<Generation>,
        level_0: impl IntoIterator<Item = Arc<Table>>,
        mut deeper: Vec<Run>,
    ) -> Self {
        let mut runs: Vec<Run> = Vec::new();
        for table in level_0 {
            // In level 0, a table goes into a sorted run that is searched after every newer table that it
            // overlaps.
            let span = KeySpan::of(&table);
            let depth = runs.iter().rposition(|run| !span.tables_in(run).is_empty()).map_or(0, |run| run + 1);
            if depth == runs.len() {
                runs.push(Run::new());
            }
            let at = runs[depth].partition_point(|other| min_key(other) < min_key(&table));
            runs[depth].insert(at, table);
        }

        assert_eq!(deeper.len(), LAST_LEVEL);
        for run in &mut deeper {
            run.sort_by(|a, b| min_key(a).cmp(min_key(b)));
            assert!(run.is_sorted_by(|a, b| max_key(a) < min_key(b)), "the tables of a level overlap");
        }

        runs.append(&mut deeper);
        Self { runs, generation, files }
    }

    /// Returns the first version of a new generation, which consists of these tables alone.
    pub(super) fn with_only(&self, tables: Run) -> Self {
        let mut deeper = vec![Run::new(); LAST_LEVEL - 1];
        deeper.push(tables);
        Self::new(Arc::clone(&self.files), Arc::new(Generation::new(self.files.keyspace())), [], deeper)
    }

    /// Returns the first version of a new generation, which has the same tables and no known damage.
    pub(super) fn without_damage(&self) -> Self {
        let generation = Generation::new(self.files.keyspace());
        generation.swap_abandoned(self.generation.swap_abandoned(None));
        Self { generation: Arc::new(generation), ..self.clone() }
    }

    /// Returns a version of the tree in which `replace` has turned each table into any number of tables
    /// within the same key range.
    pub(super) fn with_replaced(&self, replace: impl Fn(&Arc<Table>) -> Run) -> Self {
        let level_0 = self.level_0().iter().flatten().flat_map(&replace);
        let deeper = self.deeper().iter().map(|run| run.iter().flat_map(&replace).collect());
        Self::new(Arc::clone(&self.files), Arc::clone(&self.generation), level_0, deeper.collect())
    }

    /// Returns a version of the tree with `tables` added to a level. In level 0, they become the newest
    /// tables.
    pub(super) fn with_added(&self, level: usize, tables: &[Arc<Table>]) -> Self {
        let mut level_0: Run = self.level_0().concat();
        let mut deeper = self.deeper().to_vec();
        let run = if level == 0 { &mut level_0 } else { &mut deeper[level - 1] };
        run.splice(..0, tables.iter().cloned());
        Self::new(Arc::clone(&self.files), Arc::clone(&self.generation), level_0, deeper)
    }

    pub(super) fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }

    pub(super) fn files(&self) -> &Arc<TableFiles> {
        &self.files
    }

    /// Returns all sorted runs of tables, newest first.
    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    pub(super) fn level_0(&self) -> &[Run] {
        &self.runs[..self.runs.len() - LAST_LEVEL]
    }

    /// Returns the sorted runs of tables in levels 1 to 6.
    pub(super) fn deeper(&self) -> &[Run] {
        &self.runs[self.runs.len() - LAST_LEVEL..]
    }

    /// Returns the sorted run of tables in a level from 1 to 6.
    pub(super) fn level(&self, level: usize) -> &Run {
        &self.deeper()[level - 1]
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.runs.iter().flatten()
    }

    /// Returns the size of all table files.
    pub(super) fn size_bytes(&self) -> u64 {
        self.tables().map(|table| file_bytes(table)).sum()
    }

    /// Returns whether this version of the tree keeps tables on disk that the current version no longer has.
    pub(super) fn has_obsolete_tables(&self) -> bool {
        self.tables().any(|table| table.is_deleted.load(Ordering::Relaxed))
    }

    /// Returns the live rows between two bounds.
    pub(super) fn range(
        self: &Arc<Self>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>> + Send + use<> {
        let bounds = (start.map(Slice::from), end.map(Slice::from));
        let span = KeySpan::between(start, end);

        // Each reader holds this version, so that its tables stay on disk for as long as the scan lasts.
        let readers = self.runs.iter().enumerate().filter_map(|(run, tables)| {
            let indexes = span.indexes_in(tables);
            (!indexes.is_empty()).then(|| {
                let version = Arc::clone(self);
                let bounds = bounds.clone();
                indexes.flat_map(move |table| {
                    let table = &version.runs[run][table];
                    let path = Arc::clone(&table.path);
                    table.range(bounds.clone()).map(move |row| row.map_err(blame(&path)))
                })
            })
        });

        // Keep the newest row of each key, and report the tombstones that the scan has to skip.
        let files = Arc::clone(&self.files);
        MvccStream::new(Merger::new(readers.collect())).filter(move |row| match row {
            Ok(row) if row.is_tombstone() => {
                files.skipped_tombstones.record(&row.key.user_key);
                false
            }
            _ => true,
        })
    }
}

/// Returns the newest row of a key in these runs, which may be a tombstone.
pub(super) fn newest_row(runs: &[Run], key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
    let hash = BloomFilter::get_hash(key);
    for run in runs {
        let table = run.get(run.partition_point(|table| **max_key(table) < *key));
        if let Some(table) = table.filter(|table| **min_key(table) <= *key)
            && let Some(row) = table.get(key, SeqNo::MAX, hash).map_err(blame(&table.path))?
        {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Reads all rows of a table, bypassing the block cache.
pub(super) fn scan_table(
    table: &Table,
) -> lsm_tree::Result<impl Iterator<Item = lsm_tree::Result<InternalValue>>> {
    Ok(table.scan().map_err(blame(&table.path))?.map(|row| row.map_err(blame(&table.path))))
}

pub(super) fn min_key(table: &Table) -> &Slice {
    table.metadata.key_range.min()
}

pub(super) fn max_key(table: &Table) -> &Slice {
    table.metadata.key_range.max()
}

/// Returns the size of a table's file. `metadata.file_size` covers only the rows, without the index and the
/// filter.
fn file_bytes(table: &Table) -> u64 {
    let last_block = &table.regions.metadata;
    *last_block.offset() + u64::from(last_block.size())
}

/// Returns the size of the rows in these tables.
pub(super) fn total_bytes<'a>(tables: impl IntoIterator<Item = &'a Arc<Table>>) -> u64 {
    tables.into_iter().map(|table| table.metadata.file_size).sum()
}

/// A half-open range of keys.
#[derive(Debug, Clone)]
pub(super) struct KeySpan {
    pub(super) start: Slice,
    /// The exclusive end of the key range, or `None` if the range has no upper bound.
    pub(super) end: Option<Slice>,
}

impl KeySpan {
    /// Returns the span of all keys that start with this byte.
    pub(super) fn section(first_byte: u8) -> Self {
        Self { start: [first_byte].into(), end: first_byte.checked_add(1).map(|next| [next].into()) }
    }

    /// Returns the span from a table's first key to its last key.
    pub(super) fn of(table: &Table) -> Self {
        Self { start: min_key(table).clone(), end: Some(successor(max_key(table))) }
    }

    pub(super) fn between(start: Bound<&[u8]>, end: Bound<&[u8]>) -> Self {
        let start = match start {
            Bound::Included(key) => key.into(),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => Slice::empty(),
        };
        let end = match end {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(key.into()),
            Bound::Unbounded => None,
        };
        Self { start, end }
    }

    pub(super) fn contains(&self, key: &Slice) -> bool {
        *key >= self.start && self.ends_after(key)
    }

    pub(super) fn contains_table(&self, table: &Table) -> bool {
        self.contains(min_key(table)) && self.contains(max_key(table))
    }

    pub(super) fn ends_after(&self, key: &Slice) -> bool {
        self.end.as_ref().is_none_or(|end| key < end)
    }

    /// Returns the tables of a sorted run that overlap this key range.
    pub(super) fn tables_in<'a>(&self, run: &'a [Arc<Table>]) -> &'a [Arc<Table>] {
        &run[self.indexes_in(run)]
    }

    /// Returns the positions of the tables in a sorted run that overlap this key range.
    pub(super) fn indexes_in(&self, run: &[Arc<Table>]) -> std::ops::Range<usize> {
        let first = run.partition_point(|table| *max_key(table) < self.start);
        if !self.ends_after(&self.start) {
            return first..first;
        }
        first..run.partition_point(|table| self.ends_after(min_key(table)))
    }
}

/// Returns the smallest key that is greater than `key`.
fn successor(key: &[u8]) -> Slice {
    [key, &[0]].concat().into()
}
