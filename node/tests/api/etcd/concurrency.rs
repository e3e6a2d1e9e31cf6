//! Tests of etcd's Lock and Election services.

use super::grpc::{KeyValue, call, connect, framed, server_stream};
use super::{ask, text};
use crate::access::SecureServer;
use crate::client::{self, TestResponse};
use crate::server::{EngineMode, Server, Setup, eventually, start, start_with};
use balsa_engine::request::{ReadError, Unavailable};
use balsa_service::Limits;
use balsa_store::command::{Compact, Operation, RevokeLease, lease_of_id};
use http_body_util::Full;
use prost::Message;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// A `LockRequest`, or a `LeaderRequest` if it has no lease.
#[derive(Clone, PartialEq, Message)]
struct Named {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaderResponse {
    #[prost(message, required, tag = "2")]
    kv: KeyValue,
}

async fn grant(server: &Server, headers: &[&str], leases: impl IntoIterator<Item = i64>) {
    for lease in leases {
        assert_eq!(ask(server, headers, "lease/grant", json!({"ID": lease, "TTL": 60})).await.status, 200);
    }
}

fn request(lease: i64) -> Value {
    json!({"name": text("job"), "lease": lease})
}

fn key(lease: i64) -> String {
    format!("job/{lease:x}")
}

/// Returns how often the key of `lease` has been written, or 0 if it does not exist.
fn version(server: &Server, lease: i64) -> u64 {
    server.store.view().get(key(lease).as_bytes()).unwrap().map_or(0, |value| value.version)
}

/// Starts a call through the JSON gateway, and waits until it has written its key.
async fn join(server: &Server, headers: &[&str], path: &str, lease: i64) -> JoinHandle<TestResponse> {
    let (address, path, before) = (server.etcd, format!("/v3/{path}"), version(server, lease));
    let headers: Vec<String> = headers.iter().map(ToString::to_string).collect();
    let response = tokio::spawn(async move {
        let mut headers: Vec<&str> = headers.iter().map(String::as_str).collect();
        headers.push("content-type: application/json");
        let sending = client::send(address, "POST", &path, &headers, request(lease).to_string());
        tokio::time::timeout(Duration::from_secs(60), sending).await.expect("a response in time")
    });
    eventually("the key is written", || version(server, lease) > before).await;
    response
}

async fn lock(server: &Server, lease: i64) -> JoinHandle<TestResponse> {
    join(server, &[], "lock/lock", lease).await
}

/// Starts a `Lock` call through gRPC. Aborting the task cancels the call.
async fn cancellable_lock(server: &Server, lease: i64) -> JoinHandle<()> {
    let body = Full::new(framed(&Named { name: "job".to_owned(), lease }));
    let mut connection = connect(server).await;
    tokio::spawn(async move { drop(connection.send_request(call("v3lockpb.Lock/Lock", body)).await) })
}

async fn unlock(server: &Server, headers: &[&str], lease: i64) -> TestResponse {
    ask(server, headers, "lock/unlock", json!({"key": text(&key(lease))})).await
}

async fn expect_lock(response: JoinHandle<TestResponse>, lease: i64) {
    assert_eq!(response.await.unwrap().json::<Value>()["key"], text(&key(lease)));
}

async fn expect_watchers(server: &Server, count: i64) {
    eventually("the number of watchers", || server.metrics.watchers.get() == count).await;
}

fn expect_error(response: &TestResponse, code: u64, message: &str) {
    let error: Value = response.json();
    assert_eq!((error["code"].as_u64(), error["message"].as_str()), (Some(code), Some(message)));
}

/// Starts a server on which lease 1 holds the lock, and leases 2 and 3 exist.
async fn locked(setup: Setup) -> Server {
    let server = start_with(setup).await;
    grant(&server, &[], 1..=3).await;
    expect_lock(lock(&server, 1).await, 1).await;
    server
}

#[tokio::test]
async fn a_handover_wakes_only_the_next_waiter() {
    let server = locked(Setup::default()).await;
    let leases = || (10..60).rev();
    grant(&server, &[], leases()).await;
    let mut waiters = Vec::new();
    for lease in leases() {
        waiters.push((lease, lock(&server, lease).await));
    }
    expect_watchers(&server, 50).await;
    let (before, mut holder) = (server.taken(), 1);
    for (lease, waiter) in waiters {
        assert!(!waiter.is_finished());
        unlock(&server, &[], holder).await;
        expect_lock(waiter, lease).await;
        holder = lease;
    }
    assert_eq!(server.taken() - before, 2 * 50, "each handover takes one write and one ReadIndex");
}

#[tokio::test]
async fn a_wait_outlasts_the_request_timeout_and_a_missing_quorum() {
    let limits = Limits { request_timeout: Duration::from_secs(1), ..Limits::default() };
    let mut setup = Setup { limits, ..Setup::default() };
    setup.watches.progress_interval = Duration::from_millis(100);
    let server = locked(setup).await;
    let waiter = lock(&server, 2).await;
    expect_watchers(&server, 1).await;
    server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    let before = server.taken();
    eventually("a second of failed confirmations", || server.taken() > before + 12).await;
    unlock(&server, &[], 1).await;
    expect_watchers(&server, 0).await;
    let before = server.taken();
    eventually("the waiter retries its read", || server.taken() > before + 2).await;
    assert!(!waiter.is_finished(), "the lock needs a quorum");
    server.set_mode(EngineMode::Works);
    expect_lock(waiter, 2).await;
}

#[tokio::test]
async fn a_wait_survives_the_compaction_of_the_unlock() {
    let server = locked(Setup::default()).await;
    let waiter = lock(&server, 2).await;
    expect_watchers(&server, 1).await;
    server.apply_meanwhile(Operation::RevokeLease(RevokeLease { lease: lease_of_id(1), keys_max: 10 }));
    server.apply_meanwhile(Operation::Compact(Compact::at(server.store.view().revision())));
    expect_lock(waiter, 2).await;
}

#[tokio::test]
async fn a_waiter_whose_lease_is_gone_is_skipped() {
    for path in ["lock/lock", "election/campaign"] {
        let server = locked(Setup::default()).await;
        let (expired, next) = (join(&server, &[], path, 2).await, lock(&server, 3).await);
        expect_watchers(&server, 2).await;
        let before = server.taken();
        ask(&server, &[], "lease/revoke", json!({"ID": 2})).await;
        eventually("the last waiter reads the queue again", || server.taken() >= before + 2).await;
        expect_watchers(&server, 2).await;
        assert!(!next.is_finished());
        unlock(&server, &[], 1).await;
        expect_error(&expired.await.unwrap(), 2, "mutex: session is expired");
        expect_lock(next, 3).await;
    }
}

#[tokio::test]
async fn a_cancelled_call_deletes_its_key() {
    let server = locked(Setup::default()).await;
    let grpc = cancellable_lock(&server, 2).await;
    let (mut gateway, body) = (TcpStream::connect(server.etcd).await.unwrap(), request(3).to_string());
    let head = format!("POST /v3/lock/lock HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", body.len());
    gateway.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    expect_watchers(&server, 2).await;
    grpc.abort();
    drop(gateway);
    eventually("both keys are deleted", || version(&server, 2) + version(&server, 3) == 0).await;
    expect_watchers(&server, 0).await;
}

/// Cancels a `Lock` call of lease 1 while the engine holds its put. The engine stays blocked.
async fn cancel_during_put(server: &Server) {
    server.set_mode(EngineMode::Busy);
    let before = server.taken();
    let (mut stream, body) = (TcpStream::connect(server.etcd).await.unwrap(), request(1).to_string());
    let head = format!("POST /v3/lock/lock HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    eventually("the put is in flight", || server.taken() > before).await;
    stream.shutdown().await.unwrap();
    assert_eq!(client::read_to_end(&mut stream).await, "");
}

#[tokio::test]
async fn a_call_that_is_cancelled_during_its_put_deletes_its_key() {
    let server = start().await;
    grant(&server, &[], [1]).await;
    let revision = server.store.view().revision();
    cancel_during_put(&server).await;
    server.set_mode(EngineMode::Works);
    eventually("a put and a delete", || server.store.view().revision() == revision + 2).await;
    assert_eq!(version(&server, 1), 0);
}

#[tokio::test]
async fn a_cancelled_call_does_not_release_a_lock_that_another_call_acquired_with_its_lease() {
    let server = start().await;
    grant(&server, &[], [1]).await;
    let before = server.taken();
    cancel_during_put(&server).await;
    // The retry's put is queued before the first call learns that it must withdraw its key.
    let (retry, ()) = tokio::join!(lock(&server, 1), async {
        eventually("both puts are in flight", || server.metrics.writes_in_flight.get() == 2).await;
        server.set_mode(EngineMode::Works);
    });
    expect_lock(retry, 1).await;
    eventually("two puts, a read and the withdrawal", || server.taken() == before + 4).await;
    ask(&server, &[], "lease/leases", json!({})).await;
    assert_eq!(version(&server, 1), 2);

    let before = server.taken();
    cancel_during_put(&server).await;
    server.set_mode(EngineMode::Works);
    eventually("a put and the withdrawal", || server.taken() == before + 2).await;
    ask(&server, &[], "lease/leases", json!({})).await;
    assert_eq!(version(&server, 1), 3);
}

#[tokio::test]
async fn waiters_count_against_the_limit_on_watchers() {
    let mut setup = Setup::default();
    setup.watches.watchers_max = 1;
    let server = locked(setup).await;
    let _waiter = lock(&server, 2).await;
    expect_watchers(&server, 1).await;
    assert_eq!(ask(&server, &[], "lock/lock", request(3)).await.json::<Value>()["code"], 8);
    eventually("the rejected call deletes its key", || version(&server, 3) == 0).await;
}

#[tokio::test]
async fn a_stopping_node_ends_waiters_and_observers() {
    let mut server = locked(Setup::default()).await;
    let waiter = lock(&server, 2).await;
    let election = Named { name: "job".to_owned(), lease: 0 };
    let mut leaders = server_stream(&server, "v3electionpb.Election/Observe", &election).await;
    assert_eq!(leaders.next::<LeaderResponse>().await.kv.key, key(1));
    server.stop();
    expect_error(&waiter.await.unwrap(), 14, "etcdserver: server stopped");
    assert_eq!(leaders.end().await, "14");
    eventually("the waiter deletes its key", || version(&server, 2) == 0).await;
    assert_eq!(version(&server, 1), 1);
}

#[tokio::test]
async fn a_removed_node_ends_waiters_and_observers() {
    let mut setup = Setup::default();
    setup.watches.progress_interval = Duration::from_millis(10);
    let server = locked(setup).await;
    let waiter = lock(&server, 2).await;
    let election = Named { name: "job".to_owned(), lease: 0 };
    let mut leaders = server_stream(&server, "v3electionpb.Election/Observe", &election).await;
    assert_eq!(leaders.next::<LeaderResponse>().await.kv.key, key(1));
    server.set_mode(EngineMode::FailsReads(Unavailable::Removed { ask: String::new() }.into()));
    assert_eq!(leaders.end().await, "14");
    expect_error(&waiter.await.unwrap(), 14, "etcdserver: server stopped");
}

#[tokio::test]
async fn a_waiter_whose_token_is_revoked_leaves_the_queue() {
    let secure = SecureServer::start().await;
    let (server, rules) = (&secure.server, json!([{"prefix": "job/", "can": ["read", "write"]}]));
    let (holder, revoked) = (secure.caller("a", rules.clone()).await, secure.caller("b", rules).await);
    grant(server, &[&holder], [1]).await;
    grant(server, &[&revoked], [2]).await;
    expect_lock(join(server, &[&holder], "lock/lock", 1).await, 1).await;
    let waiter = join(server, &[&revoked], "lock/lock", 2).await;
    expect_watchers(server, 1).await;
    secure.as_admin("DELETE", "/v1/tokens?name=b", "").await;
    unlock(server, &[&holder], 1).await;
    expect_error(&waiter.await.unwrap(), 16, "etcdserver: invalid auth token");
    eventually("the key is deleted", || version(server, 2) == 0).await;
}

#[tokio::test]
async fn each_call_needs_the_permissions_of_its_reads_and_writes() {
    let secure = SecureServer::start().await;
    let server = &secure.server;
    let writer = secure.caller("a", json!([{"prefix": "job/", "can": ["read", "write"]}])).await;
    let reader = secure.caller("b", json!([{"prefix": "job/", "can": ["read", "lock"]}])).await;
    let outsider = secure.caller("c", json!([{"prefix": "other/", "can": ["read", "write"]}])).await;
    let won: Value = ask(server, &[&writer], "election/campaign", request(0)).await.json();
    let (leader, revision) = (json!({"leader": won["leader"]}), server.store.view().revision());
    for (caller, path, body) in [
        (&reader, "lock/lock", request(1)),
        (&reader, "lock/unlock", json!({"key": won["leader"]["key"]})),
        (&reader, "election/campaign", request(1)),
        (&reader, "election/proclaim", leader.clone()),
        (&reader, "election/resign", leader),
        (&outsider, "lock/lock", request(0)),
        (&outsider, "election/leader", request(0)),
    ] {
        expect_error(&ask(server, &[caller], path, body).await, 2, "etcdserver: permission denied");
    }
    let observed: Value = ask(server, &[&outsider], "election/observe", request(0)).await.json();
    assert_eq!(observed["error"]["message"], "etcdserver: permission denied");
    let read: Value = ask(server, &[&reader], "election/leader", request(0)).await.json();
    assert_eq!(read["kv"]["key"], won["leader"]["key"]);
    assert_eq!(server.store.view().revision(), revision);
    let lease = json!({"ID": won["leader"]["lease"]});
    assert_eq!(ask(server, &[&writer], "lease/timetolive", lease).await.json::<Value>()["grantedTTL"], "60");
}

#[tokio::test]
async fn observe_streams_every_value_of_each_leader() {
    let server = start().await;
    grant(&server, &[], 1..=2).await;
    let election = Named { name: "job".to_owned(), lease: 0 };
    let mut leaders = server_stream(&server, "v3electionpb.Election/Observe", &election).await;
    expect_watchers(&server, 1).await;
    let won: Value = ask(&server, &[], "election/campaign", request(1)).await.json();
    assert_eq!(leaders.next::<LeaderResponse>().await.kv, KeyValue { key: key(1), revision: 2 });
    let successor = join(&server, &[], "election/campaign", 2).await;
    let leader = json!({"leader": won["leader"]});
    for path in ["proclaim", "proclaim", "resign"] {
        assert_eq!(ask(&server, &[], &format!("election/{path}"), leader.clone()).await.status, 200);
    }
    for (lease, revision) in [(1, 4), (1, 5), (2, 3)] {
        assert_eq!(leaders.next::<LeaderResponse>().await.kv, KeyValue { key: key(lease), revision });
    }
    assert_eq!(successor.await.unwrap().json::<Value>()["leader"]["rev"], "3");
    expect_error(&ask(&server, &[], "election/proclaim", leader).await, 2, "election: not leader");
}
