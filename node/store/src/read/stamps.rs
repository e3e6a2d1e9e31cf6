//! Reading the times and authors of revisions, and finding the revision for a time.

use super::view::View;
use crate::error::StoreError;
use crate::format::journal;
use crate::format::stamps::{self, Stamp};
use crate::position::SKEW_MS;

impl View {
    /// Returns the stamp of a revision, or `None` if it has none or is not readable.
    pub fn stamp(&self, revision: u64) -> Result<Option<Stamp>, StoreError> {
        self.stamp_via(revision, &mut Vec::new())
    }

    /// Returns the newest revision with a time up to `unix_ms`, or `None` if the
    /// [`Timeline`](crate::Timeline) starts later.
    pub fn revision_at(&self, unix_ms: u64) -> Result<Option<Stamp>, StoreError> {
        let Some(timeline) = self.position().timeline else { return Ok(None) };
        if let Some(kept) = self.state.kept.filter(|_| unix_ms < timeline.first_ms) {
            return self.kept_revision_at(kept, unix_ms);
        }

        // Times never decrease within the timeline, so a binary search finds the revision.
        let mut low = timeline.first_revision;
        let mut high = self.revision();
        let mut found = None;
        let mut block = Vec::new();
        while low <= high {
            let middle = low.midpoint(high);
            let missing = || StoreError::corrupt(format!("revision {middle} has no stamp"));
            let stamp = self.stamp_via(middle, &mut block)?.ok_or_else(missing)?;
            if stamp.unix_ms <= unix_ms {
                low = middle + 1;
                found = Some(stamp);
            } else {
                high = middle - 1;
            }
        }
        Ok(found)
    }

    /// Returns whether a wrong clock may have made [`View::revision_at`] choose `found`. `now_ms` is the
    /// reader's clock.
    pub fn is_in_doubt(&self, found: &Stamp, now_ms: u64) -> Result<bool, StoreError> {
        let Some(timeline) = self.position().timeline else { return Ok(false) };
        let next_ms = self.stamp(found.revision + 1)?.map(|next| next.unix_ms);

        // If no clock has come back to the time before a large step, that time was the wrong one. It is not
        // in the timeline.
        let doubt = timeline.doubt.filter(|doubt| doubt.until_ms <= timeline.last_ms.max(now_ms));
        let overlaps = doubt.is_some_and(|doubt| {
            found.unix_ms <= doubt.until_ms && next_ms.is_none_or(|next_ms| next_ms > doubt.from_ms)
        });

        // A next revision with a time in the reader's future is another sign of a wrong clock.
        Ok(overlaps || next_ms.is_some_and(|next_ms| next_ms > now_ms + SKEW_MS))
    }

    /// Returns the stamp of a revision. `block` caches the last block that was read.
    pub(super) fn stamp_via(
        &self,
        revision: u64,
        block: &mut Vec<Stamp>,
    ) -> Result<Option<Stamp>, StoreError> {
        if self.check_readable(revision).is_err() {
            return Ok(None);
        }

        let layers = &self.state.layers;
        if let Some(stamp) = layers.overlays().find_map(|overlay| overlay.stamp(revision)) {
            return Ok(Some(stamp.clone()));
        }

        // The sweep removes the stamps of swept revisions, but a kept prefix's journal has copies.
        if let Some(kept) = self.state.kept.filter(|_| revision < layers.sweep.swept) {
            let first =
                journal::entries(&*layers.row_store, kept.id, revision..=revision).next().transpose()?;
            return Ok(first.and_then(|entry| entry.stamp()));
        }

        stamps::read(&*layers.row_store, revision, block)
    }
}
