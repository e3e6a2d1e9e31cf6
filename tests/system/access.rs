//! Authorization tests with real processes. Every node must authorize a request as its original caller, and a
//! revocation must take effect on all nodes at once.

mod effects;

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use balsa_harness::http::{self, Request, Response, StreamingResponse};
use balsa_harness::keys::KeyFiles;
use balsa_tls::new_key;
use serde_json::{Value, json};
use std::fs;
use tokio::process::Command;

/// Starts a cluster with authentication enabled, and returns it with the directory of its cluster key.
async fn authenticated_cluster() -> Outcome<(Cluster, tempfile::TempDir)> {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("cluster.key");
    fs::write(&key, new_key().unwrap()).unwrap();
    let cluster = Cluster::start(3, &["--cluster-key", key.to_str().unwrap()]).await?;
    Ok((cluster, folder))
}

async fn set_admin_token(cluster: &Cluster, method: &str, path: &str, body: &Value) -> Outcome<Value> {
    cluster.request_ok(0, Request { method, path, headers: &[], body: &body.to_string() }).await?.json()
}

/// Creates a token for `name`, and returns it as an `authorization` header value.
async fn token(cluster: &Cluster, name: &str) -> Outcome<String> {
    let made = set_admin_token(cluster, "POST", "/v1/tokens", &json!({ "name": name })).await?;
    Ok(format!("Bearer {}", made["token"].as_str().unwrap()))
}

async fn request(
    cluster: &Cluster,
    node: usize,
    caller: &str,
    method: &str,
    path: &str,
) -> Outcome<Response> {
    let body = if method == "PUT" { "{\"value\":1}" } else { "" };
    let headers = [("authorization", caller), ("content-type", "application/json")];
    Ok(cluster.request(node, Request { method, path, headers: &headers, body }).await.unwrap())
}

