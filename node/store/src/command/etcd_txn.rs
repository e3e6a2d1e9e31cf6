//! General transactions, which implement etcd's API. Operations run in order at one revision, and each sees
//! the writes of earlier operations.

use std::ops::Bound;

use bytes::Bytes;

use super::TxnItem;

/// The memory limit for the keys that a transaction writes, or reads after a write. Every node needs this
/// memory at the same time, and again when it replays the log.
pub(crate) const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// The memory overhead of each key that a transaction buffers.
pub(crate) const BUFFERED_KEY_BYTES: usize = 256;
/// A transaction in the Raft log may not start another range after scanning this many keys. That is about a
/// second of work, during which all later entries wait.
pub(crate) const SCANNED_KEYS_MAX: u64 = 1_000_000;

/// A general transaction. A single write is a transaction with one operation.
///
/// Comparisons and reads at an explicit revision see the state before the transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdTxn {
    /// The transaction's operations, in order.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<EtcdOp>,
    /// Before the transaction runs, the store's revision is raised to at least this value, for clients that
    /// treat revision 0 as "unknown".
    #[prost(uint64, tag = "2")]
    pub revision_min: u64,
}

/// One operation of an [`EtcdTxn`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdOp {
    /// The kind of transaction operation. After decoding, `None` means that the kind is unknown to this
    /// version of Balsa.
    #[prost(oneof = "EtcdOpKind", tags = "1, 2, 3, 4")]
    pub kind: Option<EtcdOpKind>,
}

/// The kinds of operation.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum EtcdOpKind {
    /// Reads keys.
    #[prost(message, tag = "1")]
    Read(Select),
    /// Sets a key.
    #[prost(message, tag = "2")]
    Put(EtcdPut),
    /// Deletes keys.
    #[prost(message, tag = "3")]
    Delete(EtcdDelete),
    /// Runs one of two branches of operations, depending on comparisons.
    #[prost(message, tag = "4")]
    Choose(Conditional),
}

/// A key, or a range of keys.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Span {
    /// The first key of the range, or the only key if the span has no end.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The exclusive end of the range. Empty means unbounded, and `None` means the single key `start`.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub end: Option<Bytes>,
}

impl Span {
    /// Creates a span of one key.
    pub fn one(key: Bytes) -> Span {
        Span { start: key, end: None }
    }

    /// Returns the start and the end of the range.
    pub(crate) fn keys(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = match &self.end {
            None => Bound::Included(&self.start[..]),
            Some(end) if end.is_empty() => Bound::Unbounded,
            Some(end) => Bound::Excluded(&end[..]),
        };
        (Bound::Included(&self.start), end)
    }

    /// Returns whether a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            None => self.start == key,
            Some(end) => key >= &self.start[..] && (end.is_empty() || key < &end[..]),
        }
    }
}

/// A range read. Keys are filtered, then sorted, then limited.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Select {
    /// The keys to read.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// The revision to read at, or 0 for the current state.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The maximum number of keys that the range read returns, or 0 for no limit.
    #[prost(uint64, tag = "3")]
    pub limit: u64,
    /// Whether to return only the keys, without their values.
    #[prost(bool, tag = "4")]
    pub keys_only: bool,
    /// Whether to return only the number of keys, without any items.
    #[prost(bool, tag = "5")]
    pub count_only: bool,
    /// The field by which the range read sorts its results.
    #[prost(enumeration = "SortBy", tag = "6")]
    pub sort_by: i32,
    /// The direction in which the range read sorts its results.
    #[prost(enumeration = "SortOrder", tag = "7")]
    pub order: i32,
    /// Selects only keys that were last changed at this revision or later. 0 disables the filter.
    #[prost(int64, tag = "8")]
    pub revision_from: i64,
    /// Selects only keys that were last changed at this revision or earlier. 0 disables the filter.
    #[prost(int64, tag = "9")]
    pub revision_to: i64,
    /// Selects only keys that were created at this revision or later. 0 disables the filter.
    #[prost(int64, tag = "10")]
    pub created_from: i64,
    /// Selects only keys that were created at this revision or earlier. 0 disables the filter.
    #[prost(int64, tag = "11")]
    pub created_to: i64,
}

