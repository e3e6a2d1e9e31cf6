//! Tests of range responses that are too large to buffer.

use super::grpc::{call, connect, framed};
use super::metrics::sum;
use super::{ask, text};
use crate::server::{Server, Setup, eventually, start_with};
use balsa_service::Limits;
use http_body_util::{BodyExt, Full};
use hyper::Response;
use hyper::body::Incoming;
use prost::Message;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    range_end: String,
    #[prost(int64, tag = "3")]
    limit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Item {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "5")]
    value: String,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<Item>,
    #[prost(bool, tag = "3")]
    more: bool,
    #[prost(int64, tag = "4")]
    count: i64,
}

/// Starts a server with the keys `a00` to `a15`, each with a value of 1 MB, and returns those items.
async fn server_with_large_values(limits: Limits) -> (Server, Vec<Item>) {
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    let item = |number| Item { key: format!("a{number:02}"), value: format!("{number:02}").repeat(500_000) };
    let items: Vec<Item> = (0..16).map(item).collect();
    for Item { key, value } in &items {
        let headers = ["content-type: application/octet-stream"];
        assert_eq!(server.send("PUT", &format!("/v1/kv/{key}"), &headers, value.clone()).await.status, 200);
    }
    (server, items)
}

/// Starts to read the keys with the prefix `a`, on a new connection.
async fn start_range(server: &Server, limit: i64) -> Response<Incoming> {
    let request = framed(&RangeRequest { key: "a".into(), range_end: "b".into(), limit });
    connect(server).await.send_request(call("KV/Range", Full::new(request))).await.unwrap()
}

async fn finish_range(response: Response<Incoming>) -> RangeResponse {
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().expect("a successful call")["grpc-status"], "0");
    let bytes = body.to_bytes();
    assert_eq!(bytes[1..5], (bytes.len() as u32 - 5).to_be_bytes());
    RangeResponse::decode(&bytes[5..]).unwrap()
}

