//! The on-disk format of a batch: a group of records that is written and checksummed as a unit. This module
//! performs no I/O.
//!
//! ```text
//! 0 magic u32 | 4 payload crc u32 | 8 salt u64 | 16 sequence u64 | 24 payload length u32 | 28 zero u32
//! 32 own offset u64 | 40 synced end: segment u64 | 48 synced end: offset u64 | 56 zero u32
//! 60 header crc u32 | 64 payload
//! ```
//! All fields are little-endian, and the checksums are CRC-32C. The header and the payload have separate
//! checksums because a header often survives when its payload is torn, and recovery can still use its synced
//! end.
//!
//! Every batch starts in a fresh [physical block](crate::files::BLOCK_BYTES), so a torn write never damages
//! durable data. The payload is padded to the end of its last block with
//! [`Marker`](crate::record::Record::Marker) records. Each sync therefore uses at least one block, however
//! little was appended.
//!
//! Older builds aligned batches to 512 bytes, so readers look for batches at every multiple of 512. If such a
//! log ends in the middle of a block, writing continues in the next segment.

use crate::files::BLOCK_BYTES;
use crate::record::MARKER;
use crate::segment::{u32_at, u64_at};

/// The size of a log batch's header, in bytes.
pub(crate) const HEADER_BYTES: usize = 64;
/// The alignment at which crash recovery looks for batches of log records in a segment file, in bytes.
pub(crate) const ALIGN_BYTES: u64 = 512;

const MAGIC: u32 = u32::from_le_bytes(*b"BaTc");

/// A byte position in the log, given as a segment and an offset. Positions compare in log order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    /// The segment's sequence number.
    pub(crate) segment: u64,
    /// The byte offset in the segment file.
    pub(crate) offset: u64,
}

/// The header fields of a batch of log records, apart from the payload's length and checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchHeader {
    pub(crate) salt: u64,
    /// The batch's sequence number. Batches are numbered consecutively from 1, across segments.
    pub(crate) sequence: u64,
    /// The byte offset in the segment file at which the batch was written.
    pub(crate) offset: u64,
    /// The synced end: the position up to which the log was durable when this batch was written.
    pub(crate) synced: Position,
}

/// A batch header that was read from a segment and passed its checksum. The payload has not been verified
/// yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FoundHeader {
    pub(crate) header: BatchHeader,
    payload_crc: u32,
    payload_bytes: usize,
}

impl FoundHeader {
    /// Returns the byte offset in the segment file at which the next batch of log records starts.
    pub(crate) fn end(&self) -> u64 {
        (self.header.offset + (HEADER_BYTES + self.payload_bytes) as u64).next_multiple_of(ALIGN_BYTES)
    }

    /// Returns the batch's payload from the segment contents `image`, or `None` if it is cut short or fails
    /// its checksum.
    pub(crate) fn payload<'a>(&self, image: &'a [u8]) -> Option<&'a [u8]> {
        let begin = self.header.offset as usize + HEADER_BYTES;
        let payload = image.get(begin..begin.checked_add(self.payload_bytes)?)?;
        (crc32c::crc32c(payload) == self.payload_crc).then_some(payload)
    }
}

