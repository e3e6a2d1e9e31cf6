//! The commit history: a summary of the committed log that survives compaction.
//!
//! Terms never decrease along a log, so the ranges of two members fit into one sequence unless the log has
//! forked:
//! ```text
//! member A   term 2: 1..=60                     index 41 cannot be in both terms
//! member B   term 2: 1..=40   term 3: 41..=90
//! ```

use balsa_raft::{Entry, EntryId, EntryKind, Index, Term};

/// The number of terms that a history covers.
pub(super) const TERMS_MAX: usize = 64;

/// The indexes that a node knows to be committed in each recent term.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CommitHistory {
    /// Sorted by term and index. A snapshot leaves a gap.
    #[prost(message, repeated, tag = "1")]
    ranges: Vec<TermRange>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct TermRange {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    first: u64,
    #[prost(uint64, tag = "3")]
    last: u64,
    /// The [`balsa_raft::Config::term_stamp`] of the term's leader, if it has one and this node has seen it.
    #[prost(fixed64, optional, tag = "4")]
    stamp: Option<u64>,
}

impl CommitHistory {
    /// Returns the last entry that is known to be committed.
    pub fn last(&self) -> EntryId {
        let id = |range: &TermRange| EntryId { term: Term(range.term), index: Index(range.last) };
        self.ranges.last().map(id).unwrap_or_default()
    }

    /// Records a committed entry.
    pub fn add_entry(&mut self, entry: &Entry) {
        // A leader's first entry is a no-op, whose data is its stamp.
        let stamp = entry.data.first_chunk().filter(|_| entry.kind == EntryKind::Noop);
        self.add(EntryId { term: entry.term, index: entry.index }, stamp.copied().map(u64::from_le_bytes));
    }

    /// Records the last entry of a snapshot.
    pub fn add_snapshot(&mut self, last: EntryId) {
        self.add(last, None);
    }

    /// Returns whether no single log can have both histories.
    pub fn contradicts(&self, other: &CommitHistory) -> bool {
        let mut ranges: Vec<&TermRange> = self.ranges.iter().chain(&other.ranges).collect();
        ranges.sort_by_key(|range| range.term);

        // Each term must begin after the end of all earlier terms, in both histories.
        let mut end_of_earlier_terms = 0;
        for of_term in ranges.chunk_by(|one, other| one.term == other.term) {
            // If only one history has the term, these are the same range.
            let one = of_term[0];
            let other = of_term[of_term.len() - 1];
            let has_two_leaders = one.stamp.zip(other.stamp).is_some_and(|(one, other)| one != other);
            if has_two_leaders || one.first.min(other.first) <= end_of_earlier_terms {
                return true;
            }
            end_of_earlier_terms = one.last.max(other.last);
        }
        false
    }

    /// Returns whether this history has the term in which `other` ends, up to the last index of `other`. A
    /// snapshot leaves a gap, so two histories may be consistent although neither covers the other.
    pub fn covers(&self, other: &CommitHistory) -> bool {
        let Some(end) = other.ranges.last() else { return true };
        self.ranges.iter().any(|own| own.term == end.term && own.last >= end.last)
    }

    /// Returns whether this history alone proves that its log has all entries of `other`. By log matching
    /// (Raft thesis 3.5), it does if it [covers](Self::covers) `other` with entries from the same leader.
    pub fn includes(&self, other: &CommitHistory) -> bool {
        let Some(end) = other.ranges.last() else { return true };
        let has_same_leader = |own: &TermRange| own.term == end.term && own.stamp == end.stamp;
        self.covers(other) && end.stamp.is_some() && self.ranges.iter().any(has_same_leader)
    }

