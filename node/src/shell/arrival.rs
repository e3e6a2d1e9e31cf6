//! What the engine's thread is told in production, and how it answers.

use super::write_stages::WriteTicket;
use balsa_engine::message::PeerMessage;
use balsa_engine::request::{AdminError, AdminReply, ReadError};
use balsa_engine::snapshot_frame::SnapshotFrame;
use balsa_engine::{Event, Tickets};
use balsa_raft::NodeId;
use balsa_store::SnapshotSource;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Answers go to channels.
#[derive(Debug)]
pub struct Live;

impl Tickets for Live {
    type Write = WriteTicket;
    type Read = oneshot::Sender<Result<(), ReadError>>;
    type Admin = oneshot::Sender<Result<AdminReply, AdminError>>;
}

/// The room that received bytes take until the store has them; released when the last holder is gone. So a sender that is
/// faster than this node's disk is held up at its connection, and nothing piles up in between.
pub type Room = Arc<OwnedSemaphorePermit>;

/// What clients, peers and the process tell the engine's thread.
#[derive(Debug)]
pub enum Arrival {
    /// For the engine.
    Event(Event<Live>),
    /// Messages of a peer, in order.
    Messages(NodeId, Vec<PeerMessage>),
    /// Frames of a snapshot's transfer.
    Bulk(NodeId, Vec<SnapshotFrame>, Room),
    /// Write out everything that the store has applied, then begin to read that state. The sender is dropped if the node is
    /// stopping.
    Backup(oneshot::Sender<SnapshotSource>),
    /// End all threads.
    Halt,
}
