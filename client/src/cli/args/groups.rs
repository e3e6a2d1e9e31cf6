//! The grouping of commands by task, in `--help` and in the reference.

use clap::Command;
use clap::builder::StyledStr;
use std::fmt::Write as _;

/// The headings, each with the names of its commands.
pub(in crate::cli) const GROUPS: [(&str, &[&str]); 8] = [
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
    ("History", &["history", "undo", "compact"]),
    ("Locks and leases", &["lock", "locks", "unlock", "elect", "lease"]),
    ("Connection and access", &["context", "whoami", "principals", "role", "token"]),
    (
        "Operating a cluster",
        &["status", "top", "du", "prefix", "members", "transfer", "feature-level", "backup", "restore"],
    ),
    ("Testing a cluster", &["failover-test", "load", "bench", "check"]),
    ("Help", &["completion", "man"]),
];

/// Makes the top-level help list the commands in groups, which clap cannot do by itself.
pub(super) fn with_groups(root: Command) -> Command {
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            let _ = writeln!(template, "  {literal}{name:15}{literal:#}{about}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn every_command_is_in_one_group() {
        let root = crate::cli::Args::command();
        let mut visible =
            Vec::from_iter(root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
