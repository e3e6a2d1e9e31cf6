//! The in-memory Raft log, with its stable, commit and applied indexes.
//!
//! The log holds every entry after the compaction point, and the driver bounds its size by compacting. It
//! also tracks the memberships in that range, because a membership takes effect when its entry is appended
//! and is rolled back if that entry is truncated (thesis 4.1, hazard 15).
//!
//! [`Log::check`] asserts these invariants after every input:
//! ```text
//! compacted <= applied <= handed_out <= commit <= last
//! compacted <= stable <= last,   handed_out <= stable,   stable < unsent <= last + 1
//! ```
//! `commit` can exceed `stable` on followers and leaders alike, because a quorum can store an entry without
//! this node. Such an entry is not applied until it is durable locally, so that the state machine is never
//! ahead of the log after a crash.

use crate::membership::{DecodeError, Membership};
use crate::ready::SnapshotMeta;
use crate::types::{Entry, EntryKind, Index, NodeId, Term};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// A node's in-memory Raft log.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    /// The index of the last compacted entry, or 0 if the log was never compacted.
    compacted: Index,
    /// The term of the last compacted entry. The consistency check needs it for an append of the first entry
    /// after it (thesis 5.1).
    compacted_term: Term,
    /// The log's consecutive entries, starting right after the last compacted entry.
    entries: VecDeque<Entry>,
    /// The total size of the entries in the in-memory log, in bytes.
    bytes: usize,
    /// The memberships in the log with their entry indexes, oldest first. The first is the membership as of
    /// the last compacted entry.
    memberships: VecDeque<(Index, Arc<Membership>)>,
    /// The highest index known to be committed (commitIndex in the thesis).
    commit: Index,
    /// The highest index that the driver has reported as applied (lastApplied in the thesis).
    applied: Index,
    /// The index of the last entry passed to the driver to apply.
    handed_out: Index,
    /// The total size of the entries passed to the driver to apply, but not yet reported as applied.
    handed_out_bytes: usize,
    /// The last index up to which the log on disk is known to match the log in memory.
    stable: Index,
    /// The index of the first entry not yet passed to the driver to write to disk.
    unsent: Index,
}

impl Log {
    /// Creates the log from persisted entries. All of them are durable, but only those up to `applied` are
    /// known to be committed.
    pub(crate) fn new(
        snapshot: SnapshotMeta,
        entries: Vec<Entry>,
        applied: Index,
    ) -> Result<Log, (Index, DecodeError)> {
        let last = Index(snapshot.index.0 + entries.len() as u64);
        let mut log = Log {
            compacted: snapshot.index,
            compacted_term: snapshot.term,
            entries: VecDeque::new(),
            bytes: 0,
            memberships: VecDeque::from([(snapshot.index, snapshot.membership)]),
            commit: applied,
            applied,
            handed_out: applied,
            handed_out_bytes: 0,
            stable: last,
            unsent: last.next(),
        };

        for entry in &entries {
            if entry.kind == EntryKind::Membership {
                let membership = Membership::decode(&entry.data).map_err(|error| (entry.index, error))?;
                log.memberships.push_back((entry.index, Arc::new(membership)));
            }
            log.bytes += entry.size_bytes();
        }
        log.entries = entries.into();
        Ok(log)
    }

    pub(crate) fn compacted(&self) -> Index {
        self.compacted
    }

    pub(crate) fn first(&self) -> Index {
        self.compacted.next()
    }

    pub(crate) fn last(&self) -> Index {
        Index(self.compacted.0 + self.entries.len() as u64)
    }

