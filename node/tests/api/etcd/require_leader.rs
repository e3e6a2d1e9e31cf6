//! Tests of etcd's require-leader flag (`hasleader`).

use super::grpc::{Id, KeyValue, framed, open_with, unary};
use super::{ask, text};
use crate::server::{EngineMode, Server, Setup, eventually, start_with};
use balsa_raft::NodeId;
use balsa_service::Limits;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const HAS_LEADER: [(&str, &str); 1] = [("hasleader", "true")];
const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(600);

async fn start(election_timeout: Duration, request_timeout: Duration) -> Server {
    let limits = Limits { election_timeout, request_timeout, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    server.put("/a", "1").await;
    server
}

async fn message(server: &Server, path: &str) -> Value {
    let response = ask(server, &["grpc-metadata-hasleader: true"], path, json!({"key": text("a")})).await;
    response.json::<Value>()["message"].clone()
}

#[tokio::test]
async fn during_an_election_reads_are_rejected_and_writes_wait() {
    let server = start(LONG, LONG).await;
    server.set_status(|status| status.leader = None);
    let request = framed(&KeyValue { key: "a".into(), revision: 0 });
    let elect = async {
        for _ in 0..10 {
            assert_eq!(unary(&server, "KV/Range", &HAS_LEADER, request.clone()).await, "14");
        }
        assert_eq!(server.store.view().revision(), 1, "the write did not wait for a leader");
        server.set_status(|status| status.leader = Some(NodeId(2)));
    };
    let write = unary(&server, "KV/Put", &HAS_LEADER, request.clone());
    assert_eq!(server.in_time(async { tokio::join!(write, elect).0 }).await, "0");
}

#[tokio::test]
async fn without_a_leader_no_call_with_the_flag_reaches_the_engine() {
    let server = start(SHORT, LONG).await;
    server.set_status(|status| status.leader = None);
    let taken = server.taken();
    for path in
        ["kv/put", "kv/range", "kv/txn", "lease/grant", "lease/keepalive", "watch", "maintenance/status"]
    {
        assert_eq!(message(&server, path).await, "etcdserver: no leader", "{path}");
    }
    assert_eq!(server.taken(), taken);
    let stale = json!({"key": text("a"), "serializable": true});
    assert_eq!(ask(&server, &[], "kv/range", stale).await.status, 200);
    server.set_status(|status| status.leader = Some(NodeId(2)));
    assert_eq!(message(&server, "kv/put").await, Value::Null);
}

#[tokio::test]
async fn a_pending_read_fails_with_no_leader_but_a_submitted_write_does_not() {
    let server = start(SHORT, Duration::from_secs(2)).await;
    server.set_mode(EngineMode::Holds);
    let taken = server.taken();
    let lose_leader = async {
        eventually("both calls are pending", || server.taken() == taken + 2).await;
        server.set_status(|status| status.leader = None);
    };
    let (read, write, ()) =
        tokio::join!(message(&server, "kv/range"), message(&server, "kv/put"), lose_leader);
    assert_eq!([read, write], ["etcdserver: no leader", "etcdserver: request timed out"]);
}

#[tokio::test]
async fn only_streams_with_the_flag_end_after_three_election_timeouts() {
    let server = start(4 * SHORT, LONG).await;
    let (_keep_alives, mut keep_alive) = open_with(&server, "Lease/LeaseKeepAlive", &HAS_LEADER).await;
    let (_watches, mut watch) = open_with(&server, "Watch/Watch", &HAS_LEADER).await;
    let (requests, mut without_flag) = open_with(&server, "Lease/LeaseKeepAlive", &[]).await;
    let lost_at = Instant::now();
    server.set_status(|status| status.leader = None);
    assert_eq!([keep_alive.end().await, watch.end().await], ["14", "14"]);
    assert!(lost_at.elapsed() >= 12 * SHORT, "ended after {:?}", lost_at.elapsed());
    requests.send(framed(&Id { id: 1 })).unwrap();
    without_flag.next::<()>().await;
}
