//! The overlay (memtable): a sorted, in-memory table of the changes that have been applied but not flushed.
//!
//! One writer inserts, and any number of readers read it concurrently. Rows are never changed or removed, so
//! a reader that ignores rows above its revision sees a constant state. The whole overlay is dropped after
//! its flush.
//!
//! A blind put must not read the row store, so it may defer its counters ([`Counters::Deferred`]). Readers
//! compute them on demand, and the flush stores them. A flush moves the rows beneath an overlay into the row
//! store, but does not change their content, so the result is always the same.
//!
//! Each key has a chain of its changes, newest first. A hash map finds the chain of one key, and a skip list
//! orders the chains for range scans. Overwriting a key only extends its chain. A separate list keeps all
//! changes in revision order for watches.
//!
//! Keys and values are copied into the overlay's own arena, so that a small value does not keep a large
//! network buffer alive, and the overlay's size in bytes is accurate.

use parking_lot::RwLock;
use std::collections::HashMap;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Release};

use bytes::{Bytes, BytesMut};
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;

use crate::format::rows::{ChangeAt, KeyRange};
use crate::format::stamps::Stamp;

/// The memory overhead of a row: its skip list node and its entries in the index and the revision order.
pub(crate) const ROW_BYTES: usize = 370;

/// The size of an arena chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// A key or value of at least this size gets its own allocation.
const LARGE_BYTES: usize = 8 << 10;

/// The changes of a key range are found by key if that visits at most this many keys and changes.
const SPARSE_CHANGES_MAX: usize = 256;

/// Unflushed changes, indexed by key and by revision.
#[derive(Default)]
pub(crate) struct Overlay {
    /// The keys for point lookups. The map is never iterated, and locked for writing only to add a key.
    index: RwLock<HashMap<Bytes, Chain>>,
    /// The keys in order, for range scans.
    keys: SkipMap<Bytes, Chain>,
    /// For each key, the position of the newest link in its version [`Chain`]. The position is updated after
    /// the link has been pushed.
    chains: boxcar::Vec<AtomicUsize>,
    /// The links of all version chains. Each link is boxed, because the vector doubles its capacity.
    links: boxcar::Vec<Box<Link>>,
    /// The changes in revision order. A change is pushed here only after its row has been inserted.
    order: boxcar::Vec<Ordered>,
    /// The positions of the clears (delete-all) in `order`.
    clears: boxcar::Vec<usize>,
    /// The stamp of each revision, from the first revision that has one.
    stamps: boxcar::Vec<Option<Stamp>>,
}

/// A handle to the version chain of one key.
#[derive(Debug, Clone, Copy)]
struct Chain(usize);

/// A change in its key's version chain. The oldest link points to itself.
struct Link {
    revision: u64,
    /// The position of the change in the revision order.
    in_order: usize,
    /// The number of older links in the version chain.
    depth: usize,
    /// The position of the next older link in the version chain.
    older: usize,
    /// The position of an older link, chosen so that any revision is found in logarithmic time. Two jumps of
    /// equal length are followed by one that spans both (skew-binary jump pointers).
    jump: usize,
    row: OverlayRow,
}

/// An element of the list of changes in revision order.
#[derive(Debug, Clone)]
pub(crate) enum Ordered {
    /// A change of a key. The key and the revision identify the change's row in the memtable.
    Key {
        /// The key.
        key: Bytes,
        /// The revision of the change.
        revision: u64,
    },
    /// A deletion of all keys.
    Clear(ClearChange),
}

impl Ordered {
    /// Returns the revision of the change.
    pub(crate) fn revision(&self) -> u64 {
        match self {
            Ordered::Key { revision, .. } => *revision,
            Ordered::Clear(clear) => clear.revision,
        }
    }
}

/// A *clear*: the deletion of all keys at one revision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClearChange {
    pub(crate) revision: u64,
    pub(crate) deleted: u64,
    /// The revision of the previous clear (delete-all), or 0 if there was none.
    pub(crate) previous: u64,
}

/// A put or a deletion, as stored in the memtable.
#[derive(Debug, Clone)]
pub(crate) struct OverlayRow {
    /// Whether the key was deleted; otherwise it was set.
    pub(crate) deleted: bool,
    pub(crate) counters: Counters,
    /// The key's previous change, even if it is a deletion. `None` if it is in a lower layer and was not
    /// looked up.
    pub(crate) previous: Option<ChangeAt>,
    /// The length of the value that the change has replaced, if it was looked up.
    pub(crate) previous_len: Option<u32>,
    /// Whether other keys changed at the same revision.
    pub(crate) shared: bool,
    /// The lease that the key is attached to, or 0 for none.
    pub(crate) lease: u64,
    /// The number, within its transaction, of the operation that made the change ([`crate::Change::nth`]).
    pub(crate) nth: u32,
    pub(crate) content_type: Option<String>,
    pub(crate) value: Bytes,
}

