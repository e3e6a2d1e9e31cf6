//! Compares the in-memory and on-disk row stores with an ordered map: ingestion, held snapshots, replacement,
//! reopening.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use balsa_store::row_store::{RowSnapshot, RowStore};
use balsa_store::{DiskRows, MemoryRows};
use bytes::Bytes;
use proptest::prelude::*;

type Map = BTreeMap<Bytes, Bytes>;
type KeyBound = Bound<&'static [u8]>;

#[derive(Debug, Clone)]
enum Step {
    Ingest(BTreeMap<Bytes, Option<Bytes>>),
    Hold,
    /// Stage replacement rows in batches, then either finish the replacement or drop it.
    Replace(Map, bool),
    Reopen,
}

fn any_key() -> impl Strategy<Value = Bytes> {
    (0u8..4, 0u8..40).prop_map(|(first, second)| Bytes::from(vec![first, second]))
}

fn any_value() -> impl Strategy<Value = Bytes> {
    prop_oneof![9 => 0usize..50, 1 => 4000usize..9000].prop_map(|len| Bytes::from(vec![len as u8; len]))
}

fn any_step() -> impl Strategy<Value = Step> {
    let changes = prop::collection::btree_map(any_key(), prop::option::weighted(0.7, any_value()), 0..40);
    let image = prop::collection::btree_map(any_key(), any_value(), 0..40);
    prop_oneof![
        20 => changes.prop_map(Step::Ingest),
        3 => Just(Step::Hold),
        1 => (image, any::<bool>()).prop_map(|(image, finish)| Step::Replace(image, finish)),
        1 => Just(Step::Reopen),
    ]
}

/// A key that is too long to be written. Clients may still try to read such a key.
static LONG: [u8; 70_000] = [1; 70_000];

/// Returns the bounds of the test scans. A start beyond the end means an empty scan.
fn bounds() -> Vec<(KeyBound, KeyBound)> {
    let (low, high) = (&[0, 30][..], &[2, 5][..]);
    vec![
        (Bound::Unbounded, Bound::Unbounded),
        (Bound::Included(low), Bound::Excluded(high)),
        (Bound::Excluded(low), Bound::Included(high)),
        (Bound::Included(low), Bound::Included(low)),
        (Bound::Included(high), Bound::Excluded(low)),
        (Bound::Excluded(low), Bound::Excluded(low)),
        (Bound::Unbounded, Bound::Included(low)),
        (Bound::Included(&LONG), Bound::Unbounded),
        (Bound::Included(low), Bound::Excluded(&LONG)),
    ]
}

fn check(snapshot: &dyn RowSnapshot, wanted: &Map) {
    assert_eq!(snapshot.get(&LONG).unwrap(), None);
    for (start, end) in bounds() {
        let is_in = |key: &[u8]| {
            (match start {
                Bound::Included(start) => key >= start,
                Bound::Excluded(start) => key > start,
                Bound::Unbounded => true,
            }) && (match end {
                Bound::Included(end) => key <= end,
                Bound::Excluded(end) => key < end,
                Bound::Unbounded => true,
            })
        };
        let rows: Map =
            wanted.iter().filter(|(key, _)| is_in(key)).map(|(k, v)| (k.clone(), v.clone())).collect();
        let scanned: Vec<_> = snapshot.scan(start, end).map(Result::unwrap).collect();
        assert_eq!(scanned, rows.clone().into_iter().collect::<Vec<_>>(), "{start:?} {end:?}");
        let scanned: Vec<_> = snapshot.scan_back(start, end).map(Result::unwrap).collect();
        assert_eq!(scanned, rows.into_iter().rev().collect::<Vec<_>>(), "{start:?} {end:?} back");
    }
    for first in 0..4 {
        for second in [0, 7, 39, 40] {
            let key = [first, second];
            assert_eq!(snapshot.get(&key).unwrap().as_ref(), wanted.get(&key[..]), "{key:?}");
        }
    }
}

