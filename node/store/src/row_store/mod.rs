//! The embedded row store as the store sees it: an ordered map from bytes to bytes, on disk.
//!
//! Row keys are never empty, and their first byte names a table. Otherwise, the row store knows neither keys nor revisions nor
//! Raft. The store requires this of it:
//! - **A single way to write.** [`RowStore::ingest`] takes sorted rows and writes all of them or none. They are
//!   durable once [`RowStore::persist`] has returned. No journal is needed, because the consensus log is the journal.
//! - **Consistent reads.** An [`RowSnapshot`] shows the rows as they were when it was taken, for as long as it is
//!   held, whatever is ingested, compacted or replaced later.
//! - **Replacement.** [`RowStore::begin_replace`] stages a new image. When finished, it replaces all rows atomically
//!   and durably.

pub(crate) mod disk;
pub(crate) mod memory;

use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;

use crate::error::RowStoreError;

/// A row to be written: `None` deletes the key.
pub type Change = (Bytes, Option<Bytes>);

/// Rows in order of their keys. The iterator may outlive the snapshot that it came from. The rows may be kept: each holds
/// little more memory than its own size.
pub type RowIter = Box<dyn Iterator<Item = Result<(Bytes, Bytes), RowStoreError>> + Send>;

/// An ordered map from bytes to bytes on a disk.
pub trait RowStore: Send + Sync + 'static {
    /// The rows as they are now.
    fn snapshot(&self) -> Arc<dyn RowSnapshot>;

    /// Writes all rows or none. They must be in strictly ascending order of their keys, and are visible to snapshots
    /// taken after the return. Only one call at a time is allowed. If the disk is full ([`RowStoreError::no_room`]),
    /// nothing has changed.
    fn ingest(&self, rows: &mut dyn Iterator<Item = Change>) -> Result<(), RowStoreError>;

    /// Makes everything that was ingested durable.
    fn persist(&self) -> Result<(), RowStoreError>;

    /// No one will ask for the rows in this range any more, and all of them are about to be deleted. Deletions take space before
    /// they free any, so if that is scarce, the row store may drop rows by itself where it needs none for it. Does not wait.
    fn abandon(&self, rows: Range<Bytes>);

    /// Starts to stage an image that will replace all rows. The caller must not finish an earlier image afterwards.
    fn begin_replace(&self) -> Result<Box<dyn Replacement>, RowStoreError>;

    /// The approximate size on disk, in bytes.
    fn size_bytes(&self) -> u64;

    /// The free disk space in bytes. 0 if nothing can be ingested.
    fn free_bytes(&self) -> Result<u64, RowStoreError>;

    /// Whether only rows that free space should come, although the disk may have some left: the row store itself needs more to
    /// keep its files in order, and will soon take no rows at all.
    fn is_full(&self) -> bool;
}

/// The rows of a row store at one point in time.
pub trait RowSnapshot: Send + Sync {
    /// Whether the row store has replaced files since. They stay on the disk as long as a snapshot may read them, so its holder
    /// should take a new one if possible.
    fn is_outdated(&self) -> bool {
        false
    }

    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError>;

    /// Rows in ascending order.
    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter;

    /// Rows in descending order.
    fn scan_back(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter;
}

/// An image under construction.
pub trait Replacement: Send {
    /// Adds rows in ascending order, above all those added before.
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), RowStoreError>;

    /// Atomically replaces all rows with the staged image; durable on return. Dropping it instead discards the image.
    fn finish(self: Box<Self>) -> Result<(), RowStoreError>;
}
