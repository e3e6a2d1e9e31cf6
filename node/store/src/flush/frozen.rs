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
use crate::tables::system_rows::SystemRows;

/// An immutable overlay that is being flushed, with the writer's data about it.
pub(crate) struct Frozen {
    pub(crate) overlay: Arc<Overlay>,
    pub(crate) system: SystemRows,
    /// Used only by the writer.
    pub(crate) index: NewestIndex,
    /// Keys that were counted as new without a lookup.
    pub(crate) guesses: Vec<Bytes>,
    pub(crate) clears: Vec<ClearChange>,
    pub(crate) key_count: KeyCountDelta,
    /// The position of the state after the overlay's last entry.
    pub(crate) position: Position,
    /// The approximate memory usage, in bytes.
    pub(crate) bytes: usize,
    /// The number of changes in the overlay.
    pub(crate) changes: usize,
    /// The progress of the overlay's flush.
    pub(crate) progress: Progress,
}

/// The effect of an overlay on the number of keys.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyCountDelta {
    /// Keys created minus keys deleted. A blind put to an unknown key counts as a creation.
    pub(crate) delta: i64,
    has_clear: bool,
}

impl KeyCountDelta {
    /// Records a clear, which deletes the keys of this overlay and of all lower layers.
    pub(crate) fn record_clear(&mut self) {
        *self = KeyCountDelta { delta: 0, has_clear: true };
    }

    /// Returns whether the overlay contains a clear.
    pub(crate) fn has_clear(self) -> bool {
        self.has_clear
    }

    /// Returns the number of keys after the overlay, given the number beneath it and the number of wrong guesses.
    pub(crate) fn apply_to(self, beneath: u64, wrong_guesses: u64) -> u64 {
        let (beneath, wrong) = if self.has_clear { (0, 0) } else { (beneath, wrong_guesses) };
        let count = i128::from(beneath) + i128::from(self.delta) - i128::from(wrong);
        // Guesses can only be too high, so a negative result means that a count is wrong.
        u64::try_from(count)
            .unwrap_or_else(|_| panic!("{beneath} keys, changed by {}, {wrong} wrong", self.delta))
    }
}

impl Frozen {
    /// Returns the exact number of keys after this overlay. `floor` is the last clear, which must not be in the
    /// overlay.
    pub(crate) fn count_live_keys(
        &self,
        row_store: &dyn RowSnapshot,
        beneath: u64,
        floor: u64,
    ) -> Result<u64, StoreError> {
        if self.key_count.has_clear() {
            return Ok(self.key_count.apply_to(0, 0));
        }
        let wrong = wrong_guesses(&self.guesses, floor, |key| layers::newest_in_row_store(row_store, key))?;
        Ok(self.key_count.apply_to(beneath, wrong))
    }
}

/// Counts the keys that were assumed to be new, but already existed.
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
