//! Proptest strategies for random sequences of entries, flushes, crashes and snapshots.

use super::{KEYS, clear, command, compact, text};

use balsa_store::FEATURE_LEVEL;
use balsa_store::command::{
    AcquireLock, AddToken, Bulk, BulkChange, COUNTER_MAX, Caller, Claims, Clear, Command, Compact,
    CompactKept, CompareTarget, Comparison, Condition, ConditionKind, Conditional, Delete, DeleteRange,
    EtcdDelete, EtcdOp, EtcdOpKind, EtcdPut, EtcdTxn, Expire, GrantLease, IdempotencyKey, Increment,
    KeepLease, KeepLeases, Nothing, OpenSession, Operation, Permission, PrefixRule, Put, PutPrefixRule,
    PutRole, PutUser, ReleaseLock, RequestId, RevokeLease, RevokeTokens, Role, Rule, Select, SessionRequest,
    SetFeatureLevel, Span, Txn, TxnCondition, TxnOp, TxnOpKind, TxnPut, TxnRange, TxnTest, TxnValue,
    Unchanged, User,
};
use bytes::Bytes;
use proptest::prelude::*;

/// An event in the life of a store.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "a history has few steps")]
pub(crate) enum Step {
    /// Apply a log entry, this many milliseconds after the previous one. A session request refers to its
    /// session by its position among all sessions ever opened, newest first.
    Apply {
        after_ms: u64,
        command: Command,
    },
    /// Apply a log entry that is not a command.
    ApplyEmpty,
    Publish,
    /// Keep a view of the published state, and check that it does not change.
    Hold,
    /// Freeze the overlay (memtable), unless a flush is running.
    Rotate,
    /// Run the pending flush, and report its result to the store.
    Flush,
    /// Run the pending flush, and lose power before its result is reported to the store.
    FlushAndCrash,
    /// Lose power. A flush that was planned does not happen.
    Crash,
    /// Send the store's durable state as a snapshot to another node, which then becomes the store under test.
    Transfer {
        chunk_bytes: usize,
    },
}

fn any_key() -> impl Strategy<Value = Bytes> {
    prop::sample::select(&KEYS[..]).prop_map(text)
}

fn any_value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        4 => "[a-z]{0,8}".prop_map(|value| text(&value)),
        1 => "[-+ ]?[019]{1,2}\n?".prop_map(|value| text(&value)),
        // Values can be too large to be stored in a key's row, and too large for a chunk of the memtable's
        // arena.
        1 => (1000usize..20_000, any::<u8>()).prop_map(|(len, byte)| Bytes::from(vec![byte; len])),
    ]
}

fn any_condition() -> impl Strategy<Value = Option<Condition>> {
    let kind = prop_oneof![
        (1u64..40).prop_map(ConditionKind::Revision),
        Just(ConditionKind::Exists(Nothing {})),
        Just(ConditionKind::Absent(Nothing {})),
    ];
    prop_oneof![3 => Just(None), 1 => kind.prop_map(|kind| Some(Condition { kind: Some(kind) }))]
}

/// Generates how a key or lock expires: a lease by its position among those granted (0: none), or a time to
/// live.
fn any_end() -> impl Strategy<Value = (u64, u64)> {
    prop_oneof![
        6 => Just((0, 0)),
        2 => (1u64..5).prop_map(|lease| (lease, 0)),
        2 => (50u64..900).prop_map(|ttl_ms| (0, ttl_ms)),
    ]
}

fn any_name() -> impl Strategy<Value = Bytes> {
    prop::sample::select(vec!["lock", "lock/a"]).prop_map(text)
}

fn any_acquire() -> impl Strategy<Value = AcquireLock> {
    let wait_ms = prop_oneof![Just(0u64), 100u64..2000];
    let key = prop_oneof![Just(Bytes::new()), any_key()];
    (any_name(), prop_oneof![2 => Just(0u64), 1 => 1u64..5], 50u64..900, wait_ms, key).prop_map(
        |(name, lease, ttl_ms, wait_ms, key)| AcquireLock {
            name,
            lease,
            ttl_ms,
            wait_ms,
            key,
            value: text("held"),
            holder: String::new(),
        },
    )
}

