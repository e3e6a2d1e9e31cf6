//! The `yaml` file format: one mapping in YAML 1.2, with anchors and merge keys.
//!
//! Numbers keep their digits, as in `1.10`.

use super::document::Document;
use super::{DEPTH_MAX, EXPANDED_BYTES_MAX};
use crate::output::json;
use anyhow::{anyhow, ensure};
use balsa_wire::kv::Item;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser};
use serde_saphyr::{Budget, Options, UserMessageFormatter};
use std::fmt;

/// The limit on scalars, lists and mappings, counting each use of an alias.
const NODES_MAX: usize = 1_000_000;

/// Writes the file. The library's writer is not used, because it would turn the version `3.10` into `3.1`.
pub(super) fn write(items: &[Item]) -> anyhow::Result<String> {
    let fields = items.iter().map(|item| Ok((item.key.clone(), Document::of(item)?)));
    let mut text = String::new();
    append(&mut text, &Document::Object(fields.collect::<anyhow::Result<_>>()?), "\n");
    Ok(format!("{}\n", text.trim_start()))
}

/// Appends a value after its `name:` or `-`. `new_line` includes the indentation.
fn append(out: &mut String, value: &Document, new_line: &str) {
    match value {
        Document::Object(fields) if fields.is_empty() => *out += " {}",
        Document::List(list) if list.is_empty() => *out += " []",
        Document::Object(fields) => {
            for (name, value) in fields {
                let name = scalar(name);
                // YAML limits a name without `?` to 1,024 characters.
                *out += &if name.len() < 1_000 {
                    format!("{new_line}{name}:")
                } else {
                    format!("{new_line}? {name}{new_line}:")
                };
                append(out, value, &format!("{new_line}  "));
            }
        }
        Document::List(list) => {
            for value in list {
                out.extend([new_line, "-"]);
                append(out, value, &format!("{new_line}  "));
            }
        }
        Document::Text(text) => out.extend([" ", &scalar(text)]),
        Document::Literal(literal) => out.extend([" ", &with_full_exponent(literal)]),
    }
}

/// Spells a number such as `1e7` as `1.0e+7`, because PyYAML would read a string.
fn with_full_exponent(literal: &str) -> String {
    match literal.split_once(['e', 'E']).filter(|_| !literal.starts_with(char::is_alphabetic)) {
        Some((digits, exponent)) => {
            let fraction = if digits.contains('.') { "" } else { ".0" };
            let sign = if exponent.starts_with(['-', '+']) { "" } else { "+" };
            format!("{digits}{fraction}e{sign}{exponent}")
        }
        None => literal.to_owned(),
    }
}

/// Quotes text, unless it is a word that both YAML 1.1 and 1.2 read as a string.
fn scalar(text: &str) -> String {
    let is_reserved = "y n yes no on off true false null nan inf infinity"
        .split(' ')
        .any(|word| word.eq_ignore_ascii_case(text));
    let is_word = text.starts_with(char::is_alphabetic)
        && text.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c));
    if is_word && !is_reserved {
        return text.to_owned();
    }

    let escape = |c: char| match c {
        '\u{7F}'..='\u{9F}' | '\u{2028}' | '\u{2029}' | '\u{FEFF}' | '\u{FFFE}' | '\u{FFFF}' => {
            format!("\\u{:04X}", u32::from(c))
        }
        c => c.to_string(),
    };
    json(&text).chars().map(escape).collect()
}

/// Converts a document to a JSON object.
pub(super) fn to_json(text: &str) -> anyhow::Result<String> {
    let invalid = |error: serde_saphyr::Error| {
        anyhow!("cannot read this as YAML: {}", error.render_with_formatter(&UserMessageFormatter))
    };

    // Generated files often end with the separator of a document that does not follow.
    let text = text.trim_end().strip_suffix("---").filter(|rest| rest.ends_with('\n')).unwrap_or(text);
    let Rounded(value) = serde_saphyr::from_str_with_options(text, options()).map_err(|error| {
        match second_document_line(text) {
            Some(line) => anyhow!(
                "line {line} starts a second YAML document, such as a Spring profile; use one file and prefix for each document"
            ),
            None => invalid(error),
        }
    })?;
    if value.is_null() {
        return Ok("{}".to_owned());
    }
    ensure!(value.is_object(), "the YAML document must be a mapping of names to values");

    // Parse again to recover the digits of the numbers.
    serde_saphyr::with_deserializer_from_str_with_options(text, options(), |yaml| {
        Exact(&value).deserialize(yaml)
    })
    .map_err(invalid)
}

