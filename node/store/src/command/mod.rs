//! Commands, which are the store's log entries, and the replies that result from applying them.
//!
//! An encoded command consists of one byte with the feature level that it needs,
//! the cluster time in milliseconds (8 bytes, little endian, stamped by the leader), and a protobuf message.
//! A node that finds an unknown level, operation or variant stops, because skipping it would make the
//! replicas diverge.
//!
//! Replies are recorded for retries, so their encoding is also part of the format on disk.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use crate::level::{FEATURE_LEVEL, FIRST_LEVEL, OLDEST_LEVEL};

mod access;
mod bulk;
mod etcd_txn;
mod increment;
mod leases;
mod prefixes;
mod priority;
mod txn;

pub use access::*;
pub use bulk::*;
pub use etcd_txn::*;
pub use increment::*;
pub use leases::*;
pub use prefixes::*;
pub use priority::*;
pub use txn::*;

/// The size of an encoded command's header: the feature level and the timestamp.
const HEADER_BYTES: usize = 9;

/// Encodes a command for the Raft log. The leader fills in the timestamp later.
pub fn encode(command: &Command) -> Bytes {
    let level = match (&command.operation, &command.caller) {
        (Some(Operation::PutRole(PutRole { role: Some(role), .. })), _) if role.declared_in != 0 => {
            crate::DECLARED_ROLES_LEVEL
        }
        (_, Some(Caller { token_left_s: Some(_), .. })) => crate::SIGNED_TOKENS_LEVEL,
        _ if !command.fences.is_empty() => crate::EXCLUSION_LEVEL,
        _ => OLDEST_LEVEL,
    };
    encode_at(level, command)
}

/// Encodes a command that needs a feature level and does nothing else. Proposing it makes the leader raise
/// the level once all members support it.
pub fn encode_level_request(level: u32) -> Bytes {
    encode_at(level, &Command::of(Operation::SetFeatureLevel(SetFeatureLevel { level })))
}

/// Returns whether an encoded command is one from [`encode_level_request`].
pub fn is_level_request(encoded: &Bytes) -> bool {
    decode(encoded).is_ok_and(|(_, command)| matches!(command.operation, Some(Operation::SetFeatureLevel(_))))
}

/// Encodes a command that needs the given feature level.
pub fn encode_at(level: u32, command: &Command) -> Bytes {
    let mut buffer = BytesMut::with_capacity(HEADER_BYTES + command.encoded_len());
    buffer.put_u8(u8::try_from(level).unwrap_or(u8::MAX));
    buffer.put_u64_le(0);
    command.encode_raw(&mut buffer);
    buffer.freeze()
}

/// Stamps an encoded command with the cluster time, in milliseconds since bootstrap. This time never runs
/// backwards in the log. The bytes are changed in place unless they are shared.
pub fn stamp(encoded: Bytes, time_ms: u64) -> Bytes {
    let mut buffer = encoded.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
    buffer[1..HEADER_BYTES].copy_from_slice(&time_ms.to_le_bytes());
    buffer.freeze()
}

/// Adds the leader's wall clock to an encoded command. Protobuf merges concatenated messages, so nothing is
/// decoded.
pub fn with_wall_clock(encoded: &[u8], unix_ms: u64) -> Bytes {
    let provenance = Some(Provenance { unix_ms: Some(unix_ms), ..Provenance::default() });
    let addition = Command { provenance, ..Command::default() };
    let mut buffer = Vec::with_capacity(encoded.len() + addition.encoded_len());
    buffer.put_slice(encoded);
    addition.encode_raw(&mut buffer);
    buffer.into()
}

/// Returns the cluster time stamped on an encoded command, in milliseconds; 0 if the bytes are not a command.
pub fn stamp_of(encoded: &[u8]) -> u64 {
    match encoded.get(1..HEADER_BYTES) {
        Some(stamp) => u64::from_le_bytes(std::array::from_fn(|i| stamp[i])),
        None => 0,
    }
}

/// Returns the feature level (state machine version) that an encoded command needs; 0 if the bytes are not a
/// command.
pub fn level_of(encoded: &[u8]) -> u32 {
    encoded.first().copied().unwrap_or_default().into()
}

