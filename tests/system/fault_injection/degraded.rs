//! Tests with a slow member, and with clients that stall or compete.

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use balsa_harness::gateway::{FILL_BYTES, number, range, stall};
use balsa_harness::http::{Connection, Request};
use balsa_harness::keys::KeyFiles;
use balsa_wire::base64::encode;
use balsa_wire::cluster::MembershipKind;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

const ETCD: [&str; 2] = ["--etcd-listen", OWN_ADDRESS];

fn post<'a>(path: &'a str, body: &'a str) -> Request<'a> {
    Request { method: "POST", ..Request::put(path, body) }
}

/// Renews and then revokes two leases, one in each API.
async fn renew_and_revoke(cluster: &Cluster, [http, etcd]: [u64; 2]) -> Outcome<()> {
    cluster.request_ok(0, post(&format!("/v1/leases/{http}/keepalive"), "")).await?;
    cluster
        .request_ok(0, Request { method: "DELETE", ..Request::get(&format!("/v1/leases/{http}")) })
        .await?;
    let lease = json!({"ID": etcd.to_string()});
    assert_eq!(cluster.etcd(0, "lease/keepalive", &lease).await?["result"]["TTL"], "600");
    cluster.etcd(0, "lease/revoke", &lease).await.map(drop)
}

async fn grant_two(cluster: &Cluster) -> Outcome<[u64; 2]> {
    let grant =
        async || Outcome::Ok(number(&cluster.etcd(0, "lease/grant", &json!({"TTL": 600})).await?["ID"]));
    Ok([grant().await?, grant().await?])
}

