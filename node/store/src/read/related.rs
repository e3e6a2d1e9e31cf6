//! Recognizing the other batches of an operation from the shape of the history, which does not record
//! operations.
//!
//! Prefix deletions, imports and reverts write full batches in key order, and then a last one. So a revision
//! continues a full one if it has the same author, follows within seconds, and has later keys. Another write
//! can have that shape too, so the result is a guess, which users must check before they act on it.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::changes::Changed;
use super::history::HistoryError;
use super::view::View;
use crate::command::{BULK_BYTES, BULK_CHANGES_MAX, RANGE_DELETE_KEYS, TXN_OPS_MAX};
use crate::format::rows::KeyRange;
use crate::format::stamps::Stamp;

/// The longest pause between two batches, which allows for an election.
const PAUSE_MS_MAX: u64 = 5_000;
/// The maximum number of other revisions between two batches.
const GAP_MAX: u64 = 256;
/// The number of revisions after which the search in one direction ends.
const SEARCHED_MAX: usize = 1_024;
/// The number of ranges of a set whose neighbours are searched.
const RANGES_MAX: usize = 8;

/// The changes of one revision.
struct Batch {
    revision: u64,
    stamp: Option<Stamp>,
    /// The keys, in ascending order.
    put: Vec<Bytes>,
    deleted: Vec<Bytes>,
    /// Whether another value like its largest would not have fitted.
    is_large: bool,
}

impl Batch {
    fn changes(&self) -> usize {
        self.put.len() + self.deleted.len()
    }

    fn is_single_write(&self) -> bool {
        self.changes() == 1
    }

    fn is_full(&self) -> bool {
        [TXN_OPS_MAX, BULK_CHANGES_MAX].contains(&self.changes())
            || self.is_large
            || self.put.is_empty() && self.changes() == RANGE_DELETE_KEYS as usize
    }

    fn continues(&self, previous: &Batch) -> bool {
        let follows = |earlier: &[Bytes], later: &[Bytes]| later.is_empty() || earlier.last() < later.first();

        // Single writes are frequent, so one must also follow directly, in the same top-level folder.
        let folder =
            |key: &Bytes| key.iter().skip(1).position(|byte| *byte == b'/').map(|end| key.slice(..=end));
        let last_folder = |batch: &Batch| batch.deleted.last().or(batch.put.last()).map(folder);

        previous.is_full()
            && self.changes() <= previous.changes().max(TXN_OPS_MAX)
            && (!self.is_single_write()
                || self.revision == previous.revision + 1 && last_folder(self) == last_folder(previous))
            && (self.put.is_empty() || !previous.put.is_empty())
            && follows(&previous.put, &self.put)
            && follows(&previous.deleted, &self.deleted)
            // One operation does not delete a key that it has just put.
            && self.deleted.iter().all(|key| previous.put.binary_search(key).is_err())
    }
}

/// A search for the batches that form a chain with a revision of `set`.
struct Search<'a> {
    view: &'a View,
    set: &'a [RangeInclusive<u64>],
    keys: KeyRange<'a>,
    /// The block of stamps that was read last.
    stamps: Vec<Stamp>,
    related: &'a mut Vec<u64>,
}

