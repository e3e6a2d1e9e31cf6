//! Tests of finding and repairing a damaged store.

use balsa_tests::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_tests::damage::flip_bit;
use balsa_tests::failure::Outcome;
use balsa_tests::gateway::{call, range};
use balsa_tests::http::{Request, StreamingResponse};
use balsa_wire::verdict::{Outlook, Tone};
use serde_json::json;

const REPAIRED: &str = "the store is repaired";

/// Starts a cluster with some values in the tables of every node.
async fn flushed_cluster(size: usize, arguments: &[&str]) -> Outcome<Cluster> {
    let cluster = Cluster::start(size, &[&["--etcd-listen", OWN_ADDRESS], arguments].concat()).await?;
    cluster.fill("k", 3).await?;
    read_everything(&cluster).await?;
    Ok(cluster)
}

/// Takes a backup from every running node, which flushes its store and reads every row.
async fn read_everything(cluster: &Cluster) -> Outcome<()> {
    for node in cluster.running() {
        cluster.request_ok(node, Request::get("/v1/backup")).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_scrub_finds_damage_on_a_leader_that_the_quorum_needs() -> Outcome<()> {
    let mut cluster = flushed_cluster(3, &["--scrub-interval-ms", "1000", "--feature-level", "1"]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let identity = cluster.identity(leader).await?;
    cluster.kill((leader + 1) % 3)?;
    let mut watch =
        StreamingResponse::open(cluster.address(leader), Request::get("/v1/watch?prefix="), WAIT_TIMEOUT)
            .await
            .unwrap();
    let file = cluster.largest_table(leader)?;
    flip_bit(&file)?;
    cluster.wait_for_log(leader, &format!("{} is damaged", file.display())).await?;
    cluster.wait_for_log(leader, REPAIRED).await?;
    let mut last = None;
    while let Some(chunk) = watch.next(WAIT_TIMEOUT).await {
        last = Some(chunk);
    }
    assert!(last.unwrap().ends_with(b"store is damaged\n\n"));
    cluster.wait_until_ready(leader).await?;
    read_everything(&cluster).await?;
    cluster.wait_until_digests_agree().await?;
    assert_eq!(cluster.metric(leader, "balsa_store_repairs_total").await?, 1);
    assert_eq!((cluster.identity(leader).await?, cluster.status(leader).await?.feature_level), (identity, 1));
    eventually("the damaged file to be deleted", WAIT_TIMEOUT, async || Ok((!file.exists()).then_some(())))
        .await
}

#[tokio::test]
async fn damage_that_a_read_or_a_write_or_the_start_meets_is_repaired() -> Outcome<()> {
    let mut cluster = flushed_cluster(3, &["--scrub-interval-ms", "0"]).await?;
    let (read, start, write) = (0, 1, 2);
    for node in [read, start, write] {
        cluster.kill(node)?;
        let file = cluster.largest_table(node)?;
        if node == start {
            std::fs::remove_file(&file).unwrap()
        } else {
            flip_bit(&file)?
        }
        cluster.wait_for_leader(&cluster.running()).await?;
        cluster.restart(node)?;
        cluster.wait_until_ready(node).await?;
        if node == read {
            assert_eq!(call(&cluster.etcd_address(node)?, "kv/range", &range("k")).await?.status, 503);
        } else if node == write {
            let mut delete = range("k");
            delete["prev_kv"] = json!(true);
            assert_eq!(cluster.etcd(read, "kv/deleterange", &delete).await?["deleted"], "3");
        }
        cluster.wait_for_log(node, &format!("{} is damaged", file.display())).await?;
        cluster.wait_for_log(node, REPAIRED).await?;
        cluster.kill(node)?;
        cluster.restart(node)?;
        cluster.wait_until_all_are_ready().await?;
        cluster.wait_until_digests_agree().await?;
    }
    read_everything(&cluster).await
}

#[tokio::test]
async fn without_an_intact_copy_nothing_is_deleted_and_status_says_what_to_do() -> Outcome<()> {
    let mut cluster = flushed_cluster(1, &["--scrub-interval-ms", "1000"]).await?;
    let file = cluster.largest_table(0)?;
    flip_bit(&file)?;
    let outlook = eventually("status to show the damage", WAIT_TIMEOUT, async || {
        let outlook: Outlook = cluster.request_ok(0, Request::get("/v1/cluster")).await?.json()?;
        Ok((outlook.verdict.tone == Tone::Bad).then_some(outlook))
    })
    .await?;
    assert!(outlook.findings[0].sentence.contains("restore a backup"), "{outlook:?}");
    assert_eq!(cluster.metric(0, "balsa_store_damaged").await?, 1);
    assert_eq!(cluster.etcd(0, "maintenance/alarm", &json!({})).await?["alarms"][0]["alarm"], "CORRUPT");
    let reads = ["/readyz", "/v1/kv/k/0", "/v1/kv/k/0?consistency=stale", "/v1/backup", "/v1/watch?prefix="]
        .map(Request::get);
    for request in reads.into_iter().chain([Request::put("/a", r#"{"value":1}"#)]) {
        let response = cluster.request(0, request).await.unwrap();
        assert!(response.status == 503 && response.text().contains("is damaged"), "{}", response.text());
    }
    cluster.kill(0)?;
    assert!(cluster.repair(0, "recover", &[]).await.unwrap_err().0.contains("is damaged"));
    cluster.repair(0, "recover", &["--allow-damage"]).await?;
    flip_bit(&file)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(cluster.etcd(0, "kv/range", &range("k")).await?["count"], "3");
    Ok(())
}
