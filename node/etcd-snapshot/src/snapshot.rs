//! etcd's buckets and records, which are the same from etcd 3.4 to 3.7.
//!
//! | bucket | key | value |
//! | --- | --- | --- |
//! | `key` | revision (8) `_` position in the transaction (8), then `t` for a tombstone | [`KeyValue`] |
//! | `lease` | lease ID (8) | [`Lease`] |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev` | a revision, encoded as in the bucket `key` |
//! | `auth` | `authEnabled` | the byte 0 or 1 |
//! | `authUsers`, `authRoles` | the name | [`User`], [`Role`] |
//! | `cluster` | `clusterVersion` | a version, such as `3.6.0` |
//!
//! Numbers in keys are big-endian, so the bucket `key` is ordered by revision, and not by key.

use crate::auth::{Role, User};
use crate::bolt::{Cursor, Database, ReadAt, Record};
use crate::checksum::{Checksum, verify};
use crate::error::Error;
use crate::summary::Summary;
use bytes::{Buf, Bytes};
use prost::Message;
use std::ops::Range;

/// The length of an encoded revision, without the mark of a tombstone.
const REVISION_BYTES: usize = 17;

/// A version of a key: etcd's `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision at which the key was created.
    #[prost(uint64, tag = "2")]
    pub create_revision: u64,
    /// The revision of this version.
    #[prost(uint64, tag = "3")]
    pub mod_revision: u64,
    /// The number of changes since the key's creation, from 1.
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// The value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// The ID of the key's lease, or 0 for none.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

/// A lease: etcd's `leasepb.Lease`, without the remaining TTL of its last checkpoint.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Lease {
    /// The lease's ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted time to live, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl_seconds: i64,
}

/// A change in etcd's history. Its keys and values keep a whole page of the file in memory.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// A key was set.
    Put {
        /// The new version of the key.
        item: KeyValue,
        /// The bytes of the file from which [`Snapshot::key_value`] reads the version again.
        location: Range<u64>,
    },
    /// A key was deleted.
    Delete {
        /// The key.
        key: Bytes,
    },
}

/// An etcd snapshot whose SHA-256 has been verified.
#[derive(Debug)]
pub struct Snapshot<F> {
    database: Database<F>,
    checksum: Checksum,
}

impl<F: ReadAt> Snapshot<F> {
    /// Verifies the length and SHA-256 of a file, and opens it.
    pub fn open(file: F) -> Result<Snapshot<F>, Error> {
        let checksum = verify_file(&file)?;
        let database = Database::open(file)?;
        for name in ["key", "meta"] {
            database.bucket(name)?.ok_or(Error::NoBucket(name))?;
        }
        Ok(Snapshot { database, checksum })
    }

    /// Reads the whole file again, and fails if it has changed since it was opened.
    pub fn verify_unchanged(&self) -> Result<(), Error> {
        if verify_file(&self.database.file)? == self.checksum {
            Ok(())
        } else {
            Err(Error::damaged("the file was changed while it was being read"))
        }
    }

    /// Describes the snapshot, and checks that all its changes and leases are well-formed.
    pub fn summary(&self) -> Result<Summary, Error> {
        // Compaction removes the newest change if that is a tombstone, so the compacted revision may be the
        // highest.
        let mut revision = 1;
        for name in ["finishedCompactRev", "scheduledCompactRev"] {
            if let Some(record) = self.find("meta", name)? {
                revision = revision.max(parse_revision(&record.value, record.offset)?);
            }
        }

        // Parse every change and lease, so that a malformed one is found before a restore begins.
        self.walk("key", |record| {
            revision = revision.max(parse_revision(&record.key, record.offset)?);
            parse_change(record).map(drop)
        })?;
        self.leases(|_| Ok::<_, Error>(()))?;

        let version = self.find("cluster", "clusterVersion")?.and_then(|record| minor_version(&record.value));
        Ok(Summary {
            checksum: self.checksum,
            version: version.unwrap_or_else(|| "unknown".to_owned()),
            revision,
            leases: self.count("lease")?,
            users: self.count("authUsers")?,
            roles: self.count("authRoles")?,
            members: self.count("members")?,
            has_authentication: self
                .find("auth", "authEnabled")?
                .is_some_and(|record| record.value[..] != [0]),
        })
    }

    /// Calls `visit` for each change that has not been compacted, oldest first.
    pub fn changes<E: From<Error>>(&self, mut visit: impl FnMut(Change) -> Result<(), E>) -> Result<(), E> {
        self.walk("key", |record| match parse_change(record)? {
            Some(change) => visit(change),
            None => Ok(()),
        })
    }

