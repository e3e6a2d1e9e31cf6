//! The `properties` file format of Java. Every value becomes a string. The output is ASCII, which every Java
//! version reads.

use super::env::text_of;
use super::is_null;
use crate::files::mistakes::Mistakes;
use crate::files::value::{json_item, string};
use anyhow::{bail, ensure};
use balsa_wire::kv::Item;
use java_properties::{LineContent, PropertiesIter};
use serde::de::IgnoredAny;

const NOT_SCALAR: &str =
    "a list or an object, which Java would read as text; --nested writes list[0] and object.field";

/// Writes a line for each value but `null`. The library's writer is not used, because it does not pad `\u`
/// escapes to four digits.
pub(super) fn write(items: &[Item]) -> anyhow::Result<String> {
    let mut mistakes = Mistakes::default();
    let mut text = String::new();
    for item in items.iter().filter(|item| !is_null(item)) {
        if item.value.as_ref().is_some_and(|value| value.get().starts_with(['[', '{'])) {
            mistakes.add(NOT_SCALAR, &item.key);
        }
        text += &format!("{}={}\n", escaped(&item.key, " :=#!"), escaped(&text_of(item), ""));
    }
    mistakes.check().map(|()| text)
}

pub(super) fn read(text: &str) -> anyhow::Result<Vec<Item>> {
    // Almost any text is valid in this format.
    let is_json = text.trim_start().starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok();
    ensure!(!is_json, "this is JSON; add --format json");

    // Without a final line break, the parser would drop a last line that ends with a backslash.
    let text = join_surrogates(text).replace("\r\n", "\n").replace('\r', "\n") + "\n";
    let comments: Vec<bool> = text.lines().map(|line| line.trim_start().starts_with(['#', '!'])).collect();
    let separators = Vec::from_iter(text.lines().map(|line| matches!(line.trim_end(), "#---" | "!---")));

    let mut items = Vec::new();
    let mut previous_line = None;
    for line in PropertiesIter::new_with_encoding(text.as_bytes(), encoding_rs::UTF_8) {
        match line.map(|line| (line.line_number(), line.consume_content())) {
            Ok((number, LineContent::KVPair(key, value))) => {
                let first = previous_line.replace(number).unwrap_or(number);
                if let Some(index) = (first..number).find(|index| separators.get(*index) == Some(&true)) {
                    bail!(
                        "line {} starts a second document, such as a Spring profile; use one file and prefix for each \
                         document",
                        index + 1
                    );
                }
                items.push(json_item(key, string(&value)?));
            }
            Ok((_, LineContent::Comment(_))) => {}
            // Unlike Java, the parser decodes escapes in comments, such as `# C:\users`.
            Err(error) if error.line_number().is_some_and(|line| comments.get(line - 1) == Some(&true)) => {}
            Err(error) => bail!("cannot read this as Java properties: {error}"),
        }
    }
    Ok(items)
}

fn escaped(text: &str, special: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            '\\' | '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            _ if special.contains(c) || (c == ' ' && out.is_empty()) => out.extend(['\\', c]),
            ' '..='~' => out.push(c),
            _ => out.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04X}"))),
        }
    }
    out
}

/// Decodes escaped surrogate pairs such as `\uD83D\uDE00`, which Java writes and the parser rejects.
fn join_surrogates(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(at) = rest.find('\\') {
        out += &rest[..at];
        rest = &rest[at..];
        // JSON has the same escapes, and twelve bytes make one character only if they are a pair.
        let pair = rest.get(..12).and_then(|pair| serde_json::from_str::<char>(&format!("\"{pair}\"")).ok());
        let taken = if let Some(c) = pair {
            out.push(c);
            12
        } else {
            let taken = if rest.starts_with(r"\\") { 2 } else { 1 };
            out += &rest[..taken];
            taken
        };
        rest = &rest[taken..];
    }
    out + rest
}
