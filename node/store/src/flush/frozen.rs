//! The frozen overlay, and the count of keys across overlays.
//!
//! A blind put counts an unknown key as new. These guesses are verified when an exact count is needed: by a flush, or
//! by a clear.

use std::sync::Arc;

use bytes::Bytes;

use super::progress::Progress;
use crate::error::StoreError;
use crate::format::rows::KeyRow;
use crate::mvcc::layers;
use crate::mvcc::overlay::{ClearChange, NewestIndex, Overlay};
use crate::position::Position;
use crate::row_store::RowSnapshot;
use crate::tables::system_rows::SmallTables;

/// An overlay that accepts no more changes, and what belongs to it.
pub(crate) struct Frozen {
    pub(crate) overlay: Arc<Overlay>,
    pub(crate) small: SmallTables,
    /// For the writer only.
    pub(crate) index: NewestIndex,
    /// Keys that were counted as new without checking.
    pub(crate) guesses: Vec<Bytes>,
    pub(crate) clears: Vec<ClearChange>,
    pub(crate) tally: LiveTally,
    /// The position of the state that it ends with.
    pub(crate) position: Position,
    /// The approximate memory that it takes.
    pub(crate) bytes: usize,
    /// The number of changes in it.
    pub(crate) changes: usize,
    /// The progress of its flush.
    pub(crate) progress: Progress,
}

/// How an overlay changes the number of keys.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LiveTally {
    /// Keys created minus keys deleted. Keys that a plain PUT set without checking count as new.
    pub(crate) delta: i64,
    restarted: bool,
}

impl LiveTally {
    /// All keys are deleted, here and beneath.
    pub(crate) fn restart(&mut self) {
        *self = LiveTally { delta: 0, restarted: true };
    }

    /// Whether the keys beneath no longer count.
    pub(crate) fn is_restarted(self) -> bool {
        self.restarted
    }

    /// The number of keys after the overlay, given the number beneath it and the number of wrong guesses.
    pub(crate) fn apply_to(self, beneath: u64, wrong_guesses: u64) -> u64 {
        let (beneath, wrong) = if self.restarted { (0, 0) } else { (beneath, wrong_guesses) };
        let count = i128::from(beneath) + i128::from(self.delta) - i128::from(wrong);
        // Guesses can only be too high, so a negative result means that a count is wrong.
        u64::try_from(count)
            .unwrap_or_else(|_| panic!("{beneath} keys, changed by {}, {wrong} wrong", self.delta))
    }
}

impl Frozen {
    /// The exact number of keys after this overlay. `floor` is the last clear, which must not be in the overlay.
    pub(crate) fn count_live_keys(
        &self,
        row_store: &dyn RowSnapshot,
        beneath: u64,
        floor: u64,
    ) -> Result<u64, StoreError> {
        if self.tally.is_restarted() {
            return Ok(self.tally.apply_to(0, 0));
        }
        let wrong = wrong_guesses(&self.guesses, floor, |key| layers::newest_in_row_store(row_store, key))?;
        Ok(self.tally.apply_to(beneath, wrong))
    }
}

/// How many of the keys that were counted as new already existed.
pub(crate) fn wrong_guesses(
    guesses: &[Bytes],
    floor: u64,
    beneath: impl Fn(&[u8]) -> Result<Option<KeyRow>, StoreError>,
) -> Result<u64, StoreError> {
    // Sorted, so that the row store's blocks are read one after another.
    let mut keys: Vec<&Bytes> = guesses.iter().collect();
    keys.sort_unstable();
    let mut wrong = 0;
    for key in keys {
        if beneath(key)?.is_some_and(|row| layers::is_live(&row, floor)) {
            wrong += 1;
        }
    }
    Ok(wrong)
}
