//! The error type of this crate.

use std::io;

/// An error from using a backup destination. The message is one sentence for the operator, and contains no
/// credentials.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The cause of an [`Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// A setting is invalid.
    Settings,
    /// The credentials are missing, wrong or insufficient.
    Credentials,
    /// The store does not respond.
    Unreachable,
    /// The bucket, directory or file does not exist.
    NotFound,
    /// The destination has no free space.
    Full,
    /// The destination reported another error.
    Storage,
    /// The destination holds no backups.
    Empty,
    /// The choice of the backup to restore is ambiguous.
    Conflict,
    /// The backup key is missing, invalid or wrong.
    Key,
    /// The backup is corrupt or truncated.
    Damaged,
    /// The node cannot produce the backup, or cannot read its format.
    Node,
}

impl ErrorKind {
    /// All causes, in the order of their declaration.
    pub const ALL: [ErrorKind; 11] = [
        ErrorKind::Settings,
        ErrorKind::Credentials,
        ErrorKind::Unreachable,
        ErrorKind::NotFound,
        ErrorKind::Full,
        ErrorKind::Storage,
        ErrorKind::Empty,
        ErrorKind::Conflict,
        ErrorKind::Key,
        ErrorKind::Damaged,
        ErrorKind::Node,
    ];

    /// Returns the name of the cause, for use as a metric label.
    pub fn label(self) -> &'static str {
        match self {
            ErrorKind::Settings => "settings",
            ErrorKind::Credentials => "credentials",
            ErrorKind::Unreachable => "unreachable",
            ErrorKind::NotFound => "not_found",
            ErrorKind::Full => "full",
            ErrorKind::Storage => "storage",
            ErrorKind::Empty => "empty",
            ErrorKind::Conflict => "conflict",
            ErrorKind::Key => "key",
            ErrorKind::Damaged => "damaged",
            ErrorKind::Node => "node",
        }
    }
}

impl Error {
    /// Creates an error. Control characters are replaced, because the message may quote a server or a file
    /// name.
    pub fn new(kind: ErrorKind, message: impl AsRef<str>) -> Error {
        Error { kind, message: message.as_ref().replace(char::is_control, " ") }
    }

    /// Returns the cause of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the error that `error` wraps, if it has passed through [`io::Read`] or [`io::Write`].
    pub(crate) fn inside(error: &io::Error) -> Option<Error> {
        error.get_ref()?.downcast_ref().cloned()
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}
