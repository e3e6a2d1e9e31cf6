//! Bounds on reads and memory. A request that needs no values must not read any: a deletion of many large
//! values would otherwise exhaust the memory of all nodes at once.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use balsa_store::command::{
    Clear, Command, CommandResult, Condition, ConditionKind, Delete, DeleteRange, EtcdDelete, EtcdOpKind,
    EtcdPut, EtcdTxn, Expire, GrantLease, KeepLease, Nothing, OpenSession, Operation, Put, Select, Span, Txn,
    TxnCondition, TxnOp, TxnOpKind, TxnTest,
};
use balsa_store::{ALL_KEYS, Order, Scan, Store, StoreConfig, Values, command};
use bytes::Bytes;

use crate::common::probe::Probe;
use crate::common::{command, cpu_time, put, text, with_key};

const VALUE_BYTES: usize = 10_000;

struct Bench {
    store: Store,
    read: Arc<AtomicUsize>,
    now_ms: u64,
}

impl Bench {
    /// Creates twenty flushed keys with large values. With `leased`, all are attached to one lease.
    fn new(leased: bool) -> Bench {
        let row_store = Probe::default();
        let read = Arc::clone(&row_store.read);
        let store = Store::open(Arc::new(row_store), StoreConfig::default()).unwrap();
        let mut bench = Bench { store, read, now_ms: 0 };
        bench.apply(Operation::GrantLease(GrantLease { ttl_ms: 1_000, number: 0 }));
        for key in 0..20 {
            let (key, value) = (text(&format!("k{key:02}")), Bytes::from(vec![b'v'; VALUE_BYTES]));
            let lease = u64::from(leased);
            bench.apply(Operation::Put(Put { key, value, lease, ..Put::default() }));
        }
        bench.store.flush().unwrap();
        bench.read.store(0, Ordering::Relaxed);
        bench
    }

    fn apply(&mut self, operation: Operation) -> CommandResult {
        self.apply_command(&command(operation))
    }

    fn apply_command(&mut self, command: &Command) -> CommandResult {
        let entry = command::stamp(command::encode(command), self.now_ms);
        let reply = self.store.apply(self.store.applied_index() + 1, &entry).unwrap();
        self.store.publish();
        reply.result.unwrap()
    }

    /// Checks that the store has not read any of the large test values from the row store since the last
    /// call.
    fn check(&self, what: &str) {
        let read = self.read.swap(0, Ordering::Relaxed);
        assert!(read < VALUE_BYTES, "{what} read {read} bytes");
    }
}

#[test]
fn counts_and_lists_of_keys_read_no_values() {
    let bench = Bench::new(false);
    let view = bench.store.reader().view();
    for (revision, keys) in [(20, 20), (10, 10)] {
        let all = Scan::new(Bound::Unbounded, Bound::Unbounded);
        let back = Scan { order: Order::Descending, ..all };
        let count = view.count_at(revision, all, 100).unwrap();
        assert_eq!((count.keys, count.more), (keys, false));
        let count = view.count_at(revision, all, 5).unwrap();
        assert_eq!((count.keys, count.last, count.more), (5, Some(text("k04")), true));
        let count = view.count_at(revision, back, keys - 1).unwrap();
        assert_eq!((count.keys, count.last, count.more), (keys - 1, Some(text("k01")), true));
        if revision < 20 {
            // Skip the check that no values were read: at an old revision, finding a key with later changes
            // reads its version chain, values included.
            continue;
        }
        bench.check("a count");
        let page = view.page_at(revision, Scan { values: Values::LeftOut, ..all }, 3, usize::MAX).unwrap();
        let items: Vec<_> = page.items.iter().map(|(key, value)| (&key[..], value.revision)).collect();
        assert_eq!(items, [(&b"k00"[..], 1), (b"k01", 2), (b"k02", 3)]);
        let page = view.page_at(revision, Scan { values: Values::LeftOut, ..back }, 1, usize::MAX).unwrap();
        assert_eq!((page.items[0].0.clone(), page.more), (text("k19"), true));
        bench.check("a list of keys");
    }
}

#[test]
fn deletions_and_conditions_read_no_values() {
    let mut bench = Bench::new(false);
    let exists = || Some(Condition { kind: Some(ConditionKind::Exists(Nothing {})) });
    let key = text("k00");
    bench.apply(Operation::Delete(Delete { key: key.clone(), condition: exists(), want_previous: false }));
    bench.check("a deletion");
    let put = Put { key: text("k01"), value: text("1"), condition: exists(), ..Put::default() };
    bench.apply(Operation::Put(put));
    bench.check("a PUT with a condition");
    let condition = TxnCondition { subject: text("k02"), test: Some(TxnTest::Exists(true)) };
    let then = vec![TxnOp { kind: Some(TxnOpKind::Delete(text("k02"))) }];
    bench.apply(Operation::Txn(Txn { conditions: vec![condition], then, ..Txn::default() }));
    bench.check("a transaction");
    let range = DeleteRange { start: text("k"), end: None, limit: 100 };
    let CommandResult::RangeDeleted(done) = bench.apply(Operation::DeleteRange(range)) else { panic!() };
    assert_eq!((done.deleted, done.next), (18, None));
    bench.check("the deletion of a range");
}

