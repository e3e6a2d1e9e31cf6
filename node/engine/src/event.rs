//! What goes into the engine and what comes out. The engine itself does no I/O: the shell (tokio, threads, files) or the
//! simulator brings events and carries out the effects.

use super::message::PeerMessage;
use super::request::{AdminError, AdminReply, AdminRequest, ReadError, WriteError};
use super::snapshot_frame::Offer;
use balsa_log::LogStart;
use balsa_raft::ready::{PersistToken, SnapshotMeta};
use balsa_raft::{Entry, HardState, Index, NodeId, Term};
use balsa_store::LeaderHints;
use balsa_store::command::Reply;
use bytes::Bytes;
use std::fmt;

/// How the shell knows whom to answer: channels in production, numbers in the simulator.
pub trait Tickets: 'static {
    /// Whoever waits for a write.
    type Write: Send;
    /// Whoever waits for a read to be confirmed.
    type Read: Send;
    /// Whoever waits for a change of membership or leader.
    type Admin: Send;
}

/// An input. Each one comes with the time, in milliseconds of this process's monotonic clock.
#[derive(Debug)]
pub enum Event<T: Tickets> {
    /// `tick_ms` have passed.
    Tick,
    /// A client's write.
    Write {
        /// Whom to answer.
        ticket: T::Write,
        /// The command, time not stamped.
        command: Bytes,
        /// Proposing it twice is harmless (it carries a request ID).
        repeatable: bool,
        /// Answer by then, in ms of the engine's clock.
        deadline_ms: u64,
    },
    /// A client's read.
    Read {
        /// Whom to answer.
        ticket: T::Read,
        /// Answer by then.
        deadline_ms: u64,
    },
    /// An operator's request.
    Admin {
        /// Whom to answer.
        ticket: T::Admin,
        /// What is asked.
        request: AdminRequest,
        /// Answer by then.
        deadline_ms: u64,
    },
    /// A message from a peer.
    Message {
        /// The peer, as its connection has proved.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// This node's stream to the peer is open.
    Connected(NodeId),
    /// It broke.
    Disconnected(NodeId),
    /// A member refuses this node's stream because the committed membership there says that this node was removed.
    ToldRemoved {
        /// The member.
        by: NodeId,
    },
    /// A message could not be queued for its receiver: it certainly did not leave.
    NotSent {
        /// The receiver.
        to: NodeId,
        /// What was to be sent.
        message: PeerMessage,
    },
    /// The log has made this write, and all before it, durable.
    Persisted(PersistToken),
    /// The store has applied up to here, and readers see it.
    Applied {
        /// The last entry applied.
        index: Index,
        /// What that tells a leader.
        hints: LeaderHints,
    },
    /// The store's state up to here is durable: the log is no longer needed for it.
    Flushed(Index),
    /// A snapshot for a peer was begun; it holds the state at this index.
    SnapshotBegun {
        /// The peer.
        to: NodeId,
        /// The state's index.
        index: Index,
    },
    /// The transfer to a peer ended.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// The snapshot's index, or `None` if the transfer failed.
        index: Option<Index>,
    },
    /// A peer wants to send a snapshot.
    SnapshotOffered {
        /// The peer.
        from: NodeId,
        /// Its term.
        term: Term,
        /// What it offers.
        offer: Offer,
    },
    /// A snapshot was received completely, and its state is in the store, durably.
    SnapshotInstalled {
        /// What it is.
        meta: SnapshotMeta,
        /// The cluster time of its state, in ms.
        time_ms: u64,
        /// What the state tells a leader.
        hints: LeaderHints,
    },
    /// How much room there is.
    Space(Space),
    /// A synced test write to the disk has ended, or is still in progress.
    DiskProbed {
        /// Its duration so far, in ms; `u64::MAX` if it failed.
        took_ms: u64,
    },
    /// Hand over leadership and stop.
    Stop,
}

