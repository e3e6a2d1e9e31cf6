//! The cost of reads that involve history, in bytes read from the row store. It must depend on the result,
//! not on the changes to other keys or on the number of versions in between.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use balsa_store::command::{
    self, CompareTarget, Comparison, Conditional, EtcdDelete, EtcdOp, EtcdOpKind, EtcdOpResultKind, EtcdPut,
    EtcdTxn, Operation, Select, Span,
};
use balsa_store::{ALL_KEYS, Change, Changed, KeyRange, Scan, Store, StoreConfig, View};
use bytes::Bytes;

use crate::common::probe::Probe;
use crate::common::{clear, command, compact, delete, put, text};

const VALUE_BYTES: usize = 10_000;

/// A store whose reads are counted.
pub(crate) struct Counted {
    pub(crate) store: Store,
    probe: Probe,
}

impl Counted {
    pub(crate) fn new() -> Counted {
        Counted::open(Probe::default())
    }

    fn open(probe: Probe) -> Counted {
        Counted { store: Store::open(Arc::new(probe.clone()), StoreConfig::default()).unwrap(), probe }
    }

    pub(crate) fn restart(&mut self) {
        *self = Counted::open(self.probe.clone());
    }

    pub(crate) fn apply(&mut self, operation: Operation) {
        self.store.apply(self.store.applied_index() + 1, &command::encode(&command(operation))).unwrap();
        self.store.publish();
    }

    /// Writes large values to `keys` keys with a prefix in turn, and flushes them in pieces.
    pub(crate) fn churn(&mut self, prefix: &str, keys: usize, writes: usize) {
        for write in 0..writes {
            self.apply(put(&format!("{prefix}{:04}", write % keys), &"v".repeat(VALUE_BYTES)));
            if write % 250 == 249 {
                self.store.flush().unwrap();
            }
        }
        self.store.flush().unwrap();
    }

    pub(crate) fn revision(&self) -> u64 {
        self.store.position().revision
    }

    /// Returns the result of `read`, and the number of bytes that it read from the row store.
    pub(crate) fn cost<T>(&self, read: impl FnOnce(&View) -> T) -> (T, usize) {
        self.probe.read.store(0, Ordering::Relaxed);
        let result = read(&self.store.reader().view());
        (result, self.probe.read.load(Ordering::Relaxed))
    }
}

/// Returns the changes to a range above `after`, and the number of pages that it took to read them.
fn catch_up(view: &View, mut after: u64, keys: KeyRange<'_>) -> (Vec<Change>, usize) {
    let (mut changes, mut pages) = (Vec::new(), 0);
    while after < view.revision() {
        let page = view.changes(after, keys, 1_000, 32 << 10).unwrap();
        changes.extend(page.items);
        (after, pages) = (page.through, pages + 1);
    }
    (changes, pages)
}

fn only(key: &str) -> KeyRange<'_> {
    (Bound::Included(key.as_bytes()), Bound::Included(key.as_bytes()))
}