#[test]
fn ending_a_lease_reads_no_values() {
    let mut bench = Bench::new(true);
    bench.now_ms = 1_000;
    let CommandResult::Expired(expired) = bench.apply(Operation::Expire(Expire { limit: 100 })) else {
        panic!()
    };
    assert_eq!((expired.ended, expired.deleted), (1, 20));
    bench.check("the end of a lease");
}

/// `apply_in_memory` declines a command that could need the disk, because the leader's event loop must not
/// block.
#[test]
fn apply_in_memory_never_reads_the_disk() {
    let mut bench = Bench::new(true);
    let mut apply = |time_ms, command: &Command| {
        let entry = command::stamp(command::encode(command), time_ms);
        let index = bench.store.applied_index() + 1;
        let reply = bench.store.apply_in_memory(index, &entry).unwrap();
        assert_eq!(bench.read.swap(0, Ordering::Relaxed), 0, "{command:?}");
        assert_eq!(bench.store.applied_index() == index, reply.is_some(), "{command:?}");
        reply.is_some()
    };
    let put = || Put { key: text("k00"), value: text("1"), ..Put::default() };
    let exists = || Some(Condition { kind: Some(ConditionKind::Exists(Nothing {})) });
    for (operation, in_memory) in [
        (Operation::Put(put()), true),
        (Operation::Put(Put { key: text("new"), ..put() }), true),
        (Operation::Put(Put { lease: 1, ..put() }), true),
        (Operation::Put(Put { ttl_ms: 500, ..put() }), true),
        (Operation::GrantLease(GrantLease { ttl_ms: 1, number: 0 }), true),
        (Operation::KeepLease(KeepLease { lease: 1 }), true),
        (Operation::Put(Put { want_previous: true, ..put() }), false),
        (Operation::Put(Put { condition: exists(), ..put() }), false),
        (Operation::Delete(Delete { key: text("k00"), ..Delete::default() }), false),
        (Operation::Clear(Clear {}), false),
        (Operation::Expire(Expire { limit: 1 }), false),
    ] {
        assert_eq!(apply(0, &command(operation.clone())), in_memory, "{operation:?}");
    }
    assert!(!apply(0, &with_key("key", "f", Operation::Put(put()))));

    // `apply_in_memory` also declines a command that would have to remove expired replies.
    for of_session in [false, true] {
        let mut bench = Bench::new(false);
        let request = if of_session {
            command(Operation::OpenSession(OpenSession {}))
        } else {
            with_key("key", "f", Operation::Put(put()))
        };
        bench.apply_command(&request);
        bench.store.flush().unwrap();
        let entry = |time_ms| command::stamp(command::encode(&command(Operation::Put(put()))), time_ms);
        let next = bench.store.applied_index() + 1;
        assert!(bench.store.apply_in_memory(next, &entry(600_000)).unwrap().is_none());
        assert!(bench.store.apply_in_memory(next, &entry(599_999)).unwrap().is_some());
    }
}

#[test]
fn steps_are_applied_in_memory_if_the_overlay_has_their_keys() {
    let mut bench = Bench::new(true);
    let put = |key| EtcdOpKind::Put(EtcdPut { key: text(key), want_previous: true, ..EtcdPut::default() });
    let delete =
        |end| EtcdOpKind::Delete(EtcdDelete { span: Span { start: text("k01"), end }, want_previous: true });
    bench.apply(Operation::Put(Put { key: text("k00"), value: text("1"), ..Put::default() }));
    bench.apply(Operation::EtcdTxn(EtcdTxn::of([put("k01")])));
    bench.read.store(0, Ordering::Relaxed);
    for (steps, in_memory) in [
        (EtcdTxn::of([put("k01")]), true),
        (EtcdTxn::of([delete(None)]), true),
        (EtcdTxn::of([put("k01")]), true),
        // This key was set without reading its previous value, so its version is not known in memory.
        (EtcdTxn::of([put("k00")]), false),
        (EtcdTxn::of([put("k01"), put("k02")]), false),
        (EtcdTxn::of([delete(Some(text("l")))]), false),
    ] {
        let entry = command::stamp(command::encode(&command(Operation::EtcdTxn(steps.clone()))), 0);
        let reply = bench.store.apply_in_memory(bench.store.applied_index() + 1, &entry).unwrap();
        assert_eq!((reply.is_some(), bench.read.load(Ordering::Relaxed)), (in_memory, 0), "{steps:?}");
    }
}

