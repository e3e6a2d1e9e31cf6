//! The frames of the resumable snapshot transfer protocol, which runs on the bulk streams.
//!
//! ```text
//! sender    Ask ──────────────▶ receiver     offers a snapshot, and requests the receiver's position
//!           ◀────────────── Wanted           send from this chunk onwards
//!           Chunk Chunk … ────▶              checksummed chunks, in order
//!           ◀────────────── Wanted           a chunk was corrupt or missing: rewind to it
//!           ◀────────────── Installed        the snapshot, or a later state, is installed
//!           ◀────────────── Rejected         the receiver rejects the snapshot
//! ```
//!
//! After a connection breaks, the sender repeats `Ask`. A transfer's `id` identifies its exact sequence of
//! chunks, so the receiver can keep those that it already has.

use balsa_log::LogStart;
use balsa_raft::membership::Membership;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, Term};
use bytes::Bytes;
use prost::Message;
use std::sync::Arc;

/// A sender's offer of a snapshot. The sender repeats the offer to learn which chunk the receiver needs next.
#[derive(Clone, PartialEq, Debug)]
pub struct Offer {
    /// The snapshot transfer's ID. A sender never reuses an ID for a different sequence of chunks.
    pub id: u64,
    /// The sequence number of this offer within the snapshot transfer, which the receiver's response repeats.
    pub ask: u32,
    /// The snapshot's index, term and membership.
    pub meta: SnapshotMeta,
}

/// A frame of the snapshot transfer protocol.
#[derive(Clone, PartialEq, Debug)]
pub enum SnapshotFrame {
    /// Offers a snapshot, and requests the number of the next chunk that the receiver needs.
    Ask {
        /// The snapshot sender's Raft term.
        term: Term,
        /// The transfer ID and the snapshot's metadata.
        offer: Offer,
    },
    /// A piece of the snapshot's data.
    Chunk {
        /// The ID of the snapshot transfer that the chunk belongs to.
        id: u64,
        /// The chunk's sequence number, starting at 0.
        sequence: u32,
        /// The snapshot chunk as encoded by the store, including its checksum.
        data: Bytes,
    },
    /// The snapshot receiver's response to an offer or a chunk.
    Response(Response),
}

/// A snapshot receiver's response to an offer or a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Response {
    /// Requests the snapshot's chunks from number `sequence` onwards.
    Wanted {
        /// The snapshot transfer's ID.
        id: u64,
        /// The sequence number of the newest snapshot offer that the receiver has seen.
        ask: u32,
        /// The number of the next chunk that the receiver needs, starting at 0.
        sequence: u32,
    },
    /// The receiver has installed the snapshot, or already has a later state.
    Installed {
        /// The ID of the completed snapshot transfer.
        id: u64,
    },
    /// The receiver does not want the snapshot, or cannot store it.
    Rejected {
        /// The ID of the rejected snapshot transfer.
        id: u64,
    },
}

/// An error from decoding a snapshot frame or snapshot metadata.
#[derive(Debug, thiserror::Error)]
#[error("malformed snapshot frame: {0}")]
pub struct FrameError(String);

impl SnapshotFrame {
    /// Encodes this frame of the snapshot transfer protocol as protobuf.
    pub fn encode(&self) -> Bytes {
        let kind = match self {
            SnapshotFrame::Ask { term, offer } => wire::Kind::Ask(wire::Ask {
                term: term.0,
                start: Some(to_wire(&super::log_start(&offer.meta))),
                id: offer.id,
                ask: offer.ask,
            }),
            SnapshotFrame::Chunk { id, sequence, data } => {
                wire::Kind::Chunk(wire::Chunk { id: *id, sequence: *sequence, data: data.clone() })
            }
            SnapshotFrame::Response(Response::Wanted { id, ask, sequence }) => {
                wire::Kind::Wanted(wire::Wanted { id: *id, ask: *ask, sequence: *sequence })
            }
            SnapshotFrame::Response(Response::Installed { id }) => wire::Kind::Installed(*id),
            SnapshotFrame::Response(Response::Rejected { id }) => wire::Kind::Rejected(*id),
        };
        wire::Frame { kind: Some(kind) }.encode_to_vec().into()
    }

    /// Decodes a snapshot frame. A chunk's data points into `bytes` without copying.
    pub fn decode(bytes: Bytes) -> Result<SnapshotFrame, FrameError> {
        let frame = wire::Frame::decode(bytes).map_err(|error| FrameError(error.to_string()))?;
        match frame.kind {
            Some(wire::Kind::Ask(wire::Ask { term, start: Some(start), id, ask })) => {
                Ok(SnapshotFrame::Ask {
                    term: Term(term),
                    offer: Offer { id, ask, meta: to_meta(&from_wire(start))? },
                })
            }
            Some(wire::Kind::Chunk(wire::Chunk { id, sequence, data })) => {
                Ok(SnapshotFrame::Chunk { id, sequence, data })
            }
            Some(wire::Kind::Wanted(wire::Wanted { id, ask, sequence })) => {
                Ok(SnapshotFrame::Response(Response::Wanted { id, ask, sequence }))
            }
            Some(wire::Kind::Installed(id)) => Ok(SnapshotFrame::Response(Response::Installed { id })),
            Some(wire::Kind::Rejected(id)) => Ok(SnapshotFrame::Response(Response::Rejected { id })),
            Some(wire::Kind::Ask(wire::Ask { start: None, .. })) | None => {
                Err(FrameError("unknown kind".into()))
            }
        }
    }
}

