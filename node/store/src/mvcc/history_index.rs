//! An in-memory index of the flushed history: which key changed at which revision, without the values.
//!
//! The history table is ordered by revision, and its rows contain the values. Without this index, finding the
//! changes of a few keys would read the values of all keys, and following a version chain would read every
//! version.
//!
//! The index is a cache of [`Segment`]s, each of which lists all changes in a range of revisions. Every flush
//! adds one. After a restart or an eviction, the first reader that needs a segment loads it for all others. A
//! change is immutable, so a segment is valid for every view that can read its revisions.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range, RangeInclusive};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::error::StoreError;
use crate::format::rows::{self, ChangeAt, ChangeKind, HistoryRow, KeyRange, TABLE_HISTORY};
use crate::row_store::RowSnapshot;

/// The memory limit of the index, enough for about 200,000 changes of 50-byte keys.
const BYTES_MAX: usize = 16 << 20;
/// Loading a segment reads about this many bytes of history rows.
const LOAD_BYTES: usize = 2 << 20;
/// The approximate cost of looking up a row apart from its size, as a number of scanned bytes.
const LOOKUP_BYTES: usize = 1 << 10;

/// The index of one store. All its views share it.
#[derive(Default)]
pub(crate) struct HistoryIndex {
    segments: Mutex<Segments>,
    /// Held while a segment is loaded, so that concurrent readers load it only once.
    loading: Mutex<()>,
    /// The cost of the lookups that the index could not serve since it last loaded a segment for them, in
    /// bytes.
    missed_bytes: AtomicUsize,
}

#[derive(Default)]
struct Segments {
    by_first_revision: BTreeMap<u64, Arc<Segment>>,
    /// The first revisions of the segments, in the order in which they were added and will be evicted.
    added: VecDeque<u64>,
    bytes: usize,
}

/// All changes in a range of revisions.
pub(crate) struct Segment {
    revisions: RangeInclusive<u64>,
    /// The changes in the order of the history table: by revision, then by key.
    entries: Vec<Entry>,
    /// The keys of all entries, concatenated.
    keys: Vec<u8>,
    /// The positions in `entries`, ordered by key and then by revision. Sorted on first use, because most
    /// segments are never read.
    by_key: OnceLock<Vec<u32>>,
}

/// One change in a segment. A clear (delete-all) has an empty key.
pub(crate) struct Entry {
    pub(crate) revision: u64,
    previous: u64,
    key: Range<u32>,
    shared: bool,
    previous_shared: bool,
    pub(crate) effect: Effect,
}

/// The effect of a change on the set of existing keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Created,
    Updated,
    Deleted,
    Cleared,
}

impl Effect {
    /// Returns the effect of a key's change, given its version.
    pub(crate) fn of(deleted: bool, version: u64) -> Effect {
        if deleted {
            // A deletion is recorded only for a key that existed.
            Effect::Deleted
        } else if version == 1 {
            Effect::Created
        } else {
            Effect::Updated
        }
    }
}

impl HistoryIndex {
    /// Returns the segment that contains `revision`, if it is in memory.
    pub(crate) fn get(&self, revision: u64) -> Option<Arc<Segment>> {
        let segments = self.segments();
        let (_, segment) = segments.by_first_revision.range(..=revision).next_back()?;
        segment.revisions.contains(&revision).then(|| Arc::clone(segment))
    }

    /// Returns the segment that contains the first of `flushed`, and loads it if necessary. `row_store` must
    /// have all changes at these revisions.
    pub(crate) fn get_or_load(
        &self,
        row_store: &dyn RowSnapshot,
        flushed: RangeInclusive<u64>,
    ) -> Result<Arc<Segment>, StoreError> {
        if let Some(segment) = self.get(*flushed.start()) {
            return Ok(segment);
        }

        // Another reader may load the segment while this one waits for the lock.
        let _loading = self.loading.lock();
        self.get(*flushed.start()).map_or_else(|| self.load(row_store, flushed), Ok)
    }

    /// Loads a segment from the first of `flushed`, up to the next segment at most. The caller holds
    /// `loading`.
    fn load(
        &self,
        row_store: &dyn RowSnapshot,
        flushed: RangeInclusive<u64>,
    ) -> Result<Arc<Segment>, StoreError> {
        let (first, last) = flushed.into_inner();
        let next = self.segments().by_first_revision.range(first + 1..).next().map(|(next, _)| *next);
        let last = next.map_or(last, |next| last.min(next - 1));
        Ok(self.insert(Segment::load(row_store, first..=last)?))
    }

