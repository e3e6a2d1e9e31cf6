//! The project's fixed requirements: the libraries that each crate is built on, and the top-level layout.

use balsa_harness::workspace;
use serde_json::Value;
use std::process::Command;

/// The required libraries of each crate, keyed by its name without `balsa-`. The node consists of the first three.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("node", &["tokio", "balsa-http", "balsa-shell"]),
    ("http", &["axum"]),
    ("shell", &["prometheus"]),
    ("client", &["tokio", "reqwest"]),
    ("deploy", &["tokio", "kube", "k8s-openapi", "serde_yaml"]),
];

#[test]
fn each_crate_depends_on_its_required_libraries() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version=1", "--no-deps", "--offline"]).current_dir(workspace());
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (short_name, libraries) in LIBRARIES {
        let name = format!("balsa-{short_name}");
        let package = metadata["packages"].as_array().unwrap().iter().find(|package| package["name"] == name);
        let dependencies =
            package.unwrap_or_else(|| panic!("{name} is not in the workspace"))["dependencies"]
                .as_array()
                .unwrap();
        // Optional, platform-specific, build and dev dependencies do not count. `serde_yaml` is a rename of
        // its successor.
        let names: Vec<&str> = dependencies
            .iter()
            .filter(|it| it["kind"].is_null() && it["target"].is_null() && it["optional"] == false)
            .filter_map(|it| it["rename"].as_str().or(it["name"].as_str()))
            .collect();
        for library in *libraries {
            assert!(names.contains(library), "{name} must depend on {library}, but has only {names:?}");
        }
    }
}

#[test]
fn the_required_top_level_entries_exist() {
    for file in ["Cargo.toml", "README.md"] {
        assert!(workspace().join(file).is_file(), "the file {file} is missing");
    }
    for directory in ["node", "client", "deploy", "charts", "tests"] {
        assert!(workspace().join(directory).is_dir(), "the directory {directory} is missing");
    }
}
