//! Files of other programs. Exports of Consul and etcd are loaded. Other well-known formats are rejected by
//! name, because reading them as a JSON object would succeed with the wrong keys or values.

use super::{PLAIN_TEXT, Warnings};
use crate::cli::files::value::{json_item, string};
use anyhow::{Context as _, anyhow, bail, ensure};
use balsa_wire::base64;
use balsa_wire::kv::Item;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Stands for a lease or session of another store, whose ID means nothing here.
const FOREIGN_LEASE: u64 = u64::MAX;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// An entry of `consul kv export`, or of a response of Consul's HTTP API.
#[derive(Deserialize)]
struct ConsulEntry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: u64,
    #[serde(alias = "Value")]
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
pub(super) fn read(text: &str, warnings: &mut Warnings) -> anyhow::Result<Option<Vec<Item>>> {
    if let Ok(fields) = serde_json::from_str::<Fields<'_>>(text) {
        if fields.get("header").is_some_and(|header| has_fields(header, &["cluster_id"])) {
            return etcd(text)
                .map(Some)
                .map_err(|error| anyhow!("this looks like the output of etcdctl, but {error:#}"));
        }
        reject_envelope(text, "json")?;
    }

    let is_array = serde_json::from_str::<Vec<&RawValue>>(text).is_ok();
    if is_array { consul(text, warnings).map(Some) } else { Ok(None) }
}

/// Returns whether a text has the field that every entry of a Consul export has.
pub(super) fn mentions_flags(text: &str) -> bool {
    text.contains("\"flags\"") || text.contains("\"Flags\"")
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

fn consul(text: &str, warnings: &mut Warnings) -> anyhow::Result<Vec<Item>> {
    let entries: Vec<ConsulEntry> =
        serde_json::from_str(text).context("this JSON array is not the output of `consul kv export`")?;

    let load = |ConsulEntry { key, flags, value, session }| {
        if flags != 0 {
            warnings
                .entry("imported without Consul's flags, which Balsa cannot store")
                .or_default()
                .push(key.clone());
        }

        let mut item = bytes_item(key, value).map_err(|error| anyhow!("in this Consul export, {error:#}"))?;
        let content_type = if item.value.is_some() { PLAIN_TEXT } else { "application/octet-stream" };
        item.content_type = Some(content_type.to_owned());
        item.lease = session.filter(|session| !session.is_empty()).map(|_| FOREIGN_LEASE);
        Ok(item)
    };
    entries.into_iter().map(load).collect()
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