#[tokio::test]
async fn a_write_succeeds_on_a_node_that_has_not_applied_the_roles_yet() -> Outcome<()> {
    let (mut cluster, _folder) = authenticated_cluster().await?;
    cluster.kill_all()?;
    cluster.restart(0)?;

    // A node listens before its engine runs, and rejects writes at once until then.
    cluster.wait_for_phase(0, balsa_wire::cluster::Phase::Running).await?;
    let address = cluster.address(0).to_owned();
    let write = http::send(&address, Request::put("/v1/kv/a", r#"{"value":1}"#), WAIT_TIMEOUT);
    let restore_quorum = async {
        eventually("the write to wait for a leader", WAIT_TIMEOUT, async || {
            Ok((cluster.metric(0, "balsa_proposals_pending").await? == 1).then_some(()))
        })
        .await?;
        cluster.restart(1)?;
        cluster.restart(2)
    };
    let (response, restored) = tokio::join!(write, restore_quorum);
    restored?;
    cluster.explain(response.unwrap().ensure_success("write as the local administrator"))?;
    Ok(())
}

#[tokio::test]
async fn every_node_authorizes_the_original_caller_until_revocation() -> Outcome<()> {
    let (cluster, _folder) = authenticated_cluster().await?;
    let rules = json!({ "allow": [{ "prefix": "a/", "can": ["read", "write"] }], "members": ["web"] });
    set_admin_token(&cluster, "PUT", "/v1/roles/shop", &rules).await?;
    let web = token(&cluster, "web").await?;
    let mut watches = Vec::new();
    for node in 0..3 {
        for (method, path, status) in [
            ("PUT", "/v1/kv/a/1", 200),
            ("GET", "/v1/kv/a/1", 200),
            ("PUT", "/v1/kv/b/1", 403),
            ("GET", "/v1/kv/b/1", 403),
        ] {
            assert_eq!(
                request(&cluster, node, &web, method, path).await?.status,
                status,
                "{node} {method} {path}"
            );
            assert_eq!(
                request(&cluster, node, "", method, path).await?.status,
                401,
                "{node} {method} {path}"
            );
        }
        let headers = [("authorization", web.as_str())];
        let watch = Request { headers: &headers, ..Request::get("/v1/watch?prefix=a/") };
        let mut watch = StreamingResponse::open(cluster.address(node), watch, WAIT_TIMEOUT).await.unwrap();
        assert!(watch.next(WAIT_TIMEOUT).await.is_some_and(|piece| piece.starts_with(b"id:")));
        watches.push(watch);
    }

    // Once a token's revocation is acknowledged, no node may serve requests with that token.
    set_admin_token(&cluster, "DELETE", "/v1/tokens?name=web", &json!({})).await?;
    for node in 0..3 {
        for method in ["PUT", "GET"] {
            let rejected = request(&cluster, node, &web, method, "/v1/kv/a/1").await?;
            assert_eq!(rejected.status, 401, "{node} {method} {}", rejected.text());
        }
    }
    cluster.request_ok(1, Request::put("/v1/kv/a/1", "{\"value\":\"after\"}")).await?;
    for mut watch in watches {
        let mut seen = Vec::new();
        while let Some(piece) = watch.next(WAIT_TIMEOUT).await {
            seen.extend_from_slice(&piece);
        }
        let seen = String::from_utf8_lossy(&seen).into_owned();
        assert!(seen.contains("has expired") && !seen.contains("after"), "{seen}");
    }
    cluster.wait_until_digests_agree().await?;
    Ok(())
}

#[tokio::test]
async fn a_follower_that_has_not_applied_a_revocation_yet_calls_the_token_invalid() -> Outcome<()> {
    let (cluster, _folder) = authenticated_cluster().await?;
    let rules = json!({ "allow": [{ "prefix": "a/", "can": ["read", "write"] }], "members": ["web"] });
    set_admin_token(&cluster, "PUT", "/v1/roles/shop", &rules).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let follower = (leader + 1) % 3;
    // A follower learns of a commit just after the leader's response, so many of these requests arrive before
    // that.
    for method in ["PUT", "GET"].repeat(30) {
        let web = token(&cluster, "web").await?;
        assert_eq!(request(&cluster, follower, &web, "PUT", "/v1/kv/a/1").await?.status, 200);
        let revoke = Request { method: "DELETE", ..Request::get("/v1/tokens?name=web") };
        cluster.request_ok(leader, revoke).await?;
        let problem: Value = request(&cluster, follower, &web, method, "/v1/kv/a/1").await?.json()?;
        assert_eq!(problem["code"], "credentials_invalid", "{method}: {problem}");
    }
    Ok(())
}

/// Waits for a line of a node's audit log that has all these parts.
async fn audited(cluster: &mut Cluster, node: usize, parts: &[&str]) -> Outcome<()> {
    let is_its = |line: &str| line.contains("audit") && parts.iter().all(|part| line.contains(part));
    eventually(&format!("node {node} to note {parts:?}"), WAIT_TIMEOUT, async || {
        Ok(cluster.process(node).log().lines().any(is_its).then_some(()))
    })
    .await
}

#[tokio::test]
async fn a_write_through_any_node_is_audited_there_as_its_client() -> Outcome<()> {
    let (mut cluster, _folder) = authenticated_cluster().await?;
    let rules = json!({ "allow": [{ "prefix": "", "can": ["write"] }], "members": ["sweeper"] });
    set_admin_token(&cluster, "PUT", "/v1/roles/sweep", &rules).await?;
    let sweeper = token(&cluster, "sweeper").await?;
    for node in 0..3 {
        assert_eq!(request(&cluster, node, &sweeper, "POST", "/clear").await?.status, 200);
        audited(&mut cluster, node, &["/clear", "sweeper", "127.0.0.1"]).await?;
        assert_eq!(request(&cluster, node, &sweeper, "GET", "/a").await?.status, 403);
        audited(&mut cluster, node, &["403", "`sweeper` may not read `a`"]).await?;
    }
    for node in 0..3 {
        // The warning about a slow request also names the route.
        let log = cluster.process(node).log();
        let audits = log.lines().filter(|line| line.contains(" audit ") && line.contains("/clear"));
        assert_eq!(audits.count(), 1, "nobody notes what was forwarded");
    }
    Ok(())
}

#[tokio::test]
async fn the_audit_log_tells_administrators_apart() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let mut cluster =
        Cluster::start(1, &["--etcd-listen", OWN_ADDRESS, "--cluster-key", key.to_str().unwrap()]).await?;
    let admin = format!("Bearer {}", files.admin_token()?);
    let (path, headers) = ("/v3/kv/compaction", [("authorization", admin.as_str())]);
    let compact = Request { method: "POST", path, headers: &headers, body: "{\"revision\":1}" };
    http::send(&cluster.argument(0, "--etcd-listen")?, compact, WAIT_TIMEOUT).await.unwrap();
    audited(&mut cluster, 0, &[path, "root as tests"]).await?;
    token(&cluster, "web").await?;
    audited(&mut cluster, 0, &["/v1/tokens", "root as tests"]).await
}

#[tokio::test]
async fn revoking_a_token_by_its_secret_does_not_log_the_secret() -> Outcome<()> {
    let (mut cluster, _folder) = authenticated_cluster().await?;
    let leaked = token(&cluster, "web").await?;
    let leaked = leaked.trim_start_matches("Bearer ");
    let revoked = cluster
        .request_ok(0, Request { method: "DELETE", ..Request::get(&format!("/v1/tokens/{leaked}")) })
        .await?;
    assert_eq!(revoked.json::<Value>()?["revoked"], 1);
    let (id, secret) = leaked.rsplit_once('_').unwrap();
    audited(&mut cluster, 0, &["DELETE", id]).await?;
    assert!(!cluster.process(0).log().contains(secret));
    Ok(())
}

/// A node must reject unauthenticated requests as soon as its port is open, even while it is still starting.
#[tokio::test]
async fn anonymous_requests_are_rejected_during_startup() -> Outcome<()> {
    let (mut cluster, _folder) = authenticated_cluster().await?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":1}")).await?;
    for node in 0..3 {
        cluster.kill(node)?;
    }
    for node in 0..3 {
        cluster.restart(node)?;
    }
    let strangers = async |node: usize| {
        let (mut rejected, mut served) = (0, Vec::new());
        while rejected < 200 {
            let headers = [("authorization", "")];
            let path = "/a?consistency=stale";
            match cluster.request(node, Request { headers: &headers, ..Request::get(path) }).await {
                Ok(response) if matches!(response.status, 401 | 503) => rejected += 1,
                Ok(response) => served.push(response.status),
                Err(_) => tokio::task::yield_now().await, // The node is not listening yet.
            }
        }
        served
    };
    let served = tokio::join!(strangers(0), strangers(1), strangers(2));
    assert_eq!(served, (vec![], vec![], vec![]));
    Ok(())
}

