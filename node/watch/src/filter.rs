//! Watch filters, and the registry of all watchers' filters.

use crate::event::EventPool;
use crate::ring::{Batch, Item};
use balsa_store::access::end_of_prefix;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The number of watchers that may hold a large page of history at once. All others read small pages.
const LARGE_PAGES_MAX: usize = 8;

/// The keys that a watcher selects.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Keys {
    /// A single key.
    One(Bytes),
    /// All keys with this prefix; all keys if it is empty.
    Prefix(Bytes),
    /// The keys from the start up to, but excluding, the end. `None` is unbounded.
    Range(Bytes, Option<Bytes>),
}

impl Keys {
    /// Returns whether `key` is among the watched keys.
    pub fn contain(&self, key: &[u8]) -> bool {
        match self {
            Keys::One(one) => one == key,
            Keys::Prefix(prefix) => key.starts_with(prefix),
            Keys::Range(start, end) => key >= start && end.as_ref().is_none_or(|end| key < end),
        }
    }

    /// Returns the single key or the longest prefix that covers the selected keys.
    fn group(&self) -> Keys {
        match self {
            Keys::Range(start, end) => {
                let end = end.as_deref().unwrap_or_default();
                let common = start.iter().zip(end).take_while(|(one, other)| one == other).count();
                Keys::Prefix(start.slice(..common))
            }
            keys => keys.clone(),
        }
    }

    /// Returns the lower and upper bound of the selected keys.
    pub fn bounds(&self) -> (Bound<Bytes>, Bound<Bytes>) {
        match self {
            Keys::One(one) => (Bound::Included(one.clone()), Bound::Included(one.clone())),
            Keys::Prefix(prefix) => {
                let end = end_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded);
                (Bound::Included(prefix.clone()), end)
            }
            Keys::Range(start, end) => {
                (Bound::Included(start.clone()), end.clone().map_or(Bound::Unbounded, Bound::Excluded))
            }
        }
    }
}

/// A filter that selects the changes that a watcher receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter {
    /// The keys to watch.
    pub keys: Keys,
    /// Whether the watcher receives put events.
    pub puts: bool,
    /// Whether the watcher receives delete events.
    pub deletes: bool,
    /// Whether events include the key's previous value.
    pub prev: bool,
}

/// The union of all watchers' filters. Changes of unwatched keys are not put into the ring buffer, and wake
/// no watcher.
#[derive(Default, Debug)]
pub struct Interests(Mutex<Table>);

#[derive(Default, Debug)]
struct Table {
    /// The watchers of each single key.
    keys: HashMap<Bytes, Group>,
    /// The watchers of each prefix.
    prefixes: HashMap<Bytes, Group>,
    /// The number of watched prefixes of each length.
    lengths: BTreeMap<usize, usize>,
    /// A counter that increases whenever the union of all watchers' filters changes.
    generation: u64,
    /// The wake-up handles of new watchers whose filters select changes that no earlier watcher wanted.
    newcomers: Vec<Arc<Notify>>,
    /// The [`LastChange`] of each group that was created since the feed last began a batch.
    new_groups: Vec<LastChange>,
    large_pages: LargePages,
    events: EventPool,
}

/// The permits for large pages of history, which all watchers share.
#[derive(Clone, Debug)]
pub(crate) struct LargePages(Arc<Semaphore>);

impl Default for LargePages {
    fn default() -> LargePages {
        LargePages(Arc::new(Semaphore::new(LARGE_PAGES_MAX)))
    }
}

impl LargePages {
    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_owned().ok()
    }
}

/// All watchers of the same key or prefix.
#[derive(Default, Debug)]
struct Group {
    watchers: usize,
    /// The number of watchers that want previous values.
    with_prev: usize,
    news: Arc<Notify>,
    /// The sequence number of the last batch about which this group of watchers was notified.
    notified_batch: u64,
    last_change: LastChange,
}

