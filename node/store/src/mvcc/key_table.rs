//! An immutable, sorted table of the keys that exist at one revision, without their values.
//!
//! Keys are addressed by rank, so a count is the difference of two binary searches. The table for another
//! revision shares all leaves in which no key has changed.

use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::read_point::ReadPoint;
use crate::error::StoreError;
use crate::format::rows::{self, KeyRange, KeyRow};

/// The size at which a leaf is closed.
const LEAF_BYTES: usize = 8 << 10;
/// The number of outdated leaves that are dropped together.
const DROPPED_LEAVES: usize = 16;

#[derive(Clone)]
pub(crate) struct KeyTable {
    pub(crate) point: ReadPoint,
    /// The leaves in key order, each with the rank of its first key. No leaf is empty.
    leaves: Vec<(usize, Arc<Leaf>)>,
    len: usize,
    bytes: usize,
}

struct Leaf {
    /// Each key, followed by its encoded [`KeyRow`].
    data: Bytes,
    /// The positions of the keys in `data`.
    keys: Box<[Range<u32>]>,
}

impl Leaf {
    fn key(&self, at: &Range<u32>) -> &[u8] {
        &self.data[at.start as usize..at.end as usize]
    }

    fn entry(&self, nth: usize) -> (&[u8], &[u8]) {
        let end = self.keys.get(nth + 1).map_or(self.data.len(), |next| next.start as usize);
        (self.key(&self.keys[nth]), &self.data[self.keys[nth].end as usize..end])
    }
}

impl KeyTable {
    pub(crate) fn empty(point: ReadPoint) -> KeyTable {
        KeyTable { point, leaves: Vec::new(), len: 0, bytes: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the table's memory usage.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the ranks of the keys in a range.
    pub(crate) fn ranks(&self, (start, end): KeyRange<'_>) -> Range<usize> {
        let rank = |bound: &[u8], is_after: bool| {
            self.partition_point(|key| if is_after { key <= bound } else { key < bound })
        };

        let start = match start {
            Bound::Included(key) => rank(key, false),
            Bound::Excluded(key) => rank(key, true),
            Bound::Unbounded => 0,
        };
        let end = match end {
            Bound::Included(key) => rank(key, true),
            Bound::Excluded(key) => rank(key, false),
            Bound::Unbounded => self.len,
        };
        start..end.max(start)
    }

    pub(crate) fn key(&self, rank: usize) -> &[u8] {
        let (first, leaf) = &self.leaves[self.leaf_of(rank)];
        leaf.entry(rank - first).0
    }

    pub(crate) fn entry(&self, rank: usize) -> Result<(Bytes, KeyRow), StoreError> {
        let (first, leaf) = &self.leaves[self.leaf_of(rank)];
        let (key, row) = leaf.entry(rank - first);
        Ok((leaf.data.slice_ref(key), rows::decode(key, leaf.data.slice_ref(row))?))
    }

    /// Returns the table at `point`, given the keys that differ in ascending order. `None` removes a key. The
    /// old leaves are dropped along the way, so that the new ones can reuse their memory.
    pub(crate) fn with<'a>(
        mut self,
        point: ReadPoint,
        changes: impl Iterator<Item = (&'a [u8], Option<KeyRow>)>,
    ) -> KeyTable {
        let mut builder = Builder::new(point);
        let mut copied = 0;

        for (key, row) in changes {
            // Copy the unchanged keys before this one, and skip its old entry if it has one.
            let rank = self.partition_point(|other| other < key);
            builder.copy(&self, copied..rank);
            copied = rank + usize::from(rank < self.len && self.key(rank) == key);
            if let Some(row) = row {
                builder.push(key, &row);
            }

            if self.leaves.get(DROPPED_LEAVES).is_some_and(|(first, _)| *first < copied) {
                self.leaves.drain(..self.leaf_of(copied - 1));
            }
        }

        builder.copy(&self, copied..self.len);
        builder.finish()
    }

    fn leaf_of(&self, rank: usize) -> usize {
        self.leaves.partition_point(|(first, _)| *first <= rank) - 1
    }

    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let leaves = self.leaves.partition_point(|(_, leaf)| is_before(leaf.key(&leaf.keys[0])));
        let Some((first, leaf)) = self.leaves[..leaves].last() else { return 0 };
        first + leaf.keys.partition_point(|at| is_before(leaf.key(at)))
    }
}

/// Builds a [`KeyTable`] from keys in ascending order.
pub(crate) struct Builder {
    pub(crate) table: KeyTable,
    /// The contents of the leaf that is still open.
    data: Vec<u8>,
    keys: Vec<Range<u32>>,
}

impl Builder {
    pub(crate) fn new(point: ReadPoint) -> Builder {
        Builder { table: KeyTable::empty(point), data: Vec::new(), keys: Vec::new() }
    }

