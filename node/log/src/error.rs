//! Errors from writing and opening the write-ahead log.

use std::io;
use std::path::PathBuf;

/// An error from writing to the log. Unless a variant says otherwise, the log is unusable afterwards: the
/// node must stop, and reopen the log to find out which writes are durable.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed. It is never retried, because the page cache cannot be trusted after a failed
    /// fsync ("fsyncgate"; see also ATC 2020).
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The name of the disk operation that failed, such as "write" or "sync".
        operation: &'static str,
        /// The file or directory on which the disk operation failed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk is full. The log is unchanged and remains usable: release entries that are no longer needed,
    /// then retry.
    #[error("the disk is full: cannot allocate {}: {source}", path.display())]
    Full {
        /// The file that could not be allocated.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The log rejects all writes because an earlier operation failed. Contains that operation's error
    /// message.
    #[error("the log accepts no writes since an earlier failure: {0}")]
    Poisoned(String),
    /// A log cannot be created, because the directory already contains one. The existing log was left
    /// unchanged.
    #[error("{} already contains a log", .0.display())]
    Exists(PathBuf),
    /// A payload exceeds `max_record_bytes`. The log is unchanged and remains usable.
    #[error("a payload of {bytes} bytes is larger than max_record_bytes {max}")]
    TooLarge {
        /// The size of the rejected payload, in bytes.
        bytes: usize,
        /// The payload size limit, in bytes.
        max: usize,
    },
    /// The log's configuration is invalid.
    #[error("{0}")]
    Config(String),
}

/// An error from opening the log. A failed open destroys no data, except for a torn tail that was never
/// acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory contains no log.
    #[error("{} contains no log", .0.display())]
    Missing(PathBuf),
    /// The log is corrupt: data that was durable, and may have been acknowledged, can no longer be read.
    #[error(
        "{} is damaged at byte {offset}: {why}. The node does not start, because data that it acknowledged may be lost",
        file.display()
    )]
    Damaged {
        /// The corrupt segment file.
        file: PathBuf,
        /// The byte offset of the corruption in the file.
        offset: u64,
        /// A description of the corruption.
        why: String,
    },
    /// The log belongs to another cluster or node.
    #[error(
        "{} belongs to node {found_node:x} of cluster {found_cluster:x}, not to node {node:x} of cluster {cluster:x}: \
         give this node its own data directory",
        file.display()
    )]
    Identity {
        /// The log segment file whose header names a different cluster or node.
        file: PathBuf,
        /// The cluster ID in the segment header.
        found_cluster: u64,
        /// The node ID in the segment header.
        found_node: u64,
        /// The cluster ID that the caller expected the log to belong to.
        cluster: u64,
        /// The node ID that the caller expected the log to belong to.
        node: u64,
    },
    /// The log was written by a newer version of Balsa, in a format that this version cannot read.
    #[error("{} has format version {found}, this Balsa reads {supported}: run the newer Balsa", file.display())]
    Version {
        /// The segment file with the unsupported format.
        file: PathBuf,
        /// The format version in the segment header.
        found: u32,
        /// The format version that this build supports.
        supported: u32,
    },
    /// A disk operation failed, or the configuration is invalid.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Converts an I/O error into a [`LogError`] that names the failed operation and its path.
pub(crate) trait IoContext<T> {
    fn context(self, operation: &'static str, path: &std::path::Path) -> Result<T, LogError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &std::path::Path) -> Result<T, LogError> {
        self.map_err(|source| LogError::Io { operation, path: path.to_path_buf(), source })
    }
}
