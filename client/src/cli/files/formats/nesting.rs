//! Conversion between keys such as `db/host` and a file's own hierarchy: nested objects, dots in properties,
//! or underscores in variables.

use super::{DEPTH_MAX, EXPANDED_BYTES_MAX, Warnings, object, value_json, variable_name};
use crate::cli::args::FileFormat;
use crate::cli::files::value::json_item;
use crate::cli::output::terminal::compact;
use anyhow::{bail, ensure};
use balsa_wire::kv::Item;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, HashSet};

const ORDER: &str =
    "separate keys are sorted by name, so this mapping loses its order; without --flatten, it stays";
const SLASH: &str = "the slash in this name becomes a level, so --nested gives another structure; without --flatten, it stays";

/// Replaces each non-empty object with one item for each of its fields, recursively.
pub(super) fn flatten(
    items: Vec<Item>,
    format: FileFormat,
    warnings: &mut Warnings,
) -> anyhow::Result<Vec<Item>> {
    let mut check_name = |name: &str, key: &str| {
        if name.contains('/') {
            warnings.entry(SLASH).or_default().push(key.to_owned());
        }
    };
    for item in &items {
        check_name(&item.key, &item.key);
    }

    match format {
        FileFormat::Env | FileFormat::Items => bail!("only json, yaml, toml and properties can be flattened"),
        FileFormat::Properties => return Ok(renamed(&items, |key| key.replace('.', "/"))),
        FileFormat::Json | FileFormat::Yaml | FileFormat::Toml => {}
    }

    // Split one level of objects in each round.
    let mut level = items;
    let mut leaves = Vec::new();
    let mut key_bytes = 0;
    let mut reordered = Vec::new();
    for _ in 0..DEPTH_MAX {
        for item in std::mem::take(&mut level) {
            if !is_split(&item, format) {
                leaves.push(item);
                continue;
            }

            let fields = object::read(&value_json(&item))?;
            if !fields.is_sorted_by_key(|field| &field.key) {
                reordered.push(item.key.clone());
            }
            for field in fields {
                // Each field repeats the name of its object, so a small file can expand to very many bytes.
                key_bytes += item.key.len() + field.key.len();
                ensure!(key_bytes <= EXPANDED_BYTES_MAX, "the flattened keys exceed 64 MiB");
                let key = format!("{}/{}", item.key, field.key);
                check_name(&field.key, &key);
                level.push(Item { key, ..field });
            }
        }
    }
    ensure!(level.is_empty(), "the depth is limited to {DEPTH_MAX} levels");

    if !reordered.is_empty() {
        warnings.insert(ORDER, reordered);
    }
    ensure_distinct(leaves)
}

/// Returns whether [`flatten`] turns an item into other keys.
pub(in crate::cli) fn is_split(item: &Item, format: FileFormat) -> bool {
    match format {
        FileFormat::Properties => return item.key.contains('.'),
        FileFormat::Env => return false,
        _ => {}
    }

    let fields = item.value.as_ref().and_then(|value| value.get().strip_prefix('{'));
    fields.is_some_and(|fields| fields.trim_start().starts_with('"'))
}

/// Gathers the keys of each folder into one object.
pub(super) fn nest(items: &[Item], format: FileFormat) -> anyhow::Result<Vec<Item>> {
    match format {
        FileFormat::Items => bail!("the format items cannot be nested"),
        FileFormat::Env => ensure_distinct(renamed(items, |key| variable_name(key).to_ascii_uppercase())),
        FileFormat::Properties => ensure_distinct(renamed(items, |key| key.replace('/', "."))),
        FileFormat::Json | FileFormat::Yaml | FileFormat::Toml => nest_folder(items.to_vec(), ""),
    }
}

/// Returns the fields of the object for the folder at `path`. The keys of `items` are relative to that
/// folder.
fn nest_folder(items: Vec<Item>, path: &str) -> anyhow::Result<Vec<Item>> {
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

    for (name, inner) in folders {
        ensure!(
            !fields.contains_key(&name),
            "`{path}{name}` is both a key and a folder, so it cannot be nested"
        );
        let value = compact(&object::write(&nest_folder(inner, &format!("{path}{name}/"))?));
        fields.insert(name.clone(), json_item(name, RawValue::from_string(value)?));
    }
    Ok(fields.into_values().collect())
}

fn renamed(items: &[Item], rename: impl Fn(&str) -> String) -> Vec<Item> {
    items.iter().map(|item| Item { key: rename(&item.key), ..item.clone() }).collect()
}

fn ensure_distinct(items: Vec<Item>) -> anyhow::Result<Vec<Item>> {
    let mut seen = HashSet::new();
    if let Some(item) = items.iter().find(|item| !seen.insert(&item.key)) {
        bail!("two different names would both become `{}`", item.key);
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flattened(json: &str, format: FileFormat) -> anyhow::Result<Vec<String>> {
        let items = flatten(object::read(json).unwrap(), format, &mut Warnings::new())?;
        Ok(items.into_iter().map(|item| item.key).collect())
    }

    fn can_nest(keys: &[&str], format: FileFormat) -> bool {
        let item = |key: &&str| json_item((*key).to_owned(), Box::default());
        nest(&Vec::from_iter(keys.iter().map(item)), format).is_ok()
    }

    #[test]
    fn only_objects_with_fields_are_split() {
        let json = r#"{"a":{},"b":["x"],"c":"{\"x\":1}","d":{ "x":1}}"#;
        assert_eq!(flattened(json, FileFormat::Json).unwrap(), ["a", "b", "c", "d/x"]);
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
            assert_eq!(flatten(items, FileFormat::Json, &mut Warnings::new()).is_ok(), is_accepted);
        }
    }
}