/// The fields by which a range read can sort its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SortBy {
    /// Sort by key.
    Key = 0,
    /// Sort by the key's version.
    Version = 1,
    /// Sort by the revision at which the key was created.
    Created = 2,
    /// Sort by the revision of the key's last change.
    Revision = 3,
    /// Sort by the key's value.
    Value = 4,
}

/// The sort order of a range read's results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SortOrder {
    /// No sort order was requested, so results are sorted in ascending order. Without a revision filter, the
    /// read takes only the range's first `limit + 1` keys in key order, and sorts those by the requested
    /// field.
    Unsaid = 0,
    /// Ascending order, with the lowest value first.
    Ascending = 1,
    /// Descending order, with the highest value first.
    Descending = 2,
}

/// Sets a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdPut {
    /// The key to set.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The key's new value, byte for byte.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The lease to attach the key to, or 0 for none.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    /// Whether the key keeps its current value. If set, the key must exist.
    #[prost(bool, tag = "4")]
    pub keep_value: bool,
    /// Whether the key keeps its current lease. If set, the key must exist.
    #[prost(bool, tag = "5")]
    pub keep_lease: bool,
    /// Whether the result includes the key's previous value.
    #[prost(bool, tag = "6")]
    pub want_previous: bool,
    /// Whether the value is JSON, and so keeps the type of a JSON key. It is set only from
    /// [`KEPT_KINDS_LEVEL`](crate::KEPT_KINDS_LEVEL) on.
    #[prost(bool, tag = "7")]
    pub is_json: bool,
}

/// Deletes keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdDelete {
    /// The keys to delete.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// Whether the result includes the deleted keys' previous values.
    #[prost(bool, tag = "2")]
    pub want_previous: bool,
}

/// Runs `then` if all comparisons hold, and `otherwise` if not.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Conditional {
    /// The comparisons, all of which must hold.
    #[prost(message, repeated, tag = "1")]
    pub comparisons: Vec<Comparison>,
    /// The operations to run if all comparisons hold.
    #[prost(message, repeated, tag = "2")]
    pub then: Vec<EtcdOp>,
    /// The operations to run if any comparison fails.
    #[prost(message, repeated, tag = "3")]
    pub otherwise: Vec<EtcdOp>,
}

/// Compares a field of each key in a range with an operand. In an empty range, numeric fields are 0, and
/// every comparison of values fails.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Comparison {
    /// The keys to compare.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// The comparison operator, with the key's field on the left.
    #[prost(enumeration = "Relation", tag = "2")]
    pub relation: i32,
    /// The field to compare and its operand. After decoding, `None` means that this build does not know the
    /// field.
    #[prost(oneof = "CompareTarget", tags = "3, 4, 5, 6, 7")]
    pub given: Option<CompareTarget>,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Relation {
    /// The key's compared field equals the operand.
    Equal = 0,
    /// The key's compared field is greater than the operand.
    Greater = 1,
    /// The key's compared field is less than the operand.
    Less = 2,
    /// The key's compared field differs from the operand.
    NotEqual = 3,
}

/// The field to compare, with its operand.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum CompareTarget {
    /// The key's version.
    #[prost(int64, tag = "3")]
    Version(i64),
    /// The revision at which the key was created.
    #[prost(int64, tag = "4")]
    Created(i64),
    /// The revision of the key's last change.
    #[prost(int64, tag = "5")]
    Revision(i64),
    /// The key's value.
    #[prost(bytes = "bytes", tag = "6")]
    Value(Bytes),
    /// The ID of the key's lease ([`lease_id`]).
    #[prost(int64, tag = "7")]
    Lease(i64),
}

/// The limit below which a lease number is a log index, namely that of the entry that granted the lease.
/// Numbers below this limit (2^53) are exact in JSON.
const INDEX_LIMIT: u64 = 1 << 53;
const TOP_BIT: u64 = 1 << 63;

/// Converts a lease number to the signed ID of etcd's API. Flipping the top bit of small IDs separates them
/// from log indexes, so that an ID chosen by a client never collides with a number that the store assigns.
pub fn lease_id(number: u64) -> i64 {
    flip_top_bit(number).cast_signed()
}

/// Converts a signed ID to a lease number. This is the inverse of [`lease_id`].
pub fn lease_of_id(id: i64) -> u64 {
    flip_top_bit(id.cast_unsigned())
}

