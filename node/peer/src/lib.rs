//! The peer transport: carries Raft messages between nodes over HTTP/1.1, with mTLS if the cluster has a key.
//!
//! A node keeps two long-lived streaming POST requests, called *lanes*, open to each peer. Their bodies carry
//! framed binary data. One lane is for messages and the other for bulk data such as snapshots, so that a
//! large transfer never delays a heartbeat. The receiver responds with 200 immediately, and then sends
//! keepalive bytes in the response body, so that both sides detect a broken connection quickly.
//!
//! ```text
//!   engine thread        tokio, sender                      tokio, receiver             engine
//!   PeerHub::send ──► lane (bounded bytes) ──► POST body ──► decoder ──► Inbox::message ──► …
//!        false ◄── not connected / full        200 + keepalive ◄──┘   (waits: backpressure)
//! ```
//!
//! Frames are opaque: this crate knows nothing about terms, entries or membership. Frames may be lost when a
//! connection breaks, which Raft tolerates (thesis 3.3). They are kept in order because that helps pipelining
//! (thesis 10.2.2).
//!
//! Guarantees:
//! - The frames of one lane arrive in order, and at most once.
//! - Once a node's newer stream has been accepted, nothing more is delivered from its older one
//!   ([`Inbound`]).
//! - Nothing is delivered from a stream that names a different cluster, receiver or protocol version. An
//!   address may be reused by a node of another cluster.
//! - Queues, connection counts and frame sizes are bounded ([`PeerConfig`]). A full queue drops frames and
//!   reports it.
//!
//! Reading order: [`config`] (limits), [`frame`] (wire format), [`handshake`] (identity checks), [`hub`]
//! (sending), [`server`] (receiving).

pub mod config;
pub mod control;
pub mod frame;
pub mod handshake;
pub mod hub;
pub mod inbound;
pub mod request;
pub mod resolve;
pub mod server;
pub mod stats;

mod backoff;
mod body;
mod dial;
mod duplicate;
mod lane;

pub use config::{ConfigError, PeerConfig};
pub use control::{CallError, call_control};
pub use dial::Resolver;
pub use handshake::{HandshakeRejection, LocalIdentity, Location};
pub use hub::{Closed, PeerHub};
pub use inbound::Inbound;
pub use server::serve_peers;
pub use stats::{InboundStats, LaneStats, PeerStats};

use balsa_raft::NodeId;
use bytes::Bytes;
use std::future::Future;

/// The error that an [`Inbox`] returns for a frame that this build cannot decode. The stream is closed, which
/// notifies the sender, and the frames delivered with it count as lost.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidFrame(pub String);

/// The consumer of frames and connection events from peers.
///
/// Any method may wait. Nothing more is read from the sending peer meanwhile, so TCP applies backpressure to
/// that peer. A method's future may be dropped if its stream breaks or is superseded, and its frames then
/// count as lost.
pub trait Inbox: Clone + Send + Sync + 'static {
    /// Delivers the complete frames from one read of a peer's message stream, in order.
    fn message(
        &self,
        from: NodeId,
        frames: Vec<Bytes>,
    ) -> impl Future<Output = Result<(), InvalidFrame>> + Send;

    /// Reports, now and then for a few seconds, that the bytes of an incomplete frame keep arriving on a
    /// peer's message stream.
    fn receiving(&self, _from: NodeId) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Reports that a peer's message stream to this node has opened, before its first frame.
    fn inbound_opened(&self, _from: NodeId) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Reports that a peer's message stream has closed, after its last frame and before the peer's next
    /// stream opens.
    fn inbound_closed(&self, _from: NodeId) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Reports that a peer has accepted this node's outbound message stream, so messages can now be sent to
    /// it.
    fn connected(&self, peer: NodeId) -> impl Future<Output = ()> + Send;

    /// Reports that the outbound message stream to a peer has broken. Called exactly once after each
    /// [`Inbox::connected`], before the next one. A stream that is silent for
    /// [`PeerConfig::dead_peer_timeout_ms`] counts as broken.
    fn disconnected(&self, peer: NodeId) -> impl Future<Output = ()> + Send;

    /// Reports that a member rejected this node's stream because this node was removed from the cluster. The
    /// removal is committed and final. May be called repeatedly.
    fn removed(&self, by: NodeId) -> impl Future<Output = ()> + Send;

    /// Handles a control call, and returns its response. Nodes use control calls to bootstrap or join a
    /// cluster, before they have IDs.
    fn control(&self, payload: Bytes) -> impl Future<Output = Bytes> + Send;

    /// Delivers frames from a peer's bulk data stream, in order. They are not ordered relative to frames on
    /// the peer's message stream.
    fn bulk(&self, from: NodeId, frames: Vec<Bytes>)
    -> impl Future<Output = Result<(), InvalidFrame>> + Send;
}

/// The kind of traffic that a stream between two nodes carries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum LaneKind {
    /// Raft messages and forwarded requests, which are sensitive to latency.
    Message,
    /// Snapshots and other large transfers, which can tolerate delay.
    Bulk,
}

impl LaneKind {
    /// Both kinds of peer stream (message and bulk), in declaration order.
    pub const ALL: [LaneKind; 2] = [LaneKind::Message, LaneKind::Bulk];

    /// Returns the name of this kind of stream, as used in logs and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            LaneKind::Message => "message",
            LaneKind::Bulk => "bulk",
        }
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            LaneKind::Message => "/peer/v1/stream",
            LaneKind::Bulk => "/peer/v1/bulk",
        }
    }
}
