//! Applies the rules for imports between modules to the product crates.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::graph::Graph;

#[test]
fn no_product_crate_has_an_import_cycle() {
    let mut report = String::new();
    let mut edges = 0;
    for root in product_crate_roots() {
        let graph = Graph::load(&root);
        edges += graph.edge_count();
        for cycle in graph.cycles() {
            report += &format!("{}: {}", root.display(), graph.describe(&cycle));
        }
    }
    assert!(edges > 500, "only {edges} dependencies between modules were found");
    assert!(report.is_empty(), "\n{report}");
}

#[test]
fn modules_of_the_node_and_the_store_use_only_those_declared_above_them() {
    for root in ["node/src/lib.rs", "node/store/src/lib.rs"] {
        let references = Graph::load(&workspace().join(root)).references_to_later_modules();
        assert!(references.is_empty(), "{root}: {references:#?}");
    }
}

#[test]
fn http_and_etcd_do_not_import_each_other() {
    let graph = Graph::load(&workspace().join("node/src/lib.rs"));
    let references = [graph.references("http", "etcd"), graph.references("etcd", "http")].concat();
    assert!(references.is_empty(), "{references:#?}");
}

#[test]
fn the_client_never_depends_on_the_node_and_the_node_only_on_shared_crates() {
    let is_in = |path: &Value, directory: &str| {
        path.as_str().is_some_and(|path| Path::new(path).starts_with(workspace().join(directory)))
    };
    let mut shared = 0;
    for package in metadata()["packages"].as_array().unwrap() {
        for dependency in package["dependencies"].as_array().unwrap() {
            let (from, to) = (&package["manifest_path"], &dependency["path"]);
            assert!(!(is_in(from, "client") && is_in(to, "node")), "{from} depends on {to}");
            assert!(!(is_in(from, "node") && is_in(to, "client")), "{from} depends on {to}");
            shared += usize::from(is_in(to, "common"));
        }
    }
    assert!(shared > 0, "no dependency on a shared crate was found");
}

fn workspace() -> PathBuf {
    let own = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    env::var_os("BALSA_TREE").map_or_else(own, PathBuf::from).canonicalize().unwrap()
}

/// Returns the root file of every library and binary in the workspace that is not under `tests/`.
fn product_crate_roots() -> Vec<PathBuf> {
    let metadata = metadata();
    let tests = workspace().join("tests");
    let packages = metadata["packages"].as_array().unwrap();
    packages
        .iter()
        .flat_map(|package| package["targets"].as_array().unwrap())
        .filter(|target| target["kind"][0] == "lib" || target["kind"][0] == "bin")
        .map(|target| PathBuf::from(target["src_path"].as_str().unwrap()))
        .filter(|root| !root.starts_with(&tests))
        .collect()
}

fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .current_dir(workspace())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}
