//! The backup file format, which `GET /v1/backup` streams, `balsa backup` verifies and saves, and
//! `balsa-node restore` reads.
//!
//! ```text
//! magic (8)  format (4)          then frames: checksum (8)  kind (1)  length (4)  payload (length)
//! header     one, first          describes the backup, as JSON ([`Header`])
//! chunks     any number          the store's state; opaque to this module
//! end        one, last           chunks (8)  bytes (8): the number of chunks and their total length
//! ```
//! Numbers are little-endian. Checksums are chained: each is the xxh3 of the rest of its frame, seeded with
//! the previous frame's checksum. The first frame's seed is the hash of the magic and the format. This
//! detects frames that are damaged, missing, out of order or from another backup. A backup without an end
//! frame is incomplete.
//!
//! A backup that is sent through etcd's `Snapshot` call has a [`Trailer`] after its end frame. Its header
//! frame announces the trailer, so that a backup which has lost its trailer is incomplete, and a reader of a
//! pipe knows where to stop.
//!
//! This module does no I/O: the caller reads and writes the bytes.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The content type of a backup.
pub const CONTENT_TYPE: &str = "application/octet-stream";
/// The version of the backup format that this build writes, and the only version that it reads.
pub const FORMAT: u32 = 1;

const MAGIC: [u8; 8] = *b"balsa-bk";
const START_BYTES: usize = 12;
const HEAD_BYTES: usize = 13;
const END_BYTES: usize = 16;
/// A trailer pads the backup to a multiple of this many bytes.
const PADDED_TO_BYTES: u64 = 512;

const KIND_HEADER: u8 = 1;
const KIND_CHUNK: u8 = 2;
const KIND_END: u8 = 3;

/// The maximum length of a backup frame, in bytes. The limit is far above the size of the store's largest
/// row.
const FRAME_BYTES_MAX: usize = 1 << 30;
/// The maximum number of bytes to preallocate for a backup frame, because the frame's length field may be
/// corrupt.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// The metadata at the start of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    /// The cluster's ID, in hexadecimal digits.
    pub cluster: String,
    /// The ID of the node that produced the backup, in hexadecimal digits.
    pub node: String,
    /// The software version of the node that produced the backup.
    pub version: String,
    /// The store revision that the backup captures.
    pub revision: u64,
    /// The index of the last log entry that the backup includes.
    pub index: u64,
    /// The cluster's clock when the backup was taken, in milliseconds.
    pub time_ms: u64,
    /// The cluster's feature level (its replicated feature version). The build that restores the backup must
    /// support that level.
    pub feature_level: u32,
    /// The digest of the state at `index`, in hexadecimal digits. All members have the same digest at that
    /// index.
    pub digest: String,
    /// The number of keys in the backup.
    pub keys: u64,
}

/// The optional metadata in a backup's header frame. A reader that does not know a field ignores it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Extensions {
    /// Whether a [`Trailer`] follows the end frame.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sha256_trailer: bool,
    /// The IDs of the clusters that the backup's cluster was restored or recovered from, in hexadecimal
    /// digits, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<String>,
    /// The state of each recent ancestor from which the next cluster started. Versions before 0.3 record
    /// none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<Origin>,
}

/// The state of a cluster from which another one was restored or recovered.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Origin {
    /// The ID of the cluster, in hexadecimal digits.
    pub cluster: String,
    /// The revision of the restored backup or the recovered member.
    pub revision: u64,
    /// The time in the name of a scheduled backup, or else the time of the restore or recovery, as Unix time
    /// in milliseconds.
    pub time_ms: u64,
    /// The times of the newer backups that the restore skipped as damaged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_ms: Vec<u64>,
    /// Whether the setting `restore_cluster` chose the cluster.
    #[serde(default)]
    pub by_setting: bool,
}

/// The payload of the header frame.
#[derive(Serialize, Deserialize)]
struct HeaderFrame {
    #[serde(flatten)]
    header: Header,
    #[serde(flatten)]
    extensions: Extensions,
}

/// The JSON output of `balsa backup` for a complete backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupAnswer {
    /// The backup's header.
    #[serde(flatten)]
    pub backup: Header,
    /// The length of the backup, in bytes.
    pub bytes: u64,
}

/// The size of a complete backup's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// The number of data chunks in the backup.
    pub chunks: u64,
    /// The total length of the backup's data chunks, in bytes.
    pub bytes: u64,
}

/// Writes a backup, frame by frame.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    checksum: u64,
    totals: Totals,
}

