//! Tests for restoring a backup: uninterrupted, resumed after each step, and with invalid backups.

use super::*;
use crate::config::Settings;
use crate::membership::Member;
use crate::restore::restore;
use balsa_engine::stages::boot;
use balsa_store::command::{AddToken, Command, Operation, Put, encode, stamp};
use balsa_store::{DiskRows, MemoryRows, REVISION_JUMP_MIN, Store, StoreConfig};
use balsa_wire::backup::Writer;
use bytes::Bytes;

const CHUNK_BYTES: usize = 200;
/// The cluster time of the backup's state.
const STAMP_MS: u64 = 5;

fn config(home: &Path) -> Config {
    Config::from_settings(Settings { data: Some(home.join("data")), slot: Some(2), ..Settings::default() })
}

/// Creates a flushed store with five keys.
fn store() -> Store {
    let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
    for (index, key) in (1..).zip(["a", "b", "c", "d", "e"]) {
        let put = Put { key: Bytes::from(key), value: Bytes::from("1"), ..Put::default() };
        let command = Command::of(Operation::Put(put));
        store.apply(index, &stamp(encode(&command), STAMP_MS)).unwrap();
    }
    store.flush().unwrap();
    store
}

fn header(store: &Store) -> Header {
    let (position, source) = (store.position(), store.begin_snapshot());
    Header {
        cluster: "7".into(),
        node: "a".into(),
        version: "1".into(),
        revision: position.revision,
        index: position.applied_index,
        time_ms: position.time_ms,
        feature_level: position.level(),
        digest: format!("{:032x}", position.digest),
        keys: source.live_keys(),
    }
}

fn backup(store: &Store, header: &Header) -> Vec<u8> {
    let mut source = store.begin_snapshot();
    let (mut writer, mut bytes) = Writer::begin(header);
    while let Some(chunk) = source.next_chunk(CHUNK_BYTES).unwrap() {
        bytes.extend_from_slice(&writer.chunk(&chunk));
        bytes.extend_from_slice(&chunk);
    }
    bytes.extend_from_slice(&writer.end());
    bytes
}

/// Creates a temporary directory that contains a valid backup file.
fn home() -> (tempfile::TempDir, std::path::PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let store = store();
    let file = home.path().join("backup");
    std::fs::write(&file, backup(&store, &header(&store))).unwrap();
    (home, file)
}

/// Asserts that the data directory boots as a single-node cluster with the backup's state.
fn check(home: &Path, done: &Restoration) {
    let config = config(home);
    let folder = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
    assert_eq!(unfinished_command(&folder).unwrap(), None);
    let own = identity::load(&folder).unwrap().unwrap();
    assert_eq!(done.new, Some((own.cluster.unwrap(), own.node)));
    assert!(own.begun && own.slot == Some(2) && own.cluster != Some(ClusterId(7)));
    let member = Member {
        cluster: own.cluster.unwrap(),
        node: own.node,
        slot: 2,
        peers: Vec::new(),
        to_begin: Vec::new(),
        clients: std::collections::BTreeMap::new(),
    };
    let engine = DiskRows::open(&config.data.join("state")).unwrap();
    let booted = boot::open(&folder, Arc::new(engine), &config.boot(&member, 1)).unwrap();
    assert_eq!(booted.raft.membership().voters, [own.node].into());
    let (store, original) = (booted.apply.store(), store());
    let (position, before) = (store.position(), original.position());
    assert!(position.revision >= before.revision + REVISION_JUMP_MIN);
    assert_eq!(position.compacted, position.revision);
    assert!(position.applied_index >= before.applied_index + REVISION_JUMP_MIN);
    assert_eq!((position.digest, position.time_ms), (before.digest, before.time_ms));
    assert_eq!(booted.clock.logged_ms(), STAMP_MS, "cluster time goes on");
    for key in ["a", "b", "c", "d", "e"] {
        let [restored, first] =
            [store, &original].map(|store| store.reader().view().get(key.as_bytes()).unwrap());
        assert!(restored.is_some() && restored == first, "{key}");
    }
}

