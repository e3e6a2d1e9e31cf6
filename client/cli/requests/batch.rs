//! Multi-key writes: computes the changes between two states, and writes them in atomic batches.
//!
//! Every change is a compare-and-swap on the revision that was read, so a concurrent write is never
//! overwritten. A batch is one bulk write.

use super::keys::{Items, is_same};
use crate::output::Output;
use balsa_client::internal::Retry;
use balsa_client::internal::with_json;
use balsa_client::{Client, WriteError};
use balsa_wire::bulk::{self, BulkAnswer, BulkChange, BulkRequest, Unchanged};
use balsa_wire::kv::Item;
use balsa_wire::prefixes::QuotaEffect;
use balsa_wire::problem::Code;
use balsa_wire::revisions::Revisions;
use balsa_wire::txn::{Condition, KeyOp, Op, PutOp, TxnAnswer, TxnRequest};
use balsa_wire::{base64, header};
use reqwest::Method;
use serde_json::json;
use std::collections::VecDeque;

const OCTET_STREAM: &str = "application/octet-stream";

/// A put or delete of one key.
pub(crate) struct Change {
    pub(crate) key: String,
    /// The item that was read, or `None` if the key did not exist.
    pub(crate) old: Option<Item>,
    /// The new value, or `None` to delete the key.
    pub(crate) new: Option<Item>,
}

impl Change {
    /// Returns the revision that the key must still have, or 0 if it must not exist.
    fn revision(&self) -> u64 {
        self.old.as_ref().map_or(0, |old| old.revision)
    }

    /// Returns the lease that a put keeps.
    fn lease(&self) -> Option<u64> {
        self.old.as_ref()?.lease.filter(|_| self.new.is_some())
    }

    /// Returns the put operation, or `None` for a delete.
    fn put(&self) -> Option<PutOp> {
        let item = self.new.clone()?;

        // A node shows raw text as a JSON string, but a write must send all raw values in base64.
        let text = item.content_type.as_ref().and_then(|_| item.json::<String>().ok());
        Some(PutOp {
            key: self.key.clone(),
            value: item.value.filter(|_| item.content_type.is_none()),
            value_base64: text.map(|text| base64::encode(text.as_bytes())).or(item.value_base64),
            content_type: item.content_type,
            lease: self.lease(),
        })
    }

    /// Returns the size of the new value as it is stored.
    pub(crate) fn value_bytes(&self) -> usize {
        let Some(put) = self.put() else { return 0 };
        match put.value {
            Some(json) => json.get().len(),
            None => put.value_base64.map_or(0, |text| text.trim_end_matches('=').len() * 3 / 4),
        }
    }
}

/// Returns the puts and then the deletes that turn the current keys and values, `now`, into the desired ones,
/// `wanted`.
pub(crate) fn changes(mut now: Items, wanted: Items) -> Vec<Change> {
    let mut all = Vec::new();
    for (key, new) in wanted {
        let old = now.remove(&key);
        if !old.as_ref().is_some_and(|old| is_same(old, &new)) {
            all.push(Change { key, old, new: Some(new) });
        }
    }

    all.extend(now.into_iter().map(|(key, old)| Change { key, old: Some(old), new: None }));
    all
}

/// Replaces the value of one key, unless the key has changed since `old` was read. Returns the new revision,
/// or `None` on a conflict.
pub(crate) async fn replace(
    client: &Client,
    output: &Output,
    old: Option<&Item>,
    new: Item,
) -> Result<Option<u64>, WriteError> {
    let change = Change { key: new.key.clone(), old: old.cloned(), new: Some(new) };
    let Some(mut put) = change.put().filter(|put| put.lease.is_some()) else {
        return transact(client, &change).await;
    };

    // A PUT request can keep any lease. It would lose this content type, though, so try a transaction first.
    if !put.content_type.as_deref().is_none_or(is_kept_by_put) {
        match transact(client, &change).await {
            // Fall back to a plain PUT: a transaction cannot name the private lease of a key with a TTL, or
            // another caller's lease.
            Err(error)
                if error.cause().problem().is_some_and(|problem| matches!(problem.status, 403 | 404)) => {}
            outcome => return outcome,
        }

        let key = output.escaped(&put.key);
        output.note(&format!("to keep its lease, `{key}` gets the content type {OCTET_STREAM}"));
        put.content_type = Some(OCTET_STREAM.to_owned());
    }

    let request = match &put.value {
        Some(value) => client.put(put.key.as_str(), value),
        None => {
            let bytes = put.value_base64.as_deref().and_then(base64::decode).unwrap_or_default();
            let content_type = put.content_type.as_deref().unwrap_or(OCTET_STREAM);
            client.put_raw(put.key.as_str(), content_type, bytes)
        }
    };
    let done = request.if_revision(change.revision()).keep_lease().await;
    unless_conflict(done.map(|done| done.revision))
}

