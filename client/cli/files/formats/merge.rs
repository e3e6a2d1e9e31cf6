//! Overlays, which are merged as Helm merges values: mappings field by field, while any other value replaces
//! the earlier one, and `null` removes it.

use super::env::Reference;
use super::{DEPTH_MAX, Parsed, is_nested, object};
use crate::files::mistakes::Mistakes;
use crate::files::value::json_item;
use crate::requests::keys::is_same;
use anyhow::ensure;
use balsa_wire::kv::Item;
use indexmap::IndexMap;
use serde_json::value::RawValue;
use std::collections::{HashMap, HashSet};

const OUTDATED: &str =
    "contains an earlier value of a variable that this overlay changes; set it in the overlay too";

/// Merges `overlay` over `base`.
pub(crate) fn merge(mut base: Parsed, overlay: Parsed) -> anyhow::Result<Parsed> {
    ensure!(
        base.format == overlay.format || is_nested(base.format) && is_nested(overlay.format),
        "an overlay needs the format of the first file; only JSON, YAML and TOML can be mixed"
    );

    check_references(&base, &overlay)?;

    let overlay_keys: HashSet<&String> = overlay.items.iter().map(|item| &item.key).collect();
    base.references.retain(|reference| !overlay_keys.contains(&reference.user));
    base.references.extend(overlay.references);
    base.hazards.extend(overlay.hazards);
    Ok(Parsed { items: merge_fields(base.items, overlay.items, 1)?, ..base })
}

/// Fails if the overlay changes a variable whose old value would remain inside another one.
fn check_references(base: &Parsed, overlay: &Parsed) -> anyhow::Result<()> {
    let [old, new] = [base, overlay]
        .map(|file| HashMap::<&String, &Item>::from_iter(file.items.iter().map(|item| (&item.key, item))));

    let mut mistakes = Mistakes::default();
    for Reference { user, source } in &base.references {
        let is_changed = new.get(source).zip(old.get(source)).is_some_and(|(new, old)| !is_same(new, old));
        if is_changed && !new.contains_key(user) {
            mistakes.add(OUTDATED, user);
        }
    }
    mistakes.check()
}

/// Merges the fields of two objects. Fields keep the position of their first appearance.
pub(super) fn merge_fields(base: Vec<Item>, overlay: Vec<Item>, depth: usize) -> anyhow::Result<Vec<Item>> {
    ensure!(depth <= DEPTH_MAX, "the depth is limited to {DEPTH_MAX} levels");

    // A field that the overlay removes is `None` until the end.
    let mut fields: IndexMap<_, _> = base.into_iter().map(|item| (item.key.clone(), Some(item))).collect();
    for item in overlay {
        let field = fields.entry(item.key.clone()).or_default();
        let old = field.as_ref().and_then(json_of).filter(|old| old.starts_with('{')).unwrap_or("{}");
        *field = match json_of(&item) {
            Some("null") => None,
            Some(new) if new.starts_with('{') => {
                let old = object::read(old)?;
                let new = object::read(new)?;
                let key = item.key.clone();

                // Without this drop, each level of the recursion would keep a copy of all deeper ones.
                drop((field.take(), item));
                let merged = merge_fields(old, new, depth + 1)?;
                Some(json_item(key, RawValue::from_string(object::join(&merged))?))
            }
            _ => Some(item),
        };
    }
    Ok(fields.into_values().flatten().collect())
}

fn json_of(item: &Item) -> Option<&str> {
    item.value.as_deref().map(RawValue::get)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::FileFormat::{self, Env, Json, Properties, Toml, Yaml};
    use crate::files::formats::parse;
    use std::path::Path;

    fn parsed(text: &str, format: FileFormat) -> Parsed {
        parse(text, Path::new("-"), Some(format)).unwrap()
    }

    fn merge_json(base: &str, overlay: &str) -> anyhow::Result<Parsed> {
        merge(parsed(base, Json), parsed(overlay, Json))
    }

    #[test]
    fn only_mappings_are_merged_and_null_removes_a_field() {
        for (base, overlay, expected) in [
            (r#"{"a":{"x":1,"y":1},"b":1}"#, r#"{"a":{"z":2,"y":2}}"#, r#"{"a":{"x":1,"y":2,"z":2},"b":1}"#),
            (r#"{"a":1,"b":1}"#, r#"{"a":null}"#, r#"{"b":1}"#),
            (r#"{"a":{"x":1,"y":1}}"#, r#"{"a":{"x":null}}"#, r#"{"a":{"y":1}}"#),
            (r#"{"a":null}"#, r#"{"b":1}"#, r#"{"a":null,"b":1}"#),
            (r#"{"a":[1]}"#, r#"{"a":{"x":1,"y":null}}"#, r#"{"a":{"x":1}}"#),
            (r#"{"a":{"x":1}}"#, r#"{"a":[2]}"#, r#"{"a":[2]}"#),
            (r#"{"a":{"x":1}}"#, r#"{"a":{}}"#, r#"{"a":{"x":1}}"#),
        ] {
            assert_eq!(object::join(&merge_json(base, overlay).unwrap().items), expected, "{overlay}");
        }
    }

    #[test]
    fn different_formats_are_merged_only_if_both_are_nested() {
        let file = |format| match format {
            Json => parsed(r#"{"a":1}"#, format),
            Yaml => parsed("a: 1", format),
            _ => parsed("a=1", format),
        };
        for (base, overlay, is_accepted) in [
            (Env, Env, true),
            (Json, Yaml, true),
            (Yaml, Toml, true),
            (Env, Json, false),
            (Json, Env, false),
            (Env, Properties, false),
        ] {
            assert_eq!(merge(file(base), file(overlay)).is_ok(), is_accepted, "{base:?}, {overlay:?}");
        }
    }

    #[test]
    fn an_overlay_leaves_no_old_value_inside_another_variable() {
        let merged = |overlay| merge(parsed("HOST=staging\nURL=db://${HOST}", Env), parsed(overlay, Env));
        assert!(merged("HOST=production").is_err_and(|error| error.to_string().starts_with("`URL`")));
        assert!(merged("HOST=production\nURL=db://${HOST}").is_ok());
        assert!(merged("HOST=staging").is_ok());
    }

    #[test]
    fn an_overlay_may_reach_the_depth_limit_but_not_exceed_it() {
        let nested = |depth| format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        assert!(merge_json("{}", &nested(DEPTH_MAX)).is_ok());
        assert!(merge_json("{}", &nested(DEPTH_MAX + 1)).is_err());
    }
}
