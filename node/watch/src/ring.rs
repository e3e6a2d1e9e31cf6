//! A ring buffer of the newest changes, written by one thread and shared by all watchers.
//!
//! Batches are numbered. An empty batch may later be extended to further revisions. A reader that falls
//! behind finds its batch overwritten or evicted, and reads history instead. Readers and the writer never
//! block each other.

use crate::event::Event;
use arc_swap::ArcSwapOption;
use std::sync::Arc;

/// The default capacity of the ring buffer, in batches.
pub const BATCHES_MAX: usize = 2_048;

/// The position of the ring buffer's newest batch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RingHead {
    /// The batch's sequence number.
    pub seq: u64,
    /// The last revision that the batch covers.
    pub revision: u64,
}

/// A batch of consecutive changes, which is one element of the ring buffer.
#[derive(Debug)]
pub struct Batch {
    /// The batch's sequence number, one higher than that of the previous batch.
    pub seq: u64,
    /// The revision just before the first one that the batch covers.
    pub after: u64,
    /// The last revision that the batch covers.
    pub through: u64,
    /// The generation of the watchers' filters that selected this batch's changes; see
    /// [`Interest::generation`](crate::filter::Interest::generation).
    pub generation: u64,
    /// The batch's changes, in order.
    pub items: Vec<Item>,
}

/// A change in a batch.
#[derive(Debug)]
pub enum Item {
    /// The change of a key.
    Event(Arc<Event>),
    /// All keys were deleted at this revision. The deleted keys must be read from the store's history.
    Clear(u64),
    /// The previous values at this revision are too large for the ring, and must be read from history in
    /// chunks.
    Large(u64),
}

impl Item {
    /// Returns the revision of the change.
    pub fn revision(&self) -> u64 {
        match self {
            Item::Event(event) => event.revision,
            Item::Clear(revision) | Item::Large(revision) => *revision,
        }
    }

    /// Estimates the item's memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Item::Event(event) => event.bytes(),
            Item::Clear(_) | Item::Large(_) => 0,
        }
    }
}

/// A fixed-size ring buffer of the newest batches of changes.
#[derive(Debug)]
pub struct Ring {
    slots: Box<[ArcSwapOption<Batch>]>,
}

impl Default for Ring {
    fn default() -> Ring {
        Ring::new(BATCHES_MAX)
    }
}

impl Ring {
    /// Creates a ring buffer that holds `batches` batches.
    pub fn new(batches: usize) -> Ring {
        Ring { slots: (0..batches).map(|_| ArcSwapOption::empty()).collect() }
    }

    /// Returns the batch with sequence number `seq`, if the ring buffer still has it.
    pub fn get(&self, seq: u64) -> Option<Arc<Batch>> {
        // A newer batch may have overwritten the slot.
        self.slot(seq).load_full().filter(|batch| batch.seq == seq)
    }

    /// Returns the number of the batch that contains the revision after `after`, if the ring has it. `newest`
    /// is the number of the newest batch.
    pub fn seek(&self, newest: u64, after: u64) -> Option<u64> {
        // Search from the newest batch, and stop at the first one that is gone.
        let oldest = newest.saturating_sub(self.slots.len() as u64 - 1);
        for seq in (oldest..=newest).rev() {
            let batch = self.get(seq)?;
            if batch.after <= after {
                return (after < batch.through).then_some(seq);
            }
        }
        None
    }

    /// Stores a batch, which overwrites the one in its slot.
    pub(crate) fn put(&self, batch: Batch) {
        self.slot(batch.seq).store(Some(Arc::new(batch)));
    }

    pub(crate) fn evict(&self, seq: u64) {
        self.slot(seq).store(None);
    }

    fn slot(&self, seq: u64) -> &ArcSwapOption<Batch> {
        &self.slots[seq as usize % self.slots.len()]
    }
}
