//! Generates the CLI reference, `docs/reference/cli.md`, from the clap definition of `balsa`.
//!
//! The test fails if the page is out of date. `BALSA_BLESS=1 cargo test -p balsa-client --lib reference`
//! rewrites the page.

use super::Args;
use clap::{Arg, Command, CommandFactory};
use std::fmt::Write as _;
use std::path::Path;

const INTRODUCTION: &str = "\
# CLI reference

This page lists every command, argument and flag of `balsa`. It is generated from the same source as `balsa --help`. For a
guide by task, see [the command line](../using/cli.md).
";

#[test]
fn cli_reference_is_up_to_date() {
    let expected = page();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/cli.md");
    if std::env::var_os("BALSA_BLESS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == expected, "{} is out of date; BALSA_BLESS=1 regenerates it", path.display());
}

fn page() -> String {
    let mut root = Args::command();
    root.build();
    let mut page = INTRODUCTION.to_owned();
    page.push_str("\n## Global flags\n\nEvery command accepts these flags.\n");
    write_arguments(&mut page, root.get_arguments().filter(|argument| argument.is_global_set()));
    write_after_help(&mut page, &root);
    page.push_str("\n## Commands\n");
    for (heading, names) in super::args::GROUPS {
        writeln!(page, "\n| {heading} | |\n| --- | --- |").unwrap();
        for name in names {
            let about = about(root.find_subcommand(name).unwrap());
            writeln!(page, "| [`{name}`](#balsa-{name}) | {} |", table_cell(&about)).unwrap();
        }
    }
    for command in visible_subcommands(&root) {
        write_command(&mut page, command, "balsa", "##");
    }
    page
}

fn visible_subcommands(command: &Command) -> Vec<&Command> {
    command.get_subcommands().filter(|child| !child.is_hide_set() && child.get_name() != "help").collect()
}

/// Appends the Markdown sections for `command` and its subcommands to the CLI reference page. `heading` is
/// the Markdown heading marker.
fn write_command(page: &mut String, command: &Command, parent: &str, heading: &str) {
    let name = format!("{parent} {}", command.get_name());
    let usage = command.clone().render_usage().to_string();
    writeln!(page, "\n{heading} {name}\n\n{}.\n\n```text\n{usage}\n```", about(command)).unwrap();
    let aliases: Vec<String> = command.get_all_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        writeln!(page, "\nAliases: {}", aliases.join(", ")).unwrap();
    }
    let own_arguments = command.get_arguments().filter(|argument| {
        !argument.is_global_set() && !argument.is_hide_set() && argument.get_id().as_str() != "help"
    });
    write_arguments(page, own_arguments);
    write_after_help(page, command);
    for child in visible_subcommands(command) {
        write_command(page, child, &name, &format!("{heading}#"));
    }
}

fn write_arguments<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    for (index, argument) in arguments.enumerate() {
        if index == 0 {
            page.push_str("\n| argument | description |\n| --- | --- |\n");
        }
        let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        writeln!(page, "| `{short}{argument}` | {} |", table_cell(&description(argument))).unwrap();
    }
}

fn write_after_help(page: &mut String, command: &Command) {
    if let Some(text) = command.get_after_help() {
        writeln!(page, "\n```text\n{text}\n```").unwrap();
    }
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

/// Returns an argument's help with its possible values, default, aliases and environment variable. The
/// variable's current value is left out, so that the page does not depend on the environment of the test.
fn description(argument: &Arg) -> String {
    let mut text = argument.get_help().map(ToString::to_string).unwrap_or_default();
    if argument.get_action().takes_values() {
        for value in argument.get_possible_values() {
            write!(text, "<br>`{}`", value.get_name()).unwrap();
            if let Some(help) = value.get_help() {
                write!(text, ": {help}").unwrap();
            }
        }
        if let Some(default) = argument.get_default_values().first()
            && !argument.is_hide_default_value_set()
        {
            write!(text, "<br>Default: `{}`", default.to_string_lossy()).unwrap();
        }
    }
    for alias in argument.get_visible_aliases().unwrap_or_default() {
        write!(text, "<br>Alias: `--{alias}`").unwrap();
    }
    if let Some(variable) = argument.get_env() {
        write!(text, "<br>Environment variable: `{}`", variable.to_string_lossy()).unwrap();
    }
    text
}

fn table_cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}