    fn add(&mut self, EntryId { term, index }: EntryId, stamp: Option<u64>) {
        // A restarted node applies entries again that its mark already records.
        let last = self.last();
        if index <= last.index || term < last.term {
            return;
        }

        match self.ranges.last_mut() {
            Some(range) if range.term == term.0 => range.last = index.0,
            _ => self.ranges.push(TermRange { term: term.0, first: index.0, last: index.0, stamp }),
        }
        if self.ranges.len() > TERMS_MAX {
            self.ranges.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    /// Appends terms of the given lengths, each started by a leader with `stamp`.
    fn extend(log: &mut Vec<Entry>, lengths: &[u64], stamp: u64) {
        for length in lengths {
            let term = log.last().map_or(Term(1), |entry| entry.term.next());
            for nth in 0..*length {
                let kind = if nth == 0 { EntryKind::Noop } else { EntryKind::Command };
                let data = Bytes::copy_from_slice(&stamp.to_le_bytes());
                log.push(Entry { index: Index(log.len() as u64 + 1), term, kind, data });
            }
        }
    }

    fn history<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> CommitHistory {
        let mut history = CommitHistory::default();
        entries.into_iter().for_each(|entry| history.add_entry(entry));
        history
    }

    #[test]
    fn a_history_covers_another_up_to_its_end_and_includes_it_if_the_leader_is_the_same() {
        let led_by = |stamp, lengths: &[u64]| {
            let mut log = Vec::new();
            extend(&mut log, lengths, stamp);
            history(&log)
        };
        let installed = |term, index| {
            let mut history = CommitHistory::default();
            history.add_snapshot(EntryId { term: Term(term), index: Index(index) });
            history
        };

        for (case, newer, older, covers, includes) in [
            ("equal", led_by(7, &[2, 3]), led_by(7, &[2, 3]), true, true),
            ("longer", led_by(7, &[2, 4, 1]), led_by(7, &[2, 3]), true, true),
            ("empty", led_by(7, &[2]), CommitHistory::default(), true, true),
            ("shorter", led_by(7, &[2, 2]), led_by(7, &[2, 3]), false, false),
            ("another leader", led_by(8, &[2, 3]), led_by(7, &[2, 3]), true, false),
            ("gap", installed(3, 9), led_by(7, &[2, 3]), false, false),
            ("unknown leaders", installed(2, 9), installed(2, 5), true, false),
        ] {
            assert_eq!((newer.covers(&older), newer.includes(&older)), (covers, includes), "{case}");
        }
    }

    fn range(term: u64, first: u64, last: u64) -> TermRange {
        TermRange { term, first, last, stamp: None }
    }

    #[test]
    fn an_index_in_two_terms_or_a_term_with_two_leaders_is_a_contradiction() {
        let stamped = |stamp| TermRange { stamp: Some(stamp), ..range(2, 1, 60) };
        for (one, other, contradicts) in [
            (vec![range(2, 1, 60)], vec![range(3, 61, 90)], false),
            (vec![range(2, 1, 60)], vec![range(3, 60, 90)], true),
            (vec![range(2, 1, 60)], vec![range(2, 1, 40), range(3, 41, 90)], true),
            (vec![range(2, 1, 60), range(3, 70, 90)], vec![range(3, 50, 90)], true),
            (vec![stamped(7)], vec![stamped(7)], false),
            (vec![stamped(7)], vec![range(2, 1, 60)], false),
            (vec![stamped(7)], vec![stamped(8)], true),
        ] {
            let one = CommitHistory { ranges: one };
            let other = CommitHistory { ranges: other };
            assert_eq!(one.contradicts(&other), contradicts, "{one:?}, {other:?}");
            assert_eq!(other.contradicts(&one), contradicts, "{other:?}, {one:?}");
        }
    }

    #[test]
    fn a_history_never_moves_back() {
        for (term, index) in [(2, 4), (3, 5), (1, 6)] {
            let mut history = CommitHistory { ranges: vec![range(2, 1, 5)] };
            history.add_snapshot(EntryId { term: Term(term), index: Index(index) });
            assert_eq!(history.ranges, [range(2, 1, 5)]);
        }
    }

    #[test]
    fn only_the_newest_terms_are_kept() {
        let mut log = Vec::new();
        extend(&mut log, &[2; TERMS_MAX + 1], 7);
        let history = history(&log);
        assert_eq!(history.ranges.len(), TERMS_MAX);
        assert_eq!(history.ranges[0], TermRange { stamp: Some(7), ..range(2, 3, 4) });
    }

    #[test]
    fn the_data_of_a_command_is_no_stamp() {
        let mut log = Vec::new();
        extend(&mut log, &[2], 7);
        assert_eq!(history(&log[1..]).ranges, [range(1, 2, 2)]);
    }

    proptest! {
        #[test]
        fn parts_of_one_log_never_contradict_each_other(
            lengths in prop::collection::vec(1..4u64, 1..3 * TERMS_MAX),
            masks: [u64; 2],
            end in 0..400usize,
        ) {
            let mut log = Vec::new();
            extend(&mut log, &lengths, 7);
            let part = |mask: u64| log.iter().filter(move |entry| mask >> (entry.index.0 % 64) & 1 == 1);
            prop_assert!(!history(part(masks[0])).contradicts(&history(part(masks[1]).take(end))));
        }

        #[test]
        fn a_log_that_continues_from_an_earlier_state_contradicts_the_original(
            before in prop::collection::vec(1..4u64, 1..TERMS_MAX),
            after in prop::collection::vec(1..4u64, 1..TERMS_MAX),
            fork: prop::sample::Index,
        ) {
            let mut original = Vec::new();
            extend(&mut original, &before, 7);
            let mut restored = original[..fork.index(original.len())].to_vec();
            extend(&mut restored, &after, 8);
            prop_assert!(history(&original).contradicts(&history(&restored)));
            prop_assert!(history(&restored).contradicts(&history(&original)));
        }
    }
}