/// Writes one change as a transaction. Returns its revision, or `None` on a conflict.
async fn transact(client: &Client, change: &Change) -> Result<Option<u64>, WriteError> {
    let condition = Condition {
        key: Some(change.key.clone()),
        revision: Some(change.revision()),
        ..Condition::default()
    };
    let op = change.put().map_or_else(|| Op::Delete(KeyOp { key: change.key.clone() }), Op::Put);
    let body = TxnRequest { conditions: vec![condition], then: vec![op], otherwise: Vec::new() };

    let request = with_json(Method::POST, "/v1/txn".to_owned(), Retry::Deduplicated, &body)?;
    let response: TxnAnswer = client.write(&request).await?;
    Ok(response.succeeded.then_some(response.revision))
}

/// Writes the batches of a command.
pub(crate) struct Writer<'a> {
    pub(crate) client: &'a Client,
    pub(crate) output: &'a Output,
    /// The name of the command, for the audit log.
    pub(crate) operation: &'a str,
}

impl Writer<'_> {
    /// Writes a batch, optionally on the condition that a prefix is unchanged. Returns its revision, or `None`
    /// if a key has changed since it was read.
    pub(crate) async fn write(
        &self,
        batch: &[&Change],
        unchanged: Option<Unchanged>,
    ) -> Result<Option<u64>, WriteError> {
        let mut body = bulk_request(batch);
        body.unchanged = unchanged;
        let mut request = with_json(Method::POST, "/v1/bulk".to_owned(), Retry::Deduplicated, &body)?;
        request.headers.push((header::OPERATION, self.operation.to_owned()));
        unless_conflict(self.client.write::<BulkAnswer>(&request).await.map(|done| done.revision))
    }

    /// Fails if the cluster would reject a batch for its permissions, limits or space, and returns its
    /// effects on the quotas.
    pub(crate) async fn dry_run(&self, batch: &[&Change]) -> Result<Vec<QuotaEffect>, WriteError> {
        let mut body = bulk_request(batch);
        body.dry_run = true;
        let request = with_json(Method::POST, "/v1/bulk".to_owned(), Retry::Idempotent, &body)?;
        Ok(self.client.write::<BulkAnswer>(&request).await?.quotas)
    }
}

fn bulk_request(batch: &[&Change]) -> BulkRequest {
    let mut request = BulkRequest::default();
    for change in batch {
        let put = change.put().unwrap_or_default();
        let mut sent = BulkChange::default();
        sent.key.clone_from(&change.key);
        sent.revision = change.revision();
        sent.delete = change.new.is_none();
        sent.value = put.value;
        sent.value_base64 = put.value_base64;
        sent.content_type = put.content_type;
        request.changes.push(sent);
    }
    request
}

fn unless_conflict(written: Result<u64, WriteError>) -> Result<Option<u64>, WriteError> {
    match written {
        Err(error) if error.cause().code() == Some(Code::PreconditionFailed) => Ok(None),
        written => written.map(Some),
    }
}

/// Splits the changes into batches that each fit into a bulk write.
pub(crate) fn into_batches<'a>(changes: impl IntoIterator<Item = &'a Change>) -> VecDeque<Vec<&'a Change>> {
    let mut batches: VecDeque<Vec<&Change>> = VecDeque::new();
    let mut batch_bytes = 0;
    for change in changes {
        let bytes = counted_bytes(change);
        match batches.back_mut() {
            Some(batch) if batch.len() < bulk::CHANGES_MAX && batch_bytes + bytes <= bulk::BYTES => {
                batch.push(change);
                batch_bytes += bytes;
            }
            _ => {
                batches.push_back(vec![change]);
                batch_bytes = bytes;
            }
        }
    }
    batches
}

/// Returns the size with which a change counts towards the limit of a bulk write.
fn counted_bytes(change: &Change) -> usize {
    let content_type = change.new.as_ref().and_then(|new| new.content_type.as_ref());
    change.value_bytes() + change.key.len() + content_type.map_or(0, String::len)
}

/// Returns whether a PUT request stores its body under this content type. Values of any other content type
/// can only be stored by a transaction.
fn is_kept_by_put(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    !matches!(essence.as_str(), "" | "application/x-www-form-urlencoded" | "multipart/form-data")
}