fn second_document_line(text: &str) -> Option<usize> {
    let events = Parser::new_from_str(text).map_while(Result::ok).take(2 * NODES_MAX);
    events
        .filter(|(event, _)| matches!(event, Event::DocumentStart { .. }))
        .nth(1)
        .map(|(_, span)| span.start.line())
}

pub(super) fn options() -> Options {
    let mut budget = Budget::default();
    budget.max_depth = DEPTH_MAX;
    budget.max_nodes = NODES_MAX;
    budget.max_events = 2 * NODES_MAX;
    budget.max_total_scalar_bytes = EXPANDED_BYTES_MAX;
    budget.enforce_alias_anchor_ratio = false;
    let mut options = Options::default();
    options.budget = Some(budget);
    options.strict_booleans = true;
    options.leading_zero_numbers_as_strings = true;
    options.lowercase_radix_prefixes_only = true;
    options.reject_unsupported_tags = true;
    // A snippet in an error could reveal a secret.
    options.with_snippet = false;
    options
}

/// The first pass: a JSON value in which an integer beyond 64 bits becomes a float, instead of an error.
struct Rounded(Value);

impl<'de> Deserialize<'de> for Rounded {
    fn deserialize<D: Deserializer<'de>>(yaml: D) -> Result<Rounded, D::Error> {
        yaml.deserialize_any(RoundedVisitor).map(Rounded)
    }
}

struct RoundedVisitor;

impl<'de> Visitor<'de> for RoundedVisitor {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any valid JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i128<E>(self, value: i128) -> Result<Value, E> {
        Ok((value as f64).into())
    }

    fn visit_u128<E>(self, value: u128) -> Result<Value, E> {
        Ok((value as f64).into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| list.next_element().transpose())
            .map(|element| element.map(|Rounded(value)| value))
            .collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut mapping: A) -> Result<Value, A::Error> {
        let entries = std::iter::from_fn(|| mapping.next_entry::<String, Rounded>().transpose());
        entries.map(|entry| entry.map(|(key, Rounded(value))| (key, value))).collect()
    }
}

/// A second pass over a parsed value, which returns it as JSON with the original digits of its numbers. Serde
/// offers the text of a scalar only to a caller that already knows that it is one.
struct Exact<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for Exact<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, yaml: D) -> Result<String, D::Error> {
        match self.0 {
            Value::Object(_) => yaml.deserialize_map(self),
            Value::Array(_) => yaml.deserialize_seq(self),
            Value::Number(number) if number.is_f64() => {
                let text = String::deserialize(yaml)?;
                let digits = text.strip_prefix('+').unwrap_or(&text);
                if digits.parse::<serde_json::Number>().is_ok() {
                    return Ok(digits.to_owned());
                }

                // Rounding would corrupt a long integer in another notation, such as a hexadecimal hash.
                let is_integer = text.contains('x') || !text.contains(['.', 'e', 'E']);
                Ok(if is_integer { json(&text) } else { number.to_string() })
            }
            scalar => IgnoredAny::deserialize(yaml).map(|_| json(scalar)),
        }
    }
}

impl<'de> Visitor<'de> for Exact<'_> {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list or a mapping")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<String, A::Error> {
        let mut parts = Vec::new();
        while let Some(part) = list.next_element_seed(Exact(&self.0[parts.len()]))? {
            parts.push(part);
        }
        Ok(format!("[{}]", parts.join(",")))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut mapping: A) -> Result<String, A::Error> {
        let mut parts = Vec::new();
        while let Some(key) = mapping.next_key::<String>()? {
            parts.push(format!("{}:{}", json(&key), mapping.next_value_seed(Exact(&self.0[&key]))?));
        }
        Ok(format!("{{{}}}", parts.join(",")))
    }
}