/// Completes a batch in `buffer`, which must contain `HEADER_BYTES` of reserved space followed by the
/// payload. Pads the payload to a block boundary, without exceeding the `left` bytes that remain in the
/// segment, and fills in the header.
pub(crate) fn seal(buffer: &mut Vec<u8>, header: &BatchHeader, left: usize) {
    assert!(buffer.len() <= left, "{} bytes at {} do not fit", buffer.len(), header.offset);
    buffer.resize(buffer.len().next_multiple_of(BLOCK_BYTES).min(left), MARKER);

    let payload_bytes = buffer.len() - HEADER_BYTES;
    assert!(payload_bytes <= u32::MAX as usize, "a batch of {payload_bytes} bytes");
    let payload_crc = crc32c::crc32c(&buffer[HEADER_BYTES..]);

    buffer[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    buffer[4..8].copy_from_slice(&payload_crc.to_le_bytes());
    buffer[8..16].copy_from_slice(&header.salt.to_le_bytes());
    buffer[16..24].copy_from_slice(&header.sequence.to_le_bytes());
    buffer[24..28].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
    buffer[28..32].fill(0);
    buffer[32..40].copy_from_slice(&header.offset.to_le_bytes());
    buffer[40..48].copy_from_slice(&header.synced.segment.to_le_bytes());
    buffer[48..56].copy_from_slice(&header.synced.offset.to_le_bytes());
    buffer[56..60].fill(0);

    let header_crc = crc32c::crc32c(&buffer[..60]);
    buffer[60..64].copy_from_slice(&header_crc.to_le_bytes());
}

/// Returns the batch header at `offset` in the segment contents `image`, if the header is valid and has this
/// segment's salt (a per-segment value that tells its batches from stale ones in a recycled file).
pub(crate) fn find(image: &[u8], offset: u64, salt: u64) -> Option<FoundHeader> {
    let begin = offset as usize;
    let bytes = image.get(begin..begin.checked_add(HEADER_BYTES)?)?;

    // Recovery calls this for every possible offset, so the cheap comparisons come before the checksum. The
    // salt excludes batches from the file's previous use, and the offset excludes a copy in the wrong place.
    let was_written_here =
        u32_at(bytes, 0) == MAGIC && u64_at(bytes, 8) == salt && u64_at(bytes, 32) == offset;
    if !was_written_here {
        return None;
    }
    if crc32c::crc32c(&bytes[..60]) != u32_at(bytes, 60) {
        return None;
    }

    Some(FoundHeader {
        header: BatchHeader {
            salt,
            sequence: u64_at(bytes, 16),
            offset,
            synced: Position { segment: u64_at(bytes, 40), offset: u64_at(bytes, 48) },
        },
        payload_crc: u32_at(bytes, 4),
        payload_bytes: u32_at(bytes, 24) as usize,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed() -> Vec<u8> {
        let mut buffer = vec![0; HEADER_BYTES];
        buffer.extend_from_slice(b"payload");
        let synced = Position { segment: 2, offset: 4096 };
        seal(&mut buffer, &BatchHeader { salt: 5, sequence: 9, offset: 0, synced }, 512);
        buffer
    }

    #[test]
    fn roundtrip() {
        let image = sealed();
        assert_eq!(image.len(), 512);
        let found = find(&image, 0, 5).unwrap();
        assert_eq!(found.header.sequence, 9);
        assert_eq!(found.header.synced, Position { segment: 2, offset: 4096 });
        assert_eq!(found.payload(&image), Some(&[&b"payload"[..], &[MARKER; 512 - 71]].concat()[..]));
        assert_eq!(found.end(), 512);
    }

    #[test]
    fn a_batch_is_padded_to_a_block_or_the_segment_end() {
        let header =
            BatchHeader { salt: 5, sequence: 9, offset: 0, synced: Position { segment: 0, offset: 0 } };
        for (bytes, left, sealed) in [
            (65, 9_728, 4_096),
            (4_096, 9_728, 4_096),
            (4_097, 9_728, 8_192),
            (8_193, 9_728, 9_728),
            (1_536, 1_536, 1_536),
        ] {
            let mut buffer = vec![0; bytes];
            seal(&mut buffer, &header, left);
            assert_eq!(buffer.len(), sealed, "{bytes} bytes of {left}");
            assert_eq!(find(&buffer, 0, 5).unwrap().end(), sealed as u64);
        }
    }

    #[test]
    fn a_wrong_salt_or_offset_or_a_short_file_is_rejected() {
        let image = sealed();
        assert_eq!(find(&image, 0, 6), None);
        let moved = [vec![0; 512], image.clone()].concat();
        assert_eq!(find(&moved, 512, 5), None);
        assert_eq!(find(&image, 512, 5), None);
        assert_eq!(find(&image, u64::MAX, 5), None);
        assert_eq!(find(&image[..66], 0, 5).unwrap().payload(&image[..66]), None);
    }

    #[test]
    fn any_flip_is_found() {
        for at in 0..512 {
            let mut image = sealed();
            image[at] ^= 1;
            let payload = find(&image, 0, 5).and_then(|found| found.payload(&image).map(<[u8]>::to_vec));
            assert_eq!(payload, None, "flip at {at}");
        }
    }
}
