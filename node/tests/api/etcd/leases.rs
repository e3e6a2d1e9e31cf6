//! Streams of keep-alives.

use super::ask;
use super::grpc::{Answers, Id, framed, open};
use crate::access::Closed;
use crate::server::{Mood, Server, Setup, eventually, start, start_with};
use balsa_engine::request::{Unavailable, WriteError};
use balsa_node::service::Limits;
use bytes::Bytes;
use prost::Message;
use serde_json::json;
use tokio::sync::mpsc;

/// The answer to a keep-alive.
#[derive(Clone, PartialEq, Message)]
struct Kept {
    #[prost(int64, tag = "3")]
    ttl: i64,
}

/// A stream that has kept a lease alive once, and the request for that.
async fn keeping(server: &Server, token: &str) -> (mpsc::UnboundedSender<Bytes>, Answers, Bytes) {
    let header = format!("token: {token}");
    let headers: &[&str] = if token.is_empty() { &[] } else { &[&header] };
    assert_eq!(ask(server, headers, "lease/grant", json!({"ID": 7, "TTL": 60})).await.status, 200);
    let (requests, mut answers) = open(server, "Lease/LeaseKeepAlive", token).await;
    let keep = framed(&Id { id: 7 });
    requests.send(keep.clone()).unwrap();
    assert_eq!(answers.next::<Kept>().await.ttl, 60);
    (requests, answers, keep)
}

#[tokio::test]
async fn keep_alives_outlast_an_overload() {
    let limits = Limits { writes_in_flight: 1, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    let (requests, mut answers, keep) = keeping(&server, "").await;
    for error in [Unavailable::Overloaded { what: "queue" }.into(), WriteError::Unknown { why: "a test" }] {
        server.set_mood(Mood::FailsWrites(error));
        let before = server.taken();
        (0..2).for_each(|_| requests.send(keep.clone()).unwrap());
        eventually("further attempts", || server.taken() > before + 2).await;
        server.set_mood(Mood::Works);
        assert_eq!([answers.next::<Kept>().await.ttl, answers.next::<Kept>().await.ttl], [60, 60]);
    }
}

#[tokio::test]
async fn a_node_that_stops_ends_its_streams_of_keep_alives() {
    let mut server = start().await;
    let (_requests, mut answers, _) = keeping(&server, "").await;
    server.stop();
    assert_eq!(answers.end().await, "14");
}

#[tokio::test]
async fn a_keep_alive_with_a_token_that_has_ended_does_not_hear_that_its_lease_is_gone() {
    let closed = Closed::start().await;
    let caller = closed.caller("web", json!([{"prefix": "a", "can": ["write"]}])).await;
    closed.as_admin("PUT", "/v1/roles/anonymous", r#"{"allow":[{"prefix":"public/","can":["read"]}]}"#).await;
    let (requests, mut answers, keep) = keeping(&closed.server, caller.rsplit(' ').next().unwrap()).await;
    closed.as_admin("DELETE", "/v1/tokens?name=web", "").await;
    requests.send(keep).unwrap();
    assert_eq!(answers.end().await, "16");
}

/// etcd's Go client sends all keep-alives that are due at once, each in a frame of its own.
#[tokio::test]
async fn a_burst_of_keep_alives_is_answered_completely() {
    const BURST: usize = 20_000;
    let server = start().await;
    let (requests, mut answers, keep) = keeping(&server, "").await;
    (0..BURST).for_each(|_| requests.send(keep.clone()).unwrap());
    for _ in 0..BURST {
        assert_eq!(answers.next::<Kept>().await.ttl, 60);
    }
}