    pub(crate) fn push(&mut self, key: &[u8], row: &KeyRow) {
        self.push_key(key);
        row.encode_raw(&mut self.data);
    }

    pub(crate) fn finish(mut self) -> KeyTable {
        self.close_leaf();
        self.table
    }

    fn push_key(&mut self, key: &[u8]) {
        if self.data.len() >= LEAF_BYTES {
            self.close_leaf();
        }
        let start = self.data.len() as u32;
        self.data.extend_from_slice(key);
        self.keys.push(start..self.data.len() as u32);
    }

    /// Adds keys of another table. A whole leaf is shared, unless it can be merged with a neighbor.
    fn copy(&mut self, from: &KeyTable, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }

        for nth in from.leaf_of(ranks.start)..=from.leaf_of(ranks.end - 1) {
            let (first, leaf) = &from.leaves[nth];
            let part = ranks.start.saturating_sub(*first)..leaf.keys.len().min(ranks.end - first);

            let next_bytes = from.leaves.get(nth + 1).map_or(LEAF_BYTES, |(_, next)| next.data.len());
            let neighbor_bytes = if self.keys.is_empty() { next_bytes } else { self.data.len() };
            if part.len() == leaf.keys.len() && neighbor_bytes + leaf.data.len() > LEAF_BYTES {
                self.close_leaf();
                self.add_leaf(Arc::clone(leaf));
                continue;
            }

            for (key, row) in part.map(|nth| leaf.entry(nth)) {
                self.push_key(key);
                self.data.extend_from_slice(row);
            }
        }
    }

    fn close_leaf(&mut self) {
        if !self.keys.is_empty() {
            self.add_leaf(Arc::new(Leaf {
                data: Bytes::copy_from_slice(&self.data),
                keys: self.keys[..].into(),
            }));
            self.data.clear();
            self.keys.clear();
        }
    }

    fn add_leaf(&mut self, leaf: Arc<Leaf>) {
        let table = &mut self.table;
        let keys = leaf.keys.len();
        table.bytes += size_of::<Leaf>() + leaf.data.len() + size_of_val(&*leaf.keys);
        table.leaves.push((table.len, leaf));
        table.len += keys;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_copies_few_leaves_and_deletions_merge_them() {
        let point = ReadPoint { revision: 1, clear: 0 };
        let keys: Vec<String> = (0..2_000).map(|key| format!("{key:0200}")).collect();
        let mut table = KeyTable::empty(point)
            .with(point, keys.iter().map(|key| (key.as_bytes(), Some(KeyRow::default()))));
        assert!(table.leaves.len() > 40);
        for key in keys.iter().filter(|key| !key.ends_with("00")) {
            let next = table.clone().with(point, [(key.as_bytes(), None)].into_iter());
            assert!(next.leaves.iter().filter(|(_, leaf)| Arc::strong_count(leaf) == 1).count() <= 2);
            table = next;
        }
        assert_eq!((table.len(), table.leaves.len()), (20, 1));
    }

    #[test]
    fn old_leaves_are_freed_while_the_new_table_is_built() {
        let (point, row) = (ReadPoint { revision: 1, clear: 0 }, Some(KeyRow::default()));
        let keys: Vec<String> = (0..4_000).map(|key| format!("{key:0200}")).collect();
        let all = keys.iter().map(|key| (key.as_bytes(), row.clone()));
        let even = KeyTable::empty(point).with(point, all.clone().step_by(2));
        let (first, mut was_freed) = (Arc::downgrade(&even.leaves[0].1), false);
        let table =
            even.with(point, all.skip(1).step_by(2).inspect(|_| was_freed = first.strong_count() == 0));
        assert!(
            was_freed && (0..table.len()).map(|rank| table.key(rank)).eq(keys.iter().map(String::as_bytes))
        );
    }

    #[test]
    fn freeing_old_leaves_loses_no_key_wherever_the_change_is() {
        let (point, row) = (ReadPoint { revision: 1, clear: 0 }, Some(KeyRow::default()));
        let keys: Vec<String> = (0..200).map(|key| format!("{key:02000}")).collect();
        let all = keys.iter().map(|key| (key.as_bytes(), row.clone()));
        let old = KeyTable::empty(point).with(point, all.clone());
        assert!(old.leaves.len() > 2 * DROPPED_LEAVES);
        for change in all {
            let table = old.clone().with(point, [change].into_iter());
            assert!((0..table.len()).map(|rank| table.key(rank)).eq(keys.iter().map(String::as_bytes)));
        }
    }
}