/// An upper bound on the revision of the last change to a group's keys, among the revisions that the feed has
/// covered. A cursor at or above it can skip to the ring's head, so an idle watcher does not inspect other
/// watchers' events.
///
/// The feed raises the bound before it publishes the head that includes a change.
#[derive(Clone, Debug)]
pub(crate) struct LastChange(Arc<AtomicU64>);

impl Default for LastChange {
    /// Returns a bound that lets no cursor skip, for keys that the feed has not followed yet.
    fn default() -> LastChange {
        LastChange(Arc::new(AtomicU64::new(u64::MAX)))
    }
}

impl LastChange {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    fn raise(&self, revision: u64) {
        self.0.fetch_max(revision, Ordering::Release);
    }
}

/// A watcher's registration in [`Interests`].
#[derive(Clone, Debug)]
pub struct Interest {
    /// The first generation (version) of the registry of watch filters that includes this watcher's filter.
    /// Batches built for an older generation may lack the watcher's changes.
    pub generation: u64,
    /// Wakes the watcher for each batch that changes the watched keys.
    pub news: Arc<Notify>,
    /// An upper bound on the revision of the last change to the watched keys.
    pub(crate) last_change: LastChange,
    pub(crate) large_pages: LargePages,
    pub(crate) events: EventPool,
}

/// Whether any watcher wants a change, and in what form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wanted {
    /// No watcher wants the change.
    No,
    /// Some watcher wants the change, without the previous value.
    Plain,
    /// Some watcher wants the change with the previous value.
    WithPrev,
}

impl Interests {
    /// Returns the pool of the watchers' events.
    pub fn events(&self) -> EventPool {
        self.lock().events.clone()
    }

    /// Adds a watcher.
    pub fn add(&self, filter: &Filter) -> Interest {
        let mut table = self.lock();
        let table = &mut *table;

        let group = match filter.keys.group() {
            Keys::One(key) => table.keys.entry(key).or_default(),
            Keys::Prefix(prefix) | Keys::Range(prefix, _) => {
                let group = table.prefixes.entry(prefix.clone()).or_default();
                if group.watchers == 0 {
                    *table.lengths.entry(prefix.len()).or_default() += 1;
                }
                group
            }
        };

        let is_first = group.watchers == 0;
        let is_first_with_prev = filter.prev && group.with_prev == 0;
        group.watchers += 1;
        group.with_prev += usize::from(filter.prev);
        if is_first {
            table.new_groups.push(group.last_change.clone());
        }

        // If this watcher wants something that no other did, the existing batches lack it. A new generation
        // tells its cursor to read history instead of those.
        let news = Arc::clone(&group.news);
        if is_first || is_first_with_prev {
            table.generation += 1;
            table.newcomers.push(Arc::clone(&news));
        }

        Interest {
            generation: table.generation,
            news,
            last_change: group.last_change.clone(),
            large_pages: table.large_pages.clone(),
            events: table.events.clone(),
        }
    }

    /// Removes a watcher.
    pub fn remove(&self, filter: &Filter) {
        let mut table = self.lock();
        let table = &mut *table;

        let keys = filter.keys.group();
        let (groups, key) = match &keys {
            Keys::One(key) => (&mut table.keys, key),
            Keys::Prefix(prefix) | Keys::Range(prefix, _) => (&mut table.prefixes, prefix),
        };
        let Some(group) = groups.get_mut(key) else { return };

        group.watchers -= 1;
        group.with_prev -= usize::from(filter.prev);
        let is_last = group.watchers == 0;
        let is_last_with_prev = filter.prev && group.with_prev == 0;

        if is_last {
            groups.remove(key);
            if let Keys::Prefix(prefix) = &keys
                && let Some(count) = table.lengths.get_mut(&prefix.len())
            {
                *count -= 1;
                if *count == 0 {
                    table.lengths.remove(&prefix.len());
                }
            }
        }

        if is_last || is_last_with_prev {
            table.generation += 1;
        }
    }

