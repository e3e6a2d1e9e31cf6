//! The state digest: a hash chain over the effects of each command.
//!
//! Nodes that have applied the same entries have the same digest, regardless of when they flushed. If a
//! node's results ever differ, for example because of a nondeterministic bug, its digest differs from then
//! on. The digest covers index, time, caller, operation, key, value and reply. It does not cover rows, so the
//! format on disk can change independently.

use prost::Message;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::command::{AcquireLock, CommandResult, Operation, Reply, Value};

/// Returns the state digest after a command. `scratch` is a reusable buffer that only saves an allocation.
pub(crate) fn advance(
    scratch: &mut Vec<u8>,
    digest: u128,
    index: u64,
    time_ms: u64,
    caller_name: &str,
    operation: &Operation,
    reply: &Reply,
) -> u128 {
    scratch.clear();
    scratch.extend_from_slice(&digest.to_le_bytes());
    number(scratch, index);
    number(scratch, time_ms);

    // A command without a caller hashes as it does in builds that have no callers.
    if !caller_name.is_empty() {
        number(scratch, xxh3_64(caller_name.as_bytes()));
    }

    add_operation(scratch, operation);
    add_reply(scratch, reply);
    xxh3_128(scratch)
}

fn number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

/// Hashes a message by its protobuf encoding, which is deterministic. The end of `out` serves as the buffer.
fn message(out: &mut Vec<u8>, tag: u8, message: &impl Message) {
    out.push(tag);
    let start = out.len();
    message.encode_raw(out);
    let hash = xxh3_64(&out[start..]);
    out.truncate(start);
    number(out, hash);
}

/// Hashes the fields of an operation that affect the state. The outcome of a condition is hashed as part of
/// the reply.
fn add_operation(out: &mut Vec<u8>, operation: &Operation) {
    match operation {
        Operation::Put(put) => {
            out.push(1);
            number(out, xxh3_64(&put.key));
            number(out, xxh3_64(&put.value));
            number(out, put.content_type.as_ref().map_or(0, |name| xxh3_64(name.as_bytes())));

            // These fields are hashed only if set, so that a put without them has the same digest in all
            // builds.
            if put.lease != 0 || put.ttl_ms != 0 {
                number(out, put.lease);
                number(out, put.ttl_ms);
            }
            if put.keep_lease {
                out.push(1);
            }
        }
        Operation::Delete(delete) => {
            out.push(2);
            number(out, xxh3_64(&delete.key));
        }
        Operation::Clear(_) => out.push(3),
        Operation::OpenSession(_) => out.push(4),
        Operation::Compact(_) => out.push(5),
        Operation::SetFeatureLevel(_) => out.push(6),
        Operation::Txn(txn) => message(out, 20, txn),
        Operation::DeleteRange(range) => message(out, 21, range),
        Operation::GrantLease(grant) => message(out, 22, grant),
        Operation::KeepLease(keep) => message(out, 23, keep),
        Operation::RevokeLease(revoke) => message(out, 24, revoke),
        Operation::Expire(expire) => message(out, 25, expire),
        Operation::AcquireLock(acquire) => {
            // Older builds ignore the description of the holder.
            message(out, 26, &AcquireLock { holder: String::new(), ..acquire.clone() })
        }
        Operation::ReleaseLock(release) => message(out, 27, release),
        Operation::PutRole(put) => message(out, 28, put),
        Operation::AddToken(add) => message(out, 29, add),
        Operation::RevokeTokens(revoke) => message(out, 30, revoke),
        Operation::EtcdTxn(txn) => message(out, 31, txn),
        Operation::KeepLeases(keep) => message(out, 32, keep),
        Operation::Bulk(bulk) => message(out, 33, bulk),
        Operation::PutUser(put) => message(out, 34, put),
        Operation::PutPrefixRule(put) => message(out, 35, put),
        Operation::CompactKept(compact) => message(out, 36, compact),
        Operation::Increment(increment) => message(out, 37, increment),
    }
}

