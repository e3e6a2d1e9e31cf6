//! Tests of the etcd API's watch streams.

use super::grpc::{Id, KeyValue, ResponseStream, framed, open};
use super::{ask, text};
use crate::access::SecureServer;
use crate::server::{EngineMode, Server, Setup, eventually, start, start_with};
use balsa_engine::limit::Limit;
use balsa_engine::request::{ReadError, Unavailable};
use balsa_service::Limits;
use balsa_tls::{ClientTls, ClusterKeys, PeerTls, new_key};
use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;

/// The fields of etcd's `WatchRequest` that the tests use.
#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<Create>,
    #[prost(message, optional, tag = "2")]
    cancel: Option<Id>,
    #[prost(message, optional, tag = "3")]
    progress: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
struct Create {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    range_end: String,
    #[prost(int64, tag = "3")]
    start_revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(int64, tag = "2")]
    watch_id: i64,
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(int64, tag = "5")]
    compact_revision: i64,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

impl WatchResponse {
    fn revision(&self) -> i64 {
        self.header.as_ref().unwrap().revision
    }
}

/// An open gRPC watch stream.
struct Watches {
    requests: mpsc::UnboundedSender<Bytes>,
    responses: ResponseStream,
}

impl Watches {
    async fn open(server: &Server) -> Watches {
        let (requests, responses) = open(server, "Watch/Watch", "").await;
        Watches { requests, responses }
    }

    fn ask(&self, request: &WatchRequest) {
        self.requests.send(framed(request)).unwrap();
    }

    fn create(&self, key: &str, range_end: &str, start_revision: i64) {
        let create = Create { key: key.into(), range_end: range_end.into(), start_revision };
        self.ask(&WatchRequest { create: Some(create), ..WatchRequest::default() });
    }

    async fn next(&mut self) -> WatchResponse {
        self.responses.next().await
    }
}

#[tokio::test]
async fn watches_that_are_created_together_share_a_read_index() {
    const WATCHES: i64 = 1_000;
    let mut setup = Setup::default();
    setup.watches.watchers_max = 1_000;
    let server = start_with(setup).await;
    server.put("/first", "0").await;
    let mut watches = Watches::open(&server).await;
    let before = server.taken();
    let create = |id| Create { key: format!("k{id}"), ..Create::default() };
    let requests =
        (0..WATCHES).map(|id| WatchRequest { create: Some(create(id)), ..WatchRequest::default() });
    watches.requests.send(requests.flat_map(|request| framed(&request)).collect()).unwrap();
    for id in 0..WATCHES {
        let created = watches.next().await;
        assert_eq!((created.created, created.canceled, created.watch_id), (true, false, id));
    }
    let confirmed = server.taken() - before;
    assert!((1..=20).contains(&confirmed), "{confirmed} requests to the engine");
}

/// A progress notification that overtakes events would silently make a client's cache stale.
#[tokio::test]
async fn progress_on_request_comes_after_all_events_up_to_its_revision() {
    const WRITES: i64 = 300;
    let server = start().await;
    server.put("/first", "0").await;
    let mut watches = Watches::open(&server).await;
    watches.create("a", "b", 2);
    watches.create("b", "c", 2);
    for id in [0, 1] {
        let created = watches.next().await;
        assert_eq!((created.created, created.watch_id, created.revision()), (true, id, 1));
    }
    let asks = watches.requests.clone();
    let ask = || {
        asks.send(framed(&WatchRequest { progress: Some(Id::default()), ..WatchRequest::default() })).unwrap()
    };
    let writing = async {
        for number in 0..WRITES {
            assert_eq!(server.put(if number % 3 == 0 { "/ax" } else { "/bx" }, "1").await.status, 200);
            ask();
        }
        loop {
            // Like Kubernetes, repeat the progress request until the watch stream reports the wanted
            // revision.
            tokio::time::sleep(Duration::from_millis(5)).await;
            ask();
        }
    };
    let (mut seen, mut said) = (BTreeSet::new(), 1);
    let hearing = async {
        while said < 1 + WRITES {
            let response: WatchResponse = watches.responses.next().await;
            seen.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().revision));
            if response.events.is_empty() {
                assert_eq!(response.watch_id, -1);
                said = response.revision();
                assert!(
                    (2..=said).all(|revision| seen.contains(&revision)),
                    "{said} was said after {seen:?}"
                );
            }
        }
    };
    tokio::select! {
        () = writing => unreachable!(),
        () = hearing => {}
    }
}

