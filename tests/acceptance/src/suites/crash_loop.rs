//! The `crash-loop` test: kills random nodes with SIGKILL, sometimes all at once, during writes at a fixed
//! rate.
//!
//! At the end, linearizable reads and each node's local state must contain every acknowledged write exactly
//! once, and no write that was reported as not applied. The store's revision must equal the number of applied
//! writes, and nodes at the same index must have the same digest.

use crate::support::writers::{self, Known, Record, Writers};
use crate::verdict::thousands;
use balsa_harness::cluster::{Cluster, compare_digests};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use balsa_harness::random::Random;
use balsa_wire::kv::Item;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The arguments of `crash-loop`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of kills [default: 100, quick: 10]
    #[arg(long)]
    kills: Option<u64>,
    /// Writes per second.
    #[arg(long, default_value_t = 200)]
    per_second: u64,
    /// The seed that determines which node is killed, and when.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Options of the `crash-loop` test.
#[derive(Debug, Clone)]
struct Options {
    /// How many times to kill a node.
    kills: u64,
    /// Writes per second.
    per_second: u64,
    /// The seed that determines which node is killed, and when.
    seed: u64,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            kills: arguments.kills.unwrap_or(if quick { 10 } else { 100 }),
            per_second: arguments.per_second,
            seed: arguments.seed,
        }
    }
}

const NODES: usize = 3;
/// The smallest permitted size settings, so that the store flushes and the log is truncated between kills.
const SMALL: [[&str; 2]; 4] = [
    ["--value-bytes-max", "262144"],
    ["--overlay-bytes", "1048576"],
    ["--log-segment-bytes", "9437184"],
    ["--log-margin-bytes", "9437184"],
];
/// Once a majority is running, the cluster must acknowledge writes again within this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum number of acknowledged writes between two kills, so that each kill hits a busy cluster.
const BETWEEN_KILLS: u64 = 20;
/// The longest time for which a node stays down, and for which it then runs before the next kill.
const DOWN_MS_MAX: u64 = 1_500;
const UP_MS_MAX: u64 = 800;
/// The number of tasks that read the writes back in parallel to verify them.
const READERS: usize = 8;

/// Runs the `crash-loop` test on a new cluster, and returns a summary of the run.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let options = &Options::new(arguments, quick);
    let mut cluster = Cluster::start(NODES, &SMALL.concat()).await?;
    println!(
        "seed {}: {NODES} nodes, {} writes per second, {} kills",
        options.seed, options.per_second, options.kills
    );
    let outcome = strike_and_verify(&mut cluster, options).await;
    cluster.explain(outcome)
}

async fn strike_and_verify(cluster: &mut Cluster, options: &Options) -> Outcome<String> {
    let addresses = cluster.addresses();
    let writers = Writers::start(addresses, options.per_second, options.seed);
    let mut strikes = CrashInjector { random: Random::new(options.seed), ..CrashInjector::default() };
    let started = Instant::now();
    for kill in 1..=options.kills {
        strikes.strike(cluster, &writers).await?;
        if kill.is_multiple_of(10) || kill == options.kills {
            println!(
                "  {kill} kills ({} of all nodes at once), {} writes acknowledged, {:.0} s",
                strikes.of_all,
                thousands(writers.acknowledged()),
                started.elapsed().as_secs_f64()
            );
        }
    }
    let repeated = writers.repeated();
    let records = writers.finish().await?;
    cluster.wait_until_all_are_ready().await?;
    let (index, digest) = cluster.wait_until_digests_agree().await?;
    println!("  all nodes are at index {index} with digest {digest}");
    println!(
        "  after all nodes were back, {BETWEEN_KILLS} more writes took {} ms at most; {} digests compared during the run",
        strikes.slowest.as_millis(),
        strikes.compared
    );
    let figures = verify(cluster, records).await?;
    println!("  {} requests deliberately sent twice", thousands(repeated));
    Ok(format!("{} kills, {figures}, digests equal", options.kills))
}

#[derive(Debug)]
struct CrashInjector {
    random: Random,
    strikes: u64,
    of_all: u64,
    slowest: Duration,
    compared: u64,
}

