//! The `leases` test: checks that a mass expiry of leases does not stall writes, and measures expiry delay.
//!
//! All leases expire at the same moment. The latency of puts at a steady rate is measured before and during
//! the expiry. A separate measurement polls the leader every millisecond for the keys of individual leases,
//! to see how late they expire.

use crate::verdict::{Verdict, miss, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome};
use balsa_harness::http::{Connection, Request};
use balsa_harness::load::{Latencies, Load, Pace, Workload};
use balsa_wire::leases::LeasesAnswer;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const NODES: usize = 3;
/// The number of connections used to grant leases.
const CONNECTIONS: usize = 96;
/// The expected time to grant one lease on a fast machine.
const GRANT_TIME: Duration = Duration::from_micros(125);
/// The number of attempts to grant all leases in time. Each attempt allows twice as long as the previous one.
const GRANT_ATTEMPTS: usize = 4;
/// One in this many leases has a key attached to it.
const KEY_EACH: u64 = 10;
/// The rate of the puts whose latency is measured.
const PUT_PACE: Pace = Pace::Steady { per_second: 200.0 };
const PUT_CONNECTIONS: usize = 20;
const PUT_KEYS: u64 = 20;
/// The maximum factor by which the p99 put latency may grow while leases expire.
const SLOWER_MAX: f64 = 2.0;
/// The floor for the baseline put latency. A put that takes less than twice this floor never counts as slow.
const SLOW_LEAST: Duration = Duration::from_micros(2_500);
/// The number of individual leases whose expiry delay is measured.
const SAMPLES: u64 = 40;
/// The upper bounds of the buckets in the expiry delay histogram, in milliseconds.
const BOUNDS_MS: [u128; 8] = [5, 10, 20, 50, 100, 200, 500, 1_000];
/// The interval between two checks for remaining leases. Each response lists a thousand leases, so polling
/// more often would slow down the puts.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A generous timeout for any request.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of `leases`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of leases [default: 1000000, quick: three rounds of 40000]
    #[arg(long)]
    leases: Option<u64>,
}

/// Options of the `leases` test.
#[derive(Debug, Clone)]
struct Options {
    /// The number of leases that expire at once.
    leases: u64,
    /// The approximate time for which the baseline put latency is measured before the leases expire.
    calm: Duration,
    /// The number of mass expiries of leases to measure. The verdict uses the median one.
    rounds: usize,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            leases: arguments.leases.unwrap_or(if quick { 40_000 } else { 1_000_000 }),
            calm: Duration::from_secs(if quick { 4 } else { 15 }),
            rounds: if quick { 3 } else { 1 },
        }
    }
}

/// Runs the `leases` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let cluster = Cluster::start(NODES, &[]).await?;
    let outcome = run_on(&cluster, options).await;
    cluster.explain(outcome)
}

async fn run_on(cluster: &Cluster, options: &Options) -> Outcome<Verdict> {
    let lateness = lateness(cluster).await?;
    let mut time = GRANT_TIME.saturating_mul(u32::try_from(options.leases).unwrap_or(u32::MAX));
    let mut rounds = Vec::new();
    for _ in 0..options.rounds {
        rounds.push(round(cluster, options, &mut time).await?);
    }
    rounds.sort_by(|one, other| one.slower().total_cmp(&other.slower()));
    let middle = rounds.get(rounds.len() / 2).ok_or_else(|| Failure("no round".into()))?;
    let slower = middle.slower();
    let figures = format!(
        "{} leases gone within {} ms, put p99 {} us before and {} us meanwhile (middle of {}); single leases end {lateness}",
        thousands(options.leases),
        middle.took.as_millis(),
        middle.before.as_micros(),
        middle.during.as_micros(),
        rounds.len()
    );
    let slow = miss(slower <= SLOWER_MAX, || {
        format!("the p99 of puts grew by more than a factor of {SLOWER_MAX} while leases ended")
    });
    Ok(Verdict::of(figures, [slow]))
}

/// The measurements from one mass expiry of leases.
struct Round {
    /// The p99 put latency before and during the mass expiry of leases.
    before: Duration,
    during: Duration,
    /// The time from the leases' shared expiry time until all leases were deleted.
    took: Duration,
}

impl Round {
    /// Returns the factor by which the p99 put latency grew while the leases expired.
    fn slower(&self) -> f64 {
        self.during.as_secs_f64() / self.before.max(SLOW_LEAST).as_secs_f64()
    }
}

/// Grants leases that all expire at the same moment, and measures put latency both before that moment and
/// until all leases are deleted.
async fn round(cluster: &Cluster, options: &Options, time: &mut Duration) -> Outcome<Round> {
    let due = grant_in_time(cluster, options, time).await?;
    let workload = Workload { pace: PUT_PACE, ..Workload::overwrite(PUT_CONNECTIONS, PUT_KEYS) };
    let mut puts = Load::start(&cluster.addresses(), workload).await?;
    tokio::time::sleep_until(due.into()).await;
    let before = puts.take_stats()?.succeeded;
    let ended = gone(cluster).await?;
    let during = puts.take_stats()?.succeeded;
    puts.stop().await?;
    let took = ended.saturating_duration_since(due);
    println!("puts before: {}", text(&before));
    println!("puts while {} leases end: {}", thousands(options.leases), text(&during));
    println!("all were gone {} ms after they expired", took.as_millis());
    Ok(Round { before: before.percentile(99.0), during: during.percentile(99.0), took })
}

fn text(puts: &Latencies) -> String {
    let us = |percent| puts.percentile(percent).as_micros();
    format!("{} puts, p50 {} us, p99 {} us, max {} us", puts.count(), us(50.0), us(99.0), us(100.0))
}

