//! Tests of passwords on real nodes: replication, restarts, logs, and a flood of wrong ones.

use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Request, Response, StreamingResponse, send};
use balsa_harness::keys::KeyFiles;
use balsa_wire::base64::encode;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const PASSWORD: &str = "correct-horse";

/// A cluster with the user `web`, which may read and write the prefix `a/`.
struct Users {
    cluster: Cluster,
    files: KeyFiles,
}

impl Users {
    async fn start(nodes: usize) -> Outcome<Users> {
        let files = KeyFiles::new()?;
        let key = files.key();
        let arguments = ["--etcd-listen", OWN_ADDRESS, "--cluster-key", key.to_str().unwrap()];
        let users = Users { cluster: Cluster::start(nodes, &arguments).await?, files };
        let role = r#"{"allow":[{"prefix":"a/","can":["read","write"]}],"members":["web"]}"#;
        users.cluster.request_ok(0, Request::put("/v1/roles/shop", role)).await?;
        users.manage("add", PASSWORD).await?;
        Ok(users)
    }

    async fn call(&self, node: usize, token: &str, method: &str, body: Value) -> Outcome<Response> {
        let (path, body) = (format!("/v3/{method}"), body.to_string());
        let request =
            Request { method: "POST", path: &path, headers: &[("authorization", token)], body: &body };
        send(&self.cluster.argument(node, "--etcd-listen")?, request, WAIT_TIMEOUT).await.context(method)
    }

    async fn manage(&self, action: &str, password: &str) -> Outcome<()> {
        let (method, body) = (format!("auth/user/{action}"), json!({"name": "web", "password": password}));
        self.call(0, &self.files.admin_token()?, &method, body).await?.ensure_success(action).map(drop)
    }

    async fn log_in(&self, node: usize, password: &str) -> Outcome<String> {
        let response =
            self.call(node, "", "auth/authenticate", json!({"name": "web", "password": password})).await?;
        Ok(response.ensure_success("a login")?.json::<Value>()?["token"].as_str().unwrap().to_owned())
    }

    async fn put(&self, node: usize, token: &str) -> Outcome<u16> {
        Ok(self.call(node, token, "kv/put", json!({"key": encode(b"a/1")})).await?.status)
    }

    /// Opens a watch of each API on every node.
    async fn watches(&self, token: &str, password: &str) -> Outcome<Vec<StreamingResponse>> {
        let basic = format!("Basic {}", encode(format!("web:{password}").as_bytes()));
        let create = json!({"create_request": {"key": encode(b"a/1")}}).to_string();
        let mut watches = Vec::new();
        for node in self.cluster.running() {
            let etcd = Request {
                method: "POST",
                path: "/v3/watch",
                headers: &[("authorization", token)],
                body: &create,
            };
            let http = Request { headers: &[("authorization", &basic)], ..Request::get("/v1/watch?key=a/1") };
            for (port, request) in [("--etcd-listen", etcd), ("--listen", http)] {
                let address = self.cluster.argument(node, port)?;
                watches
                    .push(StreamingResponse::open(&address, request, WAIT_TIMEOUT).await.context("watch")?);
            }
        }
        Ok(watches)
    }
}

#[tokio::test]
async fn a_login_works_on_every_node_until_its_password_or_user_goes() -> Outcome<()> {
    let mut users = Users::start(3).await?;
    let first = users.log_in(2, PASSWORD).await?;
    users.cluster.kill_all()?;
    (0..3).try_for_each(|node| users.cluster.restart(node))?;
    users.cluster.wait_until_all_are_ready().await?;
    assert_eq!(users.put(1, &first).await?, 200);
    assert!(users.log_in(2, "battery-staple").await.is_err());

    for (password, action) in [(PASSWORD, "changepw"), ("battery-staple", "delete")] {
        let token = users.log_in(1, password).await?;
        let watches = users.watches(&token, password).await?;
        users.manage(action, "battery-staple").await?;
        for node in 0..3 {
            assert_eq!(users.put(node, &token).await?, 401, "node {node} after {action}");
        }
        let started = Instant::now();
        for mut watch in watches {
            while watch.next(WAIT_TIMEOUT).await.is_some() {
                assert!(started.elapsed() < WAIT_TIMEOUT, "a watch continues after {action}");
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "a watch stays open after {action}");
        }
    }
    users.cluster.wait_until_digests_agree().await?;
    let logs: String = (0..3).map(|node| users.cluster.process(node).log()).collect();
    assert!(
        logs.contains("changed the password of user web") && logs.contains("wrong password for user web"),
        "{logs}"
    );
    for secret in [PASSWORD, "battery-staple", "$2b$", &first] {
        assert!(!logs.contains(secret), "a log contains {secret}");
    }
    Ok(())
}

#[tokio::test]
async fn a_flood_of_wrong_passwords_loses_no_lease() -> Outcome<()> {
    let users = Users::start(1).await?;
    let token = users.log_in(0, PASSWORD).await?;
    let (address, mut flood) = (users.cluster.argument(0, "--etcd-listen")?, JoinSet::new());
    for _ in 0..200 {
        let address = address.clone();
        flood.spawn(async move {
            let guess = Request::put("/v3/auth/authenticate", r#"{"name":"web","password":"guess"}"#);
            while send(&address, Request { method: "POST", ..guess }, WAIT_TIMEOUT).await.is_ok() {}
        });
    }
    // One round of guesses takes much longer than this TTL.
    let lease = json!({"ID": 7, "TTL": 4});
    users.call(0, &token, "lease/grant", lease.clone()).await?.ensure_success("a grant")?;
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(6) {
        let renewed: Value = users.call(0, &token, "lease/keepalive", lease.clone()).await?.json()?;
        assert_eq!(renewed["result"]["TTL"], "4", "{renewed}");
        users.log_in(0, PASSWORD).await?;
    }
    assert!(flood.try_join_next().is_none(), "the flood ended early");
    Ok(())
}
