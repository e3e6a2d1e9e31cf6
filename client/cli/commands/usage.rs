//! `balsa du` and `balsa top`: space by prefix, and traffic by caller.

use crate::error::CliError;
use crate::output::Output;
use crate::output::table::{Cell, size, table};
use crate::requests::permitted;
use balsa_client::Client;
use balsa_wire::access::Right;
use balsa_wire::prefixes::{EACH_FOLDER, PrefixStatus};
use balsa_wire::usage::{Traffic, Usage, UsageAnswer};

pub(super) async fn du(client: &Client, output: &Output, prefix: &str) -> Result<(), CliError> {
    permitted::list(client, output, prefix, &[Right::Read], async |prefix| {
        let usage = client.usage(prefix).await?;
        print_usage(output, prefix, &usage);
        if usage.total.keys == 0 && !prefix.is_empty() {
            output.no_key_with(prefix);
        }

        // The rules only add notes, so a failure to read them is ignored.
        for status in client.prefixes().await.unwrap_or_default() {
            print_rule(output, prefix, &status);
        }
        if usage.more {
            output.note(
                "there are more folders, which count only in the total; use a longer prefix to see them",
            );
        }
        Ok(())
    })
    .await
}

/// Prints a row for each folder below `prefix`, and one for the total.
fn print_usage(output: &Output, prefix: &str, usage: &UsageAnswer) {
    let row = |name: &str, usage: &Usage| {
        vec![
            output.escaped(name).into_owned(),
            usage.keys.to_string(),
            bytes(output, usage.bytes),
            usage.history_versions.to_string(),
            bytes(output, usage.history_bytes),
            output.escaped(usage.largest_key.as_deref().unwrap_or("-")).into_owned(),
        ]
    };

    let folders = usage
        .folders
        .iter()
        .map(|folder| row(if folder.prefix == prefix { "(no folder)" } else { &folder.prefix }, folder));
    let rows = folders.chain([row("(total)", &usage.total)]);
    output.print_response(usage, || {
        render(output, &["prefix", "keys", "bytes", "old versions", "history", "largest key"], rows)
    });
}

/// Prints the quota and the kept history of a rule, if it concerns keys with `prefix`.
fn print_rule(output: &Output, prefix: &str, status: &PrefixStatus) {
    let overlaps = status.prefix.starts_with(prefix) || prefix.starts_with(&status.prefix);
    if !overlaps {
        return;
    }

    let name = output.escaped(&status.prefix);
    if let [Some(size), Some(keys)] = quota_use(output, status)
        && status.keys.is_some()
    {
        output.note(&format!("`{name}` has a quota, and uses {keys} keys and a size of {size}"));
    }
    if let Some(kept) = status.kept_bytes.filter(|kept| *kept > 0 && status.prefix.len() > prefix.len()) {
        output.note(&format!("`{name}` also keeps a history with a size of {}", bytes(output, kept)));
    }
}

pub(super) async fn top(client: &Client, output: &Output, limit: usize) -> Result<(), CliError> {
    let mut top = client.top().await?;
    top.callers.truncate(limit);
    top.prefixes.truncate(limit);

    let row = |first: String, Traffic { per_second, .. }: &Traffic, last: String| {
        vec![
            output.escaped(&first).into_owned(),
            format!("{:.1}", per_second.requests),
            format!("{:.1}", per_second.writes),
            bytes(output, per_second.received_bytes as u64),
            bytes(output, per_second.sent_bytes as u64),
            output.escaped(&last).into_owned(),
        ]
    };
    let head = |first, last| [first, "requests/s", "writes/s", "in/s", "out/s", last];
    output.print_response(&top, || {
        let callers = top.callers.iter().map(|it| row(caller(it), it, prefix(it)));
        let prefixes = top.prefixes.iter().map(|it| row(prefix(it), it, caller(it)));
        [
            render(output, &head("caller", "mostly on"), callers),
            render(output, &head("prefix", "mostly by"), prefixes),
        ]
        .join("\n\n")
    });

    for why in &top.missing {
        output.note(&format!("warning: {}", output.escaped(why)));
    }
    Ok(())
}

fn caller(Traffic { caller, address, .. }: &Traffic) -> String {
    address.as_ref().map_or_else(|| caller.clone(), |address| format!("{caller} at {address}"))
}

fn prefix(traffic: &Traffic) -> String {
    if traffic.prefix.is_empty() { "(none)".to_owned() } else { traffic.prefix.clone() }
}

/// Formats the bytes and the keys of a quota with their limits.
pub(super) fn quota_use(output: &Output, status: &PrefixStatus) -> [Option<String>; 2] {
    let sizes = [status.bytes, status.max_bytes].map(|size| size.map(|size| bytes(output, size)));
    let keys = [status.keys, status.max_keys].map(|keys| keys.map(|keys| keys.to_string()));
    [sizes, keys].map(|pair| match pair {
        [Some(used), Some(limit)] => Some(format!("{used} of {limit}")),
        [None, Some(limit)] if status.prefix == EACH_FOLDER => Some(format!("{limit} each")),
        [None, Some(limit)] => Some(format!("at most {limit}")),
        [used, None] => used,
    })
}

pub(super) fn bytes(output: &Output, bytes: u64) -> String {
    if output.is_terminal() { size(bytes) } else { bytes.to_string() }
}

/// Aligns the columns on a terminal, and separates them by tabs in a pipe.
pub(super) fn render(output: &Output, head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    if output.is_terminal() {
        return table(head, rows.map(|row| row.into_iter().map(Cell::plain).collect())).trim_end().to_owned();
    }
    rows.fold(head.join("\t"), |text, row| text + "\n" + &row.join("\t"))
}
