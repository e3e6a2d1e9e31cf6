//! Text formatting for terminals: pretty-prints and colours JSON, and escapes control characters so that
//! stored data cannot inject escape sequences.

use std::borrow::Cow;
use std::fmt::Write;

const PLAIN: &str = "\x1b[0m";
const NAME: &str = "\x1b[36m";
const TEXT: &str = "\x1b[32m";
const NUMBER: &str = "\x1b[33m";
const WORD: &str = "\x1b[35m";

/// The budget for pretty-printing: indentation may add this many bytes per byte of JSON, plus
/// [`INDENT_BYTES_FREE`].
const INDENT_BYTES_PER_BYTE: usize = 16;
const INDENT_BYTES_FREE: usize = 1 << 20;
/// The maximum depth that is indented when indenting the whole JSON text would exceed the indentation budget.
const SHALLOW_DEPTH: usize = 8;

/// Escapes control characters and bidirectional marks as JSON does, so that the text stays on one line.
pub(crate) fn visible(text: &str) -> Cow<'_, str> {
    escaped(text, |_| false)
}

/// Escapes control characters and bidirectional marks for a terminal, but keeps tabs and line breaks.
pub(crate) fn visible_lines(text: &str) -> Cow<'_, str> {
    escaped(text, |rest| rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n"))
}

/// Escapes each control character and bidirectional mark in `text`, unless the predicate `keep` returns
/// `true` for the rest of the text from that character on.
fn escaped(text: &str, keep: impl Fn(&str) -> bool) -> Cow<'_, str> {
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{200e}' | '\u{200f}')
    };
    if !text.contains(is_hidden) {
        return text.into();
    }

    let mut shown = String::with_capacity(text.len() + 16);
    for (at, c) in text.char_indices() {
        match c {
            c if !is_hidden(c) || keep(&text[at..]) => shown.push(c),
            '\n' => shown.push_str("\\n"),
            '\t' => shown.push_str("\\t"),
            '\r' => shown.push_str("\\r"),
            c => drop(write!(shown, "\\u{:04x}", u32::from(c))),
        }
    }
    shown.into()
}

/// A lexical token of JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Token<'a> {
    Text(&'a str),
    /// A JSON number, `true`, `false` or `null`.
    Word(&'a str),
    Sign(char),
}

/// Splits valid JSON into tokens, skipping whitespace.
fn tokens(json: &str) -> impl Iterator<Item = Token<'_>> {
    let mut rest = json.trim_start();
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let end = match first {
            '"' => string_length(rest),
            '{' | '}' | '[' | ']' | ',' | ':' => 1,
            _ => rest.find(|c: char| c.is_whitespace() || "{}[],:\"".contains(c)).unwrap_or(rest.len()),
        };

        let (part, after) = rest.split_at(end.max(first.len_utf8()));
        rest = after.trim_start();
        Some(match first {
            '"' => Token::Text(part),
            '{' | '}' | '[' | ']' | ',' | ':' => Token::Sign(first),
            _ => Token::Word(part),
        })
    })
}

/// Returns the length of the JSON string at the start of `text`, with both quotes.
fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        if c == '"' && !is_escaped {
            return at + 1;
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    text.len()
}

/// The style of pretty-printed JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JsonStyle {
    /// JSON for a file: strings are left exactly as they are.
    File,
    /// JSON for a terminal: control characters in strings are escaped.
    Plain,
    /// Coloured JSON for a terminal: control characters are escaped, and tokens are coloured.
    Coloured,
}

/// Returns the nesting depth down to which `json` can be indented within the size budget. The size of full
/// indentation is quadratic in the depth.
fn indented_depth_max(json: &str) -> usize {
    let mut depth = 0usize;
    let mut indent_bytes = 0usize;
    for token in tokens(json) {
        match token {
            Token::Sign('{' | '[') => depth += 1,
            Token::Sign('}' | ']') => depth = depth.saturating_sub(1),
            Token::Sign(',') => {}
            _ => continue,
        }
        indent_bytes = indent_bytes.saturating_add(2 * depth);
    }

    let budget = INDENT_BYTES_PER_BYTE * json.len() + INDENT_BYTES_FREE;
    if indent_bytes <= budget { usize::MAX } else { SHALLOW_DEPTH }
}

