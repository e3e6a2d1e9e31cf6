//! Conversion between keys such as `db/host` and a file's own hierarchy: nested objects, dots in properties,
//! or underscores in variables.

use super::document::Document;
use super::merge::merge_fields;
use super::{DEPTH_MAX, EXPANDED_BYTES_MAX, is_null, object, value_json, variable_name};
use crate::args::FileFormat;
use crate::files::mistakes::Mistakes;
use crate::files::value::{json_item, string};
use crate::requests::keys::is_folder_marker;
use crate::terminal::compact;
use anyhow::{bail, ensure};
use balsa_wire::kv::Item;
use indexmap::IndexMap;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet, HashSet};

const SLASH: &str = "the slash would become a dot; store this file without --flatten";
const KEY_AND_FOLDER: &str = "both a value and a folder, so it cannot be nested; delete one of them";
const COLLISION: &str = "two different names would both become this one; rename or delete one";

/// Replaces each non-empty object with one item for each of its fields, recursively. A field with a slash in
/// its name stays in its object, because the slash would become a level.
pub(super) fn flatten(items: Vec<Item>, format: FileFormat) -> anyhow::Result<Vec<Item>> {
    match format {
        FileFormat::Env | FileFormat::Items => bail!("only json, yaml, toml and properties can be flattened"),
        FileFormat::Properties => return flatten_properties(&items),
        FileFormat::Json | FileFormat::Yaml | FileFormat::Toml => {}
    }

    // Split one level of objects in each round.
    let mut level = items;
    let mut leaves = Vec::new();
    let mut key_bytes = 0;
    for _ in 0..DEPTH_MAX {
        for item in std::mem::take(&mut level) {
            let mut fields = fields_of(&item)?.unwrap_or_default();
            let staying = Vec::from_iter(fields.extract_if(.., |field| field.key.contains('/')));
            if fields.is_empty() {
                leaves.push(item);
                continue;
            }
            if !staying.is_empty() {
                leaves.push(json_item(item.key.clone(), RawValue::from_string(object::join(&staying))?));
            }

            for field in fields {
                // Each field repeats the name of its object, so a small file can expand to very many bytes.
                key_bytes += item.key.len() + field.key.len();
                ensure!(key_bytes <= EXPANDED_BYTES_MAX, "the flattened keys exceed 64 MiB");
                level.push(Item { key: format!("{}/{}", item.key, field.key), ..field });
            }
        }
    }
    ensure!(level.is_empty(), "the depth is limited to {DEPTH_MAX} levels");
    ensure_distinct(leaves)
}

/// Adds the fields with a slash that the `old` object has, and a flattened `entry` lacks. They stand for keys, so
/// only pruning may remove them.
pub(crate) fn keep_other_fields(entry: &mut Item, old: &Item) -> anyhow::Result<()> {
    let Some(new) = fields_of(entry)? else { return Ok(()) };
    let old = fields_of(old)?.unwrap_or_default().into_iter().filter(|field| field.key.contains('/'));

    let fields: IndexMap<String, Item> = old.chain(new).map(|field| (field.key.clone(), field)).collect();
    entry.value = Some(RawValue::from_string(object::join(&Vec::from_iter(fields.into_values())))?);
    Ok(())
}

fn flatten_properties(items: &[Item]) -> anyhow::Result<Vec<Item>> {
    let mut mistakes = Mistakes::default();
    for item in items.iter().filter(|item| item.key.contains('/')) {
        mistakes.add(SLASH, &item.key);
    }
    mistakes.check().map(|()| renamed(items, |key| key.replace('.', "/")))
}

/// Gathers the keys of each folder into one object. An empty section gives way to the keys below it.
pub(super) fn nest(items: &[Item], format: FileFormat) -> anyhow::Result<Vec<Item>> {
    let keys: BTreeSet<&str> = items.iter().map(|item| item.key.as_str()).collect();
    let is_filled_section = |item: &Item| {
        let folder = format!("{}/", item.key);
        is_empty(item) && keys.range(folder.as_str()..).next().is_some_and(|key| key.starts_with(&folder))
    };
    let items = items.iter().filter(|item| !is_folder_marker(item) && !is_filled_section(item));
    let items = Vec::from_iter(items.cloned());

    match format {
        FileFormat::Items => bail!("the format items cannot be nested"),
        FileFormat::Env => ensure_distinct(renamed(&items, |key| variable_name(key).to_ascii_uppercase())),
        FileFormat::Properties => {
            let dotted = renamed(&items, |key| key.replace('/', "."));
            ensure_distinct(scalars(&dotted, ".", |index| format!("[{index}]"))?)
        }
        FileFormat::Json | FileFormat::Yaml | FileFormat::Toml => {
            let mut mistakes = Mistakes::default();
            let fields = nest_folder(items, "", &mut mistakes)?;
            mistakes.check().map(|()| fields)
        }
    }
}

