//! The sweep: incremental garbage collection of the rows that compaction has made unreadable.
//!
//! After a compaction to `C`, every revision from `C` on is readable. So for each key, all changes above `C` must stay,
//! as must its newest change at or below `C` if the key exists at `C`. The rest can be removed:
//! - A change at `r <= C` makes the key's previous change unreadable, and also itself if it is a deletion.
//! - A clear at `r <= C` makes all older changes unreadable.
//!
//! The first kind is found by scanning history in revision order. The second is found by scanning all keys once for the
//! newest clear at or below `C`. The meta row records the progress of both scans. They cover only the row store: the
//! frozen overlay's changes are swept by a later flush.

use std::ops::Bound;

use bytes::Bytes;

use crate::error::StoreError;
use crate::format::durable::{Durable, Sweep};
use crate::format::rows::{self, ChangeKind, HistoryRow, KeyRow, TABLE_HISTORY, TABLE_KEYS};
use crate::mvcc::layers;
use crate::row_store::RowSnapshot;

/// The garbage rows to remove in one flush, and the progress of garbage collection (the sweep) afterwards.
pub(crate) struct Plan {
    pub(crate) done: Sweep,
    /// The keys of the rows to remove, unsorted. Some may be duplicates or already removed.
    pub(crate) removed: Vec<Bytes>,
}

/// The approximate number of rows and bytes that one flush may scan for garbage.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
}

impl Budget {
    /// Charges one row to the flush's scan budget.
    fn spend(&mut self, row: &[u8]) {
        self.rows = self.rows.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(row.len());
    }

    fn is_spent(self) -> bool {
        self.rows == 0 || self.bytes == 0
    }
}

/// Plans as much garbage collection as fits into one flush's scan budget.
pub(crate) fn plan(
    row_store: &dyn RowSnapshot,
    durable: &Durable,
    compacted: u64,
    mut budget: Budget,
) -> Result<Plan, StoreError> {
    let mut plan = Plan { done: durable.sweep.clone(), removed: Vec::new() };
    // Garbage collection scans only flushed history, so it cannot go beyond the row store's revision.
    let reachable = compacted.min(durable.position.revision);
    if plan.done.swept < reachable {
        plan.scan_history(row_store, reachable, &mut budget)?;
    }
    plan.choose_clear(row_store, durable.position.last_clear, reachable)?;
    if let Some((clear, cursor)) = plan.done.clear.take() {
        plan.scan_keys(row_store, clear, cursor, budget)?;
        // A newer clear (delete-all) may be compacted by now. If so, the recorded progress must show that garbage
        // remains.
        plan.choose_clear(row_store, durable.position.last_clear, reachable)?;
    }
    Ok(plan)
}

/// Returns the revision of the newest clear (delete-all) at or below `revision`, or 0 if there is none.
fn newest_clear(row_store: &dyn RowSnapshot, last_clear: u64, revision: u64) -> Result<u64, StoreError> {
    let mut clear = last_clear;
    while clear > revision {
        // Every clear (delete-all) above the compacted revision still has its history row, because that row is removed
        // only by a later clear that has been compacted.
        clear = layers::history_row(row_store, clear)?
            .ok_or_else(|| StoreError::corrupt(format!("the clear at revision {clear} is missing")))?
            .previous;
    }
    Ok(clear)
}

impl Plan {
    /// Starts to remove the rows hidden by the newest clear (delete-all) at or below `reachable`. History up to that
    /// revision must have been swept first, because removing a change loses the link to its predecessor.
    fn choose_clear(
        &mut self,
        row_store: &dyn RowSnapshot,
        last_clear: u64,
        reachable: u64,
    ) -> Result<(), StoreError> {
        if self.done.clear.is_none() && self.done.swept == reachable {
            let clear = newest_clear(row_store, last_clear, reachable)?;
            if clear > self.done.clear_swept {
                self.done.clear = Some((clear, Bytes::new()));
            }
        }
        Ok(())
    }

    fn scan_history(
        &mut self,
        row_store: &dyn RowSnapshot,
        up_to: u64,
        budget: &mut Budget,
    ) -> Result<(), StoreError> {
        let start = rows::number_key(TABLE_HISTORY, self.done.swept + 1);
        let end = rows::number_key(TABLE_HISTORY, up_to + 1);
        for row in row_store.scan(Bound::Included(&start), Bound::Excluded(&end)) {
            let (row_key, row) = row?;
            let revision = rows::read_number(&row_key[1..])?;
            // Never stop the garbage scan between two changes of the same revision.
            if budget.is_spent() && revision > self.done.swept {
                return Ok(());
            }
            budget.spend(&row);
            let row: HistoryRow = rows::decode(&row_key, row)?;
            if row.previous > 0 {
                self.removed.push(rows::history_key(row.before(), &row.key));
            }
            if row.kind == ChangeKind::Delete as i32 {
                self.removed.push(row_key);
                let newest = layers::newest_in_row_store(row_store, &row.key)?;
                if newest.is_some_and(|newest| newest.revision == revision) {
                    self.removed.push(rows::row_key(TABLE_KEYS, &row.key));
                }
            }
            self.done.swept = revision;
        }
        self.done.swept = up_to;
        Ok(())
    }

