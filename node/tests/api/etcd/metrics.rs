//! Tests of the metrics that the etcd port exports under etcd's names.

use super::grpc::{Id, KeyValue, call, connect, framed, open};
use super::{ask, text};
use crate::access::SecureServer;
use crate::client;
use crate::server::{EngineMode, Server, eventually, start};
use balsa_engine::request::Unavailable;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::TcpStream;

const PUT: &str = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
const WATCH: &str = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
const KEEP_ALIVE: &str =
    r#"grpc_method="LeaseKeepAlive",grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream""#;

/// Returns the sum of the series whose name and labels contain all of `parts`. At least one series must
/// match.
pub(super) fn sum(server: &Server, parts: &[&str]) -> f64 {
    let page = String::from_utf8(server.metrics.render_as_etcd(&[]).unwrap()).unwrap();
    let matches = |line: &&str| !line.starts_with('#') && parts.iter().all(|part| line.contains(part));
    let values = page.lines().filter(matches).map(|line| line.rsplit(' ').next().unwrap().parse().unwrap());
    values.reduce(|sum: f64, value| sum + value).unwrap_or_else(|| panic!("no series matches {parts:?}"))
}

fn handled(server: &Server, method: &str, code: &str) -> f64 {
    sum(server, &[&format!("grpc_server_handled_total{{grpc_code=\"{code}\",{method}}}")])
}

/// Returns the number of unfinished calls, computed as etcd's dashboard does.
fn open_calls(server: &Server, method: &str) -> f64 {
    sum(server, &["grpc_server_started_total", method]) - sum(server, &["grpc_server_handled_total", method])
}

#[tokio::test]
async fn an_idle_node_exports_the_series_of_the_mixin_without_authentication() {
    let secure = SecureServer::start().await;
    let page = client::send(secure.server.etcd, "GET", "/metrics", &[], "").await;
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/plain; version=0.0.4")));
    for series in [
        "etcd_disk_backend_commit_duration_seconds_bucket{le=\"0.25\"} ",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.5\"} ",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"1\"} ",
        // A quantile can exceed the critical threshold of 1 s only if there is a finite bucket above it.
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"2.5\"} ",
        "etcd_mvcc_db_total_size_in_bytes ",
        "etcd_mvcc_db_total_size_in_use_in_bytes ",
        "etcd_network_client_grpc_received_bytes_total 0",
        "etcd_network_client_grpc_sent_bytes_total 0",
        "etcd_server_has_leader ",
        "etcd_server_leader_changes_seen_total ",
        "etcd_server_proposals_applied_total ",
        "etcd_server_proposals_committed_total ",
        "etcd_server_proposals_failed_total 0",
        "etcd_server_proposals_pending 0",
        "etcd_server_quota_backend_bytes ",
        &format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{PUT}}} 0"),
        &format!("grpc_server_started_total{{{WATCH}}} 0"),
        #[cfg(target_os = "linux")]
        "process_resident_memory_bytes ",
    ] {
        assert!(page.text().lines().any(|line| line.starts_with(series)), "{series} is missing");
    }
    assert!(!page.text().lines().any(|line| line.starts_with("balsa_")));

    for address in [secure.server.address, secure.server.etcd] {
        let headers = ["origin: http://other.example"];
        assert_eq!(client::send(address, "GET", "/metrics", &headers, "").await.status, 403);
    }
}

#[tokio::test]
async fn calls_are_counted_by_method_and_code_with_their_bytes() {
    let server = start().await;
    let request = framed(&KeyValue { key: "a".into(), revision: 0 });
    let put = call("KV/Put", Full::new(request.clone()));
    let response = connect(&server).await.send_request(put).await.unwrap();
    let response = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(sum(&server, &["client_grpc_received_bytes_total"]), request.len() as f64);
    assert_eq!(sum(&server, &["client_grpc_sent_bytes_total"]), response.len() as f64);

    ask(&server, &[], "kv/put", json!({"key": text("a")})).await;
    ask(&server, &[], "kv/put", json!({})).await;
    server.set_mode(EngineMode::FailsWrites(Unavailable::NoLeader.into()));
    ask(&server, &[], "kv/put", json!({"key": text("a")})).await;
    let counts = ["OK", "InvalidArgument", "Unavailable"].map(|code| handled(&server, PUT, code));
    assert_eq!((counts, open_calls(&server, PUT)), ([2.0, 1.0, 1.0], 0.0));
    assert_eq!(sum(&server, &["proposals_failed_total"]), 1.0);
}