fn any_txn() -> impl Strategy<Value = Txn> {
    let test = prop_oneof![
        (0u64..40).prop_map(TxnTest::Revision),
        (0u64..3).prop_map(TxnTest::Version),
        any::<bool>().prop_map(TxnTest::Exists),
        ("[a-z]{0,2}", any::<bool>())
            .prop_map(|(value, json)| TxnTest::Value(TxnValue { value: text(&value), json })),
    ];
    let of_key = (any_key(), test).prop_map(|(subject, test)| TxnCondition { subject, test: Some(test) });
    let of_lock = (any_name(), 1u64..5)
        .prop_map(|(subject, token)| TxnCondition { subject, test: Some(TxnTest::Lock(token)) });
    let condition = prop_oneof![4 => of_key, 1 => of_lock];
    let put = (any_key(), any_value(), prop_oneof![3 => Just(0u64), 1 => 1u64..5])
        .prop_map(|(key, value, lease)| TxnOpKind::Put(TxnPut { key, value, content_type: None, lease }));
    let range = (any_key(), prop::option::of(any_key()), 1u32..4)
        .prop_map(|(start, end, limit)| TxnOpKind::Range(TxnRange { start, end, limit }));
    let op = prop_oneof![
        4 => put,
        2 => any_key().prop_map(TxnOpKind::Delete),
        1 => any_key().prop_map(TxnOpKind::Get),
        1 => range,
    ];
    let op = op.prop_map(|kind| TxnOp { kind: Some(kind) }).boxed();
    let ops = || prop::collection::vec(op.clone(), 0..4);
    (prop::collection::vec(condition, 0..4), ops(), ops()).prop_map(|(conditions, then, otherwise)| Txn {
        conditions,
        then,
        otherwise,
    })
}

/// Generates a bulk write. Its revisions count back from the current ones, which the test fills in.
fn any_bulk() -> impl Strategy<Value = Bulk> {
    let age = prop_oneof![9 => Just(0u64), 1 => Just(1)];
    let change = (any_key(), age, prop::option::weighted(0.7, any_value()), any::<bool>()).prop_map(
        |(key, revision, value, keep_lease)| BulkChange {
            key,
            revision,
            value,
            content_type: None,
            keep_lease,
        },
    );
    let unchanged = (any_key(), prop::option::of(any_key()), 0u64..6)
        .prop_map(|(start, end, since)| Unchanged { end: end.filter(|end| *end > start), start, since });
    (prop::collection::vec(change, 0..4), prop::option::weighted(0.7, unchanged))
        .prop_map(|(changes, unchanged)| Bulk { changes, unchanged })
}

fn any_span() -> impl Strategy<Value = Span> {
    let end = prop_oneof![2 => Just(None), 1 => Just(Some(Bytes::new())), 3 => any_key().prop_map(Some)];
    (any_key(), end).prop_map(|(start, end)| Span { start, end })
}

