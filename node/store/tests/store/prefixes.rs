//! Examples of prefix rules, for the behaviour that the model leaves open: budgets, lookups by time, and restores.

use std::ops::Bound::Included;
use std::sync::Arc;

use balsa_store::command::{
    self, AcquireLock, Command, CommandResult, CompactKept, Operation, PrefixRule, Provenance, PutPrefixRule,
    SetFeatureLevel, Txn, TxnOp, TxnOpKind,
};
use balsa_store::{FEATURE_LEVEL, MemoryRows, Store, StoreConfig, View};

use crate::common::rig::{MemoryDisk, Rig};
use crate::common::{compact, put, text, with_key};

const KEY: &str = "shop/a";

fn apply_at(store: &mut Store, unix_ms: Option<u64>, operation: Operation) {
    let command = Command {
        provenance: Some(Provenance { unix_ms, ..Provenance::default() }),
        ..Command::of(operation)
    };
    store.apply(store.applied_index() + 1, &command::encode(&command)).unwrap();
    store.publish();
}

/// Applies an operation one second after the previous revision.
fn apply(store: &mut Store, operation: Operation) {
    apply_at(store, Some(1000 * (store.position().revision + 1)), operation);
}

fn keep(bytes: u64) -> Operation {
    let rule = PrefixRule { keep_history_bytes: Some(bytes), max_keys: Some(9), ..PrefixRule::default() };
    Operation::PutPrefixRule(PutPrefixRule { prefix: text("shop/"), rule: Some(rule) })
}

fn store_that_keeps(bytes: u64) -> Store {
    let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
    apply(&mut store, Operation::SetFeatureLevel(SetFeatureLevel { level: FEATURE_LEVEL }));
    apply(&mut store, keep(bytes));
    store
}

fn sweep(store: &mut Store) {
    while let Some(job) = store.force_rotate() {
        store.handle_flushed(job.run().unwrap()).unwrap();
    }
}

fn kept_view(store: &Store) -> View {
    store.reader().view().with_kept_history((Included(KEY.as_bytes()), Included(KEY.as_bytes())))
}

fn kept_bytes(store: &Store) -> u64 {
    let view = store.reader().view();
    view.prefix_rules().kept().map(|(_, kept)| view.kept_bytes(kept)).sum()
}

#[test]
fn a_kept_history_loses_only_its_oldest_changes_beyond_the_current_budget() {
    let entry_bytes = (80 + 2 * KEY.len() + "anonymous".len() + 1000) as u64;
    let mut store = store_that_keeps(4 * entry_bytes);
    (0..10).for_each(|_| apply(&mut store, put(KEY, &"x".repeat(1000))));
    apply(&mut store, compact(10));
    sweep(&mut store);
    assert_eq!(store.leader_hints().trim, Some(CompactKept { id: 2, revision: 6 }));

    apply(&mut store, keep(7 * entry_bytes));
    assert_eq!(store.leader_hints().trim, None);
    sweep(&mut store);
    let trim = store.leader_hints().trim.unwrap();
    apply(&mut store, Operation::CompactKept(trim));
    assert_eq!(store.leader_hints().trim, None);
    sweep(&mut store);
    assert_eq!((kept_view(&store).compacted_revision(), kept_bytes(&store)), (3, 7 * entry_bytes));
}

#[test]
fn a_time_finds_the_value_of_a_kept_key_before_and_after_the_sweep() {
    let mut store = store_that_keeps(1 << 20);
    for revision in 1..=12 {
        apply(&mut store, put(if revision % 3 == 1 { KEY } else { "other" }, "x"));
    }
    for (compacted, is_swept) in [(5, false), (5, true), (11, false), (11, true)] {
        apply(&mut store, compact(compacted));
        if is_swept {
            sweep(&mut store);
        }
        let view = kept_view(&store);
        assert_eq!((view.oldest_time_ms().unwrap(), view.revision_at(999).unwrap()), (Some(1000), None));
        for unix_ms in (1000..13_000).step_by(500) {
            let revision = view.revision_at(unix_ms).unwrap().unwrap().revision;
            let value = view.get_at(KEY.as_bytes(), revision).unwrap().unwrap();
            assert_eq!(value.revision, 1 + (unix_ms - 1000) / 3000 * 3, "at {unix_ms} ms");
        }
    }
}

