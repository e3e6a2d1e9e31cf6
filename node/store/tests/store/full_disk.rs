//! Flushes on a full disk. They wait for free space, and no data is lost (hazard 43).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use balsa_store::command::{self, Command, Operation, Put};
use balsa_store::{FlushJob, MemoryRows, Store, StoreConfig};
use bytes::Bytes;

use crate::common::probe::Probe;

fn put(store: &mut Store, key: &str, value: &str) {
    let put =
        Put { key: Bytes::from(key.to_owned()), value: Bytes::from(value.to_owned()), ..Put::default() };
    let entry = command::encode(&Command::of(Operation::Put(put)));
    store.apply(store.applied_index() + 1, &entry).unwrap();
    store.publish();
}

fn get(store: &Store, key: &str) -> Option<Bytes> {
    store.reader().view().get(key.as_bytes()).unwrap().map(|found| found.value)
}

fn open(row_store: &MemoryRows) -> Store {
    let config = StoreConfig { overlay_bytes: 1_000, ..StoreConfig::default() };
    Store::open(Arc::new(row_store.clone()), config).unwrap()
}

#[test]
fn a_flush_on_a_full_disk_loses_nothing_and_resumes() {
    let row_store = MemoryRows::new();
    let mut store = open(&row_store);
    put(&mut store, "key", "old");
    let job = store.force_rotate().unwrap();
    row_store.set_full(true);
    for _ in 0..3 {
        assert!(job.run().unwrap_err().is_disk_full());
    }
    assert_eq!(store.durable_index(), 0);
    assert_eq!(get(&store, "key").as_deref(), Some(&b"old"[..]));

    // While a flush waits for disk space, only a limited number of entries can be applied, and no second
    // flush begins.
    while !store.must_wait() {
        let next = format!("key-{}", store.applied_index());
        put(&mut store, &next, "new");
    }
    assert!(store.maybe_rotate().is_none());

    row_store.set_full(false);
    let index = job.run().unwrap();
    store.handle_flushed(index).unwrap();
    assert_eq!(store.durable_index(), 1);
    assert!(!store.must_wait());
    assert_eq!(get(&store, "key").as_deref(), Some(&b"old"[..]));
    assert_eq!(get(&store, "key-1").as_deref(), Some(&b"new"[..]));
    row_store.crash();
    assert_eq!(get(&open(&row_store), "key").as_deref(), Some(&b"old"[..]));
}

#[test]
fn a_snapshot_cancels_a_flush_that_waits_for_space() {
    let mut sender = open(&MemoryRows::new());
    for number in 0..10 {
        put(&mut sender, "key", &number.to_string());
    }
    let index = sender.force_rotate().unwrap().run().unwrap();
    sender.handle_flushed(index).unwrap();

    let row_store = MemoryRows::new();
    let mut store = open(&row_store);
    put(&mut store, "gone", "old");
    let job = store.force_rotate().unwrap();
    row_store.set_full(true);
    assert!(job.run().unwrap_err().is_disk_full());
    assert!(
        store.begin_install().is_err_and(|error| error.is_disk_full()),
        "a snapshot finds no room either"
    );

    row_store.set_full(false);
    let (mut source, mut sink) = (sender.begin_snapshot(), store.begin_install().unwrap());
    while let Some(chunk) = source.next_chunk(1_000).unwrap() {
        sink.add_chunk(&chunk).unwrap();
    }
    store.install_snapshot(sink.stage().unwrap()).unwrap();
    // The result of a flush that a snapshot installation cancelled may be reported after the next flush has
    // begun.
    put(&mut store, "next", "new");
    let next = store.force_rotate().unwrap();
    for (job, durable) in [(job, 10), (next, 11)] {
        let flushed = job.run().unwrap();
        store.handle_flushed(flushed).unwrap();
        assert_eq!((store.applied_index(), store.durable_index()), (11, durable));
    }
    assert_eq!(get(&store, "gone"), None);
    assert_eq!(get(&store, "key").as_deref(), Some(&b"9"[..]));
}

/// A flush that may not fit on the disk is not tried, because each failed attempt would leave files behind.
#[test]
fn a_flush_that_may_not_fit_is_not_tried() {
    let row_store = Probe::default();
    let mut store = Store::open(Arc::new(row_store.clone()), StoreConfig::default()).unwrap();
    for number in 0..20 {
        put(&mut store, &format!("key-{number}"), &"v".repeat(100_000));
    }
    let values = 20 * 100_000;
    let job = store.force_rotate().unwrap();
    for free in [0, values / 2, values] {
        row_store.free.store(free, Ordering::Relaxed);
        assert!(job.run().unwrap_err().is_disk_full(), "{free} bytes are left");
    }
    assert_eq!(row_store.tried.load(Ordering::Relaxed), 0);
    row_store.free.store(values + (2 << 20), Ordering::Relaxed);
    assert_eq!(job.run().unwrap(), 20);
}

/// Returns a store with a flushed key that was overwritten, and the next flush.
fn about_to_flush(row_store: &MemoryRows) -> (Store, FlushJob) {
    let mut store = open(row_store);
    put(&mut store, "key", "1");
    store.flush().unwrap();
    put(&mut store, "key", "2");
    let job = store.force_rotate().unwrap();
    (store, job)
}

/// In the middle of a flush, the row store already has the flushed rows while the memtable still has them
/// too, so a renewed view would count them twice.
#[test]
fn the_view_is_not_renewed_in_the_middle_of_a_flush() {
    let row_store = MemoryRows::new();
    let (mut store, job) = about_to_flush(&row_store);
    let index = job.run().unwrap();
    row_store.compact();
    store.renew_view();
    let version = |store: &Store| store.reader().view().get(b"key").unwrap().map(|found| found.version);
    assert_eq!(version(&store), Some(2));
    store.handle_flushed(index).unwrap();
    store.renew_view();
    assert_eq!(version(&store), Some(2));
}

/// If a waiting flush pinned replaced files, a disk that a compaction has filled could stay full for ever.
#[test]
fn a_flush_that_waits_for_space_does_not_pin_replaced_files() {
    let row_store = MemoryRows::new();
    let (mut store, job) = about_to_flush(&row_store);
    row_store.set_full(true);
    assert!(job.run().unwrap_err().is_disk_full());
    let replaced = row_store.compact();
    assert!(replaced.upgrade().is_some(), "the store reads them");
    store.renew_view();
    assert!(replaced.upgrade().is_none());

    row_store.set_full(false);
    let index = job.run().unwrap();
    store.handle_flushed(index).unwrap();
    assert_eq!(get(&store, "key").as_deref(), Some(&b"2"[..]));
}
