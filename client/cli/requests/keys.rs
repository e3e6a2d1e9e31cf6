//! Reading all keys with a prefix into memory, by their exact names.

use crate::error::CliError;
use balsa_client::Client;
use balsa_wire::kv::Item;
use std::collections::BTreeMap;

/// Items by their keys.
pub(crate) type Items = BTreeMap<String, Item>;

/// Reads all keys with a prefix, at `revision` if one is given. Returns them with the revision of the read.
/// Fails if a key is not valid UTF-8.
pub(crate) async fn read(
    client: &Client,
    prefix: &str,
    revision: Option<u64>,
) -> Result<(Items, u64), CliError> {
    let mut range = client.range().prefix(prefix);
    if let Some(revision) = revision {
        range = range.revision(revision);
    }

    let mut items = Items::new();
    let mut read_at = 0;
    while let Some(page) = range.page().await? {
        read_at = page.revision;
        for item in page.items {
            // etcd clients can write keys that are not UTF-8. The HTTP API shows those with replacement
            // characters, so using the displayed name would merge or rename them. A key that really has such
            // a character is found under its name.
            let key = item.key.clone();
            let is_text = !key.contains(char::REPLACEMENT_CHARACTER) || {
                let same = client.range().start(&key).end(format!("{key}\0")).keys_only();
                !same.revision(read_at).await?.is_empty()
            };
            if !is_text || items.insert(key.clone(), item).is_some() {
                let key = key.escape_debug();
                return Err(CliError::Failed(format!(
                    "the key `{key}` is not UTF-8; use etcdctl or `balsa backup` for it"
                )));
            }
        }
    }
    Ok((items, read_at))
}

/// Removes `prefix` from the keys.
pub(crate) fn relative(found: Items, prefix: &str) -> Vec<Item> {
    found.into_values().map(|item| Item { key: item.key[prefix.len()..].to_owned(), ..item }).collect()
}

/// Returns the keys of the items that pass a filter.
pub(crate) fn matching<'a>(
    items: impl IntoIterator<Item = &'a Item>,
    filter: impl Fn(&Item) -> bool,
) -> impl Iterator<Item = &'a String> {
    items.into_iter().filter(move |item| filter(item)).map(|item| &item.key)
}

/// Returns whether two items have the same content type and exactly the same value.
pub(crate) fn is_same(one: &Item, other: &Item) -> bool {
    let value = |item: &Item| item.value.as_ref().map(|value| value.get().to_owned());
    (value(one), &one.value_base64, &one.content_type)
        == (value(other), &other.value_base64, &other.content_type)
}

/// Returns whether an item only marks a folder, as Consul does with an empty value.
pub(crate) fn is_folder_marker(item: &Item) -> bool {
    let names_folder = item.key.is_empty() || item.key.ends_with('/');
    names_folder && item.json::<String>().is_ok_and(|text| text.is_empty())
}

/// Returns a value as the contents of a file: a string without its quotes, and any other value as it was
/// stored.
pub(crate) fn file_bytes(item: &Item) -> Vec<u8> {
    match &item.value {
        Some(json) => item.json::<String>().unwrap_or_else(|_| json.get().to_owned()).into_bytes(),
        None => item.value_base64.as_deref().and_then(balsa_wire::base64::decode).unwrap_or_default(),
    }
}
