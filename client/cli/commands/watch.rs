//! `balsa watch`: prints one line per change.

use crate::args::{Events, WatchArgs};
use crate::error::{CliError, is_rejection};
use crate::output::Output;
use balsa_client::{Client, WatchError, WatchEvent};
use balsa_wire::kv::Item;
use serde::Serialize;
use std::time::Duration;

/// The pause before retrying when no node can resume the watch.
const PAUSE: Duration = Duration::from_secs(1);

/// A watch event in the form that `-o json` prints.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Line<'a> {
    Put { item: &'a Item, prev: Option<&'a Item> },
    Delete { key: &'a str, revision: u64, prev: Option<&'a Item> },
    Progress { revision: u64 },
}

/// Prints changes until the watch fails, or `--count` or `--until` is reached.
pub(super) async fn run(client: &Client, output: &Output, args: WatchArgs) -> Result<(), CliError> {
    let mut watch = match (&args.key, &args.prefix) {
        (Some(key), _) if args.recursive => client.watch_prefix(key),
        (Some(key), _) => client.watch_key(key),
        (None, prefix) => client.watch_prefix(prefix.as_deref().unwrap_or_default()),
    };
    if let Some(revision) = args.from {
        watch = watch.from(revision);
    }
    if let Some(revision) = args.until {
        watch = watch.until(revision);
    }
    watch = match args.events {
        Some(Events::Put) => watch.puts(),
        Some(Events::Delete) => watch.deletes(),
        None => watch,
    };
    if args.prev {
        watch = watch.prev();
    }

    let mut left = args.count.unwrap_or(u64::MAX);
    let mut has_begun = false;
    let mut is_in_outage = false;
    while left > 0 {
        let event = match watch.next().await {
            Ok(event) => event,
            // Retry instead of exiting: the running watch knows its last revision, which would be lost if a
            // supervisor restarted the process.
            Err(WatchError::Failed(cause)) if has_begun && !is_rejection(&cause) => {
                if !std::mem::replace(&mut is_in_outage, true) {
                    output.to_stderr(&format!("balsa: no node answers, trying again: {cause}"));
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        has_begun = true;
        if std::mem::take(&mut is_in_outage) {
            output.to_stderr("balsa: the watch continues");
        }

        left -= u64::from(!matches!(event, WatchEvent::Progress { .. }));
        if !output.line(&output.render(&line(&event), || text(output, &event))) {
            break; // standard output is closed
        }

        // A revision can have several changes, so only a progress event shows that it is complete.
        if let WatchEvent::Progress { revision } = event
            && args.until.is_some_and(|until| revision >= until)
        {
            break;
        }
    }
    Ok(())
}

pub(super) fn line(event: &WatchEvent) -> Line<'_> {
    match event {
        WatchEvent::Put { item, prev } => Line::Put { item, prev: prev.as_ref() },
        WatchEvent::Delete { key, revision, prev } => {
            Line::Delete { key, revision: *revision, prev: prev.as_ref() }
        }
        WatchEvent::Progress { revision } => Line::Progress { revision: *revision },
    }
}

fn text(output: &Output, event: &WatchEvent) -> String {
    match event {
        WatchEvent::Put { item, .. } => {
            format!("put {} {} {}", item.revision, output.text(&item.key), output.value(item))
        }
        WatchEvent::Delete { key, revision, .. } => format!("delete {revision} {}", output.text(key)),
        WatchEvent::Progress { revision } => format!("progress {revision}"),
    }
}
