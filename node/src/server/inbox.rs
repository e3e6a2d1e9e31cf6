//! Decodes messages from the peer listener and queues them for the engine. The queues are bounded, and a
//! batch with an undecodable frame is rejected.

use crate::membership::ControlCall;
use balsa_engine::snapshot_frame::SnapshotFrame;
use balsa_engine::{Event, message};
use balsa_peer::{Inbox, InvalidFrame};
use balsa_raft::NodeId;
use balsa_shell::threads::Arrival;
use bytes::Bytes;
use std::fmt::Display;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Maximum size of the snapshot chunks that have been received but not yet written to the store, in bytes.
const SNAPSHOT_BUFFER_BYTES: usize = 8 << 20;

/// Passes messages from peers to the engine.
#[derive(Clone)]
pub(super) struct EngineInbox {
    inputs: mpsc::Sender<Arrival>,
    control: mpsc::Sender<ControlCall>,
    /// A semaphore with one permit per byte of buffered snapshot data, which applies backpressure to the
    /// sending peer.
    snapshot_buffer: Arc<Semaphore>,
}

impl EngineInbox {
    /// Creates an inbox that sends Raft messages and snapshots to `inputs`, and control requests to
    /// `control`.
    pub(super) fn new(inputs: mpsc::Sender<Arrival>, control: mpsc::Sender<ControlCall>) -> EngineInbox {
        EngineInbox { inputs, control, snapshot_buffer: Arc::new(Semaphore::new(SNAPSHOT_BUFFER_BYTES)) }
    }
}

impl Inbox for EngineInbox {
    async fn message(&self, from: NodeId, frames: Vec<Bytes>) -> Result<(), InvalidFrame> {
        let messages = decode_all(frames, message::decode)?;
        // Sending to the engine fails only during shutdown.
        let _ = self.inputs.send(Arrival::Messages(from, messages)).await;
        Ok(())
    }

    async fn receiving(&self, from: NodeId) {
        let _ = self.inputs.send(Arrival::Event(Event::Receiving(from))).await;
    }

    async fn inbound_opened(&self, from: NodeId) {
        let _ = self.inputs.send(Arrival::Event(Event::InboundOpened(from))).await;
    }

    async fn inbound_closed(&self, from: NodeId) {
        let _ = self.inputs.send(Arrival::Event(Event::InboundClosed(from))).await;
    }

    async fn connected(&self, peer: NodeId) {
        let _ = self.inputs.send(Arrival::Event(Event::Connected(peer))).await;
    }

    async fn disconnected(&self, peer: NodeId) {
        let _ = self.inputs.send(Arrival::Event(Event::Disconnected(peer))).await;
    }

    async fn removed(&self, by: NodeId) {
        let _ = self.inputs.send(Arrival::Event(Event::ToldRemoved { by })).await;
    }

    async fn control(&self, payload: Bytes) -> Bytes {
        let (reply_to, reply) = oneshot::channel();
        if self.control.send((payload, reply_to)).await.is_err() {
            return Bytes::new();
        }
        reply.await.unwrap_or_default()
    }

    async fn bulk(&self, from: NodeId, frames: Vec<Bytes>) -> Result<(), InvalidFrame> {
        // A batch that is larger than the buffer takes all of it, and would otherwise wait forever.
        let bytes = frames.iter().map(Bytes::len).sum::<usize>().min(SNAPSHOT_BUFFER_BYTES);
        let wanted = u32::try_from(bytes).unwrap_or(u32::MAX);
        let frames = decode_all(frames, SnapshotFrame::decode)?;

        let Ok(permit) = self.snapshot_buffer.clone().acquire_many_owned(wanted).await else { return Ok(()) };
        let _ = self.inputs.send(Arrival::Bulk(from, frames, Arc::new(permit))).await;
        Ok(())
    }
}

/// Decodes all frames, or fails if any is invalid. Skipping a frame would silently lose a message.
fn decode_all<M, E: Display>(
    frames: Vec<Bytes>,
    decode: impl Fn(Bytes) -> Result<M, E>,
) -> Result<Vec<M>, InvalidFrame> {
    let decoded = frames.into_iter().map(decode).collect::<Result<_, _>>();
    decoded.map_err(|error| InvalidFrame(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::message::PeerMessage;
    use balsa_engine::snapshot_frame::Response;
    use std::time::Duration;

    #[tokio::test]
    async fn an_unknown_frame_rejects_its_whole_batch() {
        let (inputs, mut told) = mpsc::channel(1);
        let inbox = EngineInbox::new(inputs, mpsc::channel(1).0);
        let newer = Bytes::from_static(&[0x9a, 0x06, 0x00]); // an unknown protobuf field, number 99
        let known = message::encode(&PeerMessage::ReadIndex { id: 1, term: balsa_raft::Term(1) });
        assert!(inbox.message(NodeId(2), vec![known, newer.clone()]).await.is_err());
        let known = SnapshotFrame::Response(Response::Rejected { id: 1 }).encode();
        assert!(inbox.bulk(NodeId(2), vec![known, newer]).await.is_err());
        assert!(told.try_recv().is_err(), "something was skipped");
    }

    #[tokio::test]
    async fn a_full_snapshot_buffer_applies_backpressure() {
        let (inputs, mut told) = mpsc::channel(4);
        let inbox = EngineInbox::new(inputs, mpsc::channel(1).0);
        let chunk = SnapshotFrame::Chunk { id: 1, sequence: 0, data: vec![0; 256 << 10].into() }.encode();
        let as_much_as_there_is_room = SNAPSHOT_BUFFER_BYTES / chunk.len() + 1;
        assert!(inbox.bulk(NodeId(2), vec![chunk.clone(); as_much_as_there_is_room]).await.is_ok());
        let not_stored_yet = told.recv().await;
        let mut next = std::pin::pin!(inbox.bulk(NodeId(2), vec![chunk]));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut next).await.is_err());
        drop(not_stored_yet);
        assert!(next.await.is_ok());
    }
}
