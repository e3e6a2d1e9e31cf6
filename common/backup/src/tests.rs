//! Tests of writing and reading backups in a directory, and the fixtures of the unit tests.

mod archives;
mod clusters;
mod model;

use crate::catalog::Entry;
use crate::*;
use balsa_wire::backup::{Extensions, Header, Writer};
use std::fs;
use std::path::Path;

pub(crate) const OWN: u64 = 2;
pub(crate) const UNRELATED: u64 = 3;
pub(crate) const OTHER_NODE: u64 = 8;
const VALUE: &[u8] = b"a value that must stay secret";

pub(crate) fn schedule() -> Schedule {
    Schedule { interval_ms: 100, is_encrypted: false, cluster: OWN, node: 7 }
}

/// Returns the name of a backup whose revision equals its time.
pub(crate) fn backup(cluster: u64, time_ms: u64) -> BackupName {
    BackupName { time_ms, cluster, revision: time_ms, is_encrypted: false }
}

/// Returns the catalog of `backups`, with a claim by another node for each of `claimed`.
pub(crate) fn catalog(backups: &[BackupName], claimed: &[BackupName]) -> Catalog {
    let claims = claimed.iter().map(|name| claim(name.cluster, name.time_ms).to_string());
    let names = backups.iter().map(BackupName::to_string).chain(claims);
    Catalog::from_listing(&names.map(|name| Entry { name, bytes: 1 }).collect::<Vec<_>>())
}

fn claim(cluster: u64, time_ms: u64) -> ClaimName {
    ClaimName { time_ms, cluster, node: OTHER_NODE }
}

fn contents(revision: u64) -> Vec<u8> {
    contents_of(revision, 1, &Ancestry::default(), VALUE.repeat(5_000))
}

fn contents_of(revision: u64, keys: u64, ancestry: &Ancestry, chunk: Vec<u8>) -> Vec<u8> {
    let text = String::new;
    let header = Header {
        cluster: text(),
        node: text(),
        version: text(),
        revision,
        index: 1,
        time_ms: 0,
        feature_level: 1,
        digest: text(),
        keys,
    };
    let mut extensions = Extensions::default();
    ancestry.clone().add_to_header(&mut extensions);
    let (mut writer, mut bytes) = Writer::begin_with(&header, extensions);
    bytes.extend(writer.chunk(&chunk));
    bytes.extend(chunk);
    bytes.extend(writer.end());
    bytes
}

fn write(destination: &Destination, cluster: u64, time_ms: u64, keys: Option<&Keys>) -> BackupName {
    destination
        .write(
            &NewBackup { keys, ..new_backup(cluster, time_ms) },
            [Ok(contents(time_ms))].into_iter(),
            verify,
        )
        .unwrap()
}

/// Describes a backup whose revision equals its time.
fn new_backup(cluster: u64, time_ms: u64) -> NewBackup<'static> {
    static CAPACITY: Capacity =
        Capacity { expected_bytes: 0, data: std::path::PathBuf::new(), reserved_bytes: 0 };
    NewBackup { claim: claim(cluster, time_ms), revision: time_ms, keys: None, capacity: &CAPACITY }
}

fn verify(download: &mut Download) -> Result<(), Error> {
    download.verify().map(drop)
}

fn open(path: &Path) -> Destination {
    Destination::create(&Location::Local(path.into())).unwrap()
}

fn keys(files: &[&str]) -> Keys {
    Keys::parse(files.concat().as_bytes()).unwrap()
}

