//! The `items` file format: one [`Item`] per line (JSON Lines). It is lossless.
//!
//! A line cannot hold the line breaks of a JSON value, so such a value is repeated as a string in
//! `value_text`.

use crate::files::value::json_item;
use crate::output::{json, on_one_line};
use anyhow::{Context as _, bail};
use balsa_wire::base64;
use balsa_wire::kv::Item;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Fields of an exported item that describe its state in the exporting store, and are not imported.
const METADATA: [&str; 5] = ["revision", "create_revision", "version", "lease", "ttl_ms"];

type Fields = BTreeMap<String, Box<RawValue>>;

#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    item: &'a Item,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_text: Option<&'a str>,
}

pub(super) fn write(items: &[Item]) -> String {
    let line = |item: &Item| {
        let value_text = item.value.as_deref().map(RawValue::get).filter(|text| text.contains(['\n', '\r']));
        json(&Line { item, value_text }) + "\n"
    };
    items.iter().map(line).collect()
}

/// Detects the `items` file format: the first line is a JSON object with a `key`, and has a revision or is
/// followed by further lines.
pub(super) fn is_detected(text: &str) -> bool {
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let first = lines.next().and_then(|line| serde_json::from_str::<BTreeMap<String, IgnoredAny>>(line).ok());
    first.is_some_and(|first| {
        first.contains_key("key") && (first.contains_key("revision") || lines.next().is_some())
    })
}

pub(super) fn read(text: &str) -> anyhow::Result<Vec<Item>> {
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    lines.map(|(at, line)| item(line).with_context(|| format!("line {}", at + 1))).collect()
}

fn item(line: &str) -> anyhow::Result<Item> {
    let mut fields: Fields = serde_json::from_str(line)?;
    let key: String = take(&mut fields, "key")?.context("`key` is missing")?;
    let content_type: Option<String> = take(&mut fields, "content_type")?;
    let value_base64: Option<String> = take(&mut fields, "value_base64")?;
    let value_text: Option<String> = take(&mut fields, "value_text")?;
    let mut value = fields.remove("value");
    if let Some(name) = fields.keys().find(|name| !METADATA.contains(&name.as_str())) {
        bail!("the field `{name}` cannot be imported");
    }

    // An exported line's `value_text` (the JSON value with its original line breaks) applies only if it
    // matches the field `value`. If the two differ, the user has edited `value`, which wins.
    if let Some(exact) = value_text
        && value.as_ref().is_some_and(|value| value.get() == on_one_line(exact.clone()))
    {
        value = Some(RawValue::from_string(exact).context("`value_text`")?);
    }

    let lease = fields.get("lease").and_then(|lease| lease.get().parse().ok()).filter(|lease| *lease != 0);
    let item = Item { value, value_base64, content_type, lease, ..json_item(key, Box::default()) };
    let why = match (&item.value, &item.value_base64) {
        (None, None) => "the key has no value",
        (Some(_), Some(_)) => "`value` and `value_base64` cannot be combined",
        (None, Some(text)) if base64::decode(text).is_none() => "`value_base64` is not valid base64",
        (Some(_), None) if item.content_type.is_some() && item.json::<String>().is_err() => {
            "with a `content_type`, `value` must be a string"
        }
        _ => return Ok(item),
    };
    bail!(why)
}

fn take<T: DeserializeOwned>(fields: &mut Fields, name: &str) -> anyhow::Result<Option<T>> {
    let parsed = fields.remove(name).map(|field| serde_json::from_str(field.get()));
    parsed.transpose().with_context(|| format!("`{name}`"))
}
