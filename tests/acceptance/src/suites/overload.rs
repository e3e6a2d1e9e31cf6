//! The `overload` test: at twice the saturating load, a cluster must keep most of its throughput and reject
//! the excess quickly.
//!
//! All nodes share one CPU, and the load generator uses another. A closed loop finds the peak throughput
//! first. Then an open loop offers twice that rate. Only puts that complete within a client's deadline count
//! as goodput.

use crate::verdict::{Verdict, miss, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::load::{self, Keys, Load, Operation, Pace, Workload};
use std::time::Duration;
use tokio::process::Command;

const NODES: usize = 3;
/// The connection counts with which the peak throughput is measured. The best result counts.
const CLOSED_LOOP_CONNECTIONS: [usize; 2] = [64, 512];
const OPEN_LOOP_CONNECTIONS: usize = 10_000;
const KEYS: u64 = 10_000;
/// The offered load as a multiple of the peak throughput.
const FACTOR: f64 = 2.0;
/// A client's deadline for an operation, as in the other acceptance tests.
const DEADLINE: Duration = Duration::from_secs(5);
/// Puts that complete within this time are also reported separately.
const FAST: Duration = Duration::from_secs(1);
/// The minimum goodput as a fraction of the peak throughput.
const GOODPUT_MIN: f64 = 0.5;
/// The limit for the p99 latency of requests that are rejected because of overload.
const REJECTION_P99_MAX: Duration = Duration::from_millis(50);
/// How long the overload runs before measurement starts.
const WARM_UP: Duration = Duration::from_secs(2);

/// The arguments of `overload`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The duration of each load in seconds [default: 20, quick: 5]
    #[arg(long)]
    seconds: Option<u64>,
}

/// Options of the `overload` test.
#[derive(Debug, Clone)]
struct Options {
    /// How long throughput is measured for each load.
    span: Duration,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options { span: Duration::from_secs(arguments.seconds.unwrap_or(if quick { 5 } else { 20 })) }
    }
}

/// Runs the `overload` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let mut cluster = Cluster::start(NODES, &[]).await?;
    let outcome = run_on(&mut cluster, options).await;
    cluster.explain(outcome)
}

async fn run_on(cluster: &mut Cluster, options: &Options) -> Outcome<Verdict> {
    for node in 0..NODES {
        let pid =
            cluster.process(node).pid().ok_or_else(|| Failure(format!("node {node} is not running")))?;
        pin(pid, 0).await?;
    }
    pin(std::process::id(), 1).await?;
    let addresses = cluster.addresses();
    let mut peak = 0.0_f64;
    for connections in CLOSED_LOOP_CONNECTIONS {
        let keys = Keys::Random { below: KEYS, duration: options.span };
        let stats = load::run(&addresses, connections, Operation::Put { round: 0 }, keys).await?;
        println!("{connections} connections in a closed loop: {:.0} puts/s", stats.per_second());
        peak = peak.max(stats.per_second());
    }
    let changes = leader_changes(cluster).await?;

    let offered = peak * FACTOR;
    let pace = Pace::Overload { per_second: offered };
    let mut load =
        Load::start(&addresses, Workload { pace, ..Workload::overwrite(OPEN_LOOP_CONNECTIONS, KEYS) })
            .await?;
    tokio::time::sleep(WARM_UP).await;
    let stats = load.measure(options.span).await?;
    load.stop().await?;

    let per_second = |count: u64| count as f64 / stats.elapsed.as_secs_f64();
    let in_time = stats.succeeded.count_within(DEADLINE);
    let goodput = per_second(in_time);
    let share = goodput / peak;
    let rejection_p99 = stats.rejected.percentile(99.0);
    println!(
        "{offered:.0} puts/s offered on {} connections; per second: {goodput:.0} completed in time ({:.0} within \
         {FAST:?}), {:.0} rejected, {:.0} too late, {:.0} not sent",
        thousands(OPEN_LOOP_CONNECTIONS as u64),
        per_second(stats.succeeded.count_within(FAST)),
        per_second(stats.rejected.count()),
        per_second(stats.succeeded.count() - in_time),
        per_second(stats.skipped),
    );
    println!("rejections took {:?} (median) and {rejection_p99:?} (p99)", stats.rejected.percentile(50.0));
    let elections = leader_changes(cluster).await? - changes;
    let figures = format!(
        "peak {peak:.0} puts/s; at twice the load {goodput:.0} puts/s done ({share:.2}), rejections within {} ms, \
         {elections} elections",
        rejection_p99.as_millis()
    );
    ensure(elections == 0, || format!("the load caused elections: {figures}"))?;
    Ok(Verdict::of(
        figures,
        [
            miss(share >= GOODPUT_MIN, || format!("the goodput is below {GOODPUT_MIN} of the peak")),
            miss(rejection_p99 <= REJECTION_P99_MAX, || {
                format!("rejections took longer than {REJECTION_P99_MAX:?}")
            }),
        ],
    ))
}

/// Pins all threads of a process to one CPU.
async fn pin(pid: u32, cpu: u32) -> Outcome<()> {
    let arguments = ["--all-tasks", "--cpu-list", "--pid", &cpu.to_string(), &pid.to_string()];
    let done = Command::new("taskset").args(arguments).output().await.context("run taskset (util-linux)")?;
    ensure(done.status.success(), || {
        format!("taskset: {}: this test needs two CPUs", String::from_utf8_lossy(&done.stderr).trim())
    })
}

async fn leader_changes(cluster: &Cluster) -> Outcome<u64> {
    let mut changes = 0;
    for node in 0..NODES {
        let seen = cluster.cluster_view(node).await?;
        changes += seen.ok_or_else(|| Failure(format!("node {node} does not respond")))?.leader_changes;
    }
    Ok(changes)
}
