//! Keeps `tests/meta/hazards.txt` current when tests are renamed or moved.

use std::fs;

#[test]
fn every_cited_test_exists() {
    let root = balsa_harness::workspace();
    let hazards = fs::read_to_string(root.join("tests/meta/hazards.txt")).unwrap();
    let exists = |citation: &&str| match citation.split_once("::") {
        Some((file, test)) => {
            fs::read_to_string(root.join(file)).is_ok_and(|code| code.contains(&format!("fn {test}(")))
        }
        None => root.join(citation).is_file(),
    };
    let (found, missing): (Vec<_>, Vec<_>) = hazards.split('`').skip(1).step_by(2).partition(exists);
    assert!(!found.is_empty() && missing.is_empty(), "missing: {missing:#?}");
}
