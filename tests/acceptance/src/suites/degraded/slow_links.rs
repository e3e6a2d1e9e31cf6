//! Members in different regions: every node serves reads and writes, and a burst of large writes costs no
//! lease.

use super::holders::Holders;
use balsa_harness::cluster::{Cluster, Disks, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::nemesis::link::LinkState;
use balsa_harness::nemesis::network::Network;
use futures_util::future::join_all;
use std::time::{Duration, Instant};

/// The lease outlasts the longest timeout of a request, but not the burst's transmission.
const TTL: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND: u32 = 1_500_000;
const BURST_WRITES: usize = 30;
/// One value takes longer to cross a link than the shortest election timeout.
const VALUE_BYTES: usize = 1_000_000;

/// Runs each combination of a cluster size and a round-trip time, and returns their number.
pub(super) async fn run(quick: bool) -> Outcome<usize> {
    let all = [(3, 500), (5, 150), (3, 30), (3, 150), (5, 30), (5, 500)];
    let cases = if quick { &all[..2] } else { &all };
    for &(size, round_trip_ms) in cases {
        let cluster = Cluster::start_in(Network::make(size).await?, Disks::Normal, size, &[]).await?;
        let written = cluster.explain(run_on(&cluster, Duration::from_millis(round_trip_ms)).await)?;
        println!(
            "  {size} members, round trips of {round_trip_ms} ms: {written} large writes, no lease lost"
        );
    }
    let cluster = Cluster::start_in(Network::make(3).await?, Disks::Normal, 3, &[]).await?;
    cluster.explain(replace_trickling_leader(&cluster).await)?;
    Ok(cases.len())
}

/// Checks that the followers replace a leader that would take 50 s to send them one value.
async fn replace_trickling_leader(cluster: &Cluster) -> Outcome<()> {
    let mut followers = cluster.running();
    let leader = cluster.wait_for_leader(&followers).await?;
    followers.retain(|node| *node != leader);
    for follower in &followers {
        cluster
            .network()?
            .link(leader, *follower)
            .set(LinkState { bytes_per_second: Some(20_000), ..LinkState::default() });
    }
    let put = cluster.request(leader, Request::put("/large", &large_body())).await;
    ensure(!put.is_ok_and(|response| response.is_success()), || "the links are not slow".into())?;
    eventually("a write at a follower", TTL, async || {
        Ok(cluster.request_ok(followers[0], Request::put("/small", r#"{"value":1}"#)).await.ok().map(drop))
    })
    .await
}

fn large_body() -> String {
    format!(r#"{{"value":"{}"}}"#, "x".repeat(VALUE_BYTES))
}

async fn run_on(cluster: &Cluster, round_trip: Duration) -> Outcome<usize> {
    let nodes = cluster.running();
    let etcd_addresses: Vec<String> =
        nodes.iter().map(|node| cluster.etcd_address(*node)).collect::<Outcome<_>>()?;
    let holders = Holders::start(&cluster.addresses(), &etcd_addresses, TTL).await?;
    let slow =
        LinkState { delay: round_trip / 2, bytes_per_second: Some(BYTES_PER_SECOND), ..LinkState::default() };
    for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(|to| (*from, *to))) {
        cluster.network()?.link(from, to).set(slow);
    }
    for node in &nodes {
        cluster.request_ok(*node, Request::put("/small", r#"{"value":1}"#)).await?;
        cluster.request_ok(*node, Request::get("/small")).await?;
    }
    let (body, started, mut written) = (large_body(), Instant::now(), 0);
    while started.elapsed() < 2 * TTL {
        let addresses = nodes.iter().cycle().take(BURST_WRITES).map(|node| cluster.address(*node));
        let responses =
            join_all(addresses.map(|address| send(address, Request::put("/large", &body), WAIT_TIMEOUT)))
                .await;
        written += responses.iter().flatten().filter(|response| response.is_success()).count();
    }
    holders.check().await?;
    ensure(written > 0, || "no large write succeeded".into())?;
    Ok(written)
}
