//! The contents of the file that `balsa sync` writes.

use crate::cli::args::{FileFormat, SyncArgs};
use crate::cli::error::CliError;
use crate::cli::formats::{self, Warnings};
use crate::cli::keys;
use crate::{Client, Snapshot};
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
        // A watch event does not preserve the line breaks between the parts of a JSON value.
        let Some(found) = client.get(prefix).raw().await? else { return Ok(None) };
        let text = serde_json::from_slice::<String>(&found.bytes)
            .ok()
            .filter(|_| found.content_type == "application/json");
        let contents = text.map_or_else(|| found.bytes.to_vec(), String::into_bytes);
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