#[tokio::test]
async fn canceling_a_watch_keeps_the_stream_open_and_frees_its_id() {
    let server = start().await;
    for value in ["1", "2", "3"] {
        server.put("/a", value).await;
    }
    server.send("POST", "/v1/compact", &[], "{\"revision\":2}").await;
    let mut watches = Watches::open(&server).await;
    watches.create("a", "", 1);
    assert!(watches.next().await.created);
    let lost = watches.next().await;
    assert_eq!((lost.canceled, lost.watch_id, lost.compact_revision), (true, 0, 3));
    watches.create("a", "", 3);
    assert!(watches.next().await.created);
    let event = watches.next().await;
    assert_eq!((event.watch_id, event.events[0].kv.as_ref().unwrap().revision), (1, 3));
    watches.ask(&WatchRequest { cancel: Some(Id { id: 1 }), ..WatchRequest::default() });
    assert_eq!((watches.next().await.canceled, event.watch_id), (true, 1));
}

#[tokio::test]
async fn a_watch_continues_when_another_watch_of_the_same_key_is_canceled() {
    let server = start().await;
    let mut watches = Watches::open(&server).await;
    for (ended, left) in [(0, Some(1)), (1, None), (2, Some(3))] {
        if left.is_some() {
            for _ in 0..2 {
                watches.create("a", "", 0);
                assert!(watches.next().await.created);
            }
        }
        watches.ask(&WatchRequest { cancel: Some(Id { id: ended }), ..WatchRequest::default() });
        assert!(watches.next().await.canceled);
        assert_eq!(server.metrics.watchers.get(), i64::from(left.is_some()));
        server.put("/a", "1").await;
        if let Some(left) = left {
            let said = watches.next().await;
            assert_eq!((said.watch_id, said.events.len()), (left, 1));
        }
    }
}

#[tokio::test]
async fn a_stream_takes_requests_while_many_of_its_watches_catch_up() {
    const WATCHES: usize = 80;
    const WRITES: usize = 40;
    let server = start().await;
    let mut watches = Watches::open(&server).await;
    for _ in 0..WATCHES {
        watches.create("a", "", 0);
        assert!(watches.next().await.created);
    }
    for _ in 0..WRITES {
        server.put("/a", &format!("\"{}\"", "x".repeat(10_000))).await;
    }
    (0..10).for_each(|_| watches.create("b", "", 0));
    let (mut created, mut events) = (0, 0);
    while (created, events) != (10, WATCHES * WRITES) {
        let said = watches.next().await;
        created += usize::from(said.created);
        events += said.events.len();
    }
}

/// Clients apply a progress notification to all watches on the stream, and resume after its revision.
#[tokio::test]
async fn progress_also_holds_for_a_watch_created_after_the_request() {
    let server = start().await;
    server.put("/a", "1").await;
    for _ in 0..30 {
        let mut watches = Watches::open(&server).await;
        watches.create("b", "", 0);
        assert!(watches.next().await.created);
        watches.ask(&WatchRequest { progress: Some(Id::default()), ..WatchRequest::default() });
        watches.create("a", "", 1);
        while !watches.next().await.created {}
        assert_eq!(watches.next().await.events.len(), 1, "progress has overtaken the event");
    }
}

/// Clients do not retry a watch that is canceled or fails with "no leader", so the node must send a retryable
/// error.
#[tokio::test]
async fn an_unavailable_node_fails_watches_with_a_retryable_error() {
    let mut setup = Setup::default();
    setup.connections.leave_time = std::time::Duration::from_secs(60);
    let mut server = start_with(setup).await;
    server.put("/a", "1").await;
    let end = async |server: &Server, headers: &[&str]| {
        let said = ask(server, headers, "watch", json!({"create_request": {"key": text("a")}})).await;
        let error = said.json::<Value>()["error"].clone();
        assert_eq!(error["code"], 14, "{}", said.text());
        error["message"].clone()
    };
    server.set_mode(EngineMode::FailsReads(Unavailable::NoLeader.into()));
    assert_eq!(end(&server, &["hasleader: true"]).await, "etcdserver: no leader");
    server.set_mode(EngineMode::FailsReads(Unavailable::Overloaded(Limit::EngineQueue).into()));
    assert_eq!(end(&server, &[]).await, "etcdserver: server stopped");
    server.set_mode(EngineMode::Works);
    server.stop();
    assert_eq!(end(&server, &["hasleader: true"]).await, "etcdserver: server stopped");
}

