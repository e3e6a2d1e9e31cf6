//! etcd's API: by gRPC and as JSON, on the same keys and roles as the rest.

use crate::access::Closed;
use crate::client::{self, Answered};
use crate::server::{Mood, Server, Setup, eventually, start, start_with};
use balsa_engine::request::{ReadError, Unavailable, WriteError};
use balsa_node::http::Limits;
use balsa_wire::base64;
use bytes::{BufMut, Bytes, BytesMut};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::Request;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

async fn ask(server: &Server, headers: &[&str], path: &str, body: Value) -> Answered {
    let headers = [headers, &["content-type: application/json"]].concat();
    client::send(server.etcd, "POST", &format!("/v3/{path}"), &headers, body.to_string()).await
}

fn text(of: &str) -> Value {
    base64::encode(of.as_bytes()).into()
}

#[tokio::test]
async fn one_store_is_behind_both_apis() {
    let server = start().await;
    server.put("/http", "{\"a\":1}").await;
    let put = ask(&server, &[], "kv/put", json!({"key": text("etcd"), "value": text("plain")})).await;
    assert_eq!(put.json::<Value>()["header"]["revision"], "2");
    let found: Value = server.get("/etcd").await.json();
    assert_eq!((found["value"].as_str(), found["revision"].as_u64()), (Some("plain"), Some(2)));
    let raw = server.get("/etcd?raw").await;
    assert_eq!((raw.text(), raw.header("content-type")), ("plain", Some("application/octet-stream")));
    let all = json!({"key": base64::encode(b"\0"), "range_end": base64::encode(b"\0")});
    let found: Value = ask(&server, &[], "kv/range", all).await.json();
    assert_eq!(found["count"], "2");
    assert_eq!(found["kvs"][1]["value"], text("{\"a\":1}"));
}

/// Clients take the revision 0 for "unknown", so the first write must not get the first revision that they see.
#[tokio::test]
async fn an_empty_store_has_a_revision_before_the_first_write() {
    let server = start().await;
    let found: Value = ask(&server, &[], "kv/range", json!({"key": text("a")})).await.json();
    assert_eq!(
        found,
        json!({"header": {"cluster_id": "193", "member_id": "1", "raft_term": "7", "revision": "1"}})
    );
    assert_eq!(server.put("/a", "1").await.json::<Value>()["revision"], 2);
}

#[tokio::test]
async fn failures_are_in_the_words_that_clients_look_for() {
    let server = start().await;
    server.put("/a", "1").await;
    let put = || json!({"key": text("a"), "value": text("b")});
    let full = WriteError::StorageFull { why: "a disk".into() };
    for (error, status, message) in [
        (Unavailable::NoLeader.into(), 503, "etcdserver: no leader"),
        (Unavailable::Overloaded { what: "queue" }.into(), 429, "etcdserver: too many requests"),
        (Unavailable::Stopping.into(), 503, "etcdserver: server stopped"),
        (full, 429, "etcdserver: mvcc: database space exceeded"),
        (WriteError::Unknown { why: "a test" }, 503, "etcdserver: request timed out"),
    ] {
        server.set_mood(Mood::FailsWrites(error));
        let refused = ask(&server, &[], "kv/put", put()).await;
        assert_eq!((refused.status, refused.json::<Value>()["message"].as_str()), (status, Some(message)));
    }
    server.set_mood(Mood::FailsReads(ReadError::NotConfirmed));
    assert_eq!(ask(&server, &[], "kv/range", json!({"key": text("a")})).await.status, 503);
    let stale = ask(&server, &[], "kv/range", json!({"key": text("a"), "serializable": true})).await;
    assert_eq!(stale.status, 200);
    let comparing = json!({"compare": [{"key": text("a")}]});
    for txn in [json!({"success": [{"request_txn": comparing}]}), comparing] {
        assert_eq!(ask(&server, &[], "kv/txn", txn).await.status, 503, "nobody has asked for a stale answer");
    }
    server.set_mood(Mood::Works);
    for (path, body, message) in [
        ("kv/put", json!({"key": text("a"), "value": "?"}), "this is not base64"),
        (
            "kv/put",
            json!({"key": text("a"), "value": text(&"x".repeat(1_600_000))}),
            "etcdserver: request is too large",
        ),
        ("kv/put", json!({"key": text(&"k".repeat(5_000))}), "the key has 5000 bytes; the limit is 4096"),
        ("kv/range", json!({"key": text("a"), "sort_order": "UP"}), "UP is none of NONE, ASCEND, DESCEND"),
        ("lease/grant", json!({"ID": i64::MIN + 7, "TTL": 9}), "etcdserver: lease already exists"),
    ] {
        let refused = ask(&server, &[], path, body).await;
        assert_eq!((refused.status, refused.json::<Value>()["message"].as_str()), (400, Some(message)));
    }
}

