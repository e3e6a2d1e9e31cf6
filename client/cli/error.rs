//! The error type of CLI commands, and its mapping to exit codes.

use balsa_client::internal::Failure;
use balsa_client::{Cause, ReadError, WatchError, WriteError, bench, failover};
use balsa_wire::problem::{Code, Outcome, Problem};
use std::borrow::Cow;

/// Exit code: the request was not applied. It was rejected, its target was not found, or it reached no node.
pub(crate) const EXIT_NOT_APPLIED: u8 = 1;
/// Exit code: the arguments are invalid, and no request was sent.
pub(crate) const EXIT_USAGE: u8 = 2;
/// Exit code: it is unknown whether a write was applied, or no node could serve a read.
pub(crate) const EXIT_UNKNOWN: u8 = 3;

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    /// The arguments are invalid, or name a file that cannot be read.
    #[error("{0}")]
    Usage(String),
    /// The requested object does not exist, or a test or child command failed.
    #[error("{0}")]
    Failed(String),
    /// The key does not exist.
    #[error("{}", no_key(key, *at))]
    NoKey {
        key: String,
        /// The revision at which the missing key was looked up, or `None` for the current state.
        at: Option<u64>,
    },
    /// A change to many keys failed after some of its batches were applied.
    #[error("{done} of {all} changes were applied before a batch failed: {why}")]
    PartiallyApplied {
        /// The number of key changes that were applied before the failure.
        done: usize,
        /// The total number of key changes that the command tried to apply.
        all: usize,
        /// The error of the first batch of key changes that failed.
        why: String,
    },
    /// An error that exits with [`EXIT_UNKNOWN`], because a part of the work may be done, or because exit
    /// code 1 of `balsa diff` means that there are differences.
    #[error("{0}")]
    Indeterminate(Box<CliError>),
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A backup failed. The exit code is 1 regardless of the cause.
    #[error("the backup failed: {}", .0.cause)]
    Backup(ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// The reader of standard output closed the pipe early. This error is not printed.
    #[error("standard output was closed")]
    OutputClosed,
}

fn no_key(key: &str, at: Option<u64>) -> String {
    match at {
        None => format!("there is no key `{key}`"),
        Some(revision) => format!("there was no key `{key}` at revision {revision}"),
    }
}

impl CliError {
    pub(super) fn interrupted() -> CliError {
        CliError::Failed("interrupted by a signal".to_owned())
    }

    /// Returns whether the last attempt of a read or write got no response.
    pub(super) fn got_no_response(&self) -> bool {
        match self {
            CliError::Indeterminate(error) => error.got_no_response(),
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
            // A read that a node rejected has a definite result, so it exits with "not applied". A read that
            // no node could serve exits with "unknown".
            CliError::Read(error) if is_rejection(&error.cause) => EXIT_NOT_APPLIED,
            CliError::Read(_) | CliError::PartiallyApplied { .. } | CliError::Indeterminate(_) => {
                EXIT_UNKNOWN
            }
            CliError::Write(error) => match error.outcome() {
                Outcome::NotApplied => EXIT_NOT_APPLIED,
                // Without the response, a command has no evidence that it did its whole job.
                Outcome::Applied | Outcome::Unknown => EXIT_UNKNOWN,
            },
        }
    }

    /// Returns whether the error may be caused by an unhealthy cluster rather than by the request.
    pub(super) fn suggests_outage(&self) -> bool {
        match self {
            CliError::Read(error) | CliError::Backup(error) => !is_rejection(&error.cause),
            CliError::Write(error) => !is_rejection(error.cause()),
            _ => false,
        }
    }

    /// Returns whether a node has rejected the caller's credentials, or its permissions.
    pub(super) fn is_denial(&self) -> bool {
        self.problem().is_some_and(|problem| matches!(problem.status, 401 | 403))
    }

    /// Returns the problem document if the error came from a node.
    pub(super) fn problem(&self) -> Option<Cow<'_, Problem>> {
        let sent = match self {
            CliError::Read(error) | CliError::Backup(error) => error.cause.problem(),
            CliError::Write(error) => error.cause().problem(),
            CliError::Watch(WatchError::Failed(cause)) => cause.problem(),
            CliError::Watch(WatchError::Compacted { oldest_revision }) => {
                return Some(Cow::Owned(self.to_problem(Code::Compacted, Some(*oldest_revision))));
            }
            CliError::NoKey { .. } => return Some(Cow::Owned(self.to_problem(Code::KeyNotFound, None))),
            CliError::Indeterminate(why) => return why.problem(),
            CliError::Watch(_)
            | CliError::Usage(_)
            | CliError::Failed(_)
            | CliError::PartiallyApplied { .. }
            | CliError::OutputClosed => None,
        };
        sent.map(Cow::Borrowed)
    }

    /// Rebuilds the problem document of a node's error that the client library has converted to another type.
    fn to_problem(&self, code: Code, oldest_revision: Option<u64>) -> Problem {
        Problem { oldest_revision, ..Problem::new(code, self.to_string()) }
    }
}

impl From<failover::Failure> for CliError {
    fn from(failure: failover::Failure) -> CliError {
        CliError::Failed(failure.0)
    }
}

impl From<balsa_backup::Error> for CliError {
    fn from(error: balsa_backup::Error) -> CliError {
        match error.kind() {
            balsa_backup::ErrorKind::Settings => CliError::Usage(error.to_string()),
            _ => CliError::Failed(error.to_string()),
        }
    }
}

impl From<bench::Failure> for CliError {
    fn from(failure: bench::Failure) -> CliError {
        CliError::Failed(failure.0)
    }
}

/// Returns whether the request was definitively rejected, so that a retry would fail in the same way.
pub(super) fn is_rejection(cause: &Cause) -> bool {
    Failure::of(cause) == Failure::Rejection
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_of_writes() {
        let code = |outcome| CliError::from(WriteError::of(outcome, Cause::Deadline)).exit_code();
        assert_eq!([Outcome::NotApplied, Outcome::Applied, Outcome::Unknown].map(code), [1, 3, 3]);
    }
}
