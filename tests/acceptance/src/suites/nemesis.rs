//! The `nemesis` test: Jepsen-style fault injection into clusters of three and five processes, while clients
//! run all kinds of operations and record a history.
//!
//! The run is divided into *eras*, each with a new cluster in its own network namespaces. At the end of an
//! era, the history must be linearizable, all nodes must hold the same data, and every acknowledged write
//! must be present. After each fault, the cluster must serve requests again within a time limit.

use crate::verdict::thousands;
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks};
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::nemesis::clients::{Clients, Rate};
use balsa_harness::nemesis::injector::{Injected, Injector, SnapshotRestarts};
use balsa_harness::nemesis::network::Network;
use balsa_harness::nemesis::plan::{Era, Kind, Plan};
use balsa_harness::nemesis::verify::verify;
use balsa_harness::process::log_beside;
use balsa_harness::threading;
use balsa_tls::new_key;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The arguments of `nemesis`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The duration in minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// The seed, which determines the faults and their order.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_parser = parse_fault_kind)]
    only: Vec<Kind>,
    /// Fail unless every kind of fault occurs [default: from 30 minutes on]
    #[arg(long)]
    every_kind: bool,
    /// Operations per second over all clients.
    #[arg(long, default_value_t = 2_000)]
    per_second: u32,
    /// The number of clients.
    #[arg(long, default_value_t = 50)]
    clients: usize,
    /// Keep the histories even if they pass the checks.
    #[arg(long)]
    keep: bool,
}

/// Options of the `nemesis` test.
#[derive(Debug, Clone)]
struct Options {
    /// The duration of the run. No new fault starts after it.
    duration: Duration,
    /// The shortest and longest time that a fault lasts, in milliseconds.
    hold_ms: (u64, u64),
    /// The seed for all random choices.
    seed: u64,
    /// The kinds of faults to use.
    kinds: Vec<Kind>,
    /// The number of clients and their request rate.
    rate: Rate,
    /// Whether to save the operation histories even if they pass all checks.
    keep: bool,
    /// The minimum number of operations that the run must check.
    operations_least: u64,
    /// Whether the run must inject each kind of fault at least once.
    every_kind: bool,
}

fn parse_fault_kind(name: &str) -> Result<Kind, String> {
    let all: Vec<&str> = Kind::ALL.iter().map(|kind| kind.name()).collect();
    Kind::named(name).ok_or_else(|| format!("the kinds are {}", all.join(", ")))
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        let minutes = arguments.minutes.unwrap_or(if quick { 1 } else { MINUTES });
        Options {
            duration: Duration::from_secs(minutes * 60),
            hold_ms: if quick { (200, 1_000) } else { (1_000, 6_000) },
            seed: arguments.seed,
            kinds: if arguments.only.is_empty() { Kind::ALL.to_vec() } else { arguments.only.clone() },
            rate: Rate { clients: arguments.clients, per_second: arguments.per_second },
            keep: arguments.keep,
            operations_least: if minutes < MINUTES { 0 } else { OPERATIONS },
            every_kind: arguments.every_kind || minutes >= MINUTES,
        }
    }
}

/// The duration of the full test, in minutes.
pub(crate) const MINUTES: u64 = 30;
/// The minimum number of operations that the full test must check.
pub(crate) const OPERATIONS: u64 = 1_000_000;
/// The number of nodes that each test network must have namespaces for. A three-node cluster sometimes grows
/// to five.
const NETWORK_SIZE: usize = 5;
/// Small size limits, so that store flushes, log truncation, snapshots and full disks all occur quickly.
const SMALL: [[&str; 2]; 6] = [
    ["--value-bytes-max", "262144"],
    ["--overlay-bytes", "1048576"],
    ["--log-segment-bytes", "9437184"],
    ["--log-margin-bytes", "9437184"],
    ["--history-revisions", "20000"],
    ["--disk-headroom-bytes", "33554432"],
];

/// The statistics for one kind of fault, such as how often it was injected and the longest write outage.
#[derive(Debug, Default)]
struct Row {
    times: u32,
    operations: u64,
    gap: Duration,
    recovery: Duration,
    snapshot_restarts: SnapshotRestarts,
}

/// The node settings that differ between eras.
struct Settings {
    /// The file for the cluster key, if authentication is enabled.
    key: Option<PathBuf>,
    client_threads: &'static str,
}