/// Encodes snapshot metadata for the record that a snapshot installation leaves in the data directory.
pub fn encode_meta(meta: &SnapshotMeta) -> Bytes {
    to_wire(&super::log_start(meta)).encode_to_vec().into()
}

/// Decodes snapshot metadata that [`encode_meta`] produced.
pub fn decode_meta(bytes: &Bytes) -> Result<SnapshotMeta, FrameError> {
    let start = wire::Start::decode(bytes.clone()).map_err(|error| FrameError(error.to_string()))?;
    to_meta(&from_wire(start))
}

/// Converts the position after which the write-ahead log starts (its last compacted entry) to snapshot
/// metadata.
pub fn to_meta(start: &LogStart) -> Result<SnapshotMeta, FrameError> {
    let membership = Membership::decode(&start.membership).map_err(|error| FrameError(error.to_string()))?;
    Ok(SnapshotMeta { index: start.index, term: start.term, membership: Arc::new(membership) })
}

fn to_wire(start: &LogStart) -> wire::Start {
    wire::Start { index: start.index.0, term: start.term.0, membership: start.membership.clone() }
}

fn from_wire(start: wire::Start) -> LogStart {
    LogStart { index: Index(start.index), term: Term(start.term), membership: start.membership }
}

/// The protobuf encoding of snapshot frames. Frame tags 1 and 2 belonged to an older, non-resumable protocol,
/// and must not be reused.
mod wire {
    use bytes::Bytes;

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Frame {
        #[prost(oneof = "Kind", tags = "3, 4, 5, 6, 7")]
        pub kind: Option<Kind>,
    }
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub(super) enum Kind {
        #[prost(message, tag = "3")]
        Ask(Ask),
        #[prost(message, tag = "4")]
        Chunk(Chunk),
        #[prost(message, tag = "5")]
        Wanted(Wanted),
        #[prost(uint64, tag = "6")]
        Installed(u64),
        #[prost(uint64, tag = "7")]
        Rejected(u64),
    }
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Ask {
        #[prost(uint64, tag = "1")]
        pub term: u64,
        #[prost(message, optional, tag = "2")]
        pub start: Option<Start>,
        #[prost(uint64, tag = "3")]
        pub id: u64,
        #[prost(uint32, tag = "4")]
        pub ask: u32,
    }
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Start {
        #[prost(uint64, tag = "1")]
        pub index: u64,
        #[prost(uint64, tag = "2")]
        pub term: u64,
        #[prost(bytes = "bytes", tag = "3")]
        pub membership: Bytes,
    }
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Chunk {
        #[prost(uint64, tag = "1")]
        pub id: u64,
        #[prost(uint32, tag = "2")]
        pub sequence: u32,
        #[prost(bytes = "bytes", tag = "3")]
        pub data: Bytes,
    }
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Wanted {
        #[prost(uint64, tag = "1")]
        pub id: u64,
        #[prost(uint32, tag = "2")]
        pub ask: u32,
        #[prost(uint32, tag = "3")]
        pub sequence: u32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_raft::NodeId;

    #[test]
    fn frames_round_trip_and_invalid_ones_are_rejected() {
        let membership = Membership { voters: [NodeId(3)].into(), ..Membership::default() };
        let meta = SnapshotMeta { index: Index(7), term: Term(2), membership: Arc::new(membership) };
        assert_eq!(decode_meta(&encode_meta(&meta)).unwrap(), meta);
        for frame in [
            SnapshotFrame::Ask { term: Term(4), offer: Offer { id: 9, ask: 2, meta } },
            SnapshotFrame::Chunk { id: 9, sequence: 5, data: Bytes::from_static(b"rows") },
            SnapshotFrame::Response(Response::Wanted { id: 9, ask: 2, sequence: 0 }),
            SnapshotFrame::Response(Response::Installed { id: 0 }),
            SnapshotFrame::Response(Response::Rejected { id: u64::MAX }),
        ] {
            assert_eq!(SnapshotFrame::decode(frame.encode()).unwrap(), frame);
        }
        for bytes in [&b""[..], b"\x0a\x00", b"\x1a\x00", b"\xff\xff\xff"] {
            assert!(SnapshotFrame::decode(Bytes::from_static(bytes)).is_err(), "{bytes:?}");
        }
    }
}
