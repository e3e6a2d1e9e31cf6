//! The acceptance test `degraded`: pairs of partial faults, each on a new cluster that keeps its quorum, and
//! slow links.
//!
//! The clients of the nemesis record a history through both APIs, while `Holders` keep locks and leases. The
//! history must be linearizable and the watches complete. No holder may lose anything, memory must stay
//! within its bound, and status must show each fault and then recover.

mod faults;
mod holders;
mod slow_links;

use crate::verdict::{mib, thousands};
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks, OWN_ADDRESS, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::gateway::{number, range};
use balsa_harness::nemesis::clients::{Clients, Rate};
use balsa_harness::nemesis::verify::verify;
use balsa_harness::random::Random;
use balsa_harness::threading;
use faults::{Fault, Injected, is_healthy};
use holders::Holders;
use std::time::{Duration, Instant};

/// The number of large values in each of two directories. They are deleted before the clients start, and stay
/// in the history.
const BALLAST_VALUES: usize = 48;
/// Small limits, with which the ballast stands for a store of some GiB.
const LIMITS: [[&str; 2]; 6] = [
    ["--disk-headroom-bytes", "32MiB"],
    ["--etcd-listen", OWN_ADDRESS],
    ["--overlay-bytes", "4MiB"],
    ["--log-segment-bytes", "9MiB"],
    ["--log-margin-bytes", "9MiB"],
    ["--log-hold-bytes", "64MiB"],
];
/// The bound of `docs/reference/sizing.md` for these limits: a small store, the retained log, writes in
/// flight, the history index, unread responses and watch events.
const MEMORY_BYTES_MAX: u64 = (103 + 64 + 72 + 16 + 288 + 192) << 20;
/// The time to live of every lease.
const TTL: Duration = Duration::from_secs(5);
/// The shortest time for which a pair of faults lasts.
const FAULT_TIME: Duration = TTL.saturating_mul(2);
/// The time within which the cluster must be healthy after the faults, which includes the rest of a slow
/// snapshot.
const RECOVERY: Duration = Duration::from_secs(120);

/// The arguments of `degraded`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The seed that chooses the pairs and the faulty nodes
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of voters. A pair of faults that takes two voters out gets at least five
    #[arg(long, default_value_t = 3)]
    voters: usize,
}

struct Figures {
    operations: usize,
    events: usize,
    peak_bytes: u64,
    /// The number of terms that began during the faults.
    elections: u64,
}

/// Runs the `degraded` test, and returns its figures.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let links = slow_links::run(quick).await?;
    let mut random = Random::new(arguments.seed);
    let mut faults = Fault::ALL.to_vec();
    faults.sort_by_cached_key(|_| random.draw());
    let count = faults.len();
    let pairs: Vec<[usize; 2]> = if quick {
        (0..count).step_by(2).map(|first| [first, (first + 1) % count]).collect()
    } else {
        (0..count).flat_map(|first| (first + 1..count).map(move |second| [first, second])).collect()
    };
    let mut passed = Vec::new();
    for (number, pair) in (arguments.seed..).zip(&pairs) {
        let client_threads = threading::client_threads(number);
        let (mut pair, started) = (pair.map(|index| faults[index]), Instant::now());
        pair.sort();
        match run_pair(pair, arguments.voters, client_threads, random.fork()).await {
            Ok(figures @ Figures { operations, events, peak_bytes, elections }) => {
                println!(
                    "  {pair:?}, {client_threads} client threads: {operations} operations, {events} watch events, {elections} elections, {}, {:.0?}",
                    mib(peak_bytes),
                    started.elapsed()
                );
                passed.push(figures);
            }
            Err(failure) => println!("  {pair:?}, {client_threads} client threads, failed: {failure}"),
        }
    }
    let (seed, pairs) = (arguments.seed, pairs.len());
    ensure(passed.len() == pairs, || {
        format!("{} of {pairs} pairs of faults failed with seed {seed}", pairs - passed.len())
    })?;
    Ok(format!(
        "{links} clusters on slow links; seed {seed}, {pairs} pairs of faults, {} linearizable operations, {} watch events, {} elections, no lease lost, at most {} (limit {})",
        thousands(passed.iter().map(|figures| figures.operations as u64).sum()),
        thousands(passed.iter().map(|figures| figures.events as u64).sum()),
        passed.iter().map(|figures| figures.elections).sum::<u64>(),
        mib(passed.iter().map(|figures| figures.peak_bytes).max().unwrap_or(0)),
        mib(MEMORY_BYTES_MAX),
    ))
}

