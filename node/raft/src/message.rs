//! The messages that Raft nodes exchange.
//!
//! The thesis's RequestVote RPC is [`Body::Vote`], and its AppendEntries RPC is split into [`Body::Append`]
//! and [`Body::Heartbeat`]. Responses are separate messages, so that no field has more than one meaning.

use crate::types::{Entry, Index, NodeId, Term};

/// A message between two nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The ID of the node that sends the message.
    pub from: NodeId,
    /// The ID of the node that the message is addressed to.
    pub to: NodeId,
    /// The sender's current term. A [`Body::PreVote`] request, and a reply that grants it, instead carry the
    /// term in which the candidate would campaign.
    pub term: Term,
    /// The message type and its fields.
    pub body: Body,
}

/// The type and contents of a Raft message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// A pre-vote request, which checks whether the receiver would vote for the sender. It does not change
    /// the receiver's term or vote (thesis 9.6).
    PreVote {
        /// The index of the candidate's last log entry.
        last_index: Index,
        /// The term of the candidate's last log entry.
        last_term: Term,
    },
    /// The response to a pre-vote request. A grant carries the requested term, and a rejection carries the
    /// responder's term.
    PreVoteReply {
        /// Whether the responder would vote for the candidate.
        granted: bool,
    },
    /// A vote request (RequestVote in the thesis).
    Vote {
        /// The index of the candidate's last log entry.
        last_index: Index,
        /// The term of the candidate's last log entry.
        last_term: Term,
        /// Whether this election is part of a leadership transfer ([`Body::TimeoutNow`]). If so, the receiver
        /// may vote even though it has a live leader.
        transfer: bool,
    },
    /// The response to a vote request. It is sent only after the responder's term and vote are durable.
    VoteReply {
        /// Whether the responder voted for the candidate.
        granted: bool,
    },
    /// Replicates the log entries that follow (`prev_index`, `prev_term`); AppendEntries in the thesis. An
    /// append without entries only checks whether the logs match.
    Append {
        /// The index of the log entry that precedes the appended entries.
        prev_index: Index,
        /// The term of the log entry that precedes the appended entries.
        prev_term: Term,
        /// The consecutive entries to append, starting at `prev_index + 1`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// Acknowledges an append: the follower's log matches the leader's and is durable up to `match_index`.
    AppendAccepted {
        /// The last index at which the acknowledged append showed the follower's log to match the leader's.
        match_index: Index,
    },
    /// Rejects an append because the follower's log has no entry with its `prev_index` and `prev_term`.
    AppendRejected {
        /// The `prev_index` of the rejected append, which lets the leader recognize stale rejections.
        prev_index: Index,
        /// The highest index at which the two logs can match: the follower's last entry at or before
        /// `prev_index` whose term is at most `prev_term`. The leader likewise skips its own entries with
        /// terms above `hint_term`, so finding the match takes one round trip per divergent term instead of
        /// one per entry.
        hint_index: Index,
        /// The term of the follower's entry at `hint_index`, the highest index at which the two logs can
        /// match.
        hint_term: Term,
    },
    /// A leader's heartbeat. It resets the follower's election timer, and its reply confirms ReadIndex reads
    /// (thesis 6.4).
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// The number of the leader's latest ReadIndex round in this term, or 0 if there has been none.
        context: u64,
    },
    /// The response to a heartbeat, which acknowledges the receiver as the leader of the message's term. This
    /// response is also sent, with a ReadIndex round (`context`) of 0, to tell a stale leader about a newer
    /// term.
    HeartbeatReply {
        /// The ReadIndex round number copied from the heartbeat, or 0 if there is none.
        context: u64,
    },
    /// Tells the target of a leadership transfer to start an election immediately (thesis 3.10).
    TimeoutNow {
        /// The index that the log of the leadership transfer's target must reach. A target with a shorter log
        /// ignores the message.
        last_index: Index,
    },
    /// Acknowledges a snapshot: the follower's state is durable and matches the leader's up to `match_index`.
    SnapshotInstalled {
        /// The snapshot's index, or the follower's commit index if that is higher.
        match_index: Index,
    },
}