    pub(crate) fn last_term(&self) -> Term {
        self.entries.back().map_or(self.compacted_term, |entry| entry.term)
    }

    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    pub(crate) fn stable(&self) -> Index {
        self.stable
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the effective membership, which is the latest one in the log, whether or not it is committed.
    pub(crate) fn membership(&self) -> &Arc<Membership> {
        &self.newest_membership().1
    }

    /// Returns the log index of the effective membership.
    pub(crate) fn membership_index(&self) -> Index {
        self.newest_membership().0
    }

    /// Returns whether the node is a voter in the last committed membership or in any later one.
    pub(crate) fn is_possible_voter(&self, id: NodeId) -> bool {
        for (at, membership) in self.memberships.iter().rev() {
            if membership.is_voter(id) {
                return true;
            }
            if *at <= self.commit {
                return false;
            }
        }
        false
    }

    /// Returns the voters of the last committed membership and of all later ones.
    pub(crate) fn possible_voters(&self) -> BTreeSet<NodeId> {
        let voters = self.memberships.iter().flat_map(|(_, membership)| membership.all_voters());
        voters.filter(|id| self.is_possible_voter(*id)).collect()
    }

    fn newest_membership(&self) -> &(Index, Arc<Membership>) {
        let Some(newest) = self.memberships.back() else {
            panic!("the log at {:?} has lost its memberships", (self.compacted, self.compacted_term))
        };
        newest
    }

    /// Returns the term of the entry at `index`, or `None` if the index is past the end or before the
    /// compaction point.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.compacted {
            return Some(self.compacted_term);
        }
        self.entries.get(self.position(index)?).map(|entry| entry.term)
    }

    /// Returns whether the log has an entry with this index and term.
    pub(crate) fn matches(&self, index: Index, term: Term) -> bool {
        self.term_at(index) == Some(term)
    }

    /// Returns whether an entry of a term other than `term` is known to be committed at `index`.
    pub(crate) fn has_committed_other(&self, index: Index, term: Term) -> bool {
        if index > self.commit {
            return false;
        }
        match self.term_at(index) {
            Some(own_term) => own_term != term,
            // The entry is compacted, so all that is known is an upper bound on its term.
            None => term > self.compacted_term,
        }
    }

    /// Returns the metadata for a snapshot taken at `index`.
    pub(crate) fn snapshot_meta_at(&self, index: Index) -> Option<SnapshotMeta> {
        let term = self.term_at(index)?;
        let (_, membership) = self.memberships.iter().rev().find(|(at, _)| *at <= index)?;
        Some(SnapshotMeta { index, term, membership: Arc::clone(membership) })
    }

    /// Returns whether a candidate's log is at least as up-to-date as this node's log: compares the last
    /// terms first, and then the lengths (the election restriction, thesis 3.6.1).
    pub(crate) fn is_up_to_date(&self, last_index: Index, last_term: Term) -> bool {
        (last_term, last_index) >= (self.last_term(), self.last())
    }

    /// Returns the highest index at or below `index` whose term is at most `term`. Later entries cannot match
    /// a log that has `term` at `index`, so conflict resolution skips them.
    ///
    /// Terms never decrease along a log, which allows a binary search. The result is below the compaction
    /// point only if `index` is.
    pub(crate) fn last_with_term_at_most(&self, index: Index, term: Term) -> Index {
        if index <= self.compacted {
            return index;
        }
        let count = self.entries.partition_point(|entry| entry.term <= term);
        let highest = Index(self.compacted.0 + count as u64);
        index.min(highest)
    }

    /// Appends the next entry, and returns whether it changed the membership.
    pub(crate) fn append(&mut self, entry: Entry) -> bool {
        assert_eq!(entry.index, self.last().next(), "appended out of order");
        assert!(entry.term >= self.last_term(), "appended {entry:?} after term {}", self.last_term());

        // A membership takes effect at once, without waiting for its entry to commit (thesis 4.1).
        let changes_membership = entry.kind == EntryKind::Membership;
        if changes_membership {
            // Decoding fails if a newer version wrote the membership entry. Skipping the entry would leave
            // this node with the wrong membership, so stop (hazard 49).
            let membership = Membership::decode(&entry.data).unwrap_or_else(|error| {
                panic!("membership entry {} at term {}: {error}", entry.index, entry.term)
            });
            self.memberships.push_back((entry.index, Arc::new(membership)));
        }

        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
        changes_membership
    }

    /// Removes the entries at and after `from`, which must be uncommitted (hazard 5). Returns whether this
    /// rolled back a membership.
    pub(crate) fn truncate(&mut self, from: Index) -> bool {
        assert!(from > self.commit, "truncation from {from} at or below commit {}", self.commit);
        assert!(from <= self.last(), "truncation from {from} beyond the end {}", self.last());

        let keep = (from.0 - self.first().0) as usize;
        while self.entries.len() > keep {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= entry.size_bytes();
            }
        }

        // Fall back to the last membership that remains (thesis 4.1). This loop never removes the first one,
        // which is at or before the compaction point.
        let memberships_before = self.memberships.len();
        while self.membership_index() >= from {
            self.memberships.pop_back();
        }

        // The disk may still have the removed entries, so their replacements need a write of their own.
        self.stable = self.stable.min(from.prev());
        self.unsent = self.unsent.min(from);
        self.memberships.len() != memberships_before
    }

    /// Advances the commit index to `index`, capped at the end of the log. Returns whether the commit index
    /// moved forward.
    pub(crate) fn commit_to(&mut self, index: Index) -> bool {
        let index = index.min(self.last());
        let advances = index > self.commit;
        if advances {
            self.commit = index;
        }
        advances
    }

    /// Records that the entries now in the in-memory log are durable on disk up to `index`.
    pub(crate) fn stable_to(&mut self, index: Index) {
        assert!(index < self.unsent, "stable at {index}, sent up to {}", self.unsent.prev());
        self.stable = self.stable.max(index);
    }

    /// Returns the log entries that have not yet been handed out for writing to disk, and marks them as
    /// handed out.
    pub(crate) fn take_unsent(&mut self) -> Vec<Entry> {
        let entries = match self.position(self.unsent) {
            Some(from) => self.entries.range(from..).cloned().collect(),
            None => Vec::new(),
        };
        self.unsent = self.last().next();
        entries
    }

    /// Returns the index of the last entry handed out for applying to the state machine.
    pub(crate) fn handed_out(&self) -> Index {
        self.handed_out
    }

    /// Returns the next entries to apply, which are both committed and locally durable. The total size of
    /// unapplied entries held by the driver stays within `max_bytes`, except that a larger entry is returned
    /// on its own.
    pub(crate) fn take_apply(&mut self, max_bytes: usize) -> Vec<Entry> {
        let until = self.commit.min(self.stable);
        let mut entries = Vec::new();
        while self.handed_out < until && self.handed_out_bytes < max_bytes {
            let Some(entry) = self.get(self.handed_out.next()) else { break };
            let bytes = entry.size_bytes();
            if self.handed_out_bytes > 0 && self.handed_out_bytes + bytes > max_bytes {
                break;
            }

            entries.push(entry.clone());
            self.handed_out_bytes += bytes;
            self.handed_out = self.handed_out.next();
        }
        entries
    }

    /// Records that the driver has applied all entries up to `index`. Reports for entries that an installed
    /// snapshot has replaced are ignored.
    pub(crate) fn applied_to(&mut self, index: Index) {
        assert!(index <= self.handed_out, "applied {index}, handed out up to {}", self.handed_out);
        while self.applied < index {
            self.applied = self.applied.next();
            self.handed_out_bytes -= self.get(self.applied).map_or(0, Entry::size_bytes);
        }
    }

    /// Drops the entries up to and including index `to`, which must already have been applied.
    pub(crate) fn compact(&mut self, to: Index) {
        assert!(to <= self.applied, "compaction to {to} beyond applied {}", self.applied);

        while self.compacted < to {
            let Some(entry) = self.entries.pop_front() else { break };
            self.bytes -= entry.size_bytes();
            self.compacted = entry.index;
            self.compacted_term = entry.term;
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }

        // Keep the membership as of the compaction point, although its entry is gone. Snapshots need it, and
        // so does a truncation of all later ones.
        while self.memberships.get(1).is_some_and(|(at, _)| *at <= self.compacted) {
            self.memberships.pop_front();
        }
    }

    /// Discards the whole log and restarts it after a snapshot. The log must not contain the snapshot's last
    /// entry, so any of the log's entries could conflict with the snapshot (hazard 22).
    pub(crate) fn install_snapshot(&mut self, meta: &SnapshotMeta) {
        assert!(meta.index > self.commit, "snapshot at {} behind commit {}", meta.index, self.commit);
        assert!(!self.matches(meta.index, meta.term), "the log holds the snapshot's entry {}", meta.index);

        self.entries.clear();
        self.bytes = 0;
        self.memberships = VecDeque::from([(meta.index, Arc::clone(&meta.membership))]);
        self.compacted = meta.index;
        self.compacted_term = meta.term;

        // The snapshot is the result of applying committed entries, and replaces the state machine.
        self.commit = meta.index;
        self.applied = meta.index;
        self.handed_out = meta.index;
        self.handed_out_bytes = 0;

        // The snapshot's index counts as durable, because the driver made the snapshot durable before
        // installing it.
        self.stable = meta.index;
        self.unsent = meta.index.next();
    }

    /// Returns the entries starting at `from` that fit in `max_bytes`, and their total size. The first entry
    /// is always included, whatever its size.
    pub(crate) fn entries_from(&self, from: Index, max_bytes: usize) -> (Vec<Entry>, usize) {
        let Some(start) = self.position(from) else { return (Vec::new(), 0) };
        let (count, bytes) = count_fitting(self.entries.range(start..), max_bytes);
        (self.entries.range(start..start + count).cloned().collect(), bytes)
    }

    pub(crate) fn get(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.position(index)?)
    }

    /// Returns the position of `index` in `entries`, or `None` if the index is compacted or past the end.
    fn position(&self, index: Index) -> Option<usize> {
        let offset = index.0.checked_sub(self.first().0)? as usize;
        (offset < self.entries.len()).then_some(offset)
    }

    /// Asserts that the log's indexes (compacted, applied, commit, durable and last) are correctly ordered.
    pub(crate) fn check(&self) {
        let compacted = self.compacted;
        let last = self.last();
        let is_apply_ordered = compacted <= self.applied
            && self.applied <= self.handed_out
            && self.handed_out <= self.commit
            && self.handed_out <= self.stable
            && self.commit <= last;
        let is_persist_ordered =
            compacted <= self.stable && self.stable < self.unsent && self.unsent <= last.next();

        assert!(
            is_apply_ordered && is_persist_ordered,
            "log out of order: compacted {compacted}, applied {}, handed out {}, stable {}, unsent {}, commit {}, last {last}",
            self.applied,
            self.handed_out,
            self.stable,
            self.unsent,
            self.commit,
        );
    }
}

/// Returns how many of the first `entries` fit in `max_bytes`, and their total size. The first entry always
/// counts, because one that exceeds the limit could otherwise never be sent.
pub(crate) fn count_fitting<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    max_bytes: usize,
) -> (usize, usize) {
    let mut count = 0;
    let mut bytes = 0;
    for entry in entries {
        let size = entry.size_bytes();
        if count > 0 && bytes + size > max_bytes {
            break;
        }
        count += 1;
        bytes += size;
    }
    (count, bytes)
}

#[cfg(test)]
mod tests;
