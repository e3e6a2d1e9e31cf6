//! Commands and replies for the HTTP API's transactions and range deletions, which change several keys at one
//! revision.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Nothing, Value};

/// The maximum number of conditions in a transaction, and of operations in each of its branches.
pub const TXN_OPS_MAX: usize = 128;

/// The number of keys that one batch of a range deletion deletes.
pub const RANGE_DELETE_KEYS: u32 = 1_000;

/// The approximate maximum size of all keys and values read by one transaction, in bytes. The limit exists
/// because the reply is kept for retries.
pub const TXN_RESULT_BYTES_MAX: usize = 2 << 20;

/// The maximum number of items that one read of a range returns.
pub const TXN_RANGE_ITEMS_MAX: u32 = 1000;

/// A transaction: executes `then` if all conditions hold, otherwise `otherwise`, at one revision.
///
/// Conditions and reads see the state before the transaction, so no read depends on a write of the same
/// transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Txn {
    /// The conditions, all of which must hold. Without conditions, `then` is executed.
    #[prost(message, repeated, tag = "1")]
    pub conditions: Vec<TxnCondition>,
    /// The operations to execute if all conditions hold.
    #[prost(message, repeated, tag = "2")]
    pub then: Vec<TxnOp>,
    /// The operations to execute if any condition fails.
    #[prost(message, repeated, tag = "3")]
    pub otherwise: Vec<TxnOp>,
}

impl Txn {
    /// Returns the operations of both branches of the transaction.
    fn ops(&self) -> impl Iterator<Item = &TxnOp> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Returns whether either branch of the transaction writes anything.
    pub fn changes(&self) -> bool {
        self.ops().any(|op| !op.reads())
    }

    /// Returns whether either branch of the transaction reads keys.
    pub(super) fn reads(&self) -> bool {
        self.ops().any(TxnOp::reads)
    }

    /// Returns whether either branch of the transaction sets a key.
    pub(super) fn puts(&self) -> bool {
        self.ops().any(|op| matches!(op.kind, Some(TxnOpKind::Put(_))))
    }
}

impl TxnOp {
    fn reads(&self) -> bool {
        matches!(self.kind, Some(TxnOpKind::Get(_) | TxnOpKind::Range(_)))
    }
}

/// A condition of a transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnCondition {
    /// The key, or the name of the lock, that the condition tests.
    #[prost(bytes = "bytes", tag = "1")]
    pub subject: Bytes,
    /// The test to perform on the key or lock. After decoding, `None` means that this build does not know the
    /// test.
    #[prost(oneof = "TxnTest", tags = "2, 3, 4, 5, 6")]
    pub test: Option<TxnTest>,
}

/// The tests that a transaction's condition can perform on a key or lock.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum TxnTest {
    /// Tests that the key has this revision. 0 means that the key does not exist.
    #[prost(uint64, tag = "2")]
    Revision(u64),
    /// Tests that the key has this version. 0 means that the key does not exist.
    #[prost(uint64, tag = "3")]
    Version(u64),
    /// Tests that the key has this value, byte for byte.
    #[prost(message, tag = "4")]
    Value(TxnValue),
    /// Tests that the key exists (`true`) or does not exist (`false`).
    #[prost(bool, tag = "5")]
    Exists(bool),
    /// Tests that the lock is held with this fencing token.
    #[prost(uint64, tag = "6")]
    Lock(u64),
}

/// A value that a transaction's condition compares with a key's value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnValue {
    /// The bytes that the key's value must equal.
    #[prost(bytes = "bytes", tag = "1")]
    pub value: Bytes,
    /// `true`: only a JSON value matches. `false`: only a raw value matches, of any content type.
    #[prost(bool, tag = "2")]
    pub json: bool,
}

/// An operation of a transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnOp {
    /// The kind of operation. After decoding, `None` means that this build does not know the operation.
    #[prost(oneof = "TxnOpKind", tags = "1, 2, 3, 4")]
    pub kind: Option<TxnOpKind>,
}

/// The operations of a transaction.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum TxnOpKind {
    /// Reads a key.
    #[prost(bytes = "bytes", tag = "1")]
    Get(Bytes),
    /// Sets a key.
    #[prost(message, tag = "2")]
    Put(TxnPut),
    /// Deletes a key.
    #[prost(bytes = "bytes", tag = "3")]
    Delete(Bytes),
    /// Reads a range.
    #[prost(message, tag = "4")]
    Range(TxnRange),
}