/// Prints the result of a dry run.
pub(crate) fn print_planned<'a>(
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
pub(crate) fn print_applied(output: &Output, put: usize, deleted: usize, revisions: &Revisions) {
    let mut response = json!({ "put": put, "deleted": deleted, "revision": revisions.last() });
    if !revisions.is_empty() {
        response["revisions"] = revisions.to_string().into();
    }
    output.print_receipt(&response, || match revisions.last() {
        Some(revision) => format!("{put} put, {deleted} deleted, revision {revision}"),
        None => "nothing is to be changed".to_owned(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::value::{json_item, string};
    use serde_json::value::RawValue;

    fn items(items: &[(&str, &str, u64)]) -> Items {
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
        let all = changes(now, wanted);
        let said: Vec<_> =
            all.iter().map(|change| (change.key.as_str(), change.revision(), change.new.is_none())).collect();
        assert_eq!(said, [("gone", 0, false), ("other", 4, false), ("new", 5, true)]);
    }

    #[test]
    fn batches_fit_into_their_writes() {
        let value = "1".repeat(300 << 10);
        let (large, small): (Vec<String>, Vec<String>) =
            ((0..11).map(|at| format!("l{at}")).collect(), (0..300).map(|at| format!("s{at}")).collect());
        let all: Vec<(&str, &str, u64)> = large
            .iter()
            .map(|key| (&key[..], &value[..], 1))
            .chain(small.iter().map(|key| (&key[..], "1", 1)))
            .collect();
        let mut now = items(&[("l0", "2", 5)]);
        now.get_mut("l0").unwrap().lease = Some(7);
        assert_eq!(batch_sizes(&changes(now, items(&all))), [10, 301]);
    }

    /// Returns the creation of a key with a JSON value of this size.
    fn creation(key: &str, value_bytes: usize) -> Change {
        let value = RawValue::from_string("1".repeat(value_bytes)).unwrap();
        Change { key: key.to_owned(), old: None, new: Some(json_item(key.to_owned(), value)) }
    }

    fn batch_sizes(changes: &[Change]) -> Vec<usize> {
        into_batches(changes).iter().map(Vec::len).collect()
    }

    #[test]
    fn a_batch_is_split_only_beyond_its_number_of_changes() {
        let changes = Vec::from_iter((0..=bulk::CHANGES_MAX).map(|_| creation("k", 1)));
        assert_eq!(batch_sizes(&changes[..bulk::CHANGES_MAX]), [bulk::CHANGES_MAX]);
        assert_eq!(batch_sizes(&changes), [bulk::CHANGES_MAX, 1]);
    }

    #[test]
    fn a_batch_is_split_only_beyond_its_size() {
        let text = || {
            let item = json_item("t".to_owned(), string("abc").unwrap());
            let new = Some(Item { content_type: Some("a/b".to_owned()), ..item });
            Change { key: "t".to_owned(), old: None, new }
        };

        // The keys and the content type count too.
        let value_bytes_max = bulk::BYTES - ["k", "t", "a/b", "abc"].concat().len();
        assert_eq!(batch_sizes(&[creation("k", value_bytes_max), text()]), [2]);
        assert_eq!(batch_sizes(&[creation("k", value_bytes_max + 1), text()]), [1, 1]);
    }

    #[test]
    fn the_padding_of_base64_does_not_count_towards_the_size_of_a_raw_value() {
        for text in ["", "a", "ab", "abc", "abcd"] {
            let item = json_item("t".to_owned(), string(text).unwrap());
            let new = Some(Item { content_type: Some("a/b".to_owned()), ..item });
            assert_eq!(Change { key: "t".to_owned(), old: None, new }.value_bytes(), text.len());
        }
    }

    #[test]
    fn the_change_that_starts_a_batch_counts_towards_its_size() {
        let changes = [1, bulk::BYTES - "k".len(), 1, 1].map(|bytes| creation("k", bytes));
        assert_eq!(batch_sizes(&changes), [1, 1, 2]);
    }

    #[test]
    fn another_content_type_or_other_bytes_are_a_change() {
        let item = |content_type: &str, encoded: &str| {
            let item = Item {
                value: None,
                value_base64: Some(encoded.to_owned()),
                content_type: Some(content_type.to_owned()),
                ..json_item("k".to_owned(), Box::default())
            };
            Items::from([("k".to_owned(), item)])
        };
        assert!(changes(item("a/b", "/w=="), item("a/b", "/w==")).is_empty());
        assert_eq!(changes(item("a/b", "/w=="), item("a/c", "/w==")).len(), 1);
        assert_eq!(changes(item("a/b", "/w=="), item("a/b", "/g==")).len(), 1);
    }
}
