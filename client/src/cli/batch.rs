//! Multi-key writes for `import` and `edit`: computes the changes between two states, and applies them in
//! transactions.
//!
//! Every change is a compare-and-swap on the revision that was read, so a concurrent write is never overwritten.

use super::error::CliError;
use super::hints;
use super::output::Output;
use super::signals::ShutdownSignals;
use super::tree::DELIMITER;
use crate::client::with_json;
use crate::transport::Retry;
use crate::{Client, WriteError};
use balsa_wire::kv::Item;
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::revisions::Revisions;
use balsa_wire::txn::{Condition, KeyOp, Op, PutOp, TxnAnswer, TxnRequest};
use balsa_wire::{base64, header};
use reqwest::Method;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of operations in one transaction.
const TXN_OPS_MAX: usize = 128;
/// The approximate total size of the values that a node with default settings accepts in one transaction.
const TXN_BYTES_MAX: usize = 1 << 20;
const OCTET_STREAM: &str = "application/octet-stream";

/// A put or delete of one key, conditional on the key's revision.
#[derive(Clone)]
pub(super) struct Change {
    key: String,
    /// The revision that the key must still have, or 0 if the key must not exist.
    revision: u64,
    op: Op,
    /// The key's current lease, which a put keeps.
    lease: Option<u64>,
}

impl Change {
    fn is_delete(&self) -> bool {
        matches!(self.op, Op::Delete(_))
    }

    fn bytes(&self) -> usize {
        let Op::Put(put) = &self.op else { return 0 };
        let encoded = put.value_base64.as_ref().map_or(0, |text| text.len() / 4 * 3);
        put.value.as_ref().map_or(encoded, |value| value.get().len())
    }
}

/// Returns whether two items have the same content type and exactly the same value.
pub(super) fn is_same(one: &Item, other: &Item) -> bool {
    let value = |item: &Item| item.value.as_ref().map(|value| value.get().to_owned());
    (value(one), &one.value_base64, &one.content_type)
        == (value(other), &other.value_base64, &other.content_type)
}

/// Returns the puts and deletes that turn the current keys and values, `now`, into the desired ones, `wanted`.
pub(super) fn changes(now: &BTreeMap<String, Item>, wanted: BTreeMap<String, Item>) -> Vec<Change> {
    let gone = now.keys().filter(|key| !wanted.contains_key(*key));
    let gone = gone.map(|key| (key.clone(), Op::Delete(KeyOp { key: key.clone() }))).collect::<Vec<_>>();
    let set = wanted.into_iter().filter(|(key, item)| !now.get(key).is_some_and(|old| is_same(old, item)));
    let set = set.map(|(key, item)| (key.clone(), Op::Put(put(key, item))));
    let change = |(key, op): (String, Op)| {
        let old = now.get(&key);
        let lease = old.and_then(|item| item.lease).filter(|_| matches!(op, Op::Put(_)));
        Change { revision: old.map_or(0, |item| item.revision), key, op, lease }
    };
    set.chain(gone).map(change).collect()
}

fn put(key: String, item: Item) -> PutOp {
    let text = item.content_type.as_ref().and_then(|_| item.json::<String>().ok());
    PutOp {
        key,
        value: item.value.filter(|_| item.content_type.is_none()),
        value_base64: text.map(|text| base64::encode(text.as_bytes())).or(item.value_base64),
        content_type: item.content_type,
        lease: None,
    }
}

/// Warns about deleted keys that start with `prefix` but lie outside its folder, such as `apple/y` for the prefix `app`.
pub(super) fn warn_about_siblings<'a>(output: &Output, prefix: &str, deleted: impl Iterator<Item = &'a str>) {
    let mut siblings =
        deleted.filter(|key| key.strip_prefix(prefix).is_some_and(|rest| !rest.starts_with(DELIMITER)));
    if prefix.ends_with(char::is_alphanumeric)
        && let Some(first) = siblings.next()
    {
        let (prefix, key) = (output.escaped(prefix), output.escaped(first));
        output.note(&format!(
            "warning: the prefix `{prefix}` does not end with a slash, so this deletes {} keys outside `{prefix}/`, such as `{key}`",
            1 + siblings.count()
        ));
    }
}

/// Replaces the value of one key, unless the key has changed since `old` was read. Returns the new revision, or `None` on a
/// conflict.
pub(super) async fn replace(
    client: &Client,
    output: &Output,
    old: Option<&Item>,
    new: Item,
) -> Result<Option<u64>, WriteError> {
    let change = Change {
        key: new.key.clone(),
        revision: old.map_or(0, |item| item.revision),
        lease: old.and_then(|item| item.lease),
        op: Op::Put(put(new.key.clone(), new)),
    };
    write_batch(client, output, &[change], None).await
}

