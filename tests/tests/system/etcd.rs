//! Tests of the etcd API with real processes, covering replication, the embedded engine, the audit log and the CLI.

use balsa_tests::binary;
use balsa_tests::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_tests::failure::{Context, Outcome};
use balsa_tests::http::{Request, Response, send};
use balsa_tests::keys::KeyFiles;
use balsa_wire::base64::encode;
use serde_json::{Value, json};
use tokio::process::Command;

async fn call(cluster: &Cluster, node: usize, path: &str, body: &Value) -> Outcome<Response> {
    let request = Request { method: "POST", path, headers: &[], body: &body.to_string() };
    send(&cluster.argument(node, "--etcd-listen")?, request, WAIT_TIMEOUT).await.context(path)
}

#[tokio::test]
async fn the_deepest_transaction_with_the_longest_keys_is_applied_by_all_and_again_after_a_restart()
-> Outcome<()> {
    let mut cluster = Cluster::start(3, &["--etcd-listen", OWN_ADDRESS]).await?;
    let long = encode(&[b'k'; 70_000]);
    let mut txn = json!({"success": [
        {"request_put": {"key": encode(b"a")}},
        {"request_delete_range": {"key": long}},
        {"request_range": {"key": encode(b"a"), "range_end": long}},
    ]});
    for _ in 1..32 {
        txn = json!({"success": [{"request_txn": txn}]});
    }
    for node in 0..3 {
        let said = call(&cluster, node, "/v3/kv/txn", &txn).await?.ensure_success("the transaction")?.text();
        assert!(said.contains(&format!("\"version\":\"{}\"", node + 1)), "{said}");
    }
    cluster.kill_all()?;
    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_until_all_are_ready().await?;
    assert_eq!(cluster.request_ok(0, Request::get("/a")).await?.json::<Value>()?["version"], 3);
    cluster.wait_until_digests_agree().await.map(drop)
}

#[tokio::test]
async fn an_export_refuses_keys_that_it_would_rename() -> Outcome<()> {
    let cluster = Cluster::start(1, &["--etcd-listen", OWN_ADDRESS]).await?;
    let endpoint = format!("http://{}", cluster.address(0));
    for (prefix, key, is_exported) in
        [("a", &b"a\xff"[..], false), ("b", "b\u{fffd}".as_bytes(), true), ("b", b"b\xff", false)]
    {
        call(&cluster, 0, "/v3/kv/put", &json!({"key": encode(key)})).await?.ensure_success("a put")?;
        let said = Command::new(binary::cli()?)
            .args(["--endpoints", &endpoint, "export", prefix])
            .output()
            .await
            .context("export")?;
        let is_explained = String::from_utf8_lossy(&said.stderr).contains("is not UTF-8");
        assert_eq!((said.status.success(), is_explained), (is_exported, !is_exported), "{said:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_audit_log_says_why_a_call_was_refused() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let mut cluster =
        Cluster::start(1, &["--etcd-listen", OWN_ADDRESS, "--cluster-key", key.to_str().unwrap()]).await?;
    cluster
        .request_ok(0, Request::put("/v1/roles/anonymous", r#"{"allow":[{"prefix":"","can":["read"]}]}"#))
        .await?;
    assert_eq!(call(&cluster, 0, "/v3/kv/put", &json!({"key": encode(b"a")})).await?.status, 401);
    let is_its = |line: &str| ["audit", "/v3/kv/put", "to write `a`"].iter().all(|part| line.contains(part));
    eventually("its line", WAIT_TIMEOUT, async || {
        Ok(cluster.process(0).log().lines().any(is_its).then_some(()))
    })
    .await
}