/// Runs the `nemesis` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let folder = binary::scratch()?.join("nemesis");
    std::fs::create_dir_all(&folder).context(format!("make {}", folder.display()))?;
    println!(
        "seed {}: {} kinds of faults, each for {} to {} ms; {} clients, {} operations per second",
        options.seed,
        options.kinds.len(),
        options.hold_ms.0,
        options.hold_ms.1,
        options.rate.clients,
        options.rate.per_second
    );
    let began = Instant::now();
    let mut table: BTreeMap<Kind, Row> = BTreeMap::new();
    let (mut operations, mut eras) = (0, 0);
    for (number, era) in Plan::new(options.seed, &options.kinds, options.hold_ms).enumerate() {
        if began.elapsed() >= options.duration {
            break;
        }
        let name = format!("seed-{}-era-{number}", options.seed);
        // Every other era has a key, so the mode alternates in the order 0, 1, 1, 0 to get every combination.
        let client_threads = threading::client_threads(options.seed ^ (number as u64).div_ceil(2));
        println!(
            "era {number}: {} nodes, {client_threads} client threads{}",
            era.size,
            if number % 2 == 1 { ", closed, with a key" } else { "" }
        );
        let key = (number % 2 == 1).then(|| folder.join("cluster.key"));
        let settings = Settings { key, client_threads };
        operations += run_era(era, options, began, &folder, &name, &settings, &mut table).await?;
        eras += 1;
    }
    print_table(&table);
    let missing: Vec<&str> =
        options.kinds.iter().filter(|kind| !table.contains_key(kind)).map(|kind| kind.name()).collect();
    if !missing.is_empty() {
        println!("no time left for: {}", missing.join(", "));
    }
    ensure(missing.is_empty() || !options.every_kind, || "some kinds of faults never occurred".into())?;
    ensure(operations >= options.operations_least, || {
        format!("{} operations, fewer than {}", thousands(operations), thousands(options.operations_least))
    })?;
    let SnapshotRestarts { during, after } =
        table.get(&Kind::SnapshotRestarts).map(|row| row.snapshot_restarts).unwrap_or_default();
    ensure(during > 0 || !options.kinds.contains(&Kind::SnapshotRestarts), || {
        "no member was restarted during a snapshot".into()
    })?;
    let faults: u32 = table.values().map(|row| row.times).sum();
    Ok(format!(
        "{} min, {eras} clusters, {faults} faults of {} kinds, {during} restarts during a snapshot and {after} after one, \
         {} operations, 0 anomalies, digests equal",
        began.elapsed().as_secs().div_ceil(60),
        table.len(),
        thousands(operations)
    ))
}

/// Runs one era (a new cluster and its series of faults), and returns the number of operations checked.
async fn run_era(
    mut era: Era,
    options: &Options,
    began: Instant,
    folder: &Path,
    name: &str,
    settings: &Settings,
    table: &mut BTreeMap<Kind, Row>,
) -> Outcome<u64> {
    let network = Network::make(NETWORK_SIZE).await?;
    let mut arguments = SMALL.concat();
    arguments.extend(["--client-threads", settings.client_threads]);
    let key = settings.key.as_deref();
    if let Some(key) = key {
        std::fs::write(key, new_key().context("make a key")?).context("write a key")?;
        arguments.extend(["--cluster-key", binary::text(key)?, "--plain-tokens", "true"]);
    }
    let mut cluster = Cluster::start_in(network, Disks::Small, era.size, &arguments).await?;
    if key.is_some() {
        cluster.use_own_token().await?;
    }
    let clients = Clients::start(cluster.network()?, options.rate, &mut era.clients)?;
    let outcome = async {
        let mut injector = Injector::new(&mut cluster, &clients);
        for (number, round) in era.rounds.iter().enumerate() {
            // Without any fault, the clients would stop before their first write, and leave nothing to check.
            if (number > 0 && began.elapsed() >= options.duration) || clients.failed() {
                break;
            }
            let injected = injector.inject(round).await?;
            println!("  {:>5} s  {}", began.elapsed().as_secs(), describe(&injected));
            let row = table.entry(injected.kind).or_default();
            row.times += 1;
            row.operations += injected.operations;
            row.gap = row.gap.max(injected.gap);
            row.recovery = row.recovery.max(injected.recovery);
            row.snapshot_restarts.during += injected.snapshot_restarts.during;
            row.snapshot_restarts.after += injected.snapshot_restarts.after;
        }
        let verified = verify(&cluster, clients, folder, name, options.keep).await?;
        println!(
            "  {:>5} s  checked: {} operations, {} with unknown outcome, linearizable; {} holders of the lock; {} changes \
             heard by watchers; all nodes at index {} with digest {}",
            began.elapsed().as_secs(),
            thousands(verified.operations as u64),
            verified.unknown,
            thousands(verified.holders as u64),
            thousands(verified.heard as u64),
            verified.index,
            verified.digest
        );
        Ok::<_, Failure>(verified.operations as u64)
    };
    outcome.await.map_err(|Failure(why)| {
        let kept = keep_logs(&mut cluster, folder, name);
        let kept = kept.map_or_else(|Failure(why)| why, |()| format!("the logs are in {}", folder.display()));
        Failure(format!("{why}\n{kept}\n{}", cluster.log_tail()))
    })
}

/// Saves the nodes' logs, for investigating a failure.
fn keep_logs(cluster: &mut Cluster, folder: &Path, name: &str) -> Outcome<()> {
    for node in 0..cluster.size() {
        let log = log_beside(&cluster.process(node).spec().data);
        std::fs::copy(&log, folder.join(format!("{name}-node-{node}.log")))
            .context(format!("keep {}", log.display()))?;
    }
    Ok(())
}

fn describe(injected: &Injected) -> String {
    format!(
        "{:<17} {}; {} operations, {} ms without a write, serving again after {} ms",
        injected.kind.name(),
        injected.what,
        thousands(injected.operations),
        injected.gap.as_millis(),
        injected.recovery.as_millis()
    )
}

fn print_table(table: &BTreeMap<Kind, Row>) {
    println!(
        "\n{:<18} {:>5} {:>12} {:>14} {:>20}",
        "fault", "times", "operations", "longest gap", "all serving again"
    );
    for (kind, row) in table {
        println!(
            "{:<18} {:>5} {:>12} {:>11} ms {:>17} ms",
            kind.name(),
            row.times,
            thousands(row.operations),
            row.gap.as_millis(),
            row.recovery.as_millis()
        );
    }
    println!();
}