/// Pretty-prints valid JSON. Numbers and strings stay as they are written.
pub(crate) fn pretty(json: &str, style: JsonStyle) -> String {
    let depth_max = indented_depth_max(json);
    let mut out = String::with_capacity(2 * json.len());
    let mut tokens = tokens(json).peekable();
    let mut depth = 0usize;
    let mut previous = None;

    while let Some(token) = tokens.next() {
        // A line starts after a comma or an opening bracket, and at a closing one. `{}` and `[]` stay
        // together.
        let opens = matches!(previous, Some(Token::Sign('{' | '[')));
        let closes = matches!(token, Token::Sign('}' | ']'));
        let starts_line = opens != closes || previous == Some(Token::Sign(','));
        let is_indented = depth <= depth_max;
        if closes {
            depth = depth.saturating_sub(1);
        }
        if starts_line && is_indented {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth));
        }
        previous = Some(token);

        let (paint, part) = match token {
            Token::Sign(':') => ("", Cow::Borrowed(": ")),
            Token::Sign(sign) => ("", Cow::Owned(sign.to_string())),
            Token::Text(text) if style == JsonStyle::File => ("", Cow::Borrowed(text)),
            Token::Text(text) if tokens.peek() == Some(&Token::Sign(':')) => (NAME, visible(text)),
            Token::Text(text) => (TEXT, visible(text)),
            Token::Word(word) if word.starts_with(|c: char| c.is_ascii_digit() || c == '-') => {
                (NUMBER, Cow::Borrowed(word))
            }
            Token::Word(word) => (WORD, Cow::Borrowed(word)),
        };
        if style == JsonStyle::Coloured && !paint.is_empty() {
            let _ = write!(out, "{paint}{part}{PLAIN}");
        } else {
            out.push_str(&part);
        }

        if matches!(token, Token::Sign('{' | '[')) {
            depth += 1;
        }
    }
    out
}

/// Minifies valid JSON by removing the whitespace between tokens.
pub(crate) fn compact(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for token in tokens(json) {
        match token {
            Token::Text(part) | Token::Word(part) => out.push_str(part),
            Token::Sign(sign) => out.push(sign),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &str =
        r#"{"a":[1,250.00,9007199254740993],"b":{},"c":{"d\"":"x, {y}: [z]"},"e":[],"f":null}"#;

    #[test]
    fn pretty_printing_preserves_numbers() {
        let lines = "{\n  \"a\": [\n    1,\n    250.00,\n    9007199254740993\n  ],\n  \"b\": {},\n  \"c\": {\n    \"d\\\"\": \"x, {y}: [z]\"\n  \
                     },\n  \"e\": [],\n  \"f\": null\n}";
        assert_eq!(pretty(JSON, JsonStyle::File), lines);
        assert_eq!(pretty(lines, JsonStyle::Plain), lines);
        assert_eq!(compact(lines), JSON);
        for scalar in ["1", "\"a b\"", "true", "-1.50e3"] {
            assert_eq!(
                (pretty(scalar, JsonStyle::File), compact(scalar)),
                (scalar.to_owned(), scalar.to_owned())
            );
        }
        assert_eq!(
            pretty("{\"a\": 1}", JsonStyle::Coloured),
            "{\n  \x1b[36m\"a\"\x1b[0m: \x1b[33m1\x1b[0m\n}"
        );
    }

    #[test]
    fn indentation_is_linear_in_the_size_at_any_depth() {
        for (depth, elements) in [(30_000, 1), (500, 30_000), (20, 200_000)] {
            let json = format!("{}{}{}", "[".repeat(depth), vec!["1"; elements].join(","), "]".repeat(depth));
            let lines = pretty(&json, JsonStyle::File);
            assert!(lines.len() < 2 * json.len(), "{} bytes at depth {depth}", lines.len());
            assert_eq!(compact(&lines), json);
        }
        let small = format!("{}1{}", "[".repeat(100), "]".repeat(100));
        assert_eq!(pretty(&small, JsonStyle::File).lines().count(), 201);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(visible("a\n\x1b[31m\u{202e}b"), "a\\n\\u001b[31m\\u202eb");
        assert_eq!(visible_lines("a\r\n\tb\rc\u{9b}"), "a\r\n\tb\\rc\\u009b");
        assert!(matches!(visible("plain é"), Cow::Borrowed(_)));
    }
}