    /// Records that a version chain was followed through a history row of `row_bytes` bytes, on the way
    /// through the `flushed` revisions. Once such lookups have cost as much as loading a segment, loads the
    /// first missing segment of these revisions. A reader thus spends at most twice as much as it would
    /// without the index.
    pub(crate) fn record_miss(
        &self,
        row_store: &dyn RowSnapshot,
        flushed: RangeInclusive<u64>,
        row_bytes: usize,
    ) -> Result<(), StoreError> {
        let cost = LOOKUP_BYTES + row_bytes;
        if self.missed_bytes.fetch_add(cost, Ordering::Relaxed) + cost < LOAD_BYTES {
            return Ok(());
        }

        // This load is optional, and the caller may be applying a log entry, so do not wait for other
        // readers.
        let Some(_loading) = self.loading.try_lock() else { return Ok(()) };
        self.missed_bytes.store(0, Ordering::Relaxed);

        // Skip the segments that are in memory.
        let (mut first, last) = flushed.into_inner();
        while let Some(segment) = self.get(first) {
            first = segment.last_revision() + 1;
        }
        if first <= last {
            self.load(row_store, first..=last)?;
        }
        Ok(())
    }

    /// Adds a segment, and evicts the segments that were added first until the index is within its memory
    /// limit.
    pub(crate) fn insert(&self, mut segment: Segment) -> Arc<Segment> {
        segment.entries.shrink_to_fit();
        segment.keys.shrink_to_fit();
        let first = *segment.revisions.start();
        let segment = Arc::new(segment);

        let mut segments = self.segments();
        while segments.bytes + segment.bytes() > BYTES_MAX {
            let Some(oldest) = segments.added.pop_front() else { break };
            segments.remove(oldest);
        }

        segments.remove(first);
        segments.bytes += segment.bytes();
        segments.added.push_back(first);
        segments.by_first_revision.insert(first, Arc::clone(&segment));
        segment
    }

    /// Drops the segments that have no revision above `compacted`.
    pub(crate) fn prune(&self, compacted: u64) {
        let mut segments = self.segments();
        while let Some((&first, segment)) = segments.by_first_revision.first_key_value()
            && segment.last_revision() <= compacted
        {
            segments.remove(first);
        }

        let Segments { by_first_revision, added, .. } = &mut *segments;
        added.retain(|first| by_first_revision.contains_key(first));
    }

    fn segments(&self) -> MutexGuard<'_, Segments> {
        self.segments.lock()
    }
}

impl Segments {
    fn remove(&mut self, first: u64) {
        self.bytes -= self.by_first_revision.remove(&first).map_or(0, |segment| segment.bytes());
    }
}

impl Segment {
    /// Creates a segment without changes. The caller must [push](Segment::push) every change at these
    /// revisions.
    pub(crate) fn new(revisions: RangeInclusive<u64>) -> Segment {
        Segment { revisions, entries: Vec::new(), keys: Vec::new(), by_key: OnceLock::new() }
    }

    /// Reads the history table from the first of `revisions`, until the last of them or for about
    /// [`LOAD_BYTES`].
    fn load(row_store: &dyn RowSnapshot, revisions: RangeInclusive<u64>) -> Result<Segment, StoreError> {
        let start = rows::number_key(TABLE_HISTORY, *revisions.start());
        let end = rows::number_key(TABLE_HISTORY, revisions.end() + 1);
        let mut segment = Segment::new(revisions);
        let mut bytes = 0;

        for row in row_store.scan(Bound::Included(&start), Bound::Excluded(&end)) {
            let (row_key, row) = row?;
            let at = rows::parse_history_key(&row_key)?;

            // A segment has all changes of its revisions, so it can end only between two revisions.
            if bytes >= LOAD_BYTES && segment.entries.last().is_some_and(|last| last.revision < at.revision) {
                segment.revisions = *segment.revisions.start()..=at.revision - 1;
                break;
            }

            bytes += row_key.len() + row.len();
            segment.push(at, &rows::decode(&row_key, row)?);
        }

        Ok(segment)
    }

    /// Adds a change. Changes must be added in the order of the history table.
    pub(crate) fn push(&mut self, at: ChangeAt, row: &HistoryRow) {
        let start = offset(self.keys.len());
        self.keys.extend_from_slice(&row.key);

        let effect = if row.kind == ChangeKind::Clear as i32 {
            Effect::Cleared
        } else {
            Effect::of(row.kind == ChangeKind::Delete as i32, row.version)
        };
        self.entries.push(Entry {
            revision: at.revision,
            previous: row.previous,
            key: start..offset(self.keys.len()),
            shared: at.shared,
            previous_shared: row.previous_shared,
            effect,
        });
    }

    /// Returns the last revision that the segment covers.
    pub(crate) fn last_revision(&self) -> u64 {
        *self.revisions.end()
    }

