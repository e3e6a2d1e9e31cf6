//! The `env` file format: `KEY=VALUE` lines. Every value becomes a string.
//!
//! The output is safe to source in a POSIX shell. The input may have comments, `export`, quotes and references to
//! its own variables. Syntax that shells, dotenv libraries and Docker read in different ways is rejected.

mod values;

pub(super) use values::Reference;

use super::{is_null, value_json};
use crate::files::mistakes::Mistakes;
use crate::files::value::{json_item, string};
use anyhow::anyhow;
use balsa_wire::kv::Item;
use values::{Variables, Written};

const LINE_ENDS: [char; 2] = ['\n', '\r'];
/// The characters that a shell needs escaped in double quotes.
const ESCAPED: [char; 4] = ['"', '\\', '$', '`'];

const NESTED_NAME: &str =
    "not the name of a variable; --nested writes db/host as DB_HOST, and --format json takes any name";
const INVALID_NAME: &str = "not the name of a variable; rename or delete the key, or use --format json";

/// Writes a line for each value but `null`, which leaves its variable unset.
pub(super) fn write(items: &[Item]) -> anyhow::Result<String> {
    let mut mistakes = Mistakes::default();
    let mut text = String::new();
    for item in items.iter().filter(|item| !is_null(item)) {
        if !is_shell_variable(&item.key) {
            let can_nest = is_shell_variable(&variable_name(&item.key));
            mistakes.add(if can_nest { NESTED_NAME } else { INVALID_NAME }, &item.key);
        }
        text += &format!("{}={}\n", item.key, quoted(&text_of(item)));
    }
    mistakes.check().map(|()| text)
}

/// Returns an item's value as it appears in an env file: the contents of a string, or any other value as
/// JSON.
pub(super) fn text_of(item: &Item) -> String {
    item.json::<String>().unwrap_or_else(|_| value_json(item))
}

/// Parses a file. The variables whose values are in doubt are added to `mistakes`.
pub(super) fn read(
    text: &str,
    references: &mut Vec<Reference>,
    mistakes: &mut Mistakes,
) -> anyhow::Result<Vec<Item>> {
    let mut variables = Variables::new(references);
    let mut items = Vec::new();
    for Assignment { name, value, .. } in assignments(text)? {
        match variables.assign(name, value) {
            Ok(value) => items.push(json_item(name.to_owned(), string(value)?)),
            Err(problem) => mistakes.add(problem, name),
        }
    }
    Ok(items)
}

/// Returns whether a text of unknown format is an env file. TOML and INI have spaces around their `=`.
pub(super) fn is_recognized(text: &str) -> bool {
    assignments(text).is_ok_and(|all| all.iter().all(|assignment| !assignment.has_spaces))
}

/// Replaces the separators in a key with underscores.
pub(crate) fn variable_name(key: &str) -> String {
    key.replace(['/', '.', '-'], "_")
}

pub(crate) fn is_shell_variable(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Quotes a value for a shell, and for other readers too if one spelling suits them all. Docker's
/// `--env-file` keeps any quotes. Line breaks stay literal, because a shell does not interpret `\n`.
fn quoted(value: &str) -> String {
    let has_tilde_prefix = value.starts_with('~') || value.contains(":~");
    let is_plain = value.chars().all(|c| c.is_alphanumeric() || "_-./:@%+,=?*!^~[]{}".contains(c));
    if is_plain && !has_tilde_prefix {
        return value.to_owned();
    }

    let fits_single_quotes = !value.contains('\'') && !value.ends_with('\\') && !value.contains(r"\\");
    if value.contains(ESCAPED) && fits_single_quotes {
        return format!("'{value}'");
    }

    let mut text = "\"".to_owned();
    for c in value.chars() {
        if ESCAPED.contains(&c) {
            text.push('\\');
        }
        text.push(c);
    }

    // python-dotenv takes a final `\\"` for an escaped quote, and would read on into the next variables.
    text + if value.ends_with('\\') { "\" #\"" } else { "\"" }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once(LINE_ENDS).unwrap_or((text, ""))
}

struct Assignment<'a> {
    name: &'a str,
    value: Written<'a>,
    /// Whether there is a space before the `=`.
    has_spaces: bool,
}

fn assignments(text: &str) -> anyhow::Result<Vec<Assignment<'_>>> {
    let mut all = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = split_line(rest).1.trim_start();
            continue;
        }

        let (found, after) = assignment(rest).map_err(|why| {
            let before = &text[..text.len() - rest.len()];
            anyhow!("line {} {why}", before.replace("\r\n", "\n").matches(LINE_ENDS).count() + 1)
        })?;
        all.push(found);
        rest = after.trim_start();
    }
    Ok(all)
}

/// Parses the assignment at the start of `text`, and returns it with the remaining text.
fn assignment(text: &str) -> Result<(Assignment<'_>, &str), &'static str> {
    const MALFORMED: &str = "is not KEY=VALUE; --format names another format";
    let (start, rest) =
        text.split_once('=').filter(|(name, _)| !name.contains(LINE_ENDS)).ok_or(MALFORMED)?;
    let name = start.strip_prefix("export ").unwrap_or(start).trim();
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c)) {
        return Err(MALFORMED);
    }

    let unindented = rest.trim_start_matches([' ', '\t']);
    let (value, rest) = match unindented.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            let (inside, rest) =
                split_at_quote(&unindented[1..], quote).ok_or("begins a quote that is not closed")?;
            let (trailer, rest) = split_line(rest);
            if !split_comment(trailer).0.is_empty() {
                return Err("has text after the closing quote; put the whole value in one pair of quotes");
            }
            (if quote == '"' { Written::DoubleQuoted(inside) } else { Written::SingleQuoted(inside) }, rest)
        }
        _ => {
            let (line, rest) = split_line(rest);
            let (text, comment) = split_comment(line);
            (Written::Bare { text, comment }, rest)
        }
    };
    Ok((Assignment { name, value, has_spaces: start.ends_with([' ', '\t']) }, rest))
}

/// Splits the rest of a line into its trimmed text, and the comment after the `#`.
fn split_comment(line: &str) -> (&str, Option<&str>) {
    match line.match_indices('#').find(|(at, _)| line[..*at].ends_with([' ', '\t'])) {
        Some((at, _)) => (line[..at].trim(), Some(&line[at + 1..])),
        None => (line.trim(), None),
    }
}

/// Splits a text at its closing quote.
fn split_at_quote(text: &str, quote: char) -> Option<(&str, &str)> {
    let mut chars = text.char_indices();
    loop {
        match chars.next()? {
            (at, c) if c == quote => return Some((&text[..at], &text[at + 1..])),
            (_, '\\') if quote == '"' => drop(chars.next()),
            _ => {}
        }
    }
}
