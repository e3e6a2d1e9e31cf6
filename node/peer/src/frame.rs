//! Framing: encodes opaque payloads into a byte stream, and decodes them again. Does no I/O.
//!
//! ```text
//! [payload length u32 LE][kind u8][version u8][reserved u16 = 0][crc32c u32 LE][payload]
//! ```
//!
//! The checksum covers the first eight header bytes and the payload, so it also detects a corrupt length. The
//! decoder rejects an oversized length before allocating, never allocates more than [`GROW_BYTES`] beyond the
//! data received, and returns no more frames after an error.

use super::LaneKind;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io::IoSlice;

/// The size of a frame's header in bytes.
pub const HEADER_BYTES: usize = 12;
/// The version of the frame layout.
pub const FRAME_VERSION: u8 = 1;
/// The most that the frame decoder allocates beyond the data received so far, in bytes.
pub const GROW_BYTES: usize = 1 << 20;

/// Outgoing payloads up to this size are copied next to their header, for one contiguous write. Larger ones
/// are not copied.
const COPY_BYTES_MAX: usize = 4 << 10;
/// Received payloads of at least this size point into the read buffer. Smaller ones are copied, because a
/// small entry in the log cache would otherwise keep a whole read buffer alive.
const SHARE_BYTES_MIN: usize = 64 << 10;

const KIND_KEEPALIVE: u8 = 0;

fn kind_of(lane: LaneKind) -> u8 {
    match lane {
        LaneKind::Message => 1,
        LaneKind::Bulk => 2,
    }
}

/// An error from decoding frames, after which the connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame's payload length exceeds the limit.
    #[error("a frame of {length} bytes, above the limit of {max}")]
    TooLarge {
        /// The payload length from the frame's header, in bytes.
        length: usize,
        /// The maximum payload length, in bytes.
        max: usize,
    },
    /// The frame's checksum does not match its contents.
    #[error("a frame with a wrong checksum")]
    Checksum,
    /// The frame's header has an unknown version, the wrong kind for its stream (message or bulk), or a
    /// nonzero reserved field.
    #[error("a frame of kind {kind}, version {version}, which this stream does not carry")]
    Unknown {
        /// The kind byte from the frame's header.
        kind: u8,
        /// The version byte from the frame's header.
        version: u8,
    },
}

/// Encoded frames, ready for a vectored write. Headers and small payloads share buffers, and large payloads
/// are not copied.
#[derive(Debug, Default)]
pub struct FrameBatch {
    segments: VecDeque<Bytes>,
    remaining: usize,
}

impl FrameBatch {
    /// Encodes the payloads as frames, in order.
    pub fn new(lane: LaneKind, payloads: impl IntoIterator<Item = Bytes>) -> FrameBatch {
        let mut batch = FrameBatch::default();
        let mut buffer = BytesMut::new();
        for payload in payloads {
            buffer.put_slice(&header(kind_of(lane), &payload));
            if payload.len() <= COPY_BYTES_MAX {
                buffer.put_slice(&payload);
            } else {
                // A large payload becomes a segment of its own, after everything that is buffered so far.
                batch.push(buffer.split().freeze());
                batch.push(payload);
            }
        }
        batch.push(buffer.freeze());
        batch
    }

    /// Returns encoded output that consists of a single keepalive frame.
    pub fn keepalive() -> FrameBatch {
        let mut batch = FrameBatch::default();
        batch.push(Bytes::copy_from_slice(&header(KIND_KEEPALIVE, &[])));
        batch
    }

    fn push(&mut self, segment: Bytes) {
        if !segment.is_empty() {
            self.remaining += segment.len();
            self.segments.push_back(segment);
        }
    }
}

/// Encodes the header of a frame with this payload.
fn header(kind: u8, payload: &[u8]) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    assert!(length < u32::MAX, "a payload of {} bytes passed the queue's limit", payload.len());

    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4] = kind;
    header[5] = FRAME_VERSION;

    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..8]), payload);
    header[8..].copy_from_slice(&checksum.to_le_bytes());
    header
}

impl Buf for FrameBatch {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.segments.front().map_or(&[], |segment| segment.as_ref())
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.len().min(self.segments.len());
        for (slice, segment) in slices.iter_mut().zip(&self.segments) {
            *slice = IoSlice::new(segment);
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining, "advance by {count} beyond {}", self.remaining);
        self.remaining -= count;

        while let Some(front) = self.segments.front_mut() {
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.segments.pop_front();
        }
    }
}

/// An incremental frame decoder for a byte stream that arrives in pieces of any size.
#[derive(Debug)]
pub struct Decoder {
    kind: u8,
    frame_bytes_max: usize,
    /// The bytes received so far of an incomplete frame.
    partial: BytesMut,
    failed: Option<FrameError>,
}

#[derive(Clone, Copy)]
struct Header {
    kind: u8,
    length: usize,
    checksum: u32,
}

