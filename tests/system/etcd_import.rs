//! Restores a snapshot of a real etcd, and uses the resulting cluster through the etcd API.

use balsa_etcd_snapshot::testing::{etcd_3_4, etcd_3_6};
use balsa_harness::backup;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Request, Response, send};
use balsa_harness::keys::KeyFiles;
use balsa_wire::base64::encode;
use serde_json::{Value, json};

/// Starts a cluster of one node from `file`. `serve` and `restore` are further arguments of those commands.
async fn restored(file: &[u8], serve: &[&str], restore: &[&str]) -> Outcome<Cluster> {
    let mut cluster = Cluster::start(1, &[&["--etcd-listen", OWN_ADDRESS], serve].concat()).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    let source = tempfile::NamedTempFile::new().context("create a file")?;
    std::fs::write(&source, file).context("write the file")?;
    let (clients, peers) = (cluster.argument(0, "--listen")?, cluster.argument(0, "--peer-listen")?);
    let arguments =
        [source.path().to_str().unwrap(), "--yes", "--advertise", &clients, "--peer-advertise", &peers];
    cluster.repair(0, "restore", &[&arguments, restore].concat()).await?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    Ok(cluster)
}

/// Calls the JSON gateway. An empty token makes the call anonymous.
async fn call(cluster: &Cluster, node: usize, token: &str, method: &str, body: Value) -> Outcome<Response> {
    let (path, body) = (format!("/v3/{method}"), body.to_string());
    let request = Request { method: "POST", path: &path, headers: &[("authorization", token)], body: &body };
    send(&cluster.argument(node, "--etcd-listen")?, request, WAIT_TIMEOUT).await.context(method)
}

async fn all_keys(cluster: &Cluster, node: usize) -> Outcome<Value> {
    let range = json!({"key": encode(b"\0"), "range_end": encode(b"\0")});
    let found: Value = call(cluster, node, "", "kv/range", range).await?.ensure_success("a range")?.json()?;
    Ok(found["kvs"].clone())
}

#[tokio::test]
async fn an_imported_cluster_is_joined_backed_up_and_restarted() -> Outcome<()> {
    let mut cluster = restored(&etcd_3_4(), &[], &[]).await?;
    let imported = all_keys(&cluster, 0).await?;
    let lock = json!({
        "key": encode(b"app/lock"), "value": encode(b"holder"),
        "create_revision": "5", "mod_revision": "5", "version": "1", "lease": "7",
    });
    assert_eq!((imported.as_array().map(Vec::len), &imported[1]), (Some(102), &lock));
    let old =
        call(&cluster, 0, "", "kv/range", json!({"key": encode(b"large"), "revision": 10})).await?.text();
    assert!(old.contains("required revision has been compacted"), "{old}");

    let joined = cluster.join(0)?;
    cluster.wait_for_voters(0, 2).await?;
    assert_eq!(all_keys(&cluster, joined).await?, imported);
    let folder = tempfile::tempdir().context("create a directory")?;
    let file = folder.path().join("balsa.backup");
    assert_eq!(backup::take(cluster.address(joined), &file).await?.backup.keys, 102);
    let copy = restored(&std::fs::read(&file).context("read the backup")?, &[], &[]).await?;
    assert_eq!(all_keys(&copy, 0).await?, imported);

    let put = json!({"key": encode(b"large"), "prev_kv": true});
    assert_eq!(call(&cluster, joined, "", "kv/put", put).await?.json::<Value>()?["prev_kv"], imported[2]);
    call(&cluster, joined, "", "lease/revoke", json!({"ID": 7})).await?.ensure_success("a revocation")?;
    cluster.kill_all()?;
    (0..2).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_until_all_are_ready().await?;
    let changed = all_keys(&cluster, 0).await?;
    assert_eq!((&changed[1]["key"], &changed[1]["version"]), (&imported[2]["key"], &json!("2")));
    cluster.wait_until_digests_agree().await.map(drop)
}

#[tokio::test]
async fn without_tokens_an_import_leaves_out_the_passwords() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let (serve, restore) =
        (["--cluster-key", key.to_str().unwrap()], ["--auth", "required", "--without-tokens"]);
    let cluster = restored(&etcd_3_6(), &serve, &restore).await?;
    let login = call(&cluster, 0, "", "auth/authenticate", json!({"name": "root", "password": "fixture"}))
        .await?
        .text();
    assert!(login.contains("no password user"), "{login}");
    Ok(())
}

#[tokio::test]
async fn with_authentication_an_imported_lease_serves_every_client_that_may_write_its_keys() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let cluster =
        restored(&etcd_3_6(), &["--cluster-key", key.to_str().unwrap()], &["--auth", "required"]).await?;
    assert_eq!(call(&cluster, 0, "", "kv/range", json!({"key": encode(b"large")})).await?.status, 401);
    let login =
        call(&cluster, 0, "", "auth/authenticate", json!({"name": "root", "password": "fixture"})).await?;
    let root: Value = login.ensure_success("a login with etcd's password")?.json()?;
    call(&cluster, 0, root["token"].as_str().unwrap(), "auth/user/list", json!({}))
        .await?
        .ensure_success("a list")?;

    let token_for = async |name: &str, prefix: &str| -> Outcome<String> {
        let allow = [json!({"prefix": prefix, "can": ["read", "write"]})];
        let role = json!({"allow": allow, "members": [name]}).to_string();
        cluster.request_ok(0, Request::put(&format!("/v1/roles/{name}"), &role)).await?;
        let body = json!({"name": name}).to_string();
        let made =
            cluster.request_ok(0, Request { method: "POST", ..Request::put("/v1/tokens", &body) }).await?;
        Ok(made.json::<Value>()?["token"].as_str().unwrap_or_default().to_owned())
    };
    let (app, other) = (token_for("app", "app/").await?, token_for("other", "other/").await?);
    let renew = async |token: &str| -> Outcome<Value> {
        let renewed: Value = call(&cluster, 0, token, "lease/keepalive", json!({"ID": 7})).await?.json()?;
        Ok(renewed["result"]["TTL"].clone())
    };
    assert_eq!(renew(&other).await?, Value::Null);
    assert!(!call(&cluster, 0, &other, "lease/revoke", json!({"ID": 7})).await?.is_success());

    assert_eq!(renew(&token_for("sidecar", "app/").await?).await?, "600");
    call(&cluster, 0, &app, "kv/put", json!({"key": encode(b"app/new"), "lease": 7}))
        .await?
        .ensure_success("a put")?;
    assert_eq!(renew(&app).await?, "600");
    call(&cluster, 0, &app, "lease/revoke", json!({"ID": 7})).await?.ensure_success("a revocation")?;
    let range = json!({"key": encode(b"app/"), "range_end": encode(b"app0")});
    assert_eq!(call(&cluster, 0, &app, "kv/range", range).await?.json::<Value>()?["count"], "1");
    Ok(())
}