impl Search<'_> {
    /// Adds the batches before `start`.
    fn add_earlier(&mut self, start: u64) -> Result<(), HistoryError> {
        let Some(mut known) = self.batch(start)? else { return Ok(()) };
        let mut candidates = (self.view.compacted_revision() + 1..start).rev().take(SEARCHED_MAX);

        let mut skipped: Vec<Batch> = Vec::new();
        while let Some(other) = self.next_near(&known, &mut candidates)? {
            // A batch that a nearer one continues belongs to another operation.
            if known.continues(&other) && !skipped.iter().any(|nearer| nearer.continues(&other)) {
                if !self.add(&other) {
                    break;
                }
                known = other;
            } else if !other.is_single_write() {
                skipped.push(other);
            }
        }
        Ok(())
    }

    /// Adds the batches after `start`.
    fn add_later(&mut self, start: u64) -> Result<(), HistoryError> {
        let Some(mut known) = self.batch(start)? else { return Ok(()) };
        let mut candidates = (start + 1..=self.view.revision()).take(SEARCHED_MAX);

        while known.is_full()
            && let Some(next) = self.continuation(&known, &mut candidates)?
            && self.add(&next)
        {
            known = next;
        }
        Ok(())
    }

    /// Adds a batch, and returns whether it is new. If not, an earlier search has followed its chain.
    fn add(&mut self, batch: &Batch) -> bool {
        let is_new = !self.related.contains(&batch.revision);
        if is_new {
            self.related.push(batch.revision);
        }
        is_new
    }

    /// Returns the candidate that most likely continues `known`.
    fn continuation(
        &mut self,
        known: &Batch,
        candidates: &mut impl Iterator<Item = u64>,
    ) -> Result<Option<Batch>, HistoryError> {
        // What looks like the last batch may be another client's write between two batches. It therefore
        // yields to a revision of the set, and a single write yields to any batch.
        let mut likeliest: Option<Batch> = None;
        while let Some(other) = self.next_near(known, candidates)? {
            if !other.continues(known) {
                continue;
            }

            let is_likelier = likeliest.as_ref().is_none_or(Batch::is_single_write);
            let is_in_set = self.set.iter().any(|range| range.contains(&other.revision));
            if is_in_set || is_likelier && other.is_full() {
                return Ok(Some(other));
            }
            if is_likelier {
                likeliest = Some(other);
            }
        }
        Ok(likeliest)
    }

    /// Returns the next candidate with the author of `known`, unless it is too far away.
    fn next_near(
        &mut self,
        known: &Batch,
        candidates: &mut impl Iterator<Item = u64>,
    ) -> Result<Option<Batch>, HistoryError> {
        for revision in candidates {
            let stamp = self.view.stamp_via(revision, &mut self.stamps)?;
            let stamps = known.stamp.as_ref().zip(stamp.as_ref());

            let is_too_far = revision.abs_diff(known.revision) > GAP_MAX
                || stamps.is_some_and(|(one, other)| one.unix_ms.abs_diff(other.unix_ms) > PAUSE_MS_MAX);
            if is_too_far {
                break;
            }

            let has_same_author = stamps.is_none_or(|(one, other)| one.author == other.author);
            if has_same_author && let Some(batch) = self.batch(revision)? {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }

    fn batch(&mut self, revision: u64) -> Result<Option<Batch>, HistoryError> {
        let stamp = self.view.stamp_via(revision, &mut self.stamps)?;
        self.view.batch(revision, stamp, self.keys)
    }
}

impl View {
    /// Returns the revisions around the ranges of a set that look like batches of the same operation on
    /// `keys`. The result may include revisions of the set.
    pub fn related_revisions(
        &self,
        set: &[RangeInclusive<u64>],
        keys: KeyRange<'_>,
    ) -> Result<Vec<u64>, HistoryError> {
        self.check_keys(keys)?;
        let mut related = Vec::new();

        // Search around the first few ranges and the last one.
        for range in set.iter().take(RANGES_MAX - 1).chain(set.iter().skip(RANGES_MAX - 1).last()) {
            let mut search = Search { view: self, set, keys, stamps: Vec::new(), related: &mut related };
            search.add_earlier(*range.start())?;
            search.add_later(*range.end())?;
        }
        Ok(related)
    }

    /// Describes a revision, or returns `None` if it is a clear (delete-all) or has changed none of `keys`.
    fn batch(
        &self,
        revision: u64,
        stamp: Option<Stamp>,
        keys: KeyRange<'_>,
    ) -> Result<Option<Batch>, HistoryError> {
        let mut put = Vec::new();
        let mut deleted = Vec::new();
        let mut bytes = 0;
        let mut largest = 0;

        // A page always completes its last revision, so the smallest limits still return all changes.
        for change in self.changes_until(revision - 1, revision, keys, 1, 1)?.items {
            match change.what {
                Changed::Put { key, value } => {
                    let size = 2 * key.len() + value.value.len();
                    bytes += size;
                    largest = largest.max(size);
                    put.push(Bytes::copy_from_slice(&key));
                }
                Changed::Delete { key } => deleted.push(key),
                Changed::Clear => {}
            }
        }

        // The batch is near the size limit of a bulk write, or near that of the transactions with which
        // clusters below level 6 reverted, which are still in their history.
        const REVERT_BYTES: usize = 1 << 20;
        let is_large = put.len() > 1
            && (bytes + largest > BULK_BYTES
                || put.len() <= TXN_OPS_MAX && (bytes..bytes + largest).contains(&REVERT_BYTES));
        Ok(Some(Batch { revision, stamp, put, deleted, is_large }).filter(|batch| batch.changes() > 0))
    }
}
