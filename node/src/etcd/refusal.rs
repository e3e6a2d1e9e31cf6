//! Why a call fails, in the words that etcd's clients look for.

use crate::http::Denied;
use crate::http::problem::Failure;
use crate::metrics::Rejected;
use balsa_engine::request::{ReadError, Unavailable, WriteError};
use balsa_store::StepsError;
use balsa_store::command::{Answer, Unfit};
use hyper::StatusCode;
use tonic::{Code, Status};

/// A gRPC status, which the gateway writes as JSON.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Refusal {
    pub(super) code: Code,
    /// Clients compare it to the letter.
    pub(super) message: String,
    /// As what metrics count it.
    pub(super) rejected: Option<Rejected>,
    /// Set if it is because of who asks.
    pub(super) denied: Option<Box<Denied>>,
}

impl Refusal {
    /// In etcd's own words.
    pub(super) fn new(code: Code, words: &str) -> Refusal {
        Refusal::plain(code, format!("etcdserver: {words}"))
    }

    /// In any words.
    pub(super) fn plain(code: Code, message: impl ToString) -> Refusal {
        Refusal { code, message: message.to_string(), rejected: None, denied: None }
    }

    /// Whether the same call may succeed in a moment, or at another node.
    pub(super) fn is_passing(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::ResourceExhausted)
    }

    pub(super) fn no_leader() -> Refusal {
        Refusal::new(Code::Unavailable, "no leader")
    }

    pub(super) fn stopped() -> Refusal {
        Refusal::new(Code::Unavailable, "server stopped")
    }

    pub(super) fn invalid_token() -> Refusal {
        Refusal::new(Code::Unauthenticated, "invalid auth token")
    }

    /// The same for a stream of watches. If it is passing, the client is to continue them at another node. But other words than
    /// "server stopped" end them for good, so "no leader" is only for a caller that `needs_leader`.
    pub(super) fn for_watches(self, needs_leader: bool) -> Refusal {
        let stands = !self.is_passing() || (needs_leader && self == Refusal::no_leader());
        if stands { self } else { Refusal { rejected: self.rejected, ..Refusal::stopped() } }
    }

    pub(super) fn too_large() -> Refusal {
        Refusal { rejected: Some(Rejected::TooLarge), ..Refusal::invalid("request is too large") }
    }

    pub(super) fn invalid(words: &str) -> Refusal {
        Refusal::new(Code::InvalidArgument, words)
    }

    pub(super) fn no_lease() -> Refusal {
        Refusal::new(Code::NotFound, "requested lease not found")
    }

    /// Something that etcd has, and Balsa has in another way.
    pub(super) fn instead(what: &str, command: &str) -> Refusal {
        Refusal::plain(Code::Unimplemented, format!("Balsa has no {what} by this API: use `{command}`"))
    }

    /// The answer does not fit the call.
    pub(super) fn misfit() -> Refusal {
        Refusal::plain(Code::Internal, Failure::Misfit)
    }

    /// What was applied instead of what was asked for.
    pub(super) fn of_answer(answer: Answer) -> Refusal {
        match answer {
            Answer::NoLease(_) => Refusal::no_lease(),
            Answer::Refused(refused) => refused.why().into(),
            Answer::LimitMet(met) => Refusal::plain(
                Code::ResourceExhausted,
                format!("the cluster has reached its limit ({:?})", met.limit()),
            ),
            _ => Refusal::misfit(),
        }
    }
}

impl From<Unfit> for Refusal {
    fn from(why: Unfit) -> Refusal {
        match why {
            Unfit::NoKey => Refusal::invalid("key not found"),
            Unfit::Compacted => Refusal::new(Code::OutOfRange, "mvcc: required revision has been compacted"),
            Unfit::Future => Refusal::new(Code::OutOfRange, "mvcc: required revision is a future revision"),
            Unfit::TooLarge => Refusal::plain(
                Code::ResourceExhausted,
                "too many or too large keys for one call: read page by page with a limit; delete smaller ranges, without previous values, or \
                 with `balsa delete-prefix`",
            ),
            Unfit::LeaseExists => Refusal::new(Code::FailedPrecondition, "lease already exists"),
            Unfit::Twice => Refusal::invalid("duplicate key given in txn request"),
        }
    }
}

impl From<StepsError> for Refusal {
    fn from(error: StepsError) -> Refusal {
        match error {
            StepsError::Unfit(why) => why.into(),
            StepsError::NoLease(_) => Refusal::no_lease(),
            StepsError::Store(error) => Failure::Store(error.to_string()).into(),
        }
    }
}

/// A client repeats what is `Unavailable`, if it only reads. Where etcd has no words, the failure's own stand.
impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        let unavailable = |why: &Unavailable| match why {
            Unavailable::NoLeader => (Code::Unavailable, "no leader"),
            Unavailable::Overloaded { .. } => (Code::ResourceExhausted, "too many requests"),
            Unavailable::Stopping | Unavailable::Removed { .. } => (Code::Unavailable, "server stopped"),
        };
        let (code, words) = match &failure {
            Failure::Read(ReadError::Unavailable(why)) | Failure::Write(WriteError::Unavailable(why)) => {
                unavailable(why)
            }
            Failure::Read(ReadError::NotConfirmed)
            | Failure::Write(WriteError::Unknown { .. } | WriteError::Overwritten)
            | Failure::Hangs => (Code::Unavailable, "request timed out"),
            Failure::Write(WriteError::StorageFull { .. }) => {
                (Code::ResourceExhausted, "mvcc: database space exceeded")
            }
            Failure::InFlight(_) | Failure::BusyDisk | Failure::AnswersOut => {
                (Code::ResourceExhausted, "too many requests")
            }
            Failure::Denied(Denied::Unknown { .. }) => (Code::Unauthenticated, "user name is empty"),
            Failure::Denied(Denied::Forbidden { .. } | Denied::Revoked { .. }) => {
                (Code::PermissionDenied, "permission denied")
            }
            Failure::Denied(Denied::Unchecked(_)) | Failure::Write(WriteError::FeatureLevel { .. }) => {
                (Code::Unavailable, "")
            }
            Failure::Denied(_) => (Code::Unauthenticated, "invalid auth token"),
            Failure::Origin(_) => (Code::PermissionDenied, ""),
            Failure::KeyTooLong { .. } => (Code::InvalidArgument, ""),
            _ => (Code::Internal, ""),
        };
        let refusal =
            if words.is_empty() { Refusal::plain(code, &failure) } else { Refusal::new(code, words) };
        let rejected = failure.rejected();
        let denied = if let Failure::Denied(denied) = failure { Some(Box::new(denied)) } else { None };
        Refusal { rejected, denied, ..refusal }
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        Status::new(refusal.code, refusal.message)
    }
}

impl Refusal {
    /// The status that stands for it in HTTP.
    pub(super) fn http_status(&self) -> StatusCode {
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

    /// As the gateway writes it.
    pub(super) fn document(&self) -> serde_json::Value {
        let mut document = serde_json::json!({"code": self.code as i32, "message": self.message});
        if let Some(denied) = &self.denied {
            document["detail"] = denied.to_string().into();
        }
        document
    }
}
