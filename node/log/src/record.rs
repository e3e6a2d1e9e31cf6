//! Encoding and decoding of log records, which make up the payload of a batch.
//!
//! A record is a one-byte type tag followed by little-endian fields. Byte strings are prefixed with a 32-bit
//! length. An unknown tag is an error and is never skipped, because the record could change the log's
//! contents (hazard 49).

use crate::segment::{u32_at, u64_at};
use balsa_raft::{Entry, EntryKind, HardState, Index, NodeId, Term};

/// A log record. Payloads are borrowed from the batch being read or from the caller that writes them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Record<'a> {
    /// Sets the current term and vote.
    HardState(HardState),
    /// Appends the next Raft entry.
    Entry(EntryRef<'a>),
    /// Removes all log entries after the given index.
    Truncate(Index),
    /// Removes all entries and restarts the log after the given position. This record is written when a
    /// snapshot is installed.
    Reset(StartRef<'a>),
    /// Compacts the log: the entries up to the given position are no longer needed.
    Release(StartRef<'a>),
    /// A record without content, used to pad a batch to a block boundary. A batch of only markers exists for
    /// its header, which records how far the log is durable.
    Marker,
    /// The first record of every segment. It summarizes all earlier records as the hard state, the log start
    /// and the last index, so that replay can begin at this segment.
    Base(HardState, StartRef<'a>, Index),
}

/// A Raft log entry that borrows its payload instead of owning it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EntryRef<'a> {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) kind: EntryKind,
    pub(crate) data: &'a [u8],
}

impl<'a> EntryRef<'a> {
    pub(crate) fn of(entry: &'a Entry) -> EntryRef<'a> {
        EntryRef { index: entry.index, term: entry.term, kind: entry.kind, data: &entry.data }
    }
}

/// The log's start position ([`crate::LogStart`]), with a borrowed membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StartRef<'a> {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) membership: &'a [u8],
}

const HARD_STATE: u8 = 1;
const ENTRY: u8 = 2;
const TRUNCATE: u8 = 3;
const RESET: u8 = 4;
const RELEASE: u8 = 5;
/// The type tag of a [`Record::Marker`], which is its entire encoding.
pub(crate) const MARKER: u8 = 6;
const BASE: u8 = 7;

impl Record<'_> {
    /// Returns the size of the encoded record, in bytes.
    pub(crate) fn encoded_bytes(&self) -> usize {
        1 + match self {
            Record::HardState(_) => 16,
            Record::Entry(entry) => 21 + entry.data.len(),
            Record::Truncate(_) => 8,
            Record::Reset(start) | Record::Release(start) => 20 + start.membership.len(),
            Record::Marker => 0,
            Record::Base(_, start, _) => 16 + 20 + start.membership.len() + 8,
        }
    }

    /// Appends the encoded record to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Record::HardState(hard_state) => {
                out.push(HARD_STATE);
                put_hard_state(out, hard_state);
            }
            Record::Entry(EntryRef { index, term, kind, data }) => {
                out.push(ENTRY);
                put_u64(out, index.0);
                put_u64(out, term.0);
                out.push(match kind {
                    EntryKind::Noop => 0,
                    EntryKind::Command => 1,
                    EntryKind::Membership => 2,
                });
                put_bytes(out, data);
            }
            Record::Truncate(last) => {
                out.push(TRUNCATE);
                put_u64(out, last.0);
            }
            Record::Reset(start) => {
                out.push(RESET);
                put_start(out, start);
            }
            Record::Release(start) => {
                out.push(RELEASE);
                put_start(out, start);
            }
            Record::Marker => out.push(MARKER),
            Record::Base(hard_state, start, last) => {
                out.push(BASE);
                put_hard_state(out, hard_state);
                put_start(out, start);
                put_u64(out, last.0);
            }
        }
    }
}

