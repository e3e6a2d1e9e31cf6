//! The `kubernetes-load` test: a benchmark with the requests that the API servers of a large Kubernetes
//! cluster send.
//!
//! Balsa and etcd run one after the other, so that they do not compete for the machine. Each run has three
//! phases:
//!
//! 1. `fill` writes all objects and overwrites them several times, with a compaction after each pass.
//! 2. Three simulated API servers list every resource, and watch it from the revision of the list (`watch`).
//! 3. `measure` sends the writes of the `workload` at a fixed rate, with periodic lists and compactions.
//!
//! The test fails if a write fails, if a watch does not deliver exactly the acknowledged writes in order, or
//! if a system does not keep up with the schedule. The performance targets in the `report` do not affect the
//! verdict.

pub(super) mod client;
mod fill;
mod measure;
mod messages;
mod report;
mod watch;
mod workload;

use crate::support::etcd::{self, Etcd};
use crate::support::manual;
use crate::support::servers::Servers;
use crate::verdict::thousands;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS};
use balsa_harness::disk;
use balsa_harness::failure::{Failure, Outcome};
use clap::{Args, ValueEnum, value_parser};
use report::Figures;
use std::path::{Path, PathBuf};
use std::time::Duration;
use workload::Workload;

const MEMBERS: usize = 3;
/// etcd's default quota of 2 GiB is too small for the store and its history. 8 GiB is the largest recommended
/// quota.
const ETCD_ARGUMENTS: [&str; 2] = ["--quota-backend-bytes", "8589934592"];

/// The arguments of the `kubernetes-load` test.
#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// The number of Kubernetes nodes, which determines the write rate [default: 5000, quick: 1000]
    #[arg(long, value_parser = value_parser!(u64).range(200..))]
    nodes: Option<u64>,
    /// The number of pods on each Kubernetes node [default: 30, quick: 2]
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    pods_per_node: Option<u64>,
    /// How many times every object is overwritten before the measurement.
    #[arg(long, default_value_t = 3)]
    overwrites: u32,
    /// The duration of the measurement. History is compacted after each fifth of it [default: 300, quick: 15]
    #[arg(long, value_parser = value_parser!(u64).range(5..))]
    seconds: Option<u64>,
    /// The number of times that each system is measured.
    #[arg(long, default_value_t = 1, conflicts_with = "endpoints", value_parser = value_parser!(u8).range(1..))]
    rounds: u8,
    /// The seed for the values.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Start and measure only this system.
    #[arg(long, conflicts_with = "endpoints")]
    only: Option<System>,
    /// Measure a running cluster at these etcd v3 endpoints, without TLS. Its store must be empty, because
    /// the test overwrites keys and compacts history.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,...")]
    endpoints: Vec<String>,
    /// The process of a member behind --endpoints, to measure CPU time and memory. Repeat for each member.
    #[arg(long, value_delimiter = ',', requires = "endpoints")]
    pid: Vec<u32>,
    /// The data directory of a member behind --endpoints, to measure disk use. Repeat for each member.
    #[arg(long, value_name = "DIRECTORY", requires = "endpoints")]
    data: Vec<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum System {
    Balsa,
    Etcd,
}

/// Runs the `kubernetes-load` test.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let workload = Workload {
        nodes: arguments.nodes.unwrap_or(if quick { 1_000 } else { 5_000 }),
        pods_per_node: arguments.pods_per_node.unwrap_or(if quick { 2 } else { 30 }),
        overwrites: arguments.overwrites,
        duration: Duration::from_secs(arguments.seconds.unwrap_or(if quick { 15 } else { 300 })),
        seed: arguments.seed,
    };
    println!(
        "{} Kubernetes nodes and {} pods, {} s with a compaction every {} s, seed {}",
        thousands(workload.nodes),
        thousands(workload.pods()),
        workload.duration.as_secs(),
        workload.compaction_interval().as_secs(),
        workload.seed
    );
    let mut results = Vec::new();
    if arguments.endpoints.is_empty() {
        disk::require_real()?;
        // Look for etcd first, so that a missing binary is reported before Balsa's long run.
        let etcd = (arguments.only != Some(System::Balsa)).then(find_etcd).transpose()?;
        for _ in 0..arguments.rounds {
            if arguments.only != Some(System::Etcd) {
                results.push(measure_balsa(workload).await?);
            }
            if let Some(binary) = &etcd {
                results.push(measure_etcd(binary, workload).await?);
            }
        }
    } else {
        let servers = Servers {
            name: "endpoints",
            endpoints: arguments.endpoints.clone(),
            pids: arguments.pid.clone(),
            data: arguments.data.clone(),
        };
        results.push(measure::run(&servers, workload).await?);
    }
    let verdict = report::verdict(&results)?;
    manual::publish("kubernetes-load", arguments.rounds.into(), &report::table(&results))?;
    Ok(verdict)
}

fn find_etcd() -> Outcome<PathBuf> {
    etcd::find().ok_or_else(|| {
        Failure("etcd was not found: put it on the PATH, set BALSA_ETCD, or pass --only balsa".to_owned())
    })
}

async fn measure_balsa(workload: Workload) -> Outcome<Figures> {
    println!("Balsa");
    let mut cluster = Cluster::start(MEMBERS, &["--etcd-listen", OWN_ADDRESS]).await?;
    let servers = Servers::of_balsa(&mut cluster);
    let outcome = measure::run(&servers, workload).await;
    cluster.explain(outcome)
}

async fn measure_etcd(binary: &Path, workload: Workload) -> Outcome<Figures> {
    println!("{}", etcd::version(binary)?);
    let etcd = Etcd::start_with(binary, MEMBERS, &ETCD_ARGUMENTS).await?;
    let servers = Servers::of_etcd(&etcd);
    measure::run(&servers, workload).await.map_err(|why| Failure(format!("{why}\n{}", etcd.log_tail())))
}
