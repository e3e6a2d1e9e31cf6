//! The retrying clients of `crash-loop`, which record the outcome of every write so that it can be verified
//! later.
//!
//! Writes start at a fixed rate, regardless of earlier ones. Each has its own key and `Idempotency-Key`, and
//! is retried on other nodes until its deadline. Its outcome is then acknowledged, not applied, or unknown.
//! To test deduplication, some writes are deliberately sent to two nodes, either concurrently or in sequence.

use balsa_harness::failure::{Context, Failure, Outcome};
use balsa_harness::http::{Connection, Request, RequestError, Response};
use balsa_harness::random::Random;
use balsa_wire::header::{IDEMPOTENCY_KEY, IDEMPOTENCY_REPLAYED};
use balsa_wire::kv::PutAnswer;
use balsa_wire::problem::{self, Problem};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::MissedTickBehavior;

/// The deadline of a write, including all retries.
const DEADLINE: Duration = Duration::from_secs(5);
/// The timeout for one attempt at a write, after which the client tries another node.
const ATTEMPT: Duration = Duration::from_secs(2);
/// The number of clients, each with its own connections.
const CLIENTS: usize = 8;
/// How often a write is enlarged (one in `LARGE_EVERY`), and by how many bytes: enough to make the store
/// flush, but still fast.
const LARGE_EVERY: u64 = 40;
const LARGE_BYTES: usize = 20_000;
/// The shortest and longest pause between attempts, in milliseconds. The pause doubles after each attempt.
const BACKOFF_MS: (u64, u64) = (5, 200);

/// The outcome of a write, as seen by its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Known {
    /// The write succeeded, and was applied at this revision.
    Acknowledged {
        /// The store revision in the response to the write.
        revision: u64,
    },
    /// Every attempt was rejected or never sent: the write was not applied, and never will be.
    NotApplied,
    /// At least one attempt to send the write has an unknown outcome, so the write may have been applied.
    Unknown,
}

/// A write and its outcome.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Record {
    /// The write's sequence number, which determines its [`key`] and [`value`].
    pub number: u64,
    /// The write's outcome, as seen by its client.
    pub known: Known,
    /// How many times the write was sent.
    pub attempts: u32,
    /// The time from the write's scheduled start until its outcome was known.
    pub took: Duration,
}

/// Returns the key of a write.
pub(crate) fn key(number: u64) -> String {
    format!("write-{number}")
}

/// Returns the value of a write, as JSON.
pub(crate) fn value(number: u64) -> String {
    let filler = if number.is_multiple_of(LARGE_EVERY) { LARGE_BYTES } else { 0 };
    format!("\"value {number}{}\"", "x".repeat(filler))
}

/// The running clients that write during the `crash-loop` test.
#[derive(Debug)]
pub(crate) struct Writers {
    shared: Arc<Shared>,
    working: JoinHandle<Outcome<Vec<Record>>>,
}

#[derive(Debug)]
struct Shared {
    addresses: Vec<String>,
    /// Idle connections by client and node. The lock is never held across an await.
    idle: Vec<Mutex<Vec<Connection>>>,
    acknowledged: AtomicU64,
    repeated: AtomicU64,
    stop: AtomicBool,
}

