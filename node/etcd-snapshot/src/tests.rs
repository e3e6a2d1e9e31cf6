//! Tests of the reader, with snapshots from etcd and with damaged ones.

use crate::testing::{Builder, PAGE_BYTES, encode_revision, etcd_3_4, etcd_3_6, seal};
use crate::{Authentication, Change, Error, Snapshot, Summary, is_snapshot};

fn summary(file: &[u8]) -> Result<Summary, Error> {
    Snapshot::open(file.to_vec())?.summary()
}

/// Returns a snapshot whose bucket `key` has the leaves 2 and 3 and the branch page 4.
fn two_leaves() -> Vec<u8> {
    let mut builder = Builder::default();
    for revision in 2..10 {
        builder.put(revision, b"key", b"value", 0);
    }
    builder.build()
}

#[test]
fn reads_the_snapshots_of_etcd() {
    for (file, version, has_authentication, users) in
        [(etcd_3_4(), "3.4", false, 0), (etcd_3_6(), "3.6", true, 1)]
    {
        assert!(is_snapshot(&file));
        let snapshot = Snapshot::open(file).unwrap();
        let summary = snapshot.summary().unwrap();
        assert_eq!((&summary.version[..], summary.revision, summary.leases), (version, 10, 2));
        assert_eq!(
            (summary.has_authentication, summary.users, summary.members),
            (has_authentication, users, 1)
        );
        assert_eq!(summary.authentication(None).is_err(), has_authentication);
        assert_eq!(summary.authentication(Some(Authentication::Required)).unwrap(), Authentication::Required);
        let mut puts = 0;
        let read_again = |change| {
            if let Change::Put { item, location } = change {
                assert_eq!(snapshot.key_value(location)?, item);
                puts += 1;
            }
            Ok::<_, Error>(())
        };
        snapshot.changes(read_again).unwrap();
        assert_eq!(puts, 105, "etcd {version}");
    }
}

#[test]
fn the_revision_includes_compactions_and_bumps() {
    let revision = |builder: &Builder| summary(&builder.build()).unwrap().revision;
    let mut builder = Builder::default();
    assert_eq!(revision(&builder), 1);
    assert_eq!(revision(builder.put(5, b"a", b"", 0)), 5);
    assert_eq!(revision(builder.record("meta", b"finishedCompactRev", &encode_revision(6, 0))), 6);
    assert_eq!(revision(builder.record("meta", b"scheduledCompactRev", &encode_revision(7, 0))), 7);
    assert_eq!(revision(builder.record("key", &encode_revision(1_000, 0), b"")), 1_000);
}

#[test]
fn every_truncation_and_changed_byte_is_detected() {
    let good = two_leaves();
    for at in 0..good.len() {
        match summary(&good[..at]).unwrap_err() {
            Error::NoChecksum => assert_eq!(at, good.len() - 32),
            error => {
                assert!(matches!(error, Error::Truncated { at: end } if end == at as u64), "{at}: {error}")
            }
        }
        let mut changed = good.clone();
        changed[at] ^= 1 << (at % 8);
        let error = summary(&changed).unwrap_err().to_string();
        assert!(error.contains("is damaged"), "{at}: {error}");
    }
    assert!(summary(&[&good[..], b"x"].concat()).unwrap_err().to_string().contains("more data follows"));
}

#[test]
fn the_database_file_of_a_member_is_recognized() {
    let mut preallocated = etcd_3_6();
    preallocated.truncate(preallocated.len() - 32);
    preallocated.resize(1 << 20, 0);
    assert!(matches!(summary(&preallocated), Err(Error::NoChecksum)));
}

#[test]
fn malformed_trees_with_a_valid_checksum_are_rejected() {
    let (leaf, branch) = (2 * PAGE_BYTES, 4 * PAGE_BYTES);
    let table: [(usize, &[u8], &str); 9] = [
        (branch + 24, &[4], "a cycle at page 4"),
        (branch + 40, &[2], "out of order"),
        (branch + 24, &[0xFF; 8], "but has only"),
        (leaf, &[9], "has the number 9"),
        (leaf + 8, &[0x10], "is malformed"),
        (leaf + 10, &[0xFF; 2], "is malformed"),
        (leaf + 12, &[0xFF; 4], "claims to have"),
        (leaf + 28, &[0xFF; 4], "is malformed"),
        (24, &[0; 4], "pages of 0 bytes"),
    ];
    for (at, bytes, cause) in table {
        let mut file = two_leaves();
        file[at..at + bytes.len()].copy_from_slice(bytes);
        seal(&mut file);
        let error = summary(&file).unwrap_err().to_string();
        assert!(error.contains(cause), "byte {at}: {error}");
    }
}
