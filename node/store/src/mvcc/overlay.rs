//! The overlay: changes that were applied but not yet flushed, in memory and sorted.
//!
//! One writer inserts, and any number of readers walk it without locks. Rows are never changed or removed. A reader
//! limits its walk to a revision, and so sees a constant state. The whole overlay is dropped once it has been flushed.
//!
//! A plain PUT must not read the row store, so its row may not know what is beneath it ([`Lineage::Under`]). Whoever needs
//! the counters then computes them, and the flush does so finally. An overlay lies on top of the frozen one, if there is
//! one, and of the row store. As flushes end, what is beneath an overlay moves, but its content stays the same.
//!
//! The ordered map has each key once, and leads to a chain of its changes, newest first. So to write a key again needs no walk through
//! the map, which costs a cache miss per level. The overlay also keeps the order of the changes by revision, for readers of history.
//!
//! Keys and values are copied into the overlay's own chunks, so that a small value does not keep a large network buffer
//! alive, and the overlay's size in bytes is accurate.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Release};

use bytes::{Bytes, BytesMut};
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;

use crate::format::rows::ChangeAt;

/// What a row costs in addition to its key and value: the node, its tower, and its places in the index and the order.
pub(crate) const ROW_BYTES: usize = 370;

/// Small keys and values are cut from chunks of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Anything at least this large gets its own allocation.
const LARGE_BYTES: usize = 8 << 10;

/// The newest change of each key in an overlay, for the writer only. The order of this map is never used.
pub(crate) type NewestIndex = HashMap<Bytes, Newest>;

/// What a plain PUT must know about the previous change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Newest {
    pub(crate) revision: u64,
    pub(crate) deleted: bool,
    pub(crate) shared: bool,
    pub(crate) lineage: Lineage,
    pub(crate) chain: Chain,
}

impl Newest {
    /// Identifies this change.
    pub(crate) fn at(&self) -> ChangeAt {
        ChangeAt { revision: self.revision, shared: self.shared }
    }
}

/// Changes by key, newest first, and in order of revision.
#[derive(Default)]
pub(crate) struct Overlay {
    keys: SkipMap<OverlayKey, Chain>,
    /// By [`Chain`]: the place of its newest link. Set after the link was pushed.
    chains: boxcar::Vec<AtomicUsize>,
    /// Boxed, because the vector doubles its room.
    links: boxcar::Vec<Box<Link>>,
    /// The changes in order of revision. Pushed after the row.
    order: boxcar::Vec<Ordered>,
}

/// Names the changes of a key in an overlay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Chain(usize);

/// A change in its key's chain. The oldest one points to itself.
struct Link {
    revision: u64,
    /// How many older ones there are.
    depth: usize,
    /// The place of the next older one.
    older: usize,
    /// The place of one further back, so that any revision is found in logarithmic time: after two leaps of equal length comes one
    /// over both (skew-binary jump pointers).
    leap: usize,
    row: OverlayRow,
}

/// An element of the order by revision.
#[derive(Debug, Clone)]
pub(crate) enum Ordered {
    /// A change of a key. Its row is found by both fields.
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
    /// The revision of the change.
    pub(crate) fn revision(&self) -> u64 {
        match self {
            Ordered::Key { revision, .. } => *revision,
            Ordered::Clear(clear) => clear.revision,
        }
    }
}

/// A key in the ordered map.
#[derive(Debug, Clone, PartialEq, Eq)]
struct OverlayKey {
    /// See [`head`].
    head: u128,
    key: Bytes,
}

/// A deletion of all keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClearChange {
    pub(crate) revision: u64,
    pub(crate) deleted: u64,
    /// The revision of the previous clear; 0: none.
    pub(crate) previous: u64,
}

/// A change.
#[derive(Debug, Clone)]
pub(crate) struct OverlayRow {
    /// Whether the key was deleted; otherwise it was set.
    pub(crate) deleted: bool,
    pub(crate) lineage: Lineage,
    /// The key's previous change, dead or not; `None`: it is beneath, and not known.
    pub(crate) previous: Option<ChangeAt>,
    /// Other keys changed at the same revision.
    pub(crate) shared: bool,
    /// The lease that the key ends with; 0: none.
    pub(crate) lease: u64,
    /// As in [`crate::Change`].
    pub(crate) nth: u32,
    pub(crate) content_type: Option<String>,
    pub(crate) value: Bytes,
}

/// `create_revision` and `version`, or what is known about them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lineage {
    /// They are known.
    Known { create_revision: u64, version: u64 },
    /// The overlay has all changes of the key since `first`, which were `delta` PUTs, but what is beneath is not known.
    /// If the key exists beneath (and was not killed by the clear at `floor`), its counters continue. Otherwise the key
    /// was created at `first`.
    Under {
        first: u64,
        delta: u64,
        floor: u64,
        /// This row increased the count of keys, on the guess that the key did not exist.
        guessed_new: bool,
    },
}