/// The `create_revision` and `version` of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counters {
    /// `create_revision` and `version` were computed when the change was applied.
    Known { create_revision: u64, version: u64 },
    /// `create_revision` and `version` depend on the older layers. This memtable has `delta` puts to the key,
    /// starting at revision `first`. If the key exists in an older layer, above the clear (delete-all) at
    /// `floor`, its counters continue. Otherwise, the key was created at `first`.
    Deferred {
        first: u64,
        delta: u64,
        floor: u64,
        /// Whether this put increased the store's key count, on the unchecked assumption that its key did not
        /// exist.
        guessed_new: bool,
    },
}

impl OverlayRow {
    /// Returns the reference that locates this change, made at `revision`, in the key's history.
    pub(crate) fn at(&self, revision: u64) -> ChangeAt {
        ChangeAt { revision, shared: self.shared }
    }
}

impl Overlay {
    /// Creates an empty overlay with space for as many keys as this one has, because growing a hash map moves
    /// every entry.
    pub(crate) fn successor(&self) -> Overlay {
        Overlay { index: RwLock::new(HashMap::with_capacity(self.keys.len())), ..Overlay::default() }
    }

    /// Adds a change. Revisions must not decrease.
    pub(crate) fn insert(&self, key: Bytes, revision: u64, row: OverlayRow) {
        let chain = self.chain(&key);
        let position = self.links.count();

        // Link the change to the older ones of its key. `Link::jump` describes the choice of the jump.
        let (depth, older, jump) = match chain {
            None => (0, position, position),
            Some(chain) => {
                let older = self.chains[chain.0].load(Acquire);
                let first = &self.links[older];
                let second = &self.links[first.jump];
                let third = &self.links[second.jump];
                let has_equal_jumps = first.depth - second.depth == second.depth - third.depth;
                (first.depth + 1, older, if has_equal_jumps { second.jump } else { older })
            }
        };
        self.links.push(Box::new(Link { revision, in_order: self.order.count(), depth, older, jump, row }));

        // Readers run concurrently, so the link must exist before anything leads to it.
        let chain = chain.unwrap_or_else(|| {
            let chain = Chain(self.chains.push(AtomicUsize::new(position)));
            self.index.write().insert(key.clone(), chain);
            self.keys.insert(key.clone(), chain);
            chain
        });
        self.chains[chain.0].store(position, Release);
        self.order.push(Ordered::Key { key, revision });
    }

    /// Adds a clear (delete-all) to the memtable. Revisions must not decrease.
    pub(crate) fn insert_clear(&self, clear: ClearChange) {
        self.clears.push(self.order.push(Ordered::Clear(clear)));
    }

    /// Adds the stamp of the newest revision. Call this once for every revision.
    pub(crate) fn push_stamp(&self, stamp: Option<Stamp>) {
        if stamp.is_some() || !self.stamps.is_empty() {
            self.stamps.push(stamp);
        }
    }

    /// Returns the stamp of a revision, if it is in this memtable.
    pub(crate) fn stamp(&self, revision: u64) -> Option<&Stamp> {
        let offset = revision.checked_sub(self.stamps.get(0)?.as_ref()?.revision)?;
        self.stamps.get(usize::try_from(offset).ok()?)?.as_ref()
    }

    /// Returns all stamps in revision order.
    pub(crate) fn stamps(&self) -> impl Iterator<Item = &Stamp> {
        self.stamps.iter().filter_map(|(_, stamp)| stamp.as_ref())
    }

    /// Returns the clears (delete-all) and the changes to a key range above `after`, in revision order. The
    /// result may include changes to other keys, and changes that are added concurrently.
    pub(crate) fn changes_for(
        &self,
        keys: KeyRange<'_>,
        after: u64,
    ) -> impl Iterator<Item = &Ordered> + use<'_> {
        let first = self.first_above(after);
        let end = self.order.count();

