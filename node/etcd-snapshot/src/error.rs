//! The reasons for rejecting an etcd snapshot.

/// An error from reading an etcd snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("the etcd snapshot cannot be read: {0}")]
    Io(#[from] std::io::Error),
    /// The file is truncated.
    #[error("the etcd snapshot is incomplete: it is cut off at byte {at}; copy or save it again")]
    Truncated {
        /// The length of the file, in bytes.
        at: u64,
    },
    /// The file is a database without the trailing SHA-256.
    #[error(
        "this etcd database has no SHA-256 at its end, so it cannot be verified. It is probably a copy of member/snap/db, \
         which may also lack the latest writes: use `etcdctl snapshot save`, or add --skip-hash-check if etcd no longer starts"
    )]
    NoChecksum,
    /// The trailing SHA-256 is not that of the database.
    #[error("the etcd snapshot is damaged: its SHA-256 does not match its contents; copy or save it again")]
    WrongChecksum,
    /// The database is malformed, in the given way.
    #[error("the etcd snapshot is damaged: {0}")]
    Damaged(String),
    /// The database belongs to another application, such as Vault.
    #[error("this is a bbolt database, but not an etcd snapshot: it has no bucket `{0}`")]
    NoBucket(&'static str),
    /// The snapshot has authentication enabled, and the user has not chosen what the new cluster does about
    /// that.
    #[error(
        "this etcd cluster has authentication enabled. Add `--auth required` for a cluster that keeps its users and roles, and \
         needs a cluster key, or `--auth disabled` for a cluster in which any client can read and write all keys"
    )]
    Authentication,
}

impl Error {
    pub(crate) fn damaged(what: impl Into<String>) -> Error {
        Error::Damaged(what.into())
    }
}
