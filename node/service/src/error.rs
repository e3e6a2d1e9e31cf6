//! The service's error type. Each API translates it into its own wire format.

use crate::auth::access_error::AccessError;
use crate::auth::origin::OriginError;
use balsa_engine::limit::Limit;
use balsa_engine::request::{AdminError, ReadError, Unavailable, WriteError};
use balsa_shell::metrics::Rejected;
use balsa_shell::watch::RegisterError;
use balsa_store::command::{self, CommandResult, RejectReason};
use balsa_store::{HistoryError, StoreError};
use balsa_wire::cluster::Check;
use balsa_wire::header::FENCES_VARIABLE;

/// The reasons why a well-formed request can fail.
#[derive(Debug, thiserror::Error)]
pub enum Error {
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
    /// The request has reached a limit whose own message says enough.
    #[error(transparent)]
    Limit(#[from] Limit),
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
    /// The key that a lock request would publish exists without a lease.
    #[error(
        "the key for the holder's value exists without a lease, and would be deleted with the lock; delete that key, or use another name"
    )]
    PermanentKey,
    /// One of the locks that a write needs is not held with its token.
    #[error("{}", describe_fences(.0))]
    Fenced(Vec<command::Fence>),
    /// A write would make the key of the client's parent process permanent.
    #[error(
        "`{key}` is not registered at present, as while its check fails or its program stops, and this write would make \
         it permanent"
    )]
    NotRegistered {
        /// The key.
        key: String,
    },
    /// The request's entry in the lock's queue is gone.
    #[error("{}", describe_lost(*replayed))]
    LockLost {
        /// Whether an earlier attempt of the same request created the lock queue entry.
        replayed: bool,
    },
    /// The client's session has expired, or no longer holds the recorded reply to this request.
    #[error(
        "the session has expired, or no longer remembers this request, which an earlier attempt may have applied; \
         open a new session with POST /v1/sessions"
    )]
    SessionExpired,
    /// The request's idempotency key or its sequence number in a session was already used for a different
    /// request.
    #[error("this Idempotency-Key or session number was already used for a different request")]
    RequestMismatch,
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
    /// The node has reached its limit of client connections, and closes the request's connection.
    #[error("{}", Limit::Connections)]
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
pub struct ErrorReport {
    /// The limit that the request has reached.
    pub limit: Option<Limit>,
    /// The reason under which `balsa_rejected_total` counts the error.
    pub rejected: Option<Rejected>,
    /// Set if authentication or authorization failed. The audit log records these errors.
    pub denied: Option<Box<AccessError>>,
    /// The message of an internal error, which is logged.
    pub internal: Option<String>,
}

impl Error {
    /// Converts the result of a command that the store rejected to an error. `replayed` is set if the result
    /// was recorded for an earlier, identical request.
    pub fn from_reply(applied: CommandResult, replayed: bool) -> Error {
        match applied {
            CommandResult::PreconditionFailed(command::PreconditionFailed { current_revision }) => {
                Error::PreconditionFailed { current_revision, replayed }
            }
            CommandResult::SessionExpired(_) => Error::SessionExpired,
            CommandResult::RequestMismatch(_) => Error::RequestMismatch,
            CommandResult::ReplyTableFull(_) => Limit::Replies.into(),
            CommandResult::TxnRejected(command::TxnRejected { path, why }) => Error::Txn { path, why },
            // This error lacks the caller's name, and is only a fallback: `RequestContext::write` normally
            // converts a `Forbidden` result itself.
            CommandResult::Forbidden(missing) => AccessError::revoked("", missing).into(),
            CommandResult::NoLease(command::NoLease { lease, path }) => {
                Error::NoLease { lease, path: (!path.is_empty()).then_some(path) }
            }
            CommandResult::LockBusy(_) => Error::LockBusy { advice: "; set `wait` to wait for it" },
            CommandResult::Rejection(rejected) => match rejected.why() {
                RejectReason::HeldThroughEtcd => Error::LockBusy { advice: " by a client of the etcd API" },
                RejectReason::PermanentKey => Error::PermanentKey,
                _ => Error::UnexpectedReply,
            },
            CommandResult::LimitReached(reached) => Error::Limit(limit_of(reached.limit())),
            CommandResult::NotACounter(rejected) => Error::NotACounter { overflows: rejected.overflows },
            CommandResult::QuotaExceeded(exceeded) => Error::QuotaExceeded(exceeded),
            CommandResult::PrefixOverlap(overlap) => Error::PrefixRule(format!(
                "the rule of `{}` already keeps the history of some of these keys, and such rules cannot overlap",
                String::from_utf8_lossy(&overlap.other)
            )),
            // These results are not errors of this layer, so the caller should have expected them.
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
            | CommandResult::Compacted(_)
            | CommandResult::FeatureLevel(_) => Error::UnexpectedReply,
        }
    }

