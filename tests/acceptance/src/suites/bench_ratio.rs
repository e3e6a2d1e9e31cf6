//! The `bench-ratio` test: compares put and get throughput with a plain HTTP server and with etcd on the same
//! machine.
//!
//! Three Balsa nodes, three etcd nodes (with the JSON gateway and default fsync) and the client crate's
//! baseline server all run at once, but only one system is under load at a time. The rounds are interleaved,
//! and the medians are compared. Between the loads, the test measures fdatasync latency on the same disk.

use crate::support::etcd::{self, Etcd};
use crate::support::fdatasync::Probe;
use crate::support::manual;
use crate::verdict::thousands;
use balsa_client::bench::{self, Baseline, Case, HEADING, Kind, Load, Op, Plan, Report, Target};
use balsa_harness::binary;
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The arguments of `bench-ratio`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of rounds [default: 5, quick: 1; with --before: 7 and 3]
    #[arg(long)]
    rounds: Option<u32>,
    /// Compare only with this balsa-node binary of another build.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
}

/// Options of the `bench-ratio` test.
#[derive(Debug, Clone)]
struct Options {
    /// Whether to use shorter loads, and make etcd optional.
    quick: bool,
    /// How many times to repeat the whole set of benchmarks.
    rounds: u32,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options { quick, rounds: arguments.rounds.unwrap_or(if quick { 1 } else { 5 }) }
    }
}

pub(super) const NODES: usize = 3;
pub(super) const PUT_64: Load = Load { op: Op::Put, connections: 64 };
pub(super) const GET_64: Load = Load { op: Op::Get, connections: 64 };
const PUT_1: Load = Load { op: Op::Put, connections: 1 };
/// How long to measure fdatasync in each round.
const SYNC_TIME: Duration = Duration::from_millis(500);

/// Runs the benchmark. It fails only if a request fails, or the load causes an election.
pub(crate) fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    if let Some(before) = &arguments.before {
        return super::bench_pairs::run(
            before.clone(),
            arguments.rounds.unwrap_or(if quick { 3 } else { 7 }),
        );
    }
    let options = &Options::new(arguments, quick);
    let (report, sync) = measure(options)?;
    for round in report.rounds.iter().filter(|round| round.case.target != Kind::Etcd) {
        ensure(round.errors + round.leader_changes == 0, || {
            format!("failed requests or an election: {round}")
        })?;
    }
    manual::publish("bench-ratio", options.rounds as usize, &table(&report))?;
    Ok(format!("no failed request, no election; fdatasync takes {sync:.0?}"))
}

fn measure(options: &Options) -> Outcome<(Report, Duration)> {
    let scratch = binary::scratch()?;
    disk::require_real()?;
    let etcd_binary = etcd::find();
    ensure(options.quick || etcd_binary.is_some(), || {
        "no etcd to compare with: put it on the PATH, or set BALSA_ETCD to its binary".to_owned()
    })?;
    let runtime = runtime()?;
    let cluster = runtime.block_on(Cluster::start(NODES, &[]))?;
    let etcd = match &etcd_binary {
        Some(binary) => {
            println!("beside {} ({})", etcd::version(binary)?, binary.display());
            Some(runtime.block_on(Etcd::start(binary, NODES))?)
        }
        None => {
            println!("running without etcd: it is not on the PATH, and BALSA_ETCD does not name it");
            None
        }
    };
    let baseline = Baseline::start(&binary::cli()?).context("start the baseline")?;
    let mut targets = vec![Target::from(&baseline), target(&cluster)];
    targets.extend(etcd.iter().map(|etcd| Target {
        kind: Kind::Etcd,
        endpoints: etcd.addresses(),
        pids: etcd.pids(),
    }));
    let (warmup_ms, duration_ms) = if options.quick { (500, 1_500) } else { (700, 3_500) };
    let plan = Plan {
        loads: vec![PUT_64, GET_64, PUT_1],
        rounds: options.rounds,
        warmup: Duration::from_millis(warmup_ms),
        duration: Duration::from_millis(duration_ms),
        ..Plan::new(targets)
    };
    let mut probe = Probe::new(&scratch)?;
    let mut probed = Ok(());
    println!("{HEADING}");
    let report = bench::run(&plan, |figures| {
        println!("{figures}");
        if figures.case == (Case { load: PUT_1, target: Kind::Baseline }) && probed.is_ok() {
            probed = probe.measure(SYNC_TIME).map(|median| println!("fdatasync {median:.0?}"));
        }
    });
    probed?;
    let report = report.map_err(|failure| Failure(format!("{failure}\n{}", cluster.log_tail())))?;
    Ok((report, probe.median()))
}

/// Creates a single-threaded runtime for managing clusters. The load generator has its own runtime.
pub(crate) fn runtime() -> Outcome<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("start a runtime")
}

/// Returns a cluster's client addresses and process IDs as a target for the load generator.
pub(super) fn target(cluster: &Cluster) -> Target {
    Target { kind: Kind::Balsa, endpoints: cluster.addresses(), pids: cluster.pids() }
}

fn table(report: &Report) -> Vec<String> {
    let heading = "load | server | requests per second | median latency | p99 latency | CPU time per request, all nodes";
    let mut rows = vec![heading.to_owned()];
    for (name, load) in [("64 writers", PUT_64), ("64 readers", GET_64), ("1 writer", PUT_1)] {
        for (server, kind) in
            [("Balsa", Kind::Balsa), ("etcd's JSON gateway", Kind::Etcd), ("no-op", Kind::Baseline)]
        {
            let Some(found) = report.find(kind, load.op, load.connections) else { continue };
            let [p50, p99] = [found.p50_us, found.p99_us].map(|us| us as f64 / 1_000.0);
            let cpu = found
                .server_cpu_s_per_100k
                .map_or("not measured".into(), |seconds| format!("{:.0} µs", 10.0 * seconds));
            rows.push(format!(
                "{name} | {server} | {} | {p50:.2} ms | {p99:.2} ms | {cpu}",
                thousands(found.per_second as u64)
            ));
        }
    }
    rows
}