/// Returns the revision of the backup that a restore would use, and the number of backups that it would skip.
fn restore(path: &Path, options: ReadOptions<'_>) -> Result<(u64, usize), Error> {
    let mut skipped = 0;
    let source = Source::open(&Location::Local(path.into()))?;
    let found = source.read_newest_good(options, |_| skipped += 1, Download::verify)?;
    Ok((found.backup.revision, skipped))
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_backup_is_visible_when_complete_and_counts_when_confirmed() {
    let home = tempfile::tempdir().unwrap();
    let destination = open(home.path());

    let bytes = contents(1);
    let parts = bytes.chunks(50_000).map(|part| {
        assert_eq!(destination.catalog().unwrap().backups, []);
        Ok(part)
    });
    let written = destination.write(&new_backup(OWN, 1), parts, |_| {
        assert!(!destination.catalog()?.backups[0].is_verified);
        Ok(())
    });
    assert_eq!(written, Ok(backup(OWN, 1)));
    assert!(destination.catalog().unwrap().backups[0].is_verified);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
}

#[test]
fn a_failed_or_abandoned_attempt_leaves_nothing() {
    let home = tempfile::tempdir().unwrap();
    let destination = open(home.path());
    let files = || fs::read_dir(home.path()).unwrap().count();
    let failure = Error::new(ErrorKind::Node, "stopped");
    let parts = [Ok(contents(1)), Err(failure.clone())].into_iter();
    assert_eq!((destination.write(&new_backup(OWN, 1), parts, verify), files()), (Err(failure), 0));
    let killed = std::iter::from_fn(|| -> Option<Result<Vec<u8>, Error>> { panic!("killed") });
    std::panic::catch_unwind(|| open(home.path()).write(&new_backup(OWN, 1), killed, verify)).unwrap_err();
    assert_eq!(files(), 2);
    destination.discard(&destination.catalog().unwrap(), &[claim(OWN, 1)]).unwrap();
    assert_eq!(files(), 0);
}

#[test]
fn an_upload_leaves_the_space_that_the_node_needs() {
    let home = tempfile::tempdir().unwrap();
    let destination = open(&home.path().join("backups"));
    let capacity = Capacity { expected_bytes: 0, data: home.path().into(), reserved_bytes: u64::MAX };
    let uploaded = destination.write(
        &NewBackup { capacity: &capacity, ..new_backup(OWN, 1) },
        [Ok(contents(1))].into_iter(),
        verify,
    );
    assert_eq!(uploaded.unwrap_err().kind(), ErrorKind::Full);
}

#[test]
fn the_first_key_encrypts_and_every_key_decrypts() {
    let home = tempfile::tempdir().unwrap();
    let (old, new) = (new_key(), new_key());
    let (destination, both) = (open(home.path()), keys(&[&new, &old]));
    let revision = |keys: &Keys, at_ms| {
        restore(
            home.path(),
            ReadOptions { keys: Some(keys), require_encryption: true, at_ms, ..ReadOptions::default() },
        )
    };
    write(&destination, OWN, 1, Some(&keys(&[&old])));
    let name = write(&destination, OWN, 2, Some(&both));
    let stored = fs::read(home.path().join(name.to_string())).unwrap();
    assert!(!stored.windows(VALUE.len()).any(|window| window == VALUE));
    assert_eq!((revision(&both, None), revision(&both, Some(1))), (Ok((2, 0)), Ok((1, 0))));
    let wrong = revision(&keys(&[&old]), None).unwrap_err();
    assert!(wrong.to_string().contains("another backup key"), "no fallback to the older backup: {wrong}");
    assert_eq!(restore(home.path(), ReadOptions::default()).unwrap_err().kind(), ErrorKind::Key);
    write(&destination, OWN, 3, None);
    assert!(revision(&both, None).unwrap_err().to_string().contains("is not encrypted"));
}

#[test]
fn damaged_backups_are_skipped() {
    let damages: [fn(&mut Vec<u8>); 5] = [
        |bytes| bytes[0] ^= 1,
        |bytes| bytes[100_000] ^= 1,
        |bytes| bytes.truncate(100_000),
        |bytes| bytes.truncate(bytes.len() - 1),
        Vec::clear,
    ];
    for keys in [None, Some(keys(&[&new_key()]))] {
        let home = tempfile::tempdir().unwrap();
        let (destination, keys) = (open(home.path()), keys.as_ref());
        let options = ReadOptions { keys, require_encryption: keys.is_some(), ..ReadOptions::default() };
        let good = home.path().join(write(&destination, OWN, 1, keys).to_string());
        for (time_ms, damage) in (2..).zip(damages) {
            let path = home.path().join(write(&destination, OWN, time_ms, keys).to_string());
            edit(&path, damage);
            assert_eq!(restore(&path, options).unwrap_err().kind(), ErrorKind::Damaged, "{time_ms}");
        }
        assert_eq!(restore(home.path(), options), Ok((1, damages.len())));
        edit(&good, damages[1]);
        assert_eq!(restore(home.path(), options).unwrap_err().kind(), ErrorKind::Damaged);
    }
}

#[test]
fn the_fallback_stays_within_one_cluster() {
    let home = tempfile::tempdir().unwrap();
    let destination = open(home.path());
    write(&destination, UNRELATED, 1, None);
    edit(&home.path().join(write(&destination, OWN, 2, None).to_string()), Vec::clear);
    assert_eq!(
        restore(home.path(), ReadOptions { cluster: Some(OWN), ..ReadOptions::default() })
            .unwrap_err()
            .kind(),
        ErrorKind::Damaged
    );
}

#[test]
fn a_source_is_empty_only_if_nothing_suggests_a_backup() {
    let home = tempfile::tempdir().unwrap();
    let kind = |path: &str| restore(&home.path().join(path), ReadOptions::default()).unwrap_err().kind();
    fs::write(home.path().join("README"), "text").unwrap();
    assert_eq!([kind(""), kind("new")], [ErrorKind::Empty; 2]);
    assert_eq!([kind("unmounted/new"), kind("nightly.backup")], [ErrorKind::NotFound; 2]);
    fs::write(home.path().join("nightly.backup"), contents(9)).unwrap();
    assert_eq!(kind(""), ErrorKind::Conflict);
    assert_eq!(restore(&home.path().join("nightly.backup"), ReadOptions::default()), Ok((9, 0)));
}
