//! Turns errors into problem documents, in a single match.
//!
//! All errors of the API end here, so that status, code, outcome and message are decided in one place. `outcome` says what
//! became of a write that failed this way; only responses to writes contain it.

use super::answer::Answer;
use super::answer_body::AnswerBody;
use super::body::BodyError;
use super::conditions::ConditionError;
use super::denied::Denied;
use super::origin::OriginError;
use super::query::QueryError;
use super::request_id::RequestIdError;
use crate::metrics::Rejected;
use crate::watch::RegisterError;
use balsa_engine::request::{AdminError, ReadError, Unavailable, WriteError};
use balsa_status::error::{classify_write, read_code, unavailable_code};
use balsa_store::command::{self, Answer as Applied};
use balsa_wire::access::AccessProblem;
use balsa_wire::cluster::Check;
use balsa_wire::header::{TIMEOUT_MS_MAX, TIMEOUT_MS_MIN};
use balsa_wire::percent::DecodeError;
use balsa_wire::problem::{CONTENT_TYPE, Code, Outcome, Problem};
use hyper::StatusCode;
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};

/// Everything that can make a request fail.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The path cannot be decoded.
    #[error("the path cannot be decoded: {0}")]
    Path(DecodeError),
    /// The request's target contains a `#`.
    #[error("the request's path or query contains a `#`; write it as %23")]
    Fragment,
    /// The key is empty.
    #[error("the key is empty; a key has 1 to {limit_bytes} bytes{instead}")]
    KeyEmpty {
        /// The limit.
        limit_bytes: usize,
        /// In a path: what else may have been meant.
        instead: &'static str,
    },
    /// The key is too long.
    #[error("the key has {bytes} bytes; the limit is {limit_bytes}")]
    KeyTooLong {
        /// Its length.
        bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// The name is not available as a key at the root.
    #[error("`{name}` is a reserved name at the root; /v1/kv/{{key}} takes any key: use /v1/kv/{name}")]
    ReservedName {
        /// The name.
        name: &'static str,
    },
    /// The query is invalid.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// A condition is invalid.
    #[error(transparent)]
    Condition(#[from] ConditionError),
    /// `Idempotency-Key` or `Balsa-Session` is invalid.
    #[error(transparent)]
    RequestId(#[from] RequestIdError),
    /// The body is invalid.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// A member of the body has an invalid value.
    #[error("{0}")]
    Member(String),
    /// The request comes from another web page.
    #[error(transparent)]
    Origin(#[from] OriginError),
    /// The caller may not do this.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Roles and tokens need a cluster key.
    #[error(
        "roles and tokens need a cluster key, and not all nodes have one; docs/security.md has the way there"
    )]
    NeedsKey,
    /// The settings declare this role.
    #[error(
        "this role is declared in the nodes' settings (`roles`), and the leader keeps it as it is there: change it there"
    )]
    DeclaredRole,
    /// Nothing is served at this path.
    #[error("{0}")]
    NoSuchRoute(&'static str),
    /// The path does not support the method.
    #[error("{method} is not allowed here; allowed: {allow}{instead}")]
    Method {
        /// The request's method.
        method: String,
        /// The supported methods, as in the `Allow` header.
        allow: &'static str,
        /// What else may have been meant.
        instead: &'static str,
    },
    /// The key does not exist.
    #[error("the key does not exist at revision {revision}{instead}")]
    KeyNotFound {
        /// The revision that was read.
        revision: u64,
        /// On a stale read: how old that state may be, in milliseconds.
        age_ms: Option<u64>,
        /// What else may have been meant.
        instead: &'static str,
    },
    /// The requested revision has been compacted.
    #[error("this revision has been compacted; the oldest that can be read is {oldest}")]
    Compacted {
        /// The oldest readable revision.
        oldest: u64,
    },
    /// The events that a watch asks for have been compacted.
    #[error(
        "the events up to revision {oldest} have been compacted; read the current state, then watch from the revision after it"
    )]
    EventsCompacted {
        /// The oldest readable revision.
        oldest: u64,
    },
    /// The requested revision was not reached before the deadline.
    #[error("revision {wanted} does not exist yet; the newest is {newest}")]
    FutureRevision {
        /// The requested revision.
        wanted: u64,
        /// The store's revision.
        newest: u64,
    },
    /// A parameter is invalid, missing, or conflicts with another.
    #[error("{0}")]
    Parameters(&'static str),
    /// `Last-Event-ID` is invalid.
    #[error("Last-Event-ID must be a revision: the `id` of the last event received")]
    LastEventId,
    /// `Balsa-Owner` is invalid.
    #[error("Balsa-Owner must be percent-encoded text of at most 256 bytes")]
    Owner,
    /// `Balsa-Timeout-Ms` is invalid.
    #[error("Balsa-Timeout-Ms must be a number of milliseconds from {TIMEOUT_MS_MIN} to {TIMEOUT_MS_MAX}")]
    Timeout,
    /// The node accepts no more watchers.
    #[error(transparent)]
    Watch(#[from] RegisterError),
    /// Too many reads wait for the disk.
    #[error("this node is busy with other reads, which wait for its disk; try again")]
    BusyDisk,
    /// Too many backups.
    #[error("this node is already sending as many backups as it can; try again later, or another node")]
    TooManyBackups,
    /// The store did not flush its state in time for a backup.
    #[error("the store did not write its state to disk in time for the backup; try again")]
    BackupNotBegun,
    /// The condition did not hold.
    #[error("{}", describe_current(*current_revision))]
    PreconditionFailed {
        /// The key's revision; 0: it does not exist.
        current_revision: u64,
        /// This is the recorded answer to an earlier, identical request.
        replayed: bool,
    },
    /// A part of a transaction is invalid.
    #[error("{path}: {why}")]
    Txn {
        /// The part, as a path into the request.
        path: String,
        /// What is wrong.
        why: String,
    },
    /// There is no such lease.
    #[error(
        "lease {lease} cannot be used: it has ended, or never existed, or belongs to a single key (`?ttl=`)"
    )]
    NoLease {
        /// Its number.
        lease: u64,
        /// In a transaction: the part that names the lease.
        path: Option<String>,
    },
    /// Another client holds the lock.
    #[error("the lock is held{advice}")]
    LockBusy {
        /// What to add about waiting.
        advice: &'static str,
    },
    /// The request's place in the lock's queue is gone.
    #[error("{}", describe_lost(*replayed))]
    LockLost {
        /// An earlier, identical request took the place.
        replayed: bool,
    },
    /// A table of the cluster is full.
    #[error("the cluster has reached its limit of {what}")]
    TableFull {
        /// What the table contains.
        what: &'static str,
    },
    /// The session has expired, or no longer remembers this request.
    #[error(
        "the session has expired, or no longer remembers this request, which an earlier attempt may have applied; \
         open a new session with POST /v1/sessions"
    )]
    SessionExpired,
    /// The idempotency key or session number belongs to another request.
    #[error("this Idempotency-Key or session number was already used for a different request")]
    RequestMismatch,
    /// There is no space for another recorded reply.
    #[error("the table of recorded replies is full; try again when replies have expired")]
    ReplyTableFull,
    /// The node has reached its limit of writes in flight.
    #[error("too many writes are in flight on this node")]
    InFlight(Rejected),
    /// Too many large responses have not been read by their clients yet.
    #[error(
        "too many large responses on this node are still waiting for their clients to read them; try again, or request less at once"
    )]
    AnswersOut,
    /// The engine did not accept or finish a write.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The engine did not confirm a read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The engine did not change the membership or the leader.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The engine did not answer even after the deadline.
    #[error("the node did not answer in time")]
    Hangs,
    /// The head of a request was not complete in time.
    #[error("the head of the request did not arrive in time")]
    Head,
    /// The node has reached its limit of client connections.
    #[error("this node has reached its limit of client connections; try another node")]
    TooManyConnections,
    /// `/livez` failed.
    #[error("the node's event loop hangs")]
    NotAlive,
    /// `/readyz` failed.
    #[error("{}", describe_checks(.0))]
    NotReady(Vec<Check>),
    /// The store could not be read.
    #[error("cannot read the store: {0}")]
    Store(String),
    /// The engine's answer does not match the request.
    #[error("internal error: the engine's answer does not match the request")]
    Misfit,
    /// The metrics could not be written.
    #[error("cannot write the metrics: {0}")]
    Metrics(String),
}

