//! `balsa ls`: lists keys like a directory, one level at a time.

use crate::args::LsArgs;
use crate::args::prefix::DELIMITER;
use crate::error::CliError;
use crate::output::Output;
use crate::requests::{permitted, revisions};
use balsa_client::{Client, Range};
use balsa_wire::access::Right;
use serde_json::json;

pub(super) async fn ls(client: &Client, output: &Output, args: LsArgs) -> Result<(), CliError> {
    let requested = args.prefix.as_deref().unwrap_or_default();
    let revision = revisions::resolve_if_given(client, output, args.revision, requested).await?;
    permitted::list(client, output, requested, &[Right::Read], async |prefix| {
        list(client, output, prefix, revision, &args).await
    })
    .await
}

async fn list(
    client: &Client,
    output: &Output,
    prefix: &str,
    revision: Option<u64>,
    args: &LsArgs,
) -> Result<(), CliError> {
    let end = if args.null { "\0" } else { "\n" };
    let mut request = client.range().prefix(prefix);
    if let Some(revision) = revision {
        request = request.revision(revision);
    }
    if args.stale {
        request = request.stale();
    }

    let is_empty = if args.recursive {
        print_keys(output, request, end).await?
    } else {
        print_level(output, request, end).await?
    };
    if is_empty && !prefix.is_empty() {
        output.no_key_with(prefix);
    }
    Ok(())
}

/// Prints all keys of a range, each followed by `end`. Returns whether there are none.
async fn print_keys(output: &Output, mut range: Range, end: &str) -> Result<bool, CliError> {
    let mut is_empty = true;
    while let Some(page) = range.page().await? {
        is_empty &= page.items.is_empty();
        if !output.items(&page.items, false, end) {
            break;
        }
    }
    Ok(is_empty)
}

/// Prints the top-level folders and keys of a range, each followed by `end`. Returns whether there are none.
async fn print_level(output: &Output, mut range: Range, end: &str) -> Result<bool, CliError> {
    let mut is_empty = true;
    while let Some(page) = range.level(DELIMITER).await? {
        // The response has a sorted list of folders and a sorted list of keys. Merge the two lists to print
        // all entries in name order.
        let mut folders = page.folders.iter().peekable();
        let mut items = page.items.iter().peekable();
        loop {
            let next_item = items.peek().copied();
            let next_folder = folders.next_if(|folder| next_item.is_none_or(|item| folder.folder < item.key));

            let is_open = if let Some(folder) = next_folder {
                let more = if folder.more { "+" } else { "" };
                let keys = if folder.keys == 1 && !folder.more { "key" } else { "keys" };
                let line = output.render(&json!(folder), || {
                    format!("{}\t{}{more} {keys}", output.text(&folder.folder), folder.keys)
                });
                output.bytes(format!("{line}{end}").as_bytes())
            } else if let Some(item) = items.next() {
                output.items(std::slice::from_ref(item), false, end)
            } else {
                break;
            };

            if !is_open {
                return Ok(false);
            }
            is_empty = false;
        }
    }
    Ok(is_empty)
}
