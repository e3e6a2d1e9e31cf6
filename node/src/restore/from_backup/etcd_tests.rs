//! Tests for restoring an etcd snapshot: the resulting state, the limits, and resuming after an interruption.

use super::*;
use crate::config::Settings;
use crate::restore::restore;
use balsa_etcd_snapshot::testing::{Builder, etcd_3_4, etcd_3_6};
use balsa_store::command::{Command, Compact, Delete, Operation, Put, Value, encode, lease_of_id, stamp};
use balsa_store::{DiskRows, View};
use bytes::Bytes;
use std::path::PathBuf;

const REQUIRED: RestoreOptions = RestoreOptions {
    skip_hash_check: false,
    tokens: Tokens::Kept,
    authentication: Some(Authentication::Required),
    rewind_to: None,
};

/// A snapshot file, and the settings of a node whose data directory and its parent do not exist yet.
struct Setup {
    home: tempfile::TempDir,
    file: PathBuf,
    config: Config,
}

impl Setup {
    fn new(snapshot: &[u8]) -> Setup {
        let home = tempfile::tempdir().unwrap();
        let (file, data) = (home.path().join("etcd.db"), Some(home.path().join("parent/data")));
        std::fs::write(&file, snapshot).unwrap();
        Setup { home, file, config: Config::from_settings(Settings { data, ..Settings::default() }) }
    }

    fn restore(&self, options: RestoreOptions) -> Result<Restoration, RepairError> {
        restore(&self.config, &self.file, options, true)
    }

    /// Asserts that the restore fails without leaving anything behind, and returns the error.
    fn rejection(&self) -> String {
        let error = self.restore(RestoreOptions::default()).unwrap_err().to_string();
        assert_eq!(names(self.home.path()), ["etcd.db"], "{error}");
        error
    }

    fn store(&self) -> Store {
        let rows = DiskRows::open(&self.config.data.join("state")).unwrap();
        Store::open(Arc::new(rows), self.config.store()).unwrap()
    }
}