/// The log archive is disabled, because the leader would fill it instead of throttling writes.
#[tokio::test]
async fn during_a_slow_snapshot_the_learner_does_not_vote_and_only_large_writes_are_throttled() -> Outcome<()>
{
    let limits = "--overlay-bytes 4MiB --log-segment-bytes 9MiB --log-margin-bytes 9MiB --log-hold-bytes 24MiB \
                  --snapshot-bytes-per-second 64KiB --log-archive-bytes 0";
    let mut cluster = Cluster::start(1, &limits.split(' ').chain(ETCD).collect::<Vec<_>>()).await?;
    let leases = grant_two(&cluster).await?;
    while cluster.status(0).await?.first_index == 1 {
        cluster.fill("k", 8).await?;
    }
    cluster.join(0)?;
    cluster.wait_for_log(0, "a snapshot is being sent").await?;
    let large = json!({"value": "x".repeat(1_000_000)}).to_string();
    eventually("writes to be throttled", WAIT_TIMEOUT, async || {
        Ok(cluster
            .request(0, Request::put("/large", &large))
            .await
            .unwrap()
            .text()
            .contains("throttled")
            .then_some(()))
    })
    .await?;
    renew_and_revoke(&cluster, leases).await?;
    cluster.request_ok(0, Request::put("/small", r#"{"value":1}"#)).await?;
    assert_eq!(cluster.status(0).await?.members[1].membership, MembershipKind::Learner);
    Ok(())
}

#[tokio::test]
async fn renewals_releases_and_administration_pass_the_connection_limit() -> Outcome<()> {
    let cluster = Cluster::start(1, &[ETCD, ["--connections-max", "7"]].concat()).await?;
    let leases = grant_two(&cluster).await?;
    let mut open = Vec::new();
    eventually("all connections to be taken", WAIT_TIMEOUT, async || {
        let mut connection = Connection::new(cluster.address(0));
        if connection
            .send(Request::get("/a"), WAIT_TIMEOUT)
            .await
            .is_ok_and(|response| response.status == 404)
        {
            open.push(connection);
        }
        Ok((open.len() == 7).then_some(()))
    })
    .await?;
    assert_eq!(cluster.request(0, Request::get("/a")).await.unwrap().status, 503);
    renew_and_revoke(&cluster, leases).await?;
    cluster.request_ok(0, post("/v1/compact", r#"{"revision":1}"#)).await.map(drop)
}

#[tokio::test]
async fn progress_at_shutdown_does_not_skip_the_events_of_a_watch_that_is_behind() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[ETCD, ["--drain-timeout-ms", "60000"]].concat()).await?;
    cluster.fill("k", 60).await?;
    let mut behind = range("k");
    behind["start_revision"] = json!(1);
    let requests = [
        json!({"create_request": range("idle")}),
        json!({"create_request": behind}),
        json!({"progress_request": {}}),
    ];
    let stream = stall(
        &cluster.etcd_address(0)?,
        "POST /v3/watch",
        &requests.map(|request| request.to_string()).concat(),
    )
    .await?;
    cluster.process(0).signal(Signal::TERM)?;
    eventually("the port to close", WAIT_TIMEOUT, async || {
        Ok(Connection::open(cluster.address(0)).await.err())
    })
    .await?;
    let (mut lines, mut received, mut has_error) = (BufReader::new(stream).lines(), 0, false);
    while let Some(line) = lines.next_line().await.unwrap() {
        let Ok(line) = serde_json::from_str::<Value>(&line) else { continue };
        let (result, revision) = (&line["result"], number(&line["result"]["header"]["revision"]));
        has_error = line["error"].is_object();
        if result["events"].is_array() {
            received = revision;
        } else if result["created"].is_null() && result["watch_id"].is_string() {
            assert!(revision <= received, "progress to {revision} after events up to {received}");
        }
    }
    assert!(has_error && received < 60, "the stream must end during the catch-up, but reached {received}");
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads the node's memory use from /proc")]
async fn stalled_watchers_share_a_large_revision_and_each_gets_all_of_it() -> Outcome<()> {
    const VALUES: usize = 40;
    let mut cluster = Cluster::start(1, &ETCD).await?;
    cluster.fill("k", VALUES).await?;
    cluster.etcd(0, "kv/deleterange", &range("k")).await?;
    cluster.request_ok(0, Request::get("/v1/backup")).await?;
    let before = cluster.process(0).anonymous_bytes()?;
    let (mut watch, mut streams) = (range("k"), Vec::new());
    (watch["start_revision"], watch["prev_kv"]) = (json!(VALUES + 1), json!(true));
    for _ in 0..12 {
        streams.push(
            stall(&cluster.etcd_address(0)?, "POST /v3/watch", &json!({"create_request": watch}).to_string())
                .await?,
        );
    }
    eventually("all watchers to load the revision", WAIT_TIMEOUT, async || {
        Ok((cluster.metric(0, "balsa_watch_events_total").await? == 12 * VALUES as u64).then_some(()))
    })
    .await?;
    let grown = cluster.process(0).anonymous_bytes()?.saturating_sub(before);
    assert!(grown < 8 * (VALUES * FILL_BYTES) as u64, "the node grew by {grown} bytes");
    let mut lines = BufReader::new(streams.swap_remove(5)).lines();
    let response = loop {
        match serde_json::from_str::<Value>(&lines.next_line().await.unwrap().unwrap()) {
            Ok(line) if line["result"]["created"].is_null() => break line,
            _ => {}
        }
    };
    assert_eq!(response["result"]["events"].as_array().unwrap().len(), VALUES);
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_serializable_read_on_a_follower_sees_the_write_before_it() -> Outcome<()> {
    let cluster = Cluster::start_on(balsa_harness::cluster::Disks::Faulty, 3, &ETCD).await?;
    let follower = (cluster.wait_for_leader(&[0, 1, 2]).await? + 1) % 3;
    cluster.disk(follower).stall(std::time::Duration::from_millis(50))?;
    let mut connection = Connection::new(&cluster.etcd_address(follower)?);
    let (put, get) = (
        json!({"key": encode(b"k")}).to_string(),
        json!({"key": encode(b"k"), "serializable": true}).to_string(),
    );
    for round in 1..=20 {
        assert!(connection.send(post("/v3/kv/put", &put), WAIT_TIMEOUT).await.unwrap().is_success());
        let read: Value = connection.send(post("/v3/kv/range", &get), WAIT_TIMEOUT).await.unwrap().json()?;
        assert_eq!(number(&read["kvs"][0]["version"]), round);
    }
    Ok(())
}

#[tokio::test]
async fn concurrent_role_edits_all_take_effect() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let cluster = Cluster::start(1, &["--cluster-key", keys.key().to_str().unwrap()]).await?;
    let (cli, token) = (binary::cli()?, keys.admin_token()?);
    let start = |arguments: &str| {
        let mut command = tokio::process::Command::new(&cli);
        command.env("BALSA_TOKEN", &token).args([
            "--endpoints",
            cluster.address(0),
            "--timeout",
            "30s",
            "role",
        ]);
        command.args(arguments.split(' ')).stdout(std::process::Stdio::null()).spawn().unwrap()
    };
    assert!(
        start("put shop --allow a/=read --member a --member b --member c").wait().await.unwrap().success()
    );
    let edits = [
        "remove-member shop a",
        "add-member shop x",
        "remove-member shop b",
        "add-member shop y",
        "put shop --allow b/=read",
    ];
    for mut edit in edits.map(start) {
        assert!(edit.wait().await.unwrap().success());
    }
    let admin = keys.administrator(cluster.address(0))?.build().unwrap();
    let (roles, version) = admin.roles_with_version().await.unwrap();
    let mut shop = roles.roles.into_iter().find(|role| role.role == "shop").unwrap();
    shop.members.sort();
    assert_eq!((shop.members.concat().as_str(), shop.allow[0].prefix.as_str()), ("cxy", "b/"));

    admin.delete_role("shop").await.unwrap();
    let outdated = balsa_wire::access::PutRole { allow: shop.allow, members: shop.members };
    let error = admin.put_role_if("shop", &outdated, &version).await.unwrap_err();
    assert_eq!(error.cause().code(), Some(balsa_wire::problem::Code::PreconditionFailed));
    Ok(())
}
