//! Overlays, which are merged as Helm merges values: mappings field by field, while any other value replaces
//! the earlier one, and `null` removes it.

use super::{DEPTH_MAX, Parsed, is_nested, object};
use crate::cli::value::json_item;
use anyhow::ensure;
use balsa_wire::kv::Item;
use indexmap::IndexMap;
use serde_json::value::RawValue;

/// Merges `overlay` over `base`.
pub(in crate::cli) fn merge(mut base: Parsed, overlay: Parsed) -> anyhow::Result<Parsed> {
    ensure!(
        base.format == overlay.format || is_nested(base.format) && is_nested(overlay.format),
        "an overlay needs the format of the first file; only JSON, YAML and TOML can be mixed"
    );
    for (problem, keys) in overlay.warnings {
        base.warnings.entry(problem).or_default().extend(keys);
    }
    Ok(Parsed { items: merge_fields(base.items, overlay.items, 1)?, ..base })
}

/// Fields keep the position of their first appearance.
fn merge_fields(base: Vec<Item>, overlay: Vec<Item>, depth: usize) -> anyhow::Result<Vec<Item>> {
    ensure!(depth <= DEPTH_MAX, "the depth is limited to {DEPTH_MAX} levels");
    let mut fields: IndexMap<_, _> = base.into_iter().map(|item| (item.key.clone(), Some(item))).collect();
    for item in overlay {
        let field = fields.entry(item.key.clone()).or_default();
        let old = field.as_ref().and_then(json_of).filter(|old| old.starts_with('{')).unwrap_or("{}");
        *field = match json_of(&item) {
            Some("null") => None,
            Some(new) if new.starts_with('{') => {
                let (old, new, key) = (object::read(old)?, object::read(new)?, item.key.clone());
                // Otherwise, each level would keep a copy of all deeper ones.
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
