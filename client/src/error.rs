//! The error types of the client.
//!
//! A write error states the write's outcome: not applied, applied, or unknown. The client never guesses: any
//! outcome that it cannot prove is [`WriteError::Unknown`].

use balsa_wire::address;
use balsa_wire::problem::{Code, Outcome, Problem};
use balsa_wire::secrets::masked;
use std::path::PathBuf;

/// The underlying reason why a call failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Cause {
    /// A node returned an error as a problem document (RFC 9457).
    #[error("{} ({})", .0.detail, .0.code_text())]
    Problem(Box<Problem>),
    /// A node did not respond, or the connection broke during its response.
    #[error("no answer from {endpoint}: {error}")]
    NoAnswer {
        /// The endpoint that the request was sent to.
        endpoint: String,
        /// A description of the connection error.
        error: String,
    },
    /// The response did not come from a Balsa node, or this version of the client cannot parse it.
    #[error("{endpoint} did not answer like a Balsa node: {what}")]
    Foreign {
        /// The endpoint that sent the response.
        endpoint: String,
        /// A description of what is wrong with the response.
        what: String,
    },
    /// The deadline passed before any response arrived.
    #[error("no answer before the deadline")]
    Deadline,
    /// The request is not valid and was not sent.
    #[error("{0}")]
    Invalid(String),
}

impl Cause {
    /// Returns the problem document, if a node sent one.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Cause::Problem(problem) => Some(problem),
            _ => None,
        }
    }

    /// Returns the stable error code, if a node sent a problem document.
    pub fn code(&self) -> Option<Code> {
        self.problem().map(|problem| problem.code)
    }
}

/// The error of a failed read.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the read failed: {cause}")]
pub struct ReadError {
    /// The reason why the last attempt of the read failed.
    pub cause: Cause,
}

/// The error of a failed write. The variant says whether the write was applied.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WriteError {
    /// The write had no effect and never will.
    #[error("not applied: {0}")]
    NotApplied(Cause),
    /// The write was applied, but its response could not be read.
    #[error("applied, but the answer was lost: {0}")]
    Applied(Cause),
    /// The write may or may not have been applied; read the key to find out. This is rare, because writes are
    /// retried until the deadline.
    #[error("unknown whether applied: {0}")]
    Unknown(Cause),
}

impl WriteError {
    /// Returns whether the write was applied, not applied, or has an unknown outcome.
    pub fn outcome(&self) -> Outcome {
        match self {
            WriteError::NotApplied(_) => Outcome::NotApplied,
            WriteError::Applied(_) => Outcome::Applied,
            WriteError::Unknown(_) => Outcome::Unknown,
        }
    }

    /// Returns the reason why the last attempt of the write failed.
    pub fn cause(&self) -> &Cause {
        match self {
            WriteError::NotApplied(cause) | WriteError::Applied(cause) | WriteError::Unknown(cause) => cause,
        }
    }

    /// Returns the key's current revision if a precondition failed, where 0 means that the key does not
    /// exist.
    pub fn current_revision(&self) -> Option<u64> {
        self.cause().problem().and_then(|problem| problem.current_revision)
    }

    /// Converts the error of one batch to that of an operation which may be partly applied.
    #[doc(hidden)]
    pub fn into_partial(self) -> WriteError {
        let mut cause = self.cause().clone();
        if let Cause::Problem(problem) = &mut cause {
            problem.outcome = Some(Outcome::Unknown);
        }
        WriteError::Unknown(cause)
    }

    #[doc(hidden)]
    pub fn of(outcome: Outcome, cause: Cause) -> WriteError {
        match outcome {
            Outcome::NotApplied => WriteError::NotApplied(cause),
            Outcome::Applied => WriteError::Applied(cause),
            Outcome::Unknown => WriteError::Unknown(cause),
        }
    }
}

/// The error of [`Builder::build`](crate::Builder::build).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// No endpoint was given.
    #[error("no endpoint was given; use one or more, as in http://127.0.0.1:3000,http://127.0.0.1:3001")]
    NoEndpoint,
    /// The given text is not a valid endpoint address.
    #[error("{}", not_an_endpoint(.0))]
    Endpoint(String),
    /// The HTTP client could not be set up, for example because its token or CA certificates are unusable.
    #[error("cannot start the HTTP client: {0}")]
    Http(String),
}

/// An error from loading credentials or configuring TLS. File paths in the message are masked, because users
/// sometimes paste a secret where a path is expected.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("either all endpoints begin with https://, or none")]
    MixedSchemes,
    #[error("{}", masked(&format!("the token in {} cannot be read: {error}", path.display())))]
    TokenFile { path: PathBuf, error: std::io::Error },
    #[cfg(not(feature = "tls"))]
    #[error("https:// needs balsa-client with its feature `tls`")]
    TlsDisabled,
    #[cfg(feature = "tls")]
    #[error("for https://, set BALSA_CA to the file that `balsa-node ca` prints{}", ca_variable_problems())]
    NoCa,
    #[cfg(feature = "tls")]
    #[error("{}", masked(&format!("the certificates {} cannot be read: {error}", path.display())))]
    CaFile { path: PathBuf, error: std::io::Error },
    #[cfg(feature = "tls")]
    #[error("{}", path.as_ref().map_or_else(
        || format!("{error}{}", ca_variable_problems()),
        |path| format!("{}: {error}", path.display()),
    ))]
    InvalidCa { path: Option<PathBuf>, error: InvalidCa },
    #[cfg(feature = "tls")]
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// The reason why PEM text cannot serve as a trust store.
#[cfg(feature = "tls")]
#[derive(Debug, thiserror::Error)]
pub enum InvalidCa {
    #[error("there are no certificates to trust; `balsa-node ca` prints them")]
    Empty,
    #[error("the certificates are damaged: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("the certificates are damaged: {0}")]
    Certificate(#[from] rustls::Error),
    #[error("the certificates are damaged: {0}")]
    Verifier(#[from] rustls::client::VerifierBuilderError),
}

impl SetupError {
    /// Converts to the public error type, which carries only the message.
    pub(crate) fn into_build_error(self) -> BuildError {
        BuildError::Http(self.to_string())
    }
}

fn not_an_endpoint(text: &str) -> String {
    let why = address::with_path(text).err().unwrap_or_else(|| "use HOST:PORT".to_owned());
    format!("`{text}` is not an endpoint: {why}")
}

/// Describes what is wrong with the variables that the system's trust store depends on.
pub(crate) fn ca_variable_problems() -> String {
    balsa_wire::ca_variables::problems(&["SSL_CERT_FILE", "CURL_CA_BUNDLE"])
}
