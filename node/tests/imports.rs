//! Imports inside the node run one way: a module uses only those above it in `src/lib.rs`, and its files form no circle.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Everything below `folder`, except unit tests.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(sources(&path)),
            false
                if path.ends_with("tests.rs")
                    || path.components().any(|part| part.as_os_str() == "tests") => {}
            false => found.push(path),
        }
    }
    found
}

#[test]
fn a_module_uses_only_those_above_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let lib = fs::read_to_string(root.join("lib.rs")).unwrap();
    let modules: Vec<&str> = (lib.lines())
        .filter_map(|line| line.strip_prefix("pub ").unwrap_or(line).strip_prefix("mod ")?.strip_suffix(';'))
        .collect();
    let floor = |name: &str| modules.iter().position(|module| *module == name);
    let (mut used, mut back) = (0, Vec::new());
    for path in sources(&root) {
        let inside = path.strip_prefix(&root).unwrap();
        let module = inside.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs").to_owned();
        let Some(own) = floor(&module) else { continue }; // lib.rs and main.rs
        let text = fs::read_to_string(&path).unwrap();
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            for name in line.split("crate::").skip(1) {
                let name = name.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
                let other = floor(name).unwrap_or_else(|| panic!("{}: {line}", inside.display()));
                used += 1;
                if other > own {
                    back.push(format!("{} uses {name}", inside.display()));
                }
            }
        }
    }
    assert!(used > 50, "only {used} imports were found");
    assert!(back.is_empty(), "imports that run back:\n{}", back.join("\n"));
}

/// The files beside it that a file uses.
fn neighbours(path: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.split("mod tests {").next().unwrap().lines();
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let names = code.split("super::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(several) => several.split('}').next().unwrap().split(',').collect(),
        None => vec![rest],
    });
    let names = names.filter_map(|name| name.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next());
    names
        .map(|name| path.with_file_name(format!("{name}.rs")))
        .filter(|other| other != path && other.exists())
        .collect()
}

#[test]
fn the_files_of_a_module_form_no_circle() {
    let files = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let mut left: BTreeMap<_, _> = files.iter().map(|path| (path, neighbours(path))).collect();
    assert!(left.values().flatten().count() > 200, "too few imports were found");
    let is_outside = |left: &BTreeMap<&PathBuf, Vec<PathBuf>>, path: &PathBuf| {
        !left[path].iter().any(|used| left.contains_key(used))
            || !left.values().any(|used| used.contains(path))
    };
    while let Some(path) = left.keys().copied().find(|path| is_outside(&left, path)) {
        left.remove(path);
    }
    assert!(left.is_empty(), "these import each other: {:#?}", left.keys());
}
