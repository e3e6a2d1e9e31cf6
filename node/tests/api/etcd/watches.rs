//! Streams of watches.

use super::grpc::{Answers, Id, KeyValue, framed, open};
use super::{ask, text};
use crate::access::Closed;
use crate::server::{Mood, Server, Setup, eventually, start, start_with};
use balsa_engine::request::Unavailable;
use balsa_node::service::Limits;
use balsa_tls::{ClientTls, ClusterKeys, PeerTls, new_key};
use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;

/// What a watch says and is asked, as far as the tests need it.
#[derive(Clone, PartialEq, Message)]
struct Asked {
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
struct Said {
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

impl Said {
    fn revision(&self) -> i64 {
        self.header.as_ref().unwrap().revision
    }
}

/// A stream of watches by gRPC.
struct Watches {
    requests: mpsc::UnboundedSender<Bytes>,
    answers: Answers,
}

impl Watches {
    async fn open(server: &Server) -> Watches {
        let (requests, answers) = open(server, "Watch/Watch", "").await;
        Watches { requests, answers }
    }

    fn ask(&self, request: &Asked) {
        self.requests.send(framed(request)).unwrap();
    }

    fn create(&self, key: &str, range_end: &str, start_revision: i64) {
        let create = Create { key: key.into(), range_end: range_end.into(), start_revision };
        self.ask(&Asked { create: Some(create), ..Asked::default() });
    }

    async fn next(&mut self) -> Said {
        self.answers.next().await
    }
}

/// A word about progress that comes too early makes caches stale without any error.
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
    let ask = || asks.send(framed(&Asked { progress: Some(Id::default()), ..Asked::default() })).unwrap();
    let writing = async {
        for number in 0..WRITES {
            assert_eq!(server.put(if number % 3 == 0 { "/ax" } else { "/bx" }, "1").await.status, 200);
            ask();
        }
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await; // as Kubernetes does: until what it waits for is said
            ask();
        }
    };
    let (mut seen, mut said) = (BTreeSet::new(), 1);
    let hearing = async {
        while said < 1 + WRITES {
            let answer: Said = watches.answers.next().await;
            seen.extend(answer.events.iter().map(|event| event.kv.as_ref().unwrap().revision));
            if answer.events.is_empty() {
                assert_eq!(answer.watch_id, -1);
                said = answer.revision();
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
async fn a_watch_ends_alone_and_its_id_can_be_used_again() {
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
    watches.ask(&Asked { cancel: Some(Id { id: 1 }), ..Asked::default() });
    assert_eq!((watches.next().await.canceled, event.watch_id), (true, 1));
}

#[tokio::test]
async fn a_watch_goes_on_when_another_one_of_the_same_key_ends() {
    let server = start().await;
    let mut watches = Watches::open(&server).await;
    for (ended, left) in [(0, Some(1)), (1, None), (2, Some(3))] {
        if left.is_some() {
            for _ in 0..2 {
                watches.create("a", "", 0);
                assert!(watches.next().await.created);
            }
        }
        watches.ask(&Asked { cancel: Some(Id { id: ended }), ..Asked::default() });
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

/// Clients apply progress to all watches that they know, and continue after it.
#[tokio::test]
async fn progress_is_true_for_a_watch_that_began_after_the_request() {
    let server = start().await;
    server.put("/a", "1").await;
    for _ in 0..30 {
        let mut watches = Watches::open(&server).await;
        watches.create("b", "", 0);
        assert!(watches.next().await.created);
        watches.ask(&Asked { progress: Some(Id::default()), ..Asked::default() });
        watches.create("a", "", 1);
        while !watches.next().await.created {}
        assert_eq!(watches.next().await.events.len(), 1, "progress has overtaken the event");
    }
}

/// A watch that is canceled, or told "no leader", is not tried again.
#[tokio::test]
async fn a_node_in_trouble_sends_watchers_elsewhere() {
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
    server.set_mood(Mood::FailsReads(Unavailable::NoLeader.into()));
    assert_eq!(end(&server, &["hasleader: true"]).await, "etcdserver: no leader");
    assert_eq!(end(&server, &[]).await, "etcdserver: server stopped");
    server.set_mood(Mood::FailsReads(Unavailable::Overloaded { what: "queue" }.into()));
    assert_eq!(end(&server, &[]).await, "etcdserver: server stopped");
    server.set_mood(Mood::Works);
    server.stop();
    assert_eq!(end(&server, &["hasleader: true"]).await, "etcdserver: server stopped");
}

/// It does not know its roles yet, and so refuses the stream before any watch is asked for.
#[tokio::test]
async fn a_node_that_starts_sends_watchers_elsewhere() {
    let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
    let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
    let server = start_with(Setup { tls: Some(tls), ..Setup::default() }).await;
    for (headers, words) in [(&[][..], "server stopped"), (&["hasleader: true"], "no leader")] {
        let said = ask(&server, headers, "watch", json!({"create_request": {"key": text("a")}})).await;
        assert_eq!(said.json::<Value>()["message"], format!("etcdserver: {words}"));
    }
}

#[tokio::test]
async fn a_watch_ends_with_its_right() {
    let closed = Closed::start().await;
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

/// A client resumes from the last revision that it was sent, which must not be compacted by then.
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
    assert_eq!(watches.answers.end().await, "14");
}
