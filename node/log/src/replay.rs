//! Log replay: rebuilds the contents of [`Recovered`](crate::Recovered) from a sequence of records. This
//! module performs no I/O.
//!
//! Replay starts at the base record of the oldest segment, which may refer to entries in segments that have
//! since been deleted. That is valid only if later records release or remove those entries. Truncations are
//! always replayed, so a removed entry never comes back (hazard 24).

use crate::record::{EntryRef, Record};
use crate::state::State;
use balsa_raft::{Entry, Index};
use bytes::Bytes;
use std::collections::VecDeque;

/// The log's contents after the records replayed so far.
pub(crate) struct Replay {
    pub(crate) state: State,
    /// The live entries replayed so far. They are consecutive, and start after both the log's start and the
    /// entries in deleted segments (`missing`).
    pub(crate) entries: VecDeque<Entry>,
    /// The last index of the entries that were in deleted segments and could not be read, or 0 if there are
    /// none.
    missing: Index,
    payloads: Payloads,
}

/// Whether replay keeps the payloads of entries. A verification does not need them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Payloads {
    Kept,
    Dropped,
}

impl Replay {
    /// Starts replay from the first record of the oldest segment, which must be a base record (a summary of
    /// all earlier records).
    pub(crate) fn begin(first: &Record<'_>, payloads: Payloads) -> Result<Replay, String> {
        let Record::Base(hard_state, start, last) = *first else {
            return Err(format!("the log begins with {first:?} instead of a base record"));
        };
        if last < start.index {
            return Err(format!("a base record with entries up to {last}, below its start {}", start.index));
        }

        // The entries up to `last` were in older segments, which are gone.
        let mut state = State::new(hard_state, start.to_owned());
        state.last = last;
        Ok(Replay { state, entries: VecDeque::new(), missing: last, payloads })
    }

    /// Replays the next record. Returns an error if it is inconsistent with the earlier records.
    pub(crate) fn apply(&mut self, record: &Record<'_>) -> Result<(), String> {
        self.state.apply(record)?;

        match *record {
            // Copy the payload, because a shared slice would keep the whole segment buffer alive.
            Record::Entry(EntryRef { index, term, kind, data }) => {
                let data = match self.payloads {
                    Payloads::Kept => Bytes::copy_from_slice(data),
                    Payloads::Dropped => Bytes::new(),
                };
                self.entries.push_back(Entry { index, term, kind, data });
            }
            Record::Truncate(last) => {
                while self.entries.back().is_some_and(|entry| entry.index > last) {
                    self.entries.pop_back();
                }
                self.missing = self.missing.min(last);
            }
            Record::Reset(_) => {
                self.entries.clear();
                self.missing = Index::ZERO;
            }
            Record::Release(to) => {
                while self.entries.front().is_some_and(|entry| entry.index <= to.index) {
                    self.entries.pop_front();
                }
            }
            Record::HardState(_) | Record::Marker | Record::Base(..) => {}
        }
        Ok(())
    }

    /// Checks, after replaying the last record, that no entry which the log still needs was in a deleted
    /// segment file.
    pub(crate) fn finish(&self) -> Result<(), String> {
        if self.missing > self.state.start.index {
            return Err(format!(
                "entries {} to {} are missing because the segments that held them are gone",
                self.state.start.index.next(),
                self.missing
            ));
        }

        let expected = self.state.last.0 - self.state.start.index.0;
        assert_eq!(self.entries.len() as u64, expected, "entries held, of {:?}", self.state);
        Ok(())
    }
}
