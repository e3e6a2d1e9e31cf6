//! Construction of the [`KeyIndex`]'s tables from the layers, incrementally or by a full scan.

use std::sync::Arc;

use super::key_index::{BYTES_MAX, KeyIndex};
use super::key_table::{Builder, KeyTable};
use super::layers::{Layers, Resolved, Values};
use super::overlay::Ordered;
use super::read_point::ReadPoint;
use super::scan::ForwardScan;
use crate::error::StoreError;
use crate::format::rows::ALL_KEYS;

/// The size of a table's entry for a very short key.
const ENTRY_BYTES_MIN: usize = 32;
/// The number of derived tables that are kept until the next flush, if they fit in [`BYTES_MAX`] together.
const DERIVED_MAX: usize = 3;
/// The most work that one reader takes on for the waste of others, in rows.
const WASTE_MAX: usize = 131_072;
/// Sharing this many bytes of leaves costs as much as scanning one row.
const SHARED_BYTES_PER_ROW: usize = 128 << 10;

impl KeyIndex {
    /// Returns the table at `point`, if it exists or is worth deriving. `waste` is the number of rows that it
    /// would save the caller.
    pub(crate) fn table_at(
        &self,
        layers: &Layers,
        point: ReadPoint,
        waste: usize,
    ) -> Result<Option<Arc<KeyTable>>, StoreError> {
        let mut tables = self.tables();
        tables.was_read = true;
        if tables.base.is_none() {
            return Ok(None);
        }

        // Find the nearest table. Deriving cannot cross a clear, and needs layers that have all changes in
        // between.
        let distance = |table: &KeyTable| table.point.revision.abs_diff(point.revision);
        let usable = tables.derived.iter().chain(&tables.base).filter(|table| {
            table.point.clear == point.clear
                && table.point.revision <= point.revision.max(layers.last_revision())
        });
        let nearest = match usable.min_by_key(|table| distance(table)) {
            Some(table) if distance(table) == 0 => return Ok(Some(Arc::clone(table))),
            _ if waste == 0 => return Ok(None),
            Some(table) => Arc::clone(table),
            // No key exists at the revision of a clear, so an empty table can be the starting point.
            None if point.clear > 0 => {
                Arc::new(KeyTable::empty(ReadPoint { revision: point.clear, ..point }))
            }
            None => return Ok(None),
        };

        // Derive a table only once plain scans have wasted as much work as that takes. After a failed
        // attempt, wait until the budget has doubled.
        let budget =
            tables.waste.saturating_add(waste).saturating_sub(nearest.bytes() / SHARED_BYTES_PER_ROW);
        tables.waste = tables.waste.saturating_add(waste).min(WASTE_MAX);
        if distance(&nearest) > budget as u64 || budget / 2 < tables.insufficient {
            return Ok(None);
        }
        drop(tables);

        // If another reader is deriving a table, continue with a plain scan instead of waiting.
        let Some(_deriving) = self.deriving.try_lock() else { return Ok(None) };
        let Some(table) = self.derive(layers, &nearest, point, budget)?.map(Arc::new) else {
            return Ok(None);
        };

        // Keep the new table, and as many of the older ones as fit.
        let mut tables = self.tables();
        tables.waste = 0;
        tables.insufficient = 0;
        let derived_max = (BYTES_MAX / table.bytes().max(1)).clamp(1, DERIVED_MAX);
        tables.derived.truncate(derived_max - 1);
        tables.derived.push_front(Arc::clone(&table));
        Ok(Some(table))
    }

    /// Derives the table at `point`. Returns `None` if the changes in between are not in memory or exceed
    /// `budget`.
    fn derive(
        &self,
        layers: &Layers,
        from: &KeyTable,
        point: ReadPoint,
        budget: usize,
    ) -> Result<Option<KeyTable>, StoreError> {
        // `from` may be older or newer than `point`. Either way, only the keys that changed in between
        // differ.
        let after = from.point.revision.min(point.revision);
        let last = from.point.revision.max(point.revision);

        let mut segments = Vec::new();
        let mut covered = after;
        while covered < last.min(layers.flushed_revision) {
            let Some(segment) = layers.history.get(covered + 1) else { return Ok(None) };
            covered = segment.last_revision();
            segments.push(segment);
        }

        // List the changed keys, from the history index and the overlays (memtables).
        let unflushed = layers.overlays().flat_map(|overlay| overlay.changes_for(ALL_KEYS, after));
        let unflushed = unflushed.map_while(|change| match change {
            Ordered::Key { key, revision } if *revision <= last => Some(&key[..]),
            _ => None,
        });
        let changed = segments.iter().flat_map(|segment| segment.keys_changed(after, last)).chain(unflushed);
        let mut keys: Vec<&[u8]> = changed.take(budget.saturating_add(1)).collect();
        if keys.len() > budget {
            self.tables().insufficient = budget;
            return Ok(None);
        }
        keys.sort_unstable();
        keys.dedup();

        // Look up each of them at `point`.
        let rows = keys.iter().map(|key| {
            let change = layers.at(key, point.revision, Values::LeftOut)?;
            Ok(change.filter(|change| change.is_live(point.clear)).map(Resolved::into_row))
        });
        let rows: Vec<_> = rows.collect::<Result<_, StoreError>>()?;
        Ok(Some(from.clone().with(point, keys.into_iter().zip(rows))))
    }

    /// Returns whether the base table is missing or has missed a flush, although `live_keys` keys would
    /// probably fit.
    pub(crate) fn needs_building(&self, layers: &Layers, live_keys: u64) -> bool {
        let tables = self.tables();
        if let Some(base) = &tables.base {
            return base.point.revision < layers.flushed_revision;
        }

        // After an overflow, try again only once a quarter of the keys are gone.
        let keys_max = tables.overflowed_at.map_or(BYTES_MAX / ENTRY_BYTES_MIN, |keys| keys / 4 * 3);
        !tables.is_advancing && live_keys < keys_max as u64
    }

    /// Builds the table at `point`, if necessary by scanning all keys.
    pub(crate) fn build(&self, layers: &Layers, point: ReadPoint) -> Result<(), StoreError> {
        if let Some(table) = self.table_at(layers, point, usize::MAX)? {
            self.set_base(table);
            return Ok(());
        }

        // The scan stops once the table is too large. `set_base` then records the overflow and drops the
        // table.
        let mut builder = Builder::new(point);
        let mut scan = ForwardScan::new(layers, point, ALL_KEYS, Values::LeftOut);
        while builder.table.bytes() <= BYTES_MAX
            && let Some((key, change)) = scan.step()?
        {
            if let Some(change) = change {
                builder.push(&key, &change.into_row());
            }
        }

        self.set_base(Arc::new(builder.finish()));
        Ok(())
    }
}
