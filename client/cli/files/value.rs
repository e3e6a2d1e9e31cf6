//! The interpretation of values that have no stated type, as on the command line: JSON or text.

use crate::error::CliError;
use balsa_wire::kv::Item;
use serde_json::value::{RawValue, to_raw_value};

/// The advice for an argument that looks like JSON but is invalid. Most likely the shell has removed its
/// quotes.
pub(crate) const QUOTE_IT: &str = "quote it for the shell, as in '{\"color\":\"blue\"}'";

/// The type of a JSON value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    String,
    Number,
    Boolean,
    Null,
    Object,
    List,
}

/// Converts user input to a JSON value: valid JSON is kept byte for byte, and other text becomes a string.
/// Input that looks like malformed JSON is rejected with `advice` in the error.
pub(crate) fn json(text: &str, advice: &str) -> Result<Box<RawValue>, CliError> {
    match serde_json::from_str::<&RawValue>(text) {
        Ok(value) => Ok(value.to_owned()),
        Err(error) if is_meant_as_json(text.trim()) => {
            Err(CliError::Usage(format!("the value looks like JSON but is not valid ({error}): {advice}")))
        }
        Err(_) => string(text),
    }
}

/// Converts the argument for a key that its process creates, like [`json`] and [`check_number`].
pub(crate) fn argument(text: &str) -> Result<Box<RawValue>, CliError> {
    let value = json(text, QUOTE_IT)?;
    check_number(&value, "for a string, add double quotes, as in '\"1.10\"'").map(|()| value)
}

/// Fails for a number that programs would read with other digits, like the version `1.10` or a long ID.
pub(crate) fn check_number(value: &RawValue, advice: &str) -> Result<(), CliError> {
    match value.get().parse::<f64>() {
        Ok(number) if number.to_string() != value.get() => Err(CliError::Usage(format!(
            "the value may be text, or a number that programs would round or shorten; {advice}"
        ))),
        _ => Ok(()),
    }
}

/// Returns `text` with the type of the item that it replaces, if it fits that type. An object, a list or `null`
/// is not taken for a JSON string.
pub(crate) fn like(old: &Item, text: &str) -> Option<Item> {
    let old_kind = kind_of(old.value.as_deref()?);
    let parsed = serde_json::from_str::<&RawValue>(text).ok();
    let value = match parsed.map(|value| (kind_of(value), value)) {
        _ if old.content_type.is_some() => string(text).ok()?,
        Some((Kind::Number, _)) if old_kind == Kind::String => string(text).ok()?,
        // The string "false" is true for most programs, so it follows only another such string.
        Some((Kind::Boolean, _)) if old.json::<String>().is_ok_and(|old| old.parse::<bool>().is_ok()) => {
            string(text).ok()?
        }
        Some((Kind::Number, value)) if value.get().parse().is_ok_and(f64::is_infinite) => return None,
        Some((kind, value)) if kind == old_kind && kind != Kind::String => value.to_owned(),
        _ => return None,
    };
    Some(Item { content_type: old.content_type.clone(), ..json_item(old.key.clone(), value) })
}

fn kind_of(value: &RawValue) -> Kind {
    match value.get().trim_start().bytes().next() {
        Some(b'"') => Kind::String,
        Some(b't' | b'f') => Kind::Boolean,
        Some(b'n') => Kind::Null,
        Some(b'{') => Kind::Object,
        Some(b'[') => Kind::List,
        _ => Kind::Number,
    }
}

/// Parses input that was declared to be JSON, and rejects it if it is not valid.
pub(crate) fn only_json(text: &str) -> Result<Box<RawValue>, CliError> {
    let value = serde_json::from_str::<&RawValue>(text);
    value.map(RawValue::to_owned).map_err(|error| CliError::Usage(format!("the value is not JSON: {error}")))
}

/// Returns an item that holds a JSON value and has not been stored yet.
pub(crate) fn json_item(key: String, value: Box<RawValue>) -> Item {
    Item {
        key,
        value: Some(value),
        value_base64: None,
        content_type: None,
        revision: 0,
        create_revision: 0,
        version: 0,
        lease: None,
        ttl_ms: None,
    }
}

/// Encodes text as a JSON string.
pub(crate) fn string(text: &str) -> Result<Box<RawValue>, CliError> {
    to_raw_value(text).map_err(|error| CliError::Usage(error.to_string()))
}

