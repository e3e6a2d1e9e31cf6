//! The service's error type. Each API translates it into its own wire format.

use super::auth::access_error::AccessError;
use super::auth::origin::OriginError;
use crate::metrics::Rejected;
use crate::watch::RegisterError;
use balsa_engine::request::{AdminError, ReadError, Unavailable, WriteError};
use balsa_store::command::{self, CommandResult};
use balsa_store::{HistoryError, StoreError};
use balsa_wire::cluster::Check;

/// The reasons why a well-formed request can fail.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The key is empty.
    #[error("the key is empty; a key has 1 to {limit_bytes} bytes{hint}")]
    KeyEmpty {
        /// The maximum length of a key, in bytes.
        limit_bytes: usize,
        /// A suggestion that is appended to the error message.
        hint: &'static str,
    },
    /// The key is too long.
    #[error("the key has {bytes} bytes; the limit is {limit_bytes}")]
    KeyTooLong {
        /// The key's length, in bytes.
        bytes: usize,
        /// The maximum length of a key, in bytes.
        limit_bytes: usize,
    },
    /// The request comes from a web page of another origin.
    #[error(transparent)]
    Origin(#[from] OriginError),
    /// Authentication or authorization failed.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// Roles and tokens need a cluster key.
    #[error(
        "roles and tokens need a cluster key, and not all nodes have one; docs/operating/security.md explains how to add it"
    )]
    ClusterKeyRequired,
    /// The role cannot be changed through the API, because the node's settings declare it.
    #[error(
        "this role is declared in the nodes' settings (`roles`, or `security.roles` on Kubernetes), and the leader would undo any change; edit that setting instead"
    )]
    DeclaredRole,
    /// A change to a prefix rule is not allowed.
    #[error("{0}")]
    PrefixRule(String),
    /// A key cannot be incremented.
    #[error(
        "the {} is not an integer between -{max} and {max}",
        if *overflows { "sum" } else { "key's value" },
        max = command::COUNTER_MAX
    )]
    NotACounter {
        /// Whether only the sum is out of range.
        overflows: bool,
    },
    /// The write would grow a prefix beyond its quota.
    #[error("{}", describe_quota(.0))]
    QuotaExceeded(command::QuotaExceeded),
    /// The requested revision has been compacted.
    #[error("this revision has been compacted; the oldest that can be read is {oldest}")]
    Compacted {
        /// The oldest readable revision.
        oldest: u64,
    },
    /// The requested revision was not reached before the deadline.
    #[error("revision {wanted} does not exist yet; the newest is {newest}")]
    FutureRevision {
        /// The revision that the request waited for.
        wanted: u64,
        /// The store's current revision.
        newest: u64,
    },
    /// The node accepts no more watchers.
    #[error(transparent)]
    Watch(#[from] RegisterError),
    /// Too many reads wait for the disk.
    #[error("this node is busy with other reads, which wait for its disk; try again")]
    ReadsOverloaded,
    /// The node has reached its limit of concurrent backups.
    #[error("this node has reached its limit of concurrent backups; try again later, or use another node")]
    TooManyBackups,
    /// The store did not flush its state in time for a backup.
    #[error("the store did not write its state to disk in time for the backup; try again")]
    BackupTimeout,
    /// The precondition of a conditional write did not hold.
    #[error("{}", describe_current(*current_revision))]
    PreconditionFailed {
        /// The key's current revision, or 0 if the key does not exist.
        current_revision: u64,
        /// Set if the failed precondition is the recorded result of an earlier, identical request.
        replayed: bool,
    },
    /// A condition of a bulk write did not hold.
    #[error("the condition does not hold: a key has changed since it was read; read the keys again")]
    KeysChanged {
        /// Set if this is the recorded result of an earlier, identical request.
        replayed: bool,
    },
    /// The precondition of a change to a role did not hold.
    #[error("the condition does not hold: roles or tokens have changed; read the role again")]
    RolesChanged,
    /// A part of a transaction is invalid.
    #[error("{path}: {why}")]
    Txn {
        /// The invalid part of the transaction, as a path into the request.
        path: String,
        /// The reason why the transaction is invalid at `path`.
        why: String,
    },
    /// There is no such lease.
    #[error(
        "lease {lease} cannot be used: it has expired, was revoked, never existed, or belongs to a single key (`?ttl=`)"
    )]
    NoLease {
        /// The lease ID.
        lease: u64,
        /// In a transaction, the path of the request field that names the lease.
        path: Option<String>,
    },
    /// Another client holds the lock.
    #[error("the lock is held{advice}")]
    LockBusy {
        /// Advice on waiting for the lock, which is appended to the error message.
        advice: &'static str,
    },
    /// The request's entry in the lock's queue is gone.
    #[error("{}", describe_lost(*replayed))]
    LockLost {
        /// Whether an earlier attempt of the same request created the lock queue entry.
        replayed: bool,
    },
    /// The cluster has reached its limit on a resource, such as leases, roles or tokens.
    #[error("this caller or the cluster has reached its limit of {what}")]
    TableFull {
        /// The kind of resource whose limit was reached.
        what: &'static str,
    },
    /// The client's session has expired, or no longer holds the recorded reply to this request.
    #[error(
        "the session has expired, or no longer remembers this request, which an earlier attempt may have applied; \
         open a new session with POST /v1/sessions"
    )]
    SessionExpired,
    /// The request's idempotency key or its sequence number in a session was already used for a different request.
    #[error("this Idempotency-Key or session number was already used for a different request")]
    RequestMismatch,
    /// The table of stored replies to idempotent requests is full.
    #[error("the table of recorded replies is full for this caller; try again when replies have expired")]
    ReplyTableFull,
    /// The node has reached its limit of writes in flight.
    #[error("too many writes are in flight on this node")]
    WritesOverloaded(Rejected),
    /// Too many large responses have not been read by their clients yet.
    #[error(
        "too many large responses on this node are still waiting for their clients to read them; try again, or request less at once"
    )]
    ResponsesOverloaded,
    /// The engine did not accept or finish a write.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The engine did not confirm a read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The engine did not change the membership or the leader.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The engine did not reply, even within a grace period after the request's deadline.
    #[error("the node did not respond in time")]
    EngineTimeout,
    /// The node has reached its limit of client connections.
    #[error("this node has reached its limit of client connections; try another node")]
    TooManyConnections,
    /// The liveness check failed.
    #[error("the node's event loop is stalled")]
    NotAlive,
    /// The readiness check failed.
    #[error("{}", describe_checks(.0))]
    NotReady(Vec<Check>),
    /// The store could not be read.
    #[error("cannot read the store: {0}")]
    Store(String),
    /// The engine's reply does not match the request.
    #[error("internal error: the engine's response does not match the request")]
    UnexpectedReply,
}