fn put_u64(out: &mut Vec<u8>, word: u64) {
    out.extend_from_slice(&word.to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    assert!(bytes.len() <= u32::MAX as usize, "a record of {} bytes", bytes.len());
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Encodes the term and vote. A missing vote is encoded as 0, which is never a valid node ID.
fn put_hard_state(out: &mut Vec<u8>, hard_state: HardState) {
    put_u64(out, hard_state.term.0);
    put_u64(out, hard_state.vote.map_or(0, |node| node.0));
}

fn put_start(out: &mut Vec<u8>, start: StartRef<'_>) {
    put_u64(out, start.index.0);
    put_u64(out, start.term.0);
    put_bytes(out, start.membership);
}

/// An iterator over the records in a batch's payload. It yields a run of padding markers as a single record,
/// because a typical batch is padded with thousands of them.
pub(crate) struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    pub(crate) fn of(payload: &'a [u8]) -> Self {
        Records { rest: payload }
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], String> {
        let Some((head, rest)) = self.rest.split_at_checked(bytes) else {
            return Err(format!("a record needs {bytes} more bytes, its batch has {}", self.rest.len()));
        };
        self.rest = rest;
        Ok(head)
    }

    fn take_u64(&mut self) -> Result<u64, String> {
        Ok(u64_at(self.take(8)?, 0))
    }

    fn take_bytes(&mut self) -> Result<&'a [u8], String> {
        let bytes = u32_at(self.take(4)?, 0);
        self.take(bytes as usize)
    }

    fn take_hard_state(&mut self) -> Result<HardState, String> {
        let term = Term(self.take_u64()?);
        let vote = self.take_u64()?;
        Ok(HardState { term, vote: (vote != 0).then_some(NodeId(vote)) })
    }

    fn take_start(&mut self) -> Result<StartRef<'a>, String> {
        Ok(StartRef {
            index: Index(self.take_u64()?),
            term: Term(self.take_u64()?),
            membership: self.take_bytes()?,
        })
    }

    fn take_record(&mut self) -> Result<Record<'a>, String> {
        Ok(match self.take(1)?[0] {
            HARD_STATE => Record::HardState(self.take_hard_state()?),
            ENTRY => Record::Entry(EntryRef {
                index: Index(self.take_u64()?),
                term: Term(self.take_u64()?),
                kind: match self.take(1)?[0] {
                    0 => EntryKind::Noop,
                    1 => EntryKind::Command,
                    2 => EntryKind::Membership,
                    kind => return Err(format!("an entry has the unknown kind {kind}")),
                },
                data: self.take_bytes()?,
            }),
            TRUNCATE => Record::Truncate(Index(self.take_u64()?)),
            RESET => Record::Reset(self.take_start()?),
            RELEASE => Record::Release(self.take_start()?),
            MARKER => {
                // Skip the rest of the padding.
                let markers = self.rest.iter().position(|kind| *kind != MARKER).unwrap_or(self.rest.len());
                self.rest = &self.rest[markers..];
                Record::Marker
            }
            BASE => Record::Base(self.take_hard_state()?, self.take_start()?, Index(self.take_u64()?)),
            kind => return Err(format!("a record has the unknown kind {kind}")),
        })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }

        // The start of the next record is unknown after an error, so the iteration ends there.
        let record = self.take_record();
        if record.is_err() {
            self.rest = &[];
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<Record<'static>> {
        let start = StartRef { index: Index(4), term: Term(2), membership: b"members" };
        let hard_state = HardState { term: Term(7), vote: Some(NodeId(3)) };
        vec![
            Record::HardState(hard_state),
            Record::HardState(HardState { term: Term(8), vote: None }),
            Record::Entry(EntryRef { index: Index(5), term: Term(8), kind: EntryKind::Noop, data: b"" }),
            Record::Entry(EntryRef {
                index: Index(6),
                term: Term(8),
                kind: EntryKind::Command,
                data: b"put",
            }),
            Record::Entry(EntryRef {
                index: Index(7),
                term: Term(8),
                kind: EntryKind::Membership,
                data: b"m",
            }),
            Record::Truncate(Index(5)),
            Record::Reset(start),
            Record::Release(start),
            Record::Marker,
            Record::Base(hard_state, start, Index(9)),
        ]
    }

    #[test]
    fn roundtrip_and_size() {
        let mut bytes = Vec::new();
        for record in samples() {
            let before = bytes.len();
            record.encode(&mut bytes);
            assert_eq!(bytes.len() - before, record.encoded_bytes(), "{record:?}");
        }
        let read: Result<Vec<_>, _> = Records::of(&bytes).collect();
        assert_eq!(read.unwrap(), samples());
    }

    #[test]
    fn a_cut_record_and_an_unknown_kind_are_errors() {
        for record in samples() {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            for cut in 1..bytes.len() {
                assert!(Records::of(&bytes[..cut]).any(|r| r.is_err()), "{record:?} cut at {cut}");
            }
        }
        assert!(Records::of(&[200]).any(|r| r.is_err()));
        assert_eq!(Records::of(&[200, 1, 1]).count(), 1);
    }
}
