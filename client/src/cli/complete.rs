//! Completion of names that only the cluster knows: keys, slots and locks. Scripts of [`super::manual::completion`] ask for them.
//!
//! A shell waits for this, so it is quick, reads from whichever node answers, and says nothing about errors.

use super::output::Output;
use super::tree::DELIMITER;
use crate::Client;
use std::time::Duration;

/// How long a person waits for a list without noticing.
const TIME_MAX: Duration = Duration::from_millis(300);
/// The most names in a list.
const NAMES_MAX: u32 = 200;

/// Options of all commands that have a value.
const OF_ALL: [&str; 4] = ["--endpoints", "--timeout", "--output", "-o"];

/// Commands whose first arguments are keys, or beginnings of keys, and how many of them.
const OF_KEYS: [(&[&str], usize); 3] = [
    (&["get", "cat", "delete", "rm", "del"], usize::MAX),
    (&["diff"], 2),
    (
        &[
            "put",
            "set",
            "watch",
            "ls",
            "edit",
            "history",
            "undo",
            "wait",
            "range",
            "delete-prefix",
            "export",
            "import",
        ],
        1,
    ),
];

pub(super) async fn names(client: &Client, output: &Output, words: &[String]) {
    let Some((last, before)) = words.split_last() else { return };
    let asked = tokio::time::timeout(TIME_MAX, of(client, before, last));
    for name in asked.await.ok().flatten().unwrap_or_default() {
        // A name with a line break cannot be offered.
        if !name.contains(char::is_control) && !output.line(&name) {
            return;
        }
    }
}

async fn of(client: &Client, before: &[String], last: &str) -> Option<Vec<String>> {
    if before.last().is_some_and(|option| option == "--slot") {
        let seen = client.status().await.ok()?;
        return Some(seen.members.iter().map(|member| member.slot.to_string()).collect());
    }
    if last.starts_with('-') || before.last().is_some_and(|word| word.starts_with('-') && word != "--prefix")
    {
        return None;
    }
    let is_value = |at: usize| at > 0 && OF_ALL.contains(&before[at - 1].as_str());
    let mut given = before.iter().enumerate().filter(|(at, word)| !word.starts_with('-') && !is_value(*at));
    let command = given.next()?.1.as_str();
    if matches!(command, "lock" | "unlock" | "locks") {
        let held = client.locks("").await.ok()?;
        return Some(
            held.locks.into_iter().map(|lock| lock.held.name).filter(|name| name.starts_with(last)).collect(),
        );
    }
    let keys = OF_KEYS.iter().find(|(commands, _)| commands.contains(&command))?.1;
    if given.count() >= keys {
        return None;
    }
    let mut asking = client.range().prefix(last).keys_only().stale().limit(NAMES_MAX);
    let page = asking.level(DELIMITER).await.ok()??;
    let folders = page.folders.into_iter().map(|folder| folder.folder);
    let mut names: Vec<String> = folders.chain(page.items.into_iter().map(|item| item.key)).collect();
    names.sort();
    Some(names)
}
