//! Tests of disk read errors. Every read reports them, and an unreadable row is never mistaken for a missing
//! one.

use std::error::Error;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use balsa_store::command::{self, DeleteRange, OpenSession, Operation};
use balsa_store::{MemoryRows, Order, Scan, Store};

use crate::common::probe::Probe;
use crate::common::{clear, command, compact, delete, put, small_config, text, with_key, with_session};

type Asked = Result<(), Box<dyn Error>>;
type Question = (&'static str, fn(&mut Store) -> Asked);

/// Discards the value of a result, because only success or failure matters.
fn told<T>(result: Result<T, impl Error + 'static>) -> Asked {
    result?;
    Ok(())
}

fn apply(store: &mut Store, operation: Operation) -> Asked {
    told(store.apply(store.applied_index() + 1, &command::encode(&command(operation))))
}

const ALL: Scan<'_> = Scan {
    start: Bound::Unbounded,
    end: Bound::Unbounded,
    order: Order::Ascending,
    values: balsa_store::Values::Wanted,
};

/// The requests to try on a store whose reads fail.
const QUESTIONS: [Question; 12] = [
    ("a key", |store| told(store.reader().view().get(b"k3"))),
    ("a key in the past", |store| told(store.reader().view().get_at(b"k3", 15))),
    ("a list", |store| told(store.reader().view().range(ALL.start, ALL.end, 100, usize::MAX))),
    ("a list of the past", |store| told(store.reader().view().page_at(15, ALL, 100, usize::MAX))),
    ("a list backwards", |store| {
        let back = Scan { order: Order::Descending, ..ALL };
        told(store.reader().view().page_at(25, back, 100, usize::MAX))
    }),
    ("changes", |store| told(store.reader().view().changes(10, balsa_store::ALL_KEYS, 100, usize::MAX))),
    ("a snapshot", |store| {
        let mut source = store.begin_snapshot();
        while source.next_chunk(100)?.is_some() {}
        Ok(())
    }),
    ("a deletion", |store| apply(store, delete("k3"))),
    ("the deletion of a range", |store| {
        apply(store, Operation::DeleteRange(DeleteRange { start: text("k"), end: None, limit: 100 }))
    }),
    ("a clear", |store| {
        apply(store, put("k3", "guessed"))?;
        apply(store, clear())
    }),
    ("a flush", |store| {
        apply(store, put("k3", "3"))?;
        store.force_rotate().ok_or("nothing to flush")?.run()?;
        Ok(())
    }),
    ("a start", |store| told(Store::open(store.row_store(), small_config()))),
];

#[test]
fn every_request_reports_a_failed_read() {
    let row_store = MemoryRows::new();
    let mut store = Store::open(Arc::new(row_store.clone()), small_config()).unwrap();
    let keyed = with_key("once", "f", put("k0", "0"));
    let in_session = with_session(2, 1, 1, put("k0", "0"));
    let puts = (0..23).map(|n| command(put(&format!("k{}", n % 7), &"v".repeat(n * 100))));
    let commands =
        [keyed, command(Operation::OpenSession(OpenSession {})), in_session].into_iter().chain(puts);
    for command in commands.chain([command(compact(10))]) {
        store.apply(store.applied_index() + 1, &command::encode(&command)).unwrap();
    }
    // The last command is a compaction, but this flush does not remove any compacted rows yet.
    store.force_rotate().unwrap().run().unwrap();

    for (what, ask) in QUESTIONS {
        for reads in 0.. {
            let failing = Probe::of(row_store.clone());
            let mut store = Store::open(Arc::new(failing.clone()), small_config()).unwrap();
            failing.reads_left.store(reads, Ordering::Relaxed);
            let result = ask(&mut store);
            let has_failed = failing.reads_left.load(Ordering::Relaxed) < 0;
            assert_eq!(result.is_err(), has_failed, "{what} after {reads} reads: {result:?}");
            if !has_failed {
                assert!(reads > 0, "{what} reads nothing");
                break;
            }
        }
    }
}