/// Returns the name of an encoded command's caller, which is empty if it has none.
pub fn caller_of(encoded: &Bytes) -> String {
    let caller = decode(encoded).ok().and_then(|(_, command)| command.caller);
    caller.map(|caller| caller.name).unwrap_or_default()
}

/// Decodes the output of [`encode`] and [`stamp`] into the timestamp and the command. Values share the memory
/// of `encoded`.
pub fn decode(encoded: &Bytes) -> Result<(u64, Command), DecodeError> {
    if encoded.len() < HEADER_BYTES {
        return Err(DecodeError::Short { len: encoded.len() });
    }
    let level = level_of(encoded);
    if !(FIRST_LEVEL..=FEATURE_LEVEL).contains(&level) {
        return Err(DecodeError::UnknownLevel { level, known: FEATURE_LEVEL });
    }

    let mut time = [0; 8];
    time.copy_from_slice(&encoded[1..HEADER_BYTES]);

    let command = Command::decode(encoded.slice(HEADER_BYTES..))?;
    if command.operation.is_none() {
        return Err(DecodeError::UnknownOperation);
    }

    Ok((u64::from_le_bytes(time), command))
}

/// An error from decoding a command. The node must stop, because it cannot skip an entry that other nodes
/// apply.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The command is shorter than its header.
    #[error("a command of {len} bytes is shorter than its header")]
    Short {
        /// The command's length.
        len: usize,
    },
    /// The command was written by a newer build.
    #[error("the command needs feature level {level}, but this build supports {known}: upgrade this node")]
    UnknownLevel {
        /// The feature level that the command needs.
        level: u32,
        /// The highest feature level that this build supports.
        known: u32,
    },
    /// The command's operation was added in a newer build.
    #[error("the command contains an operation that this build does not know: upgrade this node")]
    UnknownOperation,
    /// The bytes are not a valid protobuf message.
    #[error("the command is malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
}

/// A proposed write. Its effect depends only on its content, its timestamp and the store's state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Command {
    /// The ID that deduplicates retries.
    #[prost(oneof = "RequestId", tags = "2, 3")]
    pub request: Option<RequestId>,
    /// The operation to apply. After decoding, `None` means that this build does not know the operation.
    #[prost(
        oneof = "Operation",
        tags = "10, 11, 12, 13, 14, 15, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37"
    )]
    pub operation: Option<Operation>,
    /// The authenticated caller, if any.
    #[prost(message, optional, tag = "4")]
    pub caller: Option<Caller>,
    /// The time and author to record if the command creates a revision.
    #[prost(message, optional, tag = "5")]
    pub provenance: Option<Provenance>,
    /// The caller's [space](crate::TableSpace) in each table. The receiving node derives it from its
    /// capacity, which is not replicated.
    #[prost(uint64, optional, tag = "6")]
    pub table_bytes_max: Option<u64>,
    /// The locks that must be held for the operation to be applied.
    #[prost(message, repeated, tag = "7")]
    pub fences: Vec<Fence>,
}

/// The source of a command's [`Stamp`](crate::Stamp). It needs no feature level, because every build ignores
/// it below [`STAMPS_LEVEL`](crate::STAMPS_LEVEL).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Provenance {
    /// The leader's wall clock, as Unix time in milliseconds.
    #[prost(uint64, optional, tag = "1")]
    pub unix_ms: Option<u64>,
    /// The author, if that is not just the name of the command's caller.
    #[prost(string, optional, tag = "2")]
    pub author: Option<String>,
    /// The oldest revision that an unfinished revert needs. Automatic compaction spares it for a while.
    #[prost(uint64, optional, tag = "3")]
    pub reverts: Option<u64>,
}

impl Command {
    /// Returns whether the command stores data, in its keys or in its recorded reply.
    pub fn needs_space(&self) -> bool {
        let Some(operation) = &self.operation else { return false };
        operation.needs_space() || (self.request.is_some() && operation.returns_values())
    }

    /// Creates a command without a request ID or a caller.
    pub fn of(operation: Operation) -> Command {
        Command { operation: Some(operation), ..Command::default() }
    }
}

