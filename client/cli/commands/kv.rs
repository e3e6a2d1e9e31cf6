//! `balsa get`, `balsa delete` and `balsa increment`.

use super::lock_holder;
use crate::args::{DeleteArgs, Format, GetArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::requests::revisions;
use balsa_client::{Client, Raw};
use balsa_wire::kv::DeleteAnswer;
use balsa_wire::txn::{Deleted, OpResult};
use std::collections::HashSet;
use std::time::Duration;

/// The most operations that a transaction can have.
const DELETE_BATCH_KEYS: usize = 128;

pub(super) async fn get(client: &Client, output: &Output, args: GetArgs) -> Result<(), CliError> {
    // A revision from one prefix's kept history says nothing about the times of another, so use their common
    // prefix.
    let at = revisions::resolve_if_given(client, output, args.revision, common_prefix(&args.keys)).await?;
    for key in &args.keys {
        get_one(client, output, key, at, &args).await?;
    }
    Ok(())
}

/// Returns the longest of the first key's folders that all keys start with, or else the empty prefix. The
/// whole first key counts as a folder.
fn common_prefix(keys: &[String]) -> &str {
    let first = keys.first().map_or("", String::as_str);
    let ends = first.match_indices('/').map(|(at, _)| at + 1).chain([first.len()]);
    let mut candidates = ends.map(|end| &first[..end]);
    candidates.rfind(|prefix| keys.iter().all(|key| key.starts_with(prefix))).unwrap_or_default()
}

async fn get_one(
    client: &Client,
    output: &Output,
    key: &str,
    at: Option<u64>,
    args: &GetArgs,
) -> Result<(), CliError> {
    let mut request = client.get(key);
    if args.stale {
        request = request.stale();
    }
    if let Some(revision) = at {
        request = request.at_revision(revision);
    }

    let wants_bytes = args.raw || args.text || args.line || args.exact;
    if wants_bytes {
        if let Some(found) = request.raw().await? {
            print_bytes(output, &found, args);
            return Ok(());
        }
    } else if let Some(item) = request.await? {
        output.item(&item);
        if item.value_base64.is_some() && output.format() == Format::Text {
            output.note("the value is not text, so this is base64; --raw prints its bytes");
        }
        return Ok(());
    }

    let Some(default) = &args.default else { return Err(CliError::NoKey { key: key.to_owned(), at }) };
    output.line(default);
    Ok(())
}

/// Prints a value in the form that `--raw`, `--text`, `--line` or `--exact` selects.
fn print_bytes(output: &Output, found: &Raw, args: &GetArgs) {
    let is_json = found.content_type == "application/json";
    match serde_json::from_slice::<String>(&found.bytes) {
        Ok(string) if is_json && args.exact => output.bytes(string.as_bytes()),
        Ok(string) if is_json && !args.raw => output.line(&output.multiline(&string)),
        _ if args.line => {
            let text = String::from_utf8_lossy(&found.bytes);
            output.line(&output.multiline(text.trim_end_matches(['\n', '\r'])))
        }
        _ if args.text && output.is_terminal() => output.document(&String::from_utf8_lossy(&found.bytes)),
        _ => output.bytes(&found.bytes),
    };
}

pub(super) async fn delete(client: &Client, output: &Output, args: DeleteArgs) -> Result<(), CliError> {
    if args.if_revision.is_some() && args.keys.len() > 1 {
        return Err(CliError::Usage("--if-revision is for a single key".to_owned()));
    }

    // An earlier key must not be deleted before a later one fails. Without read permission, only the deletion can tell.
    for key in args.keys.iter().skip(1) {
        if let Some(mistake) = mistake_if_absent(key)
            && matches!(client.get(key).await, Ok(None))
        {
            return Err(mistake);
        }
    }

    let is_plain = args.if_revision.is_none() && !args.if_exists && !args.prev && args.fence.is_none();
    let mut rest = &args.keys[..];
    while !rest.is_empty() {
        let batch = &rest[..if is_plain { batch_length(rest) } else { 1 }];
        if batch.len() == 1 || !delete_batch(client, output, batch).await? {
            for key in batch {
                delete_one(client, output, key, &args).await?;
            }
        }
        rest = &rest[batch.len()..];
    }
    Ok(())
}

/// Returns how many of the first keys one transaction can delete, and at least 1. A transaction writes each key
/// once, and a name that may be a mistake must fail before the next one is deleted.
fn batch_length(keys: &[String]) -> usize {
    let mut seen = HashSet::new();
    let fitting = keys.iter().take(DELETE_BATCH_KEYS);
    fitting.take_while(|key| mistake_if_absent(key).is_none() && seen.insert(*key)).count().max(1)
}

/// Returns `false` if the cluster has rejected the transaction. Single deletes then find the key that is the cause.
async fn delete_batch(client: &Client, output: &Output, keys: &[String]) -> Result<bool, CliError> {
    let done = match keys.iter().fold(client.txn(), |txn, key| txn.delete(key)).await {
        Err(error)
            if error
                .cause()
                .problem()
                .is_some_and(|problem| matches!(problem.status, 400 | 403 | 413 | 414)) =>
        {
            return Ok(false);
        }
        result => result?,
    };

    for result in done.results {
        if let OpResult::Delete(Deleted { key, deleted }) = result {
            output.deleted(&DeleteAnswer { key, deleted, revision: done.revision, prev: None });
        }
    }
    Ok(true)
}

async fn delete_one(client: &Client, output: &Output, key: &str, args: &DeleteArgs) -> Result<(), CliError> {
    let mut request = client.delete(key);
    if let Some(revision) = args.if_revision {
        request = request.if_revision(revision);
    }
    if args.if_exists {
        request = request.if_exists();
    }
    if args.prev {
        request = request.prev();
    }
    if let Some(name) = &args.fence {
        request = request.fence(lock_holder::fence(name)?);
    }

    let done = request.await?;
    if let Some(mistake) = mistake_if_absent(key).filter(|_| !done.deleted) {
        return Err(mistake);
    }
    output.deleted(&done);
    Ok(())
}

/// Returns the error for a name that was probably meant as a pattern or a folder, unless such a key exists.
fn mistake_if_absent(key: &str) -> Option<CliError> {
    let why = if key.contains('*') {
        format!("`{key}` does not exist; its `*` is no wildcard, but part of the name")
    } else if key.ends_with('/') {
        format!("`{key}` is no key; `balsa delete-prefix` deletes the keys of a folder")
    } else {
        return None;
    };
    Some(CliError::Failed(why))
}

pub(super) async fn increment(
    client: &Client,
    output: &Output,
    key: &str,
    by: i64,
    ttl: Option<Duration>,
) -> Result<(), CliError> {
    let done = match ttl {
        Some(ttl) => client.increment_with_ttl(key, by, ttl).await?,
        None => client.increment(key, by).await?,
    };
    output.print_receipt(&done, || done.value.to_string());
    Ok(())
}
