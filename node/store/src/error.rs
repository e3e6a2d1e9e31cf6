//! The errors of the store. Unless stated otherwise, they are fatal to the node: it must not guess a state
//! that it cannot read or write, nor skip an entry that it cannot apply.

use crate::command::DecodeError;

/// A failed call to the row store. It is never retried, because the row store may have lost unsynced data.
/// The exception is a full disk: the whole operation is then rolled back, and can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the row store failed to {call}: {message}")]
pub struct RowStoreError {
    /// The row store operation that failed, as a verb.
    pub call: &'static str,
    /// The row store's error message.
    pub message: String,
    /// The cause of the failure.
    pub kind: FailureKind,
}

/// The causes of a [`RowStoreError`] that callers handle differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The disk is full. Nothing has changed.
    NoSpace,
    /// A stored file is corrupt or unreadable. The store can be reloaded if the fault passes, and replaced
    /// otherwise.
    Damage,
    /// Any other cause.
    Other,
}

impl RowStoreError {
    /// Returns whether the call failed because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.kind == FailureKind::NoSpace
    }
}

/// An error from reading, writing or replacing the store's state.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The embedded row store failed.
    #[error(transparent)]
    Engine(#[from] RowStoreError),
    /// A row is corrupt or missing.
    #[error("the state is damaged: {what}")]
    Corrupt {
        /// A description of the row and its defect.
        what: String,
    },
    /// The state on disk was written by a build with another format.
    #[error("the state has format {found}, but this build reads {known}: use the build that wrote it")]
    UnknownFormat {
        /// The format version found on disk.
        found: u32,
        /// The format version that this build uses.
        known: u32,
    },
    /// The state needs a feature level that this build does not support.
    #[error("the state has feature level {found}, but this build supports {known}: upgrade this node")]
    FeatureLevel {
        /// The feature level that the stored state needs.
        found: u32,
        /// The highest feature level that this build supports.
        known: u32,
    },
    /// Not fatal: a [restricted](crate::View::restricted_to) view was used for other keys, which is a bug in its caller.
    #[error("the request has tried to read keys that were not authorized")]
    OutOfScope,
    /// Not fatal: the snapshot is not newer than the applied state, and was not installed.
    #[error("a snapshot at index {snapshot} is not newer than the applied index {applied}")]
    StaleSnapshot {
        /// The index of the last log entry in the snapshot.
        snapshot: u64,
        /// The applied index of the store.
        applied: u64,
    },
    /// Not fatal: a snapshot chunk was rejected, and the transfer can continue with the expected chunk.
    #[error("a snapshot chunk was rejected: {reason}")]
    BadChunk {
        /// The check that the snapshot chunk failed.
        reason: String,
    },
}

impl StoreError {
    /// Returns whether the disk is full. This is not fatal: nothing has changed, and the call can be retried
    /// later.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, StoreError::Engine(RowStoreError { kind: FailureKind::NoSpace, .. }))
    }

    /// Returns whether a stored file is damaged. This is not fatal: [`Store::damage`](crate::Store::damage)
    /// reports the file until the store is repaired.
    pub fn is_damage(&self) -> bool {
        matches!(self, StoreError::Engine(RowStoreError { kind: FailureKind::Damage, .. }))
    }

    /// Reports a row that cannot be decoded, or a required row that is missing.
    pub(crate) fn corrupt(what: impl Into<String>) -> Self {
        StoreError::Corrupt { what: what.into() }
    }
}

/// An error from applying an entry. A node cannot skip an entry that other nodes apply, so the error is fatal
/// unless its cause can be repaired ([`StoreError::is_damage`]).
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The entry is not a command that this build can decode.
    #[error("entry {index} cannot be applied: {source}")]
    Undecodable {
        /// The index of the log entry that could not be decoded.
        index: u64,
        /// The error from decoding the command.
        source: DecodeError,
    },
    /// The command contains a condition or a request id that this build does not know.
    #[error("entry {index} contains {what} that this build does not know: upgrade this node")]
    Unknown {
        /// The index of the log entry that could not be applied.
        index: u64,
        /// The part of the command that this build does not know.
        what: &'static str,
    },
    /// The command raises the feature level above what this build supports.
    #[error(
        "entry {index} raises the feature level to {level}, but this build supports {known}: upgrade this node"
    )]
    FeatureLevel {
        /// The index of the log entry that raises the feature level.
        index: u64,
        /// The feature level that the command sets.
        level: u32,
        /// The highest feature level that this build supports.
        known: u32,
    },
    /// The store's state could not be read while applying a log entry.
    #[error("entry {index} cannot be applied: {source}")]
    Store {
        /// The index of the log entry that was being applied.
        index: u64,
        /// The error from reading the state.
        source: StoreError,
    },
}