/// An ID that identifies the retries of a request.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RequestId {
    /// A request ID from the `Idempotency-Key` header.
    #[prost(message, tag = "2")]
    Key(IdempotencyKey),
    /// A request ID from the `Balsa-Session` header.
    #[prost(message, tag = "3")]
    Session(SessionRequest),
}

/// An idempotency key and the request that first used it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct IdempotencyKey {
    /// The idempotency key: 1 to 255 bytes of visible ASCII.
    #[prost(string, tag = "1")]
    pub key: String,
    /// A hash of the request (method, target, body, conditions). A different request with the same
    /// idempotency key is rejected.
    #[prost(bytes = "bytes", tag = "2")]
    pub fingerprint: Bytes,
}

/// A request within a session (Raft thesis 6.3).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SessionRequest {
    /// The session's number, from [`CommandResult::SessionOpened`].
    #[prost(uint64, tag = "1")]
    pub session: u64,
    /// The request's number within the session, from 1.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// The client has received the replies to all sequence numbers below this one, so those replies can be
    /// dropped.
    #[prost(uint64, tag = "3")]
    pub lowest_unfinished: u64,
    /// A hash of the request, to detect a different request that reuses the sequence number.
    #[prost(bytes = "bytes", tag = "4")]
    pub fingerprint: Bytes,
}

/// The operations that a command can apply to the store.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Operation {
    /// Sets a key.
    #[prost(message, tag = "10")]
    Put(Put),
    /// Deletes a key.
    #[prost(message, tag = "11")]
    Delete(Delete),
    /// Deletes all keys (never sessions or replies).
    #[prost(message, tag = "12")]
    Clear(Clear),
    /// Opens a session.
    #[prost(message, tag = "13")]
    OpenSession(OpenSession),
    /// Discards history below a revision.
    #[prost(message, tag = "14")]
    Compact(Compact),
    /// Raises the feature level.
    #[prost(message, tag = "15")]
    SetFeatureLevel(SetFeatureLevel),
    /// Reads and writes several keys at once.
    #[prost(message, tag = "20")]
    Txn(Txn),
    /// Deletes keys of a range.
    #[prost(message, tag = "21")]
    DeleteRange(DeleteRange),
    /// Grants a lease.
    #[prost(message, tag = "22")]
    GrantLease(GrantLease),
    /// Keeps a lease alive.
    #[prost(message, tag = "23")]
    KeepLease(KeepLease),
    /// Revokes a lease.
    #[prost(message, tag = "24")]
    RevokeLease(RevokeLease),
    /// Expires the leases and waiting lock requests that are due, and counts some existing keys for a new
    /// quota.
    #[prost(message, tag = "25")]
    Expire(Expire),
    /// Requests a lock.
    #[prost(message, tag = "26")]
    AcquireLock(AcquireLock),
    /// Releases a lock.
    #[prost(message, tag = "27")]
    ReleaseLock(ReleaseLock),
    /// Sets or removes a role.
    #[prost(message, tag = "28")]
    PutRole(PutRole),
    /// Adds a token.
    #[prost(message, tag = "29")]
    AddToken(AddToken),
    /// Revokes tokens.
    #[prost(message, tag = "30")]
    RevokeTokens(RevokeTokens),
    /// Runs a general transaction.
    #[prost(message, tag = "31")]
    EtcdTxn(EtcdTxn),
    /// Renews several leases.
    #[prost(message, tag = "32")]
    KeepLeases(KeepLeases),
    /// Sets and deletes many keys.
    #[prost(message, tag = "33")]
    Bulk(Bulk),
    /// Sets or removes a user.
    #[prost(message, tag = "34")]
    PutUser(PutUser),
    /// Sets or removes a prefix rule.
    #[prost(message, tag = "35")]
    PutPrefixRule(PutPrefixRule),
    /// Discards history below a revision, including that which a prefix keeps.
    #[prost(message, tag = "36")]
    CompactKept(CompactKept),
    /// Adds to a counter.
    #[prost(message, tag = "37")]
    Increment(Increment),
}

