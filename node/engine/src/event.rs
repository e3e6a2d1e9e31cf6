//! The engine's inputs ([`Event`]) and outputs ([`Effect`]). The engine does no I/O itself: its driver,
//! either the production shell (tokio, threads and files) or the simulator, delivers the events and executes
//! the effects.

use super::evidence::{Digests, Mark, NoticeKind};
use super::message::PeerMessage;
use super::request::{AdminError, AdminReply, AdminRequest, ReadError, WriteError};
use super::snapshot_frame::Offer;
use balsa_log::LogStart;
use balsa_raft::ready::{PersistToken, SnapshotMeta};
use balsa_raft::{Entry, HardState, Index, NodeId, Term};
use balsa_store::command::Reply;
use balsa_store::{Inspection, LeaderHints};
use bytes::Bytes;
use std::fmt;

/// The handle types that route a response back to its caller: channels in production, numbers in the
/// simulator. The engine treats them as opaque.
pub trait Tickets: 'static {
    /// Identifies the caller of a write.
    type Write: Send;
    /// Identifies the caller of a linearizable read.
    type Read: Send;
    /// Identifies the caller of a membership change or leadership transfer.
    type Admin: Send;
}

/// An input to the engine. The driver passes each event with the current time, in ms on the process's
/// monotonic clock.
#[derive(Debug)]
pub enum Event<T: Tickets> {
    /// The tick interval (`tick_ms`) has elapsed.
    Tick,
    /// A client has requested a write.
    Write {
        /// Identifies the caller in the write's response.
        ticket: T::Write,
        /// The encoded command, not yet stamped with cluster time.
        command: Bytes,
        /// Whether the command carries a request ID, which makes it safe to propose twice.
        repeatable: bool,
        /// The write's deadline, in ms on the engine's clock.
        deadline_ms: u64,
    },
    /// A client has requested a linearizable read.
    Read {
        /// Identifies the caller in the read's response.
        ticket: T::Read,
        /// The read's deadline, in ms on the engine's clock.
        deadline_ms: u64,
    },
    /// An operator has requested a membership change or leadership transfer.
    Admin {
        /// Identifies the caller in the response to the administrative request.
        ticket: T::Admin,
        /// The requested membership change or leadership transfer.
        request: AdminRequest,
        /// The request's deadline, in ms on the engine's clock.
        deadline_ms: u64,
    },
    /// A message has arrived from a peer.
    Message {
        /// The sender, as identified by the connection's handshake.
        from: NodeId,
        /// The decoded message.
        message: PeerMessage,
    },
    /// A part of a long message has arrived from the peer.
    Receiving(NodeId),
    /// This node's outbound stream to the peer has opened.
    Connected(NodeId),
    /// This node's outbound stream to the peer has closed.
    Disconnected(NodeId),
    /// The peer's stream to this node has opened.
    InboundOpened(NodeId),
    /// The peer's stream to this node has closed, and all of its messages have been delivered.
    InboundClosed(NodeId),
    /// The member that this node's settings name is still at this recorded peer address.
    AddressConfirmed(String),
    /// A member has rejected this node's peer connection, because that member's committed membership records
    /// this node as removed.
    ToldRemoved {
        /// The member that rejected this node's peer connection.
        by: NodeId,
    },
    /// A message could not be queued for sending, so the peer definitely did not receive it.
    NotSent {
        /// The intended recipient.
        to: NodeId,
        /// The unsent message.
        message: PeerMessage,
    },
    /// The log write with this token, and every earlier log write, is durable.
    Persisted(PersistToken),
    /// The log stage has read archived entries.
    ArchiveRead(ArchiveRead),
    /// The store has applied more entries, and readers can see their results.
    Applied {
        /// The index of the last applied entry.
        index: Index,
        /// The store's hints about maintenance that a leader should propose, such as lease expiry and
        /// compaction.
        hints: LeaderHints,
    },
    /// The store is durable up to this log index, so crash recovery no longer needs the log entries up to
    /// that index.
    Flushed(Index),
    /// The store has finished an [`Effect::Inspect`]. There is no result if it is damaged.
    Inspected(Option<Inspection>),
    /// The store has opened a snapshot to send to a peer.
    SnapshotBegun {
        /// The peer that will receive the snapshot.
        to: NodeId,
        /// The index of the last entry included in the snapshot.
        index: Index,
    },
    /// An outgoing snapshot transfer has finished or failed.
    SnapshotSent {
        /// The snapshot's recipient.
        to: NodeId,
        /// The snapshot's index, or `None` if the transfer failed.
        index: Option<Index>,
    },
    /// A peer has offered to send this node a snapshot.
    SnapshotOffered {
        /// The snapshot's sender.
        from: NodeId,
        /// The sender's term.
        term: Term,
        /// The ID of the snapshot transfer, and the snapshot's metadata.
        offer: Offer,
    },
    /// A received snapshot has been durably installed in the store.
    SnapshotInstalled {
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
        /// The cluster time in the snapshot, in ms.
        time_ms: u64,
        /// The store's hints about maintenance that a leader should propose, computed from the installed
        /// snapshot.
        hints: LeaderHints,
    },
    /// The store has a damaged file, and applies no more entries until it is repaired.
    StoreDamaged {
        /// The index of the last applied entry, or 0 if the store could not be loaded.
        applied: Index,
    },
    /// The damaged store has been repaired by an [`Effect::Recheck`], and applies entries again.
    StoreResumed {
        /// The index of the last applied entry.
        applied: Index,
        /// The index up to which the store is durable.
        durable: Index,
        /// The cluster time at the applied index, in ms.
        time_ms: u64,
    },
    /// The scrub has found that a start could not read the log on disk.
    LogDamaged,
    /// The store reports its recent digests, which it does periodically.
    Digests(Digests),
    /// The driver has found a problem with these details, or `None` if the problem is over.
    Notice(NoticeKind, Option<String>),
    /// The scheduler of backups has polled their destination.
    Backups(crate::status::BackupTimes),
    /// The driver has measured disk usage.
    Space(Space),
    /// Reports the duration of a synced test write that probes the disk's health. The write may have ended or
    /// still be in progress.
    DiskProbed {
        /// How long the test write to the disk has taken so far, in ms, or `u64::MAX` if it failed.
        took_ms: u64,
    },
    /// The node is shutting down, and should transfer leadership if it is the leader.
    Stop,
}