#[test]
fn a_dry_run_only_reports_and_a_confirmed_run_creates_the_cluster() {
    let (home, file) = home();
    let config = config(home.path());
    let told = restore(&config, &file, RestoreOptions::default(), false).unwrap();
    assert_eq!((told.new, told.backup.keys), (None, 5));
    assert!(told.to_string().contains("Add --yes"), "{told}");
    assert!(!config.data.exists(), "nothing was done");
    let done = restore(&config, &file, RestoreOptions::default(), true).unwrap();
    check(home.path(), &done);
    let again = restore(&config, &file, RestoreOptions::default(), true).unwrap_err().to_string();
    assert!(again.contains("is not blank"), "{again}");
}

#[test]
fn resumes_after_any_step_with_the_same_identity() {
    let steps = [
        RestoreStep::Install,
        RestoreStep::RevisionJump,
        RestoreStep::MakeLog,
        RestoreStep::Name,
        RestoreStep::End,
    ];
    for cut in 0..steps.len() {
        let (home, file) = home();
        let config = config(home.path());
        let folder = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
        std::fs::create_dir(&config.data).unwrap();
        let work = RestoreJob {
            repair: RepairDir { config: &config, dir: folder, file: RESTORE },
            source: Source::Backup(&file, None),
            past: None,
        };
        let backup = restore(&config, &file, RestoreOptions::default(), false).unwrap().backup;
        work.begin(
            &backup,
            Ancestry::default(),
            RevisionJump::of(backup.index, backup.revision, now_ms()).unwrap(),
            Tokens::Kept,
        )
        .unwrap();
        for step in &steps[..cut] {
            let begun = work.repair.begun::<RestoreRecord>().unwrap().unwrap();
            assert_eq!(work.take_step(&begun).unwrap(), *step);
        }
        let begun = work.repair.begun::<RestoreRecord>().unwrap().unwrap();
        assert_eq!(unfinished_command(&work.repair.dir).unwrap(), Some("restore"), "after {cut} steps");
        assert!(
            restore(&config, &file, RestoreOptions::default(), false)
                .unwrap_err()
                .to_string()
                .contains("has not finished")
        );
        let done = restore(&config, &file, RestoreOptions::default(), true).unwrap();
        assert_eq!(done.new, Some(begun.successor.names()), "after {cut} steps");
        check(home.path(), &done);
    }
}

#[test]
fn an_interrupted_restore_rejects_a_different_backup() {
    let (home, file) = home();
    let config = config(home.path());
    let folder = DiskDir { disk: Arc::new(RealDisk), path: config.data.clone() };
    std::fs::create_dir(&config.data).unwrap();
    let work = RestoreJob {
        repair: RepairDir { config: &config, dir: folder, file: RESTORE },
        source: Source::Backup(&file, None),
        past: None,
    };
    let backup = restore(&config, &file, RestoreOptions::default(), false).unwrap().backup;
    let other = Header { node: "b".into(), ..backup.clone() };
    work.begin(
        &other,
        Ancestry::default(),
        RevisionJump::of(backup.index, backup.revision, now_ms()).unwrap(),
        Tokens::Kept,
    )
    .unwrap();
    let error = restore(&config, &file, RestoreOptions::default(), true).unwrap_err().to_string();
    assert!(error.contains("another backup"), "{error}");
}