fn any_steps() -> impl Strategy<Value = EtcdTxn> {
    let bound = || prop_oneof![4 => Just(0i64), 1 => 1i64..40];
    let sorted = (0i32..5, 0i32..3, prop_oneof![2 => Just(0u64), 1 => 1u64..4]);
    let read =
        (any_span(), sorted, prop_oneof![3 => Just(0u64), 1 => 0u64..60], any::<bool>(), any::<bool>());
    let read = (read, bound(), bound(), bound(), bound()).prop_map(
        |(
            (span, (sort_by, order, limit), revision, keys_only, count_only),
            from,
            to,
            created_from,
            created_to,
        )| {
            let (revision_from, revision_to) = (from, to);
            EtcdOpKind::Read(Select {
                span,
                revision,
                limit,
                keys_only,
                count_only,
                sort_by,
                order,
                revision_from,
                revision_to,
                created_from,
                created_to,
            })
        },
    );
    let flags = (prop::bool::weighted(0.2), prop::bool::weighted(0.2), any::<bool>());
    let put = (any_key(), any_value(), prop_oneof![3 => Just(0u64), 1 => 1u64..5], flags).prop_map(
        |(key, value, lease, (keep_value, keep_lease, want_previous))| {
            let is_json = value.len().is_multiple_of(2);
            EtcdOpKind::Put(EtcdPut { key, value, lease, keep_value, keep_lease, want_previous, is_json })
        },
    );
    let delete = (any_span(), any::<bool>())
        .prop_map(|(span, want_previous)| EtcdOpKind::Delete(EtcdDelete { span, want_previous }));
    let given = prop_oneof![
        (-1i64..4).prop_map(CompareTarget::Version),
        (-1i64..40).prop_map(CompareTarget::Created),
        (0i64..40).prop_map(CompareTarget::Revision),
        "[a-z]{0,2}".prop_map(|value| CompareTarget::Value(text(&value))),
        (0i64..5).prop_map(CompareTarget::Lease),
    ];
    let comparison = (any_span(), 0i32..4, given)
        .prop_map(|(span, relation, given)| Comparison { span, relation, given: Some(given) })
        .boxed();
    let step = prop_oneof![3 => put, 2 => delete, 3 => read].boxed();
    let steps = |step: BoxedStrategy<EtcdOpKind>| prop::collection::vec(step.prop_map(EtcdOp::from), 0..4);
    let choice = move |step: BoxedStrategy<EtcdOpKind>| {
        (prop::collection::vec(comparison.clone(), 0..3), steps(step.clone()), steps(step)).prop_map(
            |(comparisons, then, otherwise)| EtcdOpKind::Choose(Conditional { comparisons, then, otherwise }),
        )
    };
    let nested = prop_oneof![5 => step.clone(), 1 => choice(step.clone())].boxed();
    let outer = prop_oneof![1 => step, 3 => choice(nested)];
    (outer, prop_oneof![9 => Just(0u64), 1 => 1u64..20])
        .prop_map(|(step, revision_min)| EtcdTxn { revision_min, ..EtcdTxn::of([step]) })
}

fn any_operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        12 => (
            any_key(),
            any_value(),
            any_condition(),
            prop::bool::weighted(0.2),
            prop::option::of("[a-z]{3}/x"),
            any_end(),
            prop::bool::weighted(0.2),
        )
            .prop_map(|(key, value, condition, want_previous, content_type, (lease, ttl_ms), keeps)| {
                let keep_lease = keeps && (lease, ttl_ms) == (0, 0);
                Operation::Put(Put {
                    key,
                    value,
                    content_type,
                    condition,
                    want_previous,
                    lease,
                    ttl_ms,
                    keep_lease,
                })
            }),
        4 => (any_key(), prop_oneof![6 => -2i64..12, 1 => Just(COUNTER_MAX), 1 => Just(i64::MIN)], any_end())
            .prop_map(|(key, by, (_, ttl_ms))| Operation::Increment(Increment { key, by, ttl_ms })),
        6 => any_txn().prop_map(Operation::Txn),
        7 => any_bulk().prop_map(Operation::Bulk),
        9 => any_steps().prop_map(Operation::EtcdTxn),
        2 => (any_key(), prop::option::of(any_key()), 1u32..4)
            .prop_map(|(start, end, limit)| Operation::DeleteRange(DeleteRange { start, end, limit })),
        3 => (50u64..900, prop_oneof![3 => Just(0u64), 1 => (1u64 << 60)..(1u64 << 60) + 3])
            .prop_map(|(ttl_ms, number)| Operation::GrantLease(GrantLease { ttl_ms, number })),
        2 => (1u64..5).prop_map(|lease| Operation::KeepLease(KeepLease { lease })),
        1 => proptest::collection::vec(1u64..5, 0..4).prop_map(|leases| Operation::KeepLeases(KeepLeases { leases })),
        2 => (1u64..5, 0u32..3).prop_map(|(lease, keys_max)| Operation::RevokeLease(RevokeLease { lease, keys_max })),
        5 => (1u32..4).prop_map(|limit| Operation::Expire(Expire { limit })),
        6 => any_acquire().prop_map(Operation::AcquireLock),
        4 => (any_name(), 1u64..5).prop_map(|(name, token)| Operation::ReleaseLock(ReleaseLock { name, token })),
        5 => (any_key(), any_condition(), prop::bool::weighted(0.3)).prop_map(|(key, condition, want_previous)| {
            Operation::Delete(Delete { key, condition, want_previous })
        }),
        2 => Just(Operation::Clear(Clear {})),
        2 => Just(Operation::OpenSession(OpenSession {})),
        2 => (0u64..60).prop_map(|revision| Operation::Compact(Compact::at(revision))),
        6 => any_change_of_access(),
        2 => prop_oneof![0..=FEATURE_LEVEL, Just(FEATURE_LEVEL)].prop_map(|level| Operation::SetFeatureLevel(SetFeatureLevel { level })),
    ]
}

