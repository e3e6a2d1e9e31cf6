//! Recognizing the other batches of an operation from the shape of the history, which does not record operations.
//!
//! Prefix deletions, imports and reverts write full batches in key order, and then a last one. So a revision continues a full one
//! if it has the same author, comes within seconds, and goes on with later keys of the same top-level folder.

use bytes::Bytes;

use super::changes::Changed;
use super::history::HistoryError;
use super::view::View;
use crate::command::{RANGE_DELETE_KEYS, TXN_OPS_MAX};
use crate::format::rows::KeyRange;
use crate::format::stamps::Stamp;

/// The longest pause between two batches, which allows for an election.
const PAUSE_MS_MAX: u64 = 5_000;
/// The maximum number of other revisions between two batches.
const GAP_MAX: u64 = 256;
/// The number of revisions after which the search in one direction ends.
const SEARCHED_MAX: usize = 1_024;

/// The changes of one revision.
struct Batch {
    revision: u64,
    stamp: Option<Stamp>,
    changes: usize,
    has_puts: bool,
    first: Bytes,
    last: Bytes,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.changes == TXN_OPS_MAX || self.is_full_deletion()
    }

    fn is_full_deletion(&self) -> bool {
        self.changes == RANGE_DELETE_KEYS as usize && !self.has_puts
    }

    fn continues(&self, previous: &Batch) -> bool {
        let folder =
            |key: &Bytes| key.iter().skip(1).position(|byte| *byte == b'/').map(|end| key.slice(..=end));
        previous.is_full()
            && self.changes <= previous.changes
            && !(previous.is_full_deletion() && self.has_puts)
            && previous.last < self.first
            && folder(&previous.last) == folder(&self.first)
    }
}

impl View {
    /// Returns the revisions before `first` and after `last` that look like batches of the same operation on `keys`.
    pub fn related_revisions(
        &self,
        first: u64,
        last: u64,
        keys: KeyRange<'_>,
    ) -> Result<Vec<u64>, HistoryError> {
        let mut related = Vec::new();
        let earlier = (self.compacted_revision() + 1..first).rev();
        self.follow(first, earlier, keys, &mut related, |known, other| known.continues(other))?;
        self.follow(last, last + 1..=self.revision(), keys, &mut related, |known, other| {
            other.continues(known)
        })?;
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
        for revision in candidates.take(SEARCHED_MAX) {
            let stamp = self.stamp_via(revision, &mut block)?;
            let stamps = known.stamp.as_ref().zip(stamp.as_ref());
            if revision.abs_diff(known.revision) > GAP_MAX
                || revision > known.revision && !known.is_full()
                || stamps.is_some_and(|(one, other)| one.unix_ms.abs_diff(other.unix_ms) > PAUSE_MS_MAX)
            {
                break;
            }
            if stamps.is_none_or(|(one, other)| one.author == other.author)
                && let Some(other) =
                    self.batch(revision, stamp, keys)?.filter(|other| is_linked(&known, other))
            {
                related.push(revision);
                known = other;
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
        let changes = self.changes_until(revision - 1, revision, keys, 1, 1)?.items;
        let key = |what: &Changed| match what {
            Changed::Put { key, .. } | Changed::Delete { key } => Some(key.clone()),
            Changed::Clear => None,
        };
        let ends = changes
            .first()
            .and_then(|first| key(&first.what))
            .zip(changes.last().and_then(|last| key(&last.what)));
        let has_puts = changes.iter().any(|change| matches!(change.what, Changed::Put { .. }));
        Ok(ends.map(|(first, last)| Batch { revision, stamp, changes: changes.len(), has_puts, first, last }))
    }
}
