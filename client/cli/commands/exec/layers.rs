//! The overlay of one folder's settings on those of the folders before it.

use crate::files::formats::{is_null, variable_name};
use crate::files::mistakes::Mistakes;
use balsa_wire::kv::Item;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

const MIXED: &str = "another folder has this setting inside an object or a list, so neither would override the other; store both \
                     folders with --flatten";

/// The settings by the identity of their variable.
pub(super) type Settings = BTreeMap<String, Setting>;

pub(super) struct Setting {
    /// The variable's name.
    pub(super) name: String,
    /// The whole key.
    pub(super) key: String,
    /// The value, with its key below the prefix.
    pub(super) item: Item,
}

impl Setting {
    /// Returns the key in a form to compare. A dot separates levels, unless the variable keeps it, as for .NET.
    fn path(&self) -> String {
        let path = self.item.key.to_ascii_uppercase();
        if self.name.contains('.') { path } else { path.replace('.', "/") }
    }
}

/// Overrides `settings` with `overlay`. A `null` also replaces the settings below its key.
pub(super) fn overlay(settings: &mut Settings, mut overlay: Settings, mistakes: &mut Mistakes) {
    for (objects, keys) in [(&*settings, &overlay), (&overlay, &*settings)] {
        let parts = variables_of_parts(objects);
        let is_inside =
            |setting: &&Setting| paths_to(&setting.path()).any(|path| parts.contains(&variable_name(path)));
        for setting in keys.values().filter(is_inside) {
            mistakes.add(MIXED, &setting.key);
        }
    }

    let nulls = overlay.values().filter(|setting| is_null(&setting.item));
    let replaced: BTreeSet<String> = nulls.map(Setting::path).collect();
    settings.retain(|_, setting| !paths_to(&setting.path()).any(|path| replaced.contains(path)));
    settings.append(&mut overlay);
}

/// Returns the variables that the fields of objects and the elements of lists would set if they were keys.
/// Only `--flatten` leaves a name with a slash in an object, and never makes it a key.
fn variables_of_parts(settings: &Settings) -> BTreeSet<String> {
    let mut variables = BTreeSet::new();
    for setting in settings.values() {
        let fields: BTreeMap<String, IgnoredAny> = setting.item.json().unwrap_or_default();
        let elements: Vec<IgnoredAny> = setting.item.json().unwrap_or_default();
        let indexes = (0..elements.len()).map(|index| index.to_string());
        for name in fields.into_keys().filter(|name| !name.contains('/')).chain(indexes) {
            variables.insert(variable_name(&format!("{}/{}", setting.path(), name.to_ascii_uppercase())));
        }
    }
    variables
}

/// Returns a path after those of its folders, such as `A`, `A/B` and `A/B/C`.
fn paths_to(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at]).chain([path])
}