#[test]
fn a_time_finds_nothing_in_a_kept_history_where_the_clock_was_missing_or_set_back() {
    const DAY_MS: u64 = 86_400_000;
    let mut store = store_that_keeps(1 << 20);
    for day in [Some(1), Some(2), None, Some(3), Some(6), Some(4), Some(7), Some(8)] {
        apply_at(&mut store, day.map(|day| day * DAY_MS), put(KEY, "x"));
    }
    apply(&mut store, compact(8));
    sweep(&mut store);
    let found = [1, 2, 3, 5, 7]
        .map(|day| kept_view(&store).revision_at(day * DAY_MS).unwrap().map(|stamp| stamp.revision));
    assert_eq!(found, [Some(1), None, Some(4), None, Some(7)]);
}

#[test]
fn a_restore_keeps_the_rules_and_their_counts_and_frees_the_kept_history() {
    let mut store = store_that_keeps(1 << 20);
    (0..3).for_each(|_| apply(&mut store, put(KEY, "x")));
    apply(&mut store, compact(2));
    sweep(&mut store);
    let (quotas, to) = (store.reader().view().quotas(), store.revision_jump(0).unwrap());
    store.jump_to(to).unwrap();
    sweep(&mut store);
    let view = kept_view(&store);
    assert_eq!((view.compacted_revision(), kept_bytes(&store), view.quotas()), (to.revision, 0, quotas));
}

#[test]
fn only_overwritten_values_count_as_churn() {
    let mut store = store_that_keeps(1);
    for key in ["a", "b", "a", "a", "a", "a"] {
        apply(&mut store, put(key, &"x".repeat(10_000)));
        sweep(&mut store);
    }
    let churn =
        |store: &Store| (store.leader_hints().churn_bytes / 10_000, store.leader_hints().half_of_churn);
    assert_eq!(churn(&store), (4, Some(4)));
    apply(&mut store, compact(4));
    assert_eq!(churn(&store), (2, Some(5)));
    apply(&mut store, compact(6));
    assert_eq!(churn(&store), (0, None));
}

#[test]
fn values_in_recorded_replies_and_lock_requests_are_limited_by_the_quota() {
    let mut rig = Rig::new(StoreConfig::default(), MemoryDisk(MemoryRows::new()));
    let mut run = |command: Command| rig.apply(0, &command).result.unwrap();
    let (value, rule) =
        ("x".repeat(990), Some(PrefixRule { max_bytes: Some(3000), ..PrefixRule::default() }));
    run(Command::of(Operation::SetFeatureLevel(SetFeatureLevel { level: FEATURE_LEVEL })));
    run(Command::of(Operation::PutPrefixRule(PutPrefixRule { prefix: text("shop/"), rule })));
    run(Command::of(put("shared", &value)));

    let then =
        [TxnOpKind::Get(text("shared")), TxnOpKind::Delete(text(KEY))].map(|kind| TxnOp { kind: Some(kind) });
    let txn = |then: &[TxnOp]| Operation::Txn(Txn { then: then.to_vec(), ..Txn::default() });
    let lock = |value: &str| {
        let (name, key, value) = (text("lock"), text(KEY), text(value));
        Command::of(Operation::AcquireLock(AcquireLock {
            name,
            key,
            value,
            ttl_ms: 9,
            wait_ms: 9,
            ..AcquireLock::default()
        }))
    };
    for nth in 1..=4 {
        assert_eq!(
            matches!(run(with_key(&nth.to_string(), "f", txn(&then))), CommandResult::ReplyTableFull(_)),
            nth == 4
        );
        assert_eq!(matches!(run(lock(&value)), CommandResult::QuotaExceeded(_)), nth == 4);
    }
    assert!(!matches!(run(with_key("small", "f", txn(&then[1..]))), CommandResult::ReplyTableFull(_)));
    assert!(matches!(run(lock(&value[..256])), CommandResult::LockQueued(_)));
}