#[tokio::test]
async fn an_empty_node_joins_with_the_key_and_requires_authentication() -> Outcome<()> {
    let (mut cluster, _folder) = authenticated_cluster().await?;
    let new = cluster.join(0)?;
    cluster.wait_until_ready(new).await?;
    assert_eq!(request(&cluster, new, "", "GET", "/a").await?.status, 401);
    eventually("the new node to be an ordinary member", WAIT_TIMEOUT, async || {
        let seen: Value = cluster.request_ok(new, Request::get("/v1/cluster")).await?.json()?;
        Ok((seen["security"]["anonymous"] == "nothing" && seen["members"].as_array().unwrap().len() == 4)
            .then_some(()))
    })
    .await
}

async fn post(cluster: &Cluster, node: usize, caller: &str, path: &str, body: &Value) -> Response {
    let (headers, body) = ([("authorization", caller)], body.to_string());
    cluster.request(node, Request { method: "POST", path, headers: &headers, body: &body }).await.unwrap()
}

/// Queues the client `waiter` for a held lock, runs `meanwhile`, and releases the lock. Returns the HTTP
/// status that the queued client receives.
async fn wait_for_lock(
    cluster: &Cluster,
    node: usize,
    waiter: &str,
    meanwhile: impl AsyncFnOnce() -> Outcome<()>,
) -> Outcome<u16> {
    let held = set_admin_token(cluster, "POST", "/v1/locks/a/job", &json!({ "ttl": "1h" })).await?;
    let wait = json!({ "wait": "1m", "ttl": "1h", "key": "a/holder" });
    let release = async {
        eventually("the waiter to be queued", WAIT_TIMEOUT, async || {
            let lock: Value = cluster.request_ok(0, Request::get("/v1/locks/a/job")).await?.json()?;
            Ok((lock["waiting"] == 1).then_some(()))
        })
        .await?;
        meanwhile().await?;
        set_admin_token(cluster, "DELETE", &format!("/v1/locks/a/job?token={}", held["token"]), &json!({}))
            .await
    };
    let (response, released) = tokio::join!(post(cluster, node, waiter, "/v1/locks/a/job", &wait), release);
    released?;
    if response.is_success() {
        let path = format!("/v1/locks/a/job?token={}", response.json::<Value>()?["token"]);
        request(cluster, node, waiter, "DELETE", &path).await?.ensure_success("release the lock")?;
    }
    Ok(response.status)
}

