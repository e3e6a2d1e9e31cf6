//! The sweep of kept prefixes. Their garbage is recorded in a [journal], and removed once the prefix's
//! floor has passed it.

use std::collections::BTreeMap;

use prost::Message;

use super::{Budget, Sweeper};
use crate::error::StoreError;
use crate::format::journal::{self, EntryKind, JournalEntry};
use crate::format::rows::JournalState;
use crate::format::stamps;
use crate::mvcc::layers;

/// The approximate size of a journal's row and a history row, without keys, values and names.
const ENTRY_BYTES: usize = 80;

impl Sweeper<'_> {
    /// Removes the garbage of a compacted change, unless a kept prefix needs it. Every kept prefix needs a
    /// clear.
    pub(super) fn remove_or_spare(
        &mut self,
        mut entry: JournalEntry,
        budget: &mut Budget,
    ) -> Result<(), StoreError> {
        let all = (entry.row.kind() == EntryKind::Clear).then(|| self.rules.kept());
        let concerned = all.into_iter().flatten().chain(self.rules.keeping(&entry.key));
        let ids: Vec<u64> =
            concerned.filter(|(_, kept)| kept.floor < entry.revision).map(|(_, kept)| kept.id).collect();
        if ids.is_empty() {
            return self.remove(&entry);
        }
        if entry.row.kind() != EntryKind::ClearedKey {
            if let Some(stamp) = stamps::read(self.row_store, entry.revision, &mut self.stamps)? {
                (entry.row.unix_ms, entry.row.author) = (Some(stamp.unix_ms), stamp.author.to_string());
            }
        } else if entry.revision <= self.plan.done.clear_swept {
            return Ok(()); // The scan for an earlier clear has recorded this key.
        }
        let replaced = layers::change_row(self.row_store, entry.replaced(), &entry.key)?.unwrap_or_default();
        entry.row.bytes =
            (ENTRY_BYTES + 2 * entry.key.len() + entry.row.author.len() + replaced.value.len()) as u64;
        for id in ids {
            budget.spend(&replaced.value);
            let journal = self.plan.done.journals.entry(id).or_default();
            journal.bytes += entry.row.bytes;
            journal.is_behind |= journal.bytes > journal.budget_bytes;
            self.plan.rows.push((entry.row_key(id), Some(entry.row.encode_to_vec().into())));
        }
        Ok(())
    }

    /// Removes the entries that their floors have passed, and finds the journals that exceed their budgets.
    pub(super) fn sweep_journals(&mut self, rows_max: usize) -> Result<(), StoreError> {
        let rules = self.rules.all().values();
        let limits: BTreeMap<u64, (u64, u64)> = rules
            .filter_map(|state| Some((state.kept?.id, (state.kept?.floor, state.rule.keep_history_bytes?))))
            .collect();
        for (id, mut state) in std::mem::take(&mut self.plan.done.journals) {
            let (floor, budget_bytes) = limits.get(&id).copied().unwrap_or((u64::MAX, 0));
            (state.is_behind, state.trim_to, state.budget_bytes) = (false, None, budget_bytes);
            self.release(id, &mut state, floor.min(self.plan.done.swept), rows_max)?;
            if !state.is_behind && state.bytes > budget_bytes {
                state.trim_to = self.trim_point(id, &state, rows_max)?;
            }
            if state.bytes > 0 {
                self.plan.done.journals.insert(id, state);
            }
        }
        Ok(())
    }

    fn release(
        &mut self,
        id: u64,
        state: &mut JournalState,
        floor: u64,
        rows_max: usize,
    ) -> Result<(), StoreError> {
        for (released, entry) in journal::entries(self.row_store, id, state.released + 1..=floor).enumerate()
        {
            let entry = entry?;
            if released == rows_max {
                (state.released, state.is_behind) = (entry.revision - 1, true);
                return Ok(());
            }
            if entry.row.kind() != EntryKind::Clear || entry.revision <= self.lowest_floor {
                self.remove(&entry)?;
            }
            state.bytes -= entry.row.bytes;
            self.plan.rows.push((entry.row_key(id), None));
        }
        state.released = floor;
        Ok(())
    }

    /// Returns the lowest floor with which a journal fits its budget, or a step towards it.
    fn trim_point(&self, id: u64, state: &JournalState, rows_max: usize) -> Result<Option<u64>, StoreError> {
        let (mut floor, mut bytes) = (None, state.bytes);
        for entry in
            journal::entries(self.row_store, id, state.released + 1..=self.plan.done.swept).take(rows_max)
        {
            if bytes <= state.budget_bytes {
                break;
            }
            let entry = entry?;
            (floor, bytes) = (Some(entry.revision), bytes - entry.row.bytes);
        }
        Ok(floor)
    }
}
