//! The values of an env file: their escapes, and their references to earlier variables.

use super::ESCAPED;
use crate::files::formats::EXPANDED_BYTES_MAX;
use std::collections::HashMap;

const UNDEFINED: &str = "refers to a variable that no earlier line sets, even with a default, or to a command; write \
                         the value itself, or use single quotes if the $ is literal";
const COMMENT: &str = "the text from # on may be a comment or a part of the value; put the whole value in quotes, or a \
                       space after the # of a comment";
const HASH: &str =
    "Node ends this value at the #; put it in single quotes, or in double quotes if it has an apostrophe";
const BACKTICKS: &str = "Node reads backticks as quotes; replace them with single quotes, or with double quotes if it \
                         has an apostrophe; to keep them, put quotes around them";
const CONTROL: &str = "dotenv libraries disagree about \\t and \\r; write the character itself, or use single quotes to \
                       keep the backslash";
const CONTINUED: &str =
    "ends with a backslash, which continues the line in some formats; put the value in single quotes";
const ESCAPE: &str = "has an escape of a shell or of Java properties; write the value in quotes and without escapes, or \
                      use --format properties";
const TOO_LARGE: &str = "the references exceed the limit of 64 MiB";

/// A value as it is spelled in the file, without its quotes.
#[derive(Clone, Copy)]
pub(super) enum Written<'a> {
    Bare { text: &'a str, comment: Option<&'a str> },
    SingleQuoted(&'a str),
    DoubleQuoted(&'a str),
}

/// The use of the variable `source` in the value of `user`.
pub(in crate::files::formats) struct Reference {
    pub(in crate::files::formats) user: String,
    pub(in crate::files::formats) source: String,
}

/// The variables that a file has set so far.
pub(super) struct Variables<'a> {
    values: HashMap<&'a str, String>,
    references: &'a mut Vec<Reference>,
    expanded_bytes: usize,
}

impl<'a> Variables<'a> {
    pub(super) fn new(references: &'a mut Vec<Reference>) -> Variables<'a> {
        Variables { values: HashMap::new(), references, expanded_bytes: 0 }
    }

    /// Sets a variable, and returns its value, or the reason why that is in doubt.
    pub(super) fn assign(&mut self, name: &'a str, written: Written<'_>) -> Result<&str, &'static str> {
        let value = match written {
            Written::SingleQuoted(text) => Ok(text.to_owned()),
            Written::DoubleQuoted(text) => self.expand(name, text, unescape),
            Written::Bare { text, comment } => {
                check_bare(text, comment).and_then(|()| self.expand(name, text, keep_backslash))
            }
        };

        // A variable in doubt still counts as set, so that its users are not reported too.
        let problem = value.as_ref().err().copied();
        let stored = self.values.entry(name).insert_entry(value.unwrap_or_default()).into_mut();
        problem.map_or(Ok(stored), Err)
    }

    /// Replaces the references and escapes in the value of `user`.
    fn expand(&mut self, user: &str, mut rest: &str, escape: Escape) -> Result<String, &'static str> {
        let mut value = String::new();
        while let Some(at) = rest.find(['\\', '$']) {
            value += &rest[..at];
            let after = &rest[at + 1..];
            rest = if rest[at..].starts_with('$') {
                self.substitute(user, after, &mut value)?
            } else {
                escape(after, &mut value)?
            };
        }
        Ok(value + rest)
    }

    /// Appends the value of the reference whose `$` precedes `text`, and returns the text after it.
    fn substitute<'t>(
        &mut self,
        user: &str,
        text: &'t str,
        out: &mut String,
    ) -> Result<&'t str, &'static str> {
        let (source, rest) = match text.chars().next() {
            Some('{') => text[1..].split_once('}').ok_or(UNDEFINED)?,
            Some('(' | '$') => return Err(UNDEFINED),
            Some('A'..='Z' | 'a'..='z' | '_') => text
                .split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())),
            _ => {
                out.push('$');
                return Ok(text);
            }
        };

        // The default of `${NAME:-default}` would depend on the reader's environment.
        let (source, default) =
            source.split_once(":-").map_or((source, None), |(name, rest)| (name, Some(rest)));
        let is_usable =
            |value: &&String| default.is_none_or(|default| !value.is_empty() && !default.contains('{'));
        let value = self.values.get(source).filter(is_usable).ok_or(UNDEFINED)?;

        self.expanded_bytes += value.len() + user.len();
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        *out += value;
        self.references.push(Reference { user: user.to_owned(), source: source.to_owned() });
        Ok(rest)
    }
}

/// Appends the meaning of the backslash that precedes a text, and returns the text after that escape.
type Escape = for<'t> fn(&'t str, &mut String) -> Result<&'t str, &'static str>;

fn unescape<'t>(text: &'t str, out: &mut String) -> Result<&'t str, &'static str> {
    match text.chars().next() {
        Some('t' | 'r') => return Err(CONTROL),
        Some('n') => out.push('\n'),
        Some(c) if ESCAPED.contains(&c) => out.push(c),
        _ => {
            out.push('\\');
            return Ok(text);
        }
    }
    Ok(&text[1..])
}

/// Keeps the backslash of an unquoted value, as in a Windows path, unless it was clearly meant as an escape.
fn keep_backslash<'t>(text: &'t str, out: &mut String) -> Result<&'t str, &'static str> {
    match text.as_bytes() {
        [] => return Err(CONTINUED),
        [b':' | b'=' | b' ' | b'#' | b'!' | b'"' | b'\'' | b'$', ..] => return Err(ESCAPE),
        [b'u', digits @ ..]
            if digits.get(..4).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) =>
        {
            return Err(ESCAPE);
        }
        _ => out.push('\\'),
    }
    Ok(text)
}

/// Fails if readers disagree about where an unquoted value ends.
fn check_bare(text: &str, comment: Option<&str>) -> Result<(), &'static str> {
    // A space after the `#` marks a deliberate comment, unlike in `p@ss #1`.
    if comment.is_some_and(|comment| !comment.trim_start_matches('#').starts_with([' ', '\t'])) {
        Err(COMMENT)
    } else if text.starts_with('`') {
        Err(BACKTICKS)
    } else if text.contains('#') {
        Err(HASH)
    } else {
        Ok(())
    }
}
