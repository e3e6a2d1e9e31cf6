//! The file names and header format of log segments. This module performs no I/O.
//!
//! ```text
//! 0 magic [u8; 8] | 8 version u32 | 12 zero u32 | 16 cluster u64 | 24 node u64 | 32 sequence u64
//! 40 length u64 | 48 salt u64 | 56 crc u32
//! ```
//! All numbers are little-endian. The header is padded to a whole physical block, so a torn batch write
//! cannot damage it.

use crate::files::BLOCK_BYTES;

/// The size of the segment header in bytes, which is also the offset of the first batch.
pub(crate) const HEADER_BYTES: u64 = BLOCK_BYTES as u64;
/// The on-disk format version that this build reads and writes.
pub(crate) const VERSION: u32 = 1;

/// The cluster and node that own a log. Every segment header stores them, so that no other node can open the
/// log by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogIdentity {
    /// The cluster ID.
    pub cluster: u64,
    /// The node ID.
    pub node: u64,
}

const MAGIC: [u8; 8] = *b"BALSALOG";
const ENCODED_BYTES: usize = 64;

/// The header at the start of every segment file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub(crate) version: u32,
    pub(crate) identity: LogIdentity,
    /// The segment's sequence number. Segments are numbered consecutively from 1.
    pub(crate) sequence: u64,
    /// The length of the file, which is fixed at creation. A shorter file has been truncated and has lost
    /// data.
    pub(crate) len_bytes: u64,
    /// A per-segment value that every batch header repeats. Stale batches in a recycled file have a different
    /// salt, so recovery ignores them.
    pub(crate) salt: u64,
}

impl SegmentHeader {
    /// Creates a header whose salt is derived from `seed`, the identity and the sequence number. A recycled
    /// file gets a new sequence number, and so a new salt.
    pub(crate) fn new(identity: LogIdentity, sequence: u64, len_bytes: u64, seed: u64) -> SegmentHeader {
        let mut salt = seed;
        for word in [identity.cluster, identity.node, sequence] {
            salt = mix(salt ^ word);
        }
        SegmentHeader { version: VERSION, identity, sequence, len_bytes, salt }
    }

    /// Encodes the segment header, padded to `HEADER_BYTES`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES as usize);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.version.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        for word in [self.identity.cluster, self.identity.node, self.sequence, self.len_bytes, self.salt] {
            out.extend_from_slice(&word.to_le_bytes());
        }

        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out.resize(HEADER_BYTES as usize, 0);
        out
    }

    /// Decodes the header at the start of `bytes`. All format versions share the header layout, so the caller
    /// can read the version and check it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<SegmentHeader, &'static str> {
        let Some(bytes) = bytes.get(..ENCODED_BYTES) else { return Err("the file is shorter than a header") };
        if bytes[..8] != MAGIC {
            return Err("the segment header has the wrong magic number");
        }
        if crc32c::crc32c(&bytes[..56]) != u32_at(bytes, 56) {
            return Err("the segment header's checksum is wrong");
        }

        Ok(SegmentHeader {
            version: u32_at(bytes, 8),
            identity: LogIdentity { cluster: u64_at(bytes, 16), node: u64_at(bytes, 24) },
            sequence: u64_at(bytes, 32),
            len_bytes: u64_at(bytes, 40),
            salt: u64_at(bytes, 48),
        })
    }
}

/// Returns the file name of a segment that is part of the log. The number is fixed-width hex, so names sort
/// in log order.
pub(crate) fn live_name(sequence: u64) -> String {
    format!("{sequence:016x}.log")
}

/// Returns the temporary file name of a segment that is being created.
pub(crate) fn new_name(sequence: u64) -> String {
    format!("{sequence:016x}.new")
}

/// Returns the file name of an obsolete log segment that is kept for reuse.
pub(crate) fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}.spare")
}

/// The type and sequence number of a file in the log directory, parsed from its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileName {
    Live(u64),
    New(u64),
    Spare(u64),
    /// A file that the log did not create, and ignores.
    Other,
}

/// Parses a file name. Only the exact spelling that the log writes counts, so that the log never deletes or
/// replays a file that someone else has put into its directory.
pub(crate) fn parse_name(name: &str) -> FileName {
    let Some((digits, extension)) = name.split_once('.') else { return FileName::Other };
    let is_lowercase_hex = digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if digits.len() != 16 || !is_lowercase_hex {
        return FileName::Other;
    }

    let Ok(sequence) = u64::from_str_radix(digits, 16) else { return FileName::Other };
    match extension {
        "log" => FileName::Live(sequence),
        "new" => FileName::New(sequence),
        "spare" => FileName::Spare(sequence),
        _ => FileName::Other,
    }
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

/// Mixes the bits of `word` with the SplitMix64 finalizer.
fn mix(word: u64) -> u64 {
    let mut z = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_roundtrips_and_any_flip_is_found() {
        let header = SegmentHeader::new(LogIdentity { cluster: 7, node: 9 }, 3, 8192, 11);
        let bytes = header.encode();
        assert_eq!(bytes.len() as u64, HEADER_BYTES);
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
        for at in 0..60 {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x10;
            assert!(SegmentHeader::decode(&bytes).is_err(), "flip at {at}");
        }
        assert!(SegmentHeader::decode(&bytes[..40]).is_err());
    }

    #[test]
    fn salts_differ_by_sequence_and_seed() {
        let identity = LogIdentity { cluster: 7, node: 9 };
        let salt = |sequence, seed| SegmentHeader::new(identity, sequence, 8192, seed).salt;
        assert_ne!(salt(1, 0), salt(2, 0));
        assert_ne!(salt(1, 0), salt(1, 1));
    }

    #[test]
    fn names() {
        assert_eq!(parse_name(&live_name(0x1f)), FileName::Live(0x1f));
        assert_eq!(parse_name(&new_name(2)), FileName::New(2));
        assert_eq!(parse_name(&spare_name(2)), FileName::Spare(2));
        for other in [
            "x",
            "1.log",
            "1.new",
            "1.spare",
            "000000000000001F.log",
            "0000000000000001.log.bak",
            "+000000000000001.log",
        ] {
            assert_eq!(parse_name(other), FileName::Other, "{other}");
        }
    }
}