impl Writer {
    /// Starts a backup. Returns the writer and the first bytes to write: the magic, the format and the header
    /// frame.
    pub fn begin(header: &Header) -> (Writer, Vec<u8>) {
        Writer::begin_with(header, Extensions::default())
    }

    /// Starts a backup with optional metadata. If that announces a [`Trailer`], the caller must write it
    /// after the end frame.
    pub fn begin_with(header: &Header, extensions: Extensions) -> (Writer, Vec<u8>) {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        let mut writer = Writer { checksum: xxh3_64(&bytes), totals: Totals::default() };

        // The backup header contains only strings and numbers, so serializing it cannot fail.
        let frame = HeaderFrame { header: header.clone(), extensions };
        let payload = serde_json::to_vec(&frame).unwrap_or_default();
        bytes.extend_from_slice(&writer.head(KIND_HEADER, &payload));
        bytes.extend_from_slice(&payload);
        (writer, bytes)
    }

    /// Returns the frame head (checksum, kind and length) for a chunk of backup data. The caller writes the
    /// head, followed by `chunk`.
    ///
    /// # Panics
    /// If the chunk is longer than the maximum frame length.
    pub fn chunk(&mut self, chunk: &[u8]) -> [u8; HEAD_BYTES] {
        self.totals.chunks += 1;
        self.totals.bytes += chunk.len() as u64;
        self.head(KIND_CHUNK, chunk)
    }

    /// Finishes the backup, and returns the end frame to write.
    pub fn end(mut self) -> Vec<u8> {
        let mut payload = [0; END_BYTES];
        payload[..8].copy_from_slice(&self.totals.chunks.to_le_bytes());
        payload[8..].copy_from_slice(&self.totals.bytes.to_le_bytes());
        let mut bytes = self.head(KIND_END, &payload).to_vec();
        bytes.extend_from_slice(&payload);
        bytes
    }

    fn head(&mut self, kind: u8, payload: &[u8]) -> [u8; HEAD_BYTES] {
        assert!(payload.len() <= FRAME_BYTES_MAX, "a frame of {} bytes", payload.len());
        let mut head = [0; HEAD_BYTES];
        head[8] = kind;
        head[9..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        self.checksum = checksum(self.checksum, &head, payload);
        head[..8].copy_from_slice(&self.checksum.to_le_bytes());
        head
    }
}

/// Computes the ending that `etcdctl snapshot save` requires: zeros up to a multiple of 512 bytes, and then
/// the SHA-256 of everything before the digest.
#[derive(Clone, Default, Debug)]
pub struct Trailer {
    sha256: Sha256,
    bytes: u64,
}

impl Trailer {
    /// The length of a trailer without padding, in bytes.
    pub const BYTES_MIN: usize = 32;

    /// Adds the next bytes of the backup.
    pub fn update(&mut self, bytes: &[u8]) {
        self.sha256.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Returns the bytes that follow the backup's end frame.
    pub fn finish(mut self) -> Vec<u8> {
        let mut trailer = vec![0; self.padding_bytes()];
        self.sha256.update(&trailer);
        trailer.extend_from_slice(self.sha256.finalize().as_slice());
        trailer
    }

    fn padding_bytes(&self) -> usize {
        (self.bytes.next_multiple_of(PADDED_TO_BYTES) - self.bytes) as usize
    }
}

/// Computes a frame's checksum, which covers everything but the checksum field itself.
fn checksum(seed: u64, head: &[u8], payload: &[u8]) -> u64 {
    let mut hash = Xxh3::with_seed(seed);
    hash.update(&head[8..]);
    hash.update(payload);
    hash.digest()
}

/// A complete, verified frame of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Piece {
    /// The backup's header.
    Header(Header),
    /// A chunk of the store's state.
    Chunk(Vec<u8>),
    /// The end frame and any trailer, which show that the backup is complete.
    End(Totals),
}

/// An error from reading a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupError {
    /// The input does not start with a backup's magic number and format.
    NotABackup,
    /// The backup has a newer format than this build can read.
    NewerFormat {
        /// The backup's format version.
        found: u32,
    },
    /// A frame of the backup is damaged.
    Damaged {
        /// The byte offset of the damaged frame in the backup.
        at: u64,
        /// A description of the integrity check that the backup frame failed.
        what: &'static str,
    },
    /// The backup is truncated.
    Cut {
        /// The length of the truncated backup, in bytes.
        at: u64,
    },
    /// More data follows the backup's end frame.
    TooLong {
        /// The byte offset at which the backup ends.
        at: u64,
    },
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BackupError::NotABackup => write!(f, "this is not a Balsa backup"),
            BackupError::NewerFormat { found } => {
                write!(
                    f,
                    "the backup has format {found}, but this build reads only format {FORMAT}; use the build that wrote the backup"
                )
            }
            BackupError::Damaged { at, what } => {
                write!(f, "the backup is damaged in the part that begins at byte {at}: {what}")
            }
            BackupError::Cut { at: 0 } => write!(f, "the backup is empty: no data was received"),
            BackupError::Cut { at } => write!(f, "the backup is incomplete: it is cut off at byte {at}"),
            BackupError::TooLong { at } => write!(f, "the backup ends at byte {at}, but more data follows"),
        }
    }
}