const NAMES: [&str; 4] = ["web", "db", "ops", "root"];
const ISSUED_NAMES: [&str; 4] = ["sso:al", "sso:alice", "ci:al", "sso:group:sso:dev"];
const ISSUED_MEMBERS: [&str; 7] =
    ["sso:al", "sso:al*", "sso:ali*", "ci:*", "group:sso:dev", "group:sso:ops", "group:ci:dev"];

fn any_change_of_access() -> impl Strategy<Value = Operation> {
    let name = || prop::sample::select(NAMES.to_vec()).prop_map(str::to_owned);
    let id = || prop::sample::select(vec!["1", "2"]).prop_map(str::to_owned);
    let cans = vec![
        Permission::Read as i32,
        Permission::Write as i32,
        Permission::Lock as i32,
        Permission::Admin as i32,
    ];
    let can = prop::collection::vec(prop::sample::select(cans), 0..3);
    let prefix = prop::sample::select(vec!["", "a", "a\0", "b", "b/", "lock", "lock/"]);
    let rule = (prefix, can, prop::bool::weighted(0.2)).prop_map(|(prefix, can, exact)| Rule {
        prefix: prefix.to_owned(),
        can,
        exact,
    });
    let member = prop_oneof![name(), prop::sample::select(ISSUED_MEMBERS.to_vec()).prop_map(str::to_owned)];
    let role = (prop::collection::vec(rule, 0..4), prop::collection::vec(member, 0..4));
    let role = role.prop_map(|(allow, members)| Role { allow, members, declared_in: 0 });
    let role_name = prop::sample::select(vec!["anonymous", "anonymous", "admin", "shop", "ci"]);
    prop_oneof![
        3 => (role_name, prop::option::weighted(0.8, role))
            .prop_map(|(name, role)| Operation::PutRole(PutRole { name: name.to_owned(), role, if_access: None })),
        2 => (id(), name(), prop_oneof![Just(0), 50u64..900]).prop_map(|(id, name, ttl_ms)| {
            Operation::AddToken(AddToken { id, name, digest: text("digest"), ttl_ms })
        }),
        1 => (prop_oneof![id(), Just(String::new())], name())
            .prop_map(|(id, name)| Operation::RevokeTokens(RevokeTokens { id, name })),
        2 => (name(), prop::bool::weighted(0.7), prop::option::weighted(0.3, 0u64..2)).prop_map(|(name, exists, if_access)| {
            Operation::PutUser(PutUser { name, user: exists.then(|| User { hash: "hash".into(), set_at: 0 }), if_access })
        }),
    ]
}

/// Generates a caller. With `judged_at` 0, it was authorized under older roles, and otherwise under the
/// current ones.
fn any_caller() -> impl Strategy<Value = Option<Caller>> {
    let caller = (
        prop::sample::select(NAMES.to_vec()),
        prop::sample::select(vec!["", "", "1", "2", "password", "first password"]),
        0u64..3,
    );
    let stored = caller.prop_map(|(name, token, judged_at)| Caller {
        name: name.to_owned(),
        token: token.to_owned(),
        judged_at,
        ..Caller::default()
    });

    let groups = prop::sample::subsequence(vec!["dev".to_owned(), "ops".to_owned()], 0..=2);
    let issued = (prop::sample::select(ISSUED_NAMES.to_vec()), groups, 0u64..3, prop::option::of(0u32..2))
        .prop_map(|(name, groups, judged_at, token_left_s)| Caller {
            token_left_s,
            name: name.to_owned(),
            judged_at,
            claims: Some(Claims { groups }),
            ..Caller::default()
        });

    // A client certificate can have a name that looks like an issuer's.
    let certificate = prop::sample::select(ISSUED_MEMBERS.to_vec())
        .prop_map(|name| Caller { name: name.to_owned(), ..Caller::default() });
    prop::option::of(prop_oneof![6 => stored, 3 => issued, 1 => certificate])
}

