//! Tests of listing keys one level at a time with `delimiter`.

use super::server::{Server, start};
use balsa_wire::percent::encode_segment;
use balsa_wire::problem::Code;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Reads all pages of one level of the key hierarchy. Returns the level's keys, and the key count of each
/// folder.
async fn level(server: &Server, prefix: &str, limit: usize) -> (Vec<String>, BTreeMap<String, u64>) {
    let (mut keys, mut folders, mut cursor) = (Vec::new(), BTreeMap::new(), String::new());
    let first = format!("/v1/kv?prefix={}&delimiter=/&keys_only&limit={limit}", encode_segment(prefix));
    loop {
        let page: Value = server.get(&format!("{first}{cursor}")).await.json();
        let (items, below) = (page["items"].as_array().unwrap(), page["folders"].as_array().unwrap());
        assert!(items.len() + below.len() <= limit, "{page}");
        keys.extend(items.iter().map(|item| item["key"].as_str().unwrap().to_owned()));
        for folder in below {
            let name = folder["folder"].as_str().unwrap().to_owned();
            assert_eq!(folders.insert(name, folder["keys"].as_u64().unwrap()), None, "twice: {folder}");
        }
        match page["cursor"].as_str() {
            Some(next) if page["more"] == true => cursor = format!("&cursor={next}"),
            _ => return (keys, folders),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_matches_a_full_scan() {
    let server = start().await;
    let runtime = tokio::runtime::Handle::current();
    let run = tokio::task::spawn_blocking(move || {
        let mut runner = TestRunner::new(ProptestConfig { cases: 40, ..ProptestConfig::default() });
        let keys = proptest::collection::btree_set("[ab/\u{7f}é\u{10ffff}]{1,5}", 1..30);
        runner.run(&(keys, "[ab]?/?", 1_usize..9), |(keys, prefix, limit)| {
            runtime.block_on(async {
                server.send("POST", "/clear", &[], "").await;
                for key in &keys {
                    server.put(&format!("/v1/kv/{}", encode_segment(key)), "1").await;
                }
                let (mut items, mut folders) = (BTreeSet::new(), BTreeMap::new());
                for key in keys.iter().filter(|key| key.starts_with(&prefix)) {
                    match key[prefix.len()..].find('/') {
                        Some(at) => *folders.entry(key[..=prefix.len() + at].to_owned()).or_insert(0) += 1,
                        None => drop(items.insert(key.clone())),
                    }
                }
                let found = level(&server, &prefix, limit).await;
                prop_assert_eq!(found, (items.into_iter().collect(), folders));
                Ok(())
            })
        })
    });
    run.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_level_can_be_read_at_a_past_revision() {
    let server = start().await;
    server.put("/v1/kv/a/1", "1").await;
    server.put("/v1/kv/a/2", "2").await;
    server.delete("/v1/kv/a/1").await;
    let at = |revision| format!("/v1/kv?prefix=&delimiter=/&revision={revision}");
    for (revision, keys) in [(1, 1), (2, 2), (3, 1)] {
        let listed = format!(
            r#"{{"items":[],"folders":[{{"folder":"a/","keys":{keys}}}],"more":false,"revision":{revision}}}"#
        );
        assert_eq!(server.get(&at(revision)).await.text(), listed);
    }
}

#[tokio::test]
async fn parameters_that_conflict_with_a_delimiter_are_rejected() {
    let server = start().await;
    for query in ["delimiter=/&count_only", "delimiter=/&order=desc"] {
        let problem = server.get(&format!("/v1/kv?prefix=a&{query}")).await.problem();
        assert_eq!(problem.code, Code::InvalidParameter, "{query}: {problem:?}");
    }
}