#[tokio::test]
async fn a_range_larger_than_the_memory_budget_is_a_consistent_snapshot() {
    let (server, items) =
        server_with_large_values(Limits { response_bytes: 8 << 20, ..Limits::default() }).await;
    let page = finish_range(start_range(&server, 15).await).await;
    assert!(page == RangeResponse { kvs: items[..15].to_vec(), more: true, count: 16 });

    let response = start_range(&server, 0).await;
    let deleted =
        ask(&server, &[], "kv/deleterange", json!({"key": text("a"), "range_end": text("b")})).await;
    let revision = &deleted.json::<Value>()["header"]["revision"];
    assert_eq!(ask(&server, &[], "kv/compaction", json!({"revision": revision})).await.status, 200);
    assert!(finish_range(response).await == RangeResponse { kvs: items, more: false, count: 16 });
    let succeeded = || sum(&server, &[r#"grpc_code="OK",grpc_method="Range""#]);
    eventually("both calls to be counted", || succeeded() == 2.0).await;
    assert!(sum(&server, &["client_grpc_sent_bytes_total"]) > 31e6);
}

#[tokio::test]
async fn streamed_and_buffered_ranges_are_equal() {
    let mut servers = Vec::new();
    for response_bytes in [256 << 20, 64 << 10] {
        let limits = Limits { response_bytes, ..Limits::default() };
        let server = start_with(Setup { limits, ..Setup::default() }).await;
        // These transactions write 2,400 keys, which is three pages, and then overwrite the first 600.
        for batch in 0..30 {
            let put = |number| {
                let key = format!("a{:04}", (batch * 100 + number) % 2_400);
                json!({"request_put": {"key": text(&key), "value": text(&batch.to_string())}})
            };
            let puts: Vec<Value> = (0..100).map(put).collect();
            assert_eq!(ask(&server, &[], "kv/txn", json!({"success": puts})).await.status, 200);
        }
        servers.push(server);
    }
    for mut request in [
        json!({}),
        json!({"limit": 1_000}),
        json!({"limit": 2_400}),
        json!({"revision": 15, "limit": 1_399}),
        json!({"keys_only": true, "sort_order": "DESCEND"}),
        json!({"sort_order": "DESCEND", "limit": 1_001, "revision": 26}),
        json!({"min_mod_revision": 20, "limit": 600}),
        json!({"min_create_revision": 23}),
        json!({"max_mod_revision": 12, "limit": 500}),
        json!({"max_create_revision": 3, "sort_order": "DESCEND", "limit": 150}),
    ] {
        (request["key"], request["range_end"]) = (text("a"), text("\0"));
        let buffered = ask(&servers[0], &[], "kv/range", request.clone()).await;
        let streamed = ask(&servers[1], &[], "kv/range", request.clone()).await;
        assert!(buffered.header("content-length").is_some(), "{request}");
        assert_eq!((streamed.status, streamed.header("content-length")), (200, None), "{request}");
        assert!(streamed.json::<Value>() == buffered.json::<Value>(), "{request}");
    }

    let page = json!({"key": text("a"), "range_end": text("b"), "limit": 1_000});
    let by_value = json!({"key": text("a"), "range_end": text("b"), "sort_target": "VALUE"});
    for (path, request) in [("kv/range", by_value), ("kv/txn", json!({"success": [{"request_range": page}]}))]
    {
        let rejected = ask(&servers[1], &[], path, request).await;
        assert_eq!(rejected.status, 429, "{path}");
        assert!(rejected.text().contains("is limited to 16384 bytes"), "{}", rejected.text());
    }
}

#[tokio::test]
async fn stalled_clients_are_cancelled_and_release_their_permits() {
    let limits = Limits {
        response_bytes: 128 << 20,
        response_stall: Duration::from_secs(2),
        request_timeout: Duration::from_secs(60),
        ..Limits::default()
    };
    let (server, items) = server_with_large_values(limits).await;
    let mut stalled = Vec::new();
    for _ in 0..64 {
        stalled.push(start_range(&server, 0).await);
    }
    // All permits were taken, so this response begins only after a stalled one has been cancelled.
    assert!(finish_range(start_range(&server, 0).await).await.kvs == items);
    // Every stream must end, because h2 asserts that none is open when the runtime stops.
    let mut cancelled = 0;
    for response in stalled {
        cancelled += usize::from(response.into_body().collect().await.is_err());
    }
    assert!(cancelled > 0);
}

#[derive(Clone, PartialEq, Message)]
struct RangeStreamResponse {
    #[prost(message, required, tag = "1")]
    part: RangeResponse,
}

async fn start_stream(server: &Server, limit: i64) -> Response<Incoming> {
    let request = framed(&RangeRequest { key: "a".into(), range_end: "b".into(), limit });
    connect(server).await.send_request(call("KV/RangeStream", Full::new(request))).await.unwrap()
}

/// Returns the merged messages of a stream, after checking their boundaries as the Kubernetes API server
/// needs them.
async fn finish_stream(response: Response<Incoming>) -> RangeResponse {
    use bytes::Buf;
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().expect("a successful call")["grpc-status"], "0");
    let (mut body, mut kvs) = (body.to_bytes(), Vec::new());
    loop {
        let (_, length) = (body.get_u8(), body.get_u32() as usize);
        assert!(length < 4 << 20);
        let part = RangeStreamResponse::decode(body.split_to(length)).unwrap().part;
        assert!(!part.kvs.is_empty() || kvs.is_empty() && body.is_empty(), "a message is empty");
        kvs.extend(part.kvs);
        if body.is_empty() {
            return RangeResponse { kvs, ..part };
        }
        assert_eq!((part.count, part.more), (0, false));
    }
}

#[tokio::test]
async fn range_stream_sends_one_revision_with_the_count_beside_the_last_keys() {
    let (server, items) = server_with_large_values(Limits::default()).await;
    for limit in [1, 9, 16] {
        let response = start_stream(&server, limit).await;
        if limit == 16 {
            server.delete("/a15").await;
        }
        let expected = RangeResponse { kvs: items[..limit as usize].to_vec(), more: limit < 16, count: 16 };
        assert!(finish_stream(response).await == expected);
    }
    // The last page now has only a deleted key.
    assert!(finish_stream(start_stream(&server, 0).await).await.kvs == items[..15]);
    ask(&server, &[], "kv/deleterange", json!({"key": text("a"), "range_end": text("b")})).await;
    assert!(finish_stream(start_stream(&server, 0).await).await == RangeResponse::default());
}

#[tokio::test]
async fn slow_streams_of_one_client_run_or_wait_but_do_not_fail() {
    let limits = Limits { request_timeout: Duration::from_secs(2), ..Limits::default() };
    let (server, items) = server_with_large_values(limits).await;
    let mut running = Vec::new();
    for _ in 0..64 {
        running.push(start_stream(&server, 8).await);
    }
    let mut waiting = std::pin::pin!(start_stream(&server, 8));
    // This outlasts both the request's timeout and the time for which a stream may keep other clients
    // waiting.
    assert!(tokio::time::timeout(Duration::from_secs(3), &mut waiting).await.is_err());
    for response in running {
        assert!(finish_stream(response).await.kvs == items[..8]);
    }
    assert!(finish_stream(waiting.await).await.kvs == items[..8]);
}