fn names(directory: &Path) -> Vec<String> {
    std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

fn value(value: &[u8], create_revision: u64, revision: u64, version: u64, lease: i64) -> Value {
    let (value, content_type) = (Bytes::copy_from_slice(value), Some(String::new()));
    Value { value, content_type, revision, create_revision, version, lease: lease_of_id(lease) }
}

fn apply(store: &mut Store, operation: Operation) {
    store.apply(store.applied_index() + 1, &stamp(encode(&Command::of(operation)), 1)).unwrap();
    store.publish();
}

/// Asserts that a store has the contents that `fixtures/generate` writes.
fn check_fixture(store: &Store) {
    let view = store.reader().view();
    let get = |key: &str| view.get(key.as_bytes()).unwrap();
    assert_eq!(get("app/config"), Some(value(b"three", 2, 4, 3, 0)));
    assert_eq!(get("app/lock"), Some(value(b"holder", 5, 5, 1, 7)));
    assert_eq!(get("large"), Some(value(&[b'x'; 5_000], 6, 6, 1, 0)));
    for number in 100..200 {
        assert_eq!(get(&format!("many/{number}")), (number != 150).then(|| value(b"v", 7, 7, 1, 0)));
    }
    assert_eq!(get("gone"), None);
    let stats = store.stats();
    assert_eq!((stats.live_keys, stats.leases, stats.leased_keys), (102, 2, 1));
    for (id, ttl_ms, keys) in [(7, 600_000, vec!["app/lock"]), (0x694d_7a1b_2c3d_4e5f, 3_600_000, vec![])] {
        let lease = view.lease(lease_of_id(id)).unwrap();
        assert_eq!((lease.ttl_ms, lease.deadline_ms), (ttl_ms, store.time_ms() + ttl_ms));
        assert_eq!(view.keys_of_lease(lease_of_id(id), 10), keys);
    }
    assert!(view.revision() > 10 && view.compacted_revision() == view.revision());
}

#[test]
fn keys_and_leases_of_etcd_are_kept() {
    let setup = Setup::new(&etcd_3_4());
    let report = restore(&setup.config, &setup.file, RestoreOptions::default(), false).unwrap().to_string();
    for part in ["of etcd 3.4", "revision 10, 102 keys, 2 leases", "members (1)", "is disabled", "Add --yes"]
    {
        assert!(report.contains(part), "{report}");
    }
    assert_eq!(names(setup.home.path()), ["etcd.db"], "a dry run leaves nothing behind");
    setup.restore(RestoreOptions::default()).unwrap();
    let store = setup.store();
    check_fixture(&store);
    assert!(store.reader().view().access().anonymous().is_admin());
    assert!(!cluster_key::is_closed(&setup.config.data));
    assert!(setup.restore(RestoreOptions::default()).unwrap_err().to_string().contains("is not blank"));
}

#[test]
fn a_snapshot_with_authentication_needs_a_choice() {
    for (choice, is_open) in [(Authentication::Required, false), (Authentication::Disabled, true)] {
        let setup = Setup::new(&etcd_3_6());
        assert!(setup.rejection().contains("has authentication enabled"));
        setup.restore(RestoreOptions { authentication: Some(choice), ..REQUIRED }).unwrap();
        let store = setup.store();
        check_fixture(&store);
        assert_eq!(store.reader().view().access().anonymous().is_admin(), is_open);
        assert_eq!(cluster_key::is_closed(&setup.config.data), !is_open);
    }
}

#[test]
fn later_changes_see_the_imported_versions_until_they_are_compacted() {
    let setup = Setup::new(&etcd_3_4());
    setup.restore(RestoreOptions::default()).unwrap();
    let mut store = setup.store();
    let start = store.position().revision;
    let keys = ["app/config", "large", "many/120"];
    let imported = keys.map(|key| store.reader().view().get(key.as_bytes()).unwrap());
    let put =
        |key: &'static str| Operation::Put(Put { key: key.into(), value: "1".into(), ..Put::default() });
    apply(&mut store, put(keys[0]));
    apply(&mut store, put(keys[1]));
    apply(&mut store, Operation::Delete(Delete { key: keys[2].into(), ..Delete::default() }));
    let check = |view: View| {
        let changes = view.changes(start, balsa_store::ALL_KEYS, 10, 1 << 20).unwrap().items;
        assert_eq!(changes.len(), 3);
        for ((key, imported), change) in keys.iter().zip(&imported).zip(changes) {
            assert_eq!(view.value_before(key.as_bytes(), change.revision, change.before).unwrap(), *imported);
            assert_eq!(view.get_at(key.as_bytes(), start).unwrap(), *imported);
        }
        let updated = view.get(b"app/config").unwrap().unwrap();
        assert_eq!((updated.create_revision, updated.version), (2, 4));
    };
    check(store.reader().view());
    store.flush().unwrap();
    check(store.reader().view());

    // Compaction removes the three imported history rows, and the tombstone's key row and history row.
    let rows = |store: &Store| {
        store.row_store().snapshot().scan(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded).count()
    };
    let before = rows(&store);
    apply(&mut store, Operation::Compact(Compact { revision: start + 3, ..Compact::default() }));
    store.flush().unwrap();
    assert_eq!((rows(&store), store.stats().live_keys), (before - 5, 101));
}

#[test]
fn changes_in_different_sort_batches_are_merged() {
    // The padding makes the changes fill more than one batch of the sort.
    const KEYS: u64 = 12_000;
    let key = |number: u64| format!("{:05}{}", number * 7_919 % KEYS, "k".repeat(3_000)).into_bytes();
    let mut builder = Builder::default();
    for number in 0..KEYS {
        builder.put(2, &key(number), b"old", 0);
    }
    builder.delete(3, &key(0)).put(4, &key(1), b"new", 0).delete(5, &key(2)).put(6, &key(2), b"again", 0);
    let setup = Setup::new(&builder.build());
    assert_eq!(setup.restore(RestoreOptions::default()).unwrap().backup.keys, KEYS - 1);
    let view = setup.store().reader().view();
    let found = [0, 1, 2, 3].map(|number| view.get(&key(number)).unwrap().map(|found| found.value));
    assert_eq!(found, [None, Some("new".into()), Some("again".into()), Some("old".into())]);
}

#[test]
fn only_existing_keys_are_checked_against_the_limits() {
    let (long, large) = (vec![b'k'; 100_000], vec![0; (1536 << 10) + 1]);
    let mut builder = Builder::default();
    builder.put(2, &long, b"", 0).put(3, b"big\xFF", &large, 0);
    let error = Setup::new(&builder.build()).rejection();
    assert!(error.contains("kkk…` has 100000 bytes") && error.contains("--key-bytes-max"), "{error}");

    let mut setup = Setup::new(&builder.delete(4, &long).build());
    let error = setup.rejection();
    assert!(error.contains(r"`big\xff` has 1572865 bytes") && error.contains("--value-bytes-max"), "{error}");
    setup.config.value_bytes_max = large.len();
    assert_eq!(setup.restore(RestoreOptions::default()).unwrap().backup.keys, 1);

    Setup::new(&builder.put(5, b"big\xFF", &large[1..], 0).build())
        .restore(RestoreOptions::default())
        .unwrap();
}

#[test]
fn unusual_leases_have_a_defined_result() {
    let mut builder = Builder::default();
    builder.lease(-5, i64::MAX).lease(1, 0).put(2, b"negative", b"", -5).put(3, b"orphan", b"", 99);
    let setup = Setup::new(&builder.build());
    let report = setup.restore(RestoreOptions::default()).unwrap().to_string();
    assert!(report.contains("keys whose lease is missing (1)"), "{report}");
    let view = setup.store().reader().view();
    assert_eq!([-5, 1].map(|id| view.lease(lease_of_id(id)).unwrap().ttl_ms), [9_000_000_000_000, 2_000]);
    assert_eq!(view.keys_of_lease(lease_of_id(-5), 10), ["negative"]);
    assert_eq!(view.get(b"orphan").unwrap(), Some(value(b"", 3, 3, 1, 0)));

    let error = Setup::new(&builder.lease(i64::MIN + 7, 60).build()).rejection();
    assert!(error.contains("lease ID -9223372036854775801"), "{error}");
}

#[test]
fn an_empty_etcd_is_restored() {
    let setup = Setup::new(&Builder::default().build());
    assert_eq!(setup.restore(RestoreOptions::default()).unwrap().backup.keys, 0);
    assert!(setup.store().position().revision > 1);
}

#[test]
fn an_invalid_snapshot_writes_nothing() {
    let good = etcd_3_4();
    let mut changed = good.clone();
    changed[good.len() / 2] ^= 1;
    let too_high = Builder::default().put(1 << 53, b"key", b"", 0).build();
    for (file, cause) in [
        (&changed[..], "SHA-256 does not match"),
        (&good[..good.len() / 2], "is cut off"),
        (&good[..good.len() - 32], "member/snap/db"),
        (&too_high[..], "revision is too high"),
    ] {
        let error = Setup::new(file).rejection();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn resumes_after_any_step_with_the_same_snapshot_and_choice() {
    for steps in 0..5 {
        let setup = Setup::new(&etcd_3_6());
        let config = &setup.config;
        let backup = restore(config, &setup.file, REQUIRED, false).unwrap().backup;
        let folder = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
        let source = Source::open(config, &setup.file, REQUIRED.authentication).unwrap();
        let work =
            RestoreJob { repair: RepairDir { config, dir: folder, file: RESTORE }, source, past: None };
        work.begin(
            &backup,
            Ancestry::default(),
            RevisionJump::of(backup.index, backup.revision, now_ms()).unwrap(),
            Tokens::Kept,
        )
        .unwrap();
        let begun = work.repair.begun::<RestoreRecord>().unwrap().unwrap();
        for _ in 0..steps {
            work.take_step(&begun).unwrap();
        }
        // A killed process does not delete its scratch directory.
        std::mem::forget(work);

        let disabled = RestoreOptions { authentication: Some(Authentication::Disabled), ..REQUIRED };
        assert!(setup.restore(disabled).unwrap_err().to_string().contains("a different --auth"));
        let other = Setup::new(&etcd_3_4());
        assert!(
            restore(config, &other.file, REQUIRED, true).unwrap_err().to_string().contains("another backup")
        );
        assert_eq!(setup.restore(REQUIRED).unwrap().new, Some(begun.successor.names()));
        check_fixture(&setup.store());
        assert!(!names(&config.data).iter().any(|name| name.starts_with("sorting")));
    }
}

#[test]
fn a_members_database_needs_the_flag_and_is_not_changed() {
    let mut database = etcd_3_4();
    database.truncate(database.len() - 32);
    database.extend([0; 8192]);
    let setup = Setup::new(&database);
    assert!(setup.rejection().contains("--skip-hash-check"));
    let report = setup
        .restore(RestoreOptions { skip_hash_check: true, ..RestoreOptions::default() })
        .unwrap()
        .to_string();
    assert!(report.contains("has no checksum") && !report.contains("undamaged"), "{report}");
    check_fixture(&setup.store());
    assert!(std::fs::read(&setup.file).unwrap() == database);
}
