//! Tests of reads that need several pages of the store, or several responses.

use crate::server::{Server, start};
use balsa_store::command::{Operation, Put};
use balsa_wire::history::HistoryPage;
use balsa_wire::usage::UsageAnswer;
use serde_json::{Value, json};

/// Puts one revision for each key `FOLDER/0000` and following. Each key and its value take 7 bytes.
async fn fill(server: &Server, folder: char, keys: u64) {
    for number in 0..keys {
        let key = format!("{folder}/{number:04}").into();
        server.apply(Operation::Put(Put { key, value: "1".into(), ..Put::default() })).await;
    }
}

#[tokio::test]
async fn usage_counts_every_key_and_every_old_version_once() {
    let server = start().await;
    for (folder, keys) in [('a', 2_001), ('b', 10), ('a', 2_000)] {
        fill(&server, folder, keys).await;
    }
    // After the compaction, the first values are found among the keys instead of the changes.
    for compaction in [None, Some(2_011)] {
        if let Some(revision) = compaction {
            let body = json!({ "revision": revision }).to_string();
            assert_eq!(server.send("POST", "/v1/compact", &[], body).await.status, 200);
        }
        let usage: UsageAnswer = server.get("/v1/usage").await.json();
        let sums = usage.folders.iter().chain([&usage.total]);
        let sums = sums.map(|it| (it.keys, it.bytes, it.history_versions, it.history_bytes));
        let expected = [(2_001, 14_007, 2_000, 14_000), (10, 70, 0, 0), (2_011, 14_077, 2_000, 14_000)];
        assert_eq!(Vec::from_iter(sums), expected, "{compaction:?}");
    }
}

#[tokio::test]
async fn the_pages_of_the_history_have_every_revision_once() {
    let server = start().await;
    fill(&server, 'a', 501).await;
    let (mut until, mut pages) = (Some(u64::MAX), Vec::new());
    while let Some(newest) = until {
        let page: HistoryPage = server.get(&format!("/v1/history?prefix=a/&until={newest}")).await.json();
        pages.push(Vec::from_iter(page.revisions.iter().map(|summary| summary.revision)));
        until = page.next;
    }
    assert_eq!(pages[0].len(), 250);
    assert_eq!(pages.concat(), Vec::from_iter((1..=501).rev()));
}

#[tokio::test]
async fn a_listing_continues_after_its_largest_page() {
    let server = start().await;
    fill(&server, 'a', 1_001).await;
    for query in ["prefix=a/", "prefix=a/&delimiter=/"] {
        let target = format!("/v1/kv?{query}&limit=1000");
        let first: Value = server.get(&target).await.json();
        let cursor = first["cursor"].as_str().unwrap();
        let second: Value = server.get(&format!("{target}&cursor={cursor}")).await.json();
        let items = [&first, &second].into_iter().flat_map(|page| page["items"].as_array().unwrap());
        let keys = items.map(|item| item["key"].as_str().unwrap().to_owned());
        assert!(keys.eq((0..1_001).map(|number| format!("a/{number:04}"))), "{query}");
        assert_eq!((&first["more"], &second["more"]), (&json!(true), &json!(false)), "{query}");
    }
    let top: Value = server.get("/v1/kv?delimiter=/").await.json();
    assert_eq!(top["folders"], json!([{ "folder": "a/", "keys": 1_000, "more": true }]));
}
