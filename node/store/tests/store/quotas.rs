//! Examples of quotas at their boundaries, which random histories rarely reach. The rig also compares each
//! reply with the model.

use balsa_store::command::{
    self, AcquireLock, Bulk, BulkChange, Command, CommandResult, Delete, Expire, Increment, Operation,
    PrefixRule, Put, PutPrefixRule, Txn, TxnOp, TxnOpKind,
};
use balsa_store::{FEATURE_LEVEL, Footprint, StoreConfig};

use crate::common::histories::Step;
use crate::common::rig::{MemoryDisk, Rig};
use crate::common::{delete, put, text, with_key};

fn quota(prefix: &str, max_bytes: u64) -> Operation {
    let rule = Some(PrefixRule { max_bytes: Some(max_bytes), ..PrefixRule::default() });
    Operation::PutPrefixRule(PutPrefixRule { prefix: text(prefix), rule })
}

fn with_two_folders() -> Rig<MemoryDisk> {
    Rig::at_level(
        StoreConfig { folder_limit: 2, quota_count_keys: 1, ..StoreConfig::default() },
        FEATURE_LEVEL,
    )
}

/// Returns the prefix of each quota, with its number of keys.
fn counts(rig: &mut Rig<MemoryDisk>) -> Vec<String> {
    let quotas = rig.view().quotas().into_iter();
    quotas.map(|quota| format!("{} {}", quota.prefix.escape_ascii(), quota.used.keys)).collect()
}

#[test]
fn only_a_write_that_creates_a_folder_meets_the_limit_on_folders() {
    let mut rig = with_two_folders();
    rig.run(quota("*/", 100));
    for key in ["shop/a/b", "/registry/pods/a", "shop/c", "loose"] {
        assert!(!rig.run(put(key, "x")).is_rejection(), "{key}");
    }
    assert!(rig.run(put("third/a", "x")).is_rejection());
    assert_eq!(counts(&mut rig), ["/registry/ 1", "shop/ 2"]);
    rig.run(delete("/registry/pods/a"));
    assert!(!rig.run(put("third/a", "x")).is_rejection());
}

#[test]
fn counting_pauses_at_the_limit_on_folders_without_stopping_writes() {
    for (batch, counted) in [(1, 2), (3, 3)] {
        let config = StoreConfig { folder_limit: 2, quota_count_keys: batch, ..StoreConfig::default() };
        let mut rig = Rig::at_level(config, FEATURE_LEVEL);
        for key in ["a/1", "b/1", "c/1", "d/1"] {
            rig.run(put(key, "x"));
        }
        rig.run(quota("*/", 100));
        for _ in 0..4 {
            rig.run(Operation::Expire(Expire { limit: 1 }));
        }
        assert_eq!(counts(&mut rig), ["a/ 1", "b/ 1", "c/ 1"][..counted]);
        assert!(!rig.run(put("a/2", "x")).is_rejection() && !rig.run(put("d/2", "x")).is_rejection());
    }
}

#[test]
fn a_bulk_write_has_the_predicted_effect_on_its_quota() {
    let mut rig = with_two_folders();
    rig.run(quota("a/", 10));
    rig.run(put("a/1", "x"));
    for (value, added, fits) in [("four", 7, false), ("two", 6, true)] {
        let change = BulkChange { key: text("a/2"), value: Some(text(value)), ..BulkChange::default() };
        let bulk = Bulk { changes: vec![change], unchanged: None };
        let effects = rig.view().quota_effects(&bulk).unwrap();
        assert_eq!(
            (effects[0].added, effects[0].check().is_ok()),
            (Footprint { keys: 1, bytes: added }, fits)
        );
        assert_eq!(rig.run(Operation::Bulk(bulk)).is_rejection(), !fits);
    }
}

#[test]
fn large_recorded_replies_stop_only_the_writes_that_return_values() {
    let mut rig = with_two_folders();
    let (key, value) = (text("a/1"), text(&"x".repeat(990)));
    let put = |want_previous| {
        Operation::Put(Put { key: key.clone(), value: value.clone(), want_previous, ..Put::default() })
    };
    let delete =
        |want_previous| Operation::Delete(Delete { key: key.clone(), want_previous, ..Delete::default() });
    rig.run(quota("a/", 1500));
    rig.run(put(false));
    let steps = [
        (put(true), false),
        (put(true), false),
        (put(true), true),
        (delete(true), true),
        (put(false), false),
        (delete(false), false),
    ];
    for (nth, (operation, is_full)) in steps.into_iter().enumerate() {
        let result = rig.apply(0, &with_key(&nth.to_string(), "f", operation)).result;
        assert_eq!(matches!(result, Some(CommandResult::ReplyTableFull(_))), is_full, "step {nth}");
    }
}

#[test]
fn a_write_that_needs_the_old_value_is_applied_in_memory_only_if_that_is_there() {
    let increment = |key| Operation::Increment(Increment { key: text(key), by: 1, ttl_ms: 0 });
    for (operation, is_applied) in [
        (put("b/flushed", "1"), false),
        (put("other", "1"), true),
        (put("b/c", "1"), true),
        (increment("b/c"), true),
        (increment("other"), false),
    ] {
        let mut rig = with_two_folders();
        rig.run(quota("b/", 100));
        rig.step(Step::Rotate);
        rig.step(Step::Flush);
        rig.run(increment("b/c"));
        let (index, entry) =
            (rig.store().applied_index() + 1, command::encode(&Command::of(operation.clone())));
        assert_eq!(
            rig.store().apply_in_memory(index, &entry).unwrap().is_some(),
            is_applied,
            "{operation:?}"
        );
    }
}

#[test]
fn values_in_recorded_replies_and_lock_requests_are_limited_by_the_quota() {
    let mut rig = with_two_folders();
    let mut run = |command: Command| rig.apply(0, &command).result.unwrap();
    let value = "x".repeat(990);
    run(Command::of(quota("shop/", 3000)));
    run(Command::of(put("shared", &value)));

    let then = [TxnOpKind::Get(text("shared")), TxnOpKind::Delete(text("shop/a"))]
        .map(|kind| TxnOp { kind: Some(kind) });
    let txn = |then: &[TxnOp]| Operation::Txn(Txn { then: then.to_vec(), ..Txn::default() });
    let lock = |value: &str| {
        let (name, key, value) = (text("lock"), text("shop/a"), text(value));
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
