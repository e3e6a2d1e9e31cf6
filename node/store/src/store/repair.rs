//! Repair of a damaged store without a snapshot.
//!
//! A failed read may leave half of an entry in memory, so a damaged store is never simply used again. These
//! operations return a second store, which has its own readers. The caller replays the log into it and then
//! calls [`Store::resume_from`].

use std::ops::Bound;
use std::sync::Arc;

use super::Store;
use crate::error::StoreError;
use crate::row_store::memory::MemoryRows;

impl Store {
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
