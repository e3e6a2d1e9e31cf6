//! `balsa put`. Unless a flag states the value's type, an existing key keeps its own.

use super::lock_holder;
use crate::args::{Condition, PutArgs};
use crate::error::CliError;
use crate::files::formats::PLAIN_TEXT;
use crate::files::{input, value};
use crate::output::Output;
use crate::requests::permitted;
use balsa_client::{Client, Put, ReadError, WriteError};
use balsa_wire::kv::Item;
use std::path::Path;

const JSON: &str = "application/json";
/// The starts of the paths that a shell passes for `<(command)`, and for standard input.
const OPEN_FILES: [&str; 3] = ["/dev/fd/", "/proc/self/fd/", "/dev/stdin"];

pub(super) async fn run(client: &Client, output: &Output, args: PutArgs) -> Result<(), CliError> {
    let key = args.key.as_str();
    let bytes = read_value(&args)?;
    let content_type =
        args.content_type.as_deref().or(args.plain.then_some(PLAIN_TEXT)).or(args.json.then_some(JSON));

    let request = match content_type {
        Some(kind) if kind.split(';').next().is_some_and(|essence| essence.trim() == JSON) => {
            client.put(key, &value::only_json(&text_of(&bytes, &args)?)?)
        }
        Some(kind) => client.put_raw(key, kind, bytes),
        None if args.text => client.put(key, &text_of(&bytes, &args)?),
        None => untyped_put(client, key, &text_of(&bytes, &args)?, is_argument(&args)).await?,
    };
    output.written(&with_flags(request, &args)?.await?);
    Ok(())
}

fn is_argument(args: &PutArgs) -> bool {
    args.value.as_deref().is_some_and(|value| value != "-")
}

/// Returns the bytes of the argument, the file or standard input.
fn read_value(args: &PutArgs) -> Result<Vec<u8>, CliError> {
    let bytes = match (&args.file, args.value.as_deref().unwrap_or_default()) {
        (Some(file), _) => input::bytes_in(file)?,
        (None, "-") => input::value()?,
        (None, given) => return check_argument(given, args).map(|()| given.into()),
    };

    if matches!(&bytes[..], b"" | b"\n" | b"\r\n") {
        let why = "the input is empty, as after a failed command; to store an empty value, pass '' instead";
        return Err(CliError::Usage(why.to_owned()));
    }
    Ok(bytes)
}

/// Fails if an argument was meant to name a file.
fn check_argument(given: &str, args: &PutArgs) -> Result<(), CliError> {
    let named = given.strip_prefix('@').filter(|file| Path::new(file).is_file());
    let open = OPEN_FILES.iter().any(|start| given.starts_with(start)).then_some(given);
    match named.or(open).filter(|_| !args.text) {
        Some(file) => Err(CliError::Usage(format!(
            "the value names a file; to store its contents, use --file {file}, or to store this text, add --text"
        ))),
        None => Ok(()),
    }
}

/// Decodes a value, without the line break that `echo` or an editor has added.
fn text_of(bytes: &[u8], args: &PutArgs) -> Result<String, CliError> {
    let why = "the value is not UTF-8; use --content-type to store bytes, as in --content-type image/png";
    let text = balsa_wire::text::decode(bytes).ok_or_else(|| CliError::Usage(why.to_owned()))?;

    // By default, a document or a redirected file is stored whole.
    let line = text.strip_suffix('\n').map(|line| line.strip_suffix('\r').unwrap_or(line));
    let is_echoed = |line: &str| !line.contains('\n') && !Path::new("/dev/stdin").is_file();
    let loses_break =
        |line: &&str| !is_argument(args) && (args.file.is_some() || args.text || is_echoed(line));
    Ok(line.filter(loses_break).unwrap_or(&text).to_owned())
}

/// Starts a put with the key's type, or else with the one that the text spells.
async fn untyped_put(client: &Client, key: &str, text: &str, is_argument: bool) -> Result<Put, CliError> {
    // Typed quotes mean a JSON string.
    let is_quoted = serde_json::from_str::<String>(text).is_ok();
    let old = if is_quoted { None } else { current_item(client, key).await? };

    match old.and_then(|old| value::like(&old, text)) {
        // A PUT request cannot have the empty content type of etcd's values.
        Some(Item { content_type: Some(kind), .. }) => {
            Ok(client.put_raw(key, if kind.is_empty() { PLAIN_TEXT } else { &kind }, text.to_owned()))
        }
        Some(Item { value, .. }) => Ok(client.put(key, &value)),
        None => {
            let advice = if is_argument { value::QUOTE_IT } else { "correct it" };
            let json = value::json(text, &format!("{advice}, or use --text"))?;
            value::check_number(&json, "add --text or --json to say which")?;
            Ok(client.put(key, &json))
        }
    }
}

/// Reads the item that a put will replace, unless the audit log would record that read as denied.
async fn current_item(client: &Client, key: &str) -> Result<Option<Item>, WriteError> {
    let not_applied = |error: ReadError| WriteError::NotApplied(error.cause);
    if !permitted::may_read(&client.whoami().await.map_err(not_applied)?, key) {
        return Ok(None);
    }
    client.get(key).await.map_err(not_applied)
}

fn with_flags(mut request: Put, args: &PutArgs) -> Result<Put, CliError> {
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
