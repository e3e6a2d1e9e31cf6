//! The `bench-ratio` test: compares put and get throughput with a plain HTTP server and with etcd on the same machine.
//!
//! Three Balsa nodes, three etcd nodes (with the JSON gateway and default fsync) and the client crate's baseline server
//! all run at once, but only one system is under load at a time. The rounds are interleaved, and the medians are
//! compared. Between the loads, the test measures fdatasync latency on the same disk. `evaluate` defines the
//! thresholds.

use crate::support::etcd::{self, Etcd};
use crate::support::fdatasync::Probe;
use crate::verdict::{Verdict, conclude};
use balsa_client::bench::{self, Baseline, Case, Figures, HEADING, Kind, Load, Op, Plan, Report, Target};
use balsa_harness::binary;
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The arguments of `bench-ratio`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of rounds [default: 5, quick: 1; with --before: 7 and 3]
    #[arg(long)]
    rounds: Option<u32>,
    /// Compare only with this balsa-node binary of another build. Puts may be at most 3% slower, and gets 5%.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
}

/// Options of the `bench-ratio` test.
#[derive(Debug, Clone)]
struct Options {
    /// Whether to use shorter loads, make etcd optional, and fail only on errors and elections.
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
/// The puts per second of the baseline server, with 64 connections, on the machine for which the limits on CPU time are stated.
/// They are raised in proportion on a slower one.
const BASELINE_REFERENCE: f64 = 60_000.0;
/// How long to measure fdatasync in each round.
const SYNC_TIME: Duration = Duration::from_millis(500);

/// Runs the `bench-ratio` test and prints its verdict.
pub(crate) fn run(arguments: &Arguments, quick: bool) -> ExitCode {
    if let Some(before) = &arguments.before {
        let pairs = arguments.rounds.unwrap_or(if quick { 3 } else { 7 });
        return conclude("bench-ratio", super::bench_pairs::run(before.clone(), pairs));
    }
    let options = &Options::new(arguments, quick);
    match measure(options) {
        Err(failure) => conclude("bench-ratio", Err::<String, _>(failure)),
        Ok((report, sync)) => {
            println!("\nmedians of {} rounds\n{report}", options.rounds);
            println!("fdatasync of 4 KiB, median {:.3} ms\n", sync.as_secs_f64() * 1_000.0);
            verdict(options, &evaluate(&report, sync), &report)
        }
    }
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

/// A benchmark figure and the limit that it must meet.
#[derive(Debug, Clone, PartialEq)]
struct Threshold {
    what: &'static str,
    figure: f64,
    bound: Bound,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bound {
    Min(f64),
    Max(f64),
}

impl Threshold {
    fn holds(&self) -> bool {
        match self.bound {
            Bound::Min(least) => self.figure >= least,
            Bound::Max(most) => self.figure <= most,
        }
    }

    fn line(&self) -> String {
        let (sign, bound) = match self.bound {
            Bound::Min(least) => (">=", least),
            Bound::Max(most) => ("<=", most),
        };
        let mark = if self.holds() { "    " } else { "MISS" };
        format!("{mark} {:<58} {:>8.2} {sign} {bound:.2}", self.what, self.figure)
    }
}

/// Returns the benchmark's pass criteria: each measured figure, such as throughput relative to etcd, with its limit.
fn evaluate(report: &Report, sync: Duration) -> Vec<Threshold> {
    let find = |target, load: Load| report.find(target, load.op, load.connections);
    let mut thresholds = Vec::new();
    let mut threshold = |what, figure: Option<f64>, bound| {
        thresholds.extend(figure.map(|figure| Threshold { what, figure, bound }));
    };
    let ratio = |of: Option<&Figures>, to: Option<&Figures>| Some(of?.per_second / to?.per_second.max(1.0));
    let (put, get) = (find(Kind::Balsa, PUT_64), find(Kind::Balsa, GET_64));
    let (etcd_put, etcd_get) = (find(Kind::Etcd, PUT_64), find(Kind::Etcd, GET_64));
    threshold("puts by 64, of the baseline", ratio(put, find(Kind::Baseline, PUT_64)), Bound::Min(0.15));
    threshold("gets by 64, of the baseline", ratio(get, find(Kind::Baseline, GET_64)), Bound::Min(0.45));
    threshold("puts by 64, of etcd's", ratio(put, etcd_put), Bound::Min(2.5));
    threshold("gets by 64, of etcd's", ratio(get, etcd_get), Bound::Min(2.5));
    let p99 = |figures: Option<&Figures>| Some(figures?.p99_us as f64 / 1_000.0);
    if let Some(etcd) = p99(etcd_put) {
        threshold("p99 of puts by 64 beside etcd's, ms", p99(put), Bound::Max(etcd));
    }
    if let (Some(one), Some(baseline)) = (find(Kind::Balsa, PUT_1), find(Kind::Baseline, PUT_1)) {
        let floor = sync.as_secs_f64() * 1_000_000.0 + baseline.p50_us as f64;
        let figure = one.p50_us as f64 / floor;
        threshold("p50 of a lone put, of fdatasync + baseline", Some(figure), Bound::Max(2.2));
    }
    let slowness = find(Kind::Baseline, PUT_64).map_or(1.0, |it| BASELINE_REFERENCE / it.per_second).max(1.0);
    threshold(
        "server cpu of 100k puts, s",
        put.and_then(|put| put.server_cpu_s_per_100k),
        Bound::Max(6.0 * slowness),
    );
    threshold(
        "server cpu of 100k gets, s",
        get.and_then(|get| get.server_cpu_s_per_100k),
        Bound::Max(2.5 * slowness),
    );
    threshold("elections under load", Some(elections(report) as f64), Bound::Max(0.0));
    threshold("failed requests", Some(errors(report) as f64), Bound::Max(0.0));
    thresholds
}

/// Returns the benchmark results without etcd's, because the thresholds do not apply to etcd.
fn own(report: &Report) -> impl Iterator<Item = &Figures> {
    report.rounds.iter().filter(|round| round.case.target != Kind::Etcd)
}

fn elections(report: &Report) -> u64 {
    own(report).map(|round| round.leader_changes).sum()
}

fn errors(report: &Report) -> u64 {
    own(report).map(|round| round.errors).sum()
}

fn verdict(options: &Options, thresholds: &[Threshold], report: &Report) -> ExitCode {
    for threshold in thresholds {
        println!("{}", threshold.line());
    }
    let baseline = report.find(Kind::Baseline, Op::Put, 64).map_or(0.0, |figures| figures.per_second);
    let missed: Vec<&Threshold> = thresholds.iter().filter(|threshold| !threshold.holds()).collect();
    let put = report.find(Kind::Balsa, Op::Put, 64).map_or(0.0, |figures| figures.per_second);
    let get = report.find(Kind::Balsa, Op::Get, 64).map_or(0.0, |figures| figures.per_second);
    let figures = format!("{put:.0} puts/s, {get:.0} gets/s, baseline {baseline:.0}/s");
    let broken = elections(report) + errors(report) > 0;
    if options.quick && !broken {
        let outcome = format!(
            "{figures}; no failed request, no election; {} of {} limits met, which a quick run does not require",
            thresholds.len() - missed.len(),
            thresholds.len()
        );
        return conclude("bench-ratio", Ok(outcome));
    }
    match missed.as_slice() {
        [] => conclude("bench-ratio", Ok(format!("{figures}; all {} limits met", thresholds.len()))),
        missed => {
            let names: Vec<String> = missed
                .iter()
                .map(|threshold| format!("{} {:.2}", threshold.what, threshold.figure))
                .collect();
            let output = format!("{figures}; missed: {}", names.join("; "));
            conclude("bench-ratio", if broken { Err(Failure(output)) } else { Ok(Verdict::Missed(output)) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(target: Kind, load: Load, per_second: f64, us: u64) -> Figures {
        Figures {
            case: Case { load, target },
            per_second,
            p50_us: us,
            p90_us: us,
            p99_us: us,
            p999_us: us,
            max_us: us,
            errors: 0,
            first_error: None,
            server_cpu_s_per_100k: Some(2.0),
            generator_cpu_s_per_100k: 1.0,
            leader_changes: 0,
        }
    }

    fn good() -> Vec<Figures> {
        vec![
            figures(Kind::Baseline, PUT_64, 70_000.0, 900),
            figures(Kind::Balsa, PUT_64, 14_000.0, 4_000),
            figures(Kind::Etcd, PUT_64, 4_000.0, 20_000),
            figures(Kind::Baseline, GET_64, 80_000.0, 800),
            figures(Kind::Balsa, GET_64, 40_000.0, 1_500),
            figures(Kind::Etcd, GET_64, 10_000.0, 6_000),
            figures(Kind::Baseline, PUT_1, 20_000.0, 50),
            figures(Kind::Balsa, PUT_1, 1_500.0, 600),
        ]
    }

    fn missed(rounds: Vec<Figures>) -> Vec<&'static str> {
        let thresholds = evaluate(&Report::of(rounds), Duration::from_micros(250));
        thresholds.iter().filter(|threshold| !threshold.holds()).map(|threshold| threshold.what).collect()
    }

    #[test]
    fn each_threshold_can_fail() {
        assert_eq!(missed(good()), Vec::<&str>::new());
        assert_eq!(evaluate(&Report::of(good()), Duration::from_micros(250)).len(), 10);
        let slow = |at: usize, per_second: f64| {
            let mut rounds = good();
            rounds[at].per_second = per_second;
            missed(rounds)
        };
        assert_eq!(slow(1, 9_900.0), ["puts by 64, of the baseline", "puts by 64, of etcd's"]);
        assert_eq!(slow(4, 30_000.0), ["gets by 64, of the baseline"]);
        assert_eq!(slow(5, 20_000.0), ["gets by 64, of etcd's"]);
        let mut rounds = good();
        rounds[1].p99_us = 20_001;
        rounds[7].p50_us = 661;
        rounds[4].server_cpu_s_per_100k = Some(2.51);
        rounds[1].leader_changes = 1;
        rounds[4].errors = 1;
        rounds[5].errors = 1;
        let expected = [
            "p99 of puts by 64 beside etcd's, ms",
            "p50 of a lone put, of fdatasync + baseline",
            "server cpu of 100k gets, s",
            "elections under load",
            "failed requests",
        ];
        assert_eq!(missed(rounds), expected);
    }

    #[test]
    fn a_slower_machine_may_take_more_cpu_time() {
        let mut rounds = good();
        rounds[0].per_second = 30_000.0;
        rounds[1].server_cpu_s_per_100k = Some(12.0);
        rounds[4].server_cpu_s_per_100k = Some(5.1);
        assert_eq!(missed(rounds), ["server cpu of 100k gets, s"]);
    }

    #[test]
    fn without_etcd_only_the_baseline_is_compared_with() {
        let rounds: Vec<Figures> =
            good().into_iter().filter(|round| round.case.target != Kind::Etcd).collect();
        assert_eq!(evaluate(&Report::of(rounds), Duration::from_micros(250)).len(), 7);
    }
}
