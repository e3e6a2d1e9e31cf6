//! Removes the rows that compaction has made unreadable, in slices.
//!
//! After compaction to `C`, any revision from `C` on can be read. So for each key, all changes above `C` must stay, and
//! also its newest change at or below `C` if the key exists then. The rest can be removed:
//! - A change at `r <= C` makes the key's previous change unreadable, and also itself if it is a deletion.
//! - A clear at `r <= C` makes all older changes unreadable.
//!
//! The first kind is found by walking history in order of revision. The second is found by walking all keys once for the
//! newest clear at or below `C`. The meta row records how far both walks are. They cover only rows of the row store: the
//! changes in the overlay reach history with this flush, and are walked by a later one.

use std::ops::Bound;

use bytes::Bytes;

use crate::error::StoreError;
use crate::format::durable::{Durable, Sweep};
use crate::format::rows::{self, ChangeKind, HistoryRow, KeyRow, TABLE_HISTORY, TABLE_KEYS};
use crate::mvcc::layers;
use crate::row_store::RowSnapshot;

/// What to remove, and the progress after that.
pub(crate) struct Plan {
    pub(crate) done: Sweep,
    /// Keys of rows, unsorted. Some may be duplicates or already removed.
    pub(crate) removed: Vec<Bytes>,
}

/// How much to check in one go: about this many rows, and this many bytes.
#[derive(Clone, Copy)]
pub(crate) struct Slice {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
}

impl Slice {
    /// Subtracts a row.
    fn spend(&mut self, row: &[u8]) {
        self.rows = self.rows.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(row.len());
    }

    fn is_spent(self) -> bool {
        self.rows == 0 || self.bytes == 0
    }
}

/// Plans the removal for one slice.
pub(crate) fn plan(
    row_store: &dyn RowSnapshot,
    durable: &Durable,
    compacted: u64,
    mut slice: Slice,
) -> Result<Plan, StoreError> {
    let mut plan = Plan { done: durable.sweep.clone(), removed: Vec::new() };
    // History beyond the row store's revision cannot be walked yet.
    let reachable = compacted.min(durable.position.revision);
    if plan.done.swept < reachable {
        plan.walk_history(row_store, reachable, &mut slice)?;
    }
    plan.choose_clear(row_store, durable.position.last_clear, reachable)?;
    if let Some((clear, cursor)) = plan.done.clear.take() {
        plan.walk_keys(row_store, clear, cursor, slice)?;
        // There may be a newer clear by now. If so, the progress must show that there is more to do.
        plan.choose_clear(row_store, durable.position.last_clear, reachable)?;
    }
    Ok(plan)
}

/// The newest clear at or below `revision`; 0: none.
fn newest_clear(row_store: &dyn RowSnapshot, last_clear: u64, revision: u64) -> Result<u64, StoreError> {
    let mut clear = last_clear;
    while clear > revision {
        // Clears above the compacted revision all exist, because only a later clear at or below that revision removes
        // one.
        clear = layers::history_row(row_store, clear)?
            .ok_or_else(|| StoreError::corrupt(format!("the clear at revision {clear} is missing")))?
            .previous;
    }
    Ok(clear)
}

impl Plan {
    /// Starts to remove what the newest clear at or below `reachable` killed, but only after all history up to there has
    /// been walked: a removed change can no longer name the one before it.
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

