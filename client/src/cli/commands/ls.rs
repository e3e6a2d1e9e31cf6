//! `balsa ls`: lists keys like a directory, one level at a time.

use crate::Client;
use crate::cli::args::LsArgs;
use crate::cli::args::prefix::DELIMITER;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::requests::{permitted, revisions};
use balsa_wire::access::Right;
use serde_json::json;

pub(super) async fn ls(client: &Client, output: &Output, args: LsArgs) -> Result<(), CliError> {
    let asked = args.prefix.as_deref().unwrap_or_default();
    let revision = revisions::resolve_if_given(client, output, args.revision, asked).await?;
    permitted::list(client, output, asked, &[Right::Read], async |prefix| {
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
    let mut is_empty = true;
    while args.recursive
        && let Some(page) = request.page().await?
    {
        is_empty &= page.items.is_empty();
        if !output.items(&page.items, false, end) {
            break;
        }
    }
    while !args.recursive
        && let Some(page) = request.level(DELIMITER).await?
    {
        // The response has a sorted list of folders and a sorted list of keys. Merge the two lists to print
        // all entries in name order.
        let (mut folders, mut items) = (page.folders.iter().peekable(), page.items.iter().peekable());
        loop {
            let is_folder = match (folders.peek(), items.peek()) {
                (None, None) => break,
                (Some(folder), Some(item)) => folder.folder < item.key,
                (folder, _) => folder.is_some(),
            };
            is_empty = false;
            let is_open = if is_folder {
                let Some(folder) = folders.next() else { break };
                let more = if folder.more { "+" } else { "" };
                let keys = if folder.keys == 1 && !folder.more { "key" } else { "keys" };
                let line = output.render(&json!(folder), || {
                    format!("{}\t{}{more} {keys}", output.text(&folder.folder), folder.keys)
                });
                output.bytes(format!("{line}{end}").as_bytes())
            } else {
                let Some(item) = items.next() else { break };
                output.items(std::slice::from_ref(item), false, end)
            };
            if !is_open {
                return Ok(());
            }
        }
    }
    if is_empty && !prefix.is_empty() {
        output.no_key_with(prefix);
    }
    Ok(())
}
