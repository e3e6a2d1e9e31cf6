//! The `etcd-bench` test: runs etcd's load generator against three Balsa nodes and three etcd nodes, and
//! compares throughput and server CPU time. The runs alternate and are compared in pairs, so that
//! longer-lasting noise affects both systems.

use crate::support::etcd::{self, Etcd};
use crate::support::manual;
use crate::support::servers::Servers;
use balsa_client::bench::cpu::used_by_all;
use balsa_client::bench::median;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS};
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use std::path::Path;
use tokio::process::Command;

/// A workload.
struct Row {
    name: &'static str,
    arguments: &'static [&'static str],
    /// The number of requests in one benchmark run.
    total: u64,
}

const ROWS: [Row; 6] = [
    Row { name: "put", arguments: &["put", "--val-size", "256"], total: 20_000 },
    Row { name: "txn-put", arguments: &["txn-put", "--val-size", "256"], total: 20_000 },
    Row { name: "range", arguments: &["range", "key"], total: 40_000 },
    Row {
        name: "txn-mixed",
        arguments: &["txn-mixed", "a", "--val-size", "256", "--key-space-size", "1000", "--limit", "10"],
        total: 15_000,
    },
    Row { name: "lease-keepalive", arguments: &["lease-keepalive"], total: 20_000 },
    Row {
        name: "watch-latency",
        // One writer and 100 watchers. The put rate is set very high, because Balsa and etcd would show the
        // same throughput at a rate that both keep up with.
        arguments: &["watch-latency", "--put-rate", "100000"],
        total: 1_500,
    },
];

/// The results of one benchmark run.
#[derive(Clone, Copy, Debug)]
struct Figures {
    per_second: f64,
    p99_ms: f64,
    /// The servers' CPU time per request, in µs.
    cost_us: f64,
}

/// The arguments of `etcd-bench`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of paired runs [default: 7, quick: 1]
    #[arg(long)]
    rounds: Option<usize>,
}

/// Runs the `etcd-bench` test. `scale` is the length of each benchmark run as a percentage of the full
/// length.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let rounds = arguments.rounds.unwrap_or(if quick { 1 } else { 7 });
    let scale: u64 = if quick { 50 } else { 100 };
    disk::require_real()?;
    let missing = || {
        Failure(
            "no etcd to compare with: set BALSA_ETCD to its binary, with `benchmark` beside it".to_owned(),
        )
    };
    let binary = etcd::find().ok_or_else(missing)?;
    let generator = binary.with_file_name("benchmark");
    ensure(generator.is_file(), || missing().0)?;
    println!("beside {}", etcd::version(&binary)?);
    let etcd = Etcd::start(&binary, 3).await?;
    let mut cluster = Cluster::start(3, &["--etcd-listen", OWN_ADDRESS]).await?;
    let (ours, theirs) = (Servers::of_balsa(&mut cluster), Servers::of_etcd(&etcd));

    let heading = "workload | throughput (higher is better) | p99 latency (lower is better) | server CPU time per request (lower is better)";
    let mut rows = vec![heading.to_owned()];
    for row in &ROWS {
        let total = row.total * scale / 100;
        let mut pairs = Vec::new();
        for round in 0..rounds {
            let pair = if round.is_multiple_of(2) {
                let own = measure(&generator, &ours, row, total).await?;
                (own, measure(&generator, &theirs, row, total).await?)
            } else {
                let other = measure(&generator, &theirs, row, total).await?;
                (measure(&generator, &ours, row, total).await?, other)
            };
            println!("{:<16} Balsa {:?}\n{:<16} etcd  {:?}", row.name, pair.0, "", pair.1);
            pairs.push(pair);
        }
        let of = |figure: fn(&Figures) -> f64| {
            median(pairs.iter().map(|(own, other)| figure(own) / figure(other)))
        };
        let (ratio, p99, cost) = (of(|it| it.per_second), of(|it| it.p99_ms), of(|it| it.cost_us));
        rows.push(format!("{} | {ratio:.1} | {p99:.2} | {cost:.2}", row.name));
    }
    manual::publish("etcd-bench", rounds, &rows)?;
    Ok("no failed request".to_owned())
}

/// Runs the load generator with 64 clients.
async fn measure(generator: &Path, target: &Servers, row: &Row, total: u64) -> Outcome<Figures> {
    let counted = if row.name == "watch-latency" { "--put-total" } else { "--total" };
    let mut command = Command::new(generator);
    command.args([
        "--precise",
        "--endpoints",
        &target.endpoints.join(","),
        "--conns",
        "8",
        "--clients",
        "64",
    ]);
    command.args(row.arguments).args([counted, &total.to_string()]);
    let used = || used_by_all(&target.pids).context("read the servers' processor time");
    let before = used()?;
    let done = command.output().await.context("run etcd's benchmark")?;
    let took = used()? - before;
    let said = String::from_utf8_lossy(&done.stdout);
    ensure(done.status.success() && !said.contains("Error distribution"), || {
        format!("{} failed: {said}{}", row.name, String::from_utf8_lossy(&done.stderr))
    })?;
    // For some workloads, etcd's load generator prints several reports. The last one covers the operation
    // under test.
    let last = |label: &str| -> Outcome<f64> {
        let line = said.lines().rfind(|line| line.trim_start().starts_with(label));
        let words = line.into_iter().flat_map(str::split_whitespace);
        let figure = words.filter_map(|word| word.parse().ok()).next_back();
        figure.ok_or_else(|| Failure(format!("`{}` did not say {label}: {said}", row.name)))
    };
    Ok(Figures {
        per_second: last("Requests/sec:")?,
        p99_ms: last("99% in")? * 1_000.0,
        cost_us: took.as_secs_f64() * 1e6 / total as f64,
    })
}
