//! The contents of the file that `balsa sync` writes.

use crate::cli::args::{FileFormat, SyncArgs};
use crate::cli::error::CliError;
use crate::cli::formats::{self, Warnings};
use crate::cli::keys;
use crate::{Client, Snapshot};
use balsa_wire::base64;
use balsa_wire::kv::Item;

pub(super) struct Rendered {
    pub(super) contents: Vec<u8>,
    /// The entries that readers of the file would not get as they are stored, in key order.
    pub(super) warnings: Warnings,
}

/// Returns the file for a snapshot, or `None` if there are no keys.
pub(super) async fn render(
    client: &Client,
    args: &SyncArgs,
    snapshot: &Snapshot,
) -> Result<Option<Rendered>, CliError> {
    let SyncArgs { prefix, file, format, nested, raw, .. } = args;
    if *raw {
        let Some(item) = snapshot.items.get("") else { return Ok(None) };
        let contents = bytes_of(client, item).await;
        return Ok(Some(Rendered { contents, warnings: Warnings::new() }));
    }
    if snapshot.items.keys().any(|name| name.contains(char::REPLACEMENT_CHARACTER)) {
        keys::read(client, prefix, None).await?; // fails for a key that is not UTF-8
    }
    let named = snapshot.items.iter().map(|(name, item)| Item { key: name.clone(), ..Item::clone(item) });
    let mut items: Vec<Item> = named.collect();
    if prefix.ends_with(|c| c != '/')
        && items.iter().any(|item| item.key.is_empty() || item.key.starts_with('/'))
    {
        return Err(CliError::Failed(format!(
            "`{prefix}` is a key or a folder; use --raw for a key, or add a slash for a folder"
        )));
    }
    if let Some(item) = items.iter().find(|item| item.value.is_none()) {
        return Err(CliError::Failed(format!(
            "the value of `{prefix}{}` is not text; only --raw can write it",
            item.key
        )));
    }
    // Consul marks a folder with an empty value.
    items.retain(|item| {
        !((item.key.is_empty() || item.key.ends_with('/'))
            && item.json::<String>().is_ok_and(|text| text.is_empty()))
    });
    let format = format.or(formats::by_name(file)).unwrap_or(FileFormat::Json);
    let text =
        formats::write(&items, format, *nested).map_err(|error| CliError::Failed(format!("{error:#}")))?;
    let warnings = formats::losses(&items, format);
    Ok((!items.is_empty()).then(|| Rendered { contents: text.into_bytes(), warnings }))
}

/// Returns a string without its quotes, and any other value as it was stored.
async fn bytes_of(client: &Client, item: &Item) -> Vec<u8> {
    let Some(json) = &item.value else {
        return item.value_base64.as_deref().and_then(base64::decode).unwrap_or_default();
    };
    // A watch event turns a carriage return between the parts of a JSON value into a line feed.
    if json.get().contains("\n\n")
        && let Ok(Some(stored)) = client.get(&item.key).raw().await
        && stored.revision == item.revision
    {
        return stored.bytes.into();
    }
    item.json::<String>().unwrap_or_else(|_| json.get().to_owned()).into_bytes()
}