/// An output of the engine. The driver must execute effects in order.
#[derive(Debug)]
pub enum Effect<T: Tickets> {
    /// Send a message to a peer. Delivery is not guaranteed.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message to send.
        message: PeerMessage,
    },
    /// Pass a job to the log stage, which writes the Raft log to disk.
    Log(LogJob),
    /// Apply these contiguous committed entries to the store, then respond to the callers that are waiting
    /// for them.
    Apply(Vec<Committed<T>>),
    /// Respond to a client's write request.
    ReplyWrite(T::Write, Result<Reply, WriteError>),
    /// Respond to a read. `Ok` means that reading the local store is now linearizable.
    ReplyRead(T::Read, Result<(), ReadError>),
    /// Respond to a membership change or leadership transfer.
    ReplyAdmin(T::Admin, Result<AdminReply, AdminError>),
    /// Keep connections to exactly these peers. Each address is `host:port`, or a comma-separated list of
    /// them to try in order.
    SetPeers(Vec<(NodeId, String)>),
    /// Reject peer connections from these nodes, telling them that they were removed from the cluster. Their
    /// removal is committed.
    SetRemoved(Vec<NodeId>),
    /// This node's removal from the cluster is committed. The driver must record the removal before the node
    /// ID could be used again.
    Removed {
        /// Whether the node learned of its removal before this process had seen a leader, which means that it
        /// was removed while offline.
        returned: bool,
    },
    /// A majority contradicts this node's data. The driver must set the data aside, and rejoin under a new
    /// ID.
    Diverged,
    /// Write the mark in the background. A newer mark replaces one that is not written yet.
    WriteMark(Mark),
    /// Flush all applied state, unless a flush is already running.
    Flush,
    /// Have the store [inspect](balsa_store::Store::inspect) an encoded command, after the entries that it has
    /// been given.
    Inspect(Bytes),
    /// Run [`ApplyJob::ReleaseMemory`](crate::stages::apply_jobs::ApplyJob::ReleaseMemory), and return unused memory
    /// to the system.
    ReleaseMemory,
    /// Try to repair the damaged store from this node's own files, and report a success with
    /// [`Event::StoreResumed`].
    Recheck(Replay),
    /// Delete the store's rows, and report that with [`Event::StoreDamaged`]. Do nothing if a snapshot beyond
    /// this index has been installed meanwhile.
    DiscardStore(Index),
    /// Open a snapshot of the store for a peer, or resume the transfer that is already in progress.
    BeginSnapshot {
        /// The peer that needs the snapshot.
        to: NodeId,
    },
    /// Start sending the snapshot that [`Event::SnapshotBegun`] reported.
    StreamSnapshot {
        /// The snapshot's recipient.
        to: NodeId,
        /// This node's current term.
        term: Term,
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
    },
    /// Release the snapshot that was opened for a peer, and cancel its transfer if the transfer has started.
    DropSnapshot {
        /// The peer for which the snapshot was opened.
        to: NodeId,
    },
    /// Respond to a snapshot offer. If it is accepted, start or resume the transfer, install the snapshot,
    /// and report [`Event::SnapshotInstalled`].
    ReplyOffer {
        /// The peer that offered the snapshot.
        from: NodeId,
        /// The ID of the snapshot transfer, and the snapshot's metadata.
        offer: Offer,
        /// The engine's decision on the snapshot offer.
        decision: OfferDecision,
    },
    /// The leadership transfer for a shutdown has finished, timed out or was not needed. The driver may now
    /// finish pending requests and stop the node.
    HandedOver,
}

