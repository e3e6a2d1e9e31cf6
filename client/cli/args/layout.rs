//! The layout of `--help` for the terminal's width.
//!
//! clap wraps each line of an `after_help` text by itself, which frays paragraphs and turns a long example
//! into two commands. This module wraps those texts first. It expects paragraphs without indentation, and
//! examples and table rows that are indented by two spaces. Two or more spaces precede their descriptions.

use clap::Command;

const DEFAULT_WIDTH: usize = 80;
/// The width beyond which a paragraph is hard to read.
const PARAGRAPH_WIDTH_MAX: usize = 120;
/// The longest first column of a table. Anything longer is an example.
const TERM_WIDTH_MAX: usize = 12;
/// The indentation of an example's further lines.
const HANGING_INDENT: &str = "      ";
/// The end of a line that a shell joins with the next one.
const CONTINUATION: &str = " \\";

/// Returns the number of columns for help texts.
pub(super) fn width() -> usize {
    let of_terminal = terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    let of_variable = || std::env::var("COLUMNS").ok()?.parse().ok();
    of_terminal.or_else(of_variable).filter(|width| *width > 0).unwrap_or(DEFAULT_WIDTH)
}

/// Fits the help of a command and its subcommands to `width`, and gives the global flags their own heading.
pub(super) fn fit(mut command: Command, width: usize) -> Command {
    if let Some(text) = command.get_after_help().map(ToString::to_string) {
        command = command.after_help(reflow(&text, width));
    }
    command
        .term_width(width)
        .mut_args(|flag| if flag.is_global_set() { flag.help_heading("Global options") } else { flag })
        .mut_subcommands(|subcommand| fit(subcommand, width))
}

/// Wraps a text that starts at `column`, and indents its further lines to there.
pub(super) fn hanging(text: &str, column: usize, width: usize) -> String {
    fill(text.split_whitespace(), width.saturating_sub(column)).join(&format!("\n{}", " ".repeat(column)))
}

fn reflow(text: &str, width: usize) -> String {
    let lines = logical_lines(text);
    let rows_fit = lines.iter().all(|line| !line.starts_with(' ') || line.len() <= width);

    let wrap = |line: &String| match line.strip_prefix("  ") {
        None => hanging(line, 0, width.min(PARAGRAPH_WIDTH_MAX)),
        Some(_) if rows_fit => line.clone(),
        Some(row) => format!("  {}", wrap_row(row, width)),
    };
    Vec::from_iter(lines.iter().map(wrap)).join("\n")
}

/// Joins the source lines of each paragraph, example and table row.
fn logical_lines(text: &str) -> Vec<String> {
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');

    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        match lines.last_mut() {
            Some(last) if line.starts_with("   ") || is_prose(last) && is_prose(line) => {
                *last = format!("{} {}", last.trim_end_matches(CONTINUATION), line.trim_start());
            }
            _ => lines.push(line.to_owned()),
        }
    }
    lines
}

/// Wraps a table row or an example that starts after two spaces.
fn wrap_row(row: &str, width: usize) -> String {
    let Some((subject, description)) = row.split_once("  ") else {
        return wrap_example(row, width);
    };
    let description = description.trim_start();

    if subject.len() <= TERM_WIDTH_MAX && !subject.starts_with("balsa") {
        let first_column = &row[..row.len() - description.len()];
        return format!("{first_column}{}", hanging(description, 2 + first_column.len(), width));
    }

    // The description becomes a comment, so that it can be pasted with its command.
    let comment_start = format!("\n{HANGING_INDENT}# ");
    let mut lines = vec![wrap_example(subject, width)];
    lines.extend(fill(description.split_whitespace(), width.saturating_sub(comment_start.len())));
    lines.join(&comment_start)
}

/// Wraps a shell command or a JSON object without changing its meaning.
fn wrap_example(example: &str, width: usize) -> String {
    if 2 + example.len() <= width {
        return example.to_owned();
    }

    let line_end = if example.starts_with('{') { "" } else { CONTINUATION };
    let lines = fill(unquoted_split(example), width.saturating_sub(HANGING_INDENT.len() + line_end.len()));
    lines.join(&format!("{line_end}\n{HANGING_INDENT}"))
}

/// Splits a text at the spaces outside of quotes.
fn unquoted_split(text: &str) -> impl Iterator<Item = &str> {
    let mut open_quote = None;
    text.split(move |character: char| {
        if open_quote == Some(character) {
            open_quote = None;
        } else if open_quote.is_none() && matches!(character, '\'' | '"') {
            open_quote = Some(character);
        }
        character == ' ' && open_quote.is_none()
    })
}

/// Puts as many words on each line as fit in `width`.
fn fill<'a>(words: impl Iterator<Item = &'a str>, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= width => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, groups::with_groups};
    use clap::CommandFactory;

    #[test]
    fn every_help_fits_in_80_columns() {
        let mut root = fit(with_groups(Args::command(), 80), 80);
        root.build();

        let mut pending = vec![root];
        while let Some(mut command) = pending.pop() {
            let ending = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for help in [command.render_help().to_string(), command.render_long_help().to_string()] {
                assert_eq!(help.lines().find(|line| line.chars().count() > 80), None);
                assert!(help.contains(ending.trim_end()), "clap has cut an example:\n{help}");
                assert_eq!(help.contains("--endpoints <"), help.contains("Global options:"), "{help}");
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn examples_tables_and_paragraphs_keep_their_meaning() {
        let source = "\
Examples:
  balsa sync a b --check 'test -s \"$1\"'   checks it
  1  the key was not found, or
     was rejected

One
paragraph.";
        let expected = "\
Examples:
  balsa sync a b --check \\
      'test -s \"$1\"'
      # checks it
  1  the key was not found, or was
     rejected

One paragraph.";
        assert_eq!(reflow(source, 38), expected);
    }
}