    /// Reads the version of a key at the location of a [`Change::Put`].
    pub fn key_value(&self, location: Range<u64>) -> Result<KeyValue, Error> {
        decode(self.database.read(location.start, location.end - location.start)?, location.start)
    }

    /// Calls `visit` once for each lease.
    pub fn leases<E: From<Error>>(&self, mut visit: impl FnMut(Lease) -> Result<(), E>) -> Result<(), E> {
        self.walk("lease", |record| {
            let lease: Lease = decode(record.value, record.offset)?;
            if record.key[..] != lease.id.to_be_bytes() {
                return Err(malformed(record.offset).into());
            }
            visit(lease)
        })
    }

    /// Calls `visit` once for each user.
    pub fn users(&self, mut visit: impl FnMut(User)) -> Result<(), Error> {
        self.walk("authUsers", |record| decode(record.value, record.offset).map(&mut visit))
    }

    /// Calls `visit` once for each role.
    pub fn roles(&self, mut visit: impl FnMut(Role)) -> Result<(), Error> {
        self.walk("authRoles", |record| decode(record.value, record.offset).map(&mut visit))
    }

    /// Calls `visit` for each record of a bucket. A missing bucket counts as empty.
    fn walk<E: From<Error>>(
        &self,
        bucket: &str,
        visit: impl FnMut(Record) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(bucket) = self.database.bucket(bucket)? else { return Ok(()) };
        self.database.walk(&bucket, visit)
    }

    fn find(&self, bucket: &str, key: &str) -> Result<Option<Record>, Error> {
        let Some(bucket) = self.database.bucket(bucket)? else { return Ok(None) };
        self.database.find(&bucket, key)
    }

    fn count(&self, bucket: &str) -> Result<u64, Error> {
        let mut records = 0;
        self.walk(bucket, |_| {
            records += 1;
            Ok::<_, Error>(())
        })?;
        Ok(records)
    }
}

/// Verifies a file's SHA-256, and checks that nothing follows it.
fn verify_file(file: &impl ReadAt) -> Result<Checksum, Error> {
    let checksum = verify(Cursor { file, offset: 0 }, |_| Ok::<_, Error>(()))?;
    if file.read_at(&mut [0], checksum.bytes)? > 0 {
        return Err(Error::damaged(format!("it ends at byte {}, but more data follows", checksum.bytes)));
    }
    Ok(checksum)
}

/// Parses a record of the bucket `key`. Returns `None` for the empty record with which
/// `etcdutl snapshot restore --bump-revision` raises the revision.
fn parse_change(record: Record) -> Result<Option<Change>, Error> {
    let Record { key, value, offset, .. } = record;
    let revision = parse_revision(&key, offset)?;
    if value.is_empty() {
        return Ok(None);
    }

    let location = offset..offset + value.len() as u64;
    let item: KeyValue = decode(value, offset)?;
    if item.key.is_empty() {
        return Err(malformed(offset));
    }

    // A tombstone has only a key. etcd's numbers are signed, so a version above `i64::MAX` is negative.
    let is_version = item.mod_revision == revision
        && (1..=revision).contains(&item.create_revision)
        && item.version.cast_signed() > 0;
    match &key[REVISION_BYTES..] {
        b"t" => Ok(Some(Change::Delete { key: item.key })),
        b"" if is_version => Ok(Some(Change::Put { item, location })),
        _ => Err(malformed(offset)),
    }
}

fn parse_revision(mut encoded: &[u8], offset: u64) -> Result<u64, Error> {
    if encoded.len() >= REVISION_BYTES && encoded[8] == b'_' {
        Ok(encoded.get_u64())
    } else {
        Err(malformed(offset))
    }
}

/// Returns the major and minor parts of a version such as `3.6.0`.
fn minor_version(version: &[u8]) -> Option<String> {
    let mut parts = str::from_utf8(version).ok()?.split('.');
    let major: u32 = parts.next()?.parse().ok()?;
    let minor: u32 = parts.next()?.parse().ok()?;
    Some(format!("{major}.{minor}"))
}

fn decode<M: Message + Default>(value: Bytes, offset: u64) -> Result<M, Error> {
    M::decode(value).map_err(|_| malformed(offset))
}

fn malformed(offset: u64) -> Error {
    Error::damaged(format!("the record at byte {offset} is malformed"))
}