    fn scan_keys(
        &mut self,
        row_store: &dyn RowSnapshot,
        clear: u64,
        cursor: Bytes,
        mut budget: Budget,
    ) -> Result<(), StoreError> {
        let start = rows::row_key(TABLE_KEYS, &cursor);
        let end = [TABLE_KEYS + 1];
        for (scanned, row) in row_store.scan(Bound::Included(&start), Bound::Excluded(&end)).enumerate() {
            let (row_key, row) = row?;
            if budget.is_spent() && scanned > 0 {
                self.done.clear = Some((clear, row_key.slice(1..)));
                return Ok(());
            }
            budget.spend(&row);
            let row: KeyRow = rows::decode(&row_key, row)?;
            if row.revision < clear {
                self.removed.push(rows::history_key(row.at(), &row_key[1..]));
                self.removed.push(row_key);
            }
        }
        self.done.clear_swept = clear;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::command::{
        self, Clear, Command, Compact, Delete, Operation, Put, Txn, TxnOp, TxnOpKind, TxnPut,
    };
    use crate::row_store::RowStore;
    use crate::{MemoryRows, Store, StoreConfig};

    /// One event in a randomly generated test history.
    #[derive(Debug, Clone)]
    enum Step {
        Put(u8, bool),
        /// Changes two keys at one revision.
        Both(u8, u8),
        Delete(u8),
        Clear,
        /// Compacts history up to this percentage of the current revision.
        Compact(u64),
        Flush,
    }

    fn any_step() -> impl Strategy<Value = Step> {
        prop_oneof![
            10 => (0u8..5, prop::bool::weighted(0.2)).prop_map(|(key, large)| Step::Put(key, large)),
            3 => (0u8..5, 0u8..4).prop_map(|(key, other)| Step::Both(key, if other < key { other } else { other + 1 })),
            4 => (0u8..5).prop_map(Step::Delete),
            1 => Just(Step::Clear),
            1 => (0u64..=100).prop_map(Step::Compact),
            4 => Just(Step::Flush),
        ]
    }

    /// All changes ever made, as the history rows should contain them.
    #[derive(Default)]
    struct History {
        rows: BTreeMap<(u64, Bytes), HistoryRow>,
        shared: BTreeSet<u64>,
        newest: BTreeMap<u8, u64>,
        live: BTreeMap<u8, (u64, u64)>,
        clear: u64,
    }

    impl History {
        fn put(&mut self, revision: u64, key: u8, value: &Bytes) {
            let (create_revision, version) = self.live.get(&key).copied().unwrap_or((revision, 0));
            self.live.insert(key, (create_revision, version + 1));
            let row = HistoryRow {
                kind: ChangeKind::Put as i32,
                key: Bytes::from(vec![key]),
                create_revision,
                version: version + 1,
                previous: self.newest.insert(key, revision).unwrap_or(0),
                content_type: None,
                value: value.clone(),
                ..HistoryRow::default()
            };
            self.insert(revision, row);
        }

        fn insert(&mut self, revision: u64, mut row: HistoryRow) {
            row.previous_shared = self.shared.contains(&row.previous);
            self.rows.insert((revision, row.key.clone()), row);
        }

        fn delete(&mut self, revision: u64, key: u8) {
            let Some((create_revision, version)) = self.live.remove(&key) else { return };
            let row = HistoryRow {
                kind: ChangeKind::Delete as i32,
                key: Bytes::from(vec![key]),
                create_revision,
                version: version + 1,
                previous: self.newest.insert(key, revision).unwrap_or(0),
                ..HistoryRow::default()
            };
            self.insert(revision, row);
        }

        fn clear(&mut self, revision: u64) {
            if self.live.is_empty() {
                return;
            }
            let row = HistoryRow {
                kind: ChangeKind::Clear as i32,
                create_revision: self.live.len() as u64,
                previous: std::mem::replace(&mut self.clear, revision),
                ..HistoryRow::default()
            };
            self.live.clear();
            self.insert(revision, row);
        }

        /// Returns the revisions that a read at `compacted` or later may need.
        fn readable(&self, compacted: u64) -> BTreeSet<(u64, Bytes)> {
            let clear = self.clears().filter(|clear| *clear <= compacted).max().unwrap_or(0);
            let mut newest: BTreeMap<&[u8], u64> = BTreeMap::new();
            for ((revision, _), row) in self.rows.range(..(compacted + 1, Bytes::new())) {
                match ChangeKind::try_from(row.kind) {
                    Ok(ChangeKind::Put) if *revision > clear => drop(newest.insert(&row.key, *revision)),
                    Ok(ChangeKind::Delete) => drop(newest.remove(&row.key[..])),
                    _ => {}
                }
            }
            let newest = newest.into_iter().map(|(key, revision)| (revision, Bytes::copy_from_slice(key)));
            let above = self.rows.range((compacted + 1, Bytes::new())..).map(|(at, _)| at.clone());
            newest.chain(above).chain((clear > 0).then_some((clear, Bytes::new()))).collect()
        }

        fn clears(&self) -> impl Iterator<Item = u64> {
            let is_clear = |row: &HistoryRow| row.kind == ChangeKind::Clear as i32;
            self.rows.iter().filter(move |(_, row)| is_clear(row)).map(|((revision, _), _)| *revision)
        }
    }

    fn flush(store: &mut Store) -> bool {
        let Some(job) = store.force_rotate() else { return false };
        let index = job.run().unwrap();
        store.handle_flushed(index).unwrap();
        true
    }

    /// Checks that the row store's rows are correct, and that exactly the readable ones exist.
    fn check(row_store: &MemoryRows, history: &History, compacted: u64) {
        let snapshot = row_store.snapshot();
        let (start, end) = ([TABLE_HISTORY], [TABLE_HISTORY + 1]);
        let mut found = BTreeSet::new();
        for row in snapshot.scan(Bound::Included(&start), Bound::Excluded(&end)) {
            let (row_key, row) = row.unwrap();
            let revision = rows::read_number(&row_key[1..]).unwrap();
            let row: HistoryRow = rows::decode(&row_key, row).unwrap();
            // A change may lack the link to its key's previous change if that was a deletion which garbage collection
            // has removed from both the key table and the history table.
            let at = (revision, row.key.clone());
            assert_eq!(row_key.len() > 9, history.shared.contains(&revision));
            let mut wanted = history.rows[&at].clone();
            if row.previous == 0 && wanted.previous <= compacted {
                (wanted.previous, wanted.previous_shared) = (0, false);
            }
            assert_eq!(row, wanted, "revision {revision}");
            found.insert(at);
        }
        let readable = history.readable(compacted);
        // If a cleared key is set again above the compacted revision before the sweep's key scan reaches it, the key's
        // old change stays until the new change is swept.
        let mut late = readable.clone();
        let above = history.rows.range((compacted + 1, Bytes::new())..);
        late.extend(above.map(|(_, row)| (row.previous, row.key.clone())));
        assert!(found.is_superset(&readable) && found.is_subset(&late), "{found:?}, wanted are {readable:?}");

        // A key keeps its row in the key table as long as any of its changes is readable.
        let (start, end) = ([TABLE_KEYS], [TABLE_KEYS + 1]);
        let keys = snapshot.scan(Bound::Included(&start), Bound::Excluded(&end));
        let keys: BTreeSet<Bytes> = keys.map(|row| row.unwrap().0.slice(1..)).collect();
        let readable = readable.into_iter().map(|(_, key)| key);
        assert_eq!(keys, readable.filter(|key| !key.is_empty()).collect::<BTreeSet<_>>());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_sweep_removes_exactly_the_unreadable_rows(steps in prop::collection::vec(any_step(), 1..120)) {
            let row_store = MemoryRows::new();
            let config = StoreConfig { sweep_rows: 2, ..StoreConfig::default() };
            let mut store = Store::open(Arc::new(row_store.clone()), config).unwrap();
            let mut history = History::default();
            for step in steps {
                let revision = store.position().revision;
                let operation = match step {
                    Step::Put(key, large) => {
                        let value = Bytes::from(vec![key; if large { 3000 } else { 3 }]);
                        history.put(revision + 1, key, &value);
                        Operation::Put(Put { key: Bytes::from(vec![key]), value, ..Put::default() })
                    }
                    Step::Both(key, other) => {
                        let value = Bytes::from(vec![key; 3]);
                        history.shared.insert(revision + 1);
                        let put = |key: u8| {
                            let put = TxnPut { key: Bytes::from(vec![key]), value: value.clone(), ..TxnPut::default() };
                            TxnOp { kind: Some(TxnOpKind::Put(put)) }
                        };
                        let then = vec![put(key), put(other)];
                        history.put(revision + 1, key, &value);
                        history.put(revision + 1, other, &value);
                        Operation::Txn(Txn { then, ..Txn::default() })
                    }
                    Step::Delete(key) => {
                        history.delete(revision + 1, key);
                        Operation::Delete(Delete { key: Bytes::from(vec![key]), ..Delete::default() })
                    }
                    Step::Clear => {
                        history.clear(revision + 1);
                        Operation::Clear(Clear {})
                    }
                    Step::Compact(percent) => {
                        Operation::Compact(Compact::at(revision * percent / 100))
                    }
                    Step::Flush => {
                        flush(&mut store);
                        continue;
                    }
                };
                let entry = command::encode(&Command::of(operation));
                store.apply(store.applied_index() + 1, &entry).unwrap();
            }
            while flush(&mut store) {}
            check(&row_store, &history, store.position().compacted);
            let all = Operation::Compact(Compact::at(u64::MAX));
            let entry = command::encode(&Command::of(all));
            store.apply(store.applied_index() + 1, &entry).unwrap();
            while flush(&mut store) {}
            check(&row_store, &history, store.position().compacted);
        }
    }
}
