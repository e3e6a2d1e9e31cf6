//! The `env` file format: `KEY=VALUE` lines. Every value becomes a string.
//!
//! The output is safe to source in a POSIX shell. The input may have comments, `export` and quotes; variables
//! are not expanded. Syntax that shells, dotenv libraries and Docker read in different ways is rejected.

use super::{CUT_AT_COMMENT, Warnings, is_doubtful_comment, value_json};
use crate::cli::files::value::{json_item, string};
use anyhow::{anyhow, bail};
use balsa_wire::kv::Item;

const LINE_ENDS: [char; 2] = ['\n', '\r'];
/// The characters that a shell needs escaped in double quotes.
const ESCAPED: [char; 4] = ['"', '\\', '$', '`'];

// `envsubst` is no remedy: it empties the variables that the file itself sets, and ignores single quotes.
const UNEXPANDED: &str = "variables such as ${NAME} are stored unexpanded; replace them with their values, \
                          or use single quotes if the $ is literal";
const HASH: &str = "stored whole, but Node ends this value at the #; put it in single quotes, or in double \
                    quotes if it has an apostrophe";
const BACKTICKS: &str = "stored with its backticks, which Node reads as quotes; replace them with single \
                         quotes, or with double quotes if it has an apostrophe; to keep them, put quotes \
                         around them";
const ESCAPE: &str = "dotenv libraries disagree about \\t and \\r, which are stored as a tab and as typed; \
                      write the character itself, or use single quotes to keep the backslash";

pub(super) fn write(items: &[Item]) -> anyhow::Result<String> {
    let line = |item: &Item| {
        if !is_shell_variable(&item.key) {
            let advice = if is_shell_variable(&variable_name(&item.key)) {
                "--nested writes db/host as DB_HOST"
            } else {
                "rename or delete the key"
            };
            let name = item.key.escape_debug();
            bail!("`{name}` cannot be the name of a variable; {advice}, or use --format json for any name");
        }
        Ok(format!("{}={}\n", item.key, quoted(&text_of(item))))
    };
    items.iter().map(line).collect()
}

/// Returns an item's value as it appears in an env file: the contents of a string, or any other value as
/// JSON.
pub(super) fn text_of(item: &Item) -> String {
    item.json::<String>().unwrap_or_else(|_| value_json(item))
}

pub(super) fn read(text: &str, warnings: &mut Warnings) -> anyhow::Result<Vec<Item>> {
    let mut items = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = split_line(rest).1.trim_start();
            continue;
        }

        let (item, after) = assignment(rest).map_err(|why| {
            let before = &text[..text.len() - rest.len()];
            anyhow!("line {} {why}", before.replace("\r\n", "\n").matches(LINE_ENDS).count() + 1)
        })?;

        let source = &rest[..rest.len() - after.len()];
        let value = text_of(&item);
        if value.contains('$') && has_variable(source) {
            warnings.entry(UNEXPANDED).or_default().push(item.key.clone());
        }
        if let Some(problem) = ambiguity(source, &value) {
            warnings.entry(problem).or_default().push(item.key.clone());
        }

        items.push(item);
        rest = after.trim_start();
    }
    Ok(items)
}

/// Returns whether a shell would expand something in an assignment.
fn has_variable(assignment: &str) -> bool {
    let written = assignment.split_once('=').unwrap_or_default().1.trim_start();
    let without_escapes = written.replace(r"\\", "").replace(r"\$", "");
    let starts_expansion =
        |after: &str| after.starts_with(|c: char| c.is_ascii_alphabetic() || "{(_".contains(c));
    !without_escapes.starts_with('\'') && without_escapes.split('$').skip(1).any(starts_expansion)
}

/// Returns the warning for an assignment whose author may have meant another value than `value`.
fn ambiguity(assignment: &str, value: &str) -> Option<&'static str> {
    let written = assignment.split_once('=').unwrap_or_default().1.trim_start();
    match written.chars().next() {
        Some('\'') => None,
        Some('"') => {
            let has_escaped_tab = value.contains('\t') && !written.contains('\t');
            let has_escaped_return = value.contains(r"\r") && written.replace(r"\\", "").contains(r"\r");
            (has_escaped_tab || has_escaped_return).then_some(ESCAPE)
        }
        Some('`') => Some(BACKTICKS),
        _ if written.strip_prefix(value).is_some_and(is_doubtful_comment) => Some(CUT_AT_COMMENT),
        _ => value.contains('#').then_some(HASH),
    }
}

/// Replaces the separators in a key with underscores.
pub(in crate::cli) fn variable_name(key: &str) -> String {
    key.replace(['/', '.', '-'], "_")
}

pub(in crate::cli) fn is_shell_variable(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns whether a value has no spelling that shells, Node and python-dotenv all read correctly.
pub(super) fn is_ambiguous(value: &str) -> bool {
    // Even in single quotes, python-dotenv expands `${NAME}` and decodes `\\`.
    value.contains('\'') && value.contains(ESCAPED)
        || value.ends_with('\\')
        || [r"\\", "${", "\r"].iter().any(|part| value.contains(part))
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

/// Parses the assignment at the start of `text`, and returns it with the remaining text.
fn assignment(text: &str) -> Result<(Item, &str), &'static str> {
    const MALFORMED: &str = "is not KEY=VALUE";
    let (name, rest) = text.split_once('=').filter(|(name, _)| !name.contains(LINE_ENDS)).ok_or(MALFORMED)?;
    let name = name.strip_prefix("export ").unwrap_or(name).trim();
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c)) {
        return Err(MALFORMED);
    }

    let start = rest.trim_start_matches([' ', '\t']);
    let (value, rest) = match start.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            let (value, rest) = unquoted(&start[1..], quote).ok_or("begins a quote that is not closed")?;
            let (trailer, rest) = split_line(rest);
            if !without_comment(trailer).is_empty() {
                return Err("has text after the closing quote; put the whole value in one pair of quotes");
            }
            (value, rest)
        }
        _ => {
            let (line, rest) = split_line(rest);
            (bare(without_comment(line))?.to_owned(), rest)
        }
    };
    Ok((json_item(name.to_owned(), string(&value).map_err(|_| MALFORMED)?), rest))
}

fn without_comment(line: &str) -> &str {
    let comment = line.match_indices('#').find(|(at, _)| line[..*at].ends_with([' ', '\t']));
    comment.map_or(line, |(at, _)| &line[..at]).trim()
}

/// Validates an unquoted value of an env file. Backslashes are literal, as in Windows paths, unless they were
/// clearly meant as escapes.
fn bare(value: &str) -> Result<&str, &'static str> {
    let is_escape = |after: &str| match after.as_bytes() {
        [b'u', digits @ ..] => digits.get(..4).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)),
        _ => after.starts_with([':', '=', ' ', '#', '!', '"', '\'']),
    };
    if value.ends_with('\\') {
        Err("ends with a backslash, which continues the line in some formats; put the value in single quotes")
    } else if value.split('\\').skip(1).any(is_escape) {
        Err(
            "has an escape of a shell or of Java properties; write the value in quotes and without escapes, or use --format properties",
        )
    } else {
        Ok(value)
    }
}

/// Splits a quoted value of an env file at its closing quote, and returns the value and the remaining text.
fn unquoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            c if c == quote => return Some((value, chars.as_str())),
            '\\' if quote == '"' => match chars.next()? {
                'n' => value.push('\n'),
                't' => value.push('\t'),
                c @ ('"' | '\\' | '$' | '`') => value.push(c),
                c => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
}
