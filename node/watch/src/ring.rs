//! The newest changes, prepared once for all watchers: a ring of batches, written by one thread and read by all.
//!
//! Each batch has a number. A batch without changes may later be extended to further revisions. A reader that comes too late
//! finds another batch in its place, or none, and turns to history. Readers never wait, and never hold up the writer.

use crate::event::Event;
use arc_swap::ArcSwapOption;
use std::sync::Arc;

/// The most batches in the ring.
pub const BATCHES_MAX: usize = 256;

/// Changes that were prepared together.
#[derive(Debug)]
pub struct Batch {
    /// Its number. Numbers increase by one.
    pub seq: u64,
    /// It covers the revisions after this one,
    pub after: u64,
    /// up to and including this one.
    pub through: u64,
    /// Identifies which changes were wanted; see [`Interest::generation`](crate::filter::Interest::generation).
    pub generation: u64,
    /// The changes, in order.
    pub items: Vec<Item>,
}

/// A change in a batch.
#[derive(Debug)]
pub enum Item {
    /// The change of a key.
    Event(Arc<Event>),
    /// All keys were deleted at this revision. Only history knows which keys existed.
    Clear(u64),
    /// The previous values at this revision are too large for the ring, and must be read from history, piece by piece.
    Large(u64),
}

impl Item {
    /// The revision of the change.
    pub fn revision(&self) -> u64 {
        match self {
            Item::Event(event) => event.revision,
            Item::Clear(revision) | Item::Large(revision) => *revision,
        }
    }

    /// The approximate memory that it needs.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Item::Event(event) => event.bytes(),
            Item::Clear(_) | Item::Large(_) => 0,
        }
    }
}

/// The ring.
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
    /// A ring with space for this many batches.
    pub fn new(batches: usize) -> Ring {
        Ring { slots: (0..batches).map(|_| ArcSwapOption::empty()).collect() }
    }

    /// The batch with this number, if the ring still has it.
    pub fn get(&self, seq: u64) -> Option<Arc<Batch>> {
        self.slot(seq).load_full().filter(|batch| batch.seq == seq)
    }

    /// The number of the batch that contains the revision after `after`, if the ring has it. `newest` is the newest batch.
    pub fn seek(&self, newest: u64, after: u64) -> Option<u64> {
        let oldest = newest.saturating_sub(self.slots.len() as u64 - 1);
        for seq in (oldest..=newest).rev() {
            let batch = self.get(seq)?;
            if batch.after <= after {
                return (after < batch.through).then_some(seq);
            }
        }
        None
    }

    pub(crate) fn put(&self, batch: Batch) {
        self.slot(batch.seq).store(Some(Arc::new(batch)));
    }

    pub(crate) fn drop_one(&self, seq: u64) {
        self.slot(seq).store(None);
    }

    fn slot(&self, seq: u64) -> &ArcSwapOption<Batch> {
        &self.slots[seq as usize % self.slots.len()]
    }
}