fn run(steps: Vec<Step>, mut open: impl FnMut() -> Arc<dyn RowStore>) {
    let mut row_store = open();
    let mut map = Map::new();
    let mut held: Vec<(Arc<dyn RowSnapshot>, Map)> = Vec::new();
    for step in steps {
        match step {
            Step::Ingest(changes) => {
                row_store.ingest(&mut changes.clone().into_iter()).unwrap();
                row_store.persist().unwrap();
                for (key, value) in changes {
                    match value {
                        Some(value) => drop(map.insert(key, value)),
                        None => drop(map.remove(&key)),
                    }
                }
            }
            Step::Hold => {
                held.push((row_store.snapshot(), map.clone()));
                if held.len() > 3 {
                    held.remove(0);
                }
            }
            Step::Replace(image, finish) => {
                let mut replacement = row_store.begin_replace().unwrap();
                let (first, rest): (Vec<_>, Vec<_>) =
                    image.clone().into_iter().partition(|(key, _)| key[0] < 2);
                replacement.add(&mut first.into_iter()).unwrap();
                replacement.add(&mut rest.into_iter()).unwrap();
                check(&*row_store.snapshot(), &map);
                if finish {
                    replacement.finish().unwrap();
                    map = image;
                }
            }
            Step::Reopen => {
                // Drop the snapshots before reopening: they keep the directory open, and it can be open only
                // once.
                held.clear();
                drop(row_store);
                row_store = open();
            }
        }
        check(&*row_store.snapshot(), &map);
        for (snapshot, map) in &held {
            check(&**snapshot, map);
        }
    }
}

