//! The log's metadata: the hard state, the range of entries, and the segments that hold them. This module
//! performs no I/O.
//!
//! The writer and replay both update the metadata with [`State::apply`], so they cannot disagree about what a
//! record means. Each segment's base record is a checkpoint of it.
//!
//! Invariants: `start.index <= last`, and the log contains the entries `start.index + 1 ..= last`. The term
//! never decreases and the vote never changes within a term, as Raft's safety requires (Raft thesis 3.4).

use crate::record::{Record, StartRef};
use balsa_raft::{HardState, Index, Term};
use bytes::Bytes;
use std::collections::VecDeque;

/// The position after which the log starts: the last entry that was compacted into a snapshot or checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogStart {
    /// The index of the last compacted entry, or 0 if the log starts with entry 1.
    pub index: Index,
    /// The term of the last compacted entry.
    pub term: Term,
    /// The encoded cluster membership as of the last compacted entry. The log treats it as opaque bytes.
    pub membership: Bytes,
}

impl LogStart {
    pub(crate) fn borrow(&self) -> StartRef<'_> {
        StartRef { index: self.index, term: self.term, membership: &self.membership }
    }
}

impl StartRef<'_> {
    pub(crate) fn to_owned(self) -> LogStart {
        LogStart { index: self.index, term: self.term, membership: Bytes::copy_from_slice(self.membership) }
    }
}

/// A log segment's file size, and the highest index of a live (not compacted or truncated) entry that it can
/// contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub(crate) sequence: u64,
    /// The length of the segment file, in bytes.
    pub(crate) len_bytes: u64,
    /// An upper bound on the indexes of this segment's live (not compacted or truncated) entries, or 0 if it
    /// has none.
    pub(crate) highest: Index,
}

/// The log's metadata after a sequence of records.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) hard_state: HardState,
    pub(crate) start: LogStart,
    /// The index of the last entry, or the start's index if the log is empty.
    pub(crate) last: Index,
    /// The segments that contain batches, oldest first. The last one is the active segment.
    pub(crate) extents: VecDeque<Extent>,
}

impl State {
    pub(crate) fn new(hard_state: HardState, start: LogStart) -> State {
        State { hard_state, last: start.index, start, extents: VecDeque::new() }
    }

