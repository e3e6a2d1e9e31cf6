//! The overlay of one folder's settings on those of the folders before it.

use crate::cli::files::formats::is_null;
use crate::cli::files::mistakes::Mistakes;
use balsa_wire::kv::Item;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

const MIXED: &str = "another folder has this setting inside an object, so neither would override the other; store both \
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
    fn path(&self) -> String {
        self.item.key.to_ascii_uppercase()
    }
}

/// Overrides `settings` with `overlay`. A `null` also replaces the settings below its key.
pub(super) fn overlay(settings: &mut Settings, mut overlay: Settings, mistakes: &mut Mistakes) {
    for (objects, keys) in [(&*settings, &overlay), (&overlay, &*settings)] {
        let fields = field_paths(objects);
        let is_inside = |setting: &&Setting| paths_to(&setting.path()).any(|path| fields.contains(path));
        for setting in keys.values().filter(is_inside) {
            mistakes.add(MIXED, &setting.key);
        }
    }

    let nulls = overlay.values().filter(|setting| is_null(&setting.item));
    let replaced: BTreeSet<String> = nulls.map(Setting::path).collect();
    settings.retain(|_, setting| !paths_to(&setting.path()).any(|path| replaced.contains(path)));
    settings.append(&mut overlay);
}

/// Returns the paths of the fields of those values that are objects. Only `--flatten` leaves a name with a slash
/// there, and never makes it a key.
fn field_paths(settings: &Settings) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for setting in settings.values() {
        let fields: BTreeMap<String, IgnoredAny> = setting.item.json().unwrap_or_default();
        let path = |name: &String| format!("{}/{}", setting.path(), name.to_ascii_uppercase());
        paths.extend(fields.keys().filter(|name| !name.contains('/')).map(path));
    }
    paths
}

/// Returns a path after those of its folders, such as `A`, `A/B` and `A/B/C`.
fn paths_to(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at]).chain([path])
}
