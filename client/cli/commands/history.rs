//! `balsa history`. The changes to one key come from a replaying watch, and their times and authors from the
//! list of revisions.

use super::watch::line;
use crate::args::prefix::DELIMITER;
use crate::args::{Format, HistoryArgs};
use crate::error::CliError;
use crate::files::line_diff::differing_lines;
use crate::output::Output;
use crate::requests::replay::replay;
use crate::requests::{commits, permitted, revisions};
use balsa_client::{Client, WatchEvent};
use balsa_wire::access::Right;
use balsa_wire::history::RevisionSummary;
use balsa_wire::kv::Item;
use balsa_wire::time::{self, Moment};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Calls `add` for each change to `key`, oldest first and with the previous value. Returns `true` if part of that
/// history was compacted.
async fn changes(client: &Client, key: &str, add: impl FnMut(WatchEvent)) -> Result<bool, CliError> {
    // A read of the key tells the revision at which the watch has to end.
    let newest = client.range().start(key).end(format!("{key}\0")).keys_only().page().await?;
    replay(|| client.watch_key(key).prev(), newest.map_or(0, |page| page.revision), add).await
}

/// Returns the times and authors of `revisions` of a key.
async fn stamps(
    client: &Client,
    key: &str,
    since: Option<Moment>,
    revisions: &BTreeSet<u64>,
) -> Result<BTreeMap<u64, RevisionSummary>, CliError> {
    let mut history = client.history_of_key(key);
    if let Some(since) = since {
        history = history.since(&since.to_string());
    }

    let mut all = BTreeMap::new();
    while let Some(page) = history.page().await? {
        let wanted = page.revisions.into_iter().filter(|summary| revisions.contains(&summary.revision));
        all.extend(wanted.map(|summary| (summary.revision, summary)));

        // The pages go back in time, so the later ones have none of the revisions.
        if page.next.is_some_and(|next| revisions.first().is_none_or(|oldest| next < *oldest)) {
            break;
        }
    }
    Ok(all)
}

/// Returns the revision of a key's first change since a moment, or `u64::MAX` if there is none.
async fn first_change_since(client: &Client, key: &str, since: Moment) -> Result<u64, CliError> {
    let mut history = client.history_of_key(key).since(&since.to_string());
    let mut first = u64::MAX;
    while let Some(page) = history.page().await? {
        first = page.revisions.last().map_or(first, |summary| summary.revision);
    }
    Ok(first)
}

/// Formats the column with a change's time and author, if they were recorded.
fn when_and_who(output: &Output, stamp: &RevisionSummary, commit: Option<&String>) -> Option<String> {
    let author = commits::with_author(stamp.author.as_ref()?, commit);
    Some(format!("{} by {}", time::format_exactly(stamp.time_ms?), output.escaped(&author)))
}

/// A watch event with its time and author, for JSON output.
#[derive(Serialize)]
struct Stamped<'a, E> {
    #[serde(flatten)]
    event: E,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    author: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'a String>,
}

pub(super) async fn history(client: &Client, output: &Output, args: HistoryArgs) -> Result<(), CliError> {
    let Some(key) = &args.key else {
        let prefix = args.prefix.as_deref().unwrap_or_default();
        let list = async |prefix: &str| revisions::list(client, output, prefix, &args).await;
        return permitted::list(client, output, prefix, &[Right::Read], list).await;
    };
    let limit = args.limit.unwrap_or(usize::MAX);
    let first = match args.since {
        Some(since) => first_change_since(client, key, since).await?,
        None => 0,
    };

    // Keep the newest events. One more than the limit shows whether the limit has cut the list.
    let mut events = VecDeque::new();
    let mut starts_with_creation = None;
    let was_compacted = changes(client, key, |event| {
        starts_with_creation
            .get_or_insert(matches!(&event, WatchEvent::Put { item, .. } if item.version == 1));
        if event.revision() >= first && (!args.deletes || matches!(event, WatchEvent::Delete { .. })) {
            events.push_front(event);
            events.truncate(limit.saturating_add(1));
        }
    })
    .await?;

    // Without any event, a name with a final slash was probably meant as a prefix.
    let Some(starts_with_creation) = starts_with_creation else {
        if key.ends_with(DELIMITER) {
            return revisions::list(client, output, key, &args).await;
        }
        let why = if was_compacted { "any changes to it have been compacted" } else { "it was never set" };
        return Err(CliError::Failed(format!("there is no history of `{}`: {why}", output.escaped(key))));
    };

    let stamps = stamps(client, key, args.since, &events.iter().map(WatchEvent::revision).collect()).await?;
    let commits = commits::by_revision(client, key).await;
    for event in events.iter().take(limit) {
        let (stamp, commit) = (stamps.get(&event.revision()), commits.get(&event.revision()));
        if args.since.is_some() && stamp.is_none() {
            return Ok(());
        }
        let text = match output.format() {
            Format::Json => event_json(output, event, stamp, commit),
            Format::Text => event_text(output, event, stamp, commit, args.diff),
        };
        if !output.line(text.trim_end()) {
            return Ok(());
        }
    }

    let shows_all = args.since.is_none() && events.len() <= limit;
    if was_compacted && !starts_with_creation && shows_all {
        output.note("earlier changes were compacted");
    }
    Ok(())
}

fn event_json(
    output: &Output,
    event: &WatchEvent,
    stamp: Option<&RevisionSummary>,
    commit: Option<&String>,
) -> String {
    let time_ms = stamp.and_then(|stamp| stamp.time_ms);
    let author = stamp.and_then(|stamp| stamp.author.as_deref());
    output.render(&Stamped { event: line(event), time_ms, author, commit }, String::new)
}

fn event_text(
    output: &Output,
    event: &WatchEvent,
    stamp: Option<&RevisionSummary>,
    commit: Option<&String>,
    shows_diff: bool,
) -> String {
    let what = match event {
        WatchEvent::Put { item, prev: None } => format!("created\t{}", output.value(item)),
        WatchEvent::Put { item, .. } => format!("put\t{}", output.value(item)),
        _ => "deleted\t".to_owned(),
    };
    let when = stamp.and_then(|stamp| when_and_who(output, stamp, commit)).unwrap_or_else(|| "-".to_owned());

    let mut text = format!("{}\t{when}\t{what}", event.revision());
    if shows_diff {
        text += &differing_lines(output, before_and_after(event));
    }
    text
}

fn before_and_after(event: &WatchEvent) -> [Option<&Item>; 2] {
    match event {
        WatchEvent::Put { item, prev } => [prev.as_ref(), Some(item)],
        WatchEvent::Delete { prev, .. } => [prev.as_ref(), None],
        WatchEvent::Progress { .. } => [None, None],
    }
}
