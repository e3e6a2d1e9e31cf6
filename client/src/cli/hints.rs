//! Commands that are printed to standard error for the user to paste.

use super::context;
use super::output::Output;
use balsa_wire::revisions::Revisions;

/// Prints the command that reverts exactly `revisions`, if there are any.
pub(super) fn how_to_undo(output: &Output, purpose: &str, revisions: &Revisions, prefix: &str) {
    if !revisions.is_empty() {
        let cluster = output.cluster.get().map(|id| format!(" --cluster {id}")).unwrap_or_default();
        suggest(
            output,
            purpose,
            &format!("undo --revision {revisions}{}{cluster}", prefix_option(output, prefix)),
        );
    }
}

/// Prints how to revert an operation that ended early. `is_known` is false if it may have written further revisions.
pub(super) fn how_to_undo_part(output: &Output, revisions: &Revisions, is_known: bool, prefix: &str) {
    how_to_undo(output, "to undo the finished part", revisions, prefix);
    if !is_known {
        let command = format!("history --limit 20{}", prefix_option(output, prefix));
        suggest(output, "more may have been changed; to find those revisions", &command);
    }
}

/// Prints the command that saves the keys of `revision` without writing to the cluster.
pub(super) fn how_to_export(output: &Output, prefix: &str, revision: u64) {
    let command = format!(
        "export {} keys-{revision}.jsonl --format items --at {revision}",
        quoted(printable(output, prefix))
    );
    suggest(
        output,
        &format!("to save the keys as they were at revision {revision}, without any later write"),
        &command,
    );
}

/// Returns ` --prefix PREFIX`, or nothing for an empty prefix.
pub(super) fn prefix_option(output: &Output, prefix: &str) -> String {
    match printable(output, prefix) {
        "" => String::new(),
        prefix if prefix.starts_with('-') => format!(" --prefix={}", quoted(prefix)),
        prefix => format!(" --prefix {}", quoted(prefix)),
    }
}

fn suggest(output: &Output, purpose: &str, command: &str) {
    let endpoints =
        output.explicit_endpoints().map(|endpoints| format!(" --endpoints {}", quoted(endpoints)));
    let context = context::selected().map(|name| format!(" --context {name}")).unwrap_or_default();
    output.note(&format!("{purpose}, run: balsa {command}{context}{}", endpoints.unwrap_or_default()));
}

/// Cuts a prefix before the first character that a terminal would not show as it is. The shorter prefix covers the same keys.
fn printable<'a>(output: &Output, prefix: &'a str) -> &'a str {
    let is_changed = |sign: char| sign.is_control() || output.escaped(&sign.to_string()) != sign.to_string();
    prefix.split(is_changed).next().unwrap_or_default()
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}