    /// Begins a batch of the changes above revision `after`, and returns its generation. The batch covers all
    /// watchers registered so far. See [`Interest::generation`].
    pub(crate) fn begin_batch(&self, after: u64) -> u64 {
        let mut table = self.lock();

        // The feed follows the keys of new groups from here on, so any change that it has missed is at or
        // below `after`.
        for last_change in table.new_groups.drain(..) {
            last_change.0.store(after, Ordering::Release);
        }
        table.generation
    }

    /// Records that `key` has changed at or below `revision`. Returns whether any watcher wants the change.
    pub(crate) fn record_change(&self, key: &[u8], revision: u64) -> bool {
        let mut is_wanted = false;
        self.lock().for_each_group(key, |group| {
            group.last_change.raise(revision);
            is_wanted = true;
        });
        is_wanted
    }

    /// Records that any key may have changed at or below `revision`.
    pub(crate) fn record_unknown_changes(&self, revision: u64) {
        self.lock().for_all_groups(|group| group.last_change.raise(revision));
    }

    /// Returns whether any watcher wants a change of `key`.
    pub fn wanted(&self, key: &[u8]) -> Wanted {
        let mut wanted = Wanted::No;
        self.lock().for_each_group(key, |group| {
            let by_group = if group.with_prev > 0 { Wanted::WithPrev } else { Wanted::Plain };
            wanted = wanted.max(by_group);
        });
        wanted
    }

    /// Notifies the watchers of the keys that a batch changes, and returns their number.
    pub fn notify(&self, batch: &Batch) -> usize {
        // Collect the groups first, and wake their watchers after the lock is released.
        let mut to_notify = Vec::new();
        let mut table = self.lock();
        for item in &batch.items {
            match item {
                Item::Event(event) => {
                    table.for_each_group(&event.key, |group| group.notify(batch.seq, &mut to_notify))
                }
                // The batch does not list the keys of a revision that deleted all keys or is too large for
                // the ring buffer, so notify all watchers. Only the store's history has those keys.
                Item::Clear(_) | Item::Large(_) => {
                    table.for_all_groups(|group| group.notify(batch.seq, &mut to_notify));
                    break;
                }
            }
        }
        drop(table);

        let mut notified = 0;
        for (news, watchers) in &to_notify {
            news.notify_waiters();
            notified += *watchers;
        }
        notified
    }

    /// Notifies the watchers that have registered since the last call. A batch that was being prepared while
    /// they registered may lack their changes, and they may have begun to wait before the batch was finished.
    pub fn notify_new_watchers(&self) {
        let newcomers = std::mem::take(&mut self.lock().newcomers);
        for news in &newcomers {
            news.notify_waiters();
        }
    }

    /// Locks the table of watchers. The lock is held only briefly, and never across an `await`.
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }
}

impl Table {
    /// Calls `visit` for each group of watchers that watches `key`. This takes one lookup for the key, and
    /// one for each prefix length.
    fn for_each_group(&mut self, key: &[u8], mut visit: impl FnMut(&mut Group)) {
        if let Some(group) = self.keys.get_mut(key) {
            visit(group);
        }
        for (&length, _) in self.lengths.range(..=key.len()) {
            if let Some(group) = self.prefixes.get_mut(&key[..length]) {
                visit(group);
            }
        }
    }

    fn for_all_groups(&mut self, visit: impl FnMut(&mut Group)) {
        self.keys.values_mut().chain(self.prefixes.values_mut()).for_each(visit);
    }
}