/// Replaces each object and list with the scalars in it. Their names continue with `separator` and a field's
/// name, or with the suffix for an `element`. A list also leaves a `null`, so that it replaces an
/// earlier one entirely.
pub(crate) fn scalars(
    items: &[Item],
    separator: &str,
    element: fn(usize) -> String,
) -> anyhow::Result<Vec<Item>> {
    let mut found = Vec::new();
    let mut name_bytes = 0;
    for item in items {
        if !value_json(item).starts_with(['{', '[']) {
            found.push(item.clone());
            continue;
        }

        let mut pending = vec![(item.key.clone(), Document::of(item)?)];
        while let Some((name, value)) = pending.pop() {
            let parts: Vec<(String, Document)> = match value {
                Document::Object(fields) => {
                    fields.into_iter().map(|(field, value)| (format!("{separator}{field}"), value)).collect()
                }
                Document::List(list) => {
                    found.push(json_item(name.clone(), RawValue::NULL.to_owned()));
                    (0..).map(element).zip(list).collect()
                }
                Document::Text(text) => {
                    found.push(json_item(name, string(&text)?));
                    continue;
                }
                Document::Literal(literal) => {
                    found.push(json_item(name, RawValue::from_string(literal)?));
                    continue;
                }
            };

            name_bytes += name.len() * parts.len();
            ensure!(name_bytes <= EXPANDED_BYTES_MAX, "the names in `{}` exceed 64 MiB", item.key);
            pending.extend(parts.into_iter().rev().map(|(suffix, value)| (format!("{name}{suffix}"), value)));
        }
    }
    Ok(found)
}

/// Returns the fields of the object for the folder at `path`. The keys of `items` are relative to that
/// folder.
fn nest_folder(items: Vec<Item>, path: &str, mistakes: &mut Mistakes) -> anyhow::Result<Vec<Item>> {
    ensure!(path.matches('/').count() < DEPTH_MAX, "`{path}` is more than {DEPTH_MAX} levels deep");

    let mut fields = BTreeMap::new();
    let mut folders = BTreeMap::<String, Vec<Item>>::new();
    for item in items {
        match item.key.split_once('/') {
            Some((folder, rest)) => {
                folders.entry(folder.to_owned()).or_default().push(Item { key: rest.to_owned(), ..item })
            }
            None => drop(fields.insert(item.key.clone(), item)),
        }
    }

    for (name, mut inner) in folders {
        let own = fields.get(&name).map(fields_of).transpose()?;
        if matches!(own, Some(None)) {
            mistakes.add(KEY_AND_FOLDER, format!("{path}{name}"));
        }

        // The keys below an object are an overlay of its fields, whose names may have slashes.
        let own = own.flatten().unwrap_or_default();
        let names: HashSet<&String> = own.iter().map(|field| &field.key).collect();
        let is_own = |field: &mut Item| names.contains(&field.key);
        let mut overlay = Vec::from_iter(inner.extract_if(.., |item| item.key.contains('/') && is_own(item)));
        let mut inner = nest_folder(inner, &format!("{path}{name}/"), mistakes)?;
        overlay.extend(inner.extract_if(.., is_own));
        inner.splice(..0, merge_fields(own, overlay, 1)?);

        let value = compact(&object::write(&inner));
        fields.insert(name.clone(), json_item(name, RawValue::from_string(value)?));
    }
    Ok(fields.into_values().collect())
}

/// Returns the fields of a value that is an object.
fn fields_of(item: &Item) -> anyhow::Result<Option<Vec<Item>>> {
    let json = item.value.as_deref().map(RawValue::get);
    json.filter(|json| json.starts_with('{')).map(object::read).transpose()
}

/// Returns whether a value is one that a section without entries becomes.
fn is_empty(item: &Item) -> bool {
    is_null(item) || ["{}", "[]", "\"\""].contains(&compact(&value_json(item)).as_str())
}

