//! Tests of authentication and authorization: roles, tokens, and what a rejected caller can learn.

use crate::client::TestResponse;
use crate::server::{EngineMode, Server, Setup, start, start_with};
use balsa_store::StoreConfig;
use balsa_store::command::{AccessChanged, CommandResult, Operation, Reply, SetFeatureLevel};
use balsa_tls::{ClientTls, ClusterKeys, PeerTls, jwt, new_key};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A server with authentication enabled, and the `Authorization` header of an administrator.
pub(crate) struct SecureServer {
    pub(crate) server: Server,
    pub(crate) admin: String,
}

/// Starts a server that has a cluster key and has already applied its first log entries.
pub(crate) async fn with_key(keys: &ClusterKeys) -> Server {
    with_key_and_setup(keys, Setup::default()).await
}

async fn with_key_and_setup(keys: &ClusterKeys, setup: Setup) -> Server {
    let tls = ClientTls::new(keys, PeerTls::new(keys, true).unwrap()).unwrap();
    let server = start_with(Setup { tls: Some(tls), ..setup }).await;
    for _ in 0..3 {
        server.apply(Operation::SetFeatureLevel(SetFeatureLevel { level: 3 })).await;
    }
    server
}

impl SecureServer {
    /// Starts a server on which unauthenticated callers have no permissions.
    pub(crate) async fn start() -> SecureServer {
        SecureServer::start_with(Setup::default()).await
    }

    pub(crate) async fn start_with(setup: Setup) -> SecureServer {
        let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
        let admin = format!("authorization: Bearer {}", jwt::admin_token(&keys, "alice").unwrap());
        let closed = SecureServer { server: with_key_and_setup(&keys, setup).await, admin };
        assert_eq!(closed.as_admin("DELETE", "/v1/roles/anonymous", "").await.status, 200);
        closed
    }

    pub(crate) async fn as_admin(&self, method: &str, target: &str, body: &str) -> TestResponse {
        self.server.send(method, target, &[&self.admin], body.to_owned()).await
    }

    /// Creates a caller with a role that has the rules `allow`, and returns its `Authorization` header.
    pub(crate) async fn caller(&self, name: &str, allow: Value) -> String {
        let role = json!({ "allow": allow, "members": [name] }).to_string();
        assert_eq!(self.as_admin("PUT", &format!("/v1/roles/of-{name}"), &role).await.status, 200);
        self.token(name).await
    }

    async fn token(&self, name: &str) -> String {
        let made = self.as_admin("POST", "/v1/tokens", &json!({ "name": name }).to_string()).await;
        format!("authorization: Bearer {}", made.json::<Value>()["token"].as_str().unwrap())
    }

    /// Sends a request as `caller`. Returns the status and the error code, which is empty on success.
    async fn ask(&self, caller: &str, method: &str, target: &str, body: &str) -> (u16, String) {
        let response = self.server.send(method, target, &[caller], body.to_owned()).await;
        let problem = response.header("content-type") == Some("application/problem+json") && method != "HEAD";
        let code = if problem {
            response.json::<Value>()["code"].as_str().unwrap().to_owned()
        } else {
            String::new()
        };
        (response.status, code)
    }
}

fn shop() -> Value {
    json!([{ "prefix": "a/", "can": ["read", "write", "lock"] }])
}