/// The parts of an error that the metrics and the logs record.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct ErrorReport {
    /// The reason under which `balsa_rejected_total` counts the error.
    pub(crate) rejected: Option<Rejected>,
    /// Set if authentication or authorization failed. The audit log records these errors.
    pub(crate) denied: Option<Box<AccessError>>,
    /// The message of an internal error, which is logged.
    pub(crate) internal: Option<String>,
}

impl Error {
    /// Converts the result of a command that the store rejected to an error. `replayed` is set if the result was
    /// recorded for an earlier, identical request.
    pub(crate) fn from_reply(applied: CommandResult, replayed: bool) -> Error {
        match applied {
            CommandResult::PreconditionFailed(command::PreconditionFailed { current_revision }) => {
                Error::PreconditionFailed { current_revision, replayed }
            }
            CommandResult::SessionExpired(_) => Error::SessionExpired,
            CommandResult::RequestMismatch(_) => Error::RequestMismatch,
            CommandResult::ReplyTableFull(_) => Error::ReplyTableFull,
            CommandResult::TxnRejected(command::TxnRejected { path, why }) => Error::Txn { path, why },
            // This error lacks the caller's name, and is only a fallback: `RequestContext::write` normally converts a
            // `Forbidden` result itself.
            CommandResult::Forbidden(missing) => AccessError::revoked("", missing).into(),
            CommandResult::NoLease(command::NoLease { lease, path }) => {
                Error::NoLease { lease, path: (!path.is_empty()).then_some(path) }
            }
            CommandResult::LockBusy(_) => Error::LockBusy { advice: "; set `wait` to wait for it" },
            CommandResult::LimitReached(met) => Error::TableFull {
                what: match met.limit() {
                    command::Limit::Leases => "leases",
                    command::Limit::LeasedKeys => "keys with leases",
                    command::Limit::Locks => "lock queue entries",
                    command::Limit::Roles => "roles",
                    command::Limit::Tokens => "tokens",
                    command::Limit::Users => "users",
                    command::Limit::PrefixRules => "prefix rules",
                    command::Limit::Folders => "top-level folders under the rule `*/`",
                },
            },
            CommandResult::NotACounter(rejected) => Error::NotACounter { overflows: rejected.overflows },
            CommandResult::QuotaExceeded(exceeded) => Error::QuotaExceeded(exceeded),
            CommandResult::PrefixOverlap(overlap) => Error::PrefixRule(format!(
                "the rule of `{}` already keeps the history of some of these keys, and such rules cannot overlap",
                String::from_utf8_lossy(&overlap.other)
            )),
            CommandResult::PrefixRuleChanged(_)
            | CommandResult::Incremented(_)
            | CommandResult::Txn(_)
            | CommandResult::RangeDeleted(_)
            | CommandResult::LeaseActive(_)
            | CommandResult::LeasesKept(_)
            | CommandResult::LeaseRevoked(_)
            | CommandResult::Expired(_)
            | CommandResult::LockQueued(_)
            | CommandResult::LockReleased(_)
            | CommandResult::Put(_)
            | CommandResult::Delete(_)
            | CommandResult::Clear(_)
            | CommandResult::SessionOpened(_)
            | CommandResult::AccessChanged(_)
            | CommandResult::EtcdTxn(_)
            | CommandResult::Rejection(_)
            | CommandResult::Compacted(_)
            | CommandResult::FeatureLevel(_) => Error::UnexpectedReply,
        }
    }

