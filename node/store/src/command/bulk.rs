//! The bulk write: a compare-and-swap of many keys at one revision.

use std::collections::HashSet;
use std::ops::Bound;

use bytes::Bytes;

use super::TxnRejected;

/// The maximum number of changes in a bulk write.
pub const BULK_CHANGES_MAX: usize = 10_000;

/// The size of keys, values and content types that always fits into a bulk write.
pub const BULK_BYTES: usize = 3 << 20;

/// Applies all changes at one revision, or none if a condition does not hold. The reply is that of a
/// conditional put.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Bulk {
    /// The changes, each to a different key.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<BulkChange>,
    /// A condition on keys that the changes need not name.
    #[prost(message, optional, tag = "2")]
    pub unchanged: Option<Unchanged>,
}

/// A put or delete of one key in a bulk write.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BulkChange {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision that the key must have, or 0 if it must not exist.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The new value, or `None` to delete the key.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub value: Option<Bytes>,
    /// The content type of a raw value, or `None` for JSON.
    #[prost(string, optional, tag = "4")]
    pub content_type: Option<String>,
    /// Whether the key stays attached to its current lease.
    #[prost(bool, tag = "5")]
    pub keep_lease: bool,
}

/// The condition that no key of a range was written or deleted after a revision. A change does not count if
/// the key has a lease, or does not exist, both before and after it. The condition fails if the revision is
/// not readable.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Unchanged {
    /// The first key of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The exclusive end of the range, or `None` if it is unbounded.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub end: Option<Bytes>,
    /// The revision at which the range was read.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

impl Unchanged {
    pub(crate) fn keys(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Included(&self.start), self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }
}

impl Bulk {
    /// Rejects a bulk write that is invalid in any state. The messages are part of the state digest, so they
    /// must not change.
    pub fn check(&self) -> Result<(), TxnRejected> {
        let reject = |path: String, why: &str| Err(TxnRejected { path, why: why.to_owned() });
        if self.changes.len() > BULK_CHANGES_MAX {
            return reject("/changes".into(), "there are more than 10000 changes");
        }

        let mut keys = HashSet::with_capacity(self.changes.len());
        match self.changes.iter().position(|change| !keys.insert(&change.key)) {
            Some(at) => reject(format!("/changes/{at}"), "an earlier change has the same key"),
            None => Ok(()),
        }
    }
}