    /// Returns the report of this error for the metrics and the logs.
    pub fn report(&self) -> ErrorReport {
        let mut report = self.limit().map(ErrorReport::from).unwrap_or_default();
        match self {
            Error::Origin(_) => report.rejected = Some(Rejected::CrossOrigin),
            Error::Access(denied) => {
                report.rejected = Some(Rejected::Access);
                report.denied = Some(Box::new(denied.clone()));
            }
            Error::Store(_) | Error::UnexpectedReply => report.internal = Some(self.to_string()),
            _ => {}
        }
        report
    }

    /// Returns the limit that the request has reached, if that is why it failed.
    fn limit(&self) -> Option<Limit> {
        match self {
            Error::Limit(limit)
            | Error::Write(WriteError::Unavailable(Unavailable::Overloaded(limit)))
            | Error::Read(ReadError::Unavailable(Unavailable::Overloaded(limit)))
            | Error::Admin(AdminError::Unavailable(Unavailable::Overloaded(limit))) => Some(*limit),
            Error::KeyTooLong { .. } => Some(Limit::KeyBytes),
            Error::TooManyConnections => Some(Limit::Connections),
            Error::Watch(RegisterError::Full { .. }) => Some(Limit::Watchers),
            Error::Write(WriteError::StorageFull { .. }) => Some(Limit::Storage),
            Error::QuotaExceeded(exceeded) => Some(match exceeded.unit() {
                command::QuotaUnit::Keys => Limit::PrefixKeys,
                command::QuotaUnit::Bytes => Limit::PrefixBytes,
            }),
            _ => None,
        }
    }
}

impl From<Limit> for ErrorReport {
    fn from(limit: Limit) -> ErrorReport {
        ErrorReport { limit: Some(limit), rejected: Rejected::for_limit(limit), ..ErrorReport::default() }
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

/// Converts a limit of the store to its entry in the table of all limits.
fn limit_of(limit: command::Limit) -> Limit {
    match limit {
        command::Limit::Leases => Limit::Leases,
        command::Limit::LeasedKeys => Limit::LeasedKeys,
        command::Limit::Locks => Limit::Locks,
        command::Limit::Roles => Limit::Roles,
        command::Limit::Tokens => Limit::Tokens,
        command::Limit::Users => Limit::Users,
        command::Limit::PrefixRules => Limit::PrefixRules,
        command::Limit::Folders => Limit::Folders,
    }
}

fn describe_current(current_revision: u64) -> String {
    match current_revision {
        0 => "the condition does not hold: the key does not exist".to_owned(),
        revision => format!("the condition does not hold: the key's revision is {revision}"),
    }
}

fn describe_quota(exceeded: &command::QuotaExceeded) -> String {
    let prefix = String::from_utf8_lossy(&exceeded.prefix);
    let limit = exceeded.limit;
    let unit = if exceeded.unit() == command::QuotaUnit::Keys { "keys" } else { "bytes" };
    format!(
        "`{prefix}` would exceed its quota of {limit} {unit}; delete keys, or have it raised with `balsa prefix put`"
    )
}

fn describe_fences(fences: &[command::Fence]) -> String {
    let describe = |fence: &command::Fence| {
        format!("`{}` with the token {}", String::from_utf8_lossy(&fence.name), fence.token)
    };
    let locks: Vec<String> = fences.iter().map(describe).collect();
    format!(
        "this write needs the lock {}, which is no longer held; a process that outlives its `balsa lock` on purpose \
         must unset {FENCES_VARIABLE}",
        locks.join(" and ")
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
    let failed: Vec<&str> =
        checks.iter().filter(|check| !check.ok).map(|check| check.detail.as_str()).collect();
    format!("not ready: {}", failed.join("; "))
}