#[tokio::test]
async fn unauthenticated_callers_learn_only_how_to_authenticate() {
    let closed = SecureServer::start().await;
    closed.as_admin("PUT", "/a", r#"{"value":"secret"}"#).await;
    for (method, target) in [
        ("GET", "/a"),
        ("GET", "/absent"),
        ("GET", "/a?consistency=stale"),
        ("PUT", "/a"),
        ("POST", "/clear"),
        ("GET", "/v1/kv"),
        ("GET", "/v1/watch?prefix="),
        ("GET", "/v1/cluster"),
        ("GET", "/v1/backup"),
        ("POST", "/v1/sessions"),
        ("POST", "/v1/cluster/members"),
        ("GET", "/v1/tokens"),
    ] {
        let response = closed.server.send(method, target, &[], r#"{"value":1}"#).await;
        assert_eq!(response.status, 401, "{method} {target}");
        assert!(response.header("www-authenticate").is_some());
        let problem: Value = response.json();
        assert_eq!(problem["code"], "credentials_required");
        assert!(problem["detail"].as_str().unwrap().contains("curl -u :TOKEN"), "{problem}");
        assert_eq!(problem.get("outcome").is_some(), method != "GET");
    }
    for open in ["/livez", "/readyz", "/metrics", "/openapi.json", "/v1/whoami"] {
        assert_eq!(closed.server.get(open).await.status, 200, "{open}");
    }
}

#[tokio::test]
async fn a_token_works_as_basic_or_bearer_until_it_is_revoked_or_expires() {
    let closed = SecureServer::start().await;
    let caller = closed.caller("web", shop()).await;
    let token = caller.rsplit(' ').next().unwrap();
    let basic =
        format!("authorization: Basic {}", balsa_wire::base64::encode(format!(":{token}").as_bytes()));
    for caller in [&caller, &basic] {
        assert_eq!(closed.ask(caller, "PUT", "/v1/kv/a/1", r#"{"value":1}"#).await.0, 200);
    }
    let whoami: Value = closed.server.send("GET", "/v1/whoami", &[&caller], "").await.json();
    let (name, roles) = (&whoami["name"], &whoami["roles"]);
    assert_eq!((name, roles, &whoami["allow"]), (&json!("web"), &json!(["anonymous", "of-web"]), &shop()));

    let cut = &caller[..caller.len() - 1];
    assert_eq!(closed.ask(cut, "GET", "/v1/kv/a/1", "").await, (401, "credentials_invalid".into()));
    let foreign = "authorization: Basic YWxpY2U6c2VjcmV0";
    assert_eq!(closed.ask(foreign, "GET", "/v1/kv/a/1", "").await, (401, "credentials_invalid".into()));

    let short = closed.as_admin("POST", "/v1/tokens", r#"{"name":"web","ttl":"1s"}"#).await.json::<Value>();
    let short = format!("authorization: Bearer {}", short["token"].as_str().unwrap());
    closed.server.set_status(|status| status.cluster_time_ms = 1);
    assert_eq!(closed.ask(&short, "GET", "/v1/kv/a/1", "").await.0, 200);
    closed.server.set_status(|status| status.cluster_time_ms = 10_000);
    let ended = closed.server.send("GET", "/v1/kv/a/1", &[&short], "").await;
    assert!(ended.status == 401 && ended.text().contains("expired"), "{ended:?}");

    assert_eq!(closed.as_admin("DELETE", "/v1/tokens?name=web", "").await.json::<Value>()["revoked"], 2);
    assert_eq!(closed.ask(&caller, "GET", "/v1/kv/a/1", "").await, (401, "credentials_invalid".into()));
}

/// The permission error is the same whether or not the key exists, so that it does not reveal the key's
/// existence.
#[tokio::test]
async fn requests_outside_the_callers_prefix_are_forbidden() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let other = closed.caller("other", json!([{ "prefix": "b/", "can": ["write"] }])).await;
    let lease = closed.server.send("POST", "/v1/leases", &[&other], r#"{"ttl":"1m"}"#).await.json::<Value>();
    let lease = &lease["lease"];
    closed.as_admin("PUT", "/v1/kv/b/there", r#"{"value":1}"#).await;
    let txn = |part: &str| format!(r#"{{"if":[],"then":[{part}]}}"#);
    for (method, target, body) in [
        ("GET", "/v1/kv/b/there", ""),
        ("GET", "/v1/kv/b/absent", ""),
        ("HEAD", "/v1/kv/b/there", ""),
        ("GET", "/v1/kv/b/there?revision=1", ""),
        ("PUT", "/v1/kv/b/there", r#"{"value":1}"#),
        ("DELETE", "/v1/kv/b/absent", ""),
        ("GET", "/v1/kv?prefix=b/", ""),
        ("GET", "/v1/kv?prefix=", ""),
        ("GET", "/v1/kv?start=a/", ""),
        ("GET", "/v1/kv?start=a/&end=b/", ""),
        ("GET", "/v1/kv?start=a/&end=c&cursor=1.612f", ""),
        ("GET", "/v1/kv?count_only=true", ""),
        ("DELETE", "/v1/kv?prefix=b/", ""),
        ("DELETE", "/v1/kv?all=true", ""),
        ("GET", "/v1/watch?key=b/there", ""),
        ("GET", "/v1/watch?prefix=a", ""),
        ("POST", "/clear", ""),
        ("GET", "/v1/backup", ""),
        ("GET", "/v1/usage", ""),
        ("GET", "/v1/top", ""),
        ("GET", "/v1/top/local", ""),
        ("GET", "/v1/locks", ""),
        ("POST", "/v1/locks/b", ""),
        ("POST", "/v1/locks/a/1", r#"{"key":"b/there"}"#),
        ("GET", "/v1/locks/b", ""),
        ("DELETE", "/v1/locks/b?token=1", ""),
        ("POST", "/v1/compact", r#"{"revision":1}"#),
        ("POST", "/v1/cluster/transfer-leadership", ""),
        ("DELETE", "/v1/cluster/members/1", ""),
        ("GET", "/v1/roles", ""),
        ("PUT", "/v1/roles/mine", r#"{"members":["web"]}"#),
        ("POST", "/v1/tokens", r#"{"name":"other"}"#),
        ("DELETE", "/v1/tokens/x", ""),
        ("POST", "/v1/txn", &txn(r#"{"get":{"key":"b/there"}}"#)),
        ("POST", "/v1/txn", &txn(r#"{"put":{"key":"b/there","value":1}}"#)),
        ("POST", "/v1/txn", &txn(r#"{"delete":{"key":"b/absent"}}"#)),
        ("POST", "/v1/txn", &txn(r#"{"range":{"prefix":""}}"#)),
        ("POST", "/v1/txn", r#"{"if":[{"key":"b/there","exists":true}],"then":[]}"#),
        ("POST", "/v1/txn", r#"{"if":[{"lock":"b","token":1}],"then":[]}"#),
        ("POST", "/v1/txn", r#"{"else":[{"get":{"key":"b/there"}}]}"#),
    ] {
        let (status, code) = closed.ask(&web, method, target, body).await;
        assert_eq!(status, 403, "{method} {target} {body}: {code}");
        assert!(code == "forbidden" || method == "HEAD", "{method} {target} {body}: {code}");
    }
    // Another caller's lease is indistinguishable from a lease that does not exist.
    for lease in [lease.to_string(), "999".to_owned()] {
        for (method, target) in [
            ("GET", format!("/v1/leases/{lease}")),
            ("POST", format!("/v1/leases/{lease}/keepalive")),
            ("DELETE", format!("/v1/leases/{lease}")),
            ("PUT", format!("/v1/kv/a/1?lease={lease}")),
        ] {
            let found =
                closed.ask(&web, method, &target, if method == "PUT" { r#"{"value":1}"# } else { "" }).await;
            assert_eq!(found, (404, "lease_not_found".into()), "{method} {target}");
        }
    }
    // A caller with only `write` can write, but cannot get previous values.
    assert_eq!(closed.ask(&other, "PUT", "/v1/kv/b/there", r#"{"value":2}"#).await.0, 200);
    assert_eq!(closed.ask(&other, "PUT", "/v1/kv/b/there?prev", r#"{"value":2}"#).await.0, 403);
    assert_eq!(closed.ask(&other, "DELETE", "/v1/kv/b/there?prev", "").await.0, 403);
    // Requests within the caller's own prefix succeed.
    for (method, target, body) in [
        ("PUT", "/v1/kv/a/1?prev", r#"{"value":1}"#),
        ("GET", "/v1/kv?prefix=a/", ""),
        ("GET", "/v1/kv?start=a/1&end=a/2", ""),
        ("POST", "/v1/locks/a/1", r#"{"key":"a/2"}"#),
        ("POST", "/v1/sessions", ""),
        ("GET", "/v1/cluster", ""),
        ("DELETE", "/v1/kv?prefix=a/", ""),
    ] {
        assert_eq!(closed.ask(&web, method, target, body).await.0, 200, "{method} {target}");
    }
}

#[tokio::test]
async fn an_error_names_the_missing_and_the_granted_permissions() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let problem: Value = closed.server.send("GET", "/v1/kv/b/1", &[&web], "").await.json();
    assert_eq!(problem["needs"], json!({ "can": "read", "prefix": "b/1" }));
    assert_eq!(problem["detail"], "`web` may not read `b/1`; it may read the prefix `a/`");
    let nobody = closed.token("nobody").await;
    let problem: Value = closed.server.send("GET", "/v1/kv/b/1", &[&nobody], "").await.json();
    assert_eq!(problem["code"], "forbidden");
}

#[tokio::test]
async fn request_ids_are_scoped_to_the_caller() {
    let closed = SecureServer::start().await;
    let all = json!([{ "prefix": "", "can": ["read", "write"] }]);
    let (one, two) = (closed.caller("one", all.clone()).await, closed.caller("two", all).await);
    let put = async |caller: &str, value: &str, header: &str| {
        let response =
            closed.server.send("PUT", "/v1/kv/k", &[caller, header], format!("{{\"value\":{value}}}")).await;
        (response.status, response.header("idempotency-replayed").is_some())
    };
    let key = "idempotency-key: 1";
    assert_eq!(put(&one, "1", key).await, (200, false));
    assert_eq!(put(&one, "1", key).await, (200, true));
    assert_eq!(put(&two, "2", key).await, (200, false));
    let session: Value = closed.server.send("POST", "/v1/sessions", &[&one], "").await.json();
    let header = format!("balsa-session: {}:1:1", session["session"]);
    assert_eq!(put(&two, "3", &header).await.0, 409, "it is the session of another");
    assert_eq!(put(&one, "3", &header).await, (200, false));
}

#[tokio::test]
async fn a_watch_ends_before_the_first_event_that_its_caller_may_not_see() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let mut watch = TcpStream::connect(closed.server.address).await.unwrap();
    let request = format!("GET /v1/watch?prefix=a/ HTTP/1.1\r\nhost: a\r\n{web}\r\n\r\n");
    watch.write_all(request.as_bytes()).await.unwrap();
    let mut seen = String::new();
    let read = async |watch: &mut TcpStream, seen: &mut String, until: &str| {
        while !seen.contains(until) {
            let mut part = [0; 4096];
            let count =
                tokio::time::timeout(Duration::from_secs(20), watch.read(&mut part)).await.unwrap().unwrap();
            assert!(count > 0, "no {until} in {seen}");
            seen.push_str(&String::from_utf8_lossy(&part[..count]));
        }
    };
    read(&mut watch, &mut seen, "event: progress").await;
    closed.as_admin("PUT", "/v1/kv/a/1", r#"{"value":"before"}"#).await;
    read(&mut watch, &mut seen, "before").await;
    // A change to an unrelated role does not end the watch, but deleting the watcher's role does.
    closed.caller("other", shop()).await;
    closed.as_admin("PUT", "/v1/kv/a/1", r#"{"value":"between"}"#).await;
    read(&mut watch, &mut seen, "between").await;
    closed.as_admin("DELETE", "/v1/roles/of-web", "").await;
    closed.as_admin("PUT", "/v1/kv/a/1", r#"{"value":"after"}"#).await;
    read(&mut watch, &mut seen, "has expired").await;
    watch.read_to_string(&mut seen).await.unwrap();
    assert!(!seen.contains("after"), "{seen}");
}

#[tokio::test]
async fn a_read_whose_token_expires_while_it_waits_is_rejected() {
    let limits = balsa_service::Limits { request_timeout: Duration::from_secs(60), ..Default::default() };
    let closed = SecureServer::start_with(Setup { limits, ..Setup::default() }).await;
    closed.caller("web", shop()).await;
    let short = closed.as_admin("POST", "/v1/tokens", r#"{"name":"web","ttl":"1s"}"#).await.json::<Value>();
    let short = format!("authorization: Bearer {}", short["token"].as_str().unwrap());

    // The cluster's clock stands still, so the token has a second left whenever a request arrives.
    closed.server.set_status(|status| status.cluster_time_ms = 1);
    for target in ["/v1/kv/a/1?revision=1", "/v1/kv?prefix=a/&revision=2"] {
        let taken = closed.server.taken();
        let expire_and_write = async {
            crate::server::eventually("the read's ReadIndex", || closed.server.taken() > taken).await;
            tokio::time::sleep(Duration::from_secs(1)).await; // the token's remaining lifetime
            closed.as_admin("PUT", "/v1/kv/a/1", r#"{"value":"later"}"#).await;
        };
        let (read, ()) = tokio::join!(closed.ask(&short, "GET", target, ""), expire_and_write);
        assert_eq!(read, (401, "credentials_invalid".to_owned()), "{target}");
    }
}

#[tokio::test]
async fn a_pending_write_is_not_applied_after_its_permission_is_revoked() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let put = async |value: &str| {
        let body = format!("{{\"value\":{value}}}");
        closed.server.send("PUT", "/v1/kv/a/1", &[&web, "idempotency-key: once"], body).await
    };
    assert_eq!(put("1").await.status, 200);
    let view_before = closed.server.metrics.revision.get();
    closed.as_admin("DELETE", "/v1/roles/of-web", "").await;
    let rejected = put("1").await;
    assert_eq!(rejected.status, 403, "not even the recorded answer");
    assert_eq!(rejected.json::<Value>()["outcome"], "not_applied");
    assert_eq!(closed.server.metrics.revision.get(), view_before);
}

#[tokio::test]
async fn a_node_with_a_key_rejects_anonymous_callers_until_it_has_applied_entries() {
    let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
    let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
    let server = start_with(Setup { tls: Some(tls), ..Setup::default() }).await;
    for target in ["/a", "/a?consistency=stale", "/v1/cluster"] {
        assert_eq!(server.get(target).await.status, 503, "{target}");
    }
    assert_eq!(server.put("/a", "1").await.status, 503);
    let admin = format!("authorization: Bearer {}", jwt::admin_token(&keys, "a").unwrap());
    assert_eq!(server.send("GET", "/v1/cluster", &[&admin], "").await.status, 200);
}

#[tokio::test]
async fn without_a_cluster_key_credentials_are_ignored() {
    let server = start().await;
    for header in ["authorization: Bearer balsa_a_b", "authorization: Basic Og==", "authorization: Digest x"]
    {
        assert_eq!(server.send("PUT", "/a", &[header], r#"{"value":1}"#).await.status, 200, "{header}");
    }
    let rejected = server.send("PUT", "/v1/roles/shop", &[], "{}").await;
    assert!(rejected.status == 409 && rejected.text().contains("cluster key"), "{rejected:?}");
    assert_eq!(server.send("POST", "/v1/tokens", &[], r#"{"name":"a"}"#).await.status, 409);
    let security = &server.get("/v1/cluster").await.json::<Value>()["security"];
    assert_eq!(*security, json!({ "peers": "plain", "anonymous": "everything", "keys": [] }));
}

#[tokio::test]
async fn deleting_a_built_in_role_only_resets_it() {
    let closed = SecureServer::start().await;
    let role: Value = closed.as_admin("GET", "/v1/roles/anonymous", "").await.json();
    assert_eq!(role, json!({ "role": "anonymous", "allow": [], "members": [] }));
    // Read, modify and write the `admin` role, as `balsa role put admin --member ops` does.
    let read: Value = closed.as_admin("GET", "/v1/roles/admin", "").await.json();
    let changed = json!({ "allow": read["allow"], "members": ["ops"] }).to_string();
    assert_eq!(closed.as_admin("PUT", "/v1/roles/admin", &changed).await.status, 200);
    let ops = closed.token("ops").await;
    assert_eq!(closed.ask(&ops, "GET", "/v1/roles", "").await.0, 200);
    for (target, body) in [
        ("/v1/roles/admin", r#"{"allow":[{"prefix":"","can":["read"]}]}"#),
        ("/v1/roles/a%20b", "{}"),
        ("/v1/roles/a", r#"{"members":["a b"]}"#),
        ("/v1/roles/a", r#"{"members":["kubernetes:shop"]}"#),
        ("/v1/roles/a", r#"{"members":["anonymous"]}"#),
        ("/v1/roles/a", r#"{"allow":[{"prefix":"a","can":["admin"]}]}"#),
        ("/v1/roles/a", r#"{"allow":[{"prefix":"a","can":["fly"]}]}"#),
    ] {
        assert_eq!(closed.as_admin("PUT", target, body).await.status, 400, "{target} {body}");
    }
    for name in ["root", "local", "anonymous", "", "kubernetes:a/b"] {
        let body = json!({ "name": name }).to_string();
        assert_eq!(closed.as_admin("POST", "/v1/tokens", &body).await.status, 400, "{name}");
    }
    assert_eq!(closed.as_admin("DELETE", "/v1/roles/a%20b", "").await.status, 400);
    assert_eq!(closed.as_admin("DELETE", "/v1/roles/admin", "").await.status, 200);
    assert_eq!(closed.ask(&ops, "GET", "/v1/roles", "").await.0, 403);
    // Disable authentication again.
    closed.as_admin("PUT", "/v1/roles/anonymous", r#"{"allow":[{"prefix":"","can":["admin"]}]}"#).await;
    assert_eq!(closed.server.put("/a", "1").await.status, 200);
}

#[tokio::test]
async fn a_node_that_lags_catches_up_before_it_denies_a_permission() {
    for (method, target, body) in [
        ("GET", "/v1/kv?prefix=a/", ""),
        ("GET", "/v1/kv?prefix=a/&consistency=stale", ""),
        ("PUT", "/v1/kv/a/1", r#"{"value":1}"#),
        ("DELETE", "/v1/kv?prefix=a/", ""),
        ("POST", "/v1/leases", r#"{"ttl":"1m"}"#),
        ("GET", "/v1/cluster", ""),
    ] {
        let closed = SecureServer::start().await;
        let web = closed.token("web").await;
        let result = Some(CommandResult::AccessChanged(AccessChanged { existed: 0 }));
        closed.server.set_mode(EngineMode::Lags(Reply { result, replayed: false }));
        let role = json!({ "allow": shop(), "members": ["web"] }).to_string();
        assert_eq!(closed.as_admin("PUT", "/v1/roles/shop", &role).await.status, 200);
        let mut request = std::pin::pin!(closed.ask(&web, method, target, body));
        let early = tokio::time::timeout(Duration::from_millis(200), &mut request).await;
        closed.server.set_mode(EngineMode::Works);
        assert!(early.is_err(), "{method} {target} was answered by the old roles: {early:?}");
        assert_eq!(request.await.0, 200, "{method} {target}");
    }
}

#[tokio::test]
async fn a_caller_gets_its_share_of_the_sessions_and_loses_them_with_its_last_token() {
    let store = StoreConfig { session_limit: 16, ..StoreConfig::default() };
    let closed = SecureServer::start_with(Setup { store, ..Setup::default() }).await;
    let open_all = async |caller: &str| {
        let mut opened = 0;
        while closed.ask(caller, "POST", "/v1/sessions", "").await.0 == 200 {
            opened += 1;
        }
        opened
    };
    let (greedy, other) = (closed.caller("greedy", shop()).await, closed.caller("other", shop()).await);
    assert_eq!((open_all(&greedy).await, open_all(&other).await), (16, 8));
    closed.token("greedy").await;
    closed.as_admin("DELETE", &greedy.replace("authorization: Bearer ", "/v1/tokens/"), "").await;
    assert_eq!(closed.server.store.view().stats().sessions, 24, "sessions survive a token rotation");
    closed.as_admin("DELETE", "/v1/tokens?name=greedy", "").await;
    assert_eq!(closed.server.store.view().stats().sessions, 8);
}

#[tokio::test]
async fn a_lock_is_not_released_by_a_caller_that_may_not_delete_its_key() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let locker = closed.caller("locker", json!([{ "prefix": "a/", "can": ["lock"] }])).await;
    let acquire = async |name: &str, body: &'static str| {
        let held: Value =
            closed.server.send("POST", &format!("/v1/locks/{name}"), &[&web], body).await.json();
        format!("/v1/locks/{name}?token={}", held["token"])
    };
    let (with_key, without) = (acquire("a/1", r#"{"key":"a/hidden"}"#).await, acquire("a/2", "").await);
    let denied = closed.server.send("DELETE", &with_key, &[&locker], "").await;
    assert_eq!(denied.status, 403);
    assert!(
        denied.text().contains("may not delete all keys") && !denied.text().contains("hidden"),
        "{denied:?}"
    );
    assert_eq!(closed.ask(&locker, "DELETE", &without, "").await.0, 200);
    assert_eq!(closed.ask(&web, "GET", "/v1/kv/a/hidden", "").await.0, 200);
}

#[tokio::test]
async fn the_digest_is_only_for_callers_that_may_read_all_keys() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let backup = closed.caller("backup", json!([{ "prefix": "", "can": ["read"] }])).await;
    for (caller, digits, hash_status) in [(&web, 0, 403), (&backup, 32, 200)] {
        let cluster: Value = closed.server.send("GET", "/v1/cluster", &[caller], "").await.json();
        assert_eq!(cluster["store"]["digest"].as_str().unwrap().len(), digits);
        let hash =
            crate::client::send(closed.server.etcd, "POST", "/v3/maintenance/hash", &[caller], "{}").await;
        assert_eq!(hash.status, hash_status);
    }
}

#[tokio::test]
async fn an_etcd_client_authenticates_before_authentication_is_enabled() {
    let closed = SecureServer::start().await;
    let web = closed.caller("web", shop()).await;
    let token = web.rsplit(' ').next().unwrap();
    closed.as_admin("PUT", "/v1/roles/anonymous", r#"{"allow":[{"prefix":"","can":["admin"]}]}"#).await;
    let authenticate = async |password: &str| {
        let body = json!({ "name": "web", "password": password }).to_string();
        crate::client::send(closed.server.etcd, "POST", "/v3/auth/authenticate", &[], body)
            .await
            .json::<Value>()
    };
    assert_eq!(authenticate(token).await["token"], token);
    assert_eq!(authenticate("other").await["message"], "etcdserver: authentication is not enabled");
    assert_eq!(closed.server.metrics.anonymous_requests.get(), 0);
    closed.server.get("/a").await;
    crate::client::send(closed.server.etcd, "POST", "/v3/kv/range", &[], r#"{"key":"YQ=="}"#).await;
    assert_eq!(closed.server.metrics.anonymous_requests.get(), 2);
}

#[tokio::test]
async fn a_page_on_another_port_cannot_load_a_stored_script() {
    let server = start().await;
    let put = server.send("PUT", "/v1/kv/app.js", &["content-type: text/javascript"], "secret()").await;
    assert_eq!(put.status, 200, "{put:?}");
    let script = ["sec-fetch-site: same-site", "sec-fetch-dest: script"];
    assert_eq!(server.send("GET", "/v1/kv/app.js?raw", &script, "").await.status, 403);
    let unmarked = server.get("/v1/kv/app.js?raw").await;
    assert_eq!(
        (unmarked.text(), unmarked.header("cross-origin-resource-policy")),
        ("secret()", Some("same-origin"))
    );
}

#[tokio::test]
async fn only_programs_are_asked_for_a_password() {
    let closed = SecureServer::start().await;
    for (header, is_asked) in
        [("User-Agent: Wget", true), ("Sec-Fetch-Site: none", false), ("X-Requested-With: console", false)]
    {
        let response = closed.server.send("GET", "/v1/kv/a", &[header], "").await;
        assert_eq!(
            (response.status, format!("{response:?}").contains("Basic realm")),
            (401, is_asked),
            "{header}"
        );
    }
}