/// Clients read further pages at the revision of the first, also from a store that was just restored.
#[tokio::test]
async fn the_newest_revision_is_readable_however_far_history_is_compacted() {
    let server = start().await;
    for value in ["1", "2", "3"] {
        server.put("/a", value).await;
    }
    server.send("POST", "/v1/compact", &[], "{\"revision\":3}").await;
    for (revision, status) in [(2, 400), (3, 200), (4, 400)] {
        let read = ask(&server, &[], "kv/range", json!({"key": text("a"), "revision": revision})).await;
        assert_eq!(read.status, status, "{revision}");
    }
}

/// On a busy cluster, compaction by count has always passed the revision that Kubernetes asks for.
#[tokio::test]
async fn a_compaction_that_comes_too_late_still_leaves_the_next_one_to_its_client() {
    let server = start().await;
    for value in ["1", "2", "3"] {
        server.put("/a", value).await;
    }
    server.send("POST", "/v1/compact", &[], "{\"revision\":2}").await;
    assert_eq!(ask(&server, &[], "kv/compaction", json!({"revision": 2})).await.status, 400);
    assert_ne!(server.store.view().position().client_compacts_until_ms, 0);
}

#[tokio::test]
async fn a_token_is_a_users_password() {
    let closed = Closed::start().await;
    let caller = closed.caller("web", json!([{"prefix": "a/", "can": ["read", "write"]}])).await;
    let token = caller.rsplit(' ').next().unwrap();
    let (server, put) = (&closed.server, |key: &str| json!({"key": text(key), "value": text("1")}));
    assert_eq!(ask(server, &[], "kv/put", put("a/1")).await.status, 401);
    let wrong = json!({"name": "web", "password": "guess"});
    assert_eq!(ask(server, &[], "auth/authenticate", wrong).await.status, 400);
    let right = ask(server, &[], "auth/authenticate", json!({"name": "web", "password": token})).await;
    assert_eq!(right.json::<Value>()["token"], token);
    // As the gateway's clients and those of gRPC show it.
    for header in [format!("authorization: {token}"), format!("token: {token}")] {
        assert_eq!(ask(server, &[&header], "kv/put", put("a/1")).await.status, 200);
        let refused = ask(server, &[&header], "kv/put", put("b/1")).await;
        let said: Value = refused.json();
        assert_eq!((refused.status, said["message"].as_str()), (403, Some("etcdserver: permission denied")));
        assert!(said["detail"].as_str().unwrap().contains("may not write `b/1`"), "{said}");
    }
}

#[tokio::test]
async fn strangers_get_nothing_but_the_way_in() {
    let closed = Closed::start().await;
    let a = json!({"key": text("a")});
    let txn = json!({"success": [{"request_range": a}]});
    for (path, body) in [
        ("kv/range", a.clone()),
        ("kv/deleterange", a.clone()),
        ("kv/txn", txn),
        ("kv/compaction", json!({"revision": 1})),
        ("watch", json!({"create_request": a})),
        ("lease/grant", json!({"TTL": 9})),
        ("lease/revoke", json!({"ID": 9})),
        ("lease/timetolive", json!({"ID": 9})),
        ("lease/keepalive", json!({"ID": 9})),
        ("lease/leases", json!({})),
        ("cluster/member/list", json!({})),
        ("maintenance/status", json!({})),
        ("maintenance/alarm", json!({})),
        ("maintenance/hash", json!({})),
        ("maintenance/defragment", json!({})),
        ("maintenance/transfer-leadership", json!({"targetID": 2})),
    ] {
        assert_eq!(ask(&closed.server, &[], path, body).await.status, 401, "{path}");
    }
    let told: Value = ask(&closed.server, &[], "auth/status", json!({})).await.json();
    assert_eq!(told["enabled"], true);
}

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
struct Id {
    #[prost(int64, tag = "1")]
    id: i64,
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

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(int64, tag = "3")]
    revision: i64,
}

impl Said {
    fn revision(&self) -> i64 {
        self.header.as_ref().unwrap().revision
    }
}