pub(crate) fn count(view: &View, start: &str, end: &str) -> u64 {
    let span = Span { start: text(start), end: Some(text(end)) };
    let select = Select { span, count_only: true, ..Select::default() };
    match view.run(&EtcdTxn::of([EtcdOpKind::Read(select)]), usize::MAX).unwrap().results.remove(0).kind {
        Some(EtcdOpResultKind::Read(selected)) => selected.count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn returning_watchers_read_the_history_of_other_keys_at_most_once() {
    let mut counted = Counted::new();
    for watcher in 0..50 {
        counted.churn("other/", 20, 20);
        counted.apply(put(&format!("quiet/{watcher}"), "1"));
    }
    counted.store.flush().unwrap();
    let all_return = |view: &View| {
        for watcher in 0..50 {
            let (changes, _) = catch_up(view, 0, only(&format!("quiet/{watcher}")));
            assert_eq!(Vec::from_iter(changes.iter().map(|change| change.revision)), [21 * (watcher + 1)]);
        }
    };
    let ((), read) = counted.cost(all_return);
    assert!(read < VALUE_BYTES, "{read} bytes");
    counted.restart();
    let ((), read) = counted.cost(all_return);
    assert!(read < 1_100 * VALUE_BYTES, "{read} bytes after a restart");
}

#[test]
fn a_returning_watcher_skips_the_unflushed_changes_of_other_keys() {
    let mut counted = Counted::new();
    for write in 0..10_000 {
        counted.apply(match write {
            2_000 | 8_000 => put("quiet", "1"),
            5_000 => clear(),
            _ => put(&format!("other/{}", write % 500), "1"),
        });
    }
    let ((changes, pages), _) = counted.cost(|view| catch_up(view, 0, only("quiet")));
    let found = changes.iter().map(|change| (change.revision, change.what == Changed::Clear));
    assert_eq!(Vec::from_iter(found), [(2_001, false), (5_001, true), (8_001, false)]);
    assert_eq!(pages, 1);
}

/// The histories of the model tests are too short to reach the size limits of segments and of lookups by key.
#[test]
fn the_changes_of_a_range_equal_the_filtered_changes_of_all_keys() {
    let mut counted = Counted::new();
    for write in 0..3_000_usize {
        let key = format!("{:03}", write * 7 % 400);
        counted.apply(match write % 11 {
            _ if write % 1_300 == 1_299 => clear(),
            0 => delete(&key),
            1 => Operation::EtcdTxn(EtcdTxn::of(["001", "200", "399"].map(etcd_put))),
            _ => put(&key, &"v".repeat(write % 5 * 2_000)),
        });
        if write == 1_000 || write == 2_000 {
            counted.store.flush().unwrap();
        }
        if write == 2_000 {
            counted.restart();
        }
    }
    let view = counted.store.reader().view();
    for after in [1_900, 700, 0, 2_500] {
        let (all, _) = catch_up(&view, after, ALL_KEYS);
        for (start, end) in [("001", "002"), ("100", "130"), ("010", "390"), ("5", "6")] {
            let is_in_range = |change: &&Change| match &change.what {
                Changed::Put { key, .. } | Changed::Delete { key } => (text(start)..text(end)).contains(key),
                Changed::Clear => true,
            };
            let keys = (Bound::Included(start.as_bytes()), Bound::Excluded(end.as_bytes()));
            let (found, _) = catch_up(&view, after, keys);
            assert!(found.iter().eq(all.iter().filter(is_in_range)), "{start} to {end} after {after}");
        }
    }
}

#[test]
fn a_read_at_an_old_revision_does_not_read_the_versions_in_between() {
    let mut counted = Counted::new();
    counted.churn("k", 10, 10);
    let then = counted.revision();
    counted.churn("k", 10, 1_000);
    let list = |view: &View| {
        let page =
            view.page_at(then, Scan::new(Bound::Unbounded, Bound::Unbounded), 100, usize::MAX).unwrap();
        assert_eq!(
            Vec::from_iter(page.items.iter().map(|(_, value)| value.revision)),
            Vec::from_iter(1..=10)
        );
    };
    let ((), read) = counted.cost(list);
    assert!(read < 11 * VALUE_BYTES, "{read} bytes");

    // After a restart, repeated reads load the index bit by bit.
    counted.restart();
    let ((), read) = counted.cost(|view| (0..100).for_each(|_| list(view)));
    assert!(read < 4_000 * VALUE_BYTES, "{read} bytes for 100 lists of 10 values");
}

#[test]
fn a_count_is_carried_across_flushes() {
    let mut counted = Counted::new();
    for key in 0..1_000 {
        counted.apply(put(&format!("k{key:04}"), &"v".repeat(100)));
    }
    counted.store.flush().unwrap();
    // A restart drops the key index.
    counted.restart();
    let (keys, first) = counted.cost(|view| count(view, "k", "l"));
    assert_eq!(keys, 1_000);
    // Each round creates two keys, overwrites one and deletes one.
    for round in 0..4 {
        counted.churn("other/", 10, 10);
        for key in [format!("k-a{round}"), format!("k-b{round}"), "k0500".into()] {
            counted.apply(put(&key, "1"));
        }
        counted.apply(delete(&format!("k{round:04}")));
        if round % 2 == 0 {
            counted.store.flush().unwrap();
        }
        let (keys, read) = counted.cost(|view| count(view, "k", "l"));
        assert_eq!(keys, 1_001 + round);
        assert!(read < first / 100, "{read} bytes in round {round}");
    }
    counted.apply(clear());
    counted.apply(put("k", "1"));
    counted.store.flush().unwrap();
    assert_eq!(counted.cost(|view| count(view, "k", "l")).0, 1);
    counted.apply(put("k2", "1"));
    counted.apply(compact(counted.revision()));
    counted.store.flush().unwrap();
    assert_eq!(counted.cost(|view| count(view, "k", "l")).0, 2);
}

fn etcd_put(key: &str) -> EtcdOpKind {
    EtcdOpKind::Put(EtcdPut { key: text(key), value: Bytes::from("1"), ..EtcdPut::default() })
}

#[test]
fn conditional_updates_and_deletes_do_not_read_the_old_value() {
    let mut counted = Counted::new();
    counted.churn("k", 2, 2);
    let etcd_delete = EtcdOpKind::Delete(EtcdDelete { span: Span::one(text("k0001")), want_previous: false });
    counted.probe.read.store(0, Ordering::Relaxed);
    for (key, revision, operation) in [("k0000", 1, etcd_put("k0000")), ("k0001", 2, etcd_delete)] {
        let given = Some(CompareTarget::Revision(revision));
        let comparisons = vec![Comparison { span: Span::one(text(key)), given, ..Comparison::default() }];
        let then = vec![EtcdOp { kind: Some(operation) }];
        let conditional = Conditional { comparisons, then, otherwise: Vec::new() };
        counted.apply(Operation::EtcdTxn(EtcdTxn::of([EtcdOpKind::Choose(conditional)])));
    }
    let read = counted.probe.read.load(Ordering::Relaxed);
    assert_eq!(counted.revision(), 4);
    assert!(read < VALUE_BYTES, "{read} bytes");
}
