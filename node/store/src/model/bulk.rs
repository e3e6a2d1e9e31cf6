//! The reference model of bulk writes.

use super::Model;
use crate::command::{Bulk, BulkChange, CommandResult, PreconditionFailed, PutDone, Unchanged, Value};

impl Model {
    pub(super) fn bulk(&mut self, bulk: &Bulk) -> CommandResult {
        if let Err(rejected) = bulk.check() {
            return CommandResult::TxnRejected(rejected);
        }

        let is_current =
            |change: &BulkChange| self.keys.get(&change.key).map_or(0, |now| now.revision) == change.revision;
        if !bulk.changes.iter().all(is_current)
            || !bulk.unchanged.iter().all(|range| self.is_unchanged(range))
        {
            return CommandResult::PreconditionFailed(PreconditionFailed::default());
        }

        let write = |change: &BulkChange| {
            let lease = self.keys.get(&change.key).filter(|_| change.keep_lease).map_or(0, |now| now.lease);
            let new = change.value.clone().map(|value| (value, change.content_type.clone(), lease));
            (change.key.clone(), new)
        };
        let writes = bulk.changes.iter().map(write).collect();
        if let Err(rejected) = self.check_quotas(&writes) {
            return rejected;
        }

        self.write(writes);
        CommandResult::Put(PutDone { revision: self.revision, previous: None })
    }

    fn is_unchanged(&self, Unchanged { start, end, since }: &Unchanged) -> bool {
        let is_unleased = |value: Option<&Value>| value.is_some_and(|value| value.lease == 0);
        (self.compacted..=self.revision).contains(since)
            && self.changes_above(*since).into_iter().all(|((revision, key), after)| {
                let is_in_range = key >= start && end.as_ref().is_none_or(|end| key < end);
                !is_in_range
                    || !is_unleased(after.as_ref()) && !is_unleased(self.value_at(&key, revision - 1))
            })
    }
}
