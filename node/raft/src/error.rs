//! Errors of the Raft core, with one type per operation. There are no I/O errors, because the core performs
//! no I/O.

use crate::config::ConfigError;
use crate::membership::{ChangeError, DecodeError};
use crate::types::{Index, NodeId, Term};
use thiserror::Error;

/// The reason why a proposal was rejected. A rejected proposal is not in the log and will never be applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ProposeError {
    /// The proposal was rejected because this node is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The uncommitted entries have reached `max_uncommitted_bytes`. Retry after some of them have committed.
    #[error("too many bytes are uncommitted")]
    Overloaded,
    /// A leadership transfer is in progress. It completes or is aborted within one election timeout.
    #[error("leadership is being transferred")]
    Transferring,
}

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum MembershipError {
    /// The membership change was rejected because this node is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The previous membership change is uncommitted or still in joint consensus, or the leader has not yet
    /// committed an entry of its own term (hazard 14).
    #[error("an earlier membership change is under way")]
    Busy,
    /// A leadership transfer is in progress.
    #[error("leadership is being transferred")]
    Transferring,
    /// The changes would produce an invalid membership.
    #[error(transparent)]
    Invalid(#[from] ChangeError),
}

/// The reason why a linearizable read was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ReadError {
    /// The read was rejected because this node is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The number of reads waiting for quorum confirmation has reached `max_pending_reads`.
    #[error("too many reads are waiting")]
    Overloaded,
}

/// The reason why a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum TransferError {
    /// The leadership transfer was rejected because this node is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer to a different node is in progress.
    #[error("leadership is being transferred to {to}")]
    InProgress {
        /// The target of the leadership transfer in progress.
        to: NodeId,
    },
    /// The requested target of the leadership transfer is the leader itself or is not a voter.
    #[error("node {to} cannot take over: it must be a voter other than the leader")]
    NotAVoter {
        /// The requested target of the leadership transfer.
        to: NodeId,
    },
    /// No target was given for the leadership transfer, and no other voter has responded recently.
    #[error("no other voter is active")]
    NoTarget,
}

/// The reason why a node cannot start from its persisted state. The Raft core never tries to repair
/// inconsistent state.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum RestoreError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log has a gap, or does not begin right after the snapshot.
    #[error("expected log entry {expected}, found {found}")]
    NotContiguous {
        /// The log index that the next entry should have had.
        expected: Index,
        /// The log index that the entry actually has.
        found: Index,
    },
    /// An entry's term is lower than the previous entry's term, or higher than the node's persisted current
    /// term.
    #[error(
        "log entry {index} has term {term} after term {before}, with the hard state at term {hard_state}"
    )]
    TermOutOfOrder {
        /// The index of the entry whose term is out of order.
        index: Index,
        /// The out-of-order term of the entry.
        term: Term,
        /// The term of the preceding log entry, or of the snapshot if there is no such entry.
        before: Term,
        /// The node's persisted current term.
        hard_state: Term,
    },
    /// The state machine's applied index is before the start of the log or after its end.
    #[error(
        "applied index {applied} is outside the log, which is compacted up to {compacted} and ends at {last}"
    )]
    AppliedOutsideLog {
        /// The state machine's applied index.
        applied: Index,
        /// The index of the last compacted entry.
        compacted: Index,
        /// The log's last index.
        last: Index,
    },
    /// A membership entry cannot be decoded.
    #[error("membership entry {index}: {source}")]
    Membership {
        /// The index of the membership entry that cannot be decoded.
        index: Index,
        /// The error from decoding the membership entry.
        source: DecodeError,
    },
}