impl Operation {
    /// Returns whether the operation's reply may contain values, which take disk space when the reply is
    /// recorded. Covers only operations that may otherwise need no disk space.
    fn returns_values(&self) -> bool {
        match self {
            Operation::Delete(delete) => delete.want_previous,
            Operation::Txn(txn) => txn.reads(),
            Operation::EtcdTxn(txn) => txn.any(|kind| match kind {
                EtcdOpKind::Read(_) => true,
                EtcdOpKind::Delete(delete) => delete.want_previous,
                EtcdOpKind::Put(_) | EtcdOpKind::Choose(_) => false,
            }),
            _ => false,
        }
    }

    fn needs_space(&self) -> bool {
        match self {
            Operation::Put(_) | Operation::Increment(_) | Operation::GrantLease(_) | Operation::AcquireLock(_) => true,
            Operation::Txn(txn) => txn.puts(),
            Operation::Bulk(bulk) => bulk.changes.iter().any(|change| change.value.is_some()),
            Operation::EtcdTxn(txn) => txn.any(|kind| matches!(kind, EtcdOpKind::Put(_))),
            // Roles and tokens are small and limited in number, so they are accepted on a full disk.
            Operation::PutRole(_) | Operation::AddToken(_) | Operation::RevokeTokens(_) | Operation::PutUser(_) => false,
            Operation::Delete(_)
            | Operation::Clear(_)
            // Sessions are accepted on a full disk: they are small, limited in number, and a deletion may
            // need one.
            | Operation::OpenSession(_)
            | Operation::Compact(_)
            | Operation::SetFeatureLevel(_)
            | Operation::DeleteRange(_)
            | Operation::KeepLease(_)
            | Operation::KeepLeases(_)
            | Operation::RevokeLease(_)
            | Operation::Expire(_)
            | Operation::PutPrefixRule(_)
            | Operation::CompactKept(_)
            | Operation::ReleaseLock(_) => false,
        }
    }

    /// Returns whether the cluster proposes this operation itself, rather than on behalf of a client.
    pub(crate) fn is_internal(&self) -> bool {
        matches!(
            self,
            Operation::Compact(_)
                | Operation::CompactKept(_)
                | Operation::SetFeatureLevel(_)
                | Operation::Expire(_)
        )
    }
}

/// Sets a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Put {
    /// The key: 1 to 4,096 bytes of UTF-8.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value, byte for byte.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The content type of a raw value, or `None` for JSON.
    #[prost(string, optional, tag = "3")]
    pub content_type: Option<String>,
    /// A precondition that must hold for the key to be set.
    #[prost(message, optional, tag = "4")]
    pub condition: Option<Condition>,
    /// Whether the reply includes the previous value.
    #[prost(bool, tag = "5")]
    pub want_previous: bool,
    /// The lease to attach the key to, or 0 for none.
    #[prost(uint64, tag = "6")]
    pub lease: u64,
    /// If not 0, the key gets its own lease with this TTL, in milliseconds of cluster time.
    #[prost(uint64, tag = "7")]
    pub ttl_ms: u64,
    /// Whether the key stays attached to its current lease.
    #[prost(bool, tag = "8")]
    pub keep_lease: bool,
}

/// Deletes a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Delete {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// A precondition that must hold for the key to be deleted.
    #[prost(message, optional, tag = "2")]
    pub condition: Option<Condition>,
    /// Whether the reply includes the previous value.
    #[prost(bool, tag = "3")]
    pub want_previous: bool,
}

/// A precondition, from `If-Match` or `If-None-Match`. It compares the revision of the key's last change.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Condition {
    /// The kind of precondition. After decoding, `None` means that this build does not know the kind.
    #[prost(oneof = "ConditionKind", tags = "1, 2, 3")]
    pub kind: Option<ConditionKind>,
}

/// The kinds of precondition on a put or delete.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum ConditionKind {
    /// Requires that the key exists and was last changed at this revision.
    #[prost(uint64, tag = "1")]
    Revision(u64),
    /// Requires that the key exists.
    #[prost(message, tag = "2")]
    Exists(Nothing),
    /// Requires that the key does not exist.
    #[prost(message, tag = "3")]
    Absent(Nothing),
}

/// An empty protobuf message, for variants without data.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Nothing {}

/// Deletes all keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Clear {}

/// Opens a session.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OpenSession {}