async fn revoke(cluster: &Cluster, caller: &str) -> Outcome<()> {
    let path = caller.replace("Bearer ", "/v1/tokens/");
    set_admin_token(cluster, "DELETE", &path, &json!({})).await.map(drop)
}

async fn allow_web(cluster: &Cluster, can: &[&str]) -> Outcome<()> {
    let rules = json!({ "allow": [{ "prefix": "a/", "can": can }], "members": ["web"] });
    set_admin_token(cluster, "PUT", "/v1/roles/shop", &rules).await.map(drop)
}

async fn revision(cluster: &Cluster) -> Outcome<Value> {
    Ok(cluster.request_ok(0, Request::get("/v1/kv?prefix=")).await?.json::<Value>()?["revision"].clone())
}

#[tokio::test]
async fn a_waiter_is_tied_to_the_token_that_it_has_presented() -> Outcome<()> {
    let (cluster, _files) = authenticated_cluster().await?;
    let follower = (cluster.wait_for_leader(&[0, 1, 2]).await? + 1) % 3;
    allow_web(&cluster, &["read", "write", "lock"]).await?;
    let first = token(&cluster, "web").await?;
    assert_eq!(wait_for_lock(&cluster, follower, &first, async || Ok(())).await?, 200);
    let lease: Value =
        post(&cluster, follower, &first, "/v1/leases", &json!({ "ttl": "1h" })).await.json()?;
    assert_eq!(
        request(&cluster, follower, &first, "DELETE", &format!("/v1/leases/{}", lease["lease"]))
            .await?
            .status,
        200
    );
    assert_eq!(request(&cluster, follower, &first, "POST", "/v1/sessions").await?.status, 200);
    let second = token(&cluster, "web").await?;

    let before = revision(&cluster).await?;
    assert_eq!(
        wait_for_lock(&cluster, follower, &first, async || revoke(&cluster, &first).await).await?,
        409
    );
    assert_eq!(revision(&cluster).await?, before, "the waiter's key was never written");

    let third = token(&cluster, "web").await?;
    assert_eq!(
        wait_for_lock(&cluster, follower, &second, async || revoke(&cluster, &third).await).await?,
        200
    );
    cluster.wait_until_digests_agree().await.map(drop)
}

#[tokio::test]
async fn a_token_that_is_created_later_does_not_stand_in_for_a_waiters_revoked_one() -> Outcome<()> {
    let (cluster, _folder) = authenticated_cluster().await?;
    allow_web(&cluster, &["write", "lock"]).await?;
    let web = token(&cluster, "web").await?;
    let before = revision(&cluster).await?;
    let rotate = async || {
        token(&cluster, "web").await?;
        revoke(&cluster, &web).await
    };
    assert_eq!(wait_for_lock(&cluster, 1, &web, rotate).await?, 409);
    assert_eq!(revision(&cluster).await?, before, "the waiter's key was never written");
    Ok(())
}

