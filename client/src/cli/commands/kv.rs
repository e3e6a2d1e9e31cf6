//! `balsa get`, `balsa put`, `balsa delete` and `balsa increment`.

use super::lock_holder;
use crate::cli::args::{Condition, DeleteArgs, Format, GetArgs, PutArgs};
use crate::cli::error::CliError;
use crate::cli::files::{input, value};
use crate::cli::output::Output;
use crate::cli::requests::{permitted, revisions};
use crate::{Client, Put, Raw};
use balsa_wire::access::Right;
use balsa_wire::kv::{Item, PutAnswer};
use serde_json::value::RawValue;
use std::time::Duration;

/// The timeout of the optional read that checks a put for likely mistakes.
const WARNING_TIMEOUT: Duration = Duration::from_secs(1);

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

pub(super) async fn put(client: &Client, output: &Output, mut args: PutArgs) -> Result<(), CliError> {
    if args.plain {
        args.content_type = Some("text/plain".to_owned());
    }
    let given = args.value.as_deref().unwrap_or_default();

    let (request, json) = put_request(client, given, &args)?;
    let done = with_put_flags(request, &args)?.await?;
    output.written(&done);

    if let Ok(Some(old)) = tokio::time::timeout(WARNING_TIMEOUT, replaced_item(client, &done)).await {
        // A user who has typed the quotes means a JSON string.
        let became_string = args.content_type.is_none()
            && json.as_ref().is_none_or(|json| json.get().starts_with('"') && json.get() != given);
        if became_string && old.content_type.is_some() {
            output.note("warning: the key held plain text, and is now a JSON string, which etcd clients read with quotes; use --plain to avoid that");
        }
    }
    if let Some(hint) = value::hint(given, json.as_deref()) {
        output.note(&hint);
    }
    Ok(())
}

/// Reads the value, for which `given` is the argument, and starts the request. If no flag says how to store
/// the value, also returns the JSON that it has become.
fn put_request(
    client: &Client,
    given: &str,
    args: &PutArgs,
) -> Result<(Put, Option<Box<RawValue>>), CliError> {
    let is_piped = given == "-" && args.file.is_none();
    let bytes = match &args.file {
        Some(file) if args.content_type.is_some() => input::bytes_in(file)?,
        Some(file) => input::value_in(file)?,
        None if is_piped => input::value()?,
        None => given.as_bytes().to_vec(),
    };

    let key = args.key.as_str();
    let is_json = |kind: &str| kind.split(';').next().is_some_and(|kind| kind.trim() == "application/json");
    Ok(match &args.content_type {
        Some(kind) if is_json(kind) => (client.put(key, &value::only_json(bytes)?), None),
        Some(kind) => (client.put_raw(key, kind, bytes), None),
        None if args.text => (client.put(key, &value::text(bytes, is_piped)?), None),
        None => {
            let advice = if is_piped {
                "correct it, or store it as text with --text".to_owned()
            } else {
                format!("{}, or use --text", value::QUOTE_IT)
            };
            let json = value::json(bytes, &advice)?;
            (client.put(key, &json), Some(json))
        }
    })
}

fn with_put_flags(mut request: Put, args: &PutArgs) -> Result<Put, CliError> {
    request = match args.condition.chosen() {
        Some(Condition::Revision(revision)) => request.if_revision(revision),
        Some(Condition::Absent) => request.if_absent(),
        Some(Condition::Exists) => request.if_exists(),
        None => request,
    };

    if let Some(ttl) = args.ttl {
        request = request.ttl(ttl);
    }
    if args.keep_ttl {
        request = request.keep_lease();
    }
    if let Some(lease) = args.lease {
        request = request.lease(lease);
    }

    if args.prev {
        request = request.prev();
    }
    if let Some(name) = &args.fence {
        request = request.fence(lock_holder::fence(name)?);
    }
    Ok(request)
}

/// Reads the item that a put has replaced, unless the audit log would record that read as denied.
async fn replaced_item(client: &Client, put: &PutAnswer) -> Option<Item> {
    let readable = permitted::prefixes(client, &[Right::Read]).await;
    if !readable.iter().any(|prefix| put.key.starts_with(prefix)) {
        return None;
    }

    let before = put.revision.checked_sub(1).filter(|revision| *revision > 0)?;
    client.get(&put.key).at_revision(before).stale().await.ok()?
}

pub(super) async fn delete(client: &Client, output: &Output, args: DeleteArgs) -> Result<(), CliError> {
    if args.if_revision.is_some() && args.keys.len() > 1 {
        return Err(CliError::Usage("--if-revision is for a single key".to_owned()));
    }

    for key in args.keys {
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
        output.deleted(&request.await?);
    }
    Ok(())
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
