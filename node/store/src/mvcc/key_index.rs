//! An in-memory index of the existing keys, with which counts and scans skip values and deleted keys.
//!
//! Each flush advances the *base* [`KeyTable`], so applying a write costs nothing. Readers derive the table
//! for their revision from the nearest one, once plain scans have wasted as much work as that takes. The keys
//! at a revision never change, so a table is valid for every view. Without the index, all reads give the same
//! results.

use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;

use super::key_table::KeyTable;
use super::read_point::ReadPoint;
use crate::format::durable::Durable;
use crate::format::rows::KeyRow;

/// The size limit of the base table. A store with more keys has no index.
pub(super) const BYTES_MAX: usize = 64 << 20;

/// The index of one store. All its views share it.
#[derive(Default)]
pub(crate) struct KeyIndex {
    tables: Mutex<Tables>,
    /// Held while a table is derived, which may copy all of it.
    pub(super) deriving: Mutex<()>,
}

#[derive(Default)]
pub(super) struct Tables {
    pub(super) base: Option<Arc<KeyTable>>,
    /// The tables that readers have derived, most recent first.
    pub(super) derived: VecDeque<Arc<KeyTable>>,
    /// The rows that plain scans have wasted since a table was last added.
    pub(super) waste: usize,
    /// The budget that was last found too small for a derivation.
    pub(super) insufficient: usize,
    /// The number of keys with which the index last exceeded its limit.
    pub(super) overflowed_at: Option<usize>,
    /// Whether a reader has used the index since the last flush.
    pub(super) was_read: bool,
    /// Whether a flush has taken the base table, and is about to set its successor.
    pub(super) is_advancing: bool,
}

impl KeyIndex {
    /// Returns the table at or near the last flush.
    pub(crate) fn base(&self) -> Option<Arc<KeyTable>> {
        let mut tables = self.tables();
        tables.was_read = true;
        tables.base.clone()
    }

    /// Advances the base table by a flush, given the newest change of each flushed key in ascending order.
    pub(crate) fn advance<'a>(
        &self,
        before: &Durable,
        point: ReadPoint,
        changes: impl Iterator<Item = (&'a [u8], Option<KeyRow>)>,
    ) {
        let mut tables = self.tables();
        let from = match tables.base.clone() {
            Some(base) if base.point.revision >= point.revision => return,
            // No older key survives, so the flush's changes are all the keys.
            _ if before.live_keys == 0 || point.clear > before.position.revision => {
                Arc::new(KeyTable::empty(point))
            }
            Some(base) if base.point.revision >= before.position.revision => base,
            // The base table is missing or has missed a flush, so it has to be built again.
            _ => return,
        };

        // Keeping the old table for readers doubles the memory, so that is done only if there are any.
        if !tables.was_read {
            tables.base = None;
            tables.is_advancing = true;
        }
        drop(tables);

        self.set_base(Arc::new(Arc::unwrap_or_clone(from).with(point, changes)));
    }

    /// Replaces the base table with a newer one, or drops the index if that is too large.
    pub(super) fn set_base(&self, table: Arc<KeyTable>) {
        let mut tables = self.tables();
        if tables.base.as_ref().is_some_and(|base| base.point.revision >= table.point.revision) {
            return;
        }

        let new = if table.bytes() > BYTES_MAX {
            Tables { overflowed_at: Some(table.len()), ..Tables::default() }
        } else {
            Tables { base: Some(table), ..Tables::default() }
        };

        // The old tables are freed after the lock has been released.
        let _old = std::mem::replace(&mut *tables, new);
        drop(tables);
    }

    pub(super) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }
}