fn add_reply(out: &mut Vec<u8>, reply: &Reply) {
    out.push(u8::from(reply.replayed));
    match &reply.result {
        None => out.push(0),
        Some(CommandResult::Put(done)) => {
            out.push(1);
            number(out, done.revision);
            add_value(out, done.previous.as_ref());
        }
        Some(CommandResult::Delete(done)) => {
            out.push(2);
            out.push(u8::from(done.deleted));
            number(out, done.revision);
            add_value(out, done.previous.as_ref());
        }
        Some(CommandResult::Clear(done)) => {
            out.push(3);
            number(out, done.deleted);
            number(out, done.revision);
        }
        Some(CommandResult::PreconditionFailed(failed)) => {
            out.push(4);
            number(out, failed.current_revision);
        }
        Some(CommandResult::SessionOpened(opened)) => {
            out.push(5);
            number(out, opened.session);
        }
        Some(CommandResult::SessionExpired(_)) => out.push(6),
        Some(CommandResult::RequestMismatch(_)) => out.push(7),
        Some(CommandResult::ReplyTableFull(_)) => out.push(8),
        Some(CommandResult::Compacted(compact)) => {
            out.push(9);
            number(out, compact.revision);
        }
        Some(CommandResult::FeatureLevel(set)) => {
            out.push(10);
            number(out, u64::from(set.level));
        }
        Some(CommandResult::Txn(done)) => message(out, 20, done),
        Some(CommandResult::RangeDeleted(done)) => message(out, 21, done),
        Some(CommandResult::LeaseActive(active)) => message(out, 22, active),
        Some(CommandResult::LeaseRevoked(ended)) => message(out, 23, ended),
        Some(CommandResult::NoLease(none)) => message(out, 24, none),
        Some(CommandResult::Expired(expired)) => message(out, 25, expired),
        Some(CommandResult::LockQueued(queued)) => message(out, 26, queued),
        Some(CommandResult::LockBusy(busy)) => message(out, 27, busy),
        Some(CommandResult::LockReleased(released)) => message(out, 28, released),
        Some(CommandResult::TxnRejected(rejected)) => message(out, 29, rejected),
        Some(CommandResult::LimitReached(limit_reached)) => message(out, 30, limit_reached),
        Some(CommandResult::AccessChanged(changed)) => message(out, 31, changed),
        Some(CommandResult::Forbidden(missing)) => message(out, 32, missing),
        Some(CommandResult::EtcdTxn(done)) => message(out, 33, done),
        Some(CommandResult::Rejection(rejected)) => message(out, 34, rejected),
        Some(CommandResult::LeasesKept(kept)) => message(out, 35, kept),
        Some(CommandResult::PrefixRuleChanged(changed)) => message(out, 36, changed),
        Some(CommandResult::PrefixOverlap(overlap)) => message(out, 37, overlap),
        Some(CommandResult::QuotaExceeded(exceeded)) => message(out, 38, exceeded),
        Some(CommandResult::Incremented(done)) => message(out, 39, done),
        Some(CommandResult::NotACounter(rejected)) => message(out, 40, rejected),
    }
}