    /// Returns the base record, which starts a new segment and summarizes all earlier records.
    pub(crate) fn base(&self) -> Record<'_> {
        Record::Base(self.hard_state, self.start.borrow(), self.last)
    }

    /// Registers a new active segment, to which all following records belong.
    pub(crate) fn enter(&mut self, sequence: u64, len_bytes: u64) {
        self.extents.push_back(Extent { sequence, len_bytes, highest: Index::ZERO });
    }

    /// Returns the oldest log segment if none of its entries is still needed and it is not the segment being
    /// written.
    pub(crate) fn removable(&self) -> Option<Extent> {
        let oldest = self.extents.front()?;
        let is_active = self.extents.len() == 1;
        let has_live_entries = oldest.highest > self.start.index;
        if is_active || has_live_entries { None } else { Some(*oldest) }
    }

    /// Applies a record to the log's metadata. Returns an error if the record is inconsistent with the
    /// earlier records.
    pub(crate) fn apply(&mut self, record: &Record<'_>) -> Result<(), String> {
        match *record {
            Record::HardState(next) => {
                let HardState { term, vote } = self.hard_state;
                let changes_vote = next.term == term && vote.is_some() && next.vote != vote;
                if next.term < term || changes_vote {
                    return Err(format!("{next:?} follows {:?}", self.hard_state));
                }
                self.hard_state = next;
            }

            Record::Entry(entry) => {
                if entry.index != self.last.next() {
                    return Err(format!("entry {} follows entry {}", entry.index, self.last));
                }
                self.last = entry.index;
                if let Some(active) = self.extents.back_mut() {
                    active.highest = entry.index;
                }
            }

            // Removed entries stay in their files, but no longer keep those files from being retired.
            Record::Truncate(last) => {
                self.check_in_range("truncation", last)?;
                self.last = last;
                for extent in &mut self.extents {
                    extent.highest = extent.highest.min(last);
                }
            }
            Record::Reset(start) => {
                self.start = start.to_owned();
                self.last = start.index;
                for extent in &mut self.extents {
                    extent.highest = Index::ZERO;
                }
            }
            Record::Release(to) => {
                self.check_in_range("release", to.index)?;
                self.start = to.to_owned();
            }

            Record::Marker => {}

            // A base record only repeats the state, so any difference means that earlier records are missing
            // or wrong.
            Record::Base(..) if self.base() == *record => {}
            Record::Base(..) => {
                return Err(format!("{record:?} does not match the replayed state {:?}", self.base()));
            }
        }
        Ok(())
    }

    /// Checks that `index`, the target of `operation`, is the log's start or one of its entries.
    fn check_in_range(&self, operation: &str, index: Index) -> Result<(), String> {
        if index < self.start.index || index > self.last {
            return Err(format!("a {operation} to {index} of {} ..= {}", self.start.index.next(), self.last));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::EntryRef;
    use balsa_raft::{EntryKind, NodeId};

    fn entry(index: u64) -> Record<'static> {
        Record::Entry(EntryRef { index: Index(index), term: Term(1), kind: EntryKind::Noop, data: b"" })
    }

    fn to(index: u64) -> StartRef<'static> {
        StartRef { index: Index(index), term: Term(1), membership: b"m" }
    }

    /// Returns a log with entries 4 to 6 in segment 1, entries 7 to 9 in segment 2, and an empty active
    /// segment 3.
    fn state() -> State {
        let mut state = State::new(HardState::default(), to(3).to_owned());
        for segment in 1..=2 {
            state.enter(segment, 8192);
            (1..=3).for_each(|n| state.apply(&entry(3 * segment + n)).unwrap());
        }
        state.enter(3, 8192);
        state
    }

    #[test]
    fn inconsistent_records_are_rejected() {
        let base = state();
        let other = Record::Base(HardState::default(), to(3), Index(8));
        for record in [
            entry(9),
            entry(11),
            Record::Truncate(Index(2)),
            Record::Truncate(Index(10)),
            Record::Release(to(2)),
            Record::Release(to(10)),
            other,
        ] {
            assert!(base.clone().apply(&record).is_err(), "{record:?}");
        }
        for record in [
            entry(10),
            Record::Truncate(Index(3)),
            Record::Truncate(Index(9)),
            Record::Release(to(3)),
            Record::Release(to(9)),
            base.base(),
            Record::Reset(to(1)),
        ] {
            base.clone().apply(&record).unwrap();
        }
    }

    #[test]
    fn the_term_never_decreases_and_has_one_vote() {
        let voted =
            |term, vote: u64| HardState { term: Term(term), vote: (vote != 0).then_some(NodeId(vote)) };
        let follows =
            |before, after| State::new(before, LogStart::default()).apply(&Record::HardState(after)).is_ok();
        assert!(follows(voted(2, 0), voted(2, 7)) && follows(voted(2, 7), voted(2, 7)));
        assert!(follows(voted(2, 7), voted(3, 0)) && follows(voted(2, 7), voted(3, 8)));
        assert!(!follows(voted(2, 7), voted(2, 8)) && !follows(voted(2, 7), voted(2, 0)));
        assert!(!follows(voted(2, 7), voted(1, 7)));
    }

    #[test]
    fn a_segment_is_removable_once_no_live_entry_is_in_it() {
        let removable = |records: &[Record<'_>]| {
            let mut state = state();
            records.iter().for_each(|record| state.apply(record).unwrap());
            let mut sequences = Vec::new();
            while let Some(extent) = state.removable() {
                sequences.push(extent.sequence);
                state.extents.pop_front();
            }
            sequences
        };
        assert_eq!(removable(&[]), []);
        assert_eq!(removable(&[Record::Release(to(5))]), []);
        assert_eq!(removable(&[Record::Release(to(6))]), [1]);
        assert_eq!(removable(&[Record::Release(to(9))]), [1, 2]);
        assert_eq!(removable(&[Record::Truncate(Index(4)), Record::Release(to(4))]), [1, 2]);
        assert_eq!(removable(&[Record::Reset(to(1))]), [1, 2]);
    }
}