    /// Returns the report of this error for the metrics and the logs.
    pub(crate) fn report(&self) -> ErrorReport {
        ErrorReport {
            rejected: self.rejected(),
            denied: if let Error::Access(denied) = self { Some(Box::new(denied.clone())) } else { None },
            internal: matches!(self, Error::Store(_) | Error::UnexpectedReply).then(|| self.to_string()),
        }
    }

    /// Returns the reason under which `balsa_rejected_total` counts this error, or `None` if the error is not counted.
    fn rejected(&self) -> Option<Rejected> {
        match self {
            Error::WritesOverloaded(reason) => Some(*reason),
            Error::Origin(_) => Some(Rejected::CrossOrigin),
            Error::Access(_) => Some(Rejected::Access),
            Error::ReplyTableFull | Error::TableFull { .. } => Some(Rejected::ReplyTable),
            Error::Watch(RegisterError::Full { .. }) => Some(Rejected::Watchers),
            Error::ReadsOverloaded => Some(Rejected::PastReads),
            Error::ResponsesOverloaded => Some(Rejected::ResponseBytes),
            Error::TooManyBackups => Some(Rejected::Backups),
            Error::Write(WriteError::StorageFull { .. }) => Some(Rejected::Storage),
            Error::Write(WriteError::Unavailable(Unavailable::Overloaded { .. }))
            | Error::Read(ReadError::Unavailable(Unavailable::Overloaded { .. }))
            | Error::Admin(AdminError::Unavailable(Unavailable::Overloaded { .. })) => {
                Some(Rejected::EngineQueue)
            }
            _ => None,
        }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        if error.is_damage() {
            Error::Read(Unavailable::Damaged.into())
        } else {
            Error::Store(error.to_string())
        }
    }
}

impl From<HistoryError> for Error {
    fn from(error: HistoryError) -> Error {
        match error {
            HistoryError::Compacted { oldest } => Error::Compacted { oldest },
            HistoryError::Future { newest } => Error::FutureRevision { wanted: newest + 1, newest },
            HistoryError::Store(error) => error.into(),
        }
    }
}

fn describe_current(current_revision: u64) -> String {
    match current_revision {
        0 => "the condition does not hold: the key does not exist".to_owned(),
        revision => format!("the condition does not hold: the key's revision is {revision}"),
    }
}

fn describe_quota(exceeded: &command::QuotaExceeded) -> String {
    let (prefix, limit) = (String::from_utf8_lossy(&exceeded.prefix), exceeded.limit);
    let unit = if exceeded.unit() == command::QuotaUnit::Keys { "keys" } else { "bytes" };
    format!(
        "`{prefix}` would exceed its quota of {limit} {unit}; delete keys, or have it raised with `balsa prefix put`"
    )
}

fn describe_lost(replayed: bool) -> &'static str {
    if replayed {
        "an earlier attempt of this request joined the lock's queue, but its entry is gone: it was released, its lease \
         expired, its token was revoked, or its wait timed out; it may have held the lock"
    } else {
        "the request is no longer in the lock's queue: its entry was released, its lease expired, its token was \
         revoked, or its wait timed out"
    }
}

fn describe_checks(checks: &[Check]) -> String {
    let failed: Vec<&str> = checks.iter().filter(|c| !c.ok).map(|c| c.detail.as_str()).collect();
    format!("not ready: {}", failed.join("; "))
}