fn any_request() -> impl Strategy<Value = Option<RequestId>> {
    let fingerprint = || prop::sample::select(vec!["f", "f", "f", "g"]).prop_map(text);
    let key = (
        prop::sample::select(vec![
            "k1",
            "k2",
            "k3",
            "k4",
            "k5",
            "\0web\0k1",
            "\0web\0k2",
            "\0web\0k3",
            "\0db\0k1",
        ]),
        fingerprint(),
    )
        .prop_map(|(key, fingerprint)| RequestId::Key(IdempotencyKey { key: key.into(), fingerprint }));
    let session = (0u64..4, 1u64..8, 0u64..5, fingerprint()).prop_map(
        |(session, sequence, lowest_unfinished, fingerprint)| {
            RequestId::Session(SessionRequest { session, sequence, lowest_unfinished, fingerprint })
        },
    );
    prop_oneof![4 => Just(None), 3 => key.prop_map(Some), 3 => session.prop_map(Some)]
}

pub(crate) fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        40 => (0u64..120, any_request(), any_operation(), any_caller()).prop_map(|(after_ms, request, operation, caller)| {
            Step::Apply { after_ms, command: Command { request, operation: Some(operation), caller, ..Command::default() } }
        }),
        // Apply a command after a long pause in cluster time, so that everything with a time limit expires.
        1 => any_operation().prop_map(|operation| Step::Apply { after_ms: 5000, command: command(operation) }),
        1 => Just(Step::ApplyEmpty),
        8 => Just(Step::Publish),
        2 => Just(Step::Hold),
        6 => Just(Step::Rotate),
        6 => Just(Step::Flush),
        1 => Just(Step::FlushAndCrash),
        1 => Just(Step::Crash),
        1 => prop::sample::select(vec![1usize, 300, 100_000]).prop_map(|chunk_bytes| Step::Transfer { chunk_bytes }),
    ]
}

fn any_prefix_rule() -> impl Strategy<Value = Operation> {
    let max_bytes = prop::option::weighted(0.3, prop_oneof![5u64..30, 1000u64..30_000]);
    let rule = (max_bytes, prop::option::weighted(0.3, 0u64..3), prop::option::weighted(0.8, 100u64..30_000))
        .prop_map(|(max_bytes, max_keys, keep_history_bytes)| PrefixRule {
            max_bytes,
            max_keys,
            keep_history_bytes,
            ..PrefixRule::default()
        });
    (prop::sample::select(vec!["b/", "b/", "b/d/", "c/", "d/", "*/"]), prop::option::weighted(0.85, rule))
        .prop_map(|(prefix, rule)| Operation::PutPrefixRule(PutPrefixRule { prefix: text(prefix), rule }))
}

/// Generates a step for a store at the newest feature level, where prefix rules change and compaction is
/// frequent. A kept history is referred to by its position.
pub(crate) fn any_step_with_rules() -> impl Strategy<Value = Step> {
    let operation = prop_oneof![
        12 => (any_key(), any_value()).prop_map(|(key, value)| Operation::Put(Put { key, value, ..Put::default() })),
        3 => any_key().prop_map(|key| Operation::Delete(Delete { key, ..Delete::default() })),
        1 => Just(clear()),
        4 => any_prefix_rule(),
        4 => (0u64..100).prop_map(compact),
        1 => (0u64..3, 0u64..40).prop_map(|(id, revision)| Operation::CompactKept(CompactKept { id, revision })),
    ];
    prop_oneof![
        5 => (any_step(), prop::option::weighted(0.3, 0u64..2000)).prop_map(|(mut step, table_bytes_max)| {
            if let Step::Apply { command, .. } = &mut step {
                command.table_bytes_max = table_bytes_max;
            }
            step
        }),
        5 => (0u64..600, operation).prop_map(|(after_ms, operation)| Step::Apply { after_ms, command: command(operation) }),
        2 => prop::sample::select(vec![Step::Publish, Step::Rotate, Step::Flush]),
    ]
}
