//! A table-driven test of the HTTP and etcd APIs in each node state. The APIs must agree on which requests
//! fail, and count the failures in the same way.

use crate::access::SecureServer;
use crate::client::{self, TestResponse};
use crate::server::{EngineMode, Server, Setup, eventually, start_with};
use balsa_engine::request::{Unavailable, WriteError};
use balsa_engine::status::Phase;
use balsa_service::ConnectionLimits;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::net::TcpStream;

#[derive(Clone, Copy, Debug)]
enum State {
    Healthy,
    Starting,
    Removed,
    NoLeader,
    Overloaded,
    RevokedToken,
    FullDisk,
    ConnectionLimit,
    Stopping,
    Hung,
}

/// The expected result of an operation: the HTTP API's status and problem code, and the etcd API's gRPC code
/// and message.
#[derive(Clone, Copy)]
struct Expected(u16, &'static str, u64, &'static str);

const OK: Expected = Expected(200, "", 0, "");
const NO_LEADER: Expected = Expected(503, "no_leader", 14, "etcdserver: no leader");
const REMOVED: Expected = Expected(503, "removed", 14, "etcdserver: server stopped");
const OVERLOADED: Expected = Expected(503, "overloaded", 8, "etcdserver: too many requests");
const REVOKED: Expected = Expected(401, "credentials_invalid", 16, "etcdserver: invalid auth token");
const FULL: Expected = Expected(507, "storage_full", 8, "etcdserver: mvcc: database space exceeded");
const LIMIT: Expected = Expected(
    503,
    "overloaded",
    14,
    "this node has reached its limit of client connections; try another node [limit: connections, setting: connections_max]",
);

