//! Compares the rows that the sweep leaves with those that a read may need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::command::{
    self, Clear, Command, Compact, CompactKept, Delete, Operation, PrefixRule, Put, PutPrefixRule, Txn,
    TxnOp, TxnOpKind, TxnPut,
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
    /// Starts or stops keeping the history of a key's folder.
    Keep(u8, bool),
    /// Discards the kept history of a key's folder up to this percentage of the current revision.
    Trim(u8, u64),
    Flush,
}

/// Returns one of the keys, which share folders in pairs.
fn name(key: u8) -> Bytes {
    format!("{}/{key}", key / 2).into()
}

fn any_step_with_rules() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => any_step(),
        2 => Just(Step::Compact(100)),
        2 => (0u8..4, prop::bool::weighted(0.8)).prop_map(|(key, keeps)| Step::Keep(key, keeps)),
        1 => (0u8..4, 0u64..=100).prop_map(|(key, percent)| Step::Trim(key, percent)),
    ]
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
            key: name(key),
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
            key: name(key),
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
        // A change may lack the link to its key's previous change if that was a deletion which garbage
        // collection has removed from both the key table and the history table.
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
    // If a cleared key is set again above the compacted revision before the sweep's key scan reaches it, the
    // key's old change stays until the new change is swept.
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

/// Runs the steps, sweeps all garbage, and checks the remaining rows.
fn run_and_check(steps: &[Step]) {
    let row_store = MemoryRows::new();
    let config = StoreConfig { sweep_rows: 2, ..StoreConfig::default() };
    let mut store = Store::open(Arc::new(row_store.clone()), config).unwrap();
    let mut history = History::default();
    for step in steps.iter().cloned() {
        let revision = store.position().revision;
        let operation = match step {
            Step::Put(key, large) => {
                let value = Bytes::from(vec![key; if large { 3000 } else { 3 }]);
                history.put(revision + 1, key, &value);
                Operation::Put(Put { key: name(key), value, ..Put::default() })
            }
            Step::Both(key, other) => {
                let value = Bytes::from(vec![key; 3]);
                history.shared.insert(revision + 1);
                let put = |key: u8| {
                    let put = TxnPut { key: name(key), value: value.clone(), ..TxnPut::default() };
                    TxnOp { kind: Some(TxnOpKind::Put(put)) }
                };
                let then = vec![put(key), put(other)];
                history.put(revision + 1, key, &value);
                history.put(revision + 1, other, &value);
                Operation::Txn(Txn { then, ..Txn::default() })
            }
            Step::Delete(key) => {
                history.delete(revision + 1, key);
                Operation::Delete(Delete { key: name(key), ..Delete::default() })
            }
            Step::Clear => {
                history.clear(revision + 1);
                Operation::Clear(Clear {})
            }
            Step::Compact(percent) => Operation::Compact(Compact::at(revision * percent / 100)),
            Step::Keep(key, keeps) => {
                let rule =
                    keeps.then(|| PrefixRule { keep_history_bytes: Some(1000), ..PrefixRule::default() });
                Operation::PutPrefixRule(PutPrefixRule { prefix: name(key).slice(..2), rule })
            }
            Step::Trim(key, percent) => {
                store.publish();
                let id =
                    store.reader().view().prefix_rules().keeping(&name(key)).map_or(0, |(_, kept)| kept.id);
                Operation::CompactKept(CompactKept { id, revision: revision * percent / 100 })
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
    let (start, end) = ([rows::TABLE_JOURNALS], [rows::TABLE_JOURNALS + 1]);
    assert_eq!(row_store.snapshot().scan(Bound::Included(&start), Bound::Excluded(&end)).count(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_sweep_removes_exactly_the_unreadable_rows(mut steps in prop::collection::vec(any_step(), 1..120)) {
        run_and_check(&steps);
        steps.push(Step::Compact(100));
        run_and_check(&steps);
    }

    #[test]
    fn a_kept_history_leaves_no_row_behind(mut steps in prop::collection::vec(any_step_with_rules(), 1..160)) {
        steps.extend([Step::Keep(0, false), Step::Trim(2, 100)]);
        run_and_check(&steps);
    }
}
