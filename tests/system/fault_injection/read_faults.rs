//! Tests of read errors, passing and lasting. Afterwards, the member must behave like any other.

use crate::advice::wait_until_healthy;
use balsa_harness::cluster::{Cluster, Disks, OWN_ADDRESS, WAIT_TIMEOUT};
use balsa_harness::damage::SHORT_LOG;
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::gateway::range;
use balsa_harness::http::{Request, StreamingResponse};
use balsa_wire::kv::Item;
use serde_json::json;

const DAMAGED: &str = "balsa_store_damaged";
const REPAIRS: &str = "balsa_store_repairs_total";

/// Starts a cluster whose values are only in its tables, and not in its logs.
async fn start(size: usize, scrub_interval_ms: &str) -> Outcome<Cluster> {
    let arguments = [["--etcd-listen", OWN_ADDRESS], ["--scrub-interval-ms", scrub_interval_ms], SHORT_LOG];
    let cluster = Cluster::start_on(Disks::Faulty, size, &arguments.concat()).await?;
    cluster.fill("k", 3).await?;
    cluster.read_everything().await?;
    cluster.release_logs().await?;
    Ok(cluster)
}

/// Checks that a node is reported as healthy, serves reads, watches and backups, and does a leader's work.
async fn behaves_like_any_other(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    cluster.wait_until_all_are_ready().await?;
    wait_until_healthy(cluster, node).await?;
    assert_eq!(cluster.metric(node, DAMAGED).await?, 0);
    assert_eq!(cluster.etcd(node, "maintenance/alarm", &json!({})).await?["alarms"], json!(null));
    assert_eq!(cluster.etcd(node, "kv/range", &range("k")).await?["count"], "3");

    cluster.transfer_leadership_to(node, node).await?;
    let watch =
        StreamingResponse::open(cluster.address(node), Request::get("/v1/watch?prefix=brief"), WAIT_TIMEOUT);
    let mut watch = watch.await.context("watch")?;
    cluster.request_ok(node, Request::put("/v1/kv/brief?ttl=2s", r#"{"value":1}"#)).await?;
    let mut events = String::new();
    while !events.contains("event: delete") {
        let chunk =
            watch.next(WAIT_TIMEOUT).await.unwrap_or_else(|| panic!("the key does not expire: {events}"));
        events += &String::from_utf8_lossy(&chunk);
    }
    cluster.read_everything().await?;
    cluster.wait_until_digests_agree().await.map(drop)
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn read_errors_on_all_nodes_pass_without_an_operator_or_a_write() -> Outcome<()> {
    let mut cluster = start(3, "1000").await?;
    cluster.request_ok(0, Request::put("/unflushed", r#"{"value":1}"#)).await?;
    let pids = cluster.pids();
    for _ in 0..2 {
        (0..3).try_for_each(|node| cluster.disk(node).fail_reads())?;
        for node in 0..3 {
            cluster.wait_for_metric(node, DAMAGED, 1).await?;
            cluster.wait_for_log(node, "is unreadable").await?;
        }
        (0..3).try_for_each(|node| cluster.disk(node).heal())?;
        cluster.wait_until_all_are_ready().await?;
    }
    for node in 0..3 {
        cluster.request_ok(node, Request::get("/unflushed")).await?;
    }
    assert_eq!(cluster.pids(), pids);
    let follower = (cluster.wait_for_leader(&[0, 1, 2]).await? + 1) % 3;
    behaves_like_any_other(&mut cluster, follower).await
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_write_that_meets_a_read_error_is_applied_once() -> Outcome<()> {
    let mut cluster = start(1, "0").await?;
    cluster.restart_gracefully(0).await?; // empties the caches
    cluster.disk(0).fail_reads()?;
    // The first operation is applied in memory before the second one needs the disk.
    let body =
        json!({"then": [{"put": {"key": "count", "value": 1}}, {"delete": {"key": "released"}}]}).to_string();
    let headers = &[("Idempotency-Key", "once"), ("Content-Type", "application/json")];
    let txn = Request { method: "POST", path: "/v1/txn", headers, body: &body };
    assert!(!cluster.request(0, txn).await.context("write")?.is_success());
    cluster.wait_for_metric(0, DAMAGED, 1).await?;
    cluster.disk(0).heal()?;
    cluster.wait_until_ready(0).await?;
    cluster.request_ok(0, txn).await?;
    assert_eq!(cluster.request_ok(0, Request::get("/count")).await?.json::<Item>()?.version, 1);

    let before = cluster.status(0).await?.store;
    cluster.kill(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(cluster.status(0).await?.store.digest, before.digest);
    behaves_like_any_other(&mut cluster, 0).await
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_store_that_is_unreadable_at_startup_opens_later() -> Outcome<()> {
    let mut cluster = start(1, "1000").await?;
    cluster.request_ok(0, Request::put("/unflushed", r#"{"value":1}"#)).await?;
    cluster.kill(0)?;
    cluster.disk(0).fail_reads()?;
    cluster.restart(0)?;
    cluster.wait_for_log(0, "is unreadable").await?;
    cluster.disk(0).heal()?;
    cluster.wait_until_ready(0).await?;
    cluster.request_ok(0, Request::get("/unflushed")).await?;
    behaves_like_any_other(&mut cluster, 0).await
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn tables_that_are_missing_for_a_moment_cause_no_outage() -> Outcome<()> {
    let mut cluster = start(1, "1000").await?;
    let tables = cluster.largest_table(0)?.parent().unwrap().to_owned();
    let away = cluster.process(0).spec().data.with_extension("away");
    std::fs::rename(&tables, &away).unwrap();
    cluster.wait_for_metric(0, DAMAGED, 1).await?;
    std::fs::rename(&away, &tables).unwrap();
    behaves_like_any_other(&mut cluster, 0).await
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_lasting_read_error_is_repaired_from_another_member_every_time() -> Outcome<()> {
    let mut cluster = start(3, "1000").await?;
    // The node is a follower the first time, and the leader the second time.
    let node = (cluster.wait_for_leader(&[0, 1, 2]).await? + 1) % 3;
    for repairs in 1..=2 {
        let table = cluster.largest_table(node)?;
        cluster.disk(node).fail_reads_of(&table)?;
        cluster.wait_for_metric(node, REPAIRS, repairs).await?;
        behaves_like_any_other(&mut cluster, node).await?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn a_table_that_was_written_in_short_writes_passes_the_scrub() -> Outcome<()> {
    let mut cluster = start(1, "1000").await?;
    cluster.disk(0).shorten_writes()?;
    cluster.fill("short", 3).await?;
    cluster.read_everything().await?;
    cluster.kill(0)?;
    // The dry run of a recovery verifies every table as the scrub does.
    cluster.repair(0, "recover", &[]).await.map(drop)
}