#[test]
fn steps_delete_no_more_keys_than_fit_into_memory() {
    let mut bench = Bench::new(false);
    for key in 0..4_200 {
        bench.apply(Operation::Put(Put {
            key: text(&format!("x{key:04}{:16000}", "")),
            value: text("1"),
            ..Put::default()
        }));
    }
    let mut delete = |ranges: &[(&str, &str)]| {
        let spans = ranges.iter().map(|(start, end)| Span { start: text(start), end: Some(text(end)) });
        let steps = spans.map(|span| EtcdOpKind::Delete(EtcdDelete { span, want_previous: false }));
        matches!(bench.apply(Operation::EtcdTxn(EtcdTxn::of(steps))), CommandResult::EtcdTxn(_))
    };
    assert!(!delete(&[("x", "y")]) && !delete(&[("x", "x2"), ("x2", "y")]));
    assert!(delete(&[("x", "x2")]) && delete(&[("x", "y")]));
}

#[test]
fn steps_keep_no_more_values_than_fit_into_memory() {
    let mut bench = Bench::new(false);
    let key = |number| text(&format!("x{number}"));
    for number in 0..65 {
        bench.apply(Operation::Put(Put {
            key: key(number),
            value: vec![b'v'; 1 << 20].into(),
            ..Put::default()
        }));
    }
    for (keys, fits) in [(65, false), (10, true)] {
        let keep =
            |number| EtcdOpKind::Put(EtcdPut { key: key(number), keep_value: true, ..EtcdPut::default() });
        let result = bench.apply(Operation::EtcdTxn(EtcdTxn::of((0..keys).map(keep))));
        assert_eq!(matches!(result, CommandResult::EtcdTxn(_)), fits);
    }
}

#[test]
fn writing_steps_start_no_range_after_a_million_keys() {
    let mut bench = Bench::new(false);
    for number in 0..10_000 {
        bench.apply(put(&format!("x{number}"), "1"));
    }
    let span = Span { start: text("x"), end: Some(text("y")) };
    let count = EtcdOpKind::Read(Select { span, count_only: true, ..Select::default() });
    // When a transaction is repeated, its ranges' key counts are cached, which must not change the outcome.
    for (ranges, fits) in [(101, false), (100, true), (101, false)] {
        let write = EtcdOpKind::Put(EtcdPut { key: text("a"), ..EtcdPut::default() });
        let steps = EtcdTxn::of(std::iter::repeat_n(count.clone(), ranges).chain([write]));
        assert_eq!(matches!(bench.apply(Operation::EtcdTxn(steps)), CommandResult::EtcdTxn(_)), fits);
    }
}

/// Kubernetes reads a list in pages at a past revision. Scanning every newer key for each older one would
/// take minutes.
#[test]
fn a_historical_page_scans_newer_keys_once() {
    const KEYS: usize = 20_000;
    let mut bench = Bench::new(false);
    let write = |bench: &mut Bench, folder| {
        (0..KEYS).for_each(|number| drop(bench.apply(put(&format!("{folder}/{number}"), "1"))));
    };
    write(&mut bench, "a");
    bench.store.flush().unwrap();
    let revision = bench.store.position().revision;
    let started = cpu_time();
    write(&mut bench, "z");
    let writing = cpu_time() - started;
    let scan = Scan::new(Bound::Unbounded, Bound::Unbounded);
    let count = bench.store.reader().view().count_at(revision, scan, usize::MAX).unwrap();
    assert_eq!(count.keys, KEYS + 20);
    let total = cpu_time() - started;
    assert!(total < 50 * writing, "{total:?}, of that {writing:?} to write");
}

#[test]
fn recent_changes_are_read_without_the_disk() {
    let mut bench = Bench::new(false);
    for (key, is_flushing) in [("k00", false), ("k01", true)] {
        bench.apply(Operation::Delete(Delete { key: text(key), ..Delete::default() }));
        let job = is_flushing.then(|| bench.store.force_rotate().unwrap());
        bench.store.publish();
        bench.read.store(0, Ordering::Relaxed);
        let changes = bench.store.reader().view().changes(20, ALL_KEYS, 10, usize::MAX).unwrap();
        assert_eq!(changes.items.len(), 1 + usize::from(is_flushing));
        assert_eq!(bench.read.load(Ordering::Relaxed), 0);
        drop(job);
    }
}

#[test]
fn a_received_snapshot_is_staged_in_batches() {
    let mut sender = Bench::new(false);
    for number in 0..30 {
        let (key, value) = (text(&format!("large{number}")), Bytes::from(vec![b'v'; 1 << 20]));
        sender.apply(Operation::Put(Put { key, value, ..Put::default() }));
    }
    sender.store.flush().unwrap();
    let row_store = Probe::default();
    let mut receiver = Store::open(Arc::new(row_store.clone()), StoreConfig::default()).unwrap();
    let (mut source, mut sink) = (sender.store.begin_snapshot(), receiver.begin_install().unwrap());
    while let Some(chunk) = source.next_chunk(256 << 10).unwrap() {
        sink.add_chunk(&chunk).unwrap();
    }
    receiver.install_snapshot(sink.stage().unwrap()).unwrap();
    assert_eq!(receiver.position(), sender.store.position());
    let staged = row_store.staged.load(Ordering::Relaxed);
    assert!((15 << 20..18 << 20).contains(&staged), "{staged} bytes at once");
}