/// Discards the history that is needed only to read revisions below `revision`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Compact {
    /// The oldest revision that remains readable.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Whether the client compacts periodically and relies on the remaining history. If so, the cluster's
    /// automatic compaction goes only by age for a while, not by revision count. This flag affects only which
    /// compactions the leader proposes.
    #[prost(bool, tag = "2")]
    pub is_regular: bool,
}

impl Compact {
    /// Creates a one-time compaction up to a revision.
    pub fn at(revision: u64) -> Compact {
        Compact { revision, is_regular: false }
    }
}

/// Raises the feature level.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetFeatureLevel {
    /// The new feature level. A node stops if its build does not support that level.
    #[prost(uint32, tag = "1")]
    pub level: u32,
}

/// The result of applying a command.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reply {
    /// The command's outcome. After decoding, `None` means that this build does not know the outcome.
    #[prost(
        oneof = "CommandResult",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40"
    )]
    pub result: Option<CommandResult>,
    /// Whether this is the recorded reply to an earlier, identical request. Always `false` on disk.
    #[prost(bool, tag = "15")]
    pub replayed: bool,
}

/// The outcome of a command. It is recorded for retries, unless it is a rejection
/// ([`CommandResult::is_rejection`]).
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum CommandResult {
    /// The key was set.
    #[prost(message, tag = "1")]
    Put(PutDone),
    /// The key was deleted, or did not exist.
    #[prost(message, tag = "2")]
    Delete(DeleteDone),
    /// All keys were deleted.
    #[prost(message, tag = "3")]
    Clear(ClearDone),
    /// The write's precondition was not met; nothing was changed.
    #[prost(message, tag = "4")]
    PreconditionFailed(PreconditionFailed),
    /// A session was opened.
    #[prost(message, tag = "5")]
    SessionOpened(SessionOpened),
    /// Rejected: the session has expired, or has already dropped the reply to this request.
    #[prost(message, tag = "6")]
    SessionExpired(Nothing),
    /// Rejected: the idempotency key or sequence number was already used for another request.
    #[prost(message, tag = "7")]
    RequestMismatch(Nothing),
    /// Rejected: the table of replies recorded for retries is full. No reply was evicted.
    #[prost(message, tag = "8")]
    ReplyTableFull(Nothing),
    /// History is compacted up to the revision that this reply contains.
    #[prost(message, tag = "9")]
    Compacted(Compact),
    /// The current feature level.
    #[prost(message, tag = "10")]
    FeatureLevel(SetFeatureLevel),
    /// The transaction was executed, whether or not its conditions held.
    #[prost(message, tag = "20")]
    Txn(TxnDone),
    /// Keys of the range were deleted.
    #[prost(message, tag = "21")]
    RangeDeleted(RangeDeleted),
    /// The lease was granted or renewed.
    #[prost(message, tag = "22")]
    LeaseActive(LeaseActive),
    /// The lease was revoked.
    #[prost(message, tag = "23")]
    LeaseRevoked(LeaseRevoked),
    /// Rejected: the lease does not exist.
    #[prost(message, tag = "24")]
    NoLease(NoLease),
    /// The leases and waiting lock requests that were due have expired.
    #[prost(message, tag = "25")]
    Expired(Expired),
    /// The lock request was granted or queued.
    #[prost(message, tag = "26")]
    LockQueued(LockQueued),
    /// Rejected: the lock is already held.
    #[prost(message, tag = "27")]
    LockBusy(LockBusy),
    /// The lock was released, or the waiting request was withdrawn.
    #[prost(message, tag = "28")]
    LockReleased(LockReleased),
    /// Rejected: the transaction is invalid, or would read too much.
    #[prost(message, tag = "29")]
    TxnRejected(TxnRejected),
    /// Rejected: the command would exceed one of the store's limits.
    #[prost(message, tag = "30")]
    LimitReached(LimitReached),
    /// Roles or tokens were changed.
    #[prost(message, tag = "31")]
    AccessChanged(AccessChanged),
    /// Rejected: the caller lacks a permission.
    #[prost(message, tag = "32")]
    Forbidden(Forbidden),
    /// An etcd transaction was executed.
    #[prost(message, tag = "33")]
    EtcdTxn(EtcdTxnDone),
    /// Rejected: the command is not valid in the current state.
    #[prost(message, tag = "34")]
    Rejection(Rejection),
    /// The results of renewing several leases.
    #[prost(message, tag = "35")]
    LeasesKept(LeasesKept),
    /// A prefix rule was set or removed.
    #[prost(message, tag = "36")]
    PrefixRuleChanged(PrefixRuleChanged),
    /// Rejected: another rule keeps a part of the same history.
    #[prost(message, tag = "37")]
    PrefixOverlap(PrefixOverlap),
    /// Rejected: a prefix would exceed its quota.
    #[prost(message, tag = "38")]
    QuotaExceeded(QuotaExceeded),
    /// A counter was incremented.
    #[prost(message, tag = "39")]
    Incremented(Incremented),
    /// Rejected: a value cannot be incremented.
    #[prost(message, tag = "40")]
    NotACounter(NotACounter),
}

