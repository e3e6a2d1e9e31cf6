//! The `locks` test: measures how quickly a lock passes to the next waiter after its holder releases it or
//! dies.
//!
//! The waiters use each node in turn, including followers. Fencing tokens must increase with each holder, and
//! a waiter must never get the lock before the holder's TTL has expired.

use crate::verdict::{Verdict, miss};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Connection, Request, Response};
use balsa_wire::leases::LockAnswer;
use std::time::{Duration, Instant};

const NODES: usize = 3;
/// The limit for the median time from a lock's release until the next waiting client holds the lock.
const HANDOVER_MAX: Duration = Duration::from_millis(5);
/// The time to live of locks whose holders die.
const TTL: Duration = Duration::from_secs(2);
/// The maximum delay from the expiry of a dead lock holder's TTL until the next waiting client has the lock.
const LATE_MAX: Duration = Duration::from_secs(1);
/// A generous timeout for any request or wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Options of the `locks` test.
#[derive(Debug, Clone)]
struct Options {
    /// The number of lock releases to measure.
    handovers: usize,
    /// The number of lock holders that die without releasing the lock.
    deaths: usize,
}

impl Options {
    fn new(quick: bool) -> Options {
        Options { handovers: if quick { 30 } else { 200 }, deaths: if quick { 2 } else { 9 } }
    }
}

/// Runs the `locks` test, and returns its measurements.
pub(crate) async fn run(quick: bool) -> Outcome<Verdict> {
    let options = &Options::new(quick);
    disk::require_real()?;
    let cluster = Cluster::start(NODES, &[]).await?;
    let outcome = run_on(&cluster, options).await;
    cluster.explain(outcome)
}

async fn run_on(cluster: &Cluster, options: &Options) -> Outcome<Verdict> {
    let mut handovers = Vec::new();
    for round in 0..options.handovers {
        handovers.push(handover(cluster, round).await?);
    }
    handovers.sort_unstable();
    let at = |share: usize| handovers[(handovers.len() * share / 100).min(handovers.len() - 1)];
    let (half, most) = (at(50), at(99));
    println!("handover after a release: p50 {} us, p99 {} us", half.as_micros(), most.as_micros());
    let mut latest = Duration::ZERO;
    for round in 0..options.deaths {
        let took = death(cluster, round).await?;
        println!("after a holder's death, the next client had the lock after {} ms", took.as_millis());
        latest = latest.max(took);
    }
    let figures = format!(
        "handover p50 {} us, p99 {} us over {}; after a death at most {} ms with a time to live of {} ms",
        half.as_micros(),
        most.as_micros(),
        handovers.len(),
        latest.as_millis(),
        TTL.as_millis()
    );
    Ok(Verdict::of(
        figures,
        [
            miss(half <= HANDOVER_MAX, || format!("half of the handovers took more than {HANDOVER_MAX:?}")),
            miss(latest <= TTL + LATE_MAX, || {
                format!("a dead holder kept a lock for more than {:?}", TTL + LATE_MAX)
            }),
        ],
    ))
}

/// Releases the lock while another client waits, and returns the time until that client has acquired it.
async fn handover(cluster: &Cluster, round: usize) -> Outcome<Duration> {
    let name = format!("/v1/locks/handover/{round}");
    let mut holder = Connection::new(cluster.address(round % NODES));
    let held: LockAnswer = acquire(&mut holder, &name, r#"{"ttl":"20s"}"#).await?.json()?;
    let next = wait(cluster, round / NODES % NODES, &name);
    waits(cluster, &name).await?;
    let path = format!("{name}?token={}", held.token);
    let released_at = Instant::now();
    let release = Request { method: "DELETE", path: &path, headers: &[], body: "" };
    holder.send(release, WAIT_TIMEOUT).await.context("release a lock")?.ensure_success(&path)?;
    let (next, got_at) = next.await.context("wait for a lock")??;
    ensure(next.token > held.token, || format!("token {} came after {}", next.token, held.token))?;
    Ok(got_at.duration_since(released_at))
}

/// Lets a lock holder stop sending keep-alives, and measures the time from its lock request until the next
/// waiting client has the lock.
async fn death(cluster: &Cluster, round: usize) -> Outcome<Duration> {
    let name = format!("/v1/locks/death/{round}");
    let mut holder = Connection::new(cluster.address(round % NODES));
    let asked_at = Instant::now();
    let body = format!(r#"{{"ttl":"{}ms"}}"#, TTL.as_millis());
    let held: LockAnswer = acquire(&mut holder, &name, &body).await?.json()?;
    let responded_at = Instant::now();
    let next = wait(cluster, (round + 1) % NODES, &name);
    let (next, got_at) = next.await.context("wait for a lock")??;
    ensure(next.token > held.token, || format!("token {} came after {}", next.token, held.token))?;
    let early = got_at.duration_since(asked_at);
    ensure(early >= TTL, || {
        format!("the lock passed on after {} ms, before it had expired", early.as_millis())
    })?;
    Ok(got_at.duration_since(responded_at))
}

/// Spawns a client that waits for the lock at one node.
fn wait(
    cluster: &Cluster,
    node: usize,
    name: &str,
) -> tokio::task::JoinHandle<Outcome<(LockAnswer, Instant)>> {
    let (address, name) = (cluster.address(node).to_string(), name.to_string());
    tokio::spawn(async move {
        let mut connection = Connection::new(address);
        let response = acquire(&mut connection, &name, r#"{"ttl":"20s","wait":"20s"}"#).await?;
        let got_at = Instant::now();
        Ok((response.json()?, got_at))
    })
}

/// Waits until the lock has a queued waiter.
async fn waits(cluster: &Cluster, name: &str) -> Outcome<()> {
    let begun = Instant::now();
    loop {
        let state: balsa_wire::leases::LockState = cluster.request_ok(0, Request::get(name)).await?.json()?;
        if state.waiting == 1 {
            return Ok(());
        }
        ensure(begun.elapsed() < WAIT_TIMEOUT, || format!("nobody came to wait at {name}: {state:?}"))?;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn acquire(connection: &mut Connection, name: &str, body: &str) -> Outcome<Response> {
    let headers = &[("content-type", "application/json")];
    let request = Request { method: "POST", path: name, headers, body };
    connection.send(request, WAIT_TIMEOUT).await.context("ask for a lock")?.ensure_success(name)
}