fn framed(message: &impl Message) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(message.encoded_len() as u32);
    message.encode(&mut frame).unwrap();
    frame.freeze()
}

async fn connect<B>(server: &Server) -> SendRequest<B>
where
    B: hyper::body::Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = TcpStream::connect(server.etcd).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn call<B>(name: &str, body: B) -> Request<B> {
    let request = Request::post(format!("http://etcd/etcdserverpb.{name}"));
    request.header("content-type", "application/grpc").body(body).unwrap()
}

/// A stream of watches by gRPC.
struct Watches {
    requests: mpsc::UnboundedSender<Bytes>,
    answers: Answers,
}

struct Answers {
    body: Incoming,
    read: BytesMut,
}

impl Watches {
    async fn open(server: &Server) -> Watches {
        let (requests, mut asked) = mpsc::unbounded_channel();
        let body = StreamBody::new(futures_util::stream::poll_fn(move |context| {
            asked.poll_recv(context).map(|frame| frame.map(|frame| Ok::<_, Infallible>(Frame::data(frame))))
        }));
        let response = connect(server).await.send_request(call("Watch/Watch", body)).await.unwrap();
        assert_eq!(response.headers()["content-type"], "application/grpc");
        Watches { requests, answers: Answers { body: response.into_body(), read: BytesMut::new() } }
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

impl Answers {
    async fn next(&mut self) -> Said {
        let reading = async {
            loop {
                if let Some(length) = self.read.get(1..5) {
                    let end = 5 + u32::from_be_bytes(length.try_into().unwrap()) as usize;
                    if self.read.len() >= end {
                        return Said::decode(&self.read.split_to(end)[5..]).unwrap();
                    }
                }
                let frame = self.body.frame().await.expect("the stream goes on").unwrap();
                self.read.extend_from_slice(frame.data_ref().expect("it does not end"));
            }
        };
        tokio::time::timeout(Duration::from_secs(20), reading).await.expect("an answer in time")
    }
}

#[tokio::test]
async fn a_call_by_grpc_has_a_status_at_its_end() {
    let server = start().await;
    let mut sender = connect(&server).await;
    for (key, status) in [("a", "0"), ("", "3")] {
        let body = framed(&KeyValue { key: key.into(), revision: 0 });
        let response = sender.send_request(call("KV/Range", Full::new(body))).await.unwrap();
        let headers = response.headers().clone();
        let collected = response.into_body().collect().await.unwrap();
        let told = collected.trailers().and_then(|trailers| trailers.get("grpc-status")).cloned();
        assert_eq!(told.or_else(|| headers.get("grpc-status").cloned()).unwrap(), status);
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
            let answer = watches.answers.next().await;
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
    let mut server = start().await;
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
    (&mut server.served).await.unwrap();
    assert_eq!(end(&server, &["hasleader: true"]).await, "etcdserver: server stopped");
}

#[tokio::test]
async fn pages_of_other_origins_change_nothing() {
    let server = start().await;
    server.put("/a", "1").await;
    let refused =
        ask(&server, &["origin: http://other.example"], "kv/deleterange", json!({"key": text("a")})).await;
    assert_eq!((refused.status, server.get("/a").await.status), (403, 200));
}

#[tokio::test]
async fn large_answers_to_reads_are_refused_while_others_are_not_read() {
    let limits = Limits { answer_bytes: 4 << 20, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    server.put("/a", &format!("\"{}\"", "x".repeat(900_000))).await;
    let mut sender = connect(&server).await;
    let mut unread = Vec::new();
    for _ in 0..20 {
        let body = Full::new(framed(&KeyValue { key: "a".into(), revision: 0 }));
        unread.push(sender.send_request(call("KV/Range", body)).await.unwrap());
    }
    assert_eq!(unread[19].headers().get("grpc-status").expect("a refusal"), "8");
    let put = ask(&server, &[], "kv/put", json!({"key": text("a"), "prev_kv": true})).await;
    assert_eq!(put.status, 200, "the outcome of a write is always told");
}

#[tokio::test]
async fn calls_are_counted() {
    let server = start().await;
    ask(&server, &[], "kv/put", json!({"key": text("a")})).await;
    ask(&server, &[], "kv/range", json!({})).await;
    let metrics = server.get("/metrics").await;
    for labels in [r#"call="put",status="2xx""#, r#"call="range",status="4xx""#] {
        assert!(metrics.text().contains(&format!("balsa_etcd_requests_total{{{labels}}} 1\n")), "{labels}");
    }
}

#[tokio::test]
async fn keys_that_are_not_text_are_listed_with_their_bytes() {
    let server = start().await;
    let keys = [b"k\xfe", b"k\xff"].map(|key| base64::encode(key));
    for key in &keys {
        ask(&server, &[], "kv/put", json!({"key": key})).await;
    }
    let first: Value = server.get("/v1/kv?prefix=k&limit=1").await.json();
    let cursor = first["cursor"].as_str().unwrap();
    let second: Value = server.get(&format!("/v1/kv?prefix=k&limit=1&cursor={cursor}")).await.json();
    for (page, key) in [first.clone(), second].iter().zip(keys) {
        assert_eq!(
            (&page["items"][0]["key"], &page["items"][0]["key_base64"]),
            (&json!("k\u{fffd}"), &json!(key))
        );
    }
}

#[tokio::test]
async fn a_folder_with_keys_that_are_not_text_is_listed_once() {
    let server = start().await;
    for key in [&b"a/\xff\xff"[..], b"b"] {
        ask(&server, &[], "kv/put", json!({"key": base64::encode(key)})).await;
    }
    let level: Value = server.get("/v1/kv?delimiter=/").await.json();
    assert_eq!(
        (&level["folders"], &level["items"][0]["key"]),
        (&json!([{"folder": "a/", "keys": 1}]), &json!("b"))
    );
}

/// An entry that cannot be decoded stops every node, and again at each start.
#[tokio::test]
async fn a_transaction_of_any_depth_is_applied_or_refused() {
    let member = |tag: u32, content: Vec<u8>| {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(tag, &content, &mut bytes);
        bytes
    };
    let server = start().await;
    let mut sender = connect(&server).await;
    let mut txn = member(2, member(2, member(1, b"a".to_vec())));
    for depth in 1..=60 {
        let body = [&[0][..], &(txn.len() as u32).to_be_bytes(), &txn].concat();
        let response = sender.send_request(call("KV/Txn", Full::new(Bytes::from(body)))).await.unwrap();
        let refusal = response.headers().get("grpc-status").map(|code| code.to_str().unwrap());
        assert_eq!(refusal, (depth > 32).then_some("3"), "{depth}");
        txn = member(2, member(4, txn));
    }
    assert_eq!(server.get("/a").await.json::<Value>()["version"], 32);
}

#[tokio::test]
async fn a_range_that_is_larger_than_any_answer_can_be_read_in_parts() {
    let limits = Limits { answer_bytes: 8 << 20, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    for key in 1..=6 {
        server.put(&format!("/a{key}"), &format!("\"{}\"", "x".repeat(800_000))).await;
    }
    let range = |mut request: Value| {
        (request["key"], request["range_end"]) = (text("a"), text("b"));
        request
    };
    let summary = |page: &Value| {
        json!([page["kvs"].as_array().unwrap().last().unwrap()["key"], page["more"], page["count"]])
    };
    assert_eq!(ask(&server, &[], "kv/range", range(json!({}))).await.status, 429);
    for (request, last) in
        [(json!({"limit": 100}), "a2"), (json!({"limit": 1, "sort_order": "DESCEND"}), "a6")]
    {
        let page = ask(&server, &[], "kv/range", range(request)).await.json();
        assert_eq!(summary(&page), json!([text(last), true, "6"]));
    }
    for written in ["z", "a6"] {
        let ops =
            json!([{"request_put": {"key": text(written)}}, {"request_range": range(json!({"limit": 1}))}]);
        let done: Value = ask(&server, &[], "kv/txn", json!({"success": ops})).await.json();
        assert_eq!(summary(&done["responses"][1]["response_range"]), json!([text("a1"), true, "6"]));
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

#[tokio::test]
async fn a_ping_is_answered_on_a_connection_that_has_nothing_else_to_say() {
    let server = start().await;
    let mut stream = TcpStream::connect(server.etcd).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    // The first answer may travel with the settings.
    for number in 0..3 {
        let ping = |flags| [&[0, 0, 8, 6, flags, 0, 0, 0, 0][..], &[number; 8]].concat();
        stream.write_all(&ping(0)).await.unwrap();
        let mut said = Vec::new();
        while !said.ends_with(&ping(1)) {
            said.push(server.in_time(stream.read_u8()).await.unwrap());
        }
    }
}