        // Among many changes, those of a few keys are found faster by key. Otherwise, go through all of them.
        let sparse = if end - first > SPARSE_CHANGES_MAX { self.sparse_positions(keys, first) } else { None };
        let (listed, contiguous) = match sparse {
            Some(positions) => (positions, 0..0),
            None => (Vec::new(), first..end),
        };
        listed.into_iter().chain(contiguous).map_while(|position| self.order.get(position))
    }

    /// Returns the positions in `order`, from `first` on, of the clears and the changes to a key range.
    /// Returns `None` if finding them would visit more than [`SPARSE_CHANGES_MAX`] keys and changes.
    fn sparse_positions(&self, keys: KeyRange<'_>, first: usize) -> Option<Vec<usize>> {
        let clears = (0..self.clears.count()).rev().filter_map(|clear| self.clears.get(clear).copied());
        let mut positions: Vec<usize> = clears.take_while(|position| *position >= first).collect();

        for (visited, entry) in self.entries_in(keys).enumerate() {
            let changes = self.links_of(*entry.value()).map(|link| link.in_order);
            positions.extend(changes.take_while(|position| *position >= first).take(SPARSE_CHANGES_MAX + 1));
            if visited + positions.len() > SPARSE_CHANGES_MAX {
                return None;
            }
        }

        positions.sort_unstable();
        Some(positions)
    }

    /// Returns the position in `order` of the first change above `after`.
    fn first_above(&self, after: u64) -> usize {
        let mut low = 0;
        let mut high = self.order.count();
        while low < high {
            let middle = low + (high - low) / 2;
            match self.order.get(middle) {
                Some(change) if change.revision() <= after => low = middle + 1,
                _ => high = middle,
            }
        }
        low
    }

    /// Returns the revision of the first change, or `None` if the memtable is empty.
    pub(crate) fn first_revision(&self) -> Option<u64> {
        self.order.get(0).map(Ordered::revision)
    }

    /// Returns the revision of the last change, or `None` if the memtable is empty.
    pub(crate) fn last_revision(&self) -> Option<u64> {
        self.order.get(self.order.count().checked_sub(1)?).map(Ordered::revision)
    }

    /// Returns the clear (delete-all) at a revision, if it is in this memtable.
    pub(crate) fn clear_at(&self, revision: u64) -> Option<ClearChange> {
        match self.order.get(self.first_above(revision.checked_sub(1)?))? {
            Ordered::Clear(clear) if clear.revision == revision => Some(*clear),
            _ => None,
        }
    }

    /// Returns the newest change of `key` at or below `revision`.
    pub(crate) fn newest(&self, key: &[u8], revision: u64) -> Option<(u64, &OverlayRow)> {
        let link = self.link_at(self.chain(key)?, revision)?;
        Some((link.revision, &link.row))
    }

    /// Returns the keys in a range that have a change at or below `revision`, in order, each with its newest
    /// such change.
    pub(crate) fn scan(&self, keys: KeyRange<'_>, revision: u64) -> OverlayScan<'_> {
        Box::new(self.entries_in(keys).filter_map(move |entry| {
            let link = self.link_at(*entry.value(), revision)?;
            Some(OverlayChange { key: entry.key().clone(), revision: link.revision, row: &link.row })
        }))
    }

    /// Returns the last key before `end` that has a change, at any revision.
    pub(crate) fn last_before(&self, end: Bound<&[u8]>) -> Option<Bytes> {
        self.keys.upper_bound(end).map(|entry| entry.key().clone())
    }

    /// Returns all keys in order, each with its changes, newest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Bytes, impl Iterator<Item = (u64, &OverlayRow)>)> {
        self.keys.iter().map(|entry| {
            (entry.key().clone(), self.links_of(*entry.value()).map(|link| (link.revision, &link.row)))
        })
    }

    fn entries_in(
        &self,
        (start, end): KeyRange<'_>,
    ) -> impl Iterator<Item = Entry<'_, Bytes, Chain>> + use<'_> {
        let within = (Bound::Unbounded, end.map(Bytes::copy_from_slice));
        std::iter::successors(self.keys.lower_bound(start), Entry::next)
            .take_while(move |entry| within.contains(entry.key()))
    }

    fn chain(&self, key: &[u8]) -> Option<Chain> {
        self.index.read().get(key).copied()
    }

    /// Returns the links of a version chain, newest first.
    fn links_of(&self, chain: Chain) -> impl Iterator<Item = &Link> {
        std::iter::successors(self.link_at(chain, u64::MAX), |link| self.older(link))
    }

    /// Returns the newest link of a version chain at or below `revision`.
    fn link_at(&self, chain: Chain, revision: u64) -> Option<&Link> {
        let mut link = &*self.links[self.chains[chain.0].load(Acquire)];
        while link.revision > revision {
            let older = self.older(link)?;
            let jump = &self.links[link.jump];
            link = if jump.revision > revision { jump } else { older };
        }
        Some(link)
    }

    fn older(&self, link: &Link) -> Option<&Link> {
        (link.depth > 0).then(|| &*self.links[link.older])
    }
}

