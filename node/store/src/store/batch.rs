//! Write batches: changes to several keys at one revision, made by transactions, range deletions and lease
//! expiry.
//!
//! Changes are staged by key, so that each key changes once, and are then written together. Deleting an
//! absent key is not a change. A batch without changes does not increase the revision.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::Store;
use crate::command::{CommandResult, DeleteRange, Limit, LimitReached, NoLease, RangeDeleted};
use crate::error::StoreError;
use crate::mvcc::layers::{Resolved, Values};
use crate::mvcc::overlay::{Counters, OverlayRow};
use crate::tables::quotas::Growth;

/// A staged change to a key.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Staged {
    /// Sets the key.
    Put { value: Bytes, content_type: Option<String>, lease: u64 },
    /// Deletes the key.
    Delete,
}

impl Staged {
    /// Returns the length of the new value, or `None` for a deletion.
    pub(super) fn value_len(&self) -> Option<usize> {
        match self {
            Staged::Put { value, .. } => Some(value.len()),
            Staged::Delete => None,
        }
    }

    /// Returns the lease that the key will be attached to, or 0 for none.
    fn lease(&self) -> u64 {
        match self {
            Staged::Put { lease, .. } => *lease,
            Staged::Delete => 0,
        }
    }
}

/// The pending changes of a write batch, by key.
pub(crate) type Staging = BTreeMap<Bytes, Staged>;

/// A pending change in a write batch that does modify its key, with the key's state before the change.
struct Effective {
    key: Bytes,
    staged: Staged,
    /// The number, within its transaction, of the operation that made the change.
    nth: u32,
    /// The key's newest change so far, which may be a deletion.
    current: Option<Resolved>,
    /// Whether the key exists before the change.
    is_live: bool,
}

impl Store {
    /// Writes staged changes at one revision. Returns the keys that existed and were deleted, in order.
    pub(crate) fn write_staged(&mut self, staged: Staging) -> Result<Vec<Bytes>, StoreError> {
        self.write_in_order(staged.into_iter().map(|(key, change)| (key, change, 0)).collect())
    }

    /// Writes changes at one revision. They must be sorted by key, and each carries the number of the
    /// operation that made it.
    pub(crate) fn write_in_order(
        &mut self,
        staged: Vec<(Bytes, Staged, u32)>,
    ) -> Result<Vec<Bytes>, StoreError> {
        // Read each key, and drop the deletions of absent keys. The caller has already checked the quotas.
        let last_clear = self.position.last_clear;
        let mut changes = Vec::with_capacity(staged.len());
        let mut growth = Growth::default();
        for (key, mut change, nth) in staged {
            if let Staged::Put { lease: lease @ 0, .. } = &mut change {
                *lease = self.holder_lease(&key);
            }

            let current = self.read_to_change(&key, Values::LeftOut, change.value_len(), &mut growth)?;
            let is_live = current.as_ref().is_some_and(|row| row.is_live(last_clear));
            if is_live || change != Staged::Delete {
                changes.push(Effective { key, staged: change, nth, current, is_live });
            }
        }
        Ok(self.write_effective(changes, growth))
    }

    /// Writes changes whose keys have been read. Returns the deleted keys, in order.
    fn write_effective(&mut self, changes: Vec<Effective>, growth: Growth) -> Vec<Bytes> {
        self.accounts.apply(&mut self.active.system, growth);

        let revision = self.position.revision + u64::from(!changes.is_empty());
        let shared = changes.len() > 1;

        // Attach keys to leases before detaching any, because a lease that exists only for a key is removed
        // with its last key.
        for change in changes.iter().filter(|change| change.staged.lease() != 0) {
            self.update_attachment(revision, &change.key, change.staged.lease());
        }
        for change in changes.iter().filter(|change| change.staged.lease() == 0) {
            self.update_attachment(revision, &change.key, 0);
        }

        let mut deleted = Vec::new();
        for change in changes {
            if matches!(change.staged, Staged::Delete) {
                deleted.push(change.key.clone());
            }
            self.insert_change(change, revision, shared);
        }
        deleted
    }

    /// Adds one change of a batch to the overlay (memtable). `shared` says whether the batch has other
    /// changes.
    fn insert_change(&mut self, change: Effective, revision: u64, shared: bool) {
        let Effective { key, staged, nth, current, is_live } = change;
        let previous = Some(current.as_ref().map(Resolved::at).unwrap_or_default());
        let previous_len = current.as_ref().and_then(Resolved::value_len);
        let counters = match &current {
            Some(row) if is_live => {
                Counters::Known { create_revision: row.create_revision, version: row.version + 1 }
            }
            _ => Counters::Known { create_revision: revision, version: 1 },
        };

        let row = match staged {
            Staged::Put { value, content_type, lease } => {
                self.active.key_count.delta += i64::from(!is_live);
                let value = self.active.arena.copy(&value);
                OverlayRow {
                    deleted: false,
                    counters,
                    previous,
                    previous_len,
                    shared,
                    lease,
                    nth,
                    content_type,
                    value,
                }
            }
            Staged::Delete => {
                self.active.key_count.delta -= 1;
                OverlayRow {
                    deleted: true,
                    counters,
                    previous,
                    previous_len,
                    shared,
                    lease: 0,
                    nth,
                    content_type: None,
                    value: Bytes::new(),
                }
            }
        };

        let key = self.active.arena.copy(&key);
        self.insert_at(revision, key, row);
    }

    /// Deletes the first keys of a range. The scan yields their rows, so only a quota needs a second read.
    pub(crate) fn delete_range(&mut self, range: &DeleteRange) -> Result<CommandResult, StoreError> {
        let view = self.applied_view();
        let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let mut rows = view.scan(Bound::Included(&range.start), end, Values::LeftOut)?;

        let mut changes = Vec::new();
        let mut growth = Growth::default();
        for found in rows.by_ref().take(range.limit as usize) {
            let (key, row) = found?;
            let current = if self.prefixes.is_counted(&key) {
                self.read_to_change(&key, Values::LeftOut, None, &mut growth)?
            } else {
                Some(row)
            };
            changes.push(Effective { key, staged: Staged::Delete, nth: 0, current, is_live: true });
        }
        let next = rows.next().transpose()?.map(|(key, _)| key);
        drop(rows);

        let deleted = self.write_effective(changes, growth).len() as u64;
        let revision = self.position.revision;
        Ok(CommandResult::RangeDeleted(RangeDeleted { deleted, next, revision }))
    }
}

pub(crate) fn limit_reached(limit: Limit) -> CommandResult {
    CommandResult::LimitReached(LimitReached { limit: limit as i32 })
}

pub(crate) fn no_lease(lease: u64) -> CommandResult {
    CommandResult::NoLease(NoLease { lease, path: String::new() })
}
