//! A golden test of the formats of the log and the rows. Later builds must read them, and mixed clusters must
//! agree on them.
//!
//! `format.txt` contains the encoded commands of a short history, the resulting rows, and the settings that
//! influence the result. A changed line means a new format: give it a new number or its own feature level,
//! and keep reading the old one. The only exception is a new field that older builds ignore and that affects
//! no reply. `BALSA_BLESS=1` rewrites the file.

use std::fmt::Write;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use balsa_store::command::{
    self, AcquireLock, Command, Condition, ConditionKind, Delete, DeleteRange, Expire, GrantLease, KeepLease,
    Nothing, OpenSession, Operation, Put, ReleaseLock, RevokeLease, SetFeatureLevel, Txn, TxnCondition,
    TxnOp, TxnOpKind, TxnPut, TxnRange, TxnTest, TxnValue,
};
use balsa_store::row_store::RowStore;
use balsa_store::{MemoryRows, Store, StoreConfig};

use crate::common::{clear, command, compact, delete, put, text, with_key, with_session};

/// Returns a history that contains each operation, and produces each kind of row.
fn history() -> Vec<Command> {
    let condition = |kind| Some(Condition { kind: Some(kind) });
    let test = |subject: &str, test| TxnCondition { subject: text(subject), test: Some(test) };
    let op = |kind| TxnOp { kind: Some(kind) };
    let txn = Txn {
        conditions: vec![
            test("a", TxnTest::Exists(true)),
            test("a", TxnTest::Version(1)),
            test("a", TxnTest::Revision(3)),
            test("a", TxnTest::Value(TxnValue { value: text("1"), json: true })),
            test("lock", TxnTest::Lock(9)),
        ],
        then: vec![
            op(TxnOpKind::Put(TxnPut {
                key: text("b"),
                value: text("2"),
                content_type: Some("text/plain".into()),
                lease: 8,
            })),
            op(TxnOpKind::Delete(text("a"))),
        ],
        otherwise: vec![
            op(TxnOpKind::Get(text("a"))),
            op(TxnOpKind::Range(TxnRange { start: text("a"), end: Some(text("b")), limit: 3 })),
        ],
    };
    let lock = |wait_ms| AcquireLock {
        name: text("lock"),
        lease: 8,
        ttl_ms: 700,
        wait_ms,
        key: text("leader"),
        value: text("me"),
        holder: String::new(),
    };
    let large =
        Put { key: text("large"), value: vec![b'v'; 1_025].into(), want_previous: true, ..Put::default() };
    vec![
        command(Operation::SetFeatureLevel(SetFeatureLevel { level: 2 })),
        command(put("gone", "0")),
        command(clear()),
        command(put("a", "1")),
        command(Operation::OpenSession(OpenSession {})),
        with_key("once", "f", put("c", "3")),
        with_session(5, 2, 1, Operation::Put(large.clone())),
        command(Operation::GrantLease(GrantLease { ttl_ms: 500, number: 0 })),
        command(Operation::AcquireLock(lock(0))),
        command(Operation::AcquireLock(lock(900))),
        command(Operation::Txn(txn)),
        command(Operation::KeepLease(KeepLease { lease: 8 })),
        command(Operation::Put(Put {
            key: text("d"),
            content_type: Some("a/b".into()),
            condition: condition(ConditionKind::Absent(Nothing {})),
            ttl_ms: 600,
            ..Put::default()
        })),
        command(Operation::Put(Put { key: text("e"), lease: 8, ..Put::default() })),
        command(Operation::Delete(Delete {
            key: text("c"),
            condition: condition(ConditionKind::Revision(4)),
            want_previous: true,
        })),
        command(Operation::Delete(Delete {
            key: text("absent"),
            condition: condition(ConditionKind::Exists(Nothing {})),
            want_previous: false,
        })),
        with_key("large", "f", Operation::Put(large.clone())),
        with_session(5, 3, 1, Operation::Put(large)),
        command(Operation::DeleteRange(DeleteRange { start: text("x"), end: Some(text("y")), limit: 9 })),
        command(Operation::ReleaseLock(ReleaseLock { name: text("lock"), token: 99 })),
        command(Operation::RevokeLease(RevokeLease { lease: 99, keys_max: 9 })),
        command(Operation::Expire(Expire { limit: 9 })),
        command(delete("absent")),
        command(compact(4)),
    ]
}

/// Formats bytes for the golden file, abbreviating long runs of one letter by their length.
fn shown(bytes: &[u8]) -> String {
    let text = bytes.escape_ascii().to_string();
    text.replace(&"v".repeat(1_025), "<1025 v>")
}

fn format() -> String {
    let row_store = MemoryRows::new();
    let mut store = Store::open(Arc::new(row_store.clone()), StoreConfig::default()).unwrap();
    let mut lines = String::new();
    for (index, command) in (1..).zip(history()) {
        let entry = command::stamp(command::encode(&command), index * 10);
        store.apply(index, &entry).unwrap();
        writeln!(lines, "entry {index}: {}", shown(&entry)).unwrap();
    }
    store.flush().unwrap();
    for row in row_store.snapshot().scan(Bound::Unbounded, Bound::Unbounded) {
        let (key, value) = row.unwrap();
        writeln!(lines, "row {}: {}", shown(&key), shown(&value)).unwrap();
    }
    let StoreConfig {
        reply_ttl_ms,
        reply_limit,
        session_ttl_ms,
        session_limit,
        session_reply_limit,
        lease_limit,
        leased_key_limit,
        lock_limit,
        lock_bytes_limit,
        prefix_rule_limit,
        folder_limit,
        quota_count_keys,
        ..
    } = StoreConfig::default();
    writeln!(lines, "replies: {reply_ttl_ms} ms, {reply_limit}").unwrap();
    writeln!(lines, "sessions: {session_ttl_ms} ms, {session_limit}, with {session_reply_limit} replies")
        .unwrap();
    writeln!(lines, "leases: {lease_limit}, with {leased_key_limit} keys").unwrap();
    writeln!(lines, "places: {lock_limit}, with {lock_bytes_limit} bytes").unwrap();
    writeln!(
        lines,
        "prefix rules: {prefix_rule_limit}, with {folder_limit} folders, counting {quota_count_keys} keys"
    )
    .unwrap();
    lines
}

#[test]
fn the_log_and_row_formats_are_unchanged() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/store/format.txt");
    let format = format();
    if std::env::var_os("BALSA_BLESS").is_some() {
        std::fs::write(&path, &format).unwrap();
    }
    let wanted = std::fs::read_to_string(&path).unwrap();
    let others: Vec<_> =
        format.lines().zip(wanted.lines()).filter(|(found, wanted)| found != wanted).collect();
    assert!(others.is_empty() && format.len() == wanted.len(), "found and wanted: {others:#?}");
}
