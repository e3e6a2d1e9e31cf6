//! Tests of finding and repairing a damaged store.

use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::damage::{SHORT_LOG, flip_bit, flip_bit_at};
use balsa_harness::failure::Outcome;
use balsa_harness::gateway::{call, range};
use balsa_harness::http::{Request, StreamingResponse};
use balsa_wire::cluster::ClusterAnswer;
use balsa_wire::verdict::Tone;
use serde_json::json;
use std::process::Command;

const REPAIRED: &str = "the store is repaired";

/// Starts a cluster with some values in the tables of every node.
async fn flushed_cluster(size: usize, arguments: &[&str]) -> Outcome<Cluster> {
    let cluster = Cluster::start(size, &[&["--etcd-listen", OWN_ADDRESS], arguments].concat()).await?;
    cluster.fill("k", 3).await?;
    cluster.read_everything().await?;
    Ok(cluster)
}

#[tokio::test]
async fn the_scrub_finds_damage_on_a_leader_that_the_quorum_needs() -> Outcome<()> {
    let mut cluster = flushed_cluster(3, &["--scrub-interval-ms", "1000"]).await?;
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
    cluster.read_everything().await?;
    cluster.wait_until_digests_agree().await?;
    assert_eq!(cluster.metric(leader, "balsa_store_repairs_total").await?, 1);
    assert_eq!(cluster.identity(leader).await?, identity);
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
        let problem = if node == start { "unreadable" } else { "damaged" };
        cluster.wait_for_log(node, &format!("{} is {problem}", file.display())).await?;
        cluster.wait_for_log(node, REPAIRED).await?;
        cluster.kill(node)?;
        cluster.restart(node)?;
        cluster.wait_until_all_are_ready().await?;
        cluster.wait_until_digests_agree().await?;
    }
    cluster.read_everything().await
}

#[tokio::test]
async fn a_store_that_is_older_than_its_log_is_repaired() -> Outcome<()> {
    let mut cluster = flushed_cluster(3, &SHORT_LOG).await?;
    let data = cluster.process(0).spec().data.clone();
    let (state, earlier) = (data.join("state"), data.with_extension("earlier"));

    cluster.kill(0)?;
    assert!(Command::new("cp").arg("-a").args([&state, &earlier]).status().unwrap().success());
    cluster.restart(0)?;
    cluster.wait_until_all_are_ready().await?;
    cluster.release_logs().await?;

    cluster.kill(0)?;
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(&earlier, &state).unwrap();
    cluster.restart(0)?;
    cluster.wait_for_log(0, "but the log begins only after").await?;
    cluster.wait_for_log(0, REPAIRED).await?;
    cluster.wait_until_digests_agree().await?;
    cluster.read_everything().await
}

#[tokio::test]
async fn without_an_intact_copy_nothing_is_deleted_and_status_says_what_to_do() -> Outcome<()> {
    let mut cluster = flushed_cluster(1, &[["--scrub-interval-ms", "1000"], SHORT_LOG].concat()).await?;
    cluster.release_logs().await?;
    let file = cluster.largest_table(0)?;
    flip_bit(&file)?;
    let outlook = eventually("status to show the damage", WAIT_TIMEOUT, async || {
        let outlook: ClusterAnswer = cluster.request_ok(0, Request::get("/v1/cluster")).await?.json()?;
        Ok((outlook.verdict.tone == Tone::Bad).then_some(outlook))
    })
    .await?;
    assert!(outlook.findings[0].sentence.contains("No member has an intact store"), "{outlook:?}");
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

#[tokio::test]
async fn a_complete_log_rebuilds_the_only_store() -> Outcome<()> {
    let mut cluster = flushed_cluster(1, &["--scrub-interval-ms", "1000"]).await?;
    cluster.request_ok(0, Request::put("/unflushed", r#"{"value":1}"#)).await?;
    let before = cluster.status(0).await?.store;
    flip_bit(&cluster.largest_table(0)?)?;
    cluster.wait_for_log(0, "the store was rebuilt from the log").await?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(cluster.status(0).await?.store, before);

    // A store that is too damaged to open is rebuilt too.
    cluster.kill(0)?;
    std::fs::remove_file(cluster.largest_table(0)?).unwrap();
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(cluster.status(0).await?.store.digest, before.digest);
    cluster.read_everything().await
}

#[tokio::test]
async fn an_intact_learner_takes_over_from_the_only_voter() -> Outcome<()> {
    let mut cluster = flushed_cluster(1, &["--scrub-interval-ms", "1000"]).await?;
    flip_bit(&cluster.largest_table(0)?)?;
    cluster.wait_for_log(0, "the store is damaged").await?;
    let learner = cluster.join(0)?;
    cluster.wait_for_voters(0, 2).await?;
    cluster.wait_until_all_are_ready().await?;
    for node in [0, learner] {
        assert_eq!(cluster.etcd(node, "kv/range", &range("k")).await?["count"], "3");
    }
    Ok(())
}

#[tokio::test]
async fn the_scrub_repairs_the_files_that_only_a_start_reads() -> Outcome<()> {
    let mut cluster = flushed_cluster(1, &["--scrub-interval-ms", "1000"]).await?;
    let data = cluster.process(0).spec().data.clone();
    cluster.request_ok(0, Request::put("/unflushed", r#"{"value":1}"#)).await?;
    for name in [
        "identity.json",
        "incarnation",
        "state/version",
        "state/keyspaces/0/tables/0",
        "state/keyspaces/1/current",
    ] {
        let (path, content) = (data.join(name), std::fs::read(data.join(name)).unwrap());
        flip_bit(&path)?;
        let is_repaired = async || Ok(std::fs::read(&path).is_ok_and(|found| found == content).then_some(()));
        eventually(&format!("{name} to be repaired"), WAIT_TIMEOUT, is_repaired).await?;
    }
    let (record, segment) = (data.join("installing.snapshot"), data.join("log/0000000000000001.log"));
    std::fs::write(&record, b"\xff").unwrap();
    flip_bit_at(&segment, 4096 + 70)?;
    let are_gone = async || Ok((!record.exists() && !segment.exists()).then_some(()));
    eventually("the damaged files to be deleted", WAIT_TIMEOUT, are_gone).await?;

    let identity = cluster.identity(0).await?;
    cluster.kill(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(cluster.identity(0).await?, identity);
    cluster.request_ok(0, Request::get("/unflushed")).await?;
    cluster.read_everything().await
}