/// The code, which implies the status, and what became of a write.
struct Verdict {
    code: Code,
    outcome: Outcome,
}

impl Failure {
    fn verdict(&self) -> Verdict {
        let not_applied = |code| Verdict { code, outcome: Outcome::NotApplied };
        let unknown = |code| Verdict { code, outcome: Outcome::Unknown };
        match self {
            Failure::Path(_) | Failure::Fragment | Failure::KeyEmpty { .. } => not_applied(Code::InvalidKey),
            Failure::KeyTooLong { .. } => not_applied(Code::KeyTooLong),
            Failure::ReservedName { .. } => not_applied(Code::ReservedName),
            Failure::Query(QueryError::Unknown { .. }) => not_applied(Code::UnknownParameter),
            Failure::Query(
                QueryError::Twice { .. } | QueryError::Value { .. } | QueryError::Malformed(_),
            ) => not_applied(Code::InvalidParameter),
            Failure::Condition(_) => not_applied(Code::InvalidCondition),
            Failure::RequestId(_) => not_applied(Code::InvalidHeader),
            Failure::Body(error) => match error {
                BodyError::TooLarge { .. } => not_applied(Code::TooLarge),
                BodyError::Incomplete => not_applied(Code::IncompleteBody),
                BodyError::Late { .. } => not_applied(Code::RequestTimeout),
                BodyError::Json { .. } => not_applied(Code::InvalidJson),
                BodyError::UnknownMember { .. } => not_applied(Code::UnknownMember),
                BodyError::Form | BodyError::Encoded => not_applied(Code::UnsupportedMediaType),
                BodyError::ContentType => not_applied(Code::InvalidHeader),
            },
            Failure::Member(_) => not_applied(Code::InvalidJson),
            Failure::Origin(_) => not_applied(Code::CrossOrigin),
            Failure::Denied(_) => not_applied(Code::Other), // see `answer`
            Failure::NeedsKey | Failure::DeclaredRole => not_applied(Code::ChangeRefused),
            Failure::NoSuchRoute(_) => not_applied(Code::NoSuchRoute),
            Failure::Method { .. } => not_applied(Code::MethodNotAllowed),
            Failure::KeyNotFound { .. } => not_applied(Code::KeyNotFound),
            Failure::Compacted { .. } | Failure::EventsCompacted { .. } => not_applied(Code::Compacted),
            Failure::FutureRevision { .. } => not_applied(Code::FutureRevision),
            Failure::Parameters(_) => not_applied(Code::InvalidParameter),
            Failure::LastEventId | Failure::Owner | Failure::Timeout => not_applied(Code::InvalidHeader),
            Failure::Watch(RegisterError::Closed) => not_applied(Code::Stopping),
            Failure::Watch(RegisterError::Full { .. })
            | Failure::BusyDisk
            | Failure::TooManyBackups
            | Failure::AnswersOut
            | Failure::BackupNotBegun => not_applied(Code::Overloaded),
            Failure::PreconditionFailed { .. } => not_applied(Code::PreconditionFailed),
            Failure::Txn { .. } => not_applied(Code::InvalidTxn),
            Failure::NoLease { .. } => not_applied(Code::LeaseNotFound),
            Failure::LockBusy { .. } => not_applied(Code::LockBusy),
            // The lock may have been held in the meantime.
            Failure::LockLost { replayed: true } => unknown(Code::LockLost),
            Failure::LockLost { replayed: false } => not_applied(Code::LockLost),
            Failure::TableFull { .. } => not_applied(Code::TableFull),
            // Not applied this time, but an earlier attempt may have been.
            Failure::SessionExpired => unknown(Code::SessionExpired),
            Failure::RequestMismatch => not_applied(Code::RequestMismatch),
            Failure::ReplyTableFull => not_applied(Code::ReplyTableFull),
            Failure::InFlight(_) => not_applied(Code::Overloaded),
            Failure::Write(error) => {
                let (code, outcome) = classify_write(error);
                Verdict { code, outcome }
            }
            Failure::Read(error) => not_applied(read_code(error)),
            Failure::Admin(error) => match error {
                AdminError::Refused(_) => not_applied(Code::ChangeRefused),
                AdminError::NoSuchMember(_) => not_applied(Code::NoSuchMember),
                AdminError::Busy => not_applied(Code::MembershipBusy),
                AdminError::Unavailable(why) => not_applied(unavailable_code(why)),
                AdminError::Unknown { .. } => unknown(Code::OutcomeUnknown),
            },
            Failure::Head => not_applied(Code::RequestTimeout),
            Failure::TooManyConnections => not_applied(Code::Overloaded),
            Failure::Hangs => unknown(Code::OutcomeUnknown),
            Failure::NotAlive => not_applied(Code::NotAlive),
            Failure::NotReady(_) => not_applied(Code::NotReady),
            Failure::Misfit => unknown(Code::Internal),
            Failure::Store(_) | Failure::Metrics(_) => not_applied(Code::Internal),
        }
    }

