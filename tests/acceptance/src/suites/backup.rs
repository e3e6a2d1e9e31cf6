//! The `backup` test: takes backups under load from each node in turn, and restores the last one.
//!
//! The test compares put latency during a backup with the latency before the first backup, using medians over
//! several rounds. The baseline comes first because a backup affects the disk for some time afterwards. Then
//! the load stops, all nodes converge on one digest, and a final backup is restored. The new cluster must
//! have the same digest at the backup's index and the same value for every key.

use crate::verdict::{Verdict, median, mib, miss, thousands};
use balsa_harness::backup;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::load::{self, Keys, Latencies, Load, Operation, Pace, Workload};
use balsa_wire::backup::BackupAnswer;
use std::path::Path;
use std::time::{Duration, Instant};

const NODES: usize = 3;
/// The number of connections used to write and verify all keys.
const CONNECTIONS: usize = 192;
/// The longest time a backup may take, from the command to the complete file.
const DURATION_MAX: Duration = Duration::from_secs(10);
/// The rate of the puts whose latency is measured.
const PACE: Pace = Pace::Steady { per_second: 500.0 };
const WRITERS: usize = 16;
/// The pause after the initial load, which lets compaction finish and the disk become idle.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The arguments of `backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of keys [default: 1000000, quick: 50000]
    #[arg(long)]
    keys: Option<u64>,
    /// The number of put latency measurements, both with and without a running backup.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// Options of the `backup` test.
#[derive(Debug, Clone)]
struct Options {
    /// The number of keys to load before taking backups.
    keys: u64,
    /// How many times to measure puts with and without a backup.
    rounds: usize,
    /// The minimum duration of each measurement of put latency. With few keys, several backups run back to
    /// back to fill that time.
    span: Duration,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            keys: arguments.keys.unwrap_or(if quick { 50_000 } else { 1_000_000 }),
            rounds: arguments.rounds,
            span: Duration::from_secs(if quick { 3 } else { 5 }),
        }
    }
}

/// Runs the `backup` test, and returns the verdict on backup duration and put latency.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let cluster = Cluster::start(NODES, &[]).await?;
    let folder = tempfile::Builder::new().prefix("backup-").tempdir_in(balsa_harness::binary::scratch()?);
    let folder = folder.context("create a directory for backups")?;
    let outcome = run_on(&cluster, options, folder.path()).await;
    cluster.explain(outcome)
}

async fn run_on(cluster: &Cluster, options: &Options, folder: &Path) -> Outcome<Verdict> {
    let keys = options.keys;
    let addresses = cluster.addresses();
    let put = load::run(&addresses, CONNECTIONS, Operation::Put { round: 0 }, Keys::Each(0..keys)).await?;
    println!("{} keys put: {:.0} put/s", thousands(keys), put.per_second());

    let mut load =
        Load::start(&addresses, Workload { pace: PACE, ..Workload::overwrite(WRITERS, keys) }).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let (mut quiet, mut beside, mut took) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..options.rounds {
        let latencies = load.measure(options.span).await?.succeeded;
        println!("round {round}: put p50 and p99 {} without a backup", both(&latencies));
        quiet.push(latencies.percentile(99.0));
    }
    for round in 0..options.rounds {
        let node = round % NODES;
        let into = folder.join(round.to_string());
        let (slowest, bytes, latencies) = back_up(&mut load, &addresses[node], &into, options.span).await?;
        println!(
            "round {round}: backup of {} from node {node} in {:.2} s; put p50 and p99 {} meanwhile",
            mib(bytes),
            slowest.as_secs_f64(),
            both(&latencies)
        );
        took.push(slowest);
        beside.push(latencies.percentile(99.0));
    }
    load.stop().await?;
    let (quiet, beside) = (median(quiet), median(beside));
    let growth = beside.as_secs_f64() / quiet.as_secs_f64().max(1e-9);
    let slowest = took.iter().max().copied().unwrap_or_default();

    let file = folder.join("last");
    let kept = at_rest(cluster, &addresses[0], &file).await?;
    restore_and_verify(&file, &kept, keys).await?;
    let figures = format!(
        "{} keys, {} in {:.2} s at most, put p99 {:.1} ms during backups and {:.1} ms without ({growth:.2}x), restored with \
         the same digest and every value",
        thousands(keys),
        mib(kept.bytes),
        slowest.as_secs_f64(),
        ms(beside),
        ms(quiet),
    );
    Ok(Verdict::of(
        figures,
        [miss(slowest <= DURATION_MAX, || format!("a backup took more than {DURATION_MAX:?}"))],
    ))
}

/// Takes backups repeatedly for `span`, each into a new file. Returns the longest duration, the size in bytes
/// and the put latencies.
///
/// The files are not deleted in between, because on a disk mounted with `-o discard`, a deletion would stall
/// the puts of the next round.
async fn back_up(
    load: &mut Load,
    address: &str,
    into: &Path,
    span: Duration,
) -> Outcome<(Duration, u64, Latencies)> {
    let begun = Instant::now();
    let (mut slowest, mut bytes, mut number) = (Duration::ZERO, 0, 0);
    load.take_stats()?;
    while begun.elapsed() < span {
        let started = Instant::now();
        bytes = backup::take(address, &into.with_extension(number.to_string())).await?.bytes;
        slowest = slowest.max(started.elapsed());
        number += 1;
    }
    Ok((slowest, bytes, load.take_stats()?.succeeded))
}

/// Waits until all nodes have the same digest, takes a backup, and checks that the backup has that digest.
async fn at_rest(cluster: &Cluster, address: &str, file: &Path) -> Outcome<BackupAnswer> {
    let (index, digest) = cluster.wait_until_digests_agree().await?;
    let kept = backup::take(address, file).await?;
    ensure((kept.backup.index, &kept.backup.digest) == (index, &digest), || {
        format!("the nodes are at index {index} with digest {digest}, the backup is {kept:?}")
    })?;
    ensure(backup::verify(file).await? == kept, || {
        "the file differs from what the backup command reported".into()
    })?;
    Ok(kept)
}

/// Restores the backup on a new node, checks that the store's digest matches the backup's, and reads all
/// values back.
async fn restore_and_verify(file: &Path, kept: &BackupAnswer, keys: u64) -> Outcome<()> {
    let mut restored = backup::blank().await?;
    let started = Instant::now();
    backup::restore(&mut restored, 0, file, true).await?;
    println!("restored in {:.2} s", started.elapsed().as_secs_f64());
    restored.restart(0)?;
    restored.wait_until_ready(0).await?;
    let state = eventually("the restored node's state", WAIT_TIMEOUT, async || {
        Ok(restored.cluster_view(0).await?.map(|seen| seen.store))
    })
    .await?;
    ensure(state.digest == kept.backup.digest, || {
        format!("the backup is {kept:?}, the restored state {state:?}")
    })?;
    let address = [restored.address(0).to_string()];
    let get = load::run(&address, CONNECTIONS, Operation::GetStale { round: 0 }, Keys::Each(0..keys)).await?;
    println!("all values read from the restored node: {:.0} get/s", get.per_second());
    Ok(())
}

fn both(latencies: &Latencies) -> String {
    let [p50, p99] = [50.0, 99.0].map(|percent| ms(latencies.percentile(percent)));
    format!("{p50:.1} and {p99:.1} ms ({} puts)", latencies.count())
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}
