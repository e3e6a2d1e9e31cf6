//! Tests of the row store's internals. The integration tests `row_stores` and `life` test its contract.

mod compaction;
mod released;
mod repair;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

type Rows = BTreeMap<Bytes, Bytes>;

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out waiting until {what}");
        std::thread::sleep(COMPACTION_POLL);
    }
}

fn all_rows(row_store: &DiskRows) -> Rows {
    row_store.snapshot().scan(Bound::Unbounded, Bound::Unbounded).map(Result::unwrap).collect()
}

fn one_row(value: u8) -> std::iter::Once<Change> {
    std::iter::once((Bytes::from("key"), Some(Bytes::from(vec![value]))))
}

/// Returns the total size of the files below a directory.
fn disk_usage(directory: &Path) -> u64 {
    let size = |path: &Path| match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => disk_usage(path),
        Ok(metadata) => metadata.len(),
        Err(_) => 0, // The file was deleted after the directory was listed.
    };
    fs::read_dir(directory).unwrap().map(|entry| size(&entry.unwrap().path())).sum()
}

#[test]
fn missing_rows_are_not_mistaken_for_an_empty_store() {
    let directory = tempfile::tempdir().unwrap();
    let keyspace = DiskRows::open(directory.path()).unwrap().tree.current().files().keyspace().to_owned();
    fs::remove_dir_all(keyspace).unwrap();
    let error = DiskRows::open(directory.path()).err().expect("the rows are gone");
    assert!(error.message.contains("missing"), "{error}");
}

#[test]
fn a_keyspace_without_its_manifest_pointer_is_kept_for_the_operator() {
    let directory = tempfile::tempdir().unwrap();
    let row_store = DiskRows::open(directory.path()).unwrap();
    row_store.ingest(&mut one_row(1)).unwrap();
    let keyspace = row_store.tree.current().files().keyspace().to_owned();
    drop(row_store);
    fs::remove_file(keyspace.join(pointer::POINTER_FILE)).unwrap();
    let before = disk_usage(directory.path());
    assert!(DiskRows::open(directory.path()).is_err());
    assert_eq!(disk_usage(directory.path()), before);
}

/// The store keeps some keys in memory for a long time, so they must not pin their table block, which may be
/// megabytes large.
#[test]
fn a_small_row_does_not_keep_its_block_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let row_store = DiskRows::open(directory.path()).unwrap();
    let rows =
        [("ka", 1), ("kb", 1 << 20)].map(|(key, bytes)| (Bytes::from(key), Some(vec![7; bytes].into())));
    row_store.ingest(&mut rows.into_iter()).unwrap();
    let snapshot = row_store.snapshot();
    let all = Bound::Unbounded;
    for rows in [snapshot.scan(all, all), snapshot.scan_back(all, all)] {
        let mut rows: Vec<_> = rows.map(Result::unwrap).collect();
        rows.sort();
        let [(a, small), (b, _large)] = &rows[..] else { panic!("{} rows", rows.len()) };
        assert!(a.is_unique() && b.is_unique() && small.is_unique());
    }
    assert!(snapshot.get(b"ka").unwrap().unwrap().is_unique());
}

#[test]
fn compaction_survives_a_full_disk_and_reports_any_other_failure() {
    for kind in [FailureKind::NoSpace, FailureKind::Other] {
        let no_room = kind == FailureKind::NoSpace;
        let directory = tempfile::tempdir().unwrap();
        let attempts = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&attempts);
        let free_bytes = Arc::new(move || {
            counted.fetch_add(1, Ordering::SeqCst);
            Err(RowStoreError { call: "compact", message: "injected".into(), kind })
        });
        let row_store = DiskRows::open_on(directory.path(), TABLE_BYTES, free_bytes).unwrap();
        wait_until("it retries or fails", || {
            attempts.load(Ordering::SeqCst) >= 2 || row_store.persist().is_err()
        });
        assert_eq!(row_store.persist().is_ok(), no_room);
    }
}

#[test]
fn flushes_that_cannot_be_compacted_are_rejected_until_there_is_space() {
    let directory = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(0));
    let open = || {
        let free = Arc::clone(&free);
        let free_bytes = Arc::new(move || Ok(free.load(Ordering::SeqCst)));
        let mut row_store = DiskRows::open_on(directory.path(), TABLE_BYTES, free_bytes).unwrap();
        row_store.slowdown_max = Duration::ZERO;
        row_store
    };
    let row_store = open();
    for value in 0..LEVEL_0_RUNS_MAX as u8 {
        row_store.ingest(&mut one_row(value)).unwrap();
    }
    assert!(row_store.ingest(&mut one_row(255)).unwrap_err().is_disk_full());
    assert!(row_store.is_full() && row_store.free_bytes().unwrap() == 0);

    drop(row_store);
    let row_store = open();
    assert_eq!(all_rows(&row_store)[&b"key"[..]][0], LEVEL_0_RUNS_MAX as u8 - 1);
    wait_until("it reports a full disk", || row_store.is_full());
    free.store(1 << 30, Ordering::SeqCst);
    wait_until("it has space again", || !row_store.is_full());
    row_store.ingest(&mut one_row(255)).unwrap();
    assert_eq!(all_rows(&row_store)[&b"key"[..]][0], 255);
}

#[test]
fn a_full_disk_is_distinguished_from_a_failing_one() {
    let cases = [
        (ErrorKind::StorageFull, true),
        (ErrorKind::QuotaExceeded, true),
        (ErrorKind::PermissionDenied, false),
        (ErrorKind::Other, false),
    ];
    for (kind, no_room) in cases {
        assert_eq!(failed("ingest")(io::Error::from(kind)).is_disk_full(), no_room, "{kind}");
        assert_eq!(failed("ingest")(lsm_tree::Error::Io(kind.into())).is_disk_full(), no_room, "{kind}");
    }
    assert!(!failed("open")(fjall::Error::Poisoned).is_disk_full());
}