/// Hashes the previous value in a reply by its revisions, version and length. The value's bytes entered the
/// state digest when it was set.
fn add_value(out: &mut Vec<u8>, value: Option<&Value>) {
    match value {
        None => out.push(0),
        Some(value) => {
            out.push(1);
            number(out, value.revision);
            number(out, value.create_revision);
            number(out, value.version);
            number(out, value.value.len() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::command::*;

    fn digest(before: u128, index: u64, time_ms: u64, operation: &Operation, reply: &Reply) -> u128 {
        advance(&mut vec![9; 3], before, index, time_ms, "", operation, reply)
    }

    fn reply_with(result: CommandResult) -> Reply {
        Reply { result: Some(result), replayed: false }
    }

    /// Returns operations of every kind, with variants that differ in a single field.
    fn operations() -> Vec<Operation> {
        let text = Bytes::from_static;
        let put = Put { key: text(b"a"), value: text(b"1"), ..Put::default() };
        let acquire = AcquireLock { name: text(b"a"), ..AcquireLock::default() };
        let range = DeleteRange { start: text(b"a"), ..DeleteRange::default() };
        let get = TxnOp { kind: Some(TxnOpKind::Get(text(b"a"))) };
        let condition = TxnCondition { subject: text(b"a"), test: Some(TxnTest::Version(1)) };
        vec![
            Operation::Put(Put { key: text(b"b"), ..put.clone() }),
            Operation::Put(Put { value: text(b"2"), ..put.clone() }),
            Operation::Put(Put { content_type: Some("x/y".into()), ..put.clone() }),
            Operation::Put(Put { lease: 1, ..put.clone() }),
            Operation::Put(Put { lease: 2, ..put.clone() }),
            Operation::Put(Put { ttl_ms: 1, ..put.clone() }),
            Operation::Put(Put { ttl_ms: 2, ..put.clone() }),
            Operation::Put(put),
            Operation::Delete(Delete { key: text(b"a"), ..Delete::default() }),
            Operation::Delete(Delete { key: text(b"b"), ..Delete::default() }),
            Operation::Clear(Clear {}),
            Operation::OpenSession(OpenSession {}),
            Operation::Compact(Compact::at(1)),
            Operation::SetFeatureLevel(SetFeatureLevel { level: 1 }),
            Operation::Bulk(Bulk::default()),
            Operation::Bulk(Bulk { changes: vec![BulkChange::default()], unchanged: None }),
            Operation::Txn(Txn::default()),
            Operation::Txn(Txn { conditions: vec![condition], ..Txn::default() }),
            Operation::Txn(Txn { then: vec![get.clone()], ..Txn::default() }),
            Operation::Txn(Txn { otherwise: vec![get], ..Txn::default() }),
            Operation::DeleteRange(DeleteRange { start: text(b"b"), ..range.clone() }),
            Operation::DeleteRange(DeleteRange { end: Some(text(b"c")), ..range.clone() }),
            Operation::DeleteRange(DeleteRange { limit: 1, ..range.clone() }),
            Operation::DeleteRange(range),
            Operation::GrantLease(GrantLease { ttl_ms: 1, number: 0 }),
            Operation::GrantLease(GrantLease { ttl_ms: 2, number: 0 }),
            Operation::KeepLease(KeepLease { lease: 1 }),
            Operation::KeepLease(KeepLease { lease: 2 }),
            Operation::RevokeLease(RevokeLease { lease: 1, keys_max: 1 }),
            Operation::RevokeLease(RevokeLease { lease: 2, keys_max: 1 }),
            Operation::RevokeLease(RevokeLease { lease: 1, keys_max: 2 }),
            Operation::Expire(Expire { limit: 1 }),
            Operation::Expire(Expire { limit: 2 }),
            Operation::AcquireLock(AcquireLock { name: text(b"b"), ..acquire.clone() }),
            Operation::AcquireLock(AcquireLock { lease: 1, ..acquire.clone() }),
            Operation::AcquireLock(AcquireLock { ttl_ms: 1, ..acquire.clone() }),
            Operation::AcquireLock(AcquireLock { wait_ms: 1, ..acquire.clone() }),
            Operation::AcquireLock(AcquireLock { key: text(b"a"), ..acquire.clone() }),
            Operation::AcquireLock(AcquireLock { value: text(b"a"), ..acquire.clone() }),
            Operation::AcquireLock(acquire),
            Operation::ReleaseLock(ReleaseLock { name: text(b"a"), token: 1 }),
            Operation::ReleaseLock(ReleaseLock { name: text(b"b"), token: 1 }),
            Operation::ReleaseLock(ReleaseLock { name: text(b"a"), token: 2 }),
            Operation::PutRole(PutRole { name: "a".into(), role: None, if_access: None }),
            Operation::PutRole(PutRole { name: "a".into(), role: Some(Role::default()), if_access: None }),
            Operation::AddToken(AddToken { id: "a".into(), ..AddToken::default() }),
            Operation::PutUser(crate::command::PutUser { name: "a".into(), user: None, if_access: None }),
            Operation::RevokeTokens(RevokeTokens { id: "a".into(), name: String::new() }),
            Operation::RevokeTokens(RevokeTokens { id: String::new(), name: "a".into() }),
            Operation::GrantLease(GrantLease { ttl_ms: 1, number: 1 << 60 }),
            Operation::EtcdTxn(EtcdTxn::default()),
            Operation::EtcdTxn(EtcdTxn { revision_min: 1, ..EtcdTxn::default() }),
            Operation::EtcdTxn(EtcdTxn::of([EtcdOpKind::Put(EtcdPut::default())])),
        ]
    }

    fn results() -> Vec<CommandResult> {
        let value =
            Value { value: "1".into(), revision: 1, create_revision: 1, version: 1, ..Value::default() };
        let values = [
            None,
            Some(Value { value: "22".into(), ..value.clone() }),
            Some(Value { revision: 2, ..value.clone() }),
            Some(Value { create_revision: 2, ..value.clone() }),
            Some(Value { version: 2, ..value.clone() }),
            Some(value),
        ];
        let puts = values
            .iter()
            .map(|previous| CommandResult::Put(PutDone { revision: 1, previous: previous.clone() }));
        let deletes = values.iter().map(|previous| {
            CommandResult::Delete(DeleteDone { deleted: true, revision: 1, previous: previous.clone() })
        });
        let mut results: Vec<CommandResult> = puts.chain(deletes).collect();
        results.extend([
            CommandResult::Put(PutDone { revision: 2, previous: None }),
            CommandResult::Delete(DeleteDone { deleted: true, revision: 2, previous: None }),
            CommandResult::Delete(DeleteDone { deleted: false, revision: 1, previous: None }),
            CommandResult::SessionExpired(Nothing {}),
            CommandResult::RequestMismatch(Nothing {}),
            CommandResult::ReplyTableFull(Nothing {}),
        ]);
        // Add the remaining reply types, varying one field at a time.
        for number in [1, 2] {
            results.extend([
                CommandResult::Clear(ClearDone { deleted: number, revision: 9 }),
                CommandResult::Clear(ClearDone { deleted: 9, revision: number }),
                CommandResult::PreconditionFailed(PreconditionFailed { current_revision: number }),
                CommandResult::SessionOpened(SessionOpened { session: number }),
                CommandResult::Compacted(Compact::at(number)),
                CommandResult::FeatureLevel(SetFeatureLevel { level: number as u32 }),
                CommandResult::Txn(TxnDone { succeeded: number == 1, revision: 9, results: vec![] }),
                CommandResult::Txn(TxnDone { succeeded: true, revision: number, results: vec![] }),
                CommandResult::Txn(TxnDone {
                    succeeded: true,
                    revision: 8,
                    results: vec![TxnResult { kind: Some(TxnResultKind::Delete(number == 1)) }],
                }),
                CommandResult::RangeDeleted(RangeDeleted { deleted: number, next: None, revision: 9 }),
                CommandResult::RangeDeleted(RangeDeleted { deleted: 9, next: None, revision: number }),
                CommandResult::RangeDeleted(RangeDeleted {
                    deleted: 9,
                    next: Some(vec![number as u8].into()),
                    revision: 9,
                }),
                CommandResult::LeaseActive(LeaseActive { lease: number, ttl_ms: 9 }),
                CommandResult::LeaseActive(LeaseActive { lease: 9, ttl_ms: number }),
                CommandResult::LeaseRevoked(LeaseRevoked { lease: number, deleted: 9, revision: 9 }),
                CommandResult::LeaseRevoked(LeaseRevoked { lease: 9, deleted: number, revision: 9 }),
                CommandResult::LeaseRevoked(LeaseRevoked { lease: 9, deleted: 9, revision: number }),
                CommandResult::NoLease(NoLease { lease: number, path: String::new() }),
                CommandResult::NoLease(NoLease { lease: 9, path: number.to_string() }),
                CommandResult::Expired(Expired { ended: number, deleted: 9, revision: 9 }),
                CommandResult::Expired(Expired { ended: 9, deleted: number, revision: 9 }),
                CommandResult::Expired(Expired { ended: 9, deleted: 9, revision: number }),
                CommandResult::LockBusy(LockBusy { token: number }),
                CommandResult::LockReleased(LockReleased { released: true, held: number == 1, revision: 9 }),
                CommandResult::LockReleased(LockReleased { released: number == 1, held: false, revision: 8 }),
                CommandResult::LockReleased(LockReleased { released: true, held: true, revision: number }),
                CommandResult::TxnRejected(TxnRejected { path: number.to_string(), why: String::new() }),
                CommandResult::TxnRejected(TxnRejected { path: String::new(), why: number.to_string() }),
                CommandResult::LimitReached(LimitReached { limit: number as i32 }),
                CommandResult::AccessChanged(AccessChanged { existed: number }),
                CommandResult::Forbidden(Forbidden { can: number as i32, ..Forbidden::default() }),
                CommandResult::EtcdTxn(EtcdTxnDone { revision: number, results: Vec::new() }),
                CommandResult::Rejection(Rejection { why: number as i32 }),
            ]);
            let place = LockQueued { token: 9, lease: 9, ttl_ms: 9, ahead: 9, revision: 9 };
            results.extend([
                CommandResult::LockQueued(LockQueued { token: number, ..place }),
                CommandResult::LockQueued(LockQueued { lease: number, ..place }),
                CommandResult::LockQueued(LockQueued { ttl_ms: number, ..place }),
                CommandResult::LockQueued(LockQueued { ahead: number, ..place }),
                CommandResult::LockQueued(LockQueued { revision: number, ..place }),
            ]);
        }
        results
    }

    /// A field that the digest omits could differ between nodes without being detected.
    #[test]
    fn the_digest_covers_every_effect_of_a_command() {
        let (operation, reply) = (Operation::Clear(Clear {}), Reply { result: None, replayed: false });
        let mut seen: BTreeMap<u128, String> = BTreeMap::new();
        let mut note = |digest, of: String| {
            if let Some(other) = seen.insert(digest, of.clone()) {
                panic!("{of} has the digest of {other}");
            }
        };
        note(digest(1, 1, 1, &operation, &reply), "the base".into());
        note(digest(2, 1, 1, &operation, &reply), "another state before".into());
        note(digest(1, 2, 1, &operation, &reply), "another index".into());
        note(digest(1, 1, 2, &operation, &reply), "another time".into());
        note(advance(&mut Vec::new(), 1, 1, 1, "a", &operation, &reply), "another caller".into());
        let replayed = Reply { replayed: true, ..reply.clone() };
        note(digest(1, 1, 1, &operation, &replayed), "a replay".into());
        for operation in operations() {
            note(digest(5, 1, 1, &operation, &reply), format!("{operation:?}"));
        }
        for result in results() {
            note(digest(6, 1, 1, &operation, &reply_with(result.clone())), format!("{result:?}"));
        }
    }
}
