//! Tests of the etcd API over gRPC and its JSON gateway. It shares keys and roles with the HTTP API.

mod concurrency;
mod encoding;
mod grpc;
mod large_ranges;
mod leases;
mod limits;
mod maintenance;
mod metrics;
mod require_leader;
mod users;
mod watches;

use crate::access::SecureServer;
use crate::client::{self, TestResponse};
use crate::server::{EngineMode, Server, Setup, start, start_with};
use balsa_engine::limit::Limit;
use balsa_engine::request::{ReadError, Unavailable, WriteError};
use balsa_service::{ConnectionLimits, Limits};
use balsa_wire::base64;
use bytes::Bytes;
use futures_util::future::join_all;
use grpc::{KeyValue, call, connect, framed};
use http_body_util::{BodyExt, Full};
use prost::Message;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn ask(server: &Server, headers: &[&str], path: &str, body: Value) -> TestResponse {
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

/// etcd clients treat revision 0 as "unknown", so an empty store reports revision 1, and the first write must
/// get a later one.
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
async fn errors_use_the_messages_of_etcd() {
    let server = start().await;
    server.put("/a", "1").await;
    let put = || json!({"key": text("a"), "value": text("b")});
    let full = WriteError::StorageFull { why: "a disk".into() };
    for (error, status, message) in [
        (Unavailable::NoLeader.into(), 503, "etcdserver: no leader"),
        (Unavailable::Overloaded(Limit::EngineQueue).into(), 429, "etcdserver: too many requests"),
        (Unavailable::Stopping.into(), 503, "etcdserver: server stopped"),
        (full, 429, "etcdserver: mvcc: database space exceeded"),
        (WriteError::Unknown { why: "a test" }, 503, "etcdserver: request timed out"),
    ] {
        server.set_mode(EngineMode::FailsWrites(error));
        let rejected = ask(&server, &[], "kv/put", put()).await;
        assert_eq!((rejected.status, rejected.json::<Value>()["message"].as_str()), (status, Some(message)));
    }
    server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    assert_eq!(ask(&server, &[], "kv/range", json!({"key": text("a")})).await.status, 503);
    let stale = ask(&server, &[], "kv/range", json!({"key": text("a"), "serializable": true})).await;
    assert_eq!(stale.status, 200);
    let comparing = json!({"compare": [{"key": text("a")}]});
    for txn in [json!({"success": [{"request_txn": comparing}]}), comparing] {
        assert_eq!(ask(&server, &[], "kv/txn", txn).await.status, 503, "nobody has asked for a stale answer");
    }
    server.set_mode(EngineMode::Works);
    for (path, body, message) in [
        ("kv/put", json!({"key": text("a"), "value": "?"}), "keys and values must be base64"),
        ("lease/grant", json!({"TTL": "60s"}), "\"60s\" is not a 64-bit integer"),
        (
            "kv/put",
            json!({"key": text("a"), "value": text(&"x".repeat(1_600_000))}),
            "etcdserver: request is too large",
        ),
        (
            "kv/put",
            json!({"key": text(&"k".repeat(5_000))}),
            "the key has 5000 bytes; the limit is 4096 [limit: key_bytes, setting: key_bytes_max]",
        ),
        ("kv/range", json!({"key": text("a"), "sort_order": "UP"}), "UP is not one of NONE, ASCEND, DESCEND"),
        ("lease/grant", json!({"ID": i64::MIN + 7, "TTL": 9}), "etcdserver: lease already exists"),
    ] {
        let rejected = ask(&server, &[], path, body).await;
        assert_eq!((rejected.status, rejected.json::<Value>()["message"].as_str()), (400, Some(message)));
    }
}

/// Clients read later pages at the revision of the first page, even from a store that was just restored.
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

/// On a busy cluster, automatic compaction has always passed the revision that Kubernetes asks to compact to.
/// That failed request must still hand control of compaction to the client.
#[tokio::test]
async fn a_late_compaction_still_hands_compaction_over_to_the_client() {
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
    let closed = SecureServer::start().await;
    let caller = closed.caller("web", json!([{"prefix": "a/", "can": ["read", "write"]}])).await;
    let token = caller.rsplit(' ').next().unwrap();
    let (server, put) = (&closed.server, |key: &str| json!({"key": text(key), "value": text("1")}));
    assert_eq!(ask(server, &[], "kv/put", put("a/1")).await.status, 401);
    let wrong = json!({"name": "web", "password": "guess"});
    assert_eq!(ask(server, &[], "auth/authenticate", wrong).await.status, 400);
    let right = ask(server, &[], "auth/authenticate", json!({"name": "web", "password": token})).await;
    assert_eq!(right.json::<Value>()["token"], token);
    let ended = format!("token: balsa_abcdefghij_{}", "a".repeat(32));
    let again = ask(server, &[&ended], "auth/authenticate", json!({"name": "web", "password": token})).await;
    assert_eq!(again.status, 200, "{}", again.text());
    // Gateway clients send the token in `authorization`, and gRPC clients send it in `token`.
    for header in [format!("authorization: {token}"), format!("token: {token}")] {
        assert_eq!(ask(server, &[&header], "kv/put", put("a/1")).await.status, 200);
        let rejected = ask(server, &[&header], "kv/put", put("b/1")).await;
        let said: Value = rejected.json();
        assert_eq!((rejected.status, said["message"].as_str()), (403, Some("etcdserver: permission denied")));
        assert!(said["detail"].as_str().unwrap().contains("may not write `b/1`"), "{said}");
    }
}

#[tokio::test]
async fn unauthenticated_clients_cannot_access_data() {
    let closed = SecureServer::start().await;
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
        ("maintenance/hashkv", json!({})),
        ("maintenance/snapshot", json!({})),
        ("maintenance/defragment", json!({})),
        ("maintenance/transfer-leadership", json!({"targetID": 2})),
    ] {
        assert_eq!(ask(&closed.server, &[], path, body).await.status, 401, "{path}");
    }
    let told: Value = ask(&closed.server, &[], "auth/status", json!({})).await.json();
    assert_eq!(told["enabled"], true);
}

