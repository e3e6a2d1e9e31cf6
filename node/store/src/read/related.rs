//! Recognizing the other batches of an operation from the shape of the history, which does not record
//! operations.
//!
//! Prefix deletions, imports and reverts write full batches in key order, and then a last one. So a revision
//! continues a full one if it has the same author, follows within seconds, and has later keys.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::changes::Changed;
use super::history::HistoryError;
use super::revert::BATCH_BYTES;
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
            && (self.changes() > 1
                || self.revision == previous.revision + 1 && last_folder(self) == last_folder(previous))
            && (self.put.is_empty() || !previous.put.is_empty())
            && follows(&previous.put, &self.put)
            && follows(&previous.deleted, &self.deleted)
            // One operation does not delete a key that it has just put.
            && self.deleted.iter().all(|key| previous.put.binary_search(key).is_err())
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
        let mut related = Vec::new();

        // Search around the first few ranges and the last one.
        for range in set.iter().take(RANGES_MAX - 1).chain(set.iter().skip(RANGES_MAX - 1).last()) {
            let first = *range.start();
            let last = *range.end();
            let earlier = (self.compacted_revision() + 1..first).rev();
            self.follow(first, earlier, keys, &mut related, |known, other| known.continues(other))?;
            self.follow(last, last + 1..=self.revision(), keys, &mut related, |known, other| {
                other.continues(known)
            })?;
        }
        Ok(related)
    }

    /// Adds those of `candidates` to `related` that form a chain from `start`.
    fn follow(
        &self,
        start: u64,
        candidates: impl Iterator<Item = u64>,
        keys: KeyRange<'_>,
        related: &mut Vec<u64>,
        is_linked: impl Fn(&Batch, &Batch) -> bool,
    ) -> Result<(), HistoryError> {
        let mut block = Vec::new();
        let Some(mut known) = self.batch(start, self.stamp_via(start, &mut block)?, keys)? else {
            return Ok(());
        };

        let mut skipped: Vec<Batch> = Vec::new();
        for revision in candidates.take(SEARCHED_MAX) {
            let stamp = self.stamp_via(revision, &mut block)?;
            let stamps = known.stamp.as_ref().zip(stamp.as_ref());

            let is_too_far = revision.abs_diff(known.revision) > GAP_MAX
                || stamps.is_some_and(|(one, other)| one.unix_ms.abs_diff(other.unix_ms) > PAUSE_MS_MAX);
            let is_after_last_batch = revision > known.revision && !known.is_full();
            if is_too_far || is_after_last_batch || related.contains(&revision) {
                break;
            }

            // Other writes may lie between two batches.
            if stamps.is_some_and(|(one, other)| one.author != other.author) {
                continue;
            }
            let Some(other) = self.batch(revision, stamp, keys)? else { continue };

            // A batch that a nearer one continues belongs to another operation.
            if is_linked(&known, &other) && !skipped.iter().any(|nearer| nearer.continues(&other)) {
                related.push(revision);
                known = other;
            } else if other.changes() > 1 && revision < start {
                skipped.push(other);
            }
        }

        Ok(())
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

        // The batch is near the size limit of a bulk write, or near that of a revert's transaction.
        let is_large = put.len() > 1
            && (bytes + largest > BULK_BYTES
                || put.len() <= TXN_OPS_MAX && (bytes..bytes + largest).contains(&BATCH_BYTES));
        Ok(Some(Batch { revision, stamp, put, deleted, is_large }).filter(|batch| batch.changes() > 0))
    }
}