fn open_folder(folder: &Path) -> Arc<dyn RowStore> {
    Arc::new(DiskRows::open_with_table_bytes(folder, 8 << 10).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn memory_rows_behave_like_an_ordered_map(steps in prop::collection::vec(any_step(), 1..40)) {
        let row_store = MemoryRows::new();
        run(steps, || {
            row_store.crash();
            Arc::new(row_store.clone())
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 6, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn disk_rows_behave_like_an_ordered_map(steps in prop::collection::vec(any_step(), 20..80)) {
        let folder = tempfile::tempdir().unwrap();
        run(steps, || open_folder(folder.path()));
    }
}

#[test]
fn a_snapshot_that_is_installed_after_an_aborted_one_and_a_restart_survives_the_next_restart() {
    let image = Map::from([(Bytes::from_static(&[1, 7]), Bytes::from("value"))]);
    let steps =
        vec![Step::Replace(image.clone(), false), Step::Reopen, Step::Replace(image, true), Step::Reopen];
    let folder = tempfile::tempdir().unwrap();
    run(steps, || open_folder(folder.path()));
}

#[test]
fn a_held_snapshot_outlives_compactions() {
    let folder = tempfile::tempdir().unwrap();
    let row_store = open_folder(folder.path());
    let row =
        |n: u32, round: u32| (Bytes::from(n.to_be_bytes().to_vec()), Bytes::from(vec![round as u8; 200]));
    let is_there = |n: u32, round: u32| !(n + round).is_multiple_of(3);
    let ingest = |round: u32| {
        let rows = (0..500).filter(|n| is_there(*n, round)).map(|n| row(n, round));
        // Every third row is deleted.
        let mut changes: BTreeMap<Bytes, Option<Bytes>> = (0..500).map(|n| (row(n, 0).0, None)).collect();
        changes.extend(rows.map(|(key, value)| (key, Some(value))));
        row_store.ingest(&mut changes.into_iter()).unwrap();
    };
    let read = |snapshot: &dyn RowSnapshot| -> Vec<(Bytes, Bytes)> {
        snapshot.scan(Bound::Unbounded, Bound::Unbounded).map(Result::unwrap).collect()
    };
    ingest(1);
    let early = row_store.snapshot();
    let wanted = read(&*early);
    for round in 2..60 {
        ingest(round);
        assert_eq!(read(&*early), wanted, "after round {round}");
        assert_eq!(read(&*row_store.snapshot()).len(), (0..500).filter(|n| is_there(*n, round)).count());
    }
}

#[test]
fn a_directory_cannot_be_opened_twice() {
    let folder = tempfile::tempdir().unwrap();
    let row_store = DiskRows::open(folder.path()).unwrap();
    let error = DiskRows::open(folder.path()).err().expect("the folder is locked");
    assert_eq!(error.call, "open");
    drop(row_store);
    DiskRows::open(folder.path()).unwrap();
}

/// Waits for the row store's background work. On timeout, fails with the last reported problem.
fn wait_until(is_done: impl Fn() -> Result<(), String>) {
    let began = Instant::now();
    while let Err(why) = is_done() {
        assert!(began.elapsed() < Duration::from_secs(60), "{why}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Counts the table files of all keyspaces.
fn table_files(folder: &Path) -> usize {
    let keyspaces = std::fs::read_dir(folder.join("keyspaces")).unwrap().map(|entry| entry.unwrap().path());
    keyspaces.map(|keyspace| std::fs::read_dir(keyspace.join("tables")).unwrap().count()).sum()
}

#[test]
fn a_replaced_or_aborted_image_stays_on_disk_only_while_it_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let row_store = DiskRows::open(folder.path()).unwrap();
    row_store.ingest(&mut [(Bytes::from("old"), Some(Bytes::from("value")))].into_iter()).unwrap();
    let tables = table_files(folder.path());
    let stage = || {
        let mut replacement = row_store.begin_replace().unwrap();
        replacement.add(&mut [(Bytes::from("new"), Bytes::from("value"))].into_iter()).unwrap();
        assert_eq!(table_files(folder.path()), tables + 1);
        replacement
    };
    drop(stage());
    assert_eq!(table_files(folder.path()), tables);

    let before = row_store.snapshot();
    stage().finish().unwrap();
    assert!(before.is_outdated() && before.get(b"old").unwrap().is_some());
    drop(before);
    wait_until(|| match table_files(folder.path()) {
        left if left > tables => Err(format!("{left} tables")),
        _ => Ok(()),
    });
}

#[test]
fn many_flushes_leave_few_tables() {
    let folder = tempfile::tempdir().unwrap();
    let row_store = DiskRows::open(folder.path()).unwrap();
    let before = table_files(folder.path());
    for round in 0..40u8 {
        row_store.ingest(&mut [(Bytes::from("key"), Some(Bytes::from(vec![round])))].into_iter()).unwrap();
    }
    wait_until(|| match table_files(folder.path()) - before {
        tables if tables > 20 => Err(format!("{tables} tables")),
        _ => Ok(()),
    });
}

#[test]
fn an_interrupted_initialisation_is_cleaned_up_except_for_lost_and_found() {
    let folder = tempfile::tempdir().unwrap();
    let [lost_and_found, half_made] = ["lost+found", "keyspaces"].map(|name| folder.path().join(name));
    std::fs::create_dir(&lost_and_found).unwrap();
    for name in ["being-made", "version"] {
        std::fs::write(folder.path().join(name), "").unwrap();
    }
    std::fs::write(half_made, "").unwrap();
    for _ in 0..2 {
        DiskRows::open(folder.path()).unwrap();
        assert!(lost_and_found.is_dir());
    }
}

#[test]
fn space_is_reclaimed_in_ranges_without_further_writes() {
    let folder = tempfile::tempdir().unwrap();
    let row_store = DiskRows::open(folder.path()).unwrap();
    let key = |number: u64| Bytes::from(format!("{number:08}"));
    // Use pseudo-random values, which do not compress.
    let value = |number: u64| {
        let words =
            (0..64_u64).flat_map(|at| (number * 64 + at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        Bytes::from_iter(words)
    };
    row_store.ingest(&mut (0..4_000).map(|number| (key(number), Some(value(number))))).unwrap();
    row_store.persist().unwrap();
    let full = row_store.size_bytes();
    assert!(full > 1_000_000, "{full}");
    row_store.ingest(&mut (0..4_000).map(|number| (key(number), None))).unwrap();
    row_store.persist().unwrap();
    wait_until(|| match row_store.size_bytes() {
        left if left > full / 10 => Err(format!("{left} of {full} bytes")),
        _ => Ok(()),
    });
    assert!(row_store.snapshot().scan(Bound::Unbounded, Bound::Unbounded).next().is_none());
}