/// An ascending scan over an overlay's keys at a revision.
pub(crate) type OverlayScan<'a> = Box<dyn Iterator<Item = OverlayChange<'a>> + 'a>;

/// A key with one of its changes in an overlay.
pub(crate) struct OverlayChange<'a> {
    pub(crate) key: Bytes,
    pub(crate) revision: u64,
    pub(crate) row: &'a OverlayRow,
}

/// An arena that allocates small byte strings from larger chunks of memory.
#[derive(Default)]
pub(crate) struct Arena {
    chunk: BytesMut,
}

impl Arena {
    /// Copies `bytes` into the arena. The copy keeps only its own chunk alive.
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() >= LARGE_BYTES {
            return Bytes::copy_from_slice(bytes);
        }

        if self.chunk.capacity() < bytes.len() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(bytes);
        self.chunk.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &'static str) -> OverlayRow {
        OverlayRow {
            deleted: false,
            counters: Counters::Known { create_revision: 1, version: 1 },
            previous: Some(ChangeAt::default()),
            previous_len: None,
            shared: false,
            lease: 0,
            nth: 0,
            content_type: None,
            value: Bytes::from_static(value.as_bytes()),
        }
    }

    #[test]
    fn a_lookup_finds_the_newest_change_at_or_below_its_revision() {
        let overlay = Overlay::default();
        for (key, revision) in [("a", 1), ("b", 2), ("a", 3), ("ab", 4), ("a", 5)] {
            overlay.insert(key.into(), revision, put("v"));
        }
        let newest = |key: &str, at| overlay.newest(key.as_bytes(), at).map(|(revision, _)| revision);
        assert_eq!(newest("a", 9), Some(5));
        assert_eq!(newest("a", 4), Some(3));
        assert_eq!(newest("a", 0), None);
        assert_eq!(newest("ab", 3), None);
        assert_eq!(newest("b", u64::MAX), Some(2));
        assert_eq!(newest("c", u64::MAX), None);

        let keys =
            |start, end, at| overlay.scan((start, end), at).map(|change| change.key).collect::<Vec<_>>();
        assert_eq!(keys(Bound::Unbounded, Bound::Unbounded, 9), ["a", "ab", "b"]);
        assert_eq!(keys(Bound::Included(&b"a"[..]), Bound::Included(&b"b"[..]), 3), ["a", "b"]);
        assert_eq!(keys(Bound::Excluded(&b"a"[..]), Bound::Unbounded, 3), ["b"]);
        assert_eq!(keys(Bound::Excluded(&b"a"[..]), Bound::Excluded(&b"b"[..]), 9), ["ab"]);
        assert!(keys(Bound::Excluded(&b"b"[..]), Bound::Unbounded, 9).is_empty());
    }

    #[test]
    fn jump_pointers_find_every_revision_in_logarithmic_time() {
        let overlay = Overlay::default();
        for revision in (2..=2_000).step_by(2) {
            overlay.insert("a".into(), revision, put("v"));
        }
        for at in 0..=2_001 {
            assert_eq!(overlay.newest(b"a", at).map(|(found, _)| found), (at >= 2).then_some(at & !1));
        }
        let jumps = |from| std::iter::successors(Some(from), |at| (*at > 0).then(|| overlay.links[*at].jump));
        assert!((0..1_000).all(|from| jumps(from).count() <= 11));
    }

    #[test]
    fn arena_copies_equal_their_input() {
        let mut arena = Arena::default();
        let texts: Vec<Vec<u8>> = (0..2000usize).map(|n| vec![n as u8; n * 7 % 9000]).collect();
        let copies: Vec<Bytes> = texts.iter().map(|text| arena.copy(text)).collect();
        assert!(copies.iter().zip(&texts).all(|(copy, text)| copy == text));
        // Small copies are adjacent in the arena's memory.
        let small = [(); 100].map(|()| arena.copy(b"small").as_ptr_range());
        let neighbours = small.windows(2).filter(|pair| pair[0].end == pair[1].start).count();
        assert!(neighbours >= 98, "{neighbours}");
    }
}