    /// The reason under which `balsa_rejected_total` counts this failure, if it does.
    pub(crate) fn rejected(&self) -> Option<Rejected> {
        match self {
            Failure::InFlight(reason) => Some(*reason),
            Failure::Origin(_) => Some(Rejected::CrossOrigin),
            Failure::Denied(_) => Some(Rejected::Access),
            Failure::ReplyTableFull | Failure::TableFull { .. } => Some(Rejected::ReplyTable),
            Failure::Watch(RegisterError::Full { .. }) => Some(Rejected::Watchers),
            Failure::BusyDisk => Some(Rejected::PastReads),
            Failure::AnswersOut => Some(Rejected::AnswerBytes),
            Failure::TooManyBackups => Some(Rejected::Backups),
            Failure::Body(BodyError::TooLarge { .. }) => Some(Rejected::TooLarge),
            Failure::Body(BodyError::Late { .. }) => Some(Rejected::Timeout),
            Failure::Write(WriteError::StorageFull { .. }) => Some(Rejected::Storage),
            Failure::Write(WriteError::Unavailable(Unavailable::Overloaded { .. }))
            | Failure::Read(ReadError::Unavailable(Unavailable::Overloaded { .. }))
            | Failure::Admin(AdminError::Unavailable(Unavailable::Overloaded { .. })) => {
                Some(Rejected::EngineQueue)
            }
            _ => None,
        }
    }