/// Sets a key within a transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnPut {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value, byte for byte.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The content type of a raw value, or `None` for JSON.
    #[prost(string, optional, tag = "3")]
    pub content_type: Option<String>,
    /// The lease to attach the key to, or 0 for none.
    #[prost(uint64, tag = "4")]
    pub lease: u64,
}

/// Reads a range within a transaction, in ascending order.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnRange {
    /// The first key of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The exclusive end of the range, or `None` if it is unbounded.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub end: Option<Bytes>,
    /// The maximum number of items to read, 1 to [`TXN_RANGE_ITEMS_MAX`].
    #[prost(uint32, tag = "3")]
    pub limit: u32,
}

/// Deletes up to `limit` keys from `start` on, at one revision.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteRange {
    /// The first key of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The exclusive end of the range, or `None` if it is unbounded.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub end: Option<Bytes>,
    /// The maximum number of keys to delete.
    #[prost(uint32, tag = "3")]
    pub limit: u32,
}

/// Keys of a range were deleted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeDeleted {
    /// The number of deleted keys.
    #[prost(uint64, tag = "1")]
    pub deleted: u64,
    /// The first key of the range that was not deleted because the deletion reached its limit, if any.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub next: Option<Bytes>,
    /// The store's revision.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// A transaction was executed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnDone {
    /// Whether all conditions of the transaction held.
    #[prost(bool, tag = "1")]
    pub succeeded: bool,
    /// The store's revision.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// One result for each operation that was executed.
    #[prost(message, repeated, tag = "3")]
    pub results: Vec<TxnResult>,
}

/// The result of one operation of a transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnResult {
    /// The kind of result. After decoding, `None` means that this build does not know the result.
    #[prost(oneof = "TxnResultKind", tags = "1, 2, 3, 4")]
    pub kind: Option<TxnResultKind>,
}

/// The kinds of result of a transaction's operation.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum TxnResultKind {
    /// The value of the key.
    #[prost(message, tag = "1")]
    Get(TxnGot),
    /// The key was set.
    #[prost(message, tag = "2")]
    Put(Nothing),
    /// Whether the key to delete existed.
    #[prost(bool, tag = "3")]
    Delete(bool),
    /// The keys and values that a range read returned.
    #[prost(message, tag = "4")]
    Range(TxnItems),
}

/// The result of reading a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnGot {
    /// The value, or `None` if the key does not exist.
    #[prost(message, optional, tag = "1")]
    pub value: Option<Value>,
}

/// The result of reading a range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnItems {
    /// The items, in ascending key order.
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<TxnItem>,
    /// Whether the key range has more items than the read returned.
    #[prost(bool, tag = "2")]
    pub more: bool,
}

/// A key and its value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnItem {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(message, optional, tag = "2")]
    pub value: Option<Value>,
}

/// A transaction was rejected.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnRejected {
    /// The path of the invalid field in the request, such as `/then/2/put/key`.
    #[prost(string, tag = "1")]
    pub path: String,
    /// The reason why the transaction was rejected.
    #[prost(string, tag = "2")]
    pub why: String,
}

impl Txn {
    /// Rejects a transaction that is invalid in any state: it is too long, writes a key twice or has an
    /// unknown part.
    ///
    /// The error messages are part of the reply, and so of the state digest. Changing them would make nodes
    /// diverge.
    pub fn check(&self) -> Result<(), TxnRejected> {
        let reject = |path: String, why: &str| Err(TxnRejected { path, why: why.to_owned() });

        if self.conditions.len() > TXN_OPS_MAX {
            return reject("/if".into(), "there are more than 128 conditions");
        }
        if let Some(at) = self.conditions.iter().position(|condition| condition.test.is_none()) {
            return reject(format!("/if/{at}"), "the condition asks nothing that is known here");
        }

        for (branch, ops) in [("then", &self.then), ("else", &self.otherwise)] {
            if ops.len() > TXN_OPS_MAX {
                return reject(format!("/{branch}"), "there are more than 128 operations");
            }

            let mut written = BTreeSet::new();
            for (at, op) in ops.iter().enumerate() {
                let key = match &op.kind {
                    None => {
                        return reject(format!("/{branch}/{at}"), "the operation is not known here");
                    }
                    Some(TxnOpKind::Put(put)) => &put.key,
                    Some(TxnOpKind::Delete(key)) => key,
                    Some(TxnOpKind::Get(_) | TxnOpKind::Range(_)) => continue,
                };
                if !written.insert(key) {
                    return reject(format!("/{branch}/{at}"), "it writes a key that is written before");
                }
            }
        }

        Ok(())
    }
}
