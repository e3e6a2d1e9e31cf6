//! The input messages of the engine thread, and the channels for its replies.

use super::write_stages::WriteTicket;
use balsa_engine::message::PeerMessage;
use balsa_engine::request::{AdminError, AdminReply, ReadError};
use balsa_engine::snapshot_frame::SnapshotFrame;
use balsa_engine::{Event, Tickets};
use balsa_raft::NodeId;
use balsa_store::SnapshotSource;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// The production implementation of [`Tickets`], which delivers the engine's replies through oneshot
/// channels.
#[derive(Debug)]
pub struct Live;

impl Tickets for Live {
    type Write = WriteTicket;
    type Read = oneshot::Sender<Result<(), ReadError>>;
    type Admin = oneshot::Sender<Result<AdminReply, AdminError>>;
}

/// A permit for received snapshot bytes that are not in the store yet, released when its last clone is
/// dropped. The permits apply backpressure to a sender that is faster than this node's disk.
pub type BufferPermit = Arc<OwnedSemaphorePermit>;

/// An input to the engine thread, from a client, a peer or the node itself.
#[derive(Debug)]
pub enum Arrival {
    /// An event to pass to the engine unchanged.
    Event(Event<Live>),
    /// A batch of messages from one peer, in order.
    Messages(NodeId, Vec<PeerMessage>),
    /// Snapshot transfer frames from one peer.
    Bulk(NodeId, Vec<SnapshotFrame>, BufferPermit),
    /// Flush everything that the store has applied, then send back a snapshot of the store for a backup. The
    /// reply channel is dropped if the node is stopping.
    Backup(oneshot::Sender<SnapshotSource>),
    /// Stop the engine and its threads.
    Halt,
}
