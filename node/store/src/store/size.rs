//! The logical size of the store: the space that its keys and its readable history take, without garbage.
//!
//! A compaction leaves its garbage in the files for some seconds, so their size says little while writes
//! continue. Each flush therefore adds its changes to an estimate of the keys' size. Whenever merges have
//! caught up, the size of the files replaces that estimate, so its errors do not accumulate.

use super::Store;
use crate::format::periods::HistorySize;

impl Store {
    /// Returns the logical size of the applied state.
    pub(super) fn history_size(&self) -> HistorySize {
        let frozen_bytes = self.frozen.as_ref().map_or(0, |frozen| frozen.file_bytes);
        HistorySize {
            compacted: self.position.compacted,
            revision: self.position.revision,
            periods: self.durable.periods.clone(),
            key_bytes: self.durable.key_bytes.unwrap_or_default(),
            unflushed_bytes: self.active_file_bytes() + frozen_bytes,
            is_flushing: self.frozen.is_some(),
        }
    }

    /// Returns the approximate size that the active overlay (memtable) will have on disk.
    pub(super) fn active_file_bytes(&self) -> u64 {
        self.active.file_bytes + self.active.system.bytes() as u64
    }

    /// Corrects the estimate of the keys' size by the size of the files, unless a flush is changing them.
    /// Returns whether the estimate has changed.
    pub(super) fn correct_key_bytes(&mut self) -> bool {
        if self.frozen.is_some() || self.damage().is_some() {
            return false;
        }

        // Merging is checked first, because it may end between the two calls.
        let has_garbage = self.durable.sweep_is_behind() || self.row_store.is_merging();
        let history_bytes = self.durable.periods.iter().map(|period| period.reclaimable_bytes).sum();
        let measured_bytes = self.row_store.size_bytes().saturating_sub(history_bytes);

        let key_bytes = match self.durable.key_bytes {
            Some(estimated_bytes) if has_garbage => estimated_bytes.min(measured_bytes),
            _ => measured_bytes,
        };
        self.durable.key_bytes.replace(key_bytes) != Some(key_bytes)
    }
}
