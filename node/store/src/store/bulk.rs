//! Bulk writes, which check the revisions of many keys and change them at one revision.

use super::Store;
use super::batch::{Staged, Staging};
use crate::command::{Bulk, BulkChange, CommandResult, PreconditionFailed, PutDone};
use crate::error::StoreError;
use crate::mvcc::layers::Values;

impl Store {
    pub(super) fn write_bulk(&mut self, bulk: &Bulk) -> Result<CommandResult, StoreError> {
        if let Err(rejected) = bulk.check() {
            return Ok(CommandResult::TxnRejected(rejected));
        }

        let failed = CommandResult::PreconditionFailed(PreconditionFailed::default());
        if let Some(unchanged) = &bulk.unchanged
            && self.applied_view().unchanged_until(unchanged)? != Some(self.position.revision)
        {
            return Ok(failed);
        }

        // Check each key's revision. Nothing is written until all checks have passed.
        let mut staged = Staging::new();
        for BulkChange { key, revision, value, content_type, keep_lease } in &bulk.changes {
            let current = self.value_of(key, Values::LeftOut)?;
            if current.as_ref().map_or(0, |current| current.revision) != *revision {
                return Ok(failed);
            }

            let lease = current.filter(|_| *keep_lease).map_or(0, |current| current.lease);
            let put = |value| Staged::Put { value, content_type: content_type.clone(), lease };
            staged.insert(key.clone(), value.clone().map_or(Staged::Delete, put));
        }

        let lengths = staged.iter().map(|(key, change)| (key, change.value_len()));
        if let Some(rejected) = self.quota_rejection(lengths)? {
            return Ok(rejected);
        }

        self.write_staged(staged)?;
        Ok(CommandResult::Put(PutDone { revision: self.position.revision, previous: None }))
    }
}