fn renamed(items: &[Item], rename: impl Fn(&str) -> String) -> Vec<Item> {
    items.iter().map(|item| Item { key: rename(&item.key), ..item.clone() }).collect()
}

fn ensure_distinct(items: Vec<Item>) -> anyhow::Result<Vec<Item>> {
    let mut seen = HashSet::new();
    let mut mistakes = Mistakes::default();
    for item in items.iter().filter(|item| !seen.insert(&item.key)) {
        mistakes.add(COLLISION, &item.key);
    }
    mistakes.check().map(|()| items)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flattened(json: &str, format: FileFormat) -> anyhow::Result<Vec<String>> {
        let items = flatten(object::read(json).unwrap(), format)?;
        Ok(items.into_iter().map(|item| item.key).collect())
    }

    fn can_nest(keys: &[&str], format: FileFormat) -> bool {
        let item = |key: &&str| json_item((*key).to_owned(), string("x").unwrap());
        nest(&Vec::from_iter(keys.iter().map(item)), format).is_ok()
    }

    #[test]
    fn only_objects_with_fields_are_split() {
        let json = r#"{"a":{},"b":["x"],"c":"{\"x\":1}","d":{ "x":1},"e":{"k8s.io/class":1,"x":1}}"#;
        assert_eq!(flattened(json, FileFormat::Json).unwrap(), ["a", "b", "c", "e", "d/x", "e/x"]);
    }

    #[test]
    fn keys_fill_an_empty_section_and_extend_an_object() {
        for (section, expected) in [
            ("{}", r#"{"x":1}"#),
            ("null", r#"{"x":1}"#),
            ("[ ]", r#"{"x":1}"#),
            (r#""""#, r#"{"x":1}"#),
            (r#"{"k/y":2,"x":0}"#, r#"{"k/y":2,"x":1}"#),
        ] {
            let items = object::read(&format!(r#"{{"a":{section},"a-b":{{}},"a/x":1}}"#)).unwrap();
            let nested = object::join(&nest(&items, FileFormat::Json).unwrap());
            assert_eq!(nested, format!(r#"{{"a":{expected},"a-b":{{}}}}"#));
        }
    }

    #[test]
    fn a_key_overrides_a_field_that_has_a_slash() {
        let items = object::read(r#"{"a":{"k/x":1,"k/y":1},"a/k/y":2}"#).unwrap();
        assert_eq!(object::join(&nest(&items, FileFormat::Json).unwrap()), r#"{"a":{"k/x":1,"k/y":2}}"#);
    }

    #[test]
    fn two_names_never_become_one_key() {
        assert!(flattened(r#"{"a":{"b":1},"a/c":2}"#, FileFormat::Json).is_ok());
        assert!(flattened(r#"{"a":{"b":1},"a/b":2}"#, FileFormat::Json).is_err());

        assert!(can_nest(&["a/b", "a.c"], FileFormat::Properties));
        assert!(!can_nest(&["a/b", "a.b"], FileFormat::Properties));
    }

    #[test]
    fn a_folder_never_replaces_a_key_of_its_name() {
        assert!(can_nest(&["a/b", "a/c/d"], FileFormat::Json));
        assert!(!can_nest(&["a/b", "a/b/d"], FileFormat::Json));
    }

    #[test]
    fn keys_may_reach_the_depth_limit_but_not_exceed_it() {
        for (depth, is_accepted) in [(DEPTH_MAX, true), (DEPTH_MAX + 1, false)] {
            let json = format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
            assert_eq!(flattened(&json, FileFormat::Json).is_ok(), is_accepted);

            let key = format!("{}a", "a/".repeat(depth - 1));
            assert_eq!(can_nest(&[key.as_str()], FileFormat::Json), is_accepted);
        }
    }

    #[test]
    fn flattened_keys_may_reach_the_size_limit_but_not_exceed_it() {
        // Each of the 64 fields counts its two digits and the name of the object.
        let fields = Vec::from_iter((10..74).map(|name| format!(r#""{name}":1"#))).join(",");
        let name_bytes_max = EXPANDED_BYTES_MAX / 64 - 2;

        for (name_bytes, is_accepted) in [(name_bytes_max, true), (name_bytes_max + 1, false)] {
            let value = RawValue::from_string(format!("{{{fields}}}")).unwrap();
            let items = vec![json_item("a".repeat(name_bytes), value)];
            assert_eq!(flatten(items, FileFormat::Json).is_ok(), is_accepted);
        }
    }
}