async fn run_pair(pair: [Fault; 2], voters: usize, client_threads: &str, random: Random) -> Outcome<Figures> {
    let mut arguments = LIMITS.concat();
    arguments.extend(["--client-threads", client_threads]);
    if pair.contains(&Fault::SlowSnapshot) {
        arguments.extend(["--snapshot-bytes-per-second", "1536KiB"]);
    }
    // A released binary must fail because of its behaviour, not because of an unknown flag.
    let help = std::process::Command::new(binary::node()?)
        .args(["serve", "--help"])
        .output()
        .context("run the node")?;
    if String::from_utf8_lossy(&help.stdout).contains("--scrub-interval-ms") {
        arguments.extend(["--scrub-interval-ms", "8000"]);
    }
    let size = if pair == [Fault::FullDisk, Fault::GracefulStop] { voters.max(5) } else { voters };
    let disks = if pair.contains(&Fault::FullDisk) { Disks::Small } else { Disks::Faulty };
    let mut cluster = Cluster::start_on(disks, size, &arguments).await?;
    let outcome = run_on(&mut cluster, pair, random).await;
    cluster.explain(outcome)
}

async fn run_on(cluster: &mut Cluster, pair: [Fault; 2], mut random: Random) -> Outcome<Figures> {
    let mut revision = 0;
    for directory in ["a", "b"] {
        cluster.fill(directory, BALLAST_VALUES).await?;
        revision = number(&cluster.etcd(0, "kv/deleterange", &range(directory)).await?["header"]["revision"]);
    }
    cluster.wait_until_digests_agree().await?;
    let nodes = cluster.running();
    let etcd_addresses: Vec<String> =
        nodes.iter().map(|node| cluster.etcd_address(*node)).collect::<Outcome<_>>()?;
    let holders = Holders::start(&cluster.addresses(), &etcd_addresses, TTL).await?;
    let clients = Clients::start_at(
        cluster.addresses(),
        etcd_addresses,
        revision,
        Rate { clients: 10, per_second: 200 },
        &mut random,
    )?;

    // The faults hit different nodes. With three nodes, two of three draws include the leader.
    let first = cluster.wait_for_leader(&nodes).await? + random.below(nodes.len() as u64) as usize;
    let first_term = cluster.status(0).await?.term;
    let mut injected = Vec::new();
    for (fault, node) in pair.into_iter().zip(first..) {
        injected.push(Injected::start(cluster, fault, node % nodes.len(), revision).await?);
    }
    let (started, acknowledged) = (Instant::now(), clients.acknowledged());
    for fault in &injected {
        fault.check(cluster).await?;
    }
    tokio::time::sleep_until((started + FAULT_TIME).into()).await;
    holders.check().await?;
    ensure(clients.acknowledged() > acknowledged, || "no write succeeded during the faults".into())?;

    injected.into_iter().try_for_each(|fault| fault.heal(cluster))?;
    eventually("the cluster to be healthy", RECOVERY, async || {
        Ok(is_healthy(cluster, 0).await?.then_some(()))
    })
    .await?;
    cluster.wait_until_all_are_ready().await?;
    let elections = cluster.status(0).await?.term - first_term;
    holders.check().await?;
    drop(holders);
    let verified = verify(cluster, clients, &binary::scratch()?, "degraded", false).await?;
    let mut peak_bytes = 0;
    for node in cluster.running() {
        peak_bytes = peak_bytes.max(cluster.process(node).resident_bytes_peak()?);
        // A backup reads every row, so it fails on a store that status wrongly calls healthy.
        cluster.request_ok(node, balsa_harness::http::Request::get("/v1/backup")).await?;
    }
    ensure(peak_bytes <= MEMORY_BYTES_MAX, || {
        format!("a node used {}; the limit is {}", mib(peak_bytes), mib(MEMORY_BYTES_MAX))
    })?;
    Ok(Figures { operations: verified.operations, events: verified.heard, peak_bytes, elections })
}