/// Runs the command line tool. Returns its exit code, standard output and standard error.
async fn balsa(cluster: &Cluster, token: &str, arguments: &str) -> Outcome<(Option<i32>, String, String)> {
    let mut command = Command::new(binary::cli()?);
    command
        .env("BALSA_ENDPOINTS", cluster.address(0))
        .env("BALSA_TOKEN", token.trim_start_matches("Bearer "));
    let output = command.args(arguments.split(' ')).output().await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ok((output.status.code(), text(output.stdout), text(output.stderr)))
}

#[tokio::test]
async fn the_lock_permission_is_enough_for_balsa_lock() -> Outcome<()> {
    let (cluster, _files) = authenticated_cluster().await?;
    allow_web(&cluster, &["lock"]).await?;
    let web = token(&cluster, "web").await?;
    let (code, out, err) = balsa(&cluster, &web, "lock a/job -- echo ran").await?;
    assert_eq!((code, &out[..], &err[..]), (Some(0), "ran\n", ""));

    let (code, _, err) = balsa(&cluster, &web, "-o json get a/1").await?;
    let problem: Value = serde_json::from_str(&err).unwrap();
    assert_eq!((code, &problem["code"]), (Some(1), &json!("forbidden")));

    let rules = json!({ "allow": [{ "prefix": "a/", "can": ["lock"] }] });
    set_admin_token(&cluster, "PUT", "/v1/roles/anonymous", &rules).await?;
    assert_eq!(post(&cluster, 1, "", "/v1/leases", &json!({ "ttl": "1m" })).await.status, 200);
    Ok(())
}

#[tokio::test]
async fn role_changes_warn_about_what_they_imply_and_are_described_in_the_audit_log() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let (key, admin) = (files.key(), files.admin_token()?);
    let mut cluster = Cluster::start(1, &["--cluster-key", key.to_str().unwrap()]).await?;
    for (arguments, members, warning) in [
        ("role put shop --allow a/=read --member ann --member bob", "ann,bob", ""),
        ("role add-member shop cy ann", "ann,bob,cy", ""),
        ("role remove-member shop ann", "bob,cy", ""),
        ("role put shop --member cy", "cy", "bob lost the role `shop`"),
        ("role remove-member shop cy", "", ""),
    ] {
        let (code, out, err) = balsa(&cluster, &admin, arguments).await?;
        assert_eq!((code, out), (Some(0), format!("shop\ta/=read\t{members}\n")), "{arguments}: {err}");
        assert!(err.contains(warning) && err.is_empty() == warning.is_empty(), "{arguments}: {err}");
    }
    for arguments in ["role remove-member shop nobody", "role add-member nothing ann"] {
        assert_eq!(balsa(&cluster, &admin, arguments).await?.0, Some(1), "{arguments}");
    }
    audited(&mut cluster, 0, &["created role shop; rules added (1): a/=read; members added (2): ann bob"])
        .await?;
    audited(&mut cluster, 0, &["updated role shop; members removed (1): bob"]).await?;

    balsa(&cluster, &admin, "role put anonymous --allow =admin").await?;
    let made =
        set_admin_token(&cluster, "POST", "/v1/tokens", &json!({ "name": "early", "ttl": "1h" })).await?;
    let id = made["id"].as_str().unwrap();
    audited(&mut cluster, 0, &[&format!("created token {id} for early; ttl: 1h")]).await?;
    let (_, _, err) = balsa(&cluster, &admin, "role delete anonymous").await?;
    assert!(err.contains("tokens (1)"), "{err}");
    set_admin_token(&cluster, "DELETE", "/v1/tokens?name=early", &json!({})).await?;
    audited(&mut cluster, 0, &[&format!("revoked tokens (1): {id} of early")]).await?;
    Ok(())
}

#[tokio::test]
async fn audit_lines_are_short_whatever_the_request() -> Outcome<()> {
    let (mut cluster, _folder) = authenticated_cluster().await?;
    let path = format!("/v1/kv/{}", "k".repeat(4_000));
    assert_eq!(request(&cluster, 0, "", "GET", &path).await?.status, 401);
    audited(&mut cluster, 0, &["/v1/kv/kkk"]).await?;
    let longest = cluster.process(0).log().lines().filter(|line| line.contains("kkk")).map(str::len).max();
    assert!(longest < Some(1_500), "{longest:?}");
    Ok(())
}
