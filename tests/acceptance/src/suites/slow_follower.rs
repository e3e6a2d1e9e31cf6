//! The `slow-follower` test: a dead follower, or one whose disk stalls repeatedly, must not slow down the
//! cluster much.
//!
//! Closed-loop clients use all running nodes, including the slow one. Each round measures three phases, so
//! that noise on the machine affects them equally: all nodes healthy, one follower dead, and the same
//! follower slow. The medians over all rounds are compared. A follower's slow disk must never cause an
//! election.

use crate::verdict::{Verdict, median, mib, miss, thousands};
use balsa_harness::cluster::{Cluster, Disks, WAIT_TIMEOUT, eventually};
use balsa_harness::disk;
use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::load::{Load, Stats, Workload};
use std::time::Duration;

/// The arguments of `slow-follower`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of rounds [default: 5, quick: 2]
    #[arg(long)]
    rounds: Option<u32>,
    /// The number of clients, each with one request in flight.
    #[arg(long, default_value_t = 16)]
    clients: usize,
}

/// Options of the `slow-follower` test.
#[derive(Debug, Clone)]
struct Options {
    /// The number of rounds, each of which measures throughput with healthy nodes, a dead follower and a slow
    /// follower.
    rounds: u32,
    /// How long throughput is measured in each phase (healthy, dead follower, slow follower).
    span: Duration,
    /// The number of clients.
    clients: usize,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            rounds: arguments.rounds.unwrap_or(if quick { 2 } else { 5 }),
            span: Duration::from_secs(if quick { 3 } else { 8 }),
            clients: arguments.clients,
        }
    }
}

const NODES: usize = 3;
/// The number of keys that are overwritten.
const KEYS: u64 = 10_000;
/// The longest time that a write may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer a sync takes on the slow disk.
const STALL: Duration = Duration::from_millis(150);
/// In every second round of the test, only one in this many disk syncs stalls: an occasional stall is a
/// different problem from a slow disk.
const SOMETIMES: u32 = 4;
/// The minimum throughput with one follower dead or slow, as a fraction of a healthy cluster's throughput.
const SHARE_LEAST: f64 = 0.5;
/// The warm-up time before each throughput measurement.
const WARM_UP: Duration = Duration::from_secs(1);

/// The measurements of one round: with all nodes healthy, with a dead follower, and with a slow follower.
#[derive(Debug)]
struct Round {
    sound: Stats,
    dead: Stats,
    slow: Stats,
}

/// Runs the `slow-follower` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let mut cluster = Cluster::start_on(Disks::Faulty, NODES, &[]).await?;
    let outcome = measure_and_evaluate(&mut cluster, options).await;
    cluster.explain(outcome)
}

async fn measure_and_evaluate(cluster: &mut Cluster, options: &Options) -> Outcome<Verdict> {
    let all: Vec<usize> = (0..NODES).collect();
    let leader = cluster.wait_for_leader(&all).await?;
    let victim = (leader + 1) % NODES;
    let living: Vec<usize> = all.iter().copied().filter(|node| *node != victim).collect();
    let term = term(cluster, leader).await?;
    println!(
        "{NODES} nodes, {} clients in a closed loop, {} rounds of spans of {:?}; the leader is node {leader}, the \
         victim node {victim}",
        options.clients, options.rounds, options.span
    );
    let mut rounds = Vec::new();
    for number in 0..options.rounds {
        let sound = span(cluster, &all, options).await?;
        cluster.kill(victim)?;
        let dead = span(cluster, &living, options).await?;
        cluster.restart(victim)?;
        cluster.wait_until_ready(victim).await?;
        catch_up(cluster).await?;
        match number.is_multiple_of(2) {
            true => cluster.disk(victim).stall(STALL)?,
            false => cluster.disk(victim).stall_sometimes(STALL, SOMETIMES)?,
        }
        let slow = span(cluster, &all, options).await?;
        let lag = lag(cluster, leader, victim).await?;
        cluster.disk(victim).heal()?;
        catch_up(cluster).await?;
        println!(
            "  {number}: healthy {:.0}/s (slowest {} ms), one dead {:.0}/s ({} ms), one slow {:.0}/s ({} ms), {} \
             entries behind; leader {}, victim {}",
            sound.per_second(),
            sound.succeeded.max().as_millis(),
            dead.per_second(),
            dead.succeeded.max().as_millis(),
            slow.per_second(),
            slow.succeeded.max().as_millis(),
            thousands(lag),
            mib(cluster.process(leader).resident_bytes()?),
            mib(cluster.process(victim).resident_bytes()?),
        );
        rounds.push(Round { sound, dead, slow });
        for node in &all {
            let now = self::term(cluster, *node).await?;
            ensure(now == term, || {
                format!("node {node} moved from term {term} to {now}: an election without a reason")
            })?;
        }
    }
    Ok(evaluate(&rounds))
}

fn evaluate(rounds: &[Round]) -> Verdict {
    let sound = median(rounds.iter().map(|round| round.sound.per_second()));
    let dead = median(rounds.iter().map(|round| round.dead.per_second())) / sound;
    let slow = median(rounds.iter().map(|round| round.slow.per_second())) / sound;
    let figures = format!(
        "{sound:.0} writes/s when healthy, {dead:.2} of it with one dead, {slow:.2} with one slow, 0 elections"
    );
    let misses = [(dead, "one follower dead"), (slow, "one follower slow")].map(|(share, what)| {
        miss(share >= SHARE_LEAST, || {
            format!("with {what}, the throughput is less than {SHARE_LEAST} of a healthy cluster's")
        })
    });
    Verdict::of(figures, misses)
}

async fn span(cluster: &Cluster, at: &[usize], options: &Options) -> Outcome<Stats> {
    let addresses: Vec<String> = at.iter().map(|node| cluster.address(*node).to_string()).collect();
    let workload = Workload { timeout: WRITE_TIMEOUT, ..Workload::overwrite(options.clients, KEYS) };
    let mut load = Load::start(&addresses, workload).await?;
    tokio::time::sleep(WARM_UP).await;
    let measured = load.measure(options.span).await?;
    load.stop().await?;
    Ok(measured)
}

async fn term(cluster: &Cluster, node: usize) -> Outcome<u64> {
    eventually("a node to report its term", WAIT_TIMEOUT, async || {
        Ok(cluster.cluster_view(node).await?.map(|seen| seen.term))
    })
    .await
}

async fn catch_up(cluster: &Cluster) -> Outcome<()> {
    cluster.wait_until_digests_agree().await.map(|_| ())
}

/// Returns how many log entries the slow follower's store lags behind the leader.
async fn lag(cluster: &Cluster, leader: usize, victim: usize) -> Outcome<u64> {
    let applied =
        async |node| Ok(cluster.cluster_view(node).await?.map_or(0, |seen| seen.store.applied_index));
    let (behind, ahead) = (applied(victim).await?, applied(leader).await?);
    Ok(ahead.saturating_sub(behind))
}
