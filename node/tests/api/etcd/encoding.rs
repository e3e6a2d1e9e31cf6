//! Tests of compressed gRPC requests, and of the notations for integers at the JSON gateway.

use super::grpc::{Id, KeyValue, framed, open_with, unary};
use super::{Swap, ask};
use crate::client;
use crate::server::{Setup, start, start_with};
use balsa_service::Limits;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use serde_json::{Value, json};
use std::io::Write;

const GZIP: [(&str, &str); 1] = [("grpc-encoding", "gzip")];

fn compressed(message: &impl Message) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&message.encode_to_vec()).unwrap();
    let bytes = encoder.finish().unwrap();
    [&[1][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat().into()
}

/// Returns a compressed message with a value of `bytes` bytes, which a `Put` stores and a `LeaseLeases`
/// ignores.
fn compressed_put(bytes: usize) -> Bytes {
    compressed(&Swap { key: "a".into(), value: "x".repeat(bytes), prev_kv: false })
}

#[tokio::test]
async fn a_unary_request_may_be_compressed_with_gzip() {
    let server = start().await;
    assert_eq!(unary(&server, "KV/Put", &GZIP, compressed_put(100_000)).await, "0");
    assert_eq!(server.get("/a?raw").await.text(), "x".repeat(100_000));
    let plain = framed(&KeyValue { key: "a".into(), revision: 0 });
    assert_eq!(unary(&server, "KV/Range", &GZIP, plain.clone()).await, "0");
    assert_eq!(unary(&server, "KV/Range", &[("grpc-encoding", "snappy")], plain).await, "12");
    let mut damaged = compressed_put(10).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(unary(&server, "KV/Put", &GZIP, damaged.into()).await, "3");
}

#[tokio::test]
async fn the_size_and_memory_limits_apply_to_the_decompressed_request() {
    let server = start().await;
    assert_eq!(unary(&server, "Lease/LeaseLeases", &GZIP, compressed_put(1 << 20)).await, "0");
    assert_eq!(unary(&server, "Lease/LeaseLeases", &GZIP, compressed_put(5 << 20)).await, "3");
    let limits = Limits { write_bytes_in_flight: 500_000, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    assert_eq!(unary(&server, "Lease/LeaseLeases", &GZIP, compressed_put(1 << 20)).await, "8");
    assert_eq!(server.metrics.write_bytes_in_flight.get(), 0);
}

/// The field of etcd's `LeaseKeepAliveResponse` that identifies the lease.
#[derive(Clone, PartialEq, Message)]
struct Renewed {
    #[prost(int64, tag = "2")]
    id: i64,
}

#[tokio::test]
async fn requests_on_a_stream_may_be_compressed_within_the_size_limit() {
    let server = start().await;
    let (requests, mut responses) = open_with(&server, "Lease/LeaseKeepAlive", &GZIP).await;
    requests.send(compressed(&Id { id: 7 })).unwrap();
    assert_eq!(responses.next::<Renewed>().await.id, 7);
    requests.send(compressed_put(100_000)).unwrap();
    assert_eq!(responses.end().await, "8");
}

#[tokio::test]
async fn the_gateway_accepts_an_integer_with_a_fraction_or_an_exponent() {
    let server = start().await;
    let grant = async |body: String| client::send(server.etcd, "POST", "/v3/lease/grant", &[], body).await;
    for ttl in ["30.0", "3e1", "0.3E+2", "300e-1", "\"30.0\"", "\"3e1\""] {
        assert_eq!(grant(format!("{{\"TTL\": {ttl}}}")).await.json::<Value>()["TTL"], "30", "{ttl}");
    }
    for id in ["30.5", "\"30.5\"", "1e30", "9007199254740993.0", "\"NaN\"", "\"inf\""] {
        let rejected = grant(format!("{{\"TTL\": 30, \"ID\": {id}}}")).await;
        assert!(rejected.status == 400 && rejected.text().contains("integer"), "{id}: {}", rejected.text());
    }
    let exact = ask(&server, &[], "lease/grant", json!({"TTL": 30, "ID": 9_007_199_254_740_993_i64})).await;
    assert_eq!(exact.json::<Value>()["ID"], "9007199254740993");
}
