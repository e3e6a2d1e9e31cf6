//! Stores that are damaged or count as damaged, and their repair without a snapshot.
//!
//! A failed read may leave half of an entry in memory, so a damaged store is never simply used again. The
//! repairs return a second store, which has its own readers. The caller replays the log into it and then
//! calls [`Store::resume_from`].

use std::ops::Bound;
use std::sync::Arc;

use super::Store;
use crate::error::{FailureKind, RowStoreError, StoreError};
use crate::mvcc::row_cache::CachedRows;
use crate::row_store::RowStore;
use crate::row_store::memory::MemoryRows;
use crate::row_store::unreadable::Unreadable;

impl Store {
    /// Returns an empty store that reports `why` as its [damage](Store::damage), and can install a snapshot.
    /// The rows stay on disk until then.
    pub fn into_unloaded(self, why: String) -> Result<Store, StoreError> {
        let mut store = Store::load(&*MemoryRows::new().snapshot(), self.row_store, self.config)?;
        store.fail_reads(why);
        Ok(store)
    }

    /// Deletes all rows, durably, so that their space is free for a snapshot. The store then counts as
    /// [damaged](Store::damage). If the disk is too full even for that, only the deletion fails, and can be
    /// repeated.
    pub fn discard(&mut self) -> Result<(), StoreError> {
        if let Some(frozen) = &self.frozen {
            frozen.progress.abandon();
        }
        self.is_discarded = true;
        self.fail_reads("the store was deleted to make room for a snapshot".to_owned());
        Ok(self.row_store.begin_replace()?.finish()?)
    }

    /// Returns whether the rows were deleted by [`Store::discard`].
    pub fn is_discarded(&self) -> bool {
        self.is_discarded
    }

    fn fail_reads(&mut self, why: String) {
        let error = RowStoreError { call: "read", message: why, kind: FailureKind::Damage };
        self.layers.row_store = CachedRows::of(Arc::new(Unreadable(error)));
        self.publish_again();
    }

    /// Returns whether a flush may still change the row store, in which case the store cannot be repaired
    /// yet.
    pub fn has_pending_flush(&self) -> bool {
        self.frozen.as_ref().is_some_and(|frozen| !frozen.progress.has_failed())
    }

    /// Loads the durable state again, if the damaged file has become readable and is intact.
    pub fn reload(&self) -> Result<Store, StoreError> {
        self.row_store.recheck()?;
        Store::open(Arc::clone(&self.row_store), self.config.clone())
    }

    /// Returns an empty store in memory with the settings of this one, into which a complete log can be
    /// replayed.
    pub fn empty_copy(&self) -> Result<Store, StoreError> {
        Store::open(Arc::new(MemoryRows::new()), self.config.clone())
    }

    /// Replaces the damaged rows with those of `copy`, atomically and durably, and loads them.
    pub fn rebuild_from(&self, mut copy: Store) -> Result<Store, StoreError> {
        copy.flush()?;
        let rows = copy.row_store.snapshot().scan(Bound::Unbounded, Bound::Unbounded);
        let rows = rows.collect::<Result<Vec<_>, _>>()?;

        let mut replacement = self.row_store.begin_replace()?;
        replacement.add(&mut rows.into_iter())?;
        replacement.finish()?;

        Store::open(Arc::clone(&self.row_store), self.config.clone())
    }
}