impl std::error::Error for BackupError {}

/// Returns whether a file that begins with `start` is encrypted with age.
pub fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(b"age-encryption.org/")
}

/// Describes a file that failed with [`BackupError::NotABackup`], from its first bytes, for use in an error
/// message. Recognizes compressed and encrypted files, etcd snapshots and text, and returns `None` for
/// anything else.
pub fn mistaken(start: &[u8]) -> Option<String> {
    const TEXT_CHARS_MAX: usize = 60;
    const COMPRESSED: [(&[u8], &str); 5] = [
        (b"\x1F\x8B", "gzip"),
        (b"\x28\xB5\x2F\xFD", "zstd"),
        (b"\xFD7zXZ\0", "xz"),
        (b"BZh", "bzip2"),
        (b"\x04\x22\x4D\x18", "lz4"),
    ];

    if let Some((_, program)) = COMPRESSED.into_iter().find(|(magic, _)| start.starts_with(magic)) {
        return Some(format!("it is compressed, and `{program} -dc` decompresses it"));
    }
    if is_encrypted(start) {
        return Some("it is encrypted, and `age --decrypt --identity KEY` decrypts it".into());
    }
    if is_etcd_database(start) {
        return Some(
            "it is an etcd snapshot, which `balsa restore FILE --data DIR` verifies, and imports with --yes"
                .into(),
        );
    }

    // A text file is most likely a server's error response that was saved instead of a backup.
    let text = start.utf8_chunks().next()?.valid().lines().next()?;
    let text: String = text.chars().take_while(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect();
    (text.len() >= MAGIC.len()).then(|| format!("it begins with `{text}`"))
}

/// Returns whether a file that starts with these bytes is a backup or an etcd database, neither compressed
/// nor encrypted.
pub fn is_restorable(start: &[u8]) -> bool {
    start.starts_with(&MAGIC) || is_etcd_database(start)
}

/// Returns whether a file is a bbolt database, which has its magic number after the header of its first page.
pub fn is_etcd_database(start: &[u8]) -> bool {
    start.get(16..20) == Some(b"\xED\xDA\x0C\xED")
}

/// An incremental backup parser that verifies each frame.
#[derive(Debug)]
pub struct Reader {
    stage: Stage,
    /// The bytes received so far of the part being parsed: the backup's magic and format, a frame head or a
    /// frame's payload.
    part: Vec<u8>,
    /// The expected length of the part of the backup that is being parsed, in bytes.
    wanted: usize,
    /// The checksum of the previous backup frame, which seeds the next frame's checksum.
    checksum: u64,
    /// The byte offset of the current frame in the backup.
    frame_at: u64,
    /// The number of backup bytes consumed so far.
    taken: u64,
    totals: Totals,
    header: Option<Header>,
    extensions: Extensions,
    /// The trailer of the bytes parsed so far. `None` once the header has shown that the backup has no
    /// trailer.
    trailer: Option<Trailer>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Start,
    Head,
    Payload { head: [u8; HEAD_BYTES] },
    Trailer,
    Ended,
}

impl Default for Reader {
    fn default() -> Reader {
        Reader {
            stage: Stage::Start,
            part: Vec::new(),
            wanted: START_BYTES,
            checksum: 0,
            frame_at: 0,
            taken: 0,
            totals: Totals::default(),
            header: None,
            extensions: Extensions::default(),
            trailer: Some(Trailer::default()),
        }
    }
}

impl Reader {
    /// Consumes bytes from the front of `input` until a backup frame is complete. Returns `None` if `input`
    /// runs out first. The reader must not be used after an error.
    pub fn take(&mut self, input: &mut &[u8]) -> Result<Option<Piece>, BackupError> {
        loop {
            if self.stage == Stage::Ended {
                return if input.is_empty() {
                    Ok(None)
                } else {
                    Err(BackupError::TooLong { at: self.taken })
                };
            }

            // Collect the current part, which may arrive in any number of calls.
            let count = input.len().min(self.wanted - self.part.len());
            let (taken, rest) = input.split_at(count);
            self.part.extend_from_slice(taken);
            self.taken += count as u64;
            *input = rest;
            if self.part.len() < self.wanted {
                return Ok(None);
            }

            if let Some(piece) = self.complete()? {
                return Ok(Some(piece));
            }
        }
    }

    /// Consumes and verifies all of `input`, discarding the data chunks. Returns the backup's header if its
    /// last byte is in `input`.
    pub fn check(&mut self, mut input: &[u8]) -> Result<Option<Header>, BackupError> {
        let mut header = None;
        while let Some(piece) = self.take(&mut input)? {
            if let Piece::Header(arrived) = piece {
                header = Some(arrived);
            }
        }
        Ok(header)
    }

    /// Returns the backup's header, once it has been read.
    pub fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// Returns the backup's optional metadata, which is empty until the header has been read.
    pub fn extensions(&self) -> &Extensions {
        &self.extensions
    }

    /// Returns the number of backup bytes that the reader has consumed so far.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Checks that the backup is complete. Call this at the end of the input.
    pub fn finish(&self) -> Result<Totals, BackupError> {
        match self.stage {
            Stage::Ended => Ok(self.totals),
            // Even a very short input counts as truncated only if it could be the start of a backup.
            Stage::Start if !MAGIC.starts_with(&self.part[..self.part.len().min(MAGIC.len())]) => {
                Err(BackupError::NotABackup)
            }
            _ => Err(BackupError::Cut { at: self.taken }),
        }
    }

    /// Checks that the backup is complete, and returns its header and size.
    pub fn summary(&self) -> Result<BackupAnswer, BackupError> {
        self.finish()?;
        Ok(BackupAnswer { backup: self.header.clone().ok_or(BackupError::NotABackup)?, bytes: self.taken })
    }

    /// Parses the part of the backup that has just been fully received, and advances the parser to the next
    /// part.
    fn complete(&mut self) -> Result<Option<Piece>, BackupError> {
        let part = std::mem::take(&mut self.part);
        // The trailer's digest covers everything before the trailer.
        if self.stage != Stage::Trailer
            && let Some(trailer) = &mut self.trailer
        {
            trailer.update(&part);
        }

        match self.stage {
            Stage::Start => self.complete_start(&part).map(|()| None),
            Stage::Head => self.complete_head(&part).map(|()| None),
            Stage::Payload { head } => self.complete_frame(head, part),
            Stage::Trailer => self.complete_trailer(part).map(Some),
            Stage::Ended => Ok(None),
        }
    }

    /// Checks the magic and the format, whose hash seeds the chain of checksums.
    fn complete_start(&mut self, start: &[u8]) -> Result<(), BackupError> {
        let (magic, format) = start.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(BackupError::NotABackup);
        }
        match number(format) as u32 {
            FORMAT => {}
            0 => return Err(BackupError::NotABackup),
            found => return Err(BackupError::NewerFormat { found }),
        }

        self.checksum = xxh3_64(start);
        self.expect_head();
        Ok(())
    }

    /// Reads a frame's length. It cannot be trusted yet, because the checksum also needs the payload.
    fn complete_head(&mut self, part: &[u8]) -> Result<(), BackupError> {
        let length = number(&part[9..]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(self.damaged("its length is not possible"));
        }

        let mut head = [0; HEAD_BYTES];
        head.copy_from_slice(part);
        self.stage = Stage::Payload { head };
        self.wanted = length;
        self.part.reserve(length.min(RESERVED_BYTES_MAX));
        Ok(())
    }

    /// Verifies and parses a frame. Returns `None` for an end frame that a trailer must follow.
    fn complete_frame(
        &mut self,
        head: [u8; HEAD_BYTES],
        payload: Vec<u8>,
    ) -> Result<Option<Piece>, BackupError> {
        let expected = number(&head[..8]);
        if checksum(self.checksum, &head, &payload) != expected {
            return Err(self.damaged("its checksum does not match"));
        }
        self.checksum = expected;

        let piece = self.parse_payload(head[8], payload)?;
        match (&piece, &self.trailer) {
            // `Piece::End` means that the backup is complete, so it waits until the trailer has been checked.
            (Piece::End(_), Some(trailer)) => {
                self.stage = Stage::Trailer;
                self.wanted = trailer.padding_bytes() + Trailer::BYTES_MIN;
                self.frame_at = self.taken;
                return Ok(None);
            }
            (Piece::End(_), None) => self.stage = Stage::Ended,
            _ => self.expect_head(),
        }
        Ok(Some(piece))
    }

    fn complete_trailer(&mut self, received: Vec<u8>) -> Result<Piece, BackupError> {
        if self.trailer.take().map(Trailer::finish) != Some(received) {
            return Err(self.damaged("its padding or SHA-256 does not match"));
        }
        self.stage = Stage::Ended;
        Ok(Piece::End(self.totals))
    }

    fn expect_head(&mut self) {
        self.stage = Stage::Head;
        self.wanted = HEAD_BYTES;
        self.frame_at = self.taken;
    }

    /// Parses a verified frame's payload. The header must be the first frame, and the only one of its kind.
    fn parse_payload(&mut self, kind: u8, payload: Vec<u8>) -> Result<Piece, BackupError> {
        match kind {
            KIND_HEADER if self.header.is_none() => {
                let frame: HeaderFrame =
                    serde_json::from_slice(&payload).map_err(|_| self.damaged("cannot parse its header"))?;
                if !frame.extensions.sha256_trailer {
                    self.trailer = None;
                }
                self.extensions = frame.extensions;
                self.header = Some(frame.header.clone());
                Ok(Piece::Header(frame.header))
            }
            KIND_CHUNK if self.header.is_some() => {
                self.totals.chunks += 1;
                self.totals.bytes += payload.len() as u64;
                Ok(Piece::Chunk(payload))
            }
            KIND_END if self.header.is_some() => {
                if payload.len() != END_BYTES {
                    return Err(self.damaged("the end frame has the wrong length"));
                }

                let sent = Totals { chunks: number(&payload[..8]), bytes: number(&payload[8..]) };
                if sent != self.totals {
                    return Err(
                        self.damaged("the number or length of its chunks does not match the end frame")
                    );
                }
                Ok(Piece::End(sent))
            }
            _ => Err(self.damaged("unexpected kind of part")),
        }
    }

    fn damaged(&self, what: &'static str) -> BackupError {
        BackupError::Damaged { at: self.frame_at, what }
    }
}