/// An output. Outputs are carried out in order.
#[derive(Debug)]
pub enum Effect<T: Tickets> {
    /// Send to a peer. May be lost.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// Write to the log.
    Log(LogJob),
    /// Apply these entries, which are contiguous, to the store, then answer those who wait for them.
    Apply(Vec<Committed<T>>),
    /// Answer a write.
    AnswerWrite(T::Write, Result<Reply, WriteError>),
    /// Answer a read: the store may be read now, or may not.
    AnswerRead(T::Read, Result<(), ReadError>),
    /// Answer an operator.
    AnswerAdmin(T::Admin, Result<AdminReply, AdminError>),
    /// Keep connections to these peers and to no others. Each has an address, `host:port`, or several to try, separated by
    /// commas.
    SetPeers(Vec<(NodeId, String)>),
    /// Refuse the streams of these nodes, and tell them that they were removed: that is committed.
    SetRemoved(Vec<NodeId>),
    /// This node was removed from the cluster, for certain. Record this before the identity could be used again.
    Removed {
        /// It was removed before this process heard from a leader: its disk returns to a cluster that went on without it.
        returned: bool,
    },
    /// Begin a snapshot of the store for a peer, or continue with the one that is on its way there.
    BeginSnapshot {
        /// The peer.
        to: NodeId,
    },
    /// Stream the snapshot that was begun.
    StreamSnapshot {
        /// The peer.
        to: NodeId,
        /// This node's term.
        term: Term,
        /// What the snapshot is.
        meta: SnapshotMeta,
    },
    /// The snapshot that was begun is no longer needed, whether it is on its way or not.
    DropSnapshot {
        /// The peer.
        to: NodeId,
    },
    /// Answer the offer of a snapshot. If it is accepted, begin to receive it or continue, install its state, and report
    /// [`Event::SnapshotInstalled`].
    AnswerOffer {
        /// The peer.
        from: NodeId,
        /// What it offered.
        offer: Offer,
        /// Whether to accept it.
        decision: OfferDecision,
    },
    /// Another node leads (or none does): the shell may drain and stop.
    HandedOver,
}

/// What becomes of an offer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OfferDecision {
    /// Take it.
    Accept,
    /// This node holds as much already: tell the sender that it is done.
    Held,
    /// Its sender does not lead.
    Refuse,
}

/// Work for the log, in order.
#[derive(Debug, Clone)]
pub enum LogJob {
    /// Append; durable when [`Event::Persisted`] says so.
    Persist {
        /// Identifies the write.
        token: PersistToken,
        /// Term and vote, if they changed.
        hard_state: Option<HardState>,
        /// The log begins anew after a snapshot.
        reset: Option<LogStart>,
        /// Entries to append. They replace what the log holds from the first one's index on.
        entries: Vec<Entry>,
    },
    /// The prefix up to here is no longer needed.
    Release(LogStart),
}

impl LogJob {
    /// How many entries it appends.
    pub fn entries(&self) -> usize {
        match self {
            LogJob::Persist { entries, .. } => entries.len(),
            LogJob::Release(_) => 0,
        }
    }

    /// The size of the entries that it appends, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            LogJob::Persist { entries, .. } => entries.iter().map(Entry::size_bytes).sum(),
            LogJob::Release(_) => 0,
        }
    }
}

/// A committed entry.
pub struct Committed<T: Tickets> {
    /// The entry.
    pub entry: Entry,
    /// Who waits for it.
    pub origin: Option<Origin<T>>,
}

// A derived implementation would lack the bound that `Origin` has.
impl<T: Tickets> fmt::Debug for Committed<T>
where
    Origin<T>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Committed { entry, origin } = self;
        f.debug_struct("Committed").field("entry", entry).field("origin", origin).finish()
    }
}

/// Who waits for an entry.
#[derive(Debug)]
pub enum Origin<T: Tickets> {
    /// A client of this node.
    Local(T::Write),
    /// A client of a peer, which forwarded its write.
    Peer {
        /// The peer.
        node: NodeId,
        /// The peer's ID for the request.
        id: u64,
    },
}

/// Disk usage, which the shell measures about once a second.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Space {
    /// Free space on the disk, in bytes.
    pub free_bytes: u64,
    /// The size of the store on disk, in bytes.
    pub store_bytes: u64,
    /// The size of the log's batches on disk, in bytes.
    pub log_bytes: u64,
    /// Whether the store lacks the space to compact its files ([`balsa_store::row_store::RowStore::is_full`]).
    pub is_store_full: bool,
}
