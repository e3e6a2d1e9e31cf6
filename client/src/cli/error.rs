//! Why a command did not succeed, and the exit code that says so.

use crate::{Cause, ReadError, WatchError, WriteError, bench, failover};
use balsa_wire::problem::{Code, Outcome, Problem};
use std::borrow::Cow;

/// Not applied: refused, not found, or it reached no node.
pub const EXIT_NOT_APPLIED: u8 = 1;
/// The arguments make no sense; no node was asked.
pub const EXIT_USAGE: u8 = 2;
/// It is unknown whether a write was applied, or nobody could answer a read.
pub const EXIT_UNKNOWN: u8 = 3;

/// Why a command did not succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    /// The arguments make no sense, or name something that cannot be read.
    #[error("{0}")]
    Usage(String),
    /// What was asked for is not there, or a test or a command failed.
    #[error("{0}")]
    Failed(String),
    /// There is no such key.
    #[error("{}", no_key(key, *at))]
    NoKey {
        /// The key.
        key: String,
        /// The revision that was asked for; `None`: now.
        at: Option<u64>,
    },
    /// Some changes were made, and the others not.
    #[error("{done} of {all} changes were made, and the others not: {why}")]
    Partly {
        /// How many were made.
        done: usize,
        /// How many there are.
        all: usize,
        /// What kept the next one from being made.
        why: String,
    },
    /// Nobody could say what was asked.
    #[error("{0}")]
    Unanswered(Box<CliError>),
    #[error(transparent)]
    Read(#[from] ReadError),
    /// There is no backup, whatever the reason.
    #[error(transparent)]
    Backup(ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// Whoever read the output went away before its end: there is nobody to tell.
    #[error("nobody reads the output any more")]
    OutputClosed,
}

fn no_key(key: &str, at: Option<u64>) -> String {
    match at {
        None => format!("there is no key `{key}`"),
        Some(revision) => format!("there was no key `{key}` at revision {revision}"),
    }
}

impl CliError {
    /// Returns whether the last attempt of a read or write got no response.
    pub(super) fn is_unanswered_attempt(&self) -> bool {
        match self {
            CliError::Unanswered(error) => error.is_unanswered_attempt(),
            CliError::Read(error) => matches!(error.cause, Cause::NoAnswer { .. }),
            CliError::Write(error) => matches!(error.cause(), Cause::NoAnswer { .. }),
            _ => false,
        }
    }

    pub(super) fn exit_code(&self) -> u8 {
        match self {
            CliError::Usage(_) => EXIT_USAGE,
            CliError::Failed(_)
            | CliError::NoKey { .. }
            | CliError::Backup(_)
            | CliError::Watch(_)
            | CliError::OutputClosed => EXIT_NOT_APPLIED,
            // "There is no such thing" is an answer, "nobody can say" is none.
            CliError::Read(error) if is_refusal(&error.cause) => EXIT_NOT_APPLIED,
            CliError::Read(_) | CliError::Partly { .. } | CliError::Unanswered(_) => EXIT_UNKNOWN,
            CliError::Write(error) => match error.outcome() {
                Outcome::NotApplied => EXIT_NOT_APPLIED,
                Outcome::Applied => 0,
                Outcome::Unknown => EXIT_UNKNOWN,
            },
        }
    }

    /// Whether the cluster may be in trouble.
    pub(super) fn is_of_cluster(&self) -> bool {
        match self {
            CliError::Read(error) | CliError::Backup(error) => !is_refusal(&error.cause),
            CliError::Write(error) => !is_refusal(error.cause()),
            _ => false,
        }
    }

    /// The problem document, if the error is of a node.
    pub(super) fn problem(&self) -> Option<Cow<'_, Problem>> {
        let sent = match self {
            CliError::Read(error) | CliError::Backup(error) => error.cause.problem(),
            CliError::Write(error) => error.cause().problem(),
            CliError::Watch(WatchError::Failed(cause)) => cause.problem(),
            CliError::Watch(WatchError::Compacted { oldest_revision }) => {
                return Some(Cow::Owned(self.again(Code::Compacted, Some(*oldest_revision))));
            }
            CliError::NoKey { .. } => return Some(Cow::Owned(self.again(Code::KeyNotFound, None))),
            CliError::Unanswered(why) => return why.problem(),
            CliError::Watch(_)
            | CliError::Usage(_)
            | CliError::Failed(_)
            | CliError::Partly { .. }
            | CliError::OutputClosed => None,
        };
        sent.map(Cow::Borrowed)
    }

    /// The document of an error that the client crate returns as something else.
    fn again(&self, code: Code, oldest_revision: Option<u64>) -> Problem {
        Problem { oldest_revision, ..Problem::new(code, self.to_string()) }
    }
}

impl From<failover::Failure> for CliError {
    fn from(failure: failover::Failure) -> CliError {
        CliError::Failed(failure.0)
    }
}

impl From<bench::Failure> for CliError {
    fn from(failure: bench::Failure) -> CliError {
        CliError::Failed(failure.0)
    }
}

/// Whether asking again would give the same.
pub(super) fn is_refusal(cause: &Cause) -> bool {
    match cause {
        Cause::Problem(problem) => problem.status < 500,
        Cause::Invalid(_) => true,
        Cause::Foreign { .. } | Cause::NoAnswer { .. } | Cause::Deadline => false,
    }
}

/// The error of a write whose answer is needed to go on: if only the answer was lost, that is no success.
pub(super) fn unanswered(error: WriteError) -> CliError {
    match error {
        WriteError::Applied(cause) => WriteError::Unknown(cause).into(),
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_of_writes() {
        let code = |outcome| CliError::from(WriteError::of(outcome, Cause::Deadline)).exit_code();
        assert_eq!([Outcome::NotApplied, Outcome::Applied, Outcome::Unknown].map(code), [1, 0, 3]);
    }
}
