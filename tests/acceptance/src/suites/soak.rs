//! The `soak` test: overwrites the same keys for a long time. Log size, store size and memory must plateau,
//! because they are bounded by settings and must not depend on uptime.
//!
//! The test first fills the history and the caches, which takes a number of writes rather than a fixed time.
//!
//! Every second after that, it samples disk usage and resident memory. A series has plateaued if the mean of
//! its last third is at most slightly higher than the mean of its middle third. The margin is needed because
//! files and memory grow and shrink with every flush and compaction.

use crate::verdict::{mib, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::load::{Load, VALUE_BYTES, Workload};
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;

/// The arguments of `soak`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The duration after the warm-up, in seconds [default: 1200, quick: 45]
    #[arg(long)]
    duration: Option<u64>,
    /// The number of clients, each with one request in flight.
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Let keys expire instead of overwriting them. `tests/run soak` does both.
    #[arg(long, hide = true)]
    expiring: bool,
}

/// Options of the `soak` test.
#[derive(Debug, Clone)]
struct Options {
    /// How long to overwrite keys after the warm-up.
    duration: Duration,
    /// The number of clients.
    clients: usize,
    /// Whether to use small retention limits, so that a node's disk and memory usage level off within a
    /// minute.
    small: bool,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            duration: Duration::from_secs(arguments.duration.unwrap_or(if quick { 45 } else { 1_200 })),
            clients: arguments.clients,
            small: quick,
        }
    }
}

const NODES: usize = 3;
/// The number of keys that are overwritten.
const KEYS: u64 = 10_000;
/// The longest time that a write may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of a log segment in bytes.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The log segment size for a one-minute run. It is close to the smallest size allowed.
const SMALL_SEGMENT_BYTES: u64 = 9 << 20;
/// `SMALL_SEGMENT_BYTES` as a command line argument.
const SMALL_SEGMENT: &str = "9437184";
/// Retention limits with which every bounded buffer and cache fills within a minute.
pub(super) const SMALL: [&str; 8] = [
    "--history-revisions",
    "2000",
    "--overlay-bytes",
    "4194304",
    "--log-segment-bytes",
    SMALL_SEGMENT,
    "--log-margin-bytes",
    SMALL_SEGMENT,
];
/// The number of writes whose values fill the default `history_budget_bytes`.
const WARM_UP_WRITES: u64 = (1 << 30) / VALUE_BYTES as u64;
/// The number of writes that fill the buffers and caches under the [`SMALL`] limits.
const SMALL_WARM_UP_WRITES: u64 = 100_000;
/// The maximum growth of disk or memory usage from the middle third of the run to the last third, in percent.
const GROWTH_MAX_PERCENT: u64 = 5;
/// An absolute margin for the growth of disk or memory usage, which covers one store flush regardless of the
/// total size. The log grows in whole segments, so its margin is one segment.
const GROWTH_MAX_BYTES: u64 = 2 << 20;
/// The number of progress lines printed during a run.
const LINES: u32 = 20;

/// The names of the quantities sampled on each node.
const WATCHED: [&str; 3] = ["log", "store", "memory"];

/// One second's sample: the size in bytes of each [`WATCHED`] quantity (log, store and memory) on each node.
type Sample = [[u64; 3]; NODES];

/// Runs the `soak` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    if arguments.expiring {
        return super::ttl_churn::run(quick).await;
    }
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let settings: &[&str] = if options.small { &SMALL } else { &[] };
    let mut cluster = Cluster::start(NODES, settings).await?;
    let outcome = soak(&mut cluster, options).await;
    cluster.explain(outcome)
}