#[test]
fn a_corrupt_or_truncated_backup_changes_nothing() {
    let (home, file) = home();
    let config = config(home.path());
    let good = std::fs::read(&file).unwrap();
    let rejected = |bytes: &[u8], what: &str| {
        std::fs::write(&file, bytes).unwrap();
        assert!(restore(&config, &file, RestoreOptions::default(), true).is_err(), "{what}");
        assert!(!config.data.exists(), "{what}");
    };
    for at in 0..good.len() {
        let mut bytes = good.clone();
        bytes[at] ^= 1 << (at % 8);
        rejected(&bytes, &format!("a bit of byte {at} is flipped"));
    }
    for end in 0..good.len() {
        rejected(&good[..end], &format!("cut to {end} bytes"));
    }
    rejected(&[&good[..], b"x"].concat(), "a byte too many");
    rejected(b"{\"some\":\"other file\"}", "no backup");
    std::fs::write(&file, &good).unwrap();
    restore(&config, &file, RestoreOptions::default(), true).unwrap();
}

#[test]
fn a_backup_that_is_too_new_or_inconsistent_is_rejected() {
    let (home, file) = home();
    let (store, config) = (store(), config(home.path()));
    let header = header(&store);
    for (header, word) in [
        (Header { feature_level: 99, ..header.clone() }, "upgrade this node"),
        (Header { revision: header.revision + 1, ..header.clone() }, "does not match"),
        (Header { keys: 4, ..header.clone() }, "does not match"),
    ] {
        std::fs::write(&file, backup(&store, &header)).unwrap();
        let error = restore(&config, &file, RestoreOptions::default(), true).unwrap_err().to_string();
        assert!(error.contains(word), "{error}");
    }
    // This backup has valid framing, but lacks the last chunk of the store's data.
    let (mut writer, mut bytes) = Writer::begin(&header);
    let chunk = store.begin_snapshot().next_chunk(CHUNK_BYTES).unwrap().unwrap();
    bytes.extend_from_slice(&writer.chunk(&chunk));
    bytes.extend_from_slice(&chunk);
    bytes.extend_from_slice(&writer.end());
    std::fs::write(&file, bytes).unwrap();
    let error = restore(&config, &file, RestoreOptions::default(), true).unwrap_err().to_string();
    assert!(error.contains("is incomplete"), "{error}");
    let missing = restore(&config, &home.path().join("nothing"), RestoreOptions::default(), true)
        .unwrap_err()
        .to_string();
    assert!(missing.contains("cannot be read"), "{missing}");
    assert!(!config.data.exists());
}

#[test]
fn tokens_are_restored_unless_dropped() {
    let mut store = store();
    for (index, (id, name)) in (6..).zip([("1", "web"), ("2", "ci")]) {
        let token = AddToken { id: id.into(), name: name.into(), digest: Bytes::from("d"), ttl_ms: 0 };
        store.apply(index, &stamp(encode(&Command::of(Operation::AddToken(token))), STAMP_MS)).unwrap();
    }
    store.flush().unwrap();
    for (tokens, owners, left) in [(Tokens::Kept, vec!["web", "ci"], 2), (Tokens::Dropped, vec![], 0)] {
        let home = tempfile::tempdir().unwrap();
        let (file, config) = (home.path().join("backup"), config(home.path()));
        std::fs::write(&file, backup(&store, &header(&store))).unwrap();
        let options = RestoreOptions { tokens, ..RestoreOptions::default() };
        let told = restore(&config, &file, options, false).unwrap();
        assert_eq!(told.token_owners, owners);
        assert_eq!(told.to_string().contains("--without-tokens"), tokens == Tokens::Kept, "{told}");
        assert!(restore(&config, &file, options, true).unwrap().new.is_some());
        let restored = DiskRows::open(&config.data.join("state")).unwrap();
        let restored = Store::open(Arc::new(restored), config.store()).unwrap();
        assert_eq!(restored.reader().view().access().tokens().len(), left);
    }
}

#[test]
fn a_long_list_of_token_owners_is_truncated() {
    let names: Vec<String> = (0..10_000).map(|number| format!("web-{number}")).collect();
    assert_eq!(truncate_names(&names[..16]), names[..16]);
    assert_eq!(truncate_names(&names)[15..], ["web-15", "9984 others"]);
}