    /// Whether another attempt may succeed, perhaps at another node: it is answered with a 503.
    pub(super) fn may_pass(&self) -> bool {
        self.verdict().code.status() == StatusCode::SERVICE_UNAVAILABLE
    }

    /// The problem document; `write`: the request was a write.
    pub fn problem(&self, write: bool) -> Problem {
        let Verdict { code, outcome } = self.verdict();
        Problem { outcome: write.then_some(outcome), ..Problem::new(code, self.to_string()) }
    }

    /// The problem document as an answer.
    pub(super) fn answer(self, write: bool) -> Answer {
        if let Failure::Denied(denied) = &self {
            return refuse_caller(denied, write);
        }
        let mut problem = self.problem(write);
        // Every code has a valid status.
        let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut answer = Answer::new(status);
        if status == StatusCode::SERVICE_UNAVAILABLE {
            answer.retry_after = true;
        }
        match self {
            Failure::PreconditionFailed { current_revision, replayed } => {
                problem.current_revision = Some(current_revision);
                answer.replayed = replayed;
            }
            Failure::LockLost { replayed } => answer.replayed = replayed,
            Failure::Compacted { oldest } | Failure::EventsCompacted { oldest } => {
                problem.oldest_revision = Some(oldest);
            }
            Failure::Txn { path, .. } | Failure::NoLease { path: Some(path), .. } => {
                problem.path = Some(path)
            }
            Failure::KeyTooLong { limit_bytes, .. }
            | Failure::KeyEmpty { limit_bytes, .. }
            | Failure::Body(BodyError::TooLarge { limit_bytes, .. }) => {
                problem.limit_bytes = Some(limit_bytes as u64);
            }
            Failure::KeyNotFound { revision, age_ms, .. } => {
                answer.revision = revision;
                answer.age_ms = age_ms;
                answer.vary_accept = true;
            }
            Failure::Method { allow, .. } => answer.allow = Some(allow),
            Failure::NotReady(checks) => problem.checks = checks,
            _ => {}
        }
        // Serialising strings, numbers and closed enums cannot fail; even then, the status would still be right.
        answer.body = AnswerBody::Whole(serde_json::to_vec(&problem).unwrap_or_default().into());
        answer.content_type = Some(HeaderValue::from_static(CONTENT_TYPE));
        answer
    }
}