impl Decoder {
    /// Returns whether a frame has begun, and is not complete yet.
    pub(crate) fn has_partial_frame(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Creates a decoder for a message or bulk stream, which accepts payloads of up to `frame_bytes_max`
    /// bytes.
    pub fn new(lane: LaneKind, frame_bytes_max: usize) -> Decoder {
        Decoder { kind: kind_of(lane), frame_bytes_max, partial: BytesMut::new(), failed: None }
    }

    /// Decodes the next piece of the stream, and appends the payloads of all completed frames to `payloads`.
    /// Skips keepalives.
    pub fn feed(&mut self, piece: Bytes, payloads: &mut Vec<Bytes>) -> Result<(), FrameError> {
        if let Some(error) = self.failed {
            return Err(error);
        }

        // The next frame boundary is unknown after an error, so the error is final.
        self.try_feed(piece, payloads).inspect_err(|error| {
            self.failed = Some(*error);
            self.partial = BytesMut::new();
        })
    }

    /// Returns the memory allocated for an incomplete frame, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.partial.capacity()
    }

    fn try_feed(&mut self, mut piece: Bytes, payloads: &mut Vec<Bytes>) -> Result<(), FrameError> {
        // Finish the frame that an earlier piece began.
        if self.has_partial_frame() && !self.complete_partial(&mut piece, payloads)? {
            return Ok(());
        }

        // Decode the frames that lie wholly within this piece, without buffering them.
        while piece.len() >= HEADER_BYTES {
            let header = self.parse(&piece)?;
            let end = HEADER_BYTES + header.length;
            if piece.len() < end {
                break;
            }

            let frame = piece.split_to(end);
            verify(&frame, header)?;
            if header.kind != KIND_KEEPALIVE {
                let payload = if header.length >= SHARE_BYTES_MIN {
                    frame.slice(HEADER_BYTES..)
                } else {
                    Bytes::copy_from_slice(&frame[HEADER_BYTES..])
                };
                payloads.push(payload);
            }
        }

        // Buffer the start of the next frame. Its header is checked before its payload gets any memory.
        if !piece.is_empty() {
            self.append(&mut piece, HEADER_BYTES);
            if self.partial.len() >= HEADER_BYTES {
                let end = HEADER_BYTES + self.parse(&self.partial)?.length;
                self.append(&mut piece, end);
            }
        }
        Ok(())
    }

    /// Extends the incomplete frame with bytes from `piece`. Returns whether the frame is now complete.
    fn complete_partial(&mut self, piece: &mut Bytes, payloads: &mut Vec<Bytes>) -> Result<bool, FrameError> {
        self.append(piece, HEADER_BYTES);
        if self.partial.len() < HEADER_BYTES {
            return Ok(false);
        }

        let header = self.parse(&self.partial)?;
        let end = HEADER_BYTES + header.length;
        self.append(piece, end);
        if self.partial.len() < end {
            return Ok(false);
        }

        let frame = std::mem::take(&mut self.partial).freeze();
        verify(&frame, header)?;
        if header.kind != KIND_KEEPALIVE {
            payloads.push(frame.slice(HEADER_BYTES..));
        }
        Ok(true)
    }

    /// Moves bytes from `piece` to the incomplete frame, until the frame has `end` bytes or `piece` is empty.
    fn append(&mut self, piece: &mut Bytes, end: usize) {
        let missing = end.saturating_sub(self.partial.len());
        let take = missing.min(piece.len());
        // Reserve memory for the rest of the frame, but no more than `GROW_BYTES` beyond the data received.
        self.partial.reserve(missing.min(take + GROW_BYTES));
        self.partial.put_slice(&piece.split_to(take));
    }

    /// Parses and validates the header at the start of `bytes`. The checksum is verified later, when the
    /// payload has arrived.
    fn parse(&self, bytes: &[u8]) -> Result<Header, FrameError> {
        let mut bytes = &bytes[..HEADER_BYTES];
        let length = bytes.get_u32_le() as usize;
        let kind = bytes.get_u8();
        let version = bytes.get_u8();
        let reserved = bytes.get_u16_le();
        let checksum = bytes.get_u32_le();

        let is_known_kind = kind == self.kind || (kind == KIND_KEEPALIVE && length == 0);
        if !is_known_kind || version != FRAME_VERSION || reserved != 0 {
            return Err(FrameError::Unknown { kind, version });
        }
        if length > self.frame_bytes_max {
            return Err(FrameError::TooLarge { length, max: self.frame_bytes_max });
        }
        Ok(Header { kind, length, checksum })
    }
}

/// Verifies the checksum of a complete frame.
fn verify(frame: &[u8], header: Header) -> Result<(), FrameError> {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&frame[..8]), &frame[HEADER_BYTES..]);
    if checksum == header.checksum { Ok(()) } else { Err(FrameError::Checksum) }
}

#[cfg(test)]
mod tests;