    /// Returns the keys of the changes above `after` and up to `last`.
    pub(crate) fn keys_changed(&self, after: u64, last: u64) -> impl Iterator<Item = &[u8]> {
        let [from, to] =
            [after, last].map(|revision| self.entries.partition_point(|entry| entry.revision <= revision));
        self.entries[from..to].iter().map(|entry| self.key(entry))
    }

    /// Returns the key of one of this segment's entries.
    pub(crate) fn key(&self, entry: &Entry) -> &[u8] {
        &self.keys[entry.key.start as usize..entry.key.end as usize]
    }

    /// Returns the change that precedes the segment's oldest change of `key` above `revision`, or `None` if
    /// the segment has no change of `key` above `revision`.
    pub(crate) fn before_changes_above(&self, key: &[u8], revision: u64) -> Option<ChangeAt> {
        let first = self.partition_point(|entry| (self.key(entry), entry.revision) <= (key, revision));
        let entry = self.entry(*self.by_key().get(first)?);
        (self.key(entry) == key)
            .then_some(ChangeAt { revision: entry.previous, shared: entry.previous_shared })
    }

    /// Returns whether most of the segment's changes are to keys in a range.
    pub(crate) fn is_mostly_in(&self, keys: KeyRange<'_>) -> bool {
        self.positions_of(keys).len() > self.entries.len() / 2
    }

    /// Returns the changes to the keys in a range and all clears (delete-all), ordered by key and then by
    /// revision.
    pub(crate) fn changes_in(&self, keys: KeyRange<'_>) -> impl Iterator<Item = &Entry> {
        // A clear has an empty key, so the clears sort first.
        let clears = &self.by_key()[..self.partition_point(|entry| entry.key.is_empty())];
        clears.iter().chain(self.positions_of(keys)).map(|position| self.entry(*position))
    }

    /// Returns the part of `by_key` that has the keys in a range.
    fn positions_of(&self, (start, end): KeyRange<'_>) -> &[u32] {
        // The clears, which have empty keys, are before every range.
        let from = self.partition_point(|entry| match start {
            _ if entry.key.is_empty() => true,
            Bound::Included(start) => self.key(entry) < start,
            Bound::Excluded(start) => self.key(entry) <= start,
            Bound::Unbounded => false,
        });
        let to = self.partition_point(|entry| match end {
            Bound::Included(end) => self.key(entry) <= end,
            Bound::Excluded(end) => self.key(entry) < end,
            Bound::Unbounded => true,
        });
        &self.by_key()[from..to.max(from)]
    }

    fn partition_point(&self, is_before: impl Fn(&Entry) -> bool) -> usize {
        self.by_key().partition_point(|position| is_before(self.entry(*position)))
    }

    fn by_key(&self) -> &[u32] {
        self.by_key.get_or_init(|| {
            let mut positions: Vec<u32> = (0..offset(self.entries.len())).collect();
            // The sort is stable, so the changes of each key stay in revision order.
            positions.sort_by_key(|position| self.key(self.entry(*position)));
            positions
        })
    }

    fn entry(&self, position: u32) -> &Entry {
        &self.entries[position as usize]
    }

    fn bytes(&self) -> usize {
        2 * size_of::<Segment>()
            + self.keys.len()
            + self.entries.len() * (size_of::<Entry>() + size_of::<u32>())
    }
}

impl Entry {
    /// Returns the reference that locates this change in the history table.
    pub(crate) fn at(&self) -> ChangeAt {
        ChangeAt { revision: self.revision, shared: self.shared }
    }
}

fn offset(length: usize) -> u32 {
    u32::try_from(length).expect("a segment has the keys of at most one overlay, which are far below 4 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(revision: u64, key_bytes: usize) -> Segment {
        let mut segment = Segment::new(revision..=revision);
        let row = HistoryRow { key: vec![b'k'; key_bytes].into(), ..HistoryRow::default() };
        segment.push(ChangeAt { revision, shared: false }, &row);
        segment
    }

    #[test]
    fn the_segments_that_were_added_first_are_evicted_at_the_memory_limit() {
        let index = HistoryIndex::default();
        for revision in (1..=100).rev() {
            index.insert(segment(revision, BYTES_MAX / 10));
        }
        let kept: Vec<u64> = (1..=100).filter(|revision| index.get(*revision).is_some()).collect();
        assert_eq!(kept, Vec::from_iter(1..=9));
    }

    #[test]
    fn compacted_segments_are_dropped() {
        let index = HistoryIndex::default();
        for revision in 1..=3 {
            index.insert(segment(revision, 10));
        }
        index.prune(2);
        assert_eq!([1, 2, 3].map(|revision| index.get(revision).is_some()), [false, false, true]);
        index.prune(3);
        let segments = index.segments();
        assert_eq!((segments.bytes, segments.added.len()), (0, 0));
    }
}
