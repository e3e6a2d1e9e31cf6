//! The contents of the file or directory that `balsa sync` writes.

use crate::args::{FileFormat, SyncArgs};
use crate::error::CliError;
use crate::files::formats;
use crate::files::synced_directory::Files;
use crate::requests::keys;
use balsa_client::{Client, Snapshot};
use balsa_wire::kv::Item;

pub(super) enum Contents {
    File(Vec<u8>),
    Directory(Files),
}

/// Returns the file for a snapshot, or the input of `--render`. Returns `None` if keys are required and
/// missing.
pub(super) async fn render(
    client: &Client,
    args: &SyncArgs,
    snapshot: &Snapshot,
) -> Result<Option<Contents>, CliError> {
    let SyncArgs { prefix, file, format, nested, raw, allow_empty, .. } = args;
    if *raw {
        let contents = match snapshot.items.get("") {
            Some(item) => Contents::File(bytes_of(client, item).await),
            None if *allow_empty => Contents::File(Vec::new()),
            None => return Ok(None),
        };
        return Ok(Some(contents));
    }

    if snapshot.items.keys().any(|name| name.contains(char::REPLACEMENT_CHARACTER)) {
        keys::read(client, prefix, None).await?; // fails for a key that is not UTF-8
    }

    let named = snapshot.items.iter().map(|(name, item)| Item { key: name.clone(), ..Item::clone(item) });
    let mut items: Vec<Item> = named.collect();
    let has_key_or_folder = items.iter().any(|item| item.key.is_empty() || item.key.starts_with('/'));
    if prefix.ends_with(|c| c != '/') && has_key_or_folder {
        return Err(CliError::Failed(format!(
            "`{prefix}` is a key or a folder; use --raw for a key, or add a slash for a folder"
        )));
    }

    items.retain(|item| !keys::is_folder_marker(item));
    if items.is_empty() && !allow_empty {
        return Ok(None);
    }

    if args.is_directory() {
        let mut files = Files::new();
        for Item { key: name, .. } in items {
            let bytes = bytes_of(client, &snapshot.items[&name]).await;
            files.insert(name, bytes);
        }
        return Ok(Some(Contents::Directory(files)));
    }

    if let Some(item) = items.iter().find(|item| item.value.is_none()) {
        return Err(CliError::Failed(format!(
            "the value of `{prefix}{}` is not text; only --raw or a directory can hold it",
            item.key
        )));
    }

    // The render command reads JSON, whatever the name of the file.
    let by_name = formats::by_name(file).filter(|_| args.render.is_none());
    let format = format.or(by_name).unwrap_or(FileFormat::Json);
    let text =
        formats::write(&items, format, *nested).map_err(|error| CliError::Failed(format!("{error:#}")))?;
    Ok(Some(Contents::File(text.into_bytes())))
}

/// Returns a string without its quotes, and any other value as it was stored.
async fn bytes_of(client: &Client, item: &Item) -> Vec<u8> {
    // A watch event turns a carriage return between the parts of a JSON value into a line feed.
    if item.value.as_ref().is_some_and(|json| json.get().contains("\n\n"))
        && let Ok(Some(stored)) = client.get(&item.key).raw().await
        && stored.revision == item.revision
    {
        return stored.bytes.into();
    }
    keys::file_bytes(item)
}
