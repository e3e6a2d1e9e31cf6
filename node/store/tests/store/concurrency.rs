//! Concurrent readers, a writer and a flush thread on the production row store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;

use balsa_store::command::{self, Operation};
use balsa_store::{DiskRows, FlushJob, Reader, Store, StoreConfig};

use crate::common::{clear, command, compact, delete, put};

const ROUNDS: u64 = 1_500;

/// Reads views while the writer runs. Each write round sets two keys, at both ends of the keyspace, to the
/// number of the round, and sometimes deletes both. A view must never show only one of the keys, nor an
/// earlier round.
fn watch(reader: &Reader, is_over: &AtomicBool) -> u64 {
    let (mut views, mut last_revision) = (0, 0);
    while !is_over.load(Ordering::Acquire) {
        let view = reader.view();
        assert!(view.revision() >= last_revision);
        last_revision = view.revision();
        let value = |key: &str| view.get(key.as_bytes()).unwrap().map(|value| value.value);
        let (first, second) = (value("a/first"), value("z/second"));
        assert_eq!(first, second, "at revision {last_revision}");
        let (start, end) = (std::ops::Bound::Included(&b"a"[..]), std::ops::Bound::Unbounded);
        let page = view.range(start, end, 1000, usize::MAX).unwrap();
        let pair: Vec<_> = page.items.iter().filter(|(key, _)| key.contains(&b'/')).collect();
        assert_eq!(pair.len(), if first.is_some() { 2 } else { 0 }, "at revision {last_revision}");
        assert!(page.items.windows(2).all(|pair| pair[0].0 < pair[1].0));
        views += 1;
    }
    views
}

#[test]
fn views_are_consistent_during_concurrent_writes_and_flushes() {
    let folder = tempfile::tempdir().unwrap();
    let row_store = Arc::new(DiskRows::open(folder.path()).unwrap());
    let config = StoreConfig { overlay_bytes: 64 << 10, sweep_rows: 100, ..StoreConfig::default() };
    let mut store = Store::open(row_store, config.clone()).unwrap();
    let is_over = AtomicBool::new(false);
    let (jobs, inbox) = sync_channel::<FlushJob>(1);
    let (outbox, flushed) = sync_channel(1);
    let views = thread::scope(|scope| {
        scope.spawn(move || {
            for job in inbox {
                outbox.send(job.run().unwrap()).unwrap();
            }
        });
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let reader = store.reader();
                let is_over = &is_over;
                scope.spawn(move || watch(&reader, is_over))
            })
            .collect();
        let apply = |store: &mut Store, operation: Operation| {
            let entry = command::encode(&command(operation));
            store.apply(store.applied_index() + 1, &entry).unwrap();
        };
        for round in 0..ROUNDS {
            apply(&mut store, put("a/first", &round.to_string()));
            for filler in 0..5 {
                apply(&mut store, put(&format!("k{}", (round * 7 + filler) % 300), "filler"));
            }
            apply(&mut store, put("z/second", &round.to_string()));
            match round % 100 {
                20 => ["a/first", "z/second"].into_iter().for_each(|key| apply(&mut store, delete(key))),
                50 => apply(&mut store, clear()),
                70 => apply(&mut store, compact(u64::MAX)),
                _ => {}
            }
            store.publish();
            if let Some(job) = store.maybe_rotate() {
                jobs.send(job).unwrap();
            }
            if store.must_wait() {
                store.handle_flushed(flushed.recv().unwrap()).unwrap();
            } else if let Ok(index) = flushed.try_recv() {
                store.handle_flushed(index).unwrap();
            }
        }
        drop(jobs);
        is_over.store(true, Ordering::Release);
        readers.into_iter().map(|reader| reader.join().unwrap()).sum::<u64>()
    });
    assert!(views > 0);
    let stats = store.stats();
    assert!(stats.flushes > 5, "{stats:?}");

    // Without a final flush, the row store holds the state of an earlier flush.
    let position = store.position();
    drop(store);
    let mut store = Store::open(Arc::new(DiskRows::open(folder.path()).unwrap()), config).unwrap();
    assert!(store.applied_index() > 0 && store.applied_index() <= position.applied_index);
    store.publish();
    assert!(store.reader().view().revision() <= position.revision);
}