impl Overlay {
    /// Adds a change. Revisions must not decrease. `chain`: what this returned for the key before, if it has a change here.
    pub(crate) fn insert(&self, key: Bytes, chain: Option<Chain>, revision: u64, row: OverlayRow) -> Chain {
        let place = self.links.count();
        let (depth, older, leap) = chain.map_or((0, place, place), |chain| {
            let older = self.chains[chain.0].load(Acquire);
            let first = &self.links[older];
            let second = &self.links[first.leap];
            let is_even = first.depth - second.depth == second.depth - self.links[second.leap].depth;
            (first.depth + 1, older, if is_even { second.leap } else { older })
        });
        self.links.push(Box::new(Link { revision, depth, older, leap, row }));
        let chain = chain.unwrap_or_else(|| {
            let chain = Chain(self.chains.push(AtomicUsize::new(place)));
            self.keys.insert(OverlayKey { head: head(&key), key: key.clone() }, chain);
            chain
        });
        self.chains[chain.0].store(place, Release);
        self.order.push(Ordered::Key { key, revision });
        chain
    }

    /// Adds a clear. Revisions must not decrease.
    pub(crate) fn insert_clear(&self, clear: ClearChange) {
        self.order.push(Ordered::Clear(clear));
    }

    /// The changes above `after`, in order of revision. May include changes made in the meantime.
    pub(crate) fn changes_above(&self, after: u64) -> impl Iterator<Item = &Ordered> + '_ {
        let (mut low, mut high) = (0, self.order.count());
        while low < high {
            let middle = low + (high - low) / 2;
            match self.order.get(middle) {
                Some(change) if change.revision() <= after => low = middle + 1,
                _ => high = middle,
            }
        }
        (low..).map_while(|at| self.order.get(at))
    }

    /// The revision of its first change, if it has any.
    pub(crate) fn first_revision(&self) -> Option<u64> {
        self.order.get(0).map(Ordered::revision)
    }

    /// The clear at a revision, if it is in this overlay.
    pub(crate) fn clear_at(&self, revision: u64) -> Option<ClearChange> {
        match self.changes_above(revision.checked_sub(1)?).next()? {
            Ordered::Clear(clear) if clear.revision == revision => Some(*clear),
            _ => None,
        }
    }

    /// The newest change of `key` at or below `revision`.
    pub(crate) fn newest(&self, key: &[u8], revision: u64) -> Option<(u64, OverlayRow)> {
        let link = self.link_at(*self.keys.get::<dyn Probe>(&Place::new(key))?.value(), revision)?;
        Some((link.revision, link.row.clone()))
    }

    /// The keys from `start` to `end` that have a change at or below `revision`, in order.
    pub(crate) fn keys_at(
        &self,
        start: Bound<&[u8]>,
        end: Bound<Bytes>,
        revision: u64,
    ) -> impl Iterator<Item = Bytes> + use<'_> {
        let first = self.keys.lower_bound(start.map(Place::new).as_ref().map(|place| place as &dyn Probe));
        let within = (Bound::Unbounded, end);
        std::iter::successors(first, Entry::next)
            .take_while(move |entry| within.contains(&entry.key().key))
            .filter(move |entry| self.link_at(*entry.value(), revision).is_some())
            .map(|entry| entry.key().key.clone())
    }

    /// The last key before `end` that has a change, at any revision.
    pub(crate) fn last_before(&self, end: Bound<&[u8]>) -> Option<Bytes> {
        let last = self.keys.upper_bound(end.map(Place::new).as_ref().map(|place| place as &dyn Probe));
        last.map(|entry| entry.key().key.clone())
    }

    /// All keys in order, each with its changes, newest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Bytes, impl Iterator<Item = (u64, &OverlayRow)>)> {
        self.keys.iter().map(|entry| {
            let links =
                std::iter::successors(self.link_at(*entry.value(), u64::MAX), |link| self.older(link));
            (entry.key().key.clone(), links.map(|link| (link.revision, &link.row)))
        })
    }

    /// The newest link at or below `revision`.
    fn link_at(&self, chain: Chain, revision: u64) -> Option<&Link> {
        let mut link = &*self.links[self.chains[chain.0].load(Acquire)];
        while link.revision > revision {
            let (older, leap) = (self.older(link)?, &self.links[link.leap]);
            link = if leap.revision > revision { leap } else { older };
        }
        Some(link)
    }

    fn older(&self, link: &Link) -> Option<&Link> {
        (link.depth > 0).then(|| &*self.links[link.older])
    }
}

/// The first bytes of a key, as a number with the same order. Most comparisons during a walk end there, and need not
/// fetch the key itself.
fn head(key: &[u8]) -> u128 {
    let mut bytes = [0; HEAD_BYTES];
    let count = key.len().min(HEAD_BYTES);
    bytes[..count].copy_from_slice(&key[..count]);
    u128::from_be_bytes(bytes)
}

const HEAD_BYTES: usize = size_of::<u128>();

/// The position of a key in the order.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Place<'a> {
    head: u128,
    key: &'a [u8],
}

impl<'a> Place<'a> {
    fn new(key: &'a [u8]) -> Place<'a> {
        Place { head: head(key), key }
    }
}

impl Ord for Place<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let keys = || match self.key.len().max(other.key.len()) <= HEAD_BYTES {
            true => self.key.len().cmp(&other.key.len()), // they can only differ in trailing zeros
            false => self.key.cmp(other.key),
        };
        self.head.cmp(&other.head).then_with(keys)
    }
}

