//! Several keys that change at one revision: the result of transactions, range deletions and ending leases.
//!
//! Changes are collected by key, so that each key changes once, and are then written together. Deleting an absent key is
//! no change. If no change is left, the revision does not increase.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Store;
use crate::command::{Answer, DeleteRange, Limit, LimitMet, NoLease, RangeDeleted};
use crate::error::StoreError;
use crate::mvcc::layers::{Resolved, Values};
use crate::mvcc::overlay::{Lineage, OverlayRow};

/// A planned change of a key.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Staged {
    /// Sets the key.
    Put { value: Bytes, content_type: Option<String>, lease: u64 },
    /// Deletes the key.
    Delete,
}

impl Staged {
    /// The lease that the key will end with; 0: none.
    fn lease(&self) -> u64 {
        match self {
            Staged::Put { lease, .. } => *lease,
            Staged::Delete => 0,
        }
    }
}

/// Planned changes by key.
pub(crate) type Staging = BTreeMap<Bytes, Staged>;

/// Borrows a store's small tables and its leases separately.
macro_rules! small_tables_and_leases {
    ($store:expr) => {
        (
            $crate::tables::system_rows::SmallTableLayers {
                active: &mut $store.active.small,
                frozen: $store.frozen.as_ref().map(|frozen| &frozen.small),
                row_store: &*$store.layers.row_store,
            },
            &mut $store.leases,
        )
    };
}
pub(crate) use small_tables_and_leases;

impl Store {
    /// Writes the collected changes at one revision. Returns the keys that existed and were deleted.
    pub(crate) fn write_staged(&mut self, staged: Staging) -> Result<BTreeSet<Bytes>, StoreError> {
        self.write_in_order(staged.into_iter().map(|(key, change)| (key, change, 0)).collect())
    }

    /// The same for changes in order of key, each with the step that made it.
    pub(crate) fn write_in_order(
        &mut self,
        staged: Vec<(Bytes, Staged, u32)>,
    ) -> Result<BTreeSet<Bytes>, StoreError> {
        let last_clear = self.position.last_clear;
        let mut changes = Vec::with_capacity(staged.len());
        for (key, change, nth) in staged {
            let current = self.current(&key, Values::LeftOut)?;
            let is_live = current.as_ref().is_some_and(|row| row.is_live(last_clear));
            if is_live || change != Staged::Delete {
                changes.push((key, (change, nth), current, is_live));
            }
        }
        let shared = changes.len() > 1;
        let mut deleted = BTreeSet::new();
        let revision = self.position.revision + u64::from(!changes.is_empty());
        // Keys that get a lease come first, because a lease that exists only for a key ends with its last key.
        let leases = changes.iter().map(|(key, (change, _), ..)| (key, change.lease()));
        let (leased, others): (Vec<_>, Vec<_>) = leases.partition(|(_, lease)| *lease != 0);
        for (key, lease) in leased.into_iter().chain(others) {
            self.note_lease(revision, key, lease);
        }
        for (key, (change, nth), current, is_live) in changes {
            let previous = Some(current.as_ref().map(Resolved::at).unwrap_or_default());
            let (create_revision, version) = match &current {
                Some(row) if is_live => (row.create_revision, row.version + 1),
                _ => (revision, 1),
            };
            let lineage = Lineage::Known { create_revision, version };
            let row = match change {
                Staged::Put { value, content_type, lease } => {
                    self.active.tally.delta += i64::from(!is_live);
                    let value = self.active.arena.copy(&value);
                    OverlayRow { deleted: false, lineage, previous, shared, lease, nth, content_type, value }
                }
                Staged::Delete => {
                    self.active.tally.delta -= 1;
                    deleted.insert(key.clone());
                    let (content_type, value) = (None, Bytes::new());
                    OverlayRow {
                        deleted: true,
                        lineage,
                        previous,
                        shared,
                        lease: 0,
                        nth,
                        content_type,
                        value,
                    }
                }
            };
            let key = self.active.arena.copy(&key);
            self.insert_at(revision, key, row);
        }
        Ok(deleted)
    }

    pub(crate) fn delete_range(&mut self, range: &DeleteRange) -> Result<Answer, StoreError> {
        let (keys, next) = self.keys_in(&range.start, range.end.as_ref(), range.limit as usize)?;
        let deleted = self.write_staged(keys.into_iter().map(|key| (key, Staged::Delete)).collect())?;
        let (deleted, revision) = (deleted.len() as u64, self.position.revision);
        Ok(Answer::RangeDeleted(RangeDeleted { deleted, next, revision }))
    }
}

pub(crate) fn met(limit: Limit) -> Answer {
    Answer::LimitMet(LimitMet { limit: limit as i32 })
}

pub(crate) fn no_lease(lease: u64) -> Answer {
    Answer::NoLease(NoLease { lease, path: String::new() })
}
