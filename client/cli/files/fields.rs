//! The fields inside JSON values, which show what a change to a whole key would lose.

use crate::requests::batch::Change;
use balsa_wire::kv::Item;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The length of a path below a key at which a value is no longer split. It bounds the time and memory.
const PATH_BYTES_MAX: usize = 512;

/// Returns the innermost values of the item at `key`, by paths such as `KEY/users/0/name`.
pub(super) fn leaves<'a>(key: &str, item: Option<&'a Item>) -> BTreeMap<String, &'a str> {
    let mut leaves = BTreeMap::new();
    let Some(item) = item else { return leaves };
    let whole = item.value.as_deref().map(RawValue::get).or(item.value_base64.as_deref());

    let mut pending = vec![(key.to_owned(), whole.unwrap_or_default())];
    while let Some((path, text)) = pending.pop() {
        let children = children(text);
        if children.is_empty() || path.len() > key.len() + PATH_BYTES_MAX {
            leaves.insert(path, text);
        } else {
            pending.extend(children.into_iter().map(|(name, child)| (format!("{path}/{name}"), child.get())));
        }
    }
    leaves
}

/// Returns the paths of the non-empty values that a change removes or replaces.
pub(super) fn losses(change: &Change) -> impl Iterator<Item = String> {
    let mut before = leaves(&change.key, change.old.as_ref());
    before.retain(|_, text| !matches!(*text, "null" | "\"\"" | "{}" | "[]"));

    let after = leaves(&change.key, change.new.as_ref());
    before.into_iter().filter(move |(path, old)| after.get(path) != Some(old)).map(|(path, _)| path)
}

/// Returns the paths of the numbers and booleans that a change replaces with text.
pub(super) fn becoming_text(change: &Change) -> impl Iterator<Item = String> {
    let mut before = leaves(&change.key, change.old.as_ref().filter(|old| old.content_type.is_none()));
    before.retain(|_, json| {
        json.trim_start().starts_with(|first| matches!(first, '-' | '0'..='9' | 't' | 'f'))
    });

    let after = leaves(&change.key, change.new.as_ref().filter(|_| !before.is_empty()));
    before
        .into_keys()
        .filter(move |path| after.get(path).is_some_and(|json| json.trim_start().starts_with('"')))
}

/// Returns the fields of an object, or the elements of an array by their positions.
fn children(json: &str) -> BTreeMap<String, &RawValue> {
    match serde_json::from_str::<Vec<&RawValue>>(json) {
        Ok(elements) => {
            elements.into_iter().enumerate().map(|(at, element)| (at.to_string(), element)).collect()
        }
        Err(_) => serde_json::from_str(json).unwrap_or_default(),
    }
}
