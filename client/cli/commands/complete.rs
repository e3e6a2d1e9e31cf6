//! Dynamic shell completion of keys, member slots and lock names. The scripts of
//! [`super::manual::completion`] call this command.
//!
//! The user's shell blocks meanwhile, so completion has a short timeout, uses stale reads, and ignores
//! errors.

use crate::args::prefix::DELIMITER;
use crate::output::Output;
use balsa_client::Client;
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
    let fetched = tokio::time::timeout(TIMEOUT, candidates(client, before, last));
    for name in fetched.await.ok().flatten().unwrap_or_default() {
        // Completions are printed one per line, so names with control characters are skipped.
        if !name.contains(char::is_control) && !output.line(&name) {
            return;
        }
    }
}

/// Returns the completions of the word `last`, or `None` if it is no name or the cluster does not respond.
async fn candidates(client: &Client, before: &[String], last: &str) -> Option<Vec<String>> {
    if before.last().is_some_and(|option| option == "--slot") {
        let status = client.status().await.ok()?;
        return Some(status.members.iter().map(|member| member.slot.to_string()).collect());
    }
    let follows_flag = before.last().is_some_and(|word| word.starts_with('-') && word != "--prefix");
    if last.starts_with('-') || follows_flag {
        return None;
    }

    // The first positional word is the command, which decides what the others are.
    let is_flag_value = |at: usize| at > 0 && GLOBAL_VALUE_FLAGS.contains(&before[at - 1].as_str());
    let mut positional =
        before.iter().enumerate().filter(|(at, word)| !word.starts_with('-') && !is_flag_value(*at));
    let command = positional.next()?.1.as_str();
    if matches!(command, "lock" | "unlock" | "locks") {
        let locks = super::lock_admin::read(client, last).await.ok()?;
        return Some(locks.into_iter().map(|lock| lock.name).collect());
    }
    let keys_max = KEY_COMMANDS.iter().find(|(commands, _)| commands.contains(&command))?.1;
    if positional.count() >= keys_max {
        return None;
    }

    let mut request = client.range().prefix(last).keys_only().stale().limit(NAMES_MAX);
    let page = request.level(DELIMITER).await.ok()??;
    let folders = page.folders.into_iter().map(|folder| folder.folder);
    let mut names: Vec<String> = folders.chain(page.items.into_iter().map(|item| item.key)).collect();
    names.sort();
    Some(names)
}
