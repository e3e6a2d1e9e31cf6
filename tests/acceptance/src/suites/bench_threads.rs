//! The `bench-threads` benchmark: compares a cluster that has client threads with one that has none.
//!
//! A small machine cannot show the gain from parallelism. The benchmark therefore reports the CPU time of
//! the busiest engine thread for each request, which limits the throughput of a machine with CPUs to spare.

use super::bench_ratio::{GET_64, NODES, PUT_64, runtime, target};
use crate::support::manual;
use balsa_client::bench::{self, Load, Plan, Target, median};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use std::path::PathBuf;
use std::time::Duration;

const LOADS: [(&str, Load); 2] = [("64 writers", PUT_64), ("64 readers", GET_64)];
/// The values of the setting `client_threads` that are compared.
const CLIENT_THREADS: [&str; 2] = ["0", "2"];
const DURATION: Duration = Duration::from_secs(3);
const HEADING: &str = "load | client threads | p99 latency | CPU time per request, all nodes | of which on the busiest engine thread";

/// The result of one load on one cluster.
struct Sample {
    p99_ms: f64,
    cpu_us: f64,
    engine_us: f64,
}

/// Runs the benchmark. It fails only if a request does.
pub(crate) fn run(quick: bool) -> Outcome<String> {
    disk::require_real()?;
    let rounds = if quick { 1 } else { 3 };

    let runtime = runtime()?;
    let mut clusters = Vec::new();
    for threads in CLIENT_THREADS {
        clusters.push(runtime.block_on(Cluster::start(NODES, &["--client-threads", threads]))?);
    }

    let mut rows = vec![HEADING.to_owned()];
    for (name, load) in LOADS {
        // The clusters take turns, so that noise on the machine affects both.
        let mut samples = CLIENT_THREADS.map(|_| Vec::new());
        for _ in 0..rounds {
            for (cluster, samples) in clusters.iter().zip(&mut samples) {
                samples.push(measure(&target(cluster), load)?);
            }
        }

        for (threads, samples) in CLIENT_THREADS.iter().zip(&samples) {
            let p99_ms = median(samples.iter().map(|sample| sample.p99_ms));
            let cpu_us = median(samples.iter().map(|sample| sample.cpu_us));
            let engine_us = median(samples.iter().map(|sample| sample.engine_us));
            rows.push(format!("{name} | {threads} | {p99_ms:.2} ms | {cpu_us:.0} µs | {engine_us:.1} µs"));
        }
    }

    manual::publish("bench-threads", rounds, &rows)?;
    Ok("no failed request".to_owned())
}

fn measure(target: &Target, load: Load) -> Outcome<Sample> {
    // The first round is the warm-up, so that the engines' time between the two covers only counted requests.
    let plan = Plan {
        loads: vec![load],
        rounds: 2,
        warmup: Duration::ZERO,
        duration: DURATION,
        ..Plan::new(vec![target.clone()])
    };
    let mut engine_times = Vec::new();
    let report =
        bench::run(&plan, |_| engine_times.push(engine_times_of(&target.pids))).context("measure")?;

    let figures = &report.rounds[1];
    ensure(figures.errors == 0, || format!("requests failed: {figures}"))?;
    let cpu_s_per_100k = figures.server_cpu_s_per_100k.ok_or(Failure("the CPU time is unknown".into()))?;

    let engine_times: Vec<Vec<Duration>> = engine_times.into_iter().collect::<Outcome<_>>()?;
    let used = engine_times[1].iter().zip(&engine_times[0]).map(|(after, before)| *after - *before);
    let busiest = used.max().unwrap_or_default();
    let requests = figures.per_second * DURATION.as_secs_f64();

    Ok(Sample {
        p99_ms: figures.p99_us as f64 / 1_000.0,
        cpu_us: 10.0 * cpu_s_per_100k,
        engine_us: busiest.as_micros() as f64 / requests,
    })
}

/// Returns the CPU time that each node's engine thread has used so far.
fn engine_times_of(pids: &[u32]) -> Outcome<Vec<Duration>> {
    let cpu_time = |pid: &u32| {
        let path = engine_thread(*pid)?.join("schedstat");
        let counters = std::fs::read_to_string(path).context("read a thread's CPU time")?;
        let running_ns = counters.split(' ').next().unwrap_or_default();
        running_ns.parse().map(Duration::from_nanos).context("parse a thread's CPU time")
    };
    pids.iter().map(cpu_time).collect()
}

/// Returns the directory of a node's engine thread in `/proc`.
fn engine_thread(pid: u32) -> Outcome<PathBuf> {
    let is_engine = |thread: &PathBuf| {
        std::fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.trim_end() == "balsa-engine")
    };
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).context("list a node's threads")?;
    let engine = threads.flatten().map(|thread| thread.path()).find(is_engine);
    engine.ok_or_else(|| Failure(format!("process {pid} has no engine thread")))
}
