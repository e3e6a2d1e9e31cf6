//! Dynamic shell completion of keys, member slots and lock names. The scripts of
//! [`super::manual::completion`] call this command.
//!
//! The user's shell blocks meanwhile, so completion has a short timeout, uses stale reads, and ignores
//! errors.

use crate::Client;
use crate::cli::args::prefix::DELIMITER;
use crate::cli::output::Output;
use std::time::Duration;

/// The time limit for fetching completions, short enough that the shell does not feel stuck.
const TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum number of keys and folders offered as completions.
const NAMES_MAX: u32 = 200;

/// The global flags that take a value, which must not be mistaken for the subcommand.
const GLOBAL_VALUE_FLAGS: [&str; 5] = ["--context", "--endpoints", "--timeout", "--output", "-o"];

/// The commands whose positional arguments are keys or prefixes, with the number of such arguments.
const KEY_COMMANDS: [(&[&str], usize); 3] = [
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
            "du",
            "sync",
            "export",
            "import",
            "apply",
        ],
        1,
    ),
];

pub(super) async fn names(client: &Client, output: &Output, words: &[String]) {
    let Some((last, before)) = words.split_last() else { return };
    let asked = tokio::time::timeout(TIMEOUT, candidates(client, before, last));
    for name in asked.await.ok().flatten().unwrap_or_default() {
        // Completions are printed one per line, so names with control characters are skipped.
        if !name.contains(char::is_control) && !output.line(&name) {
            return;
        }
    }
}

async fn candidates(client: &Client, before: &[String], last: &str) -> Option<Vec<String>> {
    if before.last().is_some_and(|option| option == "--slot") {
        let seen = client.status().await.ok()?;
        return Some(seen.members.iter().map(|member| member.slot.to_string()).collect());
    }
    if last.starts_with('-') || before.last().is_some_and(|word| word.starts_with('-') && word != "--prefix")
    {
        return None;
    }
    let is_value = |at: usize| at > 0 && GLOBAL_VALUE_FLAGS.contains(&before[at - 1].as_str());
    let mut given = before.iter().enumerate().filter(|(at, word)| !word.starts_with('-') && !is_value(*at));
    let command = given.next()?.1.as_str();
    if matches!(command, "lock" | "unlock" | "locks") {
        return Some(
            super::lock_admin::read(client, last)
                .await
                .ok()?
                .into_iter()
                .map(|lock| lock.held.name)
                .collect(),
        );
    }
    let keys = KEY_COMMANDS.iter().find(|(commands, _)| commands.contains(&command))?.1;
    if given.count() >= keys {
        return None;
    }
    let mut request = client.range().prefix(last).keys_only().stale().limit(NAMES_MAX);
    let page = request.level(DELIMITER).await.ok()??;
    let folders = page.folders.into_iter().map(|folder| folder.folder);
    let mut names: Vec<String> = folders.chain(page.items.into_iter().map(|item| item.key)).collect();
    names.sort();
    Some(names)
}
