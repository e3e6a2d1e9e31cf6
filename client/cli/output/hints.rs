//! Commands that are printed to standard error for the user to paste.

use super::Output;
use crate::args::prefix::flags_for;
use crate::connection::Connection;
use balsa_client::Client;
use balsa_wire::revisions::Revisions;
use balsa_wire::time::Moment;

/// The command that reverts an operation.
#[derive(Clone, Copy)]
pub(crate) struct UndoHint<'a> {
    pub(crate) client: &'a Client,
    pub(crate) output: &'a Output,
    pub(crate) prefix: &'a str,
    /// Whether the command must fail instead of leaving some keys alone.
    pub(crate) all_or_nothing: bool,
}

impl<'a> UndoHint<'a> {
    pub(crate) fn new(client: &'a Client, output: &'a Output, prefix: &'a str) -> UndoHint<'a> {
        UndoHint { client, output, prefix, all_or_nothing: false }
    }

    /// Prints the command that reverts exactly `revisions`, if there are any.
    pub(crate) fn print(self, purpose: &str, revisions: &Revisions) {
        if !revisions.is_empty() {
            suggest(self.output, purpose, &self.command(revisions));
        }
    }

    /// Says that the `related` revisions look like further batches of the operation that wrote `revisions`.
    /// They may be another client's writes, so the printed command changes nothing.
    pub(crate) fn print_for_related(self, related: &Revisions, revisions: &Revisions) {
        let mut all = related.clone();
        all.merge(revisions);

        let purpose = format!(
            "this may be only a part of an operation, which seems to include {related}; to see what \
             undoing all of it would change"
        );
        suggest(self.output, &purpose, &format!("{} --dry-run", self.command(&all)));
    }

    /// Prints how to revert an operation that ended early. `is_known` is false if it may have written further
    /// revisions.
    pub(crate) fn print_for_part(self, revisions: &Revisions, is_known: bool) {
        self.print("to undo the finished part", revisions);
        if !is_known {
            let command = format!("history --limit 20{}", prefix_option(self.output, self.prefix));
            suggest(self.output, "more may have been changed; to find those revisions", &command);
        }
    }

    fn command(self, revisions: &Revisions) -> String {
        // In another cluster, the same revisions are other changes.
        let cluster = self.client.transport().cluster();
        let cluster = cluster.map(|id| format!(" --cluster {id}")).unwrap_or_default();
        let prefix = prefix_option(self.output, self.prefix);
        let whole = if self.all_or_nothing { " --all-or-nothing" } else { "" };
        format!("undo --revision {revisions}{prefix}{cluster}{whole}")
    }
}

/// Prints the command that saves the keys of `revision` without writing to the cluster.
pub(crate) fn how_to_export(output: &Output, prefix: &str, revision: u64) {
    let prefix = printable(output, prefix);
    let command = format!(
        "export {} keys-{revision}.jsonl --at {revision}{}",
        quoted(prefix),
        flags_for(prefix, false)
    );
    suggest(
        output,
        &format!("to save the keys as they were at revision {revision}, without any later write"),
        &command,
    );
}

/// Prints the command that saves the keys of a moment from the scheduled backups.
pub(crate) fn how_to_export_backup(output: &Output, prefix: &str, destination: &str, moment: Moment) {
    let prefix = printable(output, prefix);
    let source =
        format!("--from {} --at {}", quoted(&output.escaped(destination)), quoted(&moment.to_string()));
    output.note(&format!(
        "there are backups from after that moment; to save the keys from the first one, for `balsa apply`, run: \
         balsa export {} keys.jsonl {source}{}",
        quoted(prefix),
        flags_for(prefix, false)
    ));
}

/// Prints the command that lists a folder, now or at a revision.
pub(crate) fn how_to_list(output: &Output, folder: &str, revision: Option<u64>) {
    // `ls` would take such a name for a flag.
    if folder.starts_with('-') {
        return;
    }

    let at = revision.map(|revision| format!(" --at {revision}")).unwrap_or_default();
    suggest(output, "to list this folder", &format!("ls {}{at}", quoted(printable(output, folder))));
}

/// Returns ` --prefix PREFIX`, or nothing for an empty prefix.
pub(crate) fn prefix_option(output: &Output, prefix: &str) -> String {
    let prefix = printable(output, prefix);
    if prefix.is_empty() {
        return String::new();
    }
    let separator = if prefix.starts_with('-') { '=' } else { ' ' };
    format!(" --prefix{separator}{}{}", quoted(prefix), flags_for(prefix, false))
}

/// Prints a command, with the flags that make it reach the same cluster.
pub(crate) fn suggest(output: &Output, purpose: &str, command: &str) {
    let connection = Connection::current();
    let context = connection.and_then(|it| it.context.as_ref()).map(|name| format!(" --context {name}"));
    let endpoints = connection
        .and_then(Connection::explicit_endpoints)
        .map(|list| format!(" --endpoints {}", quoted(list)));
    output.note(&format!(
        "{purpose}, run: balsa {command}{}{}",
        context.unwrap_or_default(),
        endpoints.unwrap_or_default()
    ));
}

/// Cuts a prefix before the first character that a terminal would not show as it is. The shorter prefix
/// covers the same keys.
fn printable<'a>(output: &Output, prefix: &'a str) -> &'a str {
    let is_changed = |sign: char| sign.is_control() || output.escaped(&sign.to_string()) != sign.to_string();
    prefix.split(is_changed).next().unwrap_or_default()
}

/// Quotes a text for a POSIX shell.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}
