//! Files of other programs. Exports of Consul and etcd are loaded. Other well-known formats are rejected by
//! name, because reading them as a JSON object would succeed with the wrong keys or values.

use super::{PLAIN_TEXT, Parsed};
use crate::args::{FileFormat, Hazard};
use crate::files::mistakes::Mistakes;
use crate::files::value::{json_item, string};
use anyhow::{Context as _, anyhow, bail, ensure};
use balsa_wire::base64;
use balsa_wire::kv::Item;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Stands for a lease or session of another store, whose ID means nothing here.
const FOREIGN_LEASE: u64 = u64::MAX;

// The filter keeps a folder's marker an empty string, where `from_entries` alone would make it null.
const UNENCODED_ADVICE: &str = "encode it with `printf %s VALUE | base64`, or, if no value in the file is \
                                encoded, convert the file with `jq 'from_entries | (.[] | nulls) = \"\"'`";
const FLAGS: &str = "has flags of Consul, which Balsa cannot store";
const NO_VALUE: &str = "has no field `value`, so it would be empty";
const UNENCODED: &str = "looks like a word instead of base64, and is not text once decoded; encode it with `printf %s VALUE | base64`";
/// The length up to which letters and digits are more likely a word than the base64 of a binary value.
const WORD_BYTES_MAX: usize = 16;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// An entry of `consul kv export`, or of a response of Consul's HTTP API.
#[derive(Deserialize)]
struct ConsulEntry {
    #[serde(alias = "Key")]
    key: String,
    /// Consul always writes this field, but people often omit it.
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    /// The value in base64, or `None` if the field is missing. The HTTP API writes null for an empty value.
    #[serde(alias = "Value", default, deserialize_with = "null_as_empty")]
    value: Option<String>,
    #[serde(alias = "Session")]
    session: Option<String>,
}

/// The output of `etcdctl get -w json`.
#[derive(Deserialize)]
struct EtcdRange {
    #[serde(default)]
    kvs: Vec<EtcdEntry>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct EtcdEntry {
    key: String,
    /// The value in base64. etcdctl omits the field if the value is empty.
    value: Option<String>,
    /// etcdctl omits the field for a key without a lease.
    lease: Option<serde::de::IgnoredAny>,
}

/// Loads another store's export. Returns `None` if the file is in no known foreign format.
pub(super) fn read(text: &str) -> anyhow::Result<Option<Parsed>> {
    if let Ok(fields) = serde_json::from_str::<Fields<'_>>(text) {
        if fields.get("header").is_some_and(|header| has_fields(header, &["cluster_id"])) {
            return etcd(text)
                .map(|items| Some(Parsed::new(FileFormat::Items, items)))
                .map_err(|error| anyhow!("this looks like the output of etcdctl, but {error:#}"));
        }
        reject_envelope(text, "json")?;
    }

    if looks_like_consul(text) { consul(text).map(Some) } else { Ok(None) }
}

/// Returns whether a text is meant as an array of objects with keys, even if it has a syntax error.
fn looks_like_consul(text: &str) -> bool {
    let elements = text.trim_start().strip_prefix('[').unwrap_or_default();
    elements.trim_start().starts_with('{') && (text.contains("\"key\"") || text.contains("\"Key\""))
}

/// Fails if a JSON object is another program's wrapper around keys and values.
pub(super) fn reject_envelope(object: &str, format: &str) -> anyhow::Result<()> {
    match json_format(&serde_json::from_str(object)?) {
        Some(what) => {
            bail!("this looks like {what}; to store each top-level field as a key, use --format {format}")
        }
        None => Ok(()),
    }
}

fn consul(text: &str) -> anyhow::Result<Parsed> {
    let entries: Vec<ConsulEntry> = serde_json::from_str(text).map_err(|error| {
        let advice = if looks_like_consul(text) && has_typed_value(text) {
            format!("; a value is not a string, so {UNENCODED_ADVICE}")
        } else {
            String::new()
        };
        anyhow!("this JSON array is not the output of `consul kv export`: {error}{advice}")
    })?;

    let mut doubts = Mistakes::default();
    let items = entries.into_iter().map(|entry| consul_item(entry, &mut doubts));
    let mut parsed = Parsed::new(FileFormat::Items, items.collect::<anyhow::Result<_>>()?);
    parsed.hazards.extend(doubts.sentences().map(|why| (Hazard::ConsulEntry, why)));
    Ok(parsed)
}

/// Returns whether an entry of a JSON array has a value that is neither a string nor null.
fn has_typed_value(text: &str) -> bool {
    let entries: Vec<Fields<'_>> = serde_json::from_str(text).unwrap_or_default();
    let mut values = entries.iter().filter_map(|entry| entry.get("value").or_else(|| entry.get("Value")));
    values.any(|value| serde_json::from_str::<Option<String>>(value.get()).is_err())
}

