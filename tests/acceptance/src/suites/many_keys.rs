//! `million-keys`: memory, disk space, speed and recovery time of nodes that hold many keys.
//!
//! Memory and restart time must not grow with the data, and the disk space must stay near the size of the
//! data. Writing among ten million keys must be nearly as fast as among ten thousand. These two loads take
//! turns, so that disturbances on the machine affect both.

use crate::verdict::{Verdict, mib, miss, thousands};
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, compare_digests};
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Request, send};
use balsa_harness::load::{self, Keys, Operation, Stats, VALUE_BYTES};
use balsa_harness::process::Process;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const NODES: usize = 3;
/// The number of connections of a load, summed over all nodes.
const CONNECTIONS: usize = 192;
/// The limit for a node's peak resident memory.
const RESIDENT_BYTES_MAX: u64 = 250 << 20;
/// The limit for the data directory of a node with a million keys.
const DISK_BYTES_MAX: u64 = 1_000_000_000;
/// The time limit for every node to serve reads after all nodes were killed.
const RESTART_MAX: Duration = Duration::from_secs(2);
/// The number of keys in the small workload, which is the throughput baseline for the workload with many
/// keys.
const FEW_KEYS: u64 = 10_000;
/// The minimum write throughput with many keys, relative to the throughput with few keys.
const SPEED_SHARE_MIN: f64 = 0.6;
/// The number of batches in which the large key set is written. After each batch, the baseline workload with
/// few keys runs.
const TURNS: u64 = 10;
/// The factor by which a node's resident memory may grow between holding [`FILLED_KEYS`] keys and the end of
/// the writes.
const GROWTH_MAX: f64 = 1.25;
/// The number of keys at which a node's memtables, caches and retained log are full. With fewer keys, only
/// the absolute memory limit is checked.
const FILLED_KEYS: u64 = 500_000;
/// How often the data directories are measured under load.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// The arguments of `million-keys`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of keys [default: 1000000, quick: 50000]
    #[arg(long)]
    keys: Option<u64>,
    /// The number of keys in the second part [default: 10000000, quick: 200000]
    #[arg(long)]
    more_keys: Option<u64>,
}

/// Runs the `million-keys` test with this number of keys, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let keys = arguments.keys.unwrap_or(if quick { 50_000 } else { 1_000_000 });
    let more_keys = arguments.more_keys.unwrap_or(if quick { 200_000 } else { 10_000_000 });
    Ok(million(keys).await?.and(ten_million(more_keys, quick).await?))
}

async fn million(keys: u64) -> Outcome<Verdict> {
    let mut cluster = start().await?;
    let outcome = million_on(&mut cluster, keys).await;
    cluster.explain(outcome)
}

async fn million_on(cluster: &mut Cluster, keys: u64) -> Outcome<Verdict> {
    let addresses = cluster.addresses();
    let disk = DiskWatch::start(cluster);
    let put = load::run(&addresses, CONNECTIONS, Operation::Put { round: 0 }, Keys::Each(0..keys)).await?;
    println!("wrote {} keys of {VALUE_BYTES} bytes: {}", thousands(keys), rate(&put));
    let loaded = peak(cluster, "after the load")?;
    let get =
        load::run(&addresses, CONNECTIONS, Operation::GetStale { round: 0 }, Keys::Each(0..keys)).await?;
    println!("read all of them, from the nodes in turn: {}", rate(&get));
    let scanned = peak(cluster, "after the scan")?;
    let disk_peak = disk.stop().await?;
    let kept = disk_bytes(cluster)?;
    println!("disk space per node: {} now, {} at most", mib(kept), mib(disk_peak));
    let back = restart(cluster, keys).await?;
    let get =
        load::run(&addresses, CONNECTIONS, Operation::GetStale { round: 0 }, Keys::Each(0..keys)).await?;
    println!("read all of them again: {}", rate(&get));
    let restarted = peak(cluster, "after the restart and another scan")?;
    let resident = loaded.max(scanned).max(restarted);
    ensure_resident(resident)?;
    let disk = disk_peak.max(disk_bytes(cluster)?);
    ensure(disk <= DISK_BYTES_MAX, || {
        format!("a node used {} of disk space, more than {}", mib(disk), mib(DISK_BYTES_MAX))
    })?;
    let figures = format!(
        "{} keys at {:.0} put/s, resident {} at most, disk {}, first answers after kill -9 of all: stale {} ms, \
         linearizable {} ms",
        thousands(keys),
        put.per_second(),
        mib(resident),
        mib(disk),
        back.stale.as_millis(),
        back.linearizable.as_millis()
    );
    Ok(Verdict::of(figures, late(back)))
}

