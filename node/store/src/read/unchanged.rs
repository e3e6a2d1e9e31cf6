//! Evaluation of the condition that the keys of a range have not changed since a revision.

use super::changes::{Change, Changed};
use super::history::HistoryError;
use super::page_size::page_size;
use super::view::View;
use crate::command::Unchanged;
use crate::error::StoreError;

const PAGE_CHANGES: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;

impl View {
    /// Returns the last revision at which the condition holds, or `None` if its revision is not readable.
    pub fn unchanged_until(&self, condition: &Unchanged) -> Result<Option<u64>, StoreError> {
        match self.last_unchanged_revision(condition) {
            Ok(revision) => Ok(Some(revision)),
            Err(HistoryError::Compacted { .. } | HistoryError::Future { .. }) => Ok(None),
            Err(HistoryError::Store(error)) => Err(error),
        }
    }

    fn last_unchanged_revision(&self, condition: &Unchanged) -> Result<u64, HistoryError> {
        let keys = condition.keys();
        let mut checked = condition.since;
        let is_unleased_put =
            |change: &Change| matches!(&change.what, Changed::Put { value, .. } if value.lease == 0);
        self.check_readable(checked)?;

        while checked < self.revision() {
            let page = self.changes(checked, keys, page_size(PAGE_CHANGES), PAGE_BYTES)?;
            for changes in page.items.chunk_by(|one, next| one.revision == next.revision) {
                // A change counts if its key exists without a lease, either after it or before it.
                let revision = changes[0].revision;
                if changes.iter().any(is_unleased_put) {
                    return Ok(revision - 1);
                }
                for replaced in self.replaced_by(revision, keys)? {
                    if replaced?.1.into_value().is_some_and(|before| before.lease == 0) {
                        return Ok(revision - 1);
                    }
                }
            }
            checked = page.through;
        }
        Ok(checked)
    }
}