#[tokio::test]
async fn an_abandoned_write_is_canceled_and_no_longer_pending() {
    let server = start().await;
    server.put("/a", "1").await;
    server.set_mode(EngineMode::Holds);
    let mut connection = connect(&server).await;
    let put = call("KV/Put", Full::new(framed(&KeyValue { key: "a".into(), revision: 0 })));
    let response = connection.send_request(put);
    eventually("a pending proposal", || sum(&server, &["proposals_pending"]) == 1.0).await;
    assert_eq!(open_calls(&server, PUT), 1.0);
    drop(response);
    eventually("the end of the call", || handled(&server, PUT, "Canceled") == 1.0).await;
    eventually("no pending proposal", || sum(&server, &["proposals_pending"]) == 0.0).await;
}

#[tokio::test]
async fn a_stream_is_handled_when_it_ends() {
    let mut server = start().await;
    let request = framed(&Id { id: 7 });
    let (requests, mut responses) = open(&server, "Lease/LeaseKeepAlive", "").await;
    requests.send(request.clone()).unwrap();
    responses.next::<()>().await;
    assert_eq!(open_calls(&server, KEEP_ALIVE), 1.0);
    assert_eq!(sum(&server, &["client_grpc_received_bytes_total"]), request.len() as f64);
    assert!(sum(&server, &["client_grpc_sent_bytes_total"]) > 0.0);
    drop(requests);
    assert_eq!(responses.end().await, "0");
    eventually("a successful stream", || handled(&server, KEEP_ALIVE, "OK") == 1.0).await;

    let (_requests, mut responses) = open(&server, "Lease/LeaseKeepAlive", "").await;
    server.stop();
    assert_eq!(responses.end().await, "14");
    eventually("a failed stream", || handled(&server, KEEP_ALIVE, "Unavailable") == 1.0).await;
    assert_eq!(open_calls(&server, KEEP_ALIVE), 0.0);
}

#[tokio::test]
async fn a_watch_whose_client_disappears_is_not_a_failure() {
    let server = start().await;
    // The client connects through a relay, so that its connection can end without any HTTP/2 frame.
    let mut stream = TcpStream::connect(server.etcd).await.unwrap();
    let (near, mut far) = tokio::io::duplex(4 << 10);
    let relay = tokio::spawn(async move { tokio::io::copy_bidirectional(&mut far, &mut stream).await });
    let (mut sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(near)).await.unwrap();
    tokio::spawn(connection);
    let body = StreamBody::new(futures_util::stream::pending::<Result<Frame<Bytes>, Infallible>>());
    let _response = sender.send_request(call("Watch/Watch", body)).await.unwrap();
    assert_eq!(open_calls(&server, WATCH), 1.0);
    relay.abort();
    eventually("the end of the stream", || open_calls(&server, WATCH) == 0.0).await;
    assert_eq!(handled(&server, WATCH, "Canceled"), 1.0);
}

#[tokio::test]
async fn a_watch_whose_token_expires_is_not_a_failure() {
    let secure = SecureServer::start().await;
    secure.caller("web", json!([{"prefix": "a", "can": ["read"]}])).await;
    let created: Value = secure.as_admin("POST", "/v1/tokens", r#"{"name":"web","ttl":"2s"}"#).await.json();
    let token = format!("token: {}", created["token"].as_str().unwrap());
    secure.server.set_status(|status| status.cluster_time_ms = 1);
    let (server, headers) = (&secure.server, [token.as_str()]);
    // A watch checks its token when it has events to send.
    let write = async {
        let mut interval = tokio::time::interval(Duration::from_millis(100));
        while handled(server, WATCH, "Unauthenticated") + handled(server, WATCH, "Unavailable") == 0.0 {
            interval.tick().await;
            secure.as_admin("PUT", "/a", r#"{"value":1}"#).await;
        }
    };
    let watch = ask(server, &headers, "watch", json!({"create_request": {"key": text("a")}}));
    let both = async { tokio::join!(watch, write) };
    let (response, ()) = tokio::time::timeout(Duration::from_secs(20), both).await.expect("the watch ends");
    assert!(response.text().contains("server stopped"), "{}", response.text());
    assert_eq!(handled(server, WATCH, "Unauthenticated"), 1.0);
}
