//! Statistics of the peer transport. Counters only increase, and their metric labels come from fixed sets.

use super::handshake::HandshakeRejection;
use balsa_raft::NodeId;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The state and counters of one lane (the message or bulk stream) to one peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LaneStats {
    /// Whether the outbound stream to the peer is open.
    pub connected: bool,
    /// Whether the most recent connection to the peer used TLS.
    pub encrypted: bool,
    /// The size of the frames queued for the peer, in bytes.
    pub queue_bytes: usize,
    /// The number of frames passed to the peer's connection for sending.
    pub sent_frames: u64,
    /// The total payload size of the sent frames, in bytes.
    pub sent_bytes: u64,
    /// The number of frames dropped because the peer was disconnected, the queue was full, the frame was too
    /// large, or the connection broke.
    pub dropped_frames: u64,
    /// The number of outbound streams that the peer accepted, including reconnects.
    pub connects: u64,
    /// The number of dials that could not reach the peer.
    pub failed_dials: u64,
    /// The number of dials that the peer rejected, by reason. Reasons with a count of zero are omitted.
    pub rejected: Vec<(HandshakeRejection, u64)>,
    /// The number of frames received from the peer.
    pub received_frames: u64,
    /// The total payload size of the received frames, in bytes.
    pub received_bytes: u64,
}

/// The state of the message and bulk streams to and from one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStats {
    /// The peer's node ID.
    pub node: NodeId,
    /// The peer's `host:port`, or a comma-separated list of them.
    pub address: String,
    /// The statistics of the stream that carries Raft messages and forwarded requests.
    pub message: LaneStats,
    /// The statistics of the stream that carries bulk data, such as snapshots.
    pub bulk: LaneStats,
}

/// The statistics of inbound connections from all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InboundStats {
    /// The number of inbound connections that are currently open.
    pub connections: u64,
    /// The number of inbound streams accepted from peers.
    pub accepted: u64,
    /// The number of rejected inbound streams and control calls (bootstrap or join requests), by reason.
    /// Reasons with a count of zero are omitted.
    pub rejected: Vec<(HandshakeRejection, u64)>,
    /// The number of connections closed because the connection limit was reached.
    pub over_limit: u64,
    /// The number of streams closed because of an oversized frame.
    pub frames_too_large: u64,
    /// The number of streams closed because of a frame with a wrong checksum.
    pub frames_damaged: u64,
    /// The number of streams closed because of a frame of an unknown kind or version.
    pub frames_unknown: u64,
    /// The number of streams closed because they were silent for too long.
    pub silent: u64,
    /// The number of inbound streams closed because their sender opened a newer stream.
    pub superseded: u64,
}

/// One counter for each reason for rejecting a peer stream's handshake ([`HandshakeRejection`]).
#[derive(Debug, Default)]
pub(super) struct RejectionCounters([AtomicU64; HandshakeRejection::ALL.len()]);

impl RejectionCounters {
    pub(super) fn count(&self, rejection: HandshakeRejection) {
        self.0[rejection.index()].fetch_add(1, Relaxed);
    }

    pub(super) fn snapshot(&self) -> Vec<(HandshakeRejection, u64)> {
        let counts =
            HandshakeRejection::ALL.map(|rejection| (rejection, self.0[rejection.index()].load(Relaxed)));
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

/// Counters of the frames and bytes received from one peer on one kind of stream (message or bulk).
#[derive(Debug, Default)]
pub(super) struct ReceivedCounters {
    pub(super) frames: AtomicU64,
    pub(super) bytes: AtomicU64,
}

impl ReceivedCounters {
    pub(super) fn count(&self, frames: &[bytes::Bytes]) {
        self.frames.fetch_add(frames.len() as u64, Relaxed);
        self.bytes.fetch_add(frames.iter().map(|frame| frame.len() as u64).sum(), Relaxed);
    }
}