async fn soak(cluster: &mut Cluster, options: &Options) -> Outcome<String> {
    println!("{NODES} nodes, {} clients in a closed loop, for {:?}", options.clients, options.duration);
    let workload = Workload { timeout: WRITE_TIMEOUT, ..Workload::overwrite(options.clients, KEYS) };
    let mut load = Load::start(&cluster.addresses(), workload).await?;
    warm_up(&mut load, if options.small { SMALL_WARM_UP_WRITES } else { WARM_UP_WRITES }).await?;
    let mut written = 0;
    let started = Instant::now();
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut samples: Vec<Sample> = Vec::new();
    let mut lines = 0;
    while started.elapsed() < options.duration {
        seconds.tick().await;
        written += load.take_stats()?.succeeded.count();
        let sample = sample(cluster)?;
        if started.elapsed() >= options.duration / LINES * lines {
            lines += 1;
            show(started.elapsed(), written, &sample);
        }
        samples.push(sample);
    }
    let took = started.elapsed();
    load.stop().await?;
    let (index, digest) = cluster.wait_until_digests_agree().await?;
    println!("all nodes are at index {index} with digest {digest}");
    let segment_bytes = if options.small { SMALL_SEGMENT_BYTES } else { SEGMENT_BYTES };
    let plateau = evaluate(&samples, segment_bytes)?;
    let per_second = written as f64 / took.as_secs_f64();
    Ok(format!(
        "{} overwrites in {:.0} s ({per_second:.0}/s), {plateau}",
        thousands(written),
        took.as_secs_f64()
    ))
}

/// Waits until the load has completed `writes` writes.
async fn warm_up(load: &mut Load, writes: u64) -> Outcome<()> {
    println!("  warming up with {} writes", thousands(writes));
    let mut written = 0;
    while written < writes {
        written += load.measure(Duration::from_secs(1)).await?.succeeded.count();
    }
    Ok(())
}

fn show(at: Duration, written: u64, sample: &Sample) {
    let nodes: Vec<String> = sample
        .iter()
        .map(|[log, store, memory]| {
            format!("log {} store {} memory {}", mib(*log), mib(*store), mib(*memory))
        })
        .collect();
    println!("  {:>5.0} s, {:>9} writes: {}", at.as_secs_f64(), thousands(written), nodes.join(" | "));
}

fn sample(cluster: &mut Cluster) -> Outcome<Sample> {
    let mut sample = Sample::default();
    for (node, bytes) in sample.iter_mut().enumerate() {
        let data = cluster.process(node).spec().data.clone();
        *bytes = [
            disk::taken_bytes(&data.join("log"))?,
            disk::taken_bytes(&data.join("state"))?,
            cluster.process(node).resident_bytes()?,
        ];
    }
    Ok(sample)
}

/// Compares average disk and memory usage between the middle and the last third of the run. Returns a line
/// with the worst node's values for log, store and memory.
fn evaluate(samples: &[Sample], segment_bytes: u64) -> Outcome<String> {
    let third = samples.len() / 3;
    ensure(third >= 5, || format!("{} samples are too few to see a plateau", samples.len()))?;
    let (middle, last) = (&samples[third..2 * third], &samples[2 * third..]);
    let mut lines = Vec::new();
    for (kind, what) in WATCHED.iter().enumerate() {
        let slack = if *what == "log" { segment_bytes } else { GROWTH_MAX_BYTES };
        let mut worst = (0, 0);
        for node in 0..NODES {
            let mean =
                |of: &[Sample]| of.iter().map(|sample| sample[node][kind]).sum::<u64>() / of.len() as u64;
            let (before, after) = (mean(middle), mean(last));
            ensure(after <= before + before * GROWTH_MAX_PERCENT / 100 + slack, || {
                format!(
                    "node {node}'s {what} grows: {} in the middle third, {} in the last",
                    mib(before),
                    mib(after)
                )
            })?;
            worst = worst.max((after, before));
        }
        lines.push(format!("{what} {} then {}", mib(worst.1), mib(worst.0)));
    }
    Ok(format!("middle third then last: {}", lines.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_harness::failure::Failure;

    fn samples(bytes: impl Fn(u64) -> u64) -> Vec<Sample> {
        (0..60).map(|second| [[bytes(second), 1 << 20, 1 << 20]; NODES]).collect()
    }

    #[test]
    fn oscillation_counts_as_a_plateau() {
        let sawtooth = samples(|second| (40 << 20) + (second % 7) * (2 << 20));
        assert!(evaluate(&sawtooth, SMALL_SEGMENT_BYTES).is_ok());
    }

    #[test]
    fn detects_slow_growth() {
        // A series of samples that grows by one percent per second.
        let grows = samples(|second| (100 << 20) + second * (1 << 20));
        let Failure(why) = evaluate(&grows, SMALL_SEGMENT_BYTES).expect_err("it grows");
        assert!(why.contains("log grows"), "{why}");
    }
}