/// A starting node has not loaded the RBAC roles yet, so it rejects a watch stream before any watch is
/// created.
#[tokio::test]
async fn a_starting_node_fails_watches_with_a_retryable_error() {
    let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
    let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
    let server = start_with(Setup { tls: Some(tls), ..Setup::default() }).await;
    for (headers, words) in [(&[][..], "server stopped"), (&["hasleader: true"], "no leader")] {
        let said = ask(&server, headers, "watch", json!({"create_request": {"key": text("a")}})).await;
        assert_eq!(said.json::<Value>()["message"], format!("etcdserver: {words}"));
    }
}

#[tokio::test]
async fn a_watch_is_canceled_when_its_permission_is_revoked() {
    let closed = SecureServer::start().await;
    let caller = closed.caller("web", json!([{"prefix": "a", "can": ["read"]}])).await;
    closed.as_admin("PUT", "/a", r#"{"value":1}"#).await;
    let (server, headers) = (&closed.server, [&caller[..]]);
    let watching =
        ask(server, &headers, "watch", json!({"create_request": {"key": text("a"), "start_revision": 1}}));
    let revoking = async {
        eventually("the first event", || server.metrics.watch_events.get() == 1).await;
        closed.as_admin("DELETE", "/v1/roles/of-web", "").await;
        closed.as_admin("PUT", "/a", r#"{"value":2}"#).await;
    };
    let said = tokio::join!(watching, revoking).0;
    assert_eq!(said.text().matches("mod_revision").count(), 1, "{}", said.text());
    assert!(said.text().contains("permission denied"));
}

#[tokio::test]
async fn each_watch_of_a_stream_is_authorized_by_itself() {
    let closed = SecureServer::start().await;
    let caller = closed
        .caller("web", json!([{"prefix": "a", "can": ["read"]}, {"prefix": "", "can": ["write"]}]))
        .await;
    closed.as_admin("PUT", "/b", r#"{"value":1}"#).await;
    let (requests, responses) = open(&closed.server, "Watch/Watch", caller.rsplit(' ').next().unwrap()).await;
    let mut watches = Watches { requests, responses };
    let table = [
        ("b", "", 0, false),
        ("a", "c", 1, false),
        ("a1", "", 0, true),
        // The requests arrive together, so the remaining ones take the path without a ReadIndex.
        ("b", "", 1, false),
        ("a", "c", 0, false),
        ("a", "\0", 0, false),
        ("a2", "", 0, true),
        ("a2", "a4", 0, true),
    ];
    let requests = table.map(|(key, range_end, start_revision, _)| {
        let create = Create { key: key.into(), range_end: range_end.into(), start_revision };
        framed(&WatchRequest { create: Some(create), ..WatchRequest::default() })
    });
    watches.requests.send(requests.concat().into()).unwrap();
    for (key, range_end, _, is_allowed) in table {
        let response = watches.next().await;
        assert_eq!((response.created, response.canceled), (true, !is_allowed), "{key}..{range_end}");
    }

    closed
        .as_admin(
            "PUT",
            "/v1/roles/of-web",
            r#"{"allow":[{"prefix":"a2","can":["read"]}],"members":["web"]}"#,
        )
        .await;
    for key in ["/a1", "/a3", "/a2"] {
        closed.as_admin("PUT", key, r#"{"value":1}"#).await;
    }
    for expected in [(0, true, 0), (2, true, 0), (1, false, 1)] {
        let response = watches.next().await;
        assert_eq!((response.watch_id, response.canceled, response.events.len()), expected);
    }
}

/// A watch client resumes from the last revision that it was sent, so that revision must not be compacted by
/// then.
#[tokio::test]
async fn a_quiet_watch_is_sent_progress_before_compaction_passes_it() {
    let by_count = Limits { history_revisions: 20, ..Limits::default() };
    let by_age = Limits { history_age: Some(Duration::from_millis(200)), ..Limits::default() };
    for (limits, revision_min) in [(by_count, 12), (by_age, 2)] {
        let mut setup = Setup { limits, ..Setup::default() };
        setup.watches.progress_interval = Duration::from_millis(10);
        let server = start_with(setup).await;
        let mut watches = Watches::open(&server).await;
        watches.create("quiet", "", 0);
        assert_eq!(watches.next().await.revision(), 1);
        for _ in 0..15 {
            server.put("/other", "1").await;
        }
        let said = watches.next().await;
        assert_eq!((said.watch_id, said.canceled, said.events.len()), (0, false, 0));
        assert!(said.revision() >= revision_min, "progress came too early, at {}", said.revision());
    }
}

#[tokio::test]
async fn a_stopping_node_sends_progress_only_to_watches_that_are_behind() {
    let mut server = start().await;
    let mut watches = Watches::open(&server).await;
    for key in ["busy", "quiet"] {
        watches.create(key, "", 0);
        assert!(watches.next().await.created);
    }
    for _ in 0..3 {
        server.put("/busy", "1").await;
        assert_eq!(watches.next().await.events.len(), 1);
    }
    server.stop();
    let said = watches.next().await;
    assert_eq!((said.watch_id, said.revision(), said.events.len()), (1, 4, 0));
    assert_eq!(watches.responses.end().await, "14");
}

#[tokio::test]
async fn a_watch_outlasts_a_missing_quorum_but_not_the_removal_of_its_node() {
    for outage in [Unavailable::NoLeader.into(), ReadError::NotConfirmed] {
        let mut setup = Setup::default();
        setup.watches.progress_interval = Duration::from_millis(10);
        let server = start_with(setup).await;
        let mut watches = Watches::open(&server).await;
        watches.create("a", "", 0);
        assert!(watches.next().await.created);
        server.set_mode(EngineMode::FailsReads(outage));
        let taken = server.taken();
        eventually("several confirmations have failed", || server.taken() >= taken + 5).await;
        // A watch that is created during the outage must not end the stream either.
        watches.create("b", "", 0);
        assert!(watches.next().await.created);
        server.set_mode(EngineMode::Works);
        for (id, key, revision) in [(0, "/a", 2), (1, "/b", 3)] {
            server.put(key, "1").await;
            let response = watches.next().await;
            assert_eq!((response.watch_id, response.revision(), response.events.len()), (id, revision, 1));
        }
        server.set_mode(EngineMode::FailsReads(Unavailable::Removed { ask: String::new() }.into()));
        assert_eq!(watches.next().await.revision(), 3, "the last progress notification");
        assert_eq!(watches.responses.end().await, "14");
    }
}

#[tokio::test]
async fn without_a_quorum_a_watch_gets_no_periodic_progress() {
    let mut setup = Setup::default();
    setup.watches.progress_interval = Duration::from_millis(10);
    let server = start_with(setup).await;
    server.put("/a", "1").await;
    server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    let create = json!({"create_request": {"key": text("a"), "progress_notify": true}});
    let removing = async {
        let taken = server.taken();
        eventually("several confirmations have failed", || server.taken() >= taken + 10).await;
        server.set_mode(EngineMode::FailsReads(Unavailable::Removed { ask: String::new() }.into()));
    };
    let response = tokio::join!(server.in_time(ask(&server, &[], "watch", create)), removing).0;
    let lines: Vec<&str> = response.text().lines().collect();
    assert!(lines.len() == 2 && lines[1].contains("server stopped"), "{lines:?}");
}

#[tokio::test]
async fn a_watch_that_outlasted_a_missing_quorum_is_canceled_when_its_permission_is_revoked() {
    let mut setup = Setup::default();
    setup.watches.progress_interval = Duration::from_millis(10);
    let closed = SecureServer::start_with(setup).await;
    let caller = closed.caller("web", json!([{"prefix": "a", "can": ["read"]}])).await;
    closed.as_admin("PUT", "/a", r#"{"value":1}"#).await;
    let (server, headers) = (&closed.server, [&caller[..]]);
    server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    let create = json!({"create_request": {"key": text("a")}});
    let revoking = async {
        let taken = server.taken();
        eventually("several confirmations have failed", || server.taken() >= taken + 10).await;
        server.set_mode(EngineMode::Works);
        assert_eq!(closed.as_admin("DELETE", "/v1/roles/of-web", "").await.status, 200);
    };
    let response = tokio::join!(server.in_time(ask(server, &headers, "watch", create)), revoking).0;
    let lines: Vec<&str> = response.text().lines().collect();
    assert!(lines.len() == 2 && lines[1].contains("permission denied"), "{lines:?}");
}