/// Decodes an entry as `consul kv import` does, and notes the mistakes of files that are written by
/// hand.
fn consul_item(entry: ConsulEntry, doubts: &mut Mistakes) -> anyhow::Result<Item> {
    let ConsulEntry { key, flags, value, session } = entry;
    let lacks_value = value.is_none() && !key.ends_with('/');
    let is_word = value
        .as_ref()
        .is_some_and(|value| value.len() <= WORD_BYTES_MAX && value.chars().all(char::is_alphanumeric));

    // The `base64` command wraps its output, and Consul skips those line breaks.
    let encoded = value.map(|value| value.replace(['\r', '\n'], ""));
    let mut item = bytes_item(key, encoded)
        .map_err(|error| anyhow!("in this Consul export, {error:#}; {UNENCODED_ADVICE}"))?;

    // Words such as `true` and `8080` are valid base64, but do not decode to text.
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    let text = item.json::<String>().ok().filter(|text| item.value.is_some() && !text.contains(is_binary));

    // Other programs write lists of keys and values too, so an entry without flags must leave no doubt.
    if flags.is_none() {
        let key = &item.key;
        ensure!(!lacks_value, "this JSON array is not a Consul export: `{key}` has no field `value`");
        ensure!(
            text.is_some(),
            "in this JSON array, the value of `{key}` is not text in base64; {UNENCODED_ADVICE}. For a binary \
             value of Consul, add \"flags\": 0"
        );
    }

    let problems = [
        (flags.is_some_and(|flags| flags != 0), FLAGS),
        (lacks_value, NO_VALUE),
        (is_word && text.is_none(), UNENCODED),
    ];
    for (_, problem) in problems.into_iter().filter(|(applies, _)| *applies) {
        doubts.add(problem, &item.key);
    }

    let content_type = if item.value.is_some() { PLAIN_TEXT } else { "application/octet-stream" };
    item.content_type = Some(content_type.to_owned());
    item.lease = session.filter(|session| !session.is_empty()).map(|_| FOREIGN_LEASE);
    Ok(item)
}

fn null_as_empty<'de, D: Deserializer<'de>>(field: D) -> Result<Option<String>, D::Error> {
    Option::<String>::deserialize(field).map(|value| Some(value.unwrap_or_default()))
}

fn etcd(text: &str) -> anyhow::Result<Vec<Item>> {
    let range: EtcdRange = serde_json::from_str(text).context("it is malformed")?;
    ensure!(!range.more, "it is incomplete; export it without --limit");
    ensure!(
        range.kvs.iter().any(|entry| entry.value.is_some()),
        "it has no values; check the prefix, and export it without --keys-only"
    );

    let load = |EtcdEntry { key, value, lease }| {
        let name = base64::decode(&key).and_then(|bytes| String::from_utf8(bytes).ok());
        let item =
            bytes_item(name.with_context(|| format!("the key `{key}` is not UTF-8 in base64"))?, value)?;
        Ok(Item { lease: lease.map(|_| FOREIGN_LEASE), ..item })
    };
    range.kvs.into_iter().map(load).collect()
}

/// Builds an imported item from a base64 value, with an empty content type and in the form in which a node
/// would report it.
fn bytes_item(key: String, encoded: Option<String>) -> anyhow::Result<Item> {
    let bytes = base64::decode(encoded.as_deref().unwrap_or_default());
    let bytes = bytes.with_context(|| format!("the value of `{key}` is not valid base64"))?;
    let value = std::str::from_utf8(&bytes).ok().and_then(|text| string(text).ok());
    let value_base64 = value.is_none().then(|| base64::encode(&bytes));
    Ok(Item { value, value_base64, content_type: Some(String::new()), ..json_item(key, Box::default()) })
}

fn has_fields(object: &RawValue, names: &[&str]) -> bool {
    let fields = serde_json::from_str::<Fields<'_>>(object.get());
    fields.is_ok_and(|fields| names.iter().all(|name| fields.contains_key(*name)))
}

/// Identifies a known foreign JSON format that wraps its keys and values in an envelope, and returns the
/// format's name.
fn json_format(fields: &Fields<'_>) -> Option<&'static str> {
    let has = |names: &[&str]| names.iter().all(|name| fields.contains_key(*name));
    let lists = |field: &str, names: &[&str]| {
        let list = fields.get(field).and_then(|list| serde_json::from_str::<Vec<&RawValue>>(list.get()).ok());
        list.is_some_and(|list| list.first().is_some_and(|first| has_fields(first, names)))
    };

    let formats = [
        (has(&["action", "node"]), "a response of the etcd v2 API"),
        (
            has(&["request_id", "lease_duration", "data"]),
            "a response of Vault, whose values are under `data`",
        ),
        (has(&["apiVersion", "kind", "metadata"]), "a Kubernetes object"),
        (lists("Parameters", &["Name", "Value"]), "a list from AWS Parameter Store"),
        (has(&["ARN", "SecretString"]), "a secret from AWS Secrets Manager"),
        (lists("items", &["key"]), "a list of items from Azure App Configuration or from Balsa's HTTP API"),
        (
            has(&["key"]) && fields.len() <= 3 && (has(&["value"]) || has(&["value_base64"])),
            "a single item, which --format items imports",
        ),
    ];
    formats.into_iter().find_map(|(matches, what)| matches.then_some(what))
}