    fn walk_history(
        &mut self,
        row_store: &dyn RowSnapshot,
        up_to: u64,
        slice: &mut Slice,
    ) -> Result<(), StoreError> {
        let start = rows::number_key(TABLE_HISTORY, self.done.swept + 1);
        let end = rows::number_key(TABLE_HISTORY, up_to + 1);
        for row in row_store.scan(Bound::Included(&start), Bound::Excluded(&end)) {
            let (row_key, row) = row?;
            let revision = rows::read_number(&row_key[1..])?;
            // If several keys share a revision, all of them are walked.
            if slice.is_spent() && revision > self.done.swept {
                return Ok(());
            }
            slice.spend(&row);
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

    fn walk_keys(
        &mut self,
        row_store: &dyn RowSnapshot,
        clear: u64,
        cursor: Bytes,
        mut slice: Slice,
    ) -> Result<(), StoreError> {
        let start = rows::row_key(TABLE_KEYS, &cursor);
        let end = [TABLE_KEYS + 1];
        for (walked, row) in row_store.scan(Bound::Included(&start), Bound::Excluded(&end)).enumerate() {
            let (row_key, row) = row?;
            if slice.is_spent() && walked > 0 {
                self.done.clear = Some((clear, row_key.slice(1..)));
                return Ok(());
            }
            slice.spend(&row);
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

    /// A step of a random history.
    #[derive(Debug, Clone)]
    enum Step {
        Put(u8, bool),
        /// Two keys at one revision.
        Both(u8, u8),
        Delete(u8),
        Clear,
        /// Compacts to this percentage of the revision.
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
    struct Past {
        rows: BTreeMap<(u64, Bytes), HistoryRow>,
        shared: BTreeSet<u64>,
        newest: BTreeMap<u8, u64>,
        live: BTreeMap<u8, (u64, u64)>,
        clear: u64,
    }

    impl Past {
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

        /// The revisions that a read at `compacted` or later may need.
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
    fn check(row_store: &MemoryRows, past: &Past, compacted: u64) {
        let snapshot = row_store.snapshot();
        let (start, end) = ([TABLE_HISTORY], [TABLE_HISTORY + 1]);
        let mut found = BTreeSet::new();
        for row in snapshot.scan(Bound::Included(&start), Bound::Excluded(&end)) {
            let (row_key, row) = row.unwrap();
            let revision = rows::read_number(&row_key[1..]).unwrap();
            let row: HistoryRow = rows::decode(&row_key, row).unwrap();
            // If a deletion was removed from both tables, the next change does not know it.
            let at = (revision, row.key.clone());
            assert_eq!(row_key.len() > 9, past.shared.contains(&revision));
            let mut wanted = past.rows[&at].clone();
            if row.previous == 0 && wanted.previous <= compacted {
                (wanted.previous, wanted.previous_shared) = (0, false);
            }
            assert_eq!(row, wanted, "revision {revision}");
            found.insert(at);
        }
        let readable = past.readable(compacted);
        // If a key was killed by a clear, and was set again above the compacted revision before the walk over the keys
        // reached it, its dead change stays until the new one is walked.
        let mut late = readable.clone();
        let above = past.rows.range((compacted + 1, Bytes::new())..);
        late.extend(above.map(|(_, row)| (row.previous, row.key.clone())));
        assert!(found.is_superset(&readable) && found.is_subset(&late), "{found:?}, wanted are {readable:?}");

        // A key has a row as long as any of its changes is readable.
        let (start, end) = ([TABLE_KEYS], [TABLE_KEYS + 1]);
        let keys = snapshot.scan(Bound::Included(&start), Bound::Excluded(&end));
        let keys: BTreeSet<Bytes> = keys.map(|row| row.unwrap().0.slice(1..)).collect();
        let readable = readable.into_iter().map(|(_, key)| key);
        assert_eq!(keys, readable.filter(|key| !key.is_empty()).collect::<BTreeSet<_>>());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn what_is_readable_stays_and_the_rest_goes(steps in prop::collection::vec(any_step(), 1..120)) {
            let row_store = MemoryRows::new();
            let config = StoreConfig { sweep_rows: 2, ..StoreConfig::default() };
            let mut store = Store::open(Arc::new(row_store.clone()), config).unwrap();
            let mut past = Past::default();
            for step in steps {
                let revision = store.position().revision;
                let operation = match step {
                    Step::Put(key, large) => {
                        let value = Bytes::from(vec![key; if large { 3000 } else { 3 }]);
                        past.put(revision + 1, key, &value);
                        Operation::Put(Put { key: Bytes::from(vec![key]), value, ..Put::default() })
                    }
                    Step::Both(key, other) => {
                        let value = Bytes::from(vec![key; 3]);
                        past.shared.insert(revision + 1);
                        let put = |key: u8| {
                            let put = TxnPut { key: Bytes::from(vec![key]), value: value.clone(), ..TxnPut::default() };
                            TxnOp { kind: Some(TxnOpKind::Put(put)) }
                        };
                        let then = vec![put(key), put(other)];
                        past.put(revision + 1, key, &value);
                        past.put(revision + 1, other, &value);
                        Operation::Txn(Txn { then, ..Txn::default() })
                    }
                    Step::Delete(key) => {
                        past.delete(revision + 1, key);
                        Operation::Delete(Delete { key: Bytes::from(vec![key]), ..Delete::default() })
                    }
                    Step::Clear => {
                        past.clear(revision + 1);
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
            check(&row_store, &past, store.position().compacted);
            let all = Operation::Compact(Compact::at(u64::MAX));
            let entry = command::encode(&Command::of(all));
            store.apply(store.applied_index() + 1, &entry).unwrap();
            while flush(&mut store) {}
            check(&row_store, &past, store.position().compacted);
        }
    }
}
