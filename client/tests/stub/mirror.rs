//! Mirrors whose pages and revisions arrive in pieces.

use crate::server::{Reply, Stub};
use crate::{LONG, client};
use balsa_client::{ExactlyOnce, Mirror};
use serde_json::json;
use std::time::Instant;

fn page(key: &str, more: bool) -> Reply {
    let item = json!({"key": key, "value": 1, "revision": 7, "create_revision": 7, "version": 1});
    Reply::ok(
        &json!({"items": [item], "count": 1, "revision": 7, "more": more, "cursor": more.then_some("next")})
            .to_string(),
    )
}

fn shown(mirror: &Mirror) -> (u64, String) {
    let snapshot = mirror.snapshot();
    (snapshot.revision, snapshot.items.keys().cloned().collect())
}

#[tokio::test]
async fn a_mirror_shows_all_pages_and_only_whole_revisions() {
    let gone = |id: &str, key: &str, revision: u64| {
        format!("{id}event: delete\ndata: {}\n\n", json!({"key": key, "revision": revision}))
    };
    let half = gone("", "b", 9);
    let first = Reply::events(&(gone("id: 8\n", "a", 8) + &half));
    let stub = Stub::start([page("a", true), page("b", true), page("c", false), first, Reply::Close]).await;
    let mut mirror = client(&[stub.address()], LONG, ExactlyOnce::Session).mirror("").await.unwrap();
    assert_eq!(shown(&mirror), (7, "abc".into()));
    stub.asked(5).await;
    assert_eq!(shown(&mirror), (8, "bc".into()));

    mirror.changed().await;
    stub.set_script([Reply::events(&(half + &gone("id: 9\n", "c", 9))), Reply::Hang]);
    tokio::time::timeout(LONG, mirror.changed()).await.unwrap();
    assert_eq!(shown(&mirror), (9, String::new()));
}

#[tokio::test]
async fn a_heartbeat_does_not_confirm_a_mirror_that_lacks_a_change() {
    let heartbeats = Reply::events(&"id: 7\nevent: progress\ndata: {\"revision\":7}\n\n".repeat(2));
    let newer = balsa_client::wire::history::RevisionSummary { revision: 8, ..Default::default() };
    let history = Reply::ok(&json!({"revisions": [newer]}).to_string());
    let stub = Stub::start([page("a", false), heartbeats, history, Reply::Hang]).await;
    let mirror = client(&[stub.address()], LONG, ExactlyOnce::Session).mirror("").await.unwrap();
    let loaded_at = Instant::now();
    stub.asked(4).await;
    assert!(loaded_at.elapsed() <= mirror.staleness());
}