impl CommandResult {
    /// Returns whether the command was rejected. A rejected command has no effect, and its retry is evaluated
    /// again.
    pub fn is_rejection(&self) -> bool {
        match self {
            CommandResult::SessionExpired(_)
            | CommandResult::RequestMismatch(_)
            | CommandResult::ReplyTableFull(_)
            | CommandResult::NoLease(_)
            | CommandResult::LockBusy(_)
            | CommandResult::TxnRejected(_)
            | CommandResult::LimitReached(_)
            | CommandResult::Forbidden(_)
            | CommandResult::PrefixOverlap(_)
            | CommandResult::QuotaExceeded(_)
            | CommandResult::NotACounter(_)
            | CommandResult::Rejection(_) => true,
            CommandResult::Put(_)
            | CommandResult::Delete(_)
            | CommandResult::Clear(_)
            | CommandResult::PreconditionFailed(_)
            | CommandResult::SessionOpened(_)
            | CommandResult::Compacted(_)
            | CommandResult::FeatureLevel(_)
            | CommandResult::Txn(_)
            | CommandResult::RangeDeleted(_)
            | CommandResult::LeaseActive(_)
            | CommandResult::LeasesKept(_)
            | CommandResult::LeaseRevoked(_)
            | CommandResult::Expired(_)
            | CommandResult::LockQueued(_)
            | CommandResult::LockReleased(_)
            | CommandResult::AccessChanged(_)
            | CommandResult::PrefixRuleChanged(_)
            | CommandResult::Incremented(_)
            | CommandResult::EtcdTxn(_) => false,
        }
    }
}

/// A key's value with its revisions and version, as returned in replies.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Value {
    /// The value, byte for byte.
    #[prost(bytes = "bytes", tag = "1")]
    pub value: Bytes,
    /// The content type of a raw value, or `None` for JSON.
    #[prost(string, optional, tag = "2")]
    pub content_type: Option<String>,
    /// The revision of the key's last change.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// The revision at which the key was created.
    #[prost(uint64, tag = "4")]
    pub create_revision: u64,
    /// The number of changes since the key was created, starting at 1.
    #[prost(uint64, tag = "5")]
    pub version: u64,
    /// The lease that the key is attached to, or 0 for none.
    #[prost(uint64, tag = "6")]
    pub lease: u64,
}

/// The key was set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutDone {
    /// The store's revision after the put, which is also the key's revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The previous value, if requested and present.
    #[prost(message, optional, tag = "2")]
    pub previous: Option<Value>,
}

/// The key was deleted, or did not exist.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteDone {
    /// Whether the key existed.
    #[prost(bool, tag = "1")]
    pub deleted: bool,
    /// The store's revision.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The previous value, if requested and present.
    #[prost(message, optional, tag = "3")]
    pub previous: Option<Value>,
}

/// All keys were deleted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClearDone {
    /// The number of deleted keys.
    #[prost(uint64, tag = "1")]
    pub deleted: u64,
    /// The store's revision.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// The precondition of a put or delete was not met.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PreconditionFailed {
    /// The key's revision, or 0 if the key does not exist.
    #[prost(uint64, tag = "1")]
    pub current_revision: u64,
}

/// A session was opened.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SessionOpened {
    /// The session's number.
    #[prost(uint64, tag = "1")]
    pub session: u64,
}
