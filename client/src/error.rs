//! Errors of calls.
//!
//! The error of a write says what became of it: not applied, applied, or unknown. The client never guesses: what it
//! cannot prove is [`WriteError::Unknown`].

use balsa_wire::address;
use balsa_wire::problem::{Code, Outcome, Problem};
use balsa_wire::secrets::masked;
use std::path::PathBuf;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Cause {
    /// A node answered with a problem.
    #[error("{} ({})", .0.detail, .0.code_text())]
    Problem(Box<Problem>),
    /// A node did not answer, or the connection broke during its answer.
    #[error("no answer from {endpoint}: {error}")]
    NoAnswer {
        /// Who was asked.
        endpoint: String,
        /// What happened to the connection.
        error: String,
    },
    /// The answer is not one of a Balsa node, or of one that this version does not understand.
    #[error("{endpoint} did not answer like a Balsa node: {what}")]
    Foreign {
        /// Who was asked.
        endpoint: String,
        /// What is wrong with the answer.
        what: String,
    },
    /// The deadline passed before there was an answer.
    #[error("no answer before the deadline")]
    Deadline,
    /// The request is not valid and was not sent.
    #[error("{0}")]
    Invalid(String),
}

impl Cause {
    /// The node's problem document, where there is one.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Cause::Problem(problem) => Some(problem),
            _ => None,
        }
    }

    /// The problem's stable code, where there is one.
    pub fn code(&self) -> Option<Code> {
        self.problem().map(|problem| problem.code)
    }
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the read failed: {cause}")]
pub struct ReadError {
    /// What happened last.
    pub cause: Cause,
}

/// Why a write failed, and what became of it.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WriteError {
    /// It had no effect and never will.
    #[error("not applied: {0}")]
    NotApplied(Cause),
    /// It was applied, but its answer could not be read.
    #[error("applied, but the answer was lost: {0}")]
    Applied(Cause),
    /// It may have been applied; read the key to find out. This is rare, since the write was retried until the deadline.
    #[error("unknown whether applied: {0}")]
    Unknown(Cause),
}

impl WriteError {
    /// What became of the write.
    pub fn outcome(&self) -> Outcome {
        match self {
            WriteError::NotApplied(_) => Outcome::NotApplied,
            WriteError::Applied(_) => Outcome::Applied,
            WriteError::Unknown(_) => Outcome::Unknown,
        }
    }

    /// What happened last.
    pub fn cause(&self) -> &Cause {
        match self {
            WriteError::NotApplied(cause) | WriteError::Applied(cause) | WriteError::Unknown(cause) => cause,
        }
    }

    /// If a condition did not hold: the key's revision, 0 if it does not exist.
    pub fn current_revision(&self) -> Option<u64> {
        self.cause().problem().and_then(|problem| problem.current_revision)
    }

    pub(crate) fn of(outcome: Outcome, cause: Cause) -> WriteError {
        match outcome {
            Outcome::NotApplied => WriteError::NotApplied(cause),
            Outcome::Applied => WriteError::Applied(cause),
            Outcome::Unknown => WriteError::Unknown(cause),
        }
    }
}

/// Why no client could be built.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// No endpoint was given.
    #[error("no endpoint was given; use one or more, as in http://127.0.0.1:3000,http://127.0.0.1:3001")]
    NoEndpoint,
    /// This is not an endpoint.
    #[error("{}", not_an_endpoint(.0))]
    Endpoint(String),
    /// The HTTP library could not start.
    #[error("cannot start the HTTP client: {0}")]
    Http(String),
}

/// An error from loading credentials or configuring TLS. Paths are masked, because users paste secrets in their place.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    #[error("either all endpoints begin with https://, or none")]
    MixedSchemes,
    #[error("{}", masked(&format!("the token in {} cannot be read: {error}", path.display())))]
    TokenFile { path: PathBuf, error: std::io::Error },
    #[cfg(not(feature = "tls"))]
    #[error("https:// needs balsa-client with its feature `tls`")]
    TlsDisabled,
    #[cfg(feature = "tls")]
    #[error("for https://, set BALSA_CA to the file that `balsa-node ca` prints")]
    NoCa,
    #[cfg(feature = "tls")]
    #[error("{}", masked(&format!("the certificates {} cannot be read: {error}", path.display())))]
    CaFile { path: PathBuf, error: std::io::Error },
    #[cfg(feature = "tls")]
    #[error("{}{error}", path.as_ref().map_or_else(String::new, |path| format!("{}: ", path.display())))]
    InvalidCa { path: Option<PathBuf>, error: InvalidCa },
    #[cfg(feature = "tls")]
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// The reason why PEM text cannot serve as a trust store.
#[cfg(feature = "tls")]
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidCa {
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
    let why = address::endpoint(text).err().unwrap_or_else(|| "use HOST:PORT".to_owned());
    format!("`{text}` is not an endpoint: {why}")
}
