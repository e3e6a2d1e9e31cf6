//! Part of `soak`: checks that expired keys do not leak memory on any node.
//!
//! The same keys expire in each round, so a node's resident memory must not grow between rounds. Before each
//! measurement, the test waits until no lease is left and makes each node flush its store. The remaining
//! memory varies by several MiB between nodes and between rounds. A leak would affect every node in every
//! round, because all apply the same entries, so the test evaluates the median node's average growth per
//! round.

use super::leases::gone;
use super::soak;
use crate::verdict::{mib, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Request, StreamingResponse};
use balsa_harness::load::{self, Keys, Operation};
use std::time::{Duration, Instant};

const NODES: usize = 3;
const ROUNDS: usize = 6;
/// The number of initial rounds in which memory may grow, because buffers and caches are still filling.
const WARM_UP_ROUNDS: usize = 3;
/// The number of connections that write keys.
const CONNECTIONS: usize = 96;
/// The count and size of filler writes, which together exceed the amount of log that a node retains.
const FILL: (usize, usize) = (12, 1 << 20);
/// The TTL of each key.
const TTL: Duration = Duration::from_secs(1);
/// How much the median node's memory may grow per round after the warm-up.
const GROWTH_BYTES_MAX: u64 = 3 << 20;
/// The number of consecutive unchanged samples after which memory counts as settled.
const LOOKS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A generous timeout for any request, and for memory to settle.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Lets keys expire in several rounds, and returns the measurements.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    let keys = if quick { 100_000 } else { 1_000_000 };
    disk::require_real()?;
    let mut cluster = Cluster::start(NODES, &soak::SMALL).await?;
    let outcome = run_on(&mut cluster, keys).await;
    cluster.explain(outcome)
}

async fn run_on(cluster: &mut Cluster, keys: u64) -> Outcome<String> {
    let addresses = cluster.addresses();
    let mut rounds = Vec::new();
    for round in 1..=ROUNDS {
        let put = load::run(&addresses, CONNECTIONS, Operation::PutWithTtl { ttl: TTL }, Keys::Each(0..keys))
            .await?;
        gone(cluster).await?;
        write_out(cluster).await?;
        let resident = settled(cluster).await?;
        println!(
            "round {round}: {} keys ended, written at {:.0}/s; resident {}",
            thousands(keys),
            put.per_second(),
            resident.map(mib).join(", ")
        );
        rounds.push(resident);
    }
    let (before, after) = (rounds[WARM_UP_ROUNDS - 1], rounds[ROUNDS - 1]);
    let mut growth: [u64; NODES] = std::array::from_fn(|node| after[node].saturating_sub(before[node]));
    growth.sort_unstable();
    let median = growth[NODES / 2] / (ROUNDS - WARM_UP_ROUNDS) as u64;
    let grew = format!("a node grows by {} per round (median)", mib(median));
    let figures = format!("{ROUNDS} times {} keys ended; {grew}", thousands(keys));
    ensure(median <= GROWTH_BYTES_MAX, || format!("{grew}, not {} at most", mib(GROWTH_BYTES_MAX)))?;
    Ok(figures)
}

/// Makes each node flush its store and truncate its log by starting a backup. The flushed memory is freed by
/// the next flush.
async fn write_out(cluster: &Cluster) -> Outcome<()> {
    let (count, bytes) = FILL;
    let value = format!(r#"{{"value":"{}"}}"#, "v".repeat(bytes - 100));
    for _ in 0..count {
        cluster.request_ok(0, Request::put("/v1/kv/last", &value)).await?;
    }
    for _ in 0..4 {
        cluster.request_ok(0, Request::put("/v1/kv/last", r#"{"value":1}"#)).await?;
        for node in 0..NODES {
            let began = Instant::now();
            loop {
                let backup =
                    StreamingResponse::open(cluster.address(node), Request::get("/v1/backup"), WAIT_TIMEOUT)
                        .await;
                let status = backup.context("begin a backup")?.status;
                if status == 200 {
                    break;
                }
                // A node streams at most two backups at a time, and takes a moment to notice that their
                // client has disconnected.
                ensure(status == 503 && began.elapsed() < WAIT_TIMEOUT, || {
                    format!("a backup of node {node} got the response {status}")
                })?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    Ok(())
}

/// Waits until each node's resident memory stops changing, and returns it.
async fn settled(cluster: &mut Cluster) -> Outcome<[u64; NODES]> {
    let (began, mut last, mut looks) = (Instant::now(), [0; NODES], 0);
    while looks < LOOKS {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut now = [0; NODES];
        for (node, bytes) in now.iter_mut().enumerate() {
            *bytes = cluster.process(node).resident_bytes()?;
        }
        let is_same = now.iter().zip(last).all(|(now, last)| now.abs_diff(last) < 64 << 10);
        (looks, last) = if is_same { (looks + 1, last) } else { (0, now) };
        ensure(began.elapsed() < WAIT_TIMEOUT, || format!("the nodes' memory does not settle: {now:?}"))?;
    }
    Ok(last)
}
