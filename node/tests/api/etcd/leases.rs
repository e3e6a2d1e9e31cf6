//! Tests of the etcd API's lease keep-alive streams.

use super::grpc::{Id, ResponseStream, framed, open};
use super::{ask, text};
use crate::access::SecureServer;
use crate::server::{EngineMode, Server, Setup, eventually, start, start_with};
use balsa_engine::limit::Limit;
use balsa_engine::request::{Unavailable, WriteError};
use balsa_service::Limits;
use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};
use tokio::sync::mpsc;

/// The response to a keep-alive.
#[derive(Clone, PartialEq, Message)]
struct KeepAliveResponse {
    #[prost(int64, tag = "3")]
    ttl: i64,
}

/// Grants a lease, opens a keep-alive stream and renews the lease once. Returns both halves of the stream and
/// the encoded keep-alive request.
async fn keeping(server: &Server, token: &str) -> (mpsc::UnboundedSender<Bytes>, ResponseStream, Bytes) {
    let header = format!("token: {token}");
    let headers: &[&str] = if token.is_empty() { &[] } else { &[&header] };
    assert_eq!(ask(server, headers, "lease/grant", json!({"ID": 7, "TTL": 60})).await.status, 200);
    let (requests, mut responses) = open(server, "Lease/LeaseKeepAlive", token).await;
    let keep = framed(&Id { id: 7 });
    requests.send(keep.clone()).unwrap();
    assert_eq!(responses.next::<KeepAliveResponse>().await.ttl, 60);
    (requests, responses, keep)
}

#[tokio::test]
async fn keep_alive_streams_survive_an_overload() {
    let limits = Limits { writes_in_flight: 1, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    let (requests, mut responses, keep) = keeping(&server, "").await;
    for error in [Unavailable::Overloaded(Limit::EngineQueue).into(), WriteError::Unknown { why: "a test" }] {
        server.set_mode(EngineMode::FailsWrites(error));
        let before = server.taken();
        (0..2).for_each(|_| requests.send(keep.clone()).unwrap());
        eventually("further attempts", || server.taken() > before + 2).await;
        server.set_mode(EngineMode::Works);
        assert_eq!(
            [
                responses.next::<KeepAliveResponse>().await.ttl,
                responses.next::<KeepAliveResponse>().await.ttl
            ],
            [60, 60]
        );
    }
}

#[tokio::test]
async fn a_stopping_node_closes_keep_alive_streams() {
    let mut server = start().await;
    let (_requests, mut responses, _) = keeping(&server, "").await;
    server.stop();
    assert_eq!(responses.end().await, "14");
}

#[tokio::test]
async fn a_keep_alive_with_a_revoked_token_fails_as_unauthenticated() {
    let closed = SecureServer::start().await;
    let caller = closed.caller("web", json!([{"prefix": "a", "can": ["write"]}])).await;
    closed.as_admin("PUT", "/v1/roles/anonymous", r#"{"allow":[{"prefix":"public/","can":["read"]}]}"#).await;
    let (requests, mut responses, keep) = keeping(&closed.server, caller.rsplit(' ').next().unwrap()).await;
    closed.as_admin("DELETE", "/v1/tokens?name=web", "").await;
    requests.send(keep).unwrap();
    assert_eq!(responses.end().await, "16");
}

/// etcd's Go client sends all due keep-alives at once, each in its own frame.
#[tokio::test]
async fn every_keep_alive_of_a_burst_gets_a_response() {
    const BURST: usize = 20_000;
    let server = start().await;
    let (requests, mut responses, keep) = keeping(&server, "").await;
    (0..BURST).for_each(|_| requests.send(keep.clone()).unwrap());
    for _ in 0..BURST {
        assert_eq!(responses.next::<KeepAliveResponse>().await.ttl, 60);
    }
}

#[tokio::test]
async fn a_live_lease_of_another_caller_is_never_reported_as_expired() {
    let closed = SecureServer::start().await;
    let server = &closed.server;
    let owner = closed.caller("owner", json!([{"prefix": "", "can": ["write"]}])).await;
    let other = closed.caller("other", json!([{"prefix": "shared/", "can": ["read", "write"]}])).await;
    assert_eq!(ask(server, &[&owner], "lease/grant", json!({"ID": 7, "TTL": 60})).await.status, 200);
    for key in ["private/a", "shared/a"] {
        assert_eq!(ask(server, &[&owner], "kv/put", json!({"key": text(key), "lease": 7})).await.status, 200);
    }

    let time_to_live = async |id: i64| -> Value {
        ask(server, &[&other], "lease/timetolive", json!({"ID": id, "keys": true})).await.json()
    };
    let live = time_to_live(7).await;
    assert_eq!((&live["grantedTTL"], &live["keys"]), (&json!("60"), &json!([text("shared/a")])));
    assert!(live["TTL"].as_str().unwrap().parse::<i64>().unwrap() > 0, "{live}");
    assert_eq!(time_to_live(8).await["TTL"], "-1");

    for (id, status) in [(7, 403), (8, 404)] {
        let put = json!({"key": text("shared/b"), "lease": id});
        let txn = json!({"success": [{"request_put": put}]});
        for (path, body) in [("lease/revoke", json!({"ID": id})), ("kv/put", put), ("kv/txn", txn)] {
            assert_eq!(ask(server, &[&other], path, body).await.status, status, "{path} {id}");
        }
    }
    for (caller, leases) in [(&owner, json!([{"ID": "7"}])), (&other, Value::Null)] {
        let listed = ask(server, &[caller], "lease/leases", json!({})).await;
        assert_eq!(listed.status, 200);
        assert_eq!(listed.json::<Value>()["leases"], leases);
    }

    let (requests, mut responses) =
        open(server, "Lease/LeaseKeepAlive", other.rsplit(' ').next().unwrap()).await;
    requests.send(framed(&Id { id: 8 })).unwrap();
    assert_eq!(responses.next::<KeepAliveResponse>().await.ttl, 0);
    requests.send(framed(&Id { id: 7 })).unwrap();
    assert_eq!(responses.end().await, "7");
}

#[tokio::test]
async fn a_revocation_that_does_not_fit_at_once_leaves_the_other_keys_to_expiry() {
    let server = start().await;
    assert_eq!(ask(&server, &[], "lease/grant", json!({"ID": 7, "TTL": 60})).await.status, 200);
    for number in 0..300 {
        let put = json!({"key": text(&number.to_string()), "lease": 7});
        assert_eq!(ask(&server, &[], "kv/put", put).await.status, 200);
    }

    let full = WriteError::StorageFull { why: "the disks are nearly full".to_owned() };
    *server.engine.mode.lock().unwrap() = EngineMode::FailsNextWrite(full);
    assert_eq!(ask(&server, &[], "lease/revoke", json!({"ID": 7})).await.status, 200);
    assert_eq!(server.store.view().stats().live_keys, 300 - 256);
}