/// Grants leases that all expire at the same moment, and returns that moment. At least half of the period for
/// measuring baseline put latency remains before the expiry. If granting takes longer than `time`, the leases
/// granted so far expire, and the next attempt allows twice as long.
async fn grant_in_time(cluster: &Cluster, options: &Options, time: &mut Duration) -> Outcome<Instant> {
    for _ in 0..GRANT_ATTEMPTS {
        let end = Instant::now() + *time + options.calm / 2;
        let due = end + options.calm / 2;
        if grant(cluster, options.leases, end, due).await? {
            return Ok(due);
        }
        println!("granting the leases took longer than {time:?}: again, with twice the time");
        gone(cluster).await?;
        *time *= 2;
    }
    Err(Failure(format!("could not grant {} leases within {:?}", thousands(options.leases), *time / 2)))
}

/// Grants `leases` leases that expire at `due`. Returns false if not all of them were granted by `end`.
async fn grant(cluster: &Cluster, leases: u64, end: Instant, due: Instant) -> Outcome<bool> {
    let (begun, next) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let mut tasks = JoinSet::new();
    for number in 0..CONNECTIONS {
        let (address, next) = (cluster.address(number % NODES).to_string(), Arc::clone(&next));
        tasks.spawn(async move {
            let mut connection = Connection::new(address);
            loop {
                let lease = next.fetch_add(1, Ordering::Relaxed);
                if lease >= leases {
                    return Ok::<bool, Failure>(true);
                }
                let now = Instant::now();
                if now >= end {
                    return Ok(false);
                }
                let left = due.saturating_duration_since(now).as_millis();
                let headers = &[("content-type", "application/json")];
                let (path, body);
                let request = if lease.is_multiple_of(KEY_EACH) {
                    path = format!("/v1/kv/leased/{lease}?ttl={left}ms");
                    Request::put(&path, r#"{"value":1}"#)
                } else {
                    body = format!(r#"{{"ttl":"{left}ms"}}"#);
                    Request { method: "POST", path: "/v1/leases", headers, body: &body }
                };
                connection
                    .send(request, WAIT_TIMEOUT)
                    .await
                    .context("request a lease")?
                    .ensure_success(request.path)?;
            }
        });
    }
    let mut all = true;
    while let Some(one) = tasks.join_next().await {
        all &= one.context("run a client")??;
    }
    if all {
        let per_second = leases as f64 / begun.elapsed().as_secs_f64();
        println!("{} leases granted, {per_second:.0} per second", thousands(leases));
    }
    Ok(all)
}

async fn has_leases(address: &str) -> Outcome<bool> {
    let asked =
        Connection::new(address).send(Request::get("/v1/leases?consistency=stale"), WAIT_TIMEOUT).await;
    let response: LeasesAnswer = asked.context("list leases")?.ensure_success("/v1/leases")?.json()?;
    Ok(!response.leases.is_empty())
}

/// Waits until no node has a lease left, and returns the instant at which that was observed.
pub(super) async fn gone(cluster: &Cluster) -> Outcome<Instant> {
    for node in 0..NODES {
        while has_leases(cluster.address(node)).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(Instant::now())
}

/// Measures the expiry delay of individual leases, and prints a histogram. Fails if a lease expires early.
async fn lateness(cluster: &Cluster) -> Outcome<String> {
    let ttl = Duration::from_millis(700);
    let mut tasks = JoinSet::new();
    for number in 0..SAMPLES {
        let address = cluster.address(number as usize % NODES).to_string();
        tasks.spawn(async move {
            tokio::time::sleep(Duration::from_millis(number * 37)).await;
            let mut connection = Connection::new(address);
            let put = format!("/v1/kv/sample/{number}?ttl={}ms", ttl.as_millis());
            let get = format!("/v1/kv/sample/{number}?consistency=stale");
            let sent_at = Instant::now();
            connection
                .send(Request::put(&put, r#"{"value":1}"#), WAIT_TIMEOUT)
                .await
                .context("put")?
                .ensure_success(&put)?;
            let responded_at = Instant::now();
            // A follower may acknowledge a forwarded put before it has applied it. This linearizable read
            // waits for that, so a later 404 from a stale read means that the lease has expired.
            let confirm = format!("/v1/kv/sample/{number}");
            connection.send(Request::get(&confirm), WAIT_TIMEOUT).await.context("get")?;
            tokio::time::sleep_until((sent_at + ttl.mul_f64(0.8)).into()).await;
            loop {
                let response = connection.send(Request::get(&get), WAIT_TIMEOUT).await.context("get")?;
                let seen_at = Instant::now();
                match response.status {
                    404 if seen_at < sent_at + ttl => {
                        return Err(Failure(format!("{get} ended {:?} too early", sent_at + ttl - seen_at)));
                    }
                    404 => return Ok(seen_at.saturating_duration_since(responded_at + ttl)),
                    _ => drop(response.ensure_success(&get)?),
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
    }
    let mut late = Vec::new();
    while let Some(one) = tasks.join_next().await {
        late.push(one.context("run a client")??);
    }
    late.sort_unstable();
    let mut below = 0;
    for bound in BOUNDS_MS {
        let up_to = late.iter().filter(|late| late.as_millis() < bound).count();
        println!("late by less than {bound:>4} ms: {:>3} of {}", up_to - below, late.len());
        below = up_to;
    }
    let at = |share: usize| late.get(late.len() * share / 100).map_or(0, Duration::as_millis);
    Ok(format!("{} ms late (median), {} ms at most", at(50), at(99)))
}