/// Applies the puts and deletes of an import under `prefix` in batches. With `dry_run`, only prints them.
pub(super) async fn import(
    client: &Client,
    output: &Output,
    prefix: &str,
    changes: Vec<Change>,
    dry_run: bool,
) -> Result<(), CliError> {
    let keys = |is_delete| {
        changes.iter().filter(move |change| change.is_delete() == is_delete).map(|change| &*change.key)
    };
    warn_about_siblings(output, prefix, keys(true));
    if dry_run {
        print_planned(output, keys(false), keys(true));
        return Ok(());
    }
    let (all, deleted) = (changes.len(), keys(true).count());
    let mut left = into_batches(changes);
    if left.len() > 1 {
        output.note(&format!(
            "these {all} changes do not fit in one transaction, so they are applied in several batches"
        ));
    }
    let (mut revisions, mut done, mut signals) = (Revisions::default(), 0, ShutdownSignals::listen()?);
    while let Some(mut part) = left.pop_front() {
        let (why, is_known) = match signals.finish(write_batch(client, output, &part, Some("import"))).await {
            Some(Ok(Some(revision))) => {
                revisions.insert(revision);
                done += part.len();
                if left.is_empty() || !signals.was_received() {
                    continue;
                }
                (CliError::interrupted(), true)
            }
            Some(Ok(None)) => (
                CliError::Failed("somebody else changed one of the keys meanwhile: try again".to_owned()),
                true,
            ),
            Some(Err(error)) if error.cause().code() == Some(Code::TooLarge) && part.len() > 1 => {
                left.push_front(part.split_off(part.len() / 2));
                left.push_front(part);
                continue;
            }
            Some(Err(error)) => {
                let is_known = error.outcome() == Outcome::NotApplied;
                (error.into(), is_known)
            }
            None => (CliError::Indeterminate(Box::new(CliError::interrupted())), false),
        };
        hints::how_to_undo_part(output, &revisions, is_known, prefix);
        return Err(if done == 0 {
            why
        } else {
            CliError::PartiallyApplied { done, all, why: why.to_string() }
        });
    }
    print_applied(output, all - deleted, deleted, &revisions);
    hints::how_to_undo(output, "to undo this", &revisions, prefix);
    Ok(())
}

/// Prints the result of a dry run.
pub(super) fn print_planned<'a>(
    output: &Output,
    put: impl Iterator<Item = &'a str> + Clone,
    deleted: impl Iterator<Item = &'a str> + Clone,
) {
    let counts =
        format!("{} keys would be put, and {} deleted", put.clone().count(), deleted.clone().count());
    for (what, key) in put.map(|key| ("put", key)).chain(deleted.map(|key| ("delete", key))) {
        if !output.line(&output.render(&json!({ what: key }), || format!("{what} {}", output.text(key)))) {
            break;
        }
    }
    output.note(&counts);
}

/// Prints the result of a write to many keys.
pub(super) fn print_applied(output: &Output, put: usize, deleted: usize, revisions: &Revisions) {
    let mut response = json!({ "put": put, "deleted": deleted, "revision": revisions.last() });
    if !revisions.is_empty() {
        response["revisions"] = revisions.to_string().into();
    }
    output.print_response(&response, || match revisions.last() {
        Some(revision) => format!("{put} put, {deleted} deleted, revision {revision}"),
        None => "nothing is to be changed".to_owned(),
    });
}

/// Splits the changes into batches that each fit in a transaction. A put that keeps the key's lease gets its own batch,
/// because transactions have no option to keep a lease.
fn into_batches(changes: Vec<Change>) -> VecDeque<Vec<Change>> {
    let (alone, together): (Vec<Change>, Vec<Change>) =
        changes.into_iter().partition(|change| change.lease.is_some());
    let (mut parts, mut bytes) = (VecDeque::new(), 0);
    for change in together {
        bytes += change.bytes();
        match parts.back_mut() {
            Some(part) if Vec::len(part) < TXN_OPS_MAX && bytes <= TXN_BYTES_MAX => part.push(change),
            _ => {
                bytes = change.bytes();
                parts.push_back(vec![change]);
            }
        }
    }
    parts.extend(alone.into_iter().map(|change| vec![change]));
    parts
}