/// Returns whether invalid JSON was probably meant to be JSON: it starts like an object or array, possibly
/// with its quotes removed by a shell. Other bracketed text, such as `[server]`, `{{ .Port }}` or
/// `[::1]:3000`, does not count.
fn is_meant_as_json(text: &str) -> bool {
    let Some(inner) = text.strip_prefix(['{', '[']).map(str::trim_start) else { return false };
    let ends_word = |c: char| c.is_whitespace() || "{}[],:\"'".contains(c);
    let (word, after) = inner.split_at(inner.find(ends_word).unwrap_or(inner.len()));
    let after = after.trim_start();

    // The bracket is followed by punctuation, or by nothing.
    if word.is_empty() {
        let is_nested = text.starts_with('[') && is_meant_as_json(inner);
        return inner.is_empty() || inner.starts_with(['"', '\'']) || is_nested;
    }

    // The first word stands where JSON has the name of a field, or the element of an array.
    if text.starts_with('{') { after.starts_with(':') } else { after.starts_with(',') || after == "]" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(text: &str) -> Option<String> {
        json(text, QUOTE_IT).ok().map(|value| value.get().to_owned())
    }

    #[test]
    fn json_is_kept_and_text_becomes_a_string() {
        for (text, expected) in [
            ("1", "1"),
            (" {\"a\": 1} \n", "{\"a\": 1}"),
            ("\"quoted\"", "\"quoted\""),
            ("\"quoted\" and not", r#""\"quoted\" and not""#),
            ("plain", "\"plain\""),
            ("plain\n", "\"plain\\n\""),
            ("", "\"\""),
            ("123456789012345678901234567890", "123456789012345678901234567890"),
            ("1.10", "1.10"),
            ("1e5", "1e5"),
            ("null", "null"),
            ("007", "\"007\""),
            ("+5", "\"+5\""),
            (".5", "\".5\""),
            ("NaN", "\"NaN\""),
            ("1.2.3", "\"1.2.3\""),
            ("1,5", "\"1,5\""),
            ("---\na: 1\n", "\"---\\na: 1\\n\""),
        ] {
            assert_eq!(typed(text).as_deref(), Some(expected), "{text:?}");
        }
    }

    #[test]
    fn what_only_begins_with_a_bracket_is_text_and_broken_json_is_rejected() {
        for text in [
            "[server]\nport = 80\n",
            "[remote \"origin\"]\n",
            "[[servers]]\nname = 1",
            "{{ with .Server }}{{ .Port }}{{ end }}",
            "{% if a %}",
            "{\n\tadmin off\n}\n",
            "{6B29FC40-CA47-1067-B31D-00DD010662DA}",
            "{scheme}://{host}",
            "{job=\"balsa\"}",
            "[::1]:3000",
            "[2001:db8::1]:3000",
            "[2026-01-01 12:00:00] started",
            "[1.0.0] - first",
            "[link](http://a)",
            "[ ] to do",
        ] {
            assert_eq!(typed(text), serde_json::to_string(text).ok(), "{text}");
        }
        for text in [
            "{color:blue}",
            "{ color: blue }",
            "{\"a\":1,}",
            "{\"a\":1}\n{\"a\":2}\n",
            "{'a': 1}",
            "{",
            "[1,2,]",
            "[a,b]",
            "[a]",
            "['a']",
            "[{\"a\":1}",
            "[[1,2],[3,4]",
        ] {
            assert_eq!(typed(text), None, "{text}");
        }
    }

    #[test]
    fn a_number_that_would_lose_digits_is_rejected() {
        for text in ["1.10", "1e5", "12e4567", "9007199254740993"] {
            assert!(argument(text).is_err(), "{text}");
        }
        for text in ["1.5", "-5", "4915112345678", "{\"a\":1.10}", "inf", "NaN", "true"] {
            assert!(argument(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn an_overwrite_keeps_the_type_that_it_fits() {
        for (old, text, expected) in [
            ("\"1.9\"", "1.10", Some("\"1.10\"")),
            ("\"false\"", "true", Some("\"true\"")),
            ("\"False\"", "false", None),
            ("\"a\"", "{}", None),
            ("1.5", "1.10", Some("1.10")),
            ("1.5", "12e4567", None),
            ("1.5", "abc", None),
            ("true", "false", Some("false")),
            ("[]", "[1]", Some("[1]")),
        ] {
            let new = like(&json_item(String::new(), only_json(old).unwrap()), text);
            assert_eq!(new.and_then(|new| new.value).as_deref().map(RawValue::get), expected, "{old} {text}");
        }
    }
}
