//! Translates errors into the gRPC codes and messages that etcd's clients expect.

use balsa_engine::limit::Limit;
use balsa_engine::request::{AdminError, ReadError, Unavailable, WriteError};
use balsa_service::{AccessError, Error, ErrorReport};
use balsa_status::error::limit_code;
use balsa_store::EtcdTxnError;
use balsa_store::command::{CommandResult, RejectReason};
use balsa_wire::problem;
use hyper::StatusCode;
use serde::Serialize;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The start of etcd's own messages, which its clients compare verbatim.
const ETCD_PREFIX: &str = "etcdserver: ";
/// etcd's message for a full store.
const NO_SPACE: &str = "mvcc: database space exceeded";

/// An error of the etcd API: a gRPC status, which the JSON gateway writes as JSON.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct EtcdError {
    pub(crate) code: Code,
    /// The error message, which etcd's clients compare verbatim.
    pub(crate) message: String,
    /// The error report for the metrics and the logs. Boxed to keep `Result`s small.
    pub(crate) report: Box<ErrorReport>,
}

impl EtcdError {
    /// Returns whether a write was rejected for lack of space.
    pub(crate) fn is_storage_full(&self) -> bool {
        self.message.strip_prefix(ETCD_PREFIX) == Some(NO_SPACE)
    }

    /// Creates an error with one of etcd's own messages, adding the prefix `etcdserver: `.
    pub(crate) fn new(code: Code, message: &str) -> EtcdError {
        EtcdError::plain(code, format!("{ETCD_PREFIX}{message}"))
    }

    /// Creates an error whose message is used as given, without etcd's prefix.
    pub(crate) fn plain(code: Code, message: impl ToString) -> EtcdError {
        EtcdError { code, message: message.to_string(), report: Box::default() }
    }

    /// Returns whether a retry may succeed, perhaps on another node.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::ResourceExhausted)
    }

    pub(crate) fn no_leader() -> EtcdError {
        EtcdError::new(Code::Unavailable, "no leader")
    }

    pub(crate) fn stopped() -> EtcdError {
        EtcdError::new(Code::Unavailable, "server stopped")
    }

    pub(crate) fn invalid_token() -> EtcdError {
        EtcdError::new(Code::Unauthenticated, "invalid auth token")
    }

    /// Adapts the error to a watch stream. After a transient error, the client should resume its watches on
    /// another node. But any message other than "server stopped" ends the watches for good, so "no leader" is
    /// only sent to a client that `needs_leader`.
    pub(crate) fn for_watches(self, needs_leader: bool) -> EtcdError {
        let keeps_message = !self.is_transient() || (needs_leader && self == EtcdError::no_leader());
        if keeps_message { self } else { EtcdError { report: self.report, ..EtcdError::stopped() } }
    }

    /// Records that the request has reached `limit`, and names it in the message unless that is etcd's own.
    pub(crate) fn at(mut self, limit: Limit) -> EtcdError {
        if !self.message.starts_with(ETCD_PREFIX) {
            self.message = limit.annotate(&self.message);
        }
        self.report.limit = Some(limit);
        self
    }

    pub(crate) fn too_large(limit: Limit) -> EtcdError {
        EtcdError { report: Box::new(limit.into()), ..EtcdError::invalid("request is too large") }
    }

    pub(crate) fn invalid(message: &str) -> EtcdError {
        EtcdError::new(Code::InvalidArgument, message)
    }

    pub(crate) fn precondition(message: &str) -> EtcdError {
        EtcdError::new(Code::FailedPrecondition, message)
    }

    pub(crate) fn invalid_management() -> EtcdError {
        EtcdError::invalid("invalid auth management")
    }

    pub(crate) fn no_lease() -> EtcdError {
        EtcdError::new(Code::NotFound, "requested lease not found")
    }

    /// Creates the error for an etcd feature that Balsa offers through `command` instead.
    pub(crate) fn unimplemented(what: &str, command: &str) -> EtcdError {
        EtcdError::plain(
            Code::Unimplemented,
            format!("Balsa does not support {what} through the etcd API: use `{command}`"),
        )
    }

    /// Creates the error for a reply from the store that does not match the call.
    pub(crate) fn unexpected_reply() -> EtcdError {
        Error::UnexpectedReply.into()
    }

    /// Converts the result of a command that the store rejected into an etcd error.
    pub(crate) fn from_reply(result: CommandResult) -> EtcdError {
        match result {
            CommandResult::NoLease(_) => EtcdError::no_lease(),
            CommandResult::Rejection(rejected) => rejected.why().into(),
            CommandResult::RequestMismatch(_) => EtcdError::plain(
                Code::InvalidArgument,
                "this idempotency-key was used for another request, so this one was not applied; give each write its own key",
            ),
            CommandResult::LimitReached(_)
            | CommandResult::QuotaExceeded(_)
            | CommandResult::ReplyTableFull(_) => Error::from_reply(result, false).into(),
            _ => EtcdError::unexpected_reply(),
        }
    }
}