fn flip_top_bit(number: u64) -> u64 {
    if (1..INDEX_LIMIT).contains(&(number & !TOP_BIT)) { number ^ TOP_BIT } else { number }
}

/// Returns whether a client may choose this lease number, which is the case if it cannot be a log index.
pub fn is_client_lease_id(lease: u64) -> bool {
    lease >= INDEX_LIMIT
}

/// The result of an etcd transaction whose operations were all run.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdTxnDone {
    /// The store's revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// One result for each operation of the transaction.
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<EtcdOpResult>,
}

/// The result of an operation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdOpResult {
    /// The store's revision after this operation; 0 for conditionals.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The kind of operation result. After decoding, `None` means that the kind is unknown to this version of
    /// Balsa.
    #[prost(oneof = "EtcdOpResultKind", tags = "2, 3, 4, 5")]
    pub kind: Option<EtcdOpResultKind>,
}

/// The kinds of result that a transaction's operation can have.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum EtcdOpResultKind {
    /// The result of a read.
    #[prost(message, tag = "2")]
    Read(Selected),
    /// The key was set.
    #[prost(message, tag = "3")]
    Put(EtcdPutDone),
    /// The keys were deleted.
    #[prost(message, tag = "4")]
    Delete(EtcdDeleteDone),
    /// The results of the branch that a conditional operation ran.
    #[prost(message, tag = "5")]
    Choose(ConditionalDone),
}

/// The keys that were read.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Selected {
    /// The keys that the range read returned.
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<TxnItem>,
    /// The number of keys in the range, before any filter or limit.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// Whether the range read's limit excluded any keys.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

/// The key was set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdPutDone {
    /// The key with its previous value, if requested and present.
    #[prost(message, optional, tag = "1")]
    pub previous: Option<TxnItem>,
}

/// The keys were deleted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EtcdDeleteDone {
    /// The number of keys that existed in the range and were deleted.
    #[prost(uint64, tag = "1")]
    pub deleted: u64,
    /// The deleted keys' previous values, if requested.
    #[prost(message, repeated, tag = "2")]
    pub previous: Vec<TxnItem>,
}

/// The result of a [`Conditional`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConditionalDone {
    /// Whether all comparisons of the conditional operation held.
    #[prost(bool, tag = "1")]
    pub held: bool,
    /// One result for each operation in the branch that was run.
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<EtcdOpResult>,
}

/// The result of a rejected transaction or lease grant. The command had no effect.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rejection {
    /// The reason why the transaction or lease grant was rejected.
    #[prost(enumeration = "RejectReason", tag = "1")]
    pub why: i32,
}

/// The reasons why a command can be invalid in the current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum RejectReason {
    /// A put asks to keep a key's current value or lease, but the key does not exist.
    NoKey = 0,
    /// A requested revision has been compacted.
    Compacted = 1,
    /// A requested revision does not exist yet.
    Future = 2,
    /// The result would be larger than [`super::TXN_RESULT_BYTES_MAX`].
    TooLarge = 3,
    /// A lease with the requested number already exists.
    LeaseExists = 4,
    /// An operation writes a key that an earlier operation in the transaction has written.
    Twice = 5,
    /// A client of the etcd API holds the requested lock.
    HeldThroughEtcd = 6,
    /// The transaction joins the queue of an etcd lock whose name is held through the HTTP API.
    HeldThroughHttp = 7,
    /// The holder key of the requested lock exists without a lease.
    PermanentKey = 8,
    /// The lock of one of the command's [fences](super::Command::fences) is not held with that token.
    LockLost = 9,
}

impl From<RejectReason> for Rejection {
    fn from(why: RejectReason) -> Rejection {
        Rejection { why: why as i32 }
    }
}

impl EtcdTxn {
    /// Returns whether the transaction's result may contain values.
    pub fn returns_values(&self) -> bool {
        self.any(|kind| match kind {
            EtcdOpKind::Read(_) => true,
            EtcdOpKind::Put(put) => put.want_previous,
            EtcdOpKind::Delete(delete) => delete.want_previous,
            EtcdOpKind::Choose(_) => false,
        })
    }

    /// Returns whether this is a `Txn` call, with which etcd's clients take locks, and not a single write.
    pub(crate) fn is_conditional(&self) -> bool {
        self.steps.iter().any(|op| matches!(op.kind, Some(EtcdOpKind::Choose(_))))
    }

