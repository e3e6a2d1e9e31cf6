//! Snapshots between real processes: a node joins far behind while writes continue, over connections that
//! break.

use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::load::{self, Keys, Operation};
use std::time::Duration;

const KEYS: u64 = 40_000;
/// The byte counts at which the proxy breaks the snapshot stream. It pauses the stream after the last break.
const CUTS: [u64; 2] = [3_000_000, 6_000_000];
const PAUSE_AT: u64 = 7_000_000;
/// Node settings that keep little history and log, so that a joining node needs a snapshot, and that send
/// snapshots slowly.
const SMALL: [&str; 12] = [
    "--value-bytes-max",
    "65536",
    "--overlay-bytes",
    "1048576",
    "--log-segment-bytes",
    "8394240",
    "--log-margin-bytes",
    "8394240",
    "--history-revisions",
    "1000",
    "--snapshot-bytes-per-second",
    "6000000",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_over_a_link_that_breaks_is_resumed_while_writes_go_on() -> Outcome<()> {
    // A high `--election-stretch-max` lets the leader of one or two voters keep leading even if a busy
    // machine stalls its disk for seconds.
    let mut cluster = Cluster::start(1, &[&SMALL[..], &["--election-stretch-max", "20"]].concat()).await?;
    let address = [cluster.address(0).to_string()];
    load::run(&address, 64, Operation::Put { round: 0 }, Keys::Each(0..KEYS)).await?;
    let first = cluster.metric(0, "balsa_log_first_index").await?;
    assert!(first > 1, "the log was not released, so no snapshot is needed");

    let (joined, proxy) = cluster.join_behind_proxy(0, &CUTS).await?;
    proxy.pause_bulk_at(Some(PAUSE_AT));
    let writing = {
        let address = address.clone();
        let overwrite = Keys::Random { below: KEYS, duration: Duration::from_secs(6) };
        tokio::spawn(async move { load::run(&address, 4, Operation::Put { round: 0 }, overwrite).await })
    };
    eventually("the snapshot to reach the pause", WAIT_TIMEOUT, async || {
        Ok((proxy.bulk_bytes() >= PAUSE_AT).then_some(()))
    })
    .await?;
    // The snapshot transfer cannot finish before these writes do, so the writes fail if a transfer blocks
    // them.
    load::run(&address, 4, Operation::Put { round: 0 }, Keys::Each(0..100)).await?;
    assert_eq!(cluster.metric(joined, "balsa_snapshots_in_progress{direction=\"in\"}").await?, 1);
    proxy.pause_bulk_at(None);
    cluster.wait_until_ready(joined).await?;
    writing.await.context("write during a snapshot")??;
    assert_eq!(proxy.cuts_left(), 0, "the link never broke");

    let (sent, received) = (
        cluster.metric(0, "balsa_snapshot_bytes_total{direction=\"out\"}").await?,
        cluster.metric(joined, "balsa_snapshot_bytes_total{direction=\"in\"}").await?,
    );
    assert!(received > 8_000_000, "{received} bytes are too few for two breaks in the middle");
    assert!(sent < received + received / 4, "{sent} bytes were sent for a snapshot of {received}");
    assert!(cluster.metric(0, "balsa_snapshots_total{event=\"resumed\"}").await? >= 2);
    assert_eq!(
        cluster.metric(0, "balsa_snapshots_total{event=\"sent\"}").await?,
        1,
        "more than one snapshot was sent"
    );
    assert_eq!(cluster.metric(joined, "balsa_snapshots_total{event=\"received\"}").await?, 1);
    assert_eq!(cluster.metric(0, "balsa_leader_changes_total").await?, 1, "there was an election");
    eventually("the snapshot transfer to end", WAIT_TIMEOUT, async || {
        let out = cluster.metric(0, "balsa_snapshots_in_progress{direction=\"out\"}").await?;
        Ok((out == 0).then_some(()))
    })
    .await?;
    cluster.wait_until_digests_agree().await?;
    let last = cluster.address(joined).to_string();
    load::run(&[last], 32, Operation::GetStale { round: 0 }, Keys::Each(0..KEYS)).await?;
    Ok(())
}