/// A node state with the results of a put, a linearizable read and a stale read, the statuses of `/readyz`
/// and `/livez`, and the reason under which `balsa_rejected_total` counts each failure.
type Row = (State, [Expected; 3], [u16; 2], Option<&'static str>);

#[rustfmt::skip]
const TABLE: [Row; 10] = [
    (State::Healthy,         [OK, OK, OK],                      [200, 200], None),
    (State::Starting,        [NO_LEADER, NO_LEADER, NO_LEADER], [503, 200], None),
    (State::Removed,         [REMOVED, REMOVED, REMOVED],       [503, 200], None),
    (State::NoLeader,        [NO_LEADER, NO_LEADER, OK],        [503, 200], None),
    (State::Overloaded,      [OVERLOADED, OK, OK],              [200, 200], Some("writes_in_flight")),
    (State::RevokedToken,    [REVOKED, REVOKED, REVOKED],       [200, 200], Some("access")),
    (State::FullDisk,        [FULL, OK, OK],                    [503, 200], Some("storage")),
    (State::ConnectionLimit, [LIMIT, LIMIT, LIMIT],             [503, 200], Some("connections")),
    (State::Stopping,        [OK, OK, OK],                      [503, 200], None),
    (State::Hung,            [OK, OK, OK],                      [200, 503], None),
];

/// A test node that stores the key `a` and has been put into one of the states under test.
struct Node {
    server: Server,
    /// The headers that every request is sent with.
    headers: Vec<String>,
    /// An open connection that keeps the node in the state under test.
    _held: Option<TcpStream>,
}

async fn node_in(state: State) -> Node {
    if let State::RevokedToken = state {
        let closed = SecureServer::start().await;
        let token = closed.caller("web", json!([{ "prefix": "", "can": ["read", "write"] }])).await;
        assert_eq!(closed.as_admin("PUT", "/a", r#"{"value":1}"#).await.status, 200);
        assert_eq!(closed.as_admin("DELETE", "/v1/tokens?name=web", "").await.status, 200);
        return Node { server: closed.server, headers: vec![token], _held: None };
    }
    let mut setup = Setup {
        connections: ConnectionLimits { leave_time: Duration::from_secs(60), ..ConnectionLimits::default() },
        ..Setup::default()
    };
    match state {
        State::Overloaded => setup.limits.writes_in_flight = 0,
        State::ConnectionLimit => setup.connections.connections = 1,
        _ => {}
    }
    let mut server = start_with(setup).await;
    let put = balsa_store::command::Put { key: "a".into(), value: "1".into(), ..Default::default() };
    server.apply(balsa_store::command::Operation::Put(put)).await;
    let mut held = None;
    match state {
        State::Healthy | State::Overloaded | State::RevokedToken => {}
        State::Starting => {
            server.set_status(|status| {
                (status.phase, status.cluster, status.leader) = (Phase::Joining, None, None)
            });
            server.set_mode(EngineMode::Unavailable(Unavailable::NoLeader));
        }
        State::Removed => {
            server.set_status(|status| status.phase = Phase::Removed);
            server.set_mode(EngineMode::Unavailable(Unavailable::Removed { ask: "client-1:3000".into() }));
        }
        State::NoLeader => {
            server.set_status(|status| status.leader = None);
            server.set_mode(EngineMode::Unavailable(Unavailable::NoLeader));
        }
        State::FullDisk => {
            server.metrics.flush_waits.set(1);
            server.set_mode(EngineMode::FailsWrites(WriteError::StorageFull { why: "a disk".into() }));
        }
        State::ConnectionLimit => {
            // The HTTP and etcd ports share one connection limit, so a single HTTP connection exhausts it for
            // both.
            held = Some(TcpStream::connect(server.address).await.unwrap());
            eventually("the connection is open", || server.metrics.connections.get() == 1).await;
        }
        State::Stopping => {
            server.set_status(|status| status.phase = Phase::Stopping);
            server.stop();
        }
        State::Hung => server.engine.alive.store(false, std::sync::atomic::Ordering::Relaxed),
    }
    Node { server, headers: Vec::new(), _held: held }
}

impl Node {
    /// Sends a request. Also returns how much the rejection metric grew under `reason`, or under any reason
    /// if `reason` is `None`.
    async fn send(
        &self,
        port: std::net::SocketAddr,
        method: &str,
        path: &str,
        body: &str,
        reason: Option<&str>,
    ) -> (TestResponse, u64) {
        let series = format!("balsa_rejected_total{{reason=\"{}", reason.unwrap_or_default());
        let rejected = || -> u64 {
            let text = String::from_utf8(self.server.metrics.render().unwrap()).unwrap();
            let lines = text.lines().filter(|line| line.starts_with(&series));
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        let (before, headers): (u64, Vec<&str>) =
            (rejected(), self.headers.iter().map(String::as_str).collect());
        let response = client::send(port, method, path, &headers, body.to_owned()).await;
        (response, rejected() - before)
    }
}

#[tokio::test]
async fn both_apis_agree_in_every_node_state() {
    let operations = [
        ("PUT", "/a", r#"{"value":1}"#, "/v3/kv/put", r#"{"key":"YQ=="}"#),
        ("GET", "/a", "", "/v3/kv/range", r#"{"key":"YQ=="}"#),
        ("GET", "/a?consistency=stale", "", "/v3/kv/range", r#"{"key":"YQ==","serializable":true}"#),
    ];
    for (state, results, probes, reason) in TABLE {
        let node = node_in(state).await;
        let (http_port, etcd_port) = (node.server.address, node.server.etcd);
        for ((method, path, body, etcd_path, etcd_body), expected) in operations.into_iter().zip(results) {
            let Expected(status, code, grpc_code, message) = expected;
            let counted = u64::from(status != 200 && reason.is_some());

            let (http, rejected) = node.send(http_port, method, path, body, reason).await;
            let problem: Value = http.json();
            let found = (http.status, problem["code"].as_str().unwrap_or_default(), rejected);
            assert_eq!(found, (status, code, counted), "{state:?}: {method} {path}");

            let (etcd, rejected) = node.send(etcd_port, "POST", etcd_path, etcd_body, reason).await;
            let error: Value = etcd.json();
            let found = (
                error["code"].as_u64().unwrap_or(0),
                error["message"].as_str().unwrap_or_default(),
                rejected,
            );
            assert_eq!(found, (grpc_code, message, counted), "{state:?}: {etcd_path} {etcd_body}");
        }
        for port in [http_port, etcd_port] {
            for (path, status) in ["/readyz", "/livez"].into_iter().zip(probes) {
                let response = client::send(port, "GET", path, &[], "").await;
                assert_eq!(response.status, status, "{state:?}: {path}: {}", response.text());
                if let State::Stopping = state {
                    assert_eq!(response.header("connection"), Some("close"));
                }
            }
        }
    }
}
