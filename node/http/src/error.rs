//! Translates errors into problem documents (RFC 9457).
//!
//! The status, the code and the outcome of every error are decided here. The outcome tells a client whether
//! its failed write was applied, so only responses to writes contain it.

use crate::body::BodyError;
use crate::conditions::ConditionError;
use crate::headers::{AppliedAge, Replayed, Revision, VARY_ACCEPT};
use crate::query::QueryError;
use crate::request_id::RequestIdError;
use axum::Json;
use axum::http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use balsa_engine::limit::Limit;
use balsa_engine::request::AdminError;
use balsa_service::{AccessError, Error, ErrorReport, required_permission};
use balsa_shell::watch::RegisterError;
use balsa_status::error::{classify_write, limit_code, read_code, unavailable_code};
use balsa_wire::access::AccessProblem;
use balsa_wire::header::{TIMEOUT_MS_MAX, TIMEOUT_MS_MIN};
use balsa_wire::history::Denial;
use balsa_wire::percent::DecodeError;
use balsa_wire::problem::{self, AccessCode, Code, ExtraCode, Outcome, Problem};
use serde::Serialize;
use std::sync::Arc;

/// An error of the HTTP API: either from the service layer, or specific to HTTP.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    /// The service layer rejected the request or could not complete it.
    #[error(transparent)]
    Service(#[from] Error),
    /// The request is meant for another cluster.
    #[error("`expected_cluster` names another cluster than this node's, which is {}", own.as_deref().unwrap_or("none yet"))]
    WrongCluster { own: Option<String> },
    /// The request path cannot be percent-decoded.
    #[error("the path cannot be decoded: {0}")]
    Path(DecodeError),
    /// The request's URL contains a `#`.
    #[error("the request's path or query contains a `#`; write it as %23")]
    Fragment,
    /// The name is reserved, so it cannot be used as a key at `/{key}`.
    #[error("`{name}` is a reserved name at the root; /v1/kv/{{key}} accepts any key: use /v1/kv/{name}")]
    ReservedName { name: &'static str },
    /// The query string is invalid.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// A conditional header such as `If-Match` is invalid.
    #[error(transparent)]
    Condition(#[from] ConditionError),
    /// The `Idempotency-Key` or `Balsa-Session` header is invalid.
    #[error(transparent)]
    RequestId(#[from] RequestIdError),
    /// The request body is invalid.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// A field of the body has an invalid value.
    #[error("{0}")]
    Field(String),
    /// Nothing is served at this path.
    #[error("{0}")]
    NoSuchRoute(&'static str),
    /// The path does not support the method.
    #[error("{method} is not allowed here; allowed: {allow}{hint}")]
    Method { method: String, allow: &'static str, hint: &'static str },
    /// The key does not exist.
    #[error("the key does not exist at revision {revision}{hint}")]
    KeyNotFound { revision: u64, age_ms: Option<u64>, hint: &'static str },
    /// The events that a watch requests have been compacted.
    #[error(
        "the events up to revision {oldest} have been compacted; read the current state, then watch from the revision after it"
    )]
    EventsCompacted { oldest: u64 },
    /// No readable revision is known to be as old as the requested time.
    #[error("history does not cover this time: {coverage}")]
    TimeNotCovered { coverage: String, oldest: u64 },
    /// A query parameter is invalid or missing, or conflicts with another parameter.
    #[error("{0}")]
    Parameters(&'static str),
    /// The `Last-Event-ID` header is invalid.
    #[error("Last-Event-ID must be a revision: the `id` of the last event received")]
    LastEventId,
    /// The `Balsa-Owner` header is invalid.
    #[error("Balsa-Owner must be percent-encoded text of at most 256 bytes")]
    Owner,
    /// The `Balsa-Fences` or `Balsa-Leased-Keys` header is invalid.
    #[error("{0}")]
    Holdings(&'static str),
    /// The `Balsa-Timeout-Ms` header is invalid.
    #[error("Balsa-Timeout-Ms must be a number of milliseconds from {TIMEOUT_MS_MIN} to {TIMEOUT_MS_MAX}")]
    Timeout,
    /// The request's headers did not arrive in time.
    #[error("{}", Limit::HeadTime)]
    Head,
    /// The metrics could not be written.
    #[error("cannot write the metrics: {0}")]
    Metrics(String),
}

/// Renders the error without the field that says whether a write was applied. The error is also attached to
/// the response, so that the middleware can record it and add that field for a write.
impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let mut response = self.to_response(None);
        response.extensions_mut().insert(Arc::new(self));
        response
    }
}

impl HttpError {
    /// Returns whether a retry may succeed, perhaps on another node.
    pub(crate) fn is_transient(&self) -> bool {
        self.code().status() == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Returns whether a write that failed with this error may have been applied.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            HttpError::Service(
                // With these errors the write's outcome is unknown: an earlier attempt may have held the
                // lock, or may have been applied.
                Error::LockLost { replayed: true }
                | Error::SessionExpired
                | Error::Admin(AdminError::Unknown { .. })
                | Error::EngineTimeout
                | Error::UnexpectedReply,
            ) => Outcome::Unknown,
            HttpError::Service(Error::Write(error)) => classify_write(error).1,
            _ => Outcome::NotApplied,
        }
    }

    /// Returns the report of this error for the metrics and the logs.
    pub(crate) fn report(&self) -> ErrorReport {
        match self {
            HttpError::Service(error) => error.report(),
            HttpError::Body(BodyError::TooLarge { limit, .. }) => (*limit).into(),
            HttpError::Body(BodyError::Late { .. }) => Limit::BodyTime.into(),
            HttpError::Head => Limit::HeadTime.into(),
            HttpError::Metrics(_) => {
                ErrorReport { internal: Some(self.to_string()), ..ErrorReport::default() }
            }
            _ => ErrorReport::default(),
        }
    }

    /// Renders the error as a response with a problem document (RFC 9457).
    pub(crate) fn to_response(&self, outcome: Option<Outcome>) -> Response {
        if let HttpError::Service(Error::Access(denied)) = self {
            let problem = AccessProblem { outcome, ..access_problem(denied) };
            return problem_response(problem.status, &problem);
        }

        let problem = Problem { outcome, ..self.problem() };
        match self {
            HttpError::WrongCluster { .. } => return extra_response(ExtraCode::WrongCluster, problem),
            HttpError::Service(Error::NotACounter { .. }) => {
                return extra_response(ExtraCode::NotACounter, problem);
            }
            _ => {}
        }

        // Some errors have headers of their own.
        let response = problem_response(problem.status, &problem);
        match *self {
            HttpError::Service(
                Error::PreconditionFailed { replayed, .. }
                | Error::KeysChanged { replayed }
                | Error::LockLost { replayed },
            ) => (Replayed(replayed), response).into_response(),
            HttpError::KeyNotFound { revision, age_ms, .. } => {
                (Revision(revision), AppliedAge(age_ms), VARY_ACCEPT, response).into_response()
            }
            HttpError::Method { allow, .. } => ([(ALLOW, allow)], response).into_response(),
            _ => response,
        }
    }

    /// Returns the message for the client, which names any limit that the request has reached.
    pub(crate) fn detail(&self) -> String {
        self.report().limit.map_or_else(|| self.to_string(), |limit| limit.annotate(self))
    }

    /// Returns the problem document, with the fields that are specific to this error.
    fn problem(&self) -> Problem {
        let mut problem = Problem::new(self.code(), self.detail());
        match self {
            HttpError::Service(Error::PreconditionFailed { current_revision, .. }) => {
                problem.current_revision = Some(*current_revision);
            }
            HttpError::Service(Error::Compacted { oldest })
            | HttpError::EventsCompacted { oldest }
            | HttpError::TimeNotCovered { oldest, .. } => {
                problem.oldest_revision = Some(*oldest);
            }
            HttpError::Service(Error::Txn { path, .. } | Error::NoLease { path: Some(path), .. }) => {
                problem.path = Some(path.clone());
            }
            HttpError::Service(
                Error::KeyTooLong { limit_bytes, .. } | Error::KeyEmpty { limit_bytes, .. },
            )
            | HttpError::Body(BodyError::TooLarge { limit_bytes, .. }) => {
                problem.limit_bytes = Some(*limit_bytes as u64);
            }
            HttpError::Service(Error::NotReady(checks)) => problem.checks.clone_from(checks),
            _ => {}
        }
        problem
    }

    fn code(&self) -> Code {
        match self {
            HttpError::Service(error) => service_code(error),
            HttpError::WrongCluster { .. } => Code::Other, // it has an `ExtraCode`
            HttpError::Path(_) | HttpError::Fragment => Code::InvalidKey,
            HttpError::ReservedName { .. } => Code::ReservedName,
            HttpError::Query(QueryError::Unknown { .. }) => Code::UnknownParameter,
            HttpError::Query(_) | HttpError::Parameters(_) => Code::InvalidParameter,
            HttpError::Condition(_) => Code::InvalidCondition,
            HttpError::RequestId(_)
            | HttpError::LastEventId
            | HttpError::Owner
            | HttpError::Holdings(_)
            | HttpError::Timeout
            | HttpError::Body(BodyError::ContentType) => Code::InvalidHeader,
            HttpError::Body(BodyError::TooLarge { .. }) => Code::TooLarge,
            HttpError::Body(BodyError::Incomplete) => Code::IncompleteBody,
            HttpError::Body(BodyError::Late { .. }) | HttpError::Head => Code::RequestTimeout,
            HttpError::Body(BodyError::Json { .. }) | HttpError::Field(_) => Code::InvalidJson,
            HttpError::Body(BodyError::UnknownField { .. }) => Code::UnknownMember,
            HttpError::Body(BodyError::Form | BodyError::Encoded) => Code::UnsupportedMediaType,
            HttpError::NoSuchRoute(_) => Code::NoSuchRoute,
            HttpError::Method { .. } => Code::MethodNotAllowed,
            HttpError::KeyNotFound { .. } => Code::KeyNotFound,
            HttpError::EventsCompacted { .. } | HttpError::TimeNotCovered { .. } => Code::Compacted,
            HttpError::Metrics(_) => Code::Internal,
        }
    }
}

fn service_code(error: &Error) -> Code {
    match error {
        Error::KeyEmpty { .. } => Code::InvalidKey,
        Error::KeyTooLong { .. } => Code::KeyTooLong,
        Error::Origin(_) => Code::CrossOrigin,
        Error::Access(_) => Code::Other, // access errors get their codes from `access_problem`
        Error::ClusterKeyRequired
        | Error::DeclaredRole
        | Error::PrefixRule(_)
        | Error::Admin(AdminError::Rejected(_)) => Code::ChangeRefused,
        Error::Compacted { .. } => Code::Compacted,
        Error::FutureRevision { .. } => Code::FutureRevision,
        Error::Watch(RegisterError::Closed) => Code::Stopping,
        Error::Watch(RegisterError::Full { .. }) | Error::TooManyConnections => Code::Overloaded,
        Error::PreconditionFailed { .. }
        | Error::KeysChanged { .. }
        | Error::RolesChanged
        | Error::PermanentKey => Code::PreconditionFailed,
        Error::Txn { .. } => Code::InvalidTxn,
        Error::NoLease { .. } | Error::NotRegistered { .. } => Code::LeaseNotFound,
        Error::LockBusy { .. } => Code::LockBusy,
        Error::LockLost { .. } | Error::Fenced(_) => Code::LockLost,
        Error::NotACounter { .. } => Code::Other, // it has an `ExtraCode`
        Error::QuotaExceeded(_) => Code::StorageFull,
        Error::Limit(limit) => limit_code(*limit),
        Error::SessionExpired => Code::SessionExpired,
        Error::RequestMismatch => Code::RequestMismatch,
        Error::Write(error) => classify_write(error).0,
        Error::Read(error) => read_code(error),
        Error::Admin(AdminError::Unavailable(why)) => unavailable_code(why),
        Error::Admin(AdminError::Unknown { .. }) | Error::EngineTimeout => Code::OutcomeUnknown,
        Error::Admin(AdminError::NoSuchMember(_)) => Code::NoSuchMember,
        Error::Admin(AdminError::Busy) => Code::MembershipBusy,
        Error::NotAlive => Code::NotAlive,
        Error::NotReady(_) => Code::NotReady,
        Error::Store(_) | Error::UnexpectedReply => Code::Internal,
    }
}

fn access_problem(denied: &AccessError) -> AccessProblem {
    let (code, missing) = match denied {
        AccessError::Unauthenticated { missing, .. } => (AccessCode::CredentialsRequired, Some(missing)),
        AccessError::InvalidCredentials(_)
        | AccessError::UnacceptableToken(_)
        | AccessError::ExpiredToken(_)
        | AccessError::UnknownToken(_)
        | AccessError::EndedLogin => (AccessCode::CredentialsInvalid, None),
        AccessError::PlaintextToken { .. } | AccessError::PlaintextPassword => {
            (AccessCode::CredentialsInClear, None)
        }
        AccessError::Unverifiable { .. } => (AccessCode::CredentialsUnchecked, None),
        AccessError::Forbidden { missing, .. } | AccessError::Revoked { missing, .. } => {
            (AccessCode::Forbidden, Some(missing))
        }
    };
    AccessProblem {
        needs: missing.and_then(|missing| required_permission(missing)),
        ..AccessProblem::new(code, denied.to_string())
    }
}

/// Describes an access error for a response that only predicts it.
pub(crate) fn denial(denied: &AccessError) -> Denial {
    let AccessProblem { code, detail, .. } = access_problem(denied);
    Denial { code: code.about().code.to_owned(), detail }
}

/// Renders a problem with a code that its field `code` cannot hold.
fn extra_response(code: ExtraCode, problem: Problem) -> Response {
    let about = code.about();
    let kind = format!("urn:balsa:problem:{}", about.code);
    let mut body =
        serde_json::json!(Problem { kind, title: about.title.to_owned(), status: about.status, ..problem });
    body["code"] = about.code.into();
    problem_response(about.status, &body)
}

fn problem_response(status: u16, problem: &impl Serialize) -> Response {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (status, Json(problem)).into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(problem::CONTENT_TYPE));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    } else if status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Balsa\""));
    }
    response
}
