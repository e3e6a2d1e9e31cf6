//! Tests of the etcd API with real processes, covering replication, the embedded engine, the audit log and
//! the CLI.

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Request, Response, send};
use balsa_harness::keys::KeyFiles;
use balsa_wire::base64::{decode, encode};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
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
async fn an_export_rejects_keys_that_it_would_rename() -> Outcome<()> {
    let cluster = Cluster::start(1, &["--etcd-listen", OWN_ADDRESS]).await?;
    let endpoint = format!("http://{}", cluster.address(0));
    for (prefix, key, is_exported) in
        [("a", &b"a\xff"[..], false), ("b", "b\u{fffd}".as_bytes(), true), ("b", b"b\xff", false)]
    {
        call(&cluster, 0, "/v3/kv/put", &json!({"key": encode(key)})).await?.ensure_success("a put")?;
        let said = Command::new(binary::cli()?)
            .args(["--endpoints", &endpoint, "export", prefix, "--allow", "open-prefix"])
            .output()
            .await
            .context("export")?;
        let is_explained = String::from_utf8_lossy(&said.stderr).contains("is not UTF-8");
        assert_eq!((said.status.success(), is_explained), (is_exported, !is_exported), "{said:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_audit_log_says_why_a_call_was_rejected() -> Outcome<()> {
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

/// Returns the value of a series without labels from a node's etcd port.
async fn etcd_metric(cluster: &Cluster, node: usize, name: &str) -> Outcome<f64> {
    let address = cluster.argument(node, "--etcd-listen")?;
    let page = send(&address, Request::get("/metrics"), WAIT_TIMEOUT).await.context("/metrics")?.text();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    Ok(value.unwrap_or_else(|| panic!("{name} is not in\n{page}")))
}

#[tokio::test]
async fn etcd_metrics_follow_writes_and_the_loss_of_the_leader() -> Outcome<()> {
    let mut cluster =
        Cluster::start(3, &["--etcd-listen", OWN_ADDRESS, "--quota-bytes", "1000000000"]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let put = json!({"key": encode(b"a"), "value": encode(&[b'v'; 100_000])});
    call(&cluster, leader, "/v3/kv/put", &put).await?.ensure_success("a put")?;
    assert_eq!(etcd_metric(&cluster, leader, "etcd_server_quota_backend_bytes").await?, 1e9);
    for (name, least) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_server_proposals_committed_total", 2.0),
        ("etcd_server_proposals_applied_total", 2.0),
        ("etcd_disk_wal_fsync_duration_seconds_count", 1.0),
        ("etcd_disk_backend_commit_duration_seconds_count", 1.0),
        ("etcd_mvcc_db_total_size_in_bytes", 1e5),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", 1e5),
        ("etcd_network_peer_sent_bytes_total", 1e5),
    ] {
        let is_reached = async || Ok((etcd_metric(&cluster, leader, name).await? >= least).then_some(()));
        eventually(name, WAIT_TIMEOUT, is_reached).await?;
    }

    let survivor = (leader + 1) % 3;
    cluster.kill(leader)?;
    cluster.kill((leader + 2) % 3)?;
    eventually("the loss of the leader", WAIT_TIMEOUT, async || {
        Ok((etcd_metric(&cluster, survivor, "etcd_server_has_leader").await? == 0.0).then_some(()))
    })
    .await
}

#[tokio::test]
async fn every_member_lists_all_etcd_addresses_and_has_the_same_hash_also_after_a_restart() -> Outcome<()> {
    // The ports are unrelated to each other, so no member can infer the address of another.
    let mut cluster = Cluster::start(3, &["--etcd-listen", OWN_ADDRESS]).await?;
    let url =
        |node| cluster.argument(node, "--etcd-listen").map(|address| json!([format!("http://{address}")]));
    let urls = (0..3).map(url).collect::<Outcome<Value>>()?;
    let put = json!({"key": encode(b"a"), "value": encode(b"1")});
    let written: Value = call(&cluster, 0, "/v3/kv/put", &put).await?.json()?;
    let at_revision = json!({"revision": written["header"]["revision"]});
    let first: Value = call(&cluster, 0, "/v3/maintenance/hashkv", &at_revision).await?.json()?;
    assert!(first["hash"].is_u64(), "{first}");

    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    cluster.restart_gracefully(leader).await?;
    cluster.wait_until_all_are_ready().await?;
    for node in 0..3 {
        eventually("all etcd addresses", WAIT_TIMEOUT, async || {
            let list: Value = call(&cluster, node, "/v3/cluster/member/list", &json!({})).await?.json()?;
            let members = list["members"].as_array().into_iter().flatten();
            Ok((members.map(|member| member["clientURLs"].clone()).collect::<Value>() == urls).then_some(()))
        })
        .await?;
        call(&cluster, node, "/v3/kv/put", &put).await?.ensure_success("a later put")?;
        let found: Value = call(&cluster, node, "/v3/maintenance/hashkv", &at_revision).await?.json()?;
        assert_eq!((&found["hash"], &found["hash_revision"]), (&first["hash"], &at_revision["revision"]));
    }
    Ok(())
}

#[tokio::test]
async fn a_snapshot_is_audited_and_restores_from_a_file_or_a_pipe_unless_it_is_damaged() -> Outcome<()> {
    let files = KeyFiles::new()?;
    let key = files.key();
    let mut cluster =
        Cluster::start(1, &["--etcd-listen", OWN_ADDRESS, "--cluster-key", key.to_str().unwrap()]).await?;
    let role = r#"{"allow":[{"prefix":"","can":["read"]}]}"#;
    cluster.request_ok(0, Request::put("/v1/roles/anonymous", role)).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    let lines = call(&cluster, 0, "/v3/maintenance/snapshot", &json!({})).await?.text();
    let blob = |line| {
        let message: Value = serde_json::from_str(line).unwrap();
        decode(message["result"]["blob"].as_str().unwrap()).unwrap()
    };
    let good: Vec<u8> = lines.lines().flat_map(blob).collect();
    let is_audit = |line: &str| line.contains("audit") && line.contains("/v3/maintenance/snapshot");
    eventually("the audit record", WAIT_TIMEOUT, async || {
        Ok(cluster.process(0).log().lines().any(is_audit).then_some(()))
    })
    .await?;

    let mut flipped = good.clone();
    flipped[good.len() - 1] ^= 1;
    for (bytes, error) in [
        (good[..good.len() - 32].to_vec(), Some("incomplete")),
        (flipped, Some("SHA-256")),
        ([&good[..], b"x"].concat(), Some("more data follows")),
        (good, None),
    ] {
        let home = tempfile::tempdir().context("a directory")?;
        let file = home.path().join("etcd.db");
        std::fs::write(&file, bytes).context("the snapshot")?;
        for arguments in [
            &["backup", "--verify", "etcd.db"][..],
            &["restore", "etcd.db", "--data", "from-file", "--yes"],
            &["restore", "-", "--data", "from-pipe", "--yes"],
        ] {
            let input = std::fs::File::open(&file).context("the snapshot")?;
            let mut command = Command::new(binary::cli()?);
            command.args(arguments).current_dir(home.path()).stdin(input);
            let output = command.output().await.context("balsa")?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.success(), error.is_none(), "{arguments:?}: {stderr}");
            assert!(stderr.contains(error.unwrap_or_default()), "{arguments:?}: {stderr}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_request_with_an_invalid_authority_is_served() -> Outcome<()> {
    let cluster = Cluster::start(1, &["--etcd-listen", OWN_ADDRESS]).await?;
    let mut stream = TcpStream::connect(cluster.argument(0, "--etcd-listen")?).await.context("connect")?;
    // The HPACK encoding of `GET`, `http` and `/version`, followed by the authority that etcd's Go client
    // 3.5.0 sends.
    let fields = b"\x82\x86\x04\x08/version\x01\x1b#initially=[127.0.0.1:2379]";
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let request = [&preface[..], &[0, 0, fields.len() as u8, 1, 5, 0, 0, 0, 1], fields].concat();
    stream.write_all(&request).await.context("send a request")?;
    let mut received = Vec::new();
    while !received.ends_with(b"etcdserver") {
        let byte = tokio::time::timeout(WAIT_TIMEOUT, stream.read_u8()).await;
        received.push(byte.context("wait for the response")?.context("read the response")?);
    }
    Ok(())
}