impl Default for CrashInjector {
    fn default() -> CrashInjector {
        CrashInjector { random: Random::new(0), strikes: 0, of_all: 0, slowest: Duration::ZERO, compared: 0 }
    }
}

impl CrashInjector {
    /// Kills one node or all, restarts them, and waits until the cluster accepts writes again.
    async fn strike(&mut self, cluster: &mut Cluster, writers: &Writers) -> Outcome<()> {
        self.strikes += 1;
        let victims = match self.random.below(10) {
            // Force one kill of all nodes at once, which a short run might otherwise never choose.
            _ if self.strikes == 5 => (0..NODES).collect(),
            0 => (0..NODES).collect(),
            1..=3 => self.leader(cluster).await?,
            _ => vec![usize::try_from(self.random.below(NODES as u64)).unwrap_or_default()],
        };
        self.of_all += u64::from(victims.len() == NODES);
        for victim in &victims {
            cluster.kill(*victim)?;
        }
        self.pause(DOWN_MS_MAX).await;
        for victim in &victims {
            cluster.restart(*victim)?;
        }
        let whole = Instant::now();
        let before = writers.acknowledged();
        while writers.acknowledged() < before + BETWEEN_KILLS {
            self.all_still_run(cluster)?;
            if writers.ended() {
                return Ok(()); // A writer task's error is reported later, when the tasks are joined.
            }
            ensure(whole.elapsed() < RECOVERY_TIMEOUT, || {
                format!(
                    "{victims:?} were killed and restarted, but {BETWEEN_KILLS} writes did not succeed within \
                     {RECOVERY_TIMEOUT:?}"
                )
            })?;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.slowest = self.slowest.max(whole.elapsed());
        self.pause(UP_MS_MAX).await;
        self.compare(cluster).await
    }

    async fn pause(&mut self, ms_max: u64) {
        let ms = self.random.below(ms_max);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    /// Returns the node that reports being the leader, if any.
    async fn leader(&mut self, cluster: &Cluster) -> Outcome<Vec<usize>> {
        for node in 0..NODES {
            let seen = cluster.cluster_view(node).await?;
            if seen.is_some_and(|seen| seen.role == balsa_wire::cluster::Role::Leader) {
                return Ok(vec![node]);
            }
        }
        Ok(vec![0])
    }

    fn all_still_run(&self, cluster: &mut Cluster) -> Outcome<()> {
        for node in 0..NODES {
            if let Some(status) = cluster.process(node).ended()? {
                return Err(Failure(format!("node {node} ended unexpectedly ({status})")));
            }
        }
        Ok(())
    }

    /// Compares the store digests of nodes that happen to be at the same applied index. The digests must
    /// match at any time, even under load.
    async fn compare(&mut self, cluster: &Cluster) -> Outcome<()> {
        let mut states = Vec::new();
        for node in 0..NODES {
            states.extend(cluster.cluster_view(node).await?.map(|seen| (node, seen.store)));
        }
        let mut indexes: Vec<u64> = states.iter().map(|(_, state)| state.applied_index).collect();
        indexes.sort_unstable();
        self.compared += indexes.windows(2).filter(|pair| pair[0] == pair[1]).count() as u64;
        compare_digests(&states)
    }
}

/// The findings from reading all writes back, such as writes that were lost or applied twice.
#[derive(Debug, Default)]
struct Findings {
    lost: Vec<String>,
    twice: Vec<String>,
    wrong: Vec<String>,
    there: u64,
}

async fn verify(cluster: &Cluster, records: Vec<Record>) -> Outcome<String> {
    let count =
        |wanted: fn(&Known) -> bool| records.iter().filter(|record| wanted(&record.known)).count() as u64;
    let acknowledged = count(|known| matches!(known, Known::Acknowledged { .. }));
    let unknown = count(|known| *known == Known::Unknown);
    let retried = records.iter().filter(|record| record.attempts > 1).count() as u64;
    let mut took: Vec<Duration> = records.iter().map(|record| record.took).collect();
    took.sort_unstable();
    let at = |part: usize| took.get(took.len() * part / 1_000).copied().unwrap_or_default().as_millis();
    println!(
        "  {} writes: {} acknowledged, {} unknown, {} not applied; {} were retried; ms until the outcome was known: \
         median {}, p99 {}, p99.9 {}, longest {}",
        thousands(records.len() as u64),
        thousands(acknowledged),
        unknown,
        records.len() as u64 - acknowledged - unknown,
        thousands(retried),
        at(500),
        at(990),
        at(999),
        took.last().copied().unwrap_or_default().as_millis(),
    );
    ensure(acknowledged > 0, || "no write was acknowledged".to_string())?;

    let records = Arc::new(records);
    let linearizable = read_all(cluster, &records, None).await?;
    let mut findings = vec![("linearizable".to_string(), linearizable)];
    for node in 0..NODES {
        findings.push((format!("on node {node}"), read_all(cluster, &records, Some(node)).await?));
    }
    let there = findings[0].1.there;
    for (how, found) in &findings {
        println!(
            "  read {how}: {} there, {} lost, {} twice",
            thousands(found.there),
            found.lost.len(),
            found.twice.len()
        );
    }
    for (how, found) in &findings {
        let first = found.lost.iter().chain(&found.twice).chain(&found.wrong).next();
        ensure(first.is_none(), || {
            format!(
                "{} lost, {} twice, {} otherwise wrong, read {how}; the first: {}",
                found.lost.len(),
                found.twice.len(),
                found.wrong.len(),
                first.map_or("", String::as_str)
            )
        })?;
        ensure(found.there == there, || format!("{} writes exist {how}, but {there} overall", found.there))?;
    }
    // There are no other writers, and each applied write increments the revision, so a write applied twice
    // would make the revision too high.
    let revision = cluster.status(0).await?.store.revision;
    ensure(revision == there, || format!("the revision is {revision}, but {there} writes exist"))?;
    Ok(format!("{} acknowledged, 0 lost, 0 twice", thousands(acknowledged)))
}

/// Reads every write back, either linearizably or from the local state of `node`.
async fn read_all(cluster: &Cluster, records: &Arc<Vec<Record>>, node: Option<usize>) -> Outcome<Findings> {
    let mut readers = JoinSet::new();
    for reader in 0..READERS {
        let address = cluster.address(node.unwrap_or(reader % NODES)).to_string();
        let records = records.clone();
        readers.spawn(async move {
            let mut connection = Connection::new(address);
            let mut findings = Findings::default();
            for record in records.iter().skip(reader).step_by(READERS) {
                findings.read(&mut connection, record, node.is_some()).await?;
            }
            Ok::<_, Failure>(findings)
        });
    }
    let mut all = Findings::default();
    while let Some(found) = readers.join_next().await {
        let found = found.context("join a reader")??;
        all.lost.extend(found.lost);
        all.twice.extend(found.twice);
        all.wrong.extend(found.wrong);
        all.there += found.there;
    }
    Ok(all)
}

impl Findings {
    async fn read(&mut self, connection: &mut Connection, record: &Record, stale: bool) -> Outcome<()> {
        let key = writers::key(record.number);
        let path = format!("/v1/kv/{key}{}", if stale { "?consistency=stale" } else { "" });
        let response = connection.send(Request::get(&path), Duration::from_secs(10)).await;
        let response = response.context(format!("read {key} at {}", connection.address()))?;
        match response.status {
            200 => self.found(record, &response.json()?),
            404 if matches!(record.known, Known::Acknowledged { .. }) => {
                self.lost.push(format!("{record:?}"))
            }
            404 => {}
            status => {
                return Err(Failure(format!("reading {key} got the response {status} {}", response.text())));
            }
        }
        Ok(())
    }

    fn found(&mut self, record: &Record, item: &Item) {
        self.there += 1;
        let describe = || format!("{record:?} reads as {item:?}");
        if item.version != 1 || item.create_revision != item.revision {
            self.twice.push(describe());
        }
        let value = item.value.as_ref().map(|value| value.get());
        let right = match record.known {
            Known::Acknowledged { revision } => item.revision == revision,
            Known::Unknown => true,
            Known::NotApplied => false,
        };
        if !right || value != Some(writers::value(record.number).as_str()) {
            self.wrong.push(describe());
        }
    }
}
