//! Table tests of authorization in both APIs: the permissions of each request, the keys that a response may
//! name, and the loss of a permission during a long-lived request.

use crate::access::SecureServer;
use crate::client::{self, TestResponse};
use crate::server::{EngineMode, eventually};
use balsa_engine::request::{ReadError, Unavailable};
use balsa_store::command::{Operation, Put, lease_of_id};
use balsa_wire::base64;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(20);
const FULL_ACCESS: &str = "read=a/ write=a/ lock=a/";

/// A request, written as `METHOD PATH [BODY]`. Paths under `/v3/` go to the etcd API, and `<text>` in the
/// body stands for a JSON string with the text in base64.
struct Request<'a> {
    address: SocketAddr,
    method: &'a str,
    path: &'a str,
    body: String,
}

impl<'a> Request<'a> {
    fn parse(closed: &SecureServer, line: &'a str) -> Request<'a> {
        let (method, rest) = line.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let parts = body.split(['<', '>']).enumerate().map(|(at, part)| {
            if at % 2 == 0 { part.to_owned() } else { format!("\"{}\"", base64::encode(part.as_bytes())) }
        });
        let address = if path.starts_with("/v3/") { closed.server.etcd } else { closed.server.address };
        Request { address, method, path, body: parts.collect() }
    }
}

pub(crate) async fn send(closed: &SecureServer, caller: &str, line: &str) -> TestResponse {
    let Request { address, method, path, body } = Request::parse(closed, line);
    tokio::time::timeout(TIMEOUT, client::send(address, method, path, &[caller], body)).await.expect(line)
}

pub(crate) async fn send_as_admin(closed: &SecureServer, line: &str) -> Value {
    let response = send(closed, &closed.admin, line).await;
    assert_eq!(response.status, 200, "{line}: {response:?}");
    response.json()
}

/// Converts words of the form `PERMISSION=PREFIX` to the rules of a role.
pub(crate) fn rules(grants: &str) -> Value {
    let grants = grants.split_whitespace().map(|grant| grant.split_once('=').unwrap());
    grants.map(|(can, prefix)| json!({ "prefix": prefix, "can": [can] })).collect()
}

/// Returns whether a response contains `text`, either literally or in base64.
pub(crate) fn mentions(response: &str, text: &str) -> bool {
    response.contains(text) || response.contains(&base64::encode(text.as_bytes()))
}

#[tokio::test]
async fn each_request_needs_exactly_its_permissions() {
    for (needed, line) in [
        ("read=a", "GET /a"),
        ("read=a", "GET /v1/kv/a?raw"),
        ("read=a", "GET /v1/kv/a?revision=1"),
        ("read=a", "GET /v1/kv/a?consistency=stale"),
        ("read=a read=b", "GET /v1/kv?start=a&end=c"),
        ("read=a read=b", "GET /v1/kv?start=a&end=c&revision=1"),
        ("read=a read=b", "GET /v1/kv?start=a&end=c&count_only=true"),
        ("read=a", "GET /v1/watch?key=a&from=1&until=1"),
        ("read=", "GET /v1/watch?prefix=&from=1&until=1"),
        ("write=a", r#"PUT /v1/kv/a {"value":1}"#),
        ("write=a read=a", r#"PUT /v1/kv/a?prev {"value":1}"#),
        ("write=a read=a", "DELETE /v1/kv/a?prev"),
        ("write=a write=b", "DELETE /v1/kv?start=a&end=c"),
        ("write=", "POST /clear"),
        ("read=a", r#"POST /v1/txn {"then":[{"get":{"key":"a"}}]}"#),
        ("lock=a", "GET /v1/locks/a"),
        ("read=a/", "GET /v1/usage?prefix=a/"),
        ("read=", "GET /v1/backup"),
        ("admin=", "GET /v1/roles"),
        ("admin=", "GET /v1/roles/admin"),
        ("admin=", "GET /v1/tokens"),
        ("admin=", r#"POST /v1/compact {"revision":1}"#),
        ("admin=", "POST /v1/cluster/transfer-leadership"),
        ("admin=", "POST /v1/cluster/members/00000000000000ab/promote"),
        ("admin=", "DELETE /v1/cluster/members/00000000000000ab"),
        ("read=a", r#"POST /v3/kv/range {"key":<a>,"serializable":true}"#),
        ("read=a read=b", r#"POST /v3/kv/range {"key":<a>,"range_end":<c>}"#),
        ("read=a read=b", r#"POST /v3/kv/range {"key":<a>,"range_end":<c>,"count_only":true}"#),
        ("write=a", r#"POST /v3/kv/put {"key":<a>}"#),
        ("write=a read=a", r#"POST /v3/kv/put {"key":<a>,"prev_kv":true}"#),
        ("write=a write=b", r#"POST /v3/kv/deleterange {"key":<a>,"range_end":<c>}"#),
        ("write=a read=a", r#"POST /v3/kv/deleterange {"key":<a>,"prev_kv":true}"#),
        (
            "read=a read=b",
            r#"POST /v3/kv/txn {"compare":[{"key":<b>}],"failure":[{"request_range":{"key":<a>}}]}"#,
        ),
        ("write=a read=a", r#"POST /v3/kv/txn {"success":[{"request_put":{"key":<a>,"prev_kv":true}}]}"#),
        ("read=", "POST /v3/maintenance/hashkv {}"),
        ("admin=", r#"POST /v3/kv/compaction {"revision":1}"#),
        ("admin=", r#"POST /v3/maintenance/transfer-leadership {"targetID":2}"#),
    ] {
        let closed = SecureServer::start().await;
        send_as_admin(&closed, r#"PUT /a {"value":"secret"}"#).await;
        for missing in needed.split(' ') {
            let all = "read= read=a read=b write= write=a write=b lock= lock=a lock=b".split(' ');
            let others: Vec<&str> = all.filter(|grant| !missing.starts_with(grant)).collect();
            let denied = send(&closed, &closed.caller("web", rules(&others.join(" "))).await, line).await;
            assert_eq!(denied.status, 403, "{line} without {missing}: {denied:?}");
            assert!(!mentions(denied.text(), "secret"), "{line} without {missing}: {denied:?}");
        }
        let allowed = send(&closed, &closed.caller("web", rules(needed)).await, line).await;
        assert_eq!(allowed.status, 200, "{line}: {allowed:?}");
    }
}

#[tokio::test]
async fn leases_and_locks_name_only_the_keys_that_the_caller_may_read() {
    const LEASE: &str = "GET /v1/leases/ID";
    const ETCD_LEASE: &str = r#"POST /v3/lease/timetolive {"ID":7,"keys":true}"#;
    for (owner, grants, line, status, named) in [
        ("web", "read=", LEASE, 200, &["a/key", "b/key"][..]),
        ("web", "read=a/ write=", LEASE, 200, &["a/key"]),
        ("other", "read=", LEASE, 200, &["a/key", "b/key"]),
        ("other", "read=a/ read=b/ write=", LEASE, 404, &[]),
        ("other", "admin=", LEASE, 200, &["a/key", "b/key"]),
        ("anonymous", "read=", LEASE, 200, &["a/key", "b/key"]),
        ("anonymous", "read=a/ write=", LEASE, 404, &[]),
        ("web", "read=a/ write=", ETCD_LEASE, 200, &["a/key"]),
        ("other", "read=b/", ETCD_LEASE, 200, &["b/key"]),
        ("anonymous", "write= lock=", ETCD_LEASE, 200, &[]),
        ("other", "lock=job read=b/", "GET /v1/locks/job", 200, &["b/key"]),
        ("web", "lock= read=job write=", "GET /v1/locks/job", 200, &[]),
        ("web", "write=a/ read=b/", "DELETE /v1/leases/ID", 403, &["b/key"]),
        ("web", "write=a/ read=a/", "DELETE /v1/leases/ID", 403, &[]),
        ("web", "write=a/", r#"POST /v3/lease/revoke {"ID":7}"#, 403, &[]),
        ("anonymous", "write=a/", r#"POST /v3/lease/revoke {"ID":7}"#, 403, &[]),
    ] {
        let closed = SecureServer::start().await;
        let holder = sign_in(&closed, owner, "read= write= lock=").await;
        let lease = lease_of_id(7).to_string();
        for setup in [
            r#"POST /v3/lease/grant {"ID":7,"TTL":600}"#,
            r#"POST /v3/kv/put {"key":<a/key>,"lease":7}"#,
            &format!(r#"POST /v1/locks/job {{"key":"b/key","lease":{lease}}}"#),
        ] {
            let response = send(&closed, &holder, setup).await;
            assert_eq!(response.status, 200, "{setup}: {response:?}");
        }
        send_as_admin(&closed, "DELETE /v1/roles/anonymous").await;
        let web = sign_in(&closed, "web", grants).await;
        let response = send(&closed, &web, &line.replace("/ID", &format!("/{lease}"))).await;
        let found: Vec<_> =
            ["a/key", "b/key"].into_iter().filter(|key| mentions(response.text(), key)).collect();
        assert_eq!((response.status, &found[..]), (status, named), "{owner}, {grants}, {line}: {response:?}");
    }
}

/// Gives a caller these permissions, and returns the header with which it sends requests.
pub(crate) async fn sign_in(closed: &SecureServer, name: &str, grants: &str) -> String {
    if name != "anonymous" {
        return closed.caller(name, rules(grants)).await;
    }
    send_as_admin(closed, &format!("PUT /v1/roles/anonymous {}", json!({ "allow": rules(grants) }))).await;
    "user-agent: anonymous".to_owned()
}

/// A way in which a caller loses its permissions during a request.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Loss {
    RoleDeleted,
    PrefixNarrowed,
    OnlyWriteLeft,
    OnlyReadLeft,
    MemberRemoved,
    TokenRevoked,
    TokenExpired,
    AuthenticationEnabled,
}

impl Loss {
    /// The ways to lose the read permission.
    const OF_READ: [Loss; 7] = [
        Loss::RoleDeleted,
        Loss::PrefixNarrowed,
        Loss::OnlyWriteLeft,
        Loss::MemberRemoved,
        Loss::TokenRevoked,
        Loss::TokenExpired,
        Loss::AuthenticationEnabled,
    ];

    /// Creates the caller that will lose its permissions, and returns its header.
    async fn caller(self, closed: &SecureServer) -> String {
        if self == Loss::AuthenticationEnabled {
            return sign_in(closed, "anonymous", "admin=").await;
        }
        // The caller's other token stays valid, and must not stand in for the one that it presented.
        sign_in(closed, "web", FULL_ACCESS).await;
        // The cluster's clock stands still, so the token's lifetime starts with each request.
        closed.server.set_status(|status| status.cluster_time_ms = 1);
        let ttl = if self == Loss::TokenExpired { "1s" } else { "1h" };
        let made = send_as_admin(closed, &format!(r#"POST /v1/tokens {{"name":"web","ttl":"{ttl}"}}"#)).await;
        format!("authorization: Bearer {}", made["token"].as_str().unwrap())
    }

    async fn happen(self, closed: &SecureServer, caller: &str) {
        let role = |grants: &str, member: &str| {
            format!("PUT /v1/roles/of-web {}", json!({ "allow": rules(grants), "members": [member] }))
        };
        let change = match self {
            Loss::RoleDeleted => "DELETE /v1/roles/of-web".to_owned(),
            Loss::PrefixNarrowed => role("read=a/e/0 write=a/ lock=a/e/0", "web"),
            Loss::OnlyWriteLeft => role("write=a/", "web"),
            Loss::OnlyReadLeft => role("read=a/", "web"),
            Loss::MemberRemoved => role(FULL_ACCESS, "other"),
            Loss::TokenRevoked => caller.replace("authorization: Bearer ", "DELETE /v1/tokens/"),
            Loss::AuthenticationEnabled => "DELETE /v1/roles/anonymous".to_owned(),
            // Expiry changes no state that could be awaited.
            Loss::TokenExpired => return tokio::time::sleep(Duration::from_secs(1)).await,
        };
        send_as_admin(closed, &change).await;
    }
}

/// A request in progress, with the part of its response that has been read.
struct OpenRequest {
    socket: TcpStream,
    received: String,
}

impl OpenRequest {
    async fn start(closed: &SecureServer, caller: &str, line: &str) -> OpenRequest {
        let Request { address, method, path, body } = Request::parse(closed, line);
        let mut socket = TcpStream::connect(address).await.unwrap();
        let headers =
            format!("host: {address}\r\n{caller}\r\nconnection: close\r\ncontent-length: {}", body.len());
        socket
            .write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())
            .await
            .unwrap();
        OpenRequest { socket, received: String::new() }
    }

    /// Reads until the response mentions `text`. Returns `false` if the response ends first.
    async fn receives(&mut self, text: &str) -> bool {
        while !mentions(&self.received, text) {
            let mut part = Vec::with_capacity(1 << 20);
            let read = tokio::time::timeout(TIMEOUT, self.socket.read_buf(&mut part)).await;
            if read.unwrap_or_else(|_| panic!("no end after {:.1000}", self.received)).unwrap() == 0 {
                return false;
            }
            self.received += &String::from_utf8_lossy(&part);
        }
        true
    }
}

const HTTP_WATCH: &str = "GET /v1/watch?prefix=a/e/&from=1";
const ETCD_WATCH: &str =
    r#"POST /v3/watch {"create_request":{"key":<a/e/0>,"range_end":<a/e/9>,"start_revision":1}}"#;

async fn put(closed: &SecureServer, value: &str) {
    send_as_admin(closed, &format!(r#"POST /v3/kv/put {{"key":<a/e/1>,"value":<{value}>}}"#)).await;
}

#[tokio::test]
async fn a_stream_ends_before_the_first_change_that_its_caller_may_not_read() {
    let check = async |line: &str, loss: Loss| {
        let closed = SecureServer::start().await;
        let caller = loss.caller(&closed).await;
        put(&closed, "before").await;
        let mut stream = OpenRequest::start(&closed, &caller, line).await;
        // On a slow machine, the token may expire this early.
        assert!(stream.receives("before").await || loss == Loss::TokenExpired, "{line}: {}", stream.received);
        sign_in(&closed, "unrelated", FULL_ACCESS).await;
        put(&closed, "between").await;
        assert!(
            stream.receives("between").await || loss == Loss::TokenExpired,
            "{line}: {}",
            stream.received
        );
        loss.happen(&closed, &caller).await;
        put(&closed, "secret").await;
        assert!(!stream.receives("secret").await, "{line} continued after {loss:?}");
    };
    let streams = [
        HTTP_WATCH,
        "GET /v1/watch?key=a/e/1&from=1&until=3",
        ETCD_WATCH,
        r#"POST /v3/election/observe {"name":<a/e>}"#,
    ];
    join_all(streams.into_iter().flat_map(|line| Loss::OF_READ.map(|loss| check(line, loss)))).await;
}

#[tokio::test]
async fn an_idle_watch_ends_when_its_token_is_revoked() {
    for line in [HTTP_WATCH, ETCD_WATCH] {
        let closed = SecureServer::start().await;
        let caller = Loss::TokenRevoked.caller(&closed).await;
        put(&closed, "before").await;
        let mut stream = OpenRequest::start(&closed, &caller, line).await;
        assert!(stream.receives("before").await, "{line}: {}", stream.received);
        Loss::TokenRevoked.happen(&closed, &caller).await;
        assert!(!stream.receives("secret").await);
        // etcd's clients resume their watches after this error, with a new token if they have a password.
        assert!(line != ETCD_WATCH || stream.received.contains("server stopped"), "{}", stream.received);
    }
}

#[tokio::test]
async fn a_watch_that_is_reading_history_is_authorized_again() {
    let closed = SecureServer::start().await;
    let caller = Loss::RoleDeleted.caller(&closed).await;
    put(&closed, "before").await;
    // The history exceeds the socket buffers, so the watches stall while the test does not read.
    for _ in 0..12 {
        let put = Put { key: "a/e/1".into(), value: vec![b'1'; 1 << 20].into(), ..Put::default() };
        closed.server.apply_as("root", Operation::Put(put));
    }
    let mut watches = Vec::new();
    for line in [HTTP_WATCH, ETCD_WATCH] {
        let mut watch = OpenRequest::start(&closed, &caller, line).await;
        assert!(watch.receives("before").await, "{line}");
        watches.push((line, watch));
    }
    Loss::RoleDeleted.happen(&closed, &caller).await;
    put(&closed, "secret").await;
    for (line, mut watch) in watches {
        assert!(!watch.receives("secret").await, "{line}");
    }
}

#[tokio::test]
async fn a_waiter_that_loses_its_permission_does_not_get_the_lock() {
    let check = async |line: &str, loss: Option<Loss>| {
        let closed = SecureServer::start().await;
        let caller = loss.unwrap_or(Loss::RoleDeleted).caller(&closed).await;
        let release = if line.contains("/v1/") {
            format!(
                "DELETE /v1/locks/a/e?token={}",
                send_as_admin(&closed, "POST /v1/locks/a/e").await["token"]
            )
        } else {
            put(&closed, "the first key of the etcd queue").await;
            "DELETE /v1/kv/a/e/1".to_owned()
        };
        let mut waiter = OpenRequest::start(&closed, &caller, line).await;
        let view = || closed.server.store.view();
        eventually("a waiter", || view().lock_length(b"a/e") == 2 || view().revision() == 2).await;
        if let Some(loss) = loss {
            loss.happen(&closed, &caller).await;
        }
        send_as_admin(&closed, &release).await;
        assert_eq!(waiter.receives("200 OK").await, loss.is_none(), "{line}, {loss:?}: {}", waiter.received);
    };
    for line in [
        r#"POST /v1/locks/a/e {"wait":"5m"}"#,
        r#"POST /v3/lock/lock {"name":<a/e>}"#,
        r#"POST /v3/election/campaign {"name":<a/e>}"#,
    ] {
        check(line, None).await;
        check(line, Some(Loss::OnlyReadLeft)).await;
        // The store's tests cover the expiry of a waiter's token, with a clock that they control.
        for loss in Loss::OF_READ.into_iter().filter(|loss| *loss != Loss::TokenExpired) {
            check(line, Some(loss)).await;
        }
    }
}

/// An authenticated caller may have been granted the permission by an entry that this node has not seen.
#[tokio::test]
async fn without_a_quorum_only_anonymous_callers_are_denied() {
    for (name, status) in [("anonymous", 401), ("web", 503)] {
        let closed = SecureServer::start().await;
        let caller = sign_in(&closed, name, "read=a/").await;
        closed.server.set_mode(EngineMode::Unavailable(Unavailable::NoLeader));
        for line in ["GET /b", "GET /b?consistency=stale", "DELETE /b"] {
            assert_eq!(send(&closed, &caller, line).await.status, status, "{name}: {line}");
        }
    }
}

/// The store does not authorize these requests again, so a role that may have been revoked must not be
/// enough.
#[tokio::test]
async fn without_current_roles_only_the_cluster_key_can_change_the_cluster() {
    let closed = SecureServer::start().await;
    let by_role = sign_in(&closed, "ops", "admin=").await;
    closed.server.set_mode(EngineMode::FailsReads(ReadError::NotConfirmed));
    for line in ["POST /v1/cluster/transfer-leadership", "DELETE /v1/cluster/members/00000000000000ab"] {
        assert_eq!(send(&closed, &by_role, line).await.status, 503, "{line}");
        assert_eq!(send(&closed, &closed.admin, line).await.status, 200, "{line}");
    }
}