impl PartialOrd for Place<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl OverlayKey {
    fn place(&self) -> Place<'_> {
        Place { head: self.head, key: &self.key }
    }
}

impl Ord for OverlayKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.place().cmp(&other.place())
    }
}

impl PartialOrd for OverlayKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Anything that has a position, so that lookups need not own their key.
trait Probe {
    fn place(&self) -> Place<'_>;
}

impl Probe for OverlayKey {
    fn place(&self) -> Place<'_> {
        self.place()
    }
}

impl Probe for Place<'_> {
    fn place(&self) -> Place<'_> {
        *self
    }
}

impl Ord for dyn Probe + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.place().cmp(&other.place())
    }
}

impl PartialOrd for dyn Probe + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Probe + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.place() == other.place()
    }
}

impl Eq for dyn Probe + '_ {}

impl<'a> Borrow<dyn Probe + 'a> for OverlayKey {
    fn borrow(&self) -> &(dyn Probe + 'a) {
        self
    }
}

/// Allocates small byte strings from chunks.
#[derive(Default)]
pub(crate) struct Arena {
    chunk: BytesMut,
}

impl Arena {
    /// Copies `bytes`. The copy keeps nothing else alive except its neighbours in the overlay.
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
            lineage: Lineage::Known { create_revision: 1, version: 1 },
            previous: Some(ChangeAt::default()),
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
        let mut chains = HashMap::new();
        for (key, revision) in [("a", 1), ("b", 2), ("a", 3), ("ab", 4), ("a", 5)] {
            chains.insert(key, overlay.insert(key.into(), chains.get(key).copied(), revision, put("v")));
        }
        let newest = |key: &str, at| overlay.newest(key.as_bytes(), at).map(|(revision, _)| revision);
        assert_eq!(newest("a", 9), Some(5));
        assert_eq!(newest("a", 4), Some(3));
        assert_eq!(newest("a", 0), None);
        assert_eq!(newest("ab", 3), None);
        assert_eq!(newest("b", u64::MAX), Some(2));
        assert_eq!(newest("c", u64::MAX), None);

        let keys = |start, end, at| overlay.keys_at(start, end, at).collect::<Vec<_>>();
        assert_eq!(keys(Bound::Unbounded, Bound::Unbounded, 9), ["a", "ab", "b"]);
        assert_eq!(keys(Bound::Included(&b"a"[..]), Bound::Included("b".into()), 3), ["a", "b"]);
        assert_eq!(keys(Bound::Excluded(&b"a"[..]), Bound::Unbounded, 3), ["b"]);
        assert_eq!(keys(Bound::Excluded(&b"a"[..]), Bound::Excluded("b".into()), 9), ["ab"]);
        assert!(keys(Bound::Excluded(&b"b"[..]), Bound::Unbounded, 9).is_empty());
    }

    #[test]
    fn every_revision_of_a_long_chain_is_found_and_its_start_is_few_leaps_away() {
        let (overlay, mut chain) = (Overlay::default(), None);
        for revision in (2..=2_000).step_by(2) {
            chain = Some(overlay.insert("a".into(), chain, revision, put("v")));
        }
        for at in 0..=2_001 {
            assert_eq!(overlay.newest(b"a", at).map(|(found, _)| found), (at >= 2).then_some(at & !1));
        }
        let leaps = |from| std::iter::successors(Some(from), |at| (*at > 0).then(|| overlay.links[*at].leap));
        assert!((0..1_000).all(|from| leaps(from).count() <= 11));
    }

    #[test]
    fn places_are_in_the_order_of_their_keys() {
        let keys: [&[u8]; 12] = [
            b"",
            b"\0",
            b"a",
            b"a\0",
            b"a\0\0",
            b"a123456789abcde",
            b"a123456789abcde\0",
            b"a123456789abcde\0\0",
            b"a123456789abcdef",
            b"a123456789abcdef\0",
            b"a123456789abcdefg",
            b"b",
        ];
        assert!(keys.is_sorted());
        for (at, one) in keys.iter().enumerate() {
            for (other_at, other) in keys.iter().enumerate() {
                let (place, other_place) = (Place::new(one), Place::new(other));
                assert_eq!(place.cmp(&other_place), at.cmp(&other_at), "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn an_arena_gives_back_what_went_in() {
        let mut arena = Arena::default();
        let texts: Vec<Vec<u8>> = (0..2000usize).map(|n| vec![n as u8; n * 7 % 9000]).collect();
        let copies: Vec<Bytes> = texts.iter().map(|text| arena.copy(text)).collect();
        assert!(copies.iter().zip(&texts).all(|(copy, text)| copy == text));
        // Small ones are adjacent.
        let small = [(); 100].map(|()| arena.copy(b"small").as_ptr_range());
        let neighbours = small.windows(2).filter(|pair| pair[0].end == pair[1].start).count();
        assert!(neighbours >= 98, "{neighbours}");
    }
}
