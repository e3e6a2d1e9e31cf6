//! Tests that both APIs name and count the limit that rejects a request.

use super::grpc::{call, connect, framed};
use super::{ask, text};
use crate::server::{EngineMode, Server, Setup, start, start_with};
use balsa_engine::limit::Limit;
use balsa_engine::request::{Unavailable, WriteError};
use balsa_service::Limits;
use http_body_util::Full;
use serde_json::{Value, json};

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// Writes over HTTP, the JSON gateway and gRPC, and expects `limit` to reject all three writes. `reason` is
/// their label in `balsa_rejected_total`.
async fn assert_rejected(server: &Server, limit: &str, setting: &str, reason: Option<&str>) {
    let put = PutRequest { key: "team/key".into(), value: "1234".into() };
    let note = format!(" [limit: {limit}, setting: {setting}]");

    let http = server.put("/v1/kv/team/key", &put.value).await;
    let gateway = ask(server, &[], "kv/put", json!({"key": text(&put.key), "value": text(&put.value)})).await;
    for error in [http.json::<Value>(), gateway.json()] {
        assert!(error["detail"].as_str().is_some_and(|detail| detail.ends_with(&note)), "{limit}: {error}");
    }

    let grpc = connect(server).await.send_request(call("KV/Put", Full::new(framed(&put)))).await.unwrap();
    assert_eq!(grpc.headers()["balsa-limit"], limit);
    assert_eq!(grpc.headers()["balsa-setting"], setting);

    let mut expected = vec![format!("balsa_limit_rejections_total{{limit=\"{limit}\"}} 3")];
    expected.extend(reason.map(|reason| format!("balsa_rejected_total{{reason=\"{reason}\"}} 3")));
    let metrics = String::from_utf8(server.metrics.render().unwrap()).unwrap();
    let counted = metrics
        .lines()
        .filter(|line| line.starts_with("balsa_limit_rejections") || line.starts_with("balsa_rejected"))
        .filter(|line| !line.ends_with(" 0"));
    assert_eq!(counted.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn the_limits_of_the_service_are_named() {
    for (limits, limit, reason) in [
        (Limits { key_bytes: 3, ..Limits::default() }, "key_bytes", None),
        (Limits { value_bytes: 3, ..Limits::default() }, "value_bytes", Some("too_large")),
        (Limits { writes_in_flight: 0, ..Limits::default() }, "writes_in_flight", Some("writes_in_flight")),
    ] {
        let server = start_with(Setup { limits, ..Setup::default() }).await;
        assert_rejected(&server, limit, &format!("{limit}_max"), reason).await;
    }
}

#[tokio::test]
async fn the_limits_of_the_engine_are_named() {
    for (error, limit, reason) in [
        (Unavailable::Overloaded(Limit::SpaceThrottle).into(), "space_throttle", "engine_queue"),
        (WriteError::StorageFull { why: "a disk".into() }, "storage", "storage"),
    ] {
        let server = start().await;
        server.set_mode(EngineMode::FailsWrites(error));
        assert_rejected(&server, limit, "quota_bytes or disk_headroom_bytes", Some(reason)).await;
    }
}

#[tokio::test]
async fn the_quota_of_a_prefix_is_named() {
    let server = start().await;
    let rule = server.send("PUT", "/v1/prefixes?prefix=team/", &[], r#"{"max_bytes":1}"#).await;
    assert_eq!(rule.status, 200, "{}", rule.text());
    assert_rejected(&server, "prefix_bytes", "the prefix rule's max_bytes", None).await;
}
