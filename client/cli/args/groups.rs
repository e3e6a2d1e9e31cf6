//! The grouping of commands by task, in `--help` and in the reference.

use super::layout;
use clap::Command;
use clap::builder::StyledStr;
use std::fmt::Write as _;

/// The headings, each with the names of its commands.
pub(crate) const GROUPS: [(&str, &[&str]); 9] = [
    (
        "Keys",
        &[
            "put",
            "get",
            "delete",
            "ls",
            "range",
            "edit",
            "increment",
            "txn",
            "watch",
            "wait",
            "delete-prefix",
            "clear",
        ],
    ),
    ("Configuration files", &["apply", "diff", "sync", "export", "import"]),
    ("Running services", &["exec", "rollout", "register"]),
    ("History", &["history", "undo", "compact"]),
    ("Locks and leases", &["lock", "locks", "unlock", "elect", "lease"]),
    ("Connection and access", &["context", "login", "logout", "whoami", "principals", "role", "token"]),
    (
        "Operating a cluster",
        &["status", "top", "du", "prefix", "members", "transfer", "feature-level", "backup", "restore"],
    ),
    ("Testing a cluster", &["failover-test", "load", "bench", "check"]),
    ("Help", &["completion", "man"]),
];

/// The width of the column with the commands' names.
const NAME_WIDTH: usize = 15;

/// Makes the top-level help list the commands in groups, which clap cannot do by itself.
pub(super) fn with_groups(root: Command, width: usize) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();

    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let about = layout::hanging(&about, 2 + NAME_WIDTH, width);
            let _ = writeln!(template, "  {literal}{name:NAME_WIDTH$}{literal:#}{about}");
        }
    }

    let _ = write!(template, "\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn every_command_is_in_one_group() {
        let root = crate::Args::command();
        let mut visible =
            Vec::from_iter(root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