#[tokio::test]
async fn a_grpc_call_ends_with_a_status() {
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

#[tokio::test]
async fn health_checks_require_a_quorum_and_free_space_unless_excluded() {
    let server = start().await;
    let statuses = async || {
        let mut all = Vec::new();
        for path in
            ["/readyz", "/health", "/health?exclude=NOSPACE", "/health?exclude=NOSPACE&serializable=true"]
        {
            all.push(client::send(server.etcd, "GET", path, &[], "").await.status);
        }
        all
    };
    assert_eq!(statuses().await, [200; 4]);
    server.set_status(|status| status.storage_full = Some("a disk".into()));
    assert_eq!(statuses().await, [200, 503, 200, 200]);
    server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    assert_eq!(statuses().await, [503, 503, 503, 200]);
    let unknown = client::send(server.etcd, "GET", "/v1/cluster", &[], "").await;
    assert!(unknown.status == 404 && unknown.text().contains("client port"), "{}", unknown.text());
}

#[tokio::test]
async fn gateway_connections_use_the_normal_idle_timeout() {
    let (head_timeout, idle_timeout) = (Duration::from_secs(1), Duration::from_secs(3));
    let connections = ConnectionLimits { head_timeout, idle_timeout, ..ConnectionLimits::default() };
    let server = start_with(Setup { connections, ..Setup::default() }).await;
    let began = std::time::Instant::now();
    let mut stream = TcpStream::connect(server.etcd).await.unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    assert!(client::read_to_end(&mut stream).await.starts_with("HTTP/1.1 200"));
    assert!(began.elapsed() >= idle_timeout, "closed after {:?}", began.elapsed());
}

#[tokio::test]
async fn cross_origin_requests_change_nothing() {
    let server = start().await;
    server.put("/a", "1").await;
    let rejected =
        ask(&server, &["origin: http://other.example"], "kv/deleterange", json!({"key": text("a")})).await;
    assert_eq!((rejected.status, server.get("/a").await.status), (403, 200));
}

#[tokio::test]
async fn large_reads_wait_for_earlier_responses_and_are_rejected_if_those_stay_unread() {
    let limits = Limits { response_bytes: 4 << 20, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    server.put("/a", &format!("\"{}\"", "x".repeat(900_000))).await;
    let sender = connect(&server).await;
    let range = async |_| {
        let body = Full::new(framed(&KeyValue { key: "a".into(), revision: 0 }));
        sender.clone().send_request(call("KV/Range", body)).await.unwrap()
    };
    let read = async |nth| range(nth).await.into_body().collect().await.unwrap().to_bytes().len();
    let sizes = join_all((0..20).map(read)).await;
    assert!(sizes.iter().all(|bytes| *bytes > 900_000), "{sizes:?}");

    let unread = join_all((0..20).map(range)).await;
    assert!(
        unread
            .iter()
            .any(|response| response.headers().get("grpc-status").is_some_and(|status| status == "8"))
    );
    let put = ask(&server, &[], "kv/put", json!({"key": text("a"), "prev_kv": true})).await;
    assert_eq!(put.status, 200, "the outcome of a write is always told");
}

#[tokio::test]
async fn unread_responses_give_way_to_the_read_of_another_connection() {
    let limits =
        Limits { response_bytes: 4 << 20, response_stall: std::time::Duration::ZERO, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    server.put("/a", &format!("\"{}\"", "x".repeat(900_000))).await;
    let mut sender = connect(&server).await;
    let body = Full::new(framed(&KeyValue { key: "a".into(), revision: 0 }));
    let _unread = join_all((0..20).map(|_| sender.send_request(call("KV/Range", body.clone())))).await;
    assert_eq!(server.get("/a").await.status, 200);
}

/// A protobuf request for a put that returns the key's previous value.
#[derive(Clone, PartialEq, Message)]
struct Swap {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
    #[prost(bool, tag = "4")]
    prev_kv: bool,
}

#[tokio::test]
async fn unread_write_responses_apply_backpressure() {
    let limits = Limits { response_bytes: 1 << 20, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    let swap = framed(&Swap { key: "a".into(), value: "x".repeat(50_000), prev_kv: true });
    let (mut sender, mut unread) = (connect(&server).await, Vec::new());
    while unread.len() < 200 {
        unread.push(sender.send_request(call("KV/Put", Full::new(swap.clone()))).await.unwrap());
    }
    assert_eq!(unread[199].headers().get("grpc-status").expect("a refusal"), "8");
    let applied = unread.iter().filter(|response| !response.headers().contains_key("grpc-status")).count();
    assert_eq!(server.store.view().revision(), 1 + applied as u64, "what is refused is not applied");
    assert_eq!(
        ask(&server, &[], "kv/put", json!({"key": text("a")})).await.status,
        200,
        "it returns no value"
    );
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

/// A log entry that is nested too deeply to decode would stop every node, and again after each restart.
#[tokio::test]
async fn a_transaction_of_any_depth_is_applied_or_rejected() {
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
        let rejection = response.headers().get("grpc-status").map(|code| code.to_str().unwrap());
        assert_eq!(rejection, (depth > 32).then_some("3"), "{depth}");
        txn = member(2, member(4, txn));
    }
    assert_eq!(server.get("/a").await.json::<Value>()["version"], 32);
}

#[tokio::test]
async fn a_range_larger_than_the_response_limit_can_be_paged() {
    let limits = Limits { response_bytes: 8 << 20, ..Limits::default() };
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
    for (request, last) in [(json!({"limit": 5}), "a5"), (json!({"limit": 1, "sort_order": "DESCEND"}), "a6")]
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
async fn an_idle_http2_connection_acknowledges_pings() {
    let server = start().await;
    let mut stream = TcpStream::connect(server.etcd).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    // Send several HTTP/2 pings, because the server may flush the first ack together with its SETTINGS frame.
    for number in 0..3 {
        let ping = |flags| [&[0, 0, 8, 6, flags, 0, 0, 0, 0][..], &[number; 8]].concat();
        stream.write_all(&ping(0)).await.unwrap();
        let mut said = Vec::new();
        while !said.ends_with(&ping(1)) {
            said.push(server.in_time(stream.read_u8()).await.unwrap());
        }
    }
}

/// A removed node no longer receives writes, so its data becomes arbitrarily stale.
#[tokio::test]
async fn a_removed_node_serves_no_serializable_reads() {
    let server = start().await;
    server.put("/a", "1").await;
    server.set_status(|status| status.phase = balsa_engine::status::Phase::Removed);
    server.set_mode(EngineMode::FailsReads(Unavailable::Removed { ask: String::new() }.into()));
    let range = json!({"key": text("a"), "serializable": true});
    assert_eq!(ask(&server, &[], "kv/txn", json!({"success": [{"request_range": range}]})).await.status, 503);
    assert_eq!(ask(&server, &[], "kv/range", range).await.status, 503);
}

#[tokio::test]
async fn the_limits_on_requests_and_transactions_are_configurable() {
    let raised = Limits { etcd_request_bytes: 3584 << 10, etcd_txn_ops: 5_000, ..Limits::default() };
    let lowered = Limits { etcd_request_bytes: 1_000, etcd_txn_ops: 2, ..Limits::default() };
    let small_values = Limits { value_bytes: 100, ..raised.clone() };
    for (limits, ops, value_bytes) in [
        (Limits::default(), 128, (1536 << 10) - 7),
        (raised, 5_000, 3 << 20),
        (lowered, 2, 994),
        (small_values, 5_000, 100),
    ] {
        let server = start_with(Setup { limits, ..Setup::default() }).await;
        for (excess, status) in [(0, 200), (1, 400)] {
            let put = |number: usize| json!({"request_put": {"key": text(&number.to_string())}});
            let txn = json!({"success": (0..ops + excess).map(put).collect::<Vec<_>>()});
            assert_eq!(ask(&server, &[], "kv/txn", txn).await.status, status, "{ops} + {excess}");
            let put = json!({"key": text("a"), "value": text(&"x".repeat(value_bytes + excess))});
            assert_eq!(ask(&server, &[], "kv/put", put).await.status, status, "{value_bytes} + {excess}");
        }
    }
}

#[tokio::test]
async fn a_transaction_cannot_put_a_key_that_it_deletes() {
    let server = start().await;
    let put = |key| json!({"request_put": {"key": text(key)}});
    let delete = |key, end| json!({"request_delete_range": {"key": text(key), "range_end": text(end)}});
    let nested = |op: Value| json!({"request_txn": {"success": [op]}});
    for (one, other, status) in [
        (put("b"), delete("b", ""), 400),
        (put("b"), delete("a", "c"), 400),
        (put("b"), delete("a", "\0"), 400),
        (put("b"), put("b"), 400),
        (put("b"), delete("a", "b"), 200),
        (put("b"), delete("a", ""), 200),
        (put("b"), delete("c", "\0"), 200),
    ] {
        for (one, other) in [(&one, &other), (&other, &one)] {
            let (inner, other_inner) = (nested(one.clone()), nested(other.clone()));
            for ops in [json!([one, other]), json!([inner, other]), json!([inner, other_inner])] {
                assert_eq!(
                    ask(&server, &[], "kv/txn", json!({"success": ops})).await.status,
                    status,
                    "{ops}"
                );
            }
        }
    }
}
