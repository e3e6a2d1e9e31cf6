//! The output of the Raft core: messages to send, state to persist and entries to apply.
//!
//! Messages that must wait for a disk write are nested inside that write ([`Persist::then_send`]), so the
//! types enforce the order.

use crate::membership::Membership;
use crate::message::Message;
use crate::types::{Entry, HardState, Index, NodeId, Term};
use std::fmt;
use std::sync::Arc;

/// The work that the driver (the code that runs the Raft core) must do as a result of all inputs since the
/// previous `Ready`. An empty field needs no action.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Ready {
    /// Messages to send immediately. They do not depend on any write that is not yet durable.
    pub send: Vec<Message>,
    /// State to write to the log. The driver performs writes in token order, and reports each completion with
    /// [`crate::Raft::handle_persisted`].
    pub persist: Option<Persist>,
    /// Committed entries to apply to the state machine, in order. They follow the entries of the previous
    /// `Ready`.
    pub apply: Vec<Entry>,
    /// Linearizable reads that a quorum has confirmed. Serve each one after the state machine has applied its
    /// `index`.
    pub reads_confirmed: Vec<ReadConfirmed>,
    /// Linearizable reads that cannot be confirmed because this node lost leadership. Retry them on the new
    /// leader.
    pub reads_dropped: Vec<ReadId>,
    /// Followers that need a snapshot. Stream one to each, then report with
    /// [`crate::Raft::handle_snapshot_sent`].
    pub snapshots_wanted: Vec<NodeId>,
    /// The followers that need archived entries, each with the first index. Respond with
    /// [`crate::Raft::handle_entries_read`].
    pub entries_wanted: Vec<(NodeId, crate::Index)>,
    /// Whether this node's role, leader or term has changed since the previous `Ready`.
    pub role_changed: bool,
    /// The reason why this leader stepped down, if it did so because of a silent quorum or a stalled disk.
    pub stepped_down: Option<StepDownReason>,
    /// Whether the membership has changed, because an entry was appended or truncated or a snapshot was
    /// installed.
    pub membership_changed: bool,
    /// The evidence of lost state that messages have brought.
    pub anomalies: Vec<Anomaly>,
}

impl Ready {
    /// Returns whether this `Ready` contains no work.
    pub fn is_empty(&self) -> bool {
        self.send.is_empty()
            && self.persist.is_none()
            && self.apply.is_empty()
            && self.reads_confirmed.is_empty()
            && self.reads_dropped.is_empty()
            && self.snapshots_wanted.is_empty()
            && self.entries_wanted.is_empty()
            && !self.role_changed
            && self.stepped_down.is_none()
            && !self.membership_changed
            && self.anomalies.is_empty()
    }
}

/// Evidence that a disk has lost durable state, or that two processes share a node ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Anomaly {
    /// This node lacks entries that it has acknowledged, and is now [suspended](crate::Raft::suspend).
    LostEntries {
        /// The term of the leader that got the acknowledgement.
        term: Term,
    },
    /// This node and a peer disagree about a committed entry.
    Contradiction {
        /// The sender of the contradicting message.
        peer: NodeId,
        /// The term of the contradicting message.
        term: Term,
    },
    /// A term had two leaders. This node has entered the next term, which deposes both.
    TwoLeaders {
        /// The term with two leaders.
        term: Term,
    },
}

/// The reason why a leader stepped down without having seen a higher term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepDownReason {
    /// The leader did not hear from a quorum within an election timeout (CheckQuorum).
    QuorumSilent,
    /// A write to the leader's log did not complete within an election timeout (hazard 13).
    DiskStalled,
}

impl fmt::Display for StepDownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StepDownReason::QuorumSilent => "no quorum responded within an election timeout",
            StepDownReason::DiskStalled => "a log write did not complete within an election timeout",
        })
    }
}

/// A write to the durable log, together with the messages that can be sent only after it is durable.
#[derive(Clone, Debug)]
pub struct Persist {
    /// The token to pass to [`crate::Raft::handle_persisted`] when this write is durable. Tokens are
    /// consecutive.
    pub token: PersistToken,
    /// The new term and vote, if either has changed.
    pub hard_state: Option<HardState>,
    /// Entries to append to the log. Existing entries at or after the first new index must be truncated
    /// first.
    pub entries: Vec<Entry>,
    /// If set, the driver discards its whole log, including entries after the snapshot, and restarts the log
    /// at this snapshot. The snapshot itself is already durable. Any entries to keep are in `entries`.
    pub snapshot: Option<SnapshotMeta>,
    /// Messages to send after this log write is durable.
    pub then_send: Vec<Message>,
}

/// The sequence number of a log write. Reporting a token as persisted also confirms all earlier writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Default)]
pub struct PersistToken(pub u64);

/// Snapshot metadata: the log position that a snapshot covers, and the membership at that position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotMeta {
    /// The index of the last entry that the snapshot includes.
    pub index: Index,
    /// The term of the last entry that the snapshot includes.
    pub term: Term,
    /// The cluster membership in effect at the snapshot's index.
    pub membership: Arc<Membership>,
}

/// The ID of a linearizable read, chosen by the driver. One ID can stand for a batch of client reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct ReadId(pub u64);

/// A read for which a quorum of voters confirmed this node's leadership after the read arrived (ReadIndex,
/// thesis 6.4).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadConfirmed {
    /// The ID that the caller chose when it started the linearizable read.
    pub id: ReadId,
    /// The read index: the state machine must apply this index before it serves the read.
    pub index: Index,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Body;
    use crate::types::EntryKind;

    #[test]
    fn a_ready_with_any_field_set_is_not_empty() {
        let message = Message {
            from: NodeId(1),
            to: NodeId(2),
            term: Term(1),
            body: Body::HeartbeatReply { context: 0 },
        };
        let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Noop, data: Default::default() };
        let persist = Persist {
            token: PersistToken(1),
            hard_state: None,
            entries: Vec::new(),
            snapshot: None,
            then_send: Vec::new(),
        };
        let confirmed = ReadConfirmed { id: ReadId(1), index: Index(1) };
        let things = [
            Ready { send: vec![message], ..Ready::default() },
            Ready { persist: Some(persist), ..Ready::default() },
            Ready { apply: vec![entry], ..Ready::default() },
            Ready { reads_confirmed: vec![confirmed], ..Ready::default() },
            Ready { reads_dropped: vec![ReadId(1)], ..Ready::default() },
            Ready { snapshots_wanted: vec![NodeId(2)], ..Ready::default() },
            Ready { entries_wanted: vec![(NodeId(2), crate::Index(1))], ..Ready::default() },
            Ready { role_changed: true, ..Ready::default() },
            Ready { stepped_down: Some(StepDownReason::DiskStalled), ..Ready::default() },
            Ready { membership_changed: true, ..Ready::default() },
        ];
        assert!(Ready::default().is_empty());
        for ready in things {
            assert!(!ready.is_empty(), "{ready:?}");
        }
    }
}