/// Writes one batch of puts and deletes atomically, and returns the new revision, or `None` if one of the keys has
/// changed since it was read. `operation` names the command for the audit log.
async fn write_batch(
    client: &Client,
    output: &Output,
    part: &[Change],
    operation: Option<&str>,
) -> Result<Option<u64>, WriteError> {
    let [change @ Change { op: Op::Put(put), lease: Some(lease), .. }] = part else {
        return transact(client, part, operation).await;
    };
    let mut put = put.clone();
    if !put.content_type.as_deref().is_none_or(is_kept_by_put) {
        let op = Op::Put(PutOp { lease: Some(*lease), ..put.clone() });
        match transact(client, &[Change { op, ..change.clone() }], operation).await {
            // Fall back to a plain PUT: a transaction cannot name the private lease of a key with a TTL, or another
            // caller's lease.
            Err(error)
                if error.cause().problem().is_some_and(|problem| matches!(problem.status, 403 | 404)) => {}
            outcome => return outcome,
        }
        output.note(&format!(
            "to keep its lease, `{}` gets the content type {OCTET_STREAM}",
            output.escaped(&put.key)
        ));
        put.content_type = Some(OCTET_STREAM.to_owned());
    }
    let request = match &put.value {
        Some(value) => client.put(put.key.as_str(), value),
        None => {
            let bytes = put.value_base64.as_deref().and_then(base64::decode).unwrap_or_default();
            client.put_raw(put.key.as_str(), put.content_type.as_deref().unwrap_or(OCTET_STREAM), bytes)
        }
    };
    match request.if_revision(change.revision).keep_lease().send(operation).await {
        Ok(done) => Ok(Some(done.revision)),
        Err(error) if error.cause().code() == Some(Code::PreconditionFailed) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether a PUT request stores its body under this content type. Values of any other content type can only be
/// stored by a transaction.
fn is_kept_by_put(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    !matches!(essence.as_str(), "" | "application/x-www-form-urlencoded" | "multipart/form-data")
}

async fn transact(
    client: &Client,
    part: &[Change],
    operation: Option<&str>,
) -> Result<Option<u64>, WriteError> {
    let condition = |change: &Change| Condition {
        key: Some(change.key.clone()),
        revision: Some(change.revision),
        ..Condition::default()
    };
    let request = TxnRequest {
        conditions: part.iter().map(condition).collect(),
        then: part.iter().map(|change| change.op.clone()).collect(),
        otherwise: Vec::new(),
    };
    let mut request = with_json(Method::POST, "/v1/txn".to_owned(), Retry::Deduplicated, &request)?;
    request.headers.extend(operation.map(|name| (header::OPERATION, name.to_owned())));
    let response: TxnAnswer = client.write(&request).await?;
    Ok(response.succeeded.then_some(response.revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(items: &[(&str, &str, u64)]) -> BTreeMap<String, Item> {
        let item = |(key, value, revision): &(&str, &str, u64)| {
            let text = format!(
                r#"{{"key":"{key}","value":{value},"revision":{revision},"create_revision":1,"version":1}}"#
            );
            ((*key).to_owned(), serde_json::from_str(&text).unwrap())
        };
        items.iter().map(item).collect()
    }

    #[test]
    fn only_differences_are_written_with_compare_and_swap() {
        let now = items(&[("same", "1.0", 3), ("other", "1", 4), ("new", "1", 5)]);
        let wanted = items(&[("same", "1.0", 1), ("other", "2", 1), ("gone", "3", 1)]);
        let all = changes(&now, wanted);
        let said: Vec<_> = all
            .iter()
            .map(|change| (change.key.as_str(), change.revision, matches!(change.op, Op::Delete(_))))
            .collect();
        assert_eq!(said, [("gone", 0, false), ("other", 4, false), ("new", 5, true)]);
    }

    #[test]
    fn parts_fit_into_transactions() {
        let value = "1".repeat(300 << 10);
        let (large, small): (Vec<String>, Vec<String>) =
            ((0..7).map(|at| format!("l{at}")).collect(), (0..300).map(|at| format!("s{at}")).collect());
        let all: Vec<(&str, &str, u64)> = large
            .iter()
            .map(|key| (&key[..], &value[..], 1))
            .chain(small.iter().map(|key| (&key[..], "1", 1)))
            .collect();
        let mut now = items(&[("l0", "2", 5)]);
        now.get_mut("l0").unwrap().lease = Some(7);
        let parts = into_batches(changes(&now, items(&all)));
        let sizes: Vec<usize> = parts.iter().map(Vec::len).collect();
        assert_eq!(sizes, [3, 3 + 125, 128, 47, 1]);
        assert!(parts.iter().all(|part| part.iter().map(Change::bytes).sum::<usize>() <= TXN_BYTES_MAX));
        assert!(parts.back().unwrap()[0].lease == Some(7));
    }
}