impl Group {
    /// Adds the group's wake-up handle and number of watchers to `to_notify`, once per batch.
    fn notify(&mut self, batch: u64, to_notify: &mut Vec<(Arc<Notify>, usize)>) {
        if self.notified_batch != batch {
            self.notified_batch = batch;
            to_notify.push((Arc::clone(&self.news), self.watchers));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Event, EventKind};

    fn filter(keys: Keys, prev: bool) -> Filter {
        Filter { keys, puts: true, deletes: true, prev }
    }

    fn prefix(prefix: &'static [u8]) -> Keys {
        Keys::Prefix(Bytes::from_static(prefix))
    }

    #[test]
    fn a_prefix_ends_before_the_first_key_without_it() {
        for (of, end) in [
            (&b"a"[..], Bound::Excluded(&b"b"[..])),
            (b"a\xff", Bound::Excluded(b"b")),
            (b"a\xfe\xff\xff", Bound::Excluded(b"a\xff")),
            (b"\xff\xff", Bound::Unbounded),
            (b"", Bound::Unbounded),
        ] {
            let (from, to) = Keys::Prefix(Bytes::copy_from_slice(of)).bounds();
            assert_eq!(from, Bound::Included(Bytes::copy_from_slice(of)));
            assert_eq!(to, end.map(Bytes::copy_from_slice), "{of:?}");
        }
    }

    #[test]
    fn what_is_wanted_is_what_somebody_wants() {
        let interests = Interests::default();
        let one = filter(Keys::One(Bytes::from_static(b"a/x")), false);
        let (some, with_prev) = (filter(prefix(b"a/"), false), filter(prefix(b"a/"), true));
        assert_eq!(interests.wanted(b"a/x"), Wanted::No);
        assert_eq!(interests.add(&one).generation, 1);
        assert_eq!(interests.add(&one).generation, 1, "nothing new is wanted");
        assert_eq!((interests.wanted(b"a/x"), interests.wanted(b"a/y")), (Wanted::Plain, Wanted::No));
        assert_eq!(interests.add(&some).generation, 2);
        assert_eq!(interests.add(&with_prev).generation, 3);
        assert_eq!((interests.wanted(b"a/x"), interests.wanted(b"b")), (Wanted::WithPrev, Wanted::No));
        interests.remove(&with_prev);
        assert_eq!((interests.wanted(b"a/y"), interests.begin_batch(0)), (Wanted::Plain, 4));
        for _ in 0..2 {
            interests.remove(&one);
        }
        interests.remove(&some);
        assert_eq!(interests.wanted(b"a/x"), Wanted::No);
    }

    #[test]
    fn each_of_many_prefixes_matches_only_its_own_keys() {
        let interests = Interests::default();
        let prefixes = (0..200).map(|n| Bytes::from(format!("{n}/")));
        let filters: Vec<Filter> = prefixes.map(|prefix| filter(Keys::Prefix(prefix), false)).collect();
        filters.iter().for_each(|filter| drop(interests.add(filter)));
        assert_eq!((interests.wanted(b"7/a"), interests.wanted(b"200/a")), (Wanted::Plain, Wanted::No));
        filters[8..].iter().for_each(|filter| interests.remove(filter));
        assert_eq!((interests.wanted(b"7/a"), interests.wanted(b"10/a")), (Wanted::Plain, Wanted::No));
    }

    #[test]
    fn only_watchers_whose_keys_have_changed_are_notified() {
        let interests = Interests::default();
        let notified = |batch: Batch| {
            let watchers = [Keys::One(Bytes::from_static(b"a/x")), prefix(b"a/"), prefix(b"b/")];
            let watchers = watchers.map(|keys| interests.add(&filter(keys, false)).news);
            let mut heard = watchers.each_ref().map(|news| Box::pin(news.notified()));
            interests.notify(&batch);
            heard.each_mut().map(|heard| heard.as_mut().enable())
        };
        let event =
            |key| Item::Event(Arc::new(Event::new(1, Bytes::from_static(key), EventKind::Delete, None)));
        let batch = |seq, items| Batch { seq, after: 0, through: 1, generation: 1, items };
        assert_eq!(notified(batch(1, vec![event(b"a/x"), event(b"a/y")])), [true, true, false]);
        assert_eq!(notified(batch(2, vec![event(b"b/x")])), [false, false, true]);
        assert_eq!(notified(batch(3, vec![event(b"c")])), [false; 3]);
        assert_eq!(notified(batch(4, vec![Item::Clear(1)])), [true; 3]);
        assert_eq!(notified(batch(5, vec![Item::Large(1)])), [true; 3]);
    }
}
