//! Tests of etcd's Maintenance and Cluster services.

use super::grpc::{ResponseStream, server_stream};
use super::{ask, text};
use crate::access::SecureServer;
use crate::server::{Server, Setup, start, start_with};
use balsa_engine::status::EtcdAddress;
use balsa_service::Limits;
use balsa_wire::backup::Reader;
use prost::Message;
use serde_json::{Value, json};

#[derive(Clone, PartialEq, Message)]
struct SnapshotResponse {
    #[prost(uint64, tag = "2")]
    remaining_bytes: u64,
    #[prost(bytes = "vec", tag = "3")]
    blob: Vec<u8>,
}

async fn succeed(server: &Server, path: &str, body: Value) -> Value {
    let response = ask(server, &[], path, body).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

async fn open_snapshot(server: &Server) -> ResponseStream {
    server_stream(server, "Maintenance/Snapshot", &()).await
}

fn large_value(letter: &str) -> String {
    format!("\"{}\"", letter.repeat(700_000))
}

#[tokio::test]
async fn a_snapshot_is_a_complete_backup_of_the_length_that_etcdctl_expects() {
    let server = start().await;
    for key in ["/a", "/b", "/c"] {
        server.put(key, &large_value("x")).await;
    }
    let mut responses = open_snapshot(&server).await;
    let mut file = Vec::new();
    loop {
        let response: SnapshotResponse = responses.next().await;
        assert!(response.blob.len() <= 256 << 10);
        file.extend(response.blob);
        if response.remaining_bytes == 0 {
            break;
        }
    }
    assert_eq!(responses.end().await, "0");
    assert_eq!(file.len() % 512, 32);
    let mut reader = Reader::default();
    let header = reader.check(&file).unwrap().unwrap();
    reader.finish().unwrap();
    assert_eq!((header.revision, header.keys), (3, 3));
}

#[tokio::test]
async fn a_snapshot_needs_the_read_permission_on_all_keys() {
    let closed = SecureServer::start().await;
    for (name, prefix, status) in [("some", "a/", 403), ("all", "", 200)] {
        let caller = closed.caller(name, json!([{"prefix": prefix, "can": ["read"]}])).await;
        let response = ask(&closed.server, &[&caller], "maintenance/snapshot", json!({})).await;
        assert_eq!(response.status, status, "{}", response.text());
    }
}

#[tokio::test]
async fn snapshots_count_against_the_limit_on_concurrent_backups() {
    // Throttle backups so much that none finishes during the test.
    let limits = Limits { backup_bytes_per_second: 1_000, ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    for key in ["/a", "/b", "/c"] {
        server.put(key, &large_value("x")).await;
    }
    let _running = (open_snapshot(&server).await, open_snapshot(&server).await);
    assert_eq!(ask(&server, &[], "maintenance/snapshot", json!({})).await.status, 429);
    assert_eq!(server.get("/v1/backup").await.status, 503);
}

#[tokio::test]
async fn the_hash_of_a_revision_survives_writes_keep_alives_and_compaction() {
    let server = start().await;
    let hash = async |revision: u64| {
        let response = succeed(&server, "maintenance/hashkv", json!({"revision": revision})).await;
        (response["hash"].as_u64().unwrap(), response["hash_revision"].as_str().unwrap().to_owned())
    };
    for key in ["/a", "/b", "/c"] {
        server.put(key, &large_value("x")).await;
    }
    let (second, third) = (hash(2).await, hash(0).await);
    assert_eq!((second.1.as_str(), third.1.as_str()), ("2", "3"));
    assert_ne!(second.0, third.0, "the last key is on the second page");

    succeed(&server, "lease/grant", json!({"ID": 5, "TTL": 60})).await;
    succeed(&server, "lease/keepalive", json!({"ID": 5})).await;
    assert_eq!(hash(0).await, third);
    server.put("/a", &large_value("y")).await;
    succeed(&server, "kv/deleterange", json!({"key": text("b")})).await;
    server.send("POST", "/clear", &[], "").await;
    assert_eq!(server.get("/v1/backup").await.status, 200, "a backup flushes the store");
    succeed(&server, "kv/compaction", json!({"revision": 3})).await;
    assert_eq!(hash(3).await, third);
    assert_ne!(hash(4).await.0, third.0);
    for revision in [2, 99] {
        let response = ask(&server, &[], "maintenance/hashkv", json!({"revision": revision})).await;
        assert_eq!(response.json::<Value>()["code"], 11, "{revision}");
    }
}

#[tokio::test]
async fn status_counts_unflushed_data_and_reports_the_quota() {
    let limits = Limits { quota_bytes: Some(8 << 20), ..Limits::default() };
    let server = start_with(Setup { limits, ..Setup::default() }).await;
    server.put("/a", &large_value("x")).await;
    let status = succeed(&server, "maintenance/status", json!({})).await;
    let bytes = |name: &str| status[name].as_str().unwrap().parse::<u64>().unwrap();
    assert!((700_000..1_000_000).contains(&bytes("dbSize")), "{status}");
    assert_eq!((bytes("dbSizeInUse"), bytes("dbSizeQuota")), (bytes("dbSize"), 8 << 20));
}

#[tokio::test]
async fn alarms_are_filtered_by_type_and_cannot_be_disarmed_while_they_apply() {
    let server = start().await;
    let disarm = json!({"action": "DEACTIVATE", "memberID": 1, "alarm": "NOSPACE"});
    assert_eq!(succeed(&server, "maintenance/alarm", disarm.clone()).await.get("alarms"), None);
    server.set_status(|status| status.storage_full = Some("a disk is full".into()));
    let active = json!([{"memberID": "1", "alarm": "NOSPACE"}]);
    for (alarm, expected) in [("NONE", &active), ("NOSPACE", &active), ("CORRUPT", &Value::Null)] {
        assert_eq!(succeed(&server, "maintenance/alarm", json!({"alarm": alarm})).await["alarms"], *expected);
    }
    let status = succeed(&server, "maintenance/status", json!({})).await;
    assert_eq!(status["errors"], json!(["memberID:1 alarm:NOSPACE "]));
    assert_eq!(succeed(&server, "maintenance/alarm", disarm).await.get("alarms"), None);
    assert_eq!(succeed(&server, "maintenance/alarm", json!({})).await["alarms"], active);
    let raise = json!({"action": "ACTIVATE", "alarm": "CORRUPT"});
    assert_eq!(ask(&server, &[], "maintenance/alarm", raise).await.status, 501);
}

#[tokio::test]
async fn an_unreported_address_is_inferred_only_if_the_reported_ones_follow_the_same_rule() {
    let server = start().await;
    for (reported, expected) in [
        ("client-0:3007", json!([["http://client-0:3007"], null, ["http://[::1]:3007"]])),
        ("other:2379", json!([["http://other:2379"], null, null])),
    ] {
        server.set_status(|status| {
            status.members[0].etcd_address = EtcdAddress::At(reported.into());
            status.members[1].etcd_address = EtcdAddress::Disabled;
            status.members[2].client_address = "[::1]:3000".into();
        });
        let list = succeed(&server, "cluster/member/list", json!({})).await;
        let urls = list["members"].as_array().unwrap().iter().map(|member| member["clientURLs"].clone());
        assert_eq!(urls.collect::<Value>(), expected);
    }
}

#[tokio::test]
async fn the_auth_revision_rises_when_roles_change() {
    let closed = SecureServer::start().await;
    let revision = async || {
        let status = succeed(&closed.server, "auth/status", json!({})).await;
        status["authRevision"].as_str().unwrap().parse::<u64>().unwrap()
    };
    let before = revision().await;
    closed.caller("new", json!([{"prefix": "", "can": ["read"]}])).await;
    assert!(revision().await > before);
}