/// Compares many keys with few. `burst` is the duration of each run of the baseline workload with few keys.
async fn ten_million(keys: u64, quick: bool) -> Outcome<Verdict> {
    let burst = Duration::from_secs(if quick { 1 } else { 5 });
    let few = start().await?;
    let mut many = start().await?;
    let outcome = ten_million_on(&few, &mut many, keys, burst).await;
    many.explain(outcome)
}

async fn ten_million_on(few: &Cluster, many: &mut Cluster, keys: u64, burst: Duration) -> Outcome<Verdict> {
    let (few_addresses, addresses) = (few.addresses(), many.addresses());
    load::run(&few_addresses, CONNECTIONS, Operation::Put { round: 0 }, Keys::Each(0..FEW_KEYS)).await?;
    let (mut small, mut large) = (Stats::default(), Stats::default());
    let (mut first, mut last) = (0, 0);
    for turn in 0..TURNS {
        let overwrite = Keys::Random { below: FEW_KEYS, duration: burst };
        let among_few =
            load::run(&few_addresses, CONNECTIONS, Operation::Put { round: 1 }, overwrite).await?;
        let new = Keys::Each(keys * turn / TURNS..keys * (turn + 1) / TURNS);
        let among_many = load::run(&addresses, CONNECTIONS, Operation::Put { round: 0 }, new).await?;
        last = largest(many, Process::resident_bytes)?;
        if first == 0 && keys * (turn + 1) / TURNS >= FILLED_KEYS {
            first = last;
        }
        let done = thousands(keys * (turn + 1) / TURNS);
        println!(
            "{done} keys: {}; among {}: {}; resident {}, disk {}",
            rate(&among_many),
            thousands(FEW_KEYS),
            rate(&among_few),
            mib(last),
            mib(disk_bytes(many)?)
        );
        small += among_few;
        large += among_many;
    }
    let (mut small_over, mut large_over) = (Stats::default(), Stats::default());
    for _ in 0..3 {
        let overwrite = |below| Keys::Random { below, duration: burst };
        let put = Operation::Put { round: 1 };
        small_over += load::run(&few_addresses, CONNECTIONS, put, overwrite(FEW_KEYS)).await?;
        // Overwrite each key with the value that it already has, so that later reads need not know which keys
        // were overwritten.
        let put = Operation::Put { round: 0 };
        large_over += load::run(&addresses, CONNECTIONS, put, overwrite(keys)).await?;
    }
    println!("random keys overwritten: {}; in the small load: {}", rate(&large_over), rate(&small_over));
    let loaded = peak(many, "after the load")?;
    let back = restart(many, keys).await?;
    let sample = Keys::Random { below: keys, duration: burst };
    let get = load::run(&addresses, CONNECTIONS, Operation::GetStale { round: 0 }, sample).await?;
    println!("random keys read: {}", rate(&get));
    let resident = loaded.max(peak(many, "after the restart")?);
    ensure_resident(resident)?;
    let first = if first == 0 { last } else { first };
    ensure((last as f64) <= first as f64 * GROWTH_MAX, || {
        format!("resident memory grew from {} to {}, but should not grow", mib(first), mib(last))
    })?;
    let shares = [large.per_second() / small.per_second(), large_over.per_second() / small_over.per_second()];
    let figures = format!(
        "{} keys: {:.0} put/s for new keys, {:.2} of the speed among {}, overwrites {:.2}; resident {} to {}, {} at \
         most; recovered after {} ms",
        thousands(keys),
        large.per_second(),
        shares[0],
        thousands(FEW_KEYS),
        shares[1],
        mib(first),
        mib(last),
        mib(resident),
        back.stale.as_millis()
    );
    let slow = ["new keys", "overwrites"].into_iter().zip(shares).map(|(what, share)| {
        miss(share >= SPEED_SHARE_MIN, || {
            format!("{what} are written at less than {SPEED_SHARE_MIN} of the speed among {FEW_KEYS}")
        })
    });
    Ok(Verdict::of(
        figures,
        late(RestartTimes { linearizable: Duration::ZERO, ..back }).into_iter().chain(slow),
    ))
}

async fn start() -> Outcome<Cluster> {
    disk::require_real()?;
    Cluster::start(NODES, &[]).await
}

fn rate(done: &Stats) -> String {
    format!("{:.0}/s for {:.1} s", done.per_second(), done.elapsed.as_secs_f64())
}

/// Returns the maximum of the measurement `of` over all node processes.
fn largest(cluster: &mut Cluster, of: impl Fn(&Process) -> Outcome<u64>) -> Outcome<u64> {
    let mut most = 0;
    for node in 0..cluster.size() {
        most = most.max(of(cluster.process(node))?);
    }
    Ok(most)
}