impl From<RejectReason> for EtcdError {
    fn from(why: RejectReason) -> EtcdError {
        match why {
            RejectReason::NoKey => EtcdError::invalid("key not found"),
            RejectReason::Compacted => {
                EtcdError::new(Code::OutOfRange, "mvcc: required revision has been compacted")
            }
            RejectReason::Future => {
                EtcdError::new(Code::OutOfRange, "mvcc: required revision is a future revision")
            }
            RejectReason::TooLarge => EtcdError::plain(
                Code::ResourceExhausted,
                "too many or too large keys for one call: read page by page with a limit; delete smaller ranges, without previous values, or \
                 with `balsa delete-prefix`",
            )
            .at(Limit::EtcdResultSize),
            RejectReason::LeaseExists => EtcdError::new(Code::FailedPrecondition, "lease already exists"),
            RejectReason::Twice => EtcdError::invalid("duplicate key given in txn request"),
            RejectReason::HeldThroughHttp => EtcdError::plain(
                Code::FailedPrecondition,
                "the lock is held through Balsa's HTTP API, and `balsa locks` shows its holder; try again later",
            ),
            RejectReason::HeldThroughEtcd | RejectReason::PermanentKey | RejectReason::LockLost => {
                EtcdError::unexpected_reply()
            }
        }
    }
}

impl From<EtcdTxnError> for EtcdError {
    fn from(error: EtcdTxnError) -> EtcdError {
        match error {
            EtcdTxnError::RejectReason(why) => why.into(),
            EtcdTxnError::NoLease(_) => EtcdError::no_lease(),
            EtcdTxnError::Store(error) => Error::from(error).into(),
        }
    }
}

/// etcd's clients retry reads that fail with `Unavailable`. Where etcd has no message for an error, Balsa's
/// own is used.
impl From<Error> for EtcdError {
    fn from(error: Error) -> EtcdError {
        let unavailable = |why: &Unavailable| match why {
            Unavailable::Damaged => (Code::Unavailable, "this member's store is damaged"),
            Unavailable::NoLeader => (Code::Unavailable, "no leader"),
            Unavailable::Overloaded(_) => (Code::ResourceExhausted, "too many requests"),
            Unavailable::Stopping | Unavailable::Removed { .. } | Unavailable::Diverged { .. } => {
                (Code::Unavailable, "server stopped")
            }
        };

        // An empty message means that etcd has none for this error.
        let (code, message) = match &error {
            Error::Read(ReadError::Unavailable(why))
            | Error::Write(WriteError::Unavailable(why))
            | Error::Admin(AdminError::Unavailable(why)) => unavailable(why),
            Error::Read(ReadError::NotConfirmed)
            | Error::Write(WriteError::Unknown { .. } | WriteError::Overwritten)
            | Error::Admin(AdminError::Unknown { .. })
            | Error::EngineTimeout => (Code::Unavailable, "request timed out"),
            Error::Write(WriteError::StorageFull { .. }) => (Code::ResourceExhausted, NO_SPACE),
            Error::Limit(Limit::BackupFlushTime | Limit::PinnedFiles) => (Code::Unavailable, ""),
            Error::Limit(Limit::Backups) => (Code::ResourceExhausted, ""),
            Error::Limit(limit) if limit_code(*limit) == problem::Code::Overloaded => {
                (Code::ResourceExhausted, "too many requests")
            }
            Error::Limit(_) | Error::QuotaExceeded(_) => (Code::ResourceExhausted, ""),
            Error::Access(AccessError::Unauthenticated { .. }) => {
                (Code::Unauthenticated, "user name is empty")
            }
            Error::Access(AccessError::Forbidden { .. } | AccessError::Revoked { .. }) => {
                (Code::PermissionDenied, "permission denied")
            }
            Error::TooManyConnections
            | Error::NotAlive
            | Error::NotReady(_)
            | Error::Admin(AdminError::Busy)
            | Error::Access(AccessError::Unverifiable { .. })
            | Error::Write(WriteError::FeatureLevel { .. }) => (Code::Unavailable, ""),
            // etcd's own message would make the client log in again, which cannot help.
            Error::Access(AccessError::UnacceptableToken(_)) => (Code::Unauthenticated, ""),
            Error::Access(_) => (Code::Unauthenticated, "invalid auth token"),
            Error::Admin(AdminError::Rejected(_) | AdminError::NoSuchMember(_)) | Error::DeclaredRole => {
                (Code::FailedPrecondition, "")
            }
            Error::Origin(_) => (Code::PermissionDenied, ""),
            Error::KeyTooLong { .. } => (Code::InvalidArgument, ""),
            _ => (Code::Internal, ""),
        };

        let mut translated =
            if message.is_empty() { EtcdError::plain(code, &error) } else { EtcdError::new(code, message) };
        *translated.report = error.report();
        match translated.report.limit {
            Some(limit) => translated.at(limit),
            None => translated,
        }
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        let mut status = Status::new(error.code, error.message);
        if let Some(limit) = error.report.limit {
            status.metadata_mut().insert("balsa-limit", MetadataValue::from_static(limit.name()));
            status.metadata_mut().insert("balsa-setting", MetadataValue::from_static(limit.setting()));
        }
        status
    }
}

impl EtcdError {
    /// Returns the HTTP status that corresponds to the error's gRPC code.
    pub(crate) fn http_status(&self) -> StatusCode {
        match self.code {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the error as the JSON gateway writes it.
    pub(crate) fn to_json(&self) -> ErrorBody {
        let denial = self.report.denied.as_ref().map(ToString::to_string);
        let detail = denial.or_else(|| self.report.limit.map(|limit| limit.annotate(limit)));
        ErrorBody { code: self.code as i32, detail, message: self.message.clone() }
    }
}

/// The JSON gateway's representation of an error.
#[derive(Serialize)]
pub(crate) struct ErrorBody {
    code: i32,
    /// Balsa's explanation of a denial or a limit, in addition to etcd's message.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    message: String,
}
