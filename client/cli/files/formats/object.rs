//! The `json` file format: one pretty-printed object that maps keys to values. Content types and whitespace
//! are lost.

use super::{DEPTH_MAX, DUPLICATE, child_path, value_json};
use crate::files::mistakes::Mistakes;
use crate::files::value::json_item;
use crate::output::json;
use crate::terminal::{JsonStyle, compact, pretty};
use anyhow::Context as _;
use balsa_wire::kv::Item;
use indexmap::IndexMap;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;

pub(super) fn write(items: &[Item]) -> String {
    pretty(&join(items), JsonStyle::File) + "\n"
}

/// Returns the object whose fields are `items`.
pub(super) fn join(items: &[Item]) -> String {
    let fields: Vec<String> =
        items.iter().map(|item| format!("{}:{}", json(&item.key), value_json(item))).collect();
    format!("{{{}}}", fields.join(","))
}

/// Parses a file, which may have comments and trailing commas, as .NET's settings do.
pub(super) fn read_file(text: &str, mistakes: &mut Mistakes) -> anyhow::Result<Vec<Item>> {
    let mut json = text.to_owned();
    json_strip_comments::strip(&mut json).context("this is not a JSON object")?;
    if json.trim().is_empty() {
        return Ok(Vec::new());
    }

    find_duplicates(json.trim(), "", 1, mistakes);
    read(&json)
}

/// Parses a JSON object that maps keys to values. A value that spans lines is minified, because its
/// indentation belongs to the file.
pub(super) fn read(text: &str) -> anyhow::Result<Vec<Item>> {
    const INVALID: &str = "this is not a JSON object";
    let mut items = Vec::new();
    for (key, value) in Fields::parse(text.trim()).context(INVALID)?.values {
        let mut value = value.to_owned();
        if value.get().contains('\n') {
            value = RawValue::from_string(compact(value.get())).context(INVALID)?;
        }
        items.push(json_item(key, value));
    }
    Ok(items)
}

/// Adds each field that an object at any depth has with different values.
fn find_duplicates(json: &str, path: &str, depth: usize, mistakes: &mut Mistakes) {
    match json.bytes().next().filter(|_| depth <= DEPTH_MAX) {
        Some(b'{') => {
            let Fields { values, duplicates } = Fields::parse(json).unwrap_or_default();
            for name in duplicates {
                mistakes.add(DUPLICATE, child_path(path, &name));
            }
            for (name, value) in values {
                find_duplicates(value.get(), &child_path(path, &name), depth + 1, mistakes);
            }
        }
        Some(b'[') => {
            for value in serde_json::from_str::<Vec<&RawValue>>(json).unwrap_or_default() {
                find_duplicates(value.get(), path, depth + 1, mistakes);
            }
        }
        _ => {}
    }
}

/// The fields of an object in their order, each with its last value.
#[derive(Default)]
pub(super) struct Fields<'a> {
    pub(super) values: IndexMap<String, &'a RawValue>,
    duplicates: Vec<String>,
}

impl Fields<'_> {
    pub(super) fn parse(json: &str) -> serde_json::Result<Fields<'_>> {
        let mut parser = serde_json::Deserializer::from_str(json);
        let fields = parser.deserialize_map(Fields::default())?;
        parser.end().map(|()| fields)
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            if self.values.get(&name).is_some_and(|old| old.get() != value.get()) {
                self.duplicates.push(name.clone());
            }
            self.values.insert(name, value);
        }
        Ok(self)
    }
}