    /// Returns the first key of each read, put and delete, in all branches.
    pub(crate) fn first_keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        self.each(&mut |op| match &op.kind {
            Some(EtcdOpKind::Read(select)) => keys.push(select.span.start.clone()),
            Some(EtcdOpKind::Put(put)) => keys.push(put.key.clone()),
            Some(EtcdOpKind::Delete(delete)) => keys.push(delete.span.start.clone()),
            Some(EtcdOpKind::Choose(_)) | None => {}
        });
        keys
    }

    /// Creates a transaction from a list of operations.
    pub fn of(steps: impl IntoIterator<Item = EtcdOpKind>) -> EtcdTxn {
        EtcdTxn { steps: steps.into_iter().map(EtcdOp::from).collect(), revision_min: 0 }
    }

    /// Calls `visit` for every operation, including those in both branches of each conditional.
    pub fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a EtcdOp)) {
        each(&self.steps, visit);
    }

    /// Calls `visit` for each put, in all branches.
    pub fn each_put(&mut self, visit: &mut dyn FnMut(&mut EtcdPut)) {
        each_put(&mut self.steps, visit);
    }

    /// Returns whether any operation, in any branch, matches the predicate.
    pub(crate) fn any(&self, predicate: impl Fn(&EtcdOpKind) -> bool) -> bool {
        let mut found = false;
        self.each(&mut |step| found |= step.kind.as_ref().is_some_and(&predicate));
        found
    }

    /// Returns whether any operation may change keys.
    pub fn changes(&self) -> bool {
        self.any(|kind| matches!(kind, EtcdOpKind::Put(_) | EtcdOpKind::Delete(_)))
    }

    /// Returns the keys that the transaction accesses, if it only accesses a few single keys at the current
    /// revision, which makes it cheap to run.
    pub fn few_keys(&self) -> Option<Vec<&Bytes>> {
        const KEYS_MAX: usize = 8;
        fn single(span: &Span) -> Option<&Bytes> {
            span.end.is_none().then_some(&span.start)
        }

        // An access that is not to a single, current key adds `None`, which makes the whole result `None`.
        let mut keys = Vec::new();
        self.each(&mut |step| match &step.kind {
            Some(EtcdOpKind::Read(select)) => {
                keys.push(single(&select.span).filter(|_| select.revision == 0))
            }
            Some(EtcdOpKind::Put(put)) => keys.push(Some(&put.key)),
            Some(EtcdOpKind::Delete(delete)) => keys.push(single(&delete.span)),
            Some(EtcdOpKind::Choose(choice)) => {
                keys.extend(choice.comparisons.iter().map(|comparison| single(&comparison.span)))
            }
            None => {}
        });

        if keys.len() <= KEYS_MAX { keys.into_iter().collect() } else { None }
    }

    /// Returns whether this build knows every operation and comparison.
    pub(crate) fn is_known(&self) -> bool {
        let mut known = true;
        self.each(&mut |step| {
            known &= match &step.kind {
                None => false,
                Some(EtcdOpKind::Choose(choice)) => {
                    choice.comparisons.iter().all(|comparison| comparison.given.is_some())
                }
                Some(_) => true,
            }
        });
        known
    }
}

fn each<'a>(steps: &'a [EtcdOp], visit: &mut dyn FnMut(&'a EtcdOp)) {
    for step in steps {
        visit(step);
        if let Some(EtcdOpKind::Choose(choice)) = &step.kind {
            each(&choice.then, visit);
            each(&choice.otherwise, visit);
        }
    }
}

fn each_put(steps: &mut [EtcdOp], visit: &mut dyn FnMut(&mut EtcdPut)) {
    for step in steps {
        match &mut step.kind {
            Some(EtcdOpKind::Put(put)) => visit(put),
            Some(EtcdOpKind::Choose(choice)) => {
                each_put(&mut choice.then, visit);
                each_put(&mut choice.otherwise, visit);
            }
            _ => {}
        }
    }
}

impl From<EtcdOpKind> for EtcdOp {
    fn from(kind: EtcdOpKind) -> EtcdOp {
        EtcdOp { kind: Some(kind) }
    }
}