impl Writers {
    /// Starts clients that write `per_second` times per second in total, to the nodes at `addresses`.
    pub(crate) fn start(addresses: Vec<String>, per_second: u64, seed: u64) -> Writers {
        let idle = (0..CLIENTS * addresses.len()).map(|_| Mutex::default()).collect();
        let shared = Arc::new(Shared {
            addresses,
            idle,
            acknowledged: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let interval = Duration::from_nanos(1_000_000_000 / per_second);
        let working = tokio::spawn(work(shared.clone(), interval, Random::new(seed)));
        Writers { shared, working }
    }

    /// Returns the number of writes acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns the number of writes that were deliberately sent twice to test deduplication.
    pub(crate) fn repeated(&self) -> u64 {
        self.shared.repeated.load(Ordering::Relaxed)
    }

    /// Returns whether the clients have ended early, because they found an error.
    pub(crate) fn ended(&self) -> bool {
        self.working.is_finished()
    }

    /// Starts no more writes, waits for the pending ones, and returns all records.
    pub(crate) async fn finish(self) -> Outcome<Vec<Record>> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.working.await.context("join the clients")?
    }
}

async fn work(shared: Arc<Shared>, interval: Duration, mut random: Random) -> Outcome<Vec<Record>> {
    let mut times = tokio::time::interval(interval);
    // Catch up on missed ticks, so that a slow cluster does not lower the write rate.
    times.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut under_way = JoinSet::new();
    let mut records = Vec::new();
    for number in 0.. {
        times.tick().await;
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        under_way.spawn(write(shared.clone(), number, Random::new(random.draw())));
        while let Some(done) = under_way.try_join_next() {
            records.push(done.context("finish a write")??);
        }
    }
    while let Some(done) = under_way.join_next().await {
        records.push(done.context("finish a write")??);
    }
    Ok(records)
}

/// The result of one attempt to send a write.
enum Attempt {
    Acknowledged(Response),
    NotApplied,
    Unknown,
}

async fn write(shared: Arc<Shared>, number: u64, mut random: Random) -> Outcome<Record> {
    let started = Instant::now();
    let nodes = shared.addresses.len() as u64;
    let mut node = random.below(nodes);
    let mut known = Known::NotApplied;
    let mut attempts = 0;
    while started.elapsed() < DEADLINE {
        attempts += 1;
        let timeout = ATTEMPT.min(DEADLINE.saturating_sub(started.elapsed()));
        let other = (node + 1 + random.below(nodes - 1)) % nodes;
        let attempt = if number % 10 == 5 && attempts == 1 {
            shared.repeated.fetch_add(1, Ordering::Relaxed);
            let (one, two) =
                tokio::join!(shared.attempt(number, node, timeout), shared.attempt(number, other, timeout));
            both(number, one?, two?)?
        } else {
            shared.attempt(number, node, timeout).await?
        };
        match attempt {
            Attempt::Acknowledged(response) => {
                let put: PutAnswer = response.json()?;
                known = Known::Acknowledged { revision: put.revision };
                shared.acknowledged.fetch_add(1, Ordering::Relaxed);
                if number.is_multiple_of(10) {
                    shared.repeat(number, other, &response).await?;
                }
                break;
            }
            Attempt::Unknown => known = Known::Unknown,
            Attempt::NotApplied => {}
        }
        node = other;
        let pause_ms = (BACKOFF_MS.0 << attempts.min(8)).min(BACKOFF_MS.1);
        tokio::time::sleep(Duration::from_millis(pause_ms / 2 + random.below(pause_ms))).await;
    }
    Ok(Record { number, known, attempts, took: started.elapsed() })
}

/// Combines the results of sending the same write to two nodes concurrently.
fn both(number: u64, one: Attempt, two: Attempt) -> Outcome<Attempt> {
    Ok(match (one, two) {
        (Attempt::Acknowledged(one), Attempt::Acknowledged(two)) => {
            same(number, &one, &two)?;
            Attempt::Acknowledged(one)
        }
        (Attempt::Acknowledged(one), _) | (_, Attempt::Acknowledged(one)) => Attempt::Acknowledged(one),
        (Attempt::NotApplied, Attempt::NotApplied) => Attempt::NotApplied,
        _ => Attempt::Unknown,
    })
}

fn same(number: u64, one: &Response, two: &Response) -> Outcome<()> {
    if one.body == two.body && one.status == two.status {
        return Ok(());
    }
    Err(Failure(format!("write {number} was applied twice: first {}, then {}", one.text(), two.text())))
}

impl Shared {
    async fn attempt(&self, number: u64, node: u64, timeout: Duration) -> Outcome<Attempt> {
        let response = match self.send(number, node, timeout).await {
            Ok(response) => response,
            Err(RequestError::NotSent(_)) => return Ok(Attempt::NotApplied),
            Err(RequestError::ConnectionLost(_) | RequestError::TimedOut) => return Ok(Attempt::Unknown),
        };
        if response.is_success() {
            return Ok(Attempt::Acknowledged(response));
        }
        let problem: Problem = response.problem()?;
        match (response.status, problem.outcome) {
            (503, Some(problem::Outcome::NotApplied)) => Ok(Attempt::NotApplied),
            (504, Some(problem::Outcome::Unknown)) => Ok(Attempt::Unknown),
            _ => Err(Failure(format!(
                "write {number} got the response {} {}",
                response.status,
                response.text()
            ))),
        }
    }

    /// Sends an acknowledged write again: the response must be identical, and marked as a replay.
    async fn repeat(&self, number: u64, node: u64, first: &Response) -> Outcome<()> {
        // If the repeated write is not acknowledged, there is no response to compare with the first one.
        let Attempt::Acknowledged(again) = self.attempt(number, node, ATTEMPT).await? else { return Ok(()) };
        self.repeated.fetch_add(1, Ordering::Relaxed);
        same(number, first, &again)?;
        match again.header(IDEMPOTENCY_REPLAYED) {
            Some("true") => Ok(()),
            other => Err(Failure(format!(
                "a repeat of write {number} has {other:?} instead of the mark of a replay"
            ))),
        }
    }

    async fn send(&self, number: u64, node: u64, timeout: Duration) -> Result<Response, RequestError> {
        let (path, body) = (format!("/{}", key(number)), format!("{{\"value\":{}}}", value(number)));
        let id = format!("request-{number}");
        let headers = [("content-type", "application/json"), (IDEMPOTENCY_KEY, id.as_str())];
        let request = Request { method: "PUT", path: &path, headers: &headers, body: &body };
        let client = usize::try_from(number).unwrap_or_default() % CLIENTS;
        let node = usize::try_from(node).unwrap_or_default();
        let idle = &self.idle[client * self.addresses.len() + node];
        let reused = idle.lock().pop();
        let mut connection = reused.unwrap_or_else(|| Connection::new(&self.addresses[node]));
        let response = connection.send(request, timeout).await;
        if response.is_ok() {
            idle.lock().push(connection);
        }
        response
    }
}