fn refuse_caller(denied: &Denied, write: bool) -> Answer {
    let problem = AccessProblem { outcome: write.then_some(Outcome::NotApplied), ..denied.problem() };
    let mut answer = Answer::new(StatusCode::from_u16(problem.status).unwrap_or(StatusCode::FORBIDDEN));
    answer.body = AnswerBody::Whole(serde_json::to_vec(&problem).unwrap_or_default().into());
    answer.content_type = Some(HeaderValue::from_static(CONTENT_TYPE));
    answer.retry_after = answer.status == StatusCode::SERVICE_UNAVAILABLE;
    if answer.status == StatusCode::UNAUTHORIZED {
        answer.more.push((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Balsa\"")));
    }
    answer
}

fn describe_current(current_revision: u64) -> String {
    match current_revision {
        0 => "the condition does not hold: the key does not exist".to_owned(),
        revision => format!("the condition does not hold: the key's revision is {revision}"),
    }
}

fn describe_lost(replayed: bool) -> &'static str {
    if replayed {
        "an earlier attempt of this request took a place in the lock's queue, which is gone: it was released, or its lease or \
         its waiting time ended; it may have held the lock"
    } else {
        "the request's place in the lock's queue is gone: it was released, or its lease or its waiting time ended"
    }
}

fn describe_checks(checks: &[Check]) -> String {
    let failed: Vec<&str> = checks.iter().filter(|c| !c.ok).map(|c| c.detail.as_str()).collect();
    format!("not ready: {}", failed.join("; "))
}

/// Turns the result of a command that did not succeed into a failure.
pub(super) fn refusal(applied: Applied, replayed: bool) -> Failure {
    match applied {
        Applied::PreconditionFailed(command::PreconditionFailed { current_revision }) => {
            Failure::PreconditionFailed { current_revision, replayed }
        }
        Applied::SessionExpired(_) => Failure::SessionExpired,
        Applied::RequestMismatch(_) => Failure::RequestMismatch,
        Applied::ReplyTableFull(_) => Failure::ReplyTableFull,
        Applied::TxnRefused(command::TxnRefused { path, why }) => Failure::Txn { path, why },
        Applied::Forbidden(missing) => Denied::revoked("", missing).into(), // see `Call::write`
        Applied::NoLease(command::NoLease { lease, path }) => {
            Failure::NoLease { lease, path: (!path.is_empty()).then_some(path) }
        }
        Applied::LockBusy(_) => Failure::LockBusy { advice: "; set `wait` to wait for it" },
        Applied::LimitMet(met) => Failure::TableFull {
            what: match met.limit() {
                command::Limit::Leases => "leases",
                command::Limit::LeasedKeys => "keys with leases",
                command::Limit::Locks => "places in lock queues",
                command::Limit::Roles => "roles",
                command::Limit::Tokens => "tokens",
            },
        },
        Applied::Txn(_)
        | Applied::RangeDeleted(_)
        | Applied::LeaseLasts(_)
        | Applied::LeaseEnded(_)
        | Applied::Expired(_)
        | Applied::LockPlace(_)
        | Applied::LockReleased(_)
        | Applied::Put(_)
        | Applied::Delete(_)
        | Applied::Clear(_)
        | Applied::SessionOpened(_)
        | Applied::AccessChanged(_)
        | Applied::Steps(_)
        | Applied::Refused(_)
        | Applied::Compacted(_)
        | Applied::FeatureLevel(_) => Failure::Misfit,
    }
}