/// Decodes a little-endian integer of up to eight bytes.
fn number(bytes: &[u8]) -> u64 {
    let mut number = [0; 8];
    number[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        Header {
            cluster: "000000000000000c".into(),
            node: "000000000000000d".into(),
            version: "1.0.0".into(),
            revision: 7,
            index: 9,
            time_ms: 11,
            feature_level: 1,
            digest: "ab".into(),
            keys: 3,
        }
    }

    fn backup(chunks: &[&[u8]]) -> Vec<u8> {
        write(Writer::begin(&header()), chunks)
    }

    fn backup_with_trailer(chunks: &[&[u8]]) -> Vec<u8> {
        let bytes = write(
            Writer::begin_with(&header(), Extensions { sha256_trailer: true, ..Extensions::default() }),
            chunks,
        );
        let mut trailer = Trailer::default();
        trailer.update(&bytes);
        [bytes, trailer.finish()].concat()
    }

    fn write((mut writer, mut bytes): (Writer, Vec<u8>), chunks: &[&[u8]]) -> Vec<u8> {
        for chunk in chunks {
            bytes.extend_from_slice(&writer.chunk(chunk));
            bytes.extend_from_slice(chunk);
        }
        bytes.extend_from_slice(&writer.end());
        bytes
    }

    fn read(bytes: &[u8], step: usize) -> Result<Vec<Piece>, BackupError> {
        let mut reader = Reader::default();
        let mut pieces = Vec::new();
        for mut input in bytes.chunks(step.max(1)) {
            while let Some(piece) = reader.take(&mut input)? {
                pieces.push(piece);
            }
        }
        reader.finish().map(|_| pieces)
    }

    #[test]
    fn a_backup_round_trips_with_any_read_size() {
        let bytes = backup(&[b"one", b"", b"three"]);
        let expected = vec![
            Piece::Header(header()),
            Piece::Chunk(b"one".to_vec()),
            Piece::Chunk(Vec::new()),
            Piece::Chunk(b"three".to_vec()),
            Piece::End(Totals { chunks: 3, bytes: 8 }),
        ];
        for step in [1, 2, 7, 13, 64, bytes.len()] {
            assert_eq!(read(&bytes, step), Ok(expected.clone()), "{step} bytes at a time");
        }
    }

    #[test]
    fn a_trailer_pads_any_length_and_ends_with_the_sha256() {
        for length in 0..=512 {
            let chunk = vec![7; length];
            let bytes = backup_with_trailer(&[&chunk]);
            let (padded, sha256) = bytes.split_at(bytes.len() - 32);
            assert_eq!(padded.len() % 512, 0, "{length}");
            assert_eq!(sha256, Sha256::digest(padded).as_slice(), "{length}");
            assert_eq!(read(&bytes, length), Ok(read(&backup(&[&chunk]), 64).unwrap()), "{length}");
        }
    }

    #[test]
    fn a_plain_backup_does_not_mention_the_trailer() {
        let json = serde_json::to_vec(&header()).unwrap();
        assert!(Writer::begin(&header()).1.ends_with(&json));
    }

    #[test]
    fn every_bit_flip_is_detected() {
        for good in [backup(&[b"one", b"two"]), backup_with_trailer(&[b"one", b"two"])] {
            for at in 0..good.len() {
                for bit in 0..8 {
                    let mut bytes = good.clone();
                    bytes[at] ^= 1 << bit;
                    assert!(read(&bytes, 64).is_err(), "bit {bit} of byte {at}");
                }
            }
        }
    }

    #[test]
    fn every_truncation_is_detected() {
        for good in [backup(&[b"one", b"two"]), backup_with_trailer(&[b"one", b"two"])] {
            for end in 0..good.len() {
                let error = read(&good[..end], 64).unwrap_err();
                assert_eq!(error, BackupError::Cut { at: end as u64 }, "{end} bytes");
            }
            let longer = [&good[..], b"x"].concat();
            assert_eq!(read(&longer, 64), Err(BackupError::TooLong { at: good.len() as u64 }));
        }
    }

    #[test]
    fn missing_reordered_and_foreign_frames_are_detected() {
        let frames = |bytes: &[u8]| {
            let start = bytes.len() - (HEAD_BYTES + END_BYTES) - 2 * (HEAD_BYTES + 3);
            let (one, two) = (start + HEAD_BYTES + 3, start + 2 * (HEAD_BYTES + 3));
            [&bytes[..start], &bytes[start..one], &bytes[one..two], &bytes[two..]].map(<[u8]>::to_vec)
        };
        let [begin, one, two, end] = frames(&backup(&[b"one", b"two"]));
        let [_, _, other, _] = frames(&backup(&[b"ONE", b"two"]));
        for parts in [[&begin, &two, &one, &end], [&begin, &one, &other, &end], [&begin, &one, &end, &two]] {
            assert!(read(&parts.map(Vec::as_slice).concat(), 64).is_err());
        }
        assert!(read(&[&begin[..], &one, &end].concat(), 64).is_err());
        assert!(read(&[&begin[..], &one, &two, &end].concat(), 64).is_ok());
    }

    #[test]
    fn other_files_and_newer_formats_have_different_errors() {
        assert_eq!(read(b"{\"key\":\"value\"}", 64), Err(BackupError::NotABackup));
        assert_eq!(read(b"{}", 64), Err(BackupError::NotABackup));
        let mut newer = backup(&[]);
        newer[8] = 2;
        assert_eq!(read(&newer, 64), Err(BackupError::NewerFormat { found: 2 }));
    }

    #[test]
    fn files_mistaken_for_a_backup_are_identified() {
        for (start, says) in [
            (&b"\x1F\x8B\x08\0\0\0\0\0\0\x03"[..], "`gzip -dc`"),
            (b"\x28\xB5\x2F\xFD\x04\x58", "`zstd -dc`"),
            (b"\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xED\xDA\x0C\xED", "an etcd snapshot"),
            (b"{\"code\":\"no_leader\"}\nmore", "it begins with `{\"code\":\"no_leader\"}`"),
        ] {
            let mistaken = mistaken(start).unwrap();
            assert!(mistaken.contains(says), "{mistaken}");
        }
        for start in [&b""[..], b"\0\0\0\0\0\0\0\0\0\0", b"\xFF\xFE"] {
            assert_eq!(mistaken(start), None);
        }
        assert!(BackupError::Cut { at: 0 }.to_string().contains("no data was received"));
    }
}