fn peak(cluster: &mut Cluster, when: &str) -> Outcome<u64> {
    let (now, most) =
        (largest(cluster, Process::resident_bytes)?, largest(cluster, Process::resident_bytes_peak)?);
    println!("resident {when}: {} now, {} at most", mib(now), mib(most));
    Ok(most)
}

fn ensure_resident(bytes: u64) -> Outcome<()> {
    ensure(bytes <= RESIDENT_BYTES_MAX, || {
        format!("a node used {} of memory, more than {}", mib(bytes), mib(RESIDENT_BYTES_MAX))
    })
}

/// The time that the slowest node took to serve reads after a full-cluster crash, measured from the start of
/// its process.
#[derive(Clone, Copy, Debug)]
struct RestartTimes {
    stale: Duration,
    linearizable: Duration,
}

fn late(back: RestartTimes) -> [Option<String>; 2] {
    [("stale", back.stale), ("linearizable", back.linearizable)].map(|(what, took)| {
        miss(took <= RESTART_MAX, || {
            format!("a {what} get took more than {} ms after a restart", RESTART_MAX.as_millis())
        })
    })
}

/// Kills all nodes at once, restarts them, and polls each for the last key until the read succeeds.
async fn restart(cluster: &mut Cluster, keys: u64) -> Outcome<RestartTimes> {
    cluster.kill_all()?;
    let mut asking = JoinSet::new();
    for node in 0..cluster.size() {
        cluster.restart(node)?;
        let (address, started) = (cluster.address(node).to_string(), Instant::now());
        asking.spawn(async move {
            let stale = first_response(&address, keys - 1, "stale", started).await?;
            let linearizable = first_response(&address, keys - 1, "linearizable", started).await?;
            Ok::<RestartTimes, Failure>(RestartTimes { stale, linearizable })
        });
    }
    let mut back = RestartTimes { stale: Duration::ZERO, linearizable: Duration::ZERO };
    while let Some(one) = asking.join_next().await {
        let one = one.context("query a restarted node")??;
        back = RestartTimes {
            stale: back.stale.max(one.stale),
            linearizable: back.linearizable.max(one.linearizable),
        };
    }
    println!(
        "after kill -9 of all nodes, every node answers: stale after {} ms, linearizable after {} ms",
        back.stale.as_millis(),
        back.linearizable.as_millis()
    );
    cluster.wait_until_all_are_ready().await?;
    let mut states = Vec::new();
    for node in 0..cluster.size() {
        states.extend(cluster.cluster_view(node).await?.map(|seen| (node, seen.store)));
    }
    compare_digests(&states)?;
    Ok(back)
}

async fn first_response(address: &str, key: u64, consistency: &str, started: Instant) -> Outcome<Duration> {
    let path = format!("/v1/kv/{}?consistency={consistency}&raw", load::key(key));
    let wanted = load::value(key, 0);
    loop {
        let response = send(address, Request::get(&path), Duration::from_secs(5)).await;
        let took = started.elapsed();
        match response {
            Ok(response) if response.status == 200 => {
                ensure(response.body == wanted, || format!("{path} at {address} gave {}", response.text()))?;
                return Ok(took);
            }
            other => ensure(took < WAIT_TIMEOUT, || {
                let output = other.map_or_else(|error| error.to_string(), |response| response.text());
                format!(
                    "{address} did not answer a {consistency} get within {WAIT_TIMEOUT:?}; last: {output}"
                )
            })?,
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn disk_bytes(cluster: &mut Cluster) -> Outcome<u64> {
    largest(cluster, |process| disk::taken_bytes(&process.spec().data))
}

/// A background task that samples the size of the nodes' data directories under load.
struct DiskWatch {
    peak: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<Outcome<()>>,
}

impl DiskWatch {
    fn start(cluster: &mut Cluster) -> DiskWatch {
        let folders: Vec<_> =
            (0..cluster.size()).map(|node| cluster.process(node).spec().data.clone()).collect();
        let peak = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&peak);
        let task = tokio::spawn(async move {
            loop {
                for folder in &folders {
                    seen.fetch_max(disk::taken_bytes(folder)?, Ordering::Relaxed);
                }
                tokio::time::sleep(DISK_INTERVAL).await;
            }
        });
        DiskWatch { peak, task }
    }

    /// Stops sampling the nodes' data directories, and returns the largest size observed.
    async fn stop(self) -> Outcome<u64> {
        self.task.abort();
        match self.task.await {
            Ok(Err(failure)) => Err(failure),
            _ => Ok(self.peak.load(Ordering::Relaxed)),
        }
    }
}