/// The part of the log that a damaged store may need to get its state back.
#[derive(Debug)]
pub struct Replay {
    /// The index before the first entry.
    pub after: Index,
    /// All later entries that are committed, and durable on this node.
    pub entries: Vec<Entry>,
    /// Whether the entries start with the cluster's first one, and may replace the store if its files are
    /// still damaged.
    pub may_rebuild: bool,
}

impl Replay {
    /// Returns the index of the last entry, or `after` if there is none.
    pub fn last(&self) -> Index {
        self.entries.last().map_or(self.after, |entry| entry.index)
    }
}

/// The engine's decision on a snapshot offer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OfferDecision {
    /// Accept the offer and receive the snapshot.
    Accept,
    /// This node has already committed the snapshot's entries. Tell the sender that the transfer is complete.
    Held,
    /// Reject the snapshot, because its sender is not the current leader.
    Reject,
}

/// A job for the log stage. Jobs run in order.
#[derive(Debug, Clone)]
pub enum LogJob {
    /// Append to the log. [`Event::Persisted`] reports when the write is durable.
    Persist {
        /// The token that identifies this log write when [`Event::Persisted`] reports it as durable.
        token: PersistToken,
        /// The Raft term and vote to persist, if they changed.
        hard_state: Option<HardState>,
        /// If set, discard the log and restart it after an installed snapshot.
        reset: Option<LogStart>,
        /// The log entries to append. They replace any existing entries from the first new entry's index
        /// onwards.
        entries: Vec<Entry>,
    },
    /// Drop the log's entries up to this position, because they are no longer needed.
    Release(LogStart),
    /// Delete the segment files that are kept for reuse, because the disk is nearly full.
    DeleteSpares,
    /// Set whether entries may use the log's reserve on a full disk, because no quorum can do without this
    /// node. They may until the first such job.
    AllowReserve(bool),
    /// Continue in a new segment file, so that a release can delete all existing ones.
    Abandon,
    /// Work on the archive of released entries.
    Archive(ArchiveJob),
}

/// An operation on the [`balsa_log::Archive`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArchiveJob {
    /// Write a file.
    Add {
        /// The term of the entry before `entries`.
        prev_term: Term,
        /// Consecutive, committed entries.
        entries: Vec<Entry>,
    },
    /// Read entries for a peer from this index on, and report them with [`Event::ArchiveRead`].
    Read(NodeId, Index),
    /// Delete the file that ends at this index.
    Release(Index),
}

/// The result of [`ArchiveJob::Read`].
#[derive(Debug)]
pub struct ArchiveRead {
    /// The peer that needs the entries.
    pub to: NodeId,
    /// The term of the entry before `entries`.
    pub prev_term: Term,
    /// The entries, or none if they could not be read.
    pub entries: Vec<Entry>,
}

impl LogJob {
    /// Returns the number of entries that the job appends to the Raft log.
    pub fn entries(&self) -> usize {
        match self {
            LogJob::Persist { entries, .. } => entries.len(),
            _ => 0,
        }
    }

    /// Returns the total size of the entries that the job appends to the Raft log, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            LogJob::Persist { entries, .. } => entries.iter().map(Entry::size_bytes).sum(),
            _ => 0,
        }
    }
}

/// A committed entry, with the caller that is waiting for its result.
pub struct Committed<T: Tickets> {
    /// The log entry to apply.
    pub entry: Entry,
    /// The caller to respond to, if this node proposed the entry on behalf of a caller.
    pub origin: Option<Origin<T>>,
}

// `Debug` is implemented by hand because a derived implementation would lack the bound `Origin<T>: Debug`.
impl<T: Tickets> fmt::Debug for Committed<T>
where
    Origin<T>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Committed { entry, origin } = self;
        f.debug_struct("Committed").field("entry", entry).field("origin", origin).finish()
    }
}

/// The source of a proposed write, which receives its result.
#[derive(Debug)]
pub enum Origin<T: Tickets> {
    /// The write came from a client of this node.
    Local(T::Write),
    /// The write came from a client of this node, which has already sent it to a previous leader without
    /// learning the outcome.
    Retried(T::Write),
    /// The write came from a client of a peer, which forwarded it to this node.
    Peer {
        /// The peer that forwarded the write.
        node: NodeId,
        /// The ID that the forwarding peer gave the write request.
        id: u64,
    },
}

/// Disk usage, which the node's I/O layer (the shell) measures about once a second.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Space {
    /// Free space on the disk, in bytes.
    pub free_bytes: u64,
    /// The size of the whole volume, in bytes, if it has a fixed one.
    pub volume_bytes: Option<u64>,
    /// The size of the store's current files, in bytes.
    pub store_bytes: u64,
    /// The size of all files of the store, including those that are staged or replaced, in bytes.
    pub store_directory_bytes: u64,
    /// The size on disk of the entry batches in the Raft log, in bytes.
    pub log_bytes: u64,
    /// The size of all files of the log, including empty segments and the archive, in bytes.
    pub log_directory_bytes: u64,
    /// Whether the store lacks the space to compact its files
    /// ([`balsa_store::row_store::RowStore::is_full`]).
    pub is_store_full: bool,
}
