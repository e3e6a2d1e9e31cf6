//! The closed-loop load generator: each connection sends its next request as soon as it has the previous
//! response.
//!
//! All connections run on one thread, so that the generator takes as little CPU time as possible from servers
//! on the same machine.

use super::connection::Connection;
use super::cpu;
use super::requests::{Kind, Op, Prepared, headers, prepare};
use super::{Failure, Load, Plan, Target};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The latency histogram covers one microsecond to one minute, with three significant digits.
const LATENCY_US_MAX: u64 = 60_000_000;
const DIGITS: u8 = 3;
/// How long to wait for a response, or for a cluster to become available.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a failed request or connection is retried.
const PAUSE: Duration = Duration::from_millis(20);

/// The measurements of one benchmark workload.
#[derive(Debug)]
pub(super) struct Measured {
    /// The latencies of the responses within the measurement window, in microseconds.
    pub(super) latencies: Histogram<u64>,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
    pub(super) seconds: f64,
    /// The CPU time that the servers used, if their process IDs are known.
    pub(super) server_cpu: Option<Duration>,
    pub(super) generator_cpu: Duration,
}

/// The benchmark results that all connections add to. The connections run on one thread, so the lock around
/// the results is never contended.
struct Tally {
    from: Instant,
    until: Instant,
    latencies: Histogram<u64>,
    errors: u64,
    first_error: Option<String>,
}

/// Runs and measures the workload `load` against the servers of `target`. The first connection goes to the
/// Raft leader (the endpoint with the index `leader`), as a leader-aware client's would.
pub(super) async fn run(
    plan: &Plan,
    target: &Target,
    load: Load,
    leader: usize,
) -> Result<Measured, Failure> {
    let latencies = Histogram::new_with_bounds(1, LATENCY_US_MAX, DIGITS);
    let latencies = latencies.map_err(|error| Failure(error.to_string()))?;
    let requests = requests_to_each(plan, target, load.op)?;
    let from = Instant::now() + plan.warmup;
    let until = from + plan.duration;
    let tally = Arc::new(Mutex::new(Tally { from, until, latencies, errors: 0, first_error: None }));

    let mut loops = Vec::new();
    for (number, at) in spread(load.connections, target.endpoints.len(), leader).enumerate() {
        let address = target.endpoints[at].clone();
        let requests = requests[at].clone();
        let keys = Keys::new(number as u64, requests.len());
        loops.push(tokio::spawn(closed_loop(address, requests, keys, tally.clone())));
    }

    // Sample the CPU times at both ends of the measurement window, which follows the warm-up.
    tokio::time::sleep_until(from.into()).await;
    let began = Instant::now();
    let server_cpu_before = cpu::used_by_all(&target.pids)?;
    let generator_cpu_before = cpu::own();

    tokio::time::sleep_until(until.into()).await;
    let seconds = began.elapsed().as_secs_f64();
    let server_cpu = cpu::used_by_all(&target.pids)? - server_cpu_before;
    let generator_cpu = cpu::own() - generator_cpu_before;

    // Each connection stops by itself after its first result beyond the window.
    for ended in loops {
        ended.await.map_err(|error| Failure(format!("a connection's task failed: {error}")))?;
    }

    let mut tally = tally.lock();
    Ok(Measured {
        latencies: tally.latencies.clone(),
        errors: tally.errors,
        first_error: tally.first_error.take(),
        seconds,
        server_cpu: (!target.pids.is_empty()).then_some(server_cpu),
        generator_cpu,
    })
}

/// Writes every key once before measuring, so that gets find their key and puts overwrite one.
pub(super) async fn fill(plan: &Plan, target: &Target) -> Result<(), Failure> {
    let next = Arc::new(AtomicUsize::new(0));
    let requests = requests_to_each(plan, target, Op::Put)?;
    let mut loops = Vec::new();
    for at in spread(FILLING_CONNECTIONS, target.endpoints.len(), 0) {
        let address = target.endpoints[at].clone();
        loops.push(tokio::spawn(fill_some(address, requests[at].clone(), next.clone())));
    }

    for ended in loops {
        ended.await.map_err(|error| Failure(format!("a connection's task failed: {error}")))??;
    }
    Ok(())
}

/// The number of connections that [`fill`] uses to write every key before the benchmark.
const FILLING_CONNECTIONS: usize = 32;

/// Writes keys over one connection until none is left. All connections take their key numbers from `next`.
async fn fill_some(
    address: String,
    requests: Arc<[Prepared]>,
    next: Arc<AtomicUsize>,
) -> Result<(), Failure> {
    let failed = |why: String| Failure(format!("cannot write the keys to {address}: {why}"));
    let mut connection = Connection::open(&address).await.map_err(|error| failed(error.to_string()))?;
    loop {
        let Some(request) = requests.get(next.fetch_add(1, Ordering::Relaxed)) else { return Ok(()) };
        let begun = Instant::now();
        while let Err(failure) = send(&mut connection, request).await {
            // Retry a 503 for a while, because a cluster that has just started has no leader yet.
            if failure.status != Some(503) || begun.elapsed() > TIMEOUT {
                return Err(failed(failure.why));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Assigns the benchmark's connections to endpoints round-robin, starting at the endpoint with the index
/// `first`.
fn spread(connections: usize, endpoints: usize, first: usize) -> impl Iterator<Item = usize> {
    (0..connections).map(move |connection| (first + connection) % endpoints)
}

/// Prebuilds one request per key for each endpoint, outside the measurement. All connections to an endpoint
/// share them.
fn requests_to_each(plan: &Plan, target: &Target, op: Op) -> Result<Vec<Arc<[Prepared]>>, Failure> {
    target.endpoints.iter().map(|address| requests(plan, target.kind, op, address)).collect()
}

/// Builds one request per key for `endpoint`.
fn requests(plan: &Plan, kind: Kind, op: Op, endpoint: &str) -> Result<Arc<[Prepared]>, Failure> {
    let failed = |error| Failure(format!("cannot build a request for `{endpoint}`: {error}"));
    let headers = headers(kind, endpoint).map_err(failed)?;
    let prepared = (0..plan.keys).map(|key| prepare(kind, op, &headers, key, plan.value_bytes));
    prepared.collect::<Result<_, _>>().map_err(failed)
}

/// The error of one benchmark request.
struct RequestFailure {
    /// A human-readable description.
    why: String,
    /// The HTTP status, or `None` if there was no response and the connection is broken.
    status: Option<u16>,
}

impl RequestFailure {
    fn disconnected(why: impl ToString) -> RequestFailure {
        RequestFailure { why: why.to_string(), status: None }
    }
}

/// Sends one request, and fails unless the response is a success of the expected size.
async fn send(connection: &mut Connection, request: &Prepared) -> Result<(), RequestFailure> {
    let response = match tokio::time::timeout(TIMEOUT, connection.exchange(request)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return Err(RequestFailure::disconnected(error)),
        Err(_) => return Err(RequestFailure::disconnected(format!("no answer within {TIMEOUT:?}"))),
    };

    if response.status == 200 && response.body.len() >= request.response_bytes_min {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&response.body[..response.body.len().min(200)]).into_owned();
    let why = format!("{} {} was answered {} {text}", request.method, request.uri, response.status);
    Err(RequestFailure { why, status: Some(response.status) })
}

/// Sends requests over one connection until the measurement ends, and reconnects after a failure.
async fn closed_loop(address: String, requests: Arc<[Prepared]>, mut keys: Keys, tally: Arc<Mutex<Tally>>) {
    let mut open_connection: Option<Connection> = None;
    let mut began = Instant::now();

    loop {
        let outcome = match &mut open_connection {
            Some(connection) => send(connection, &requests[keys.next()]).await,
            None => match Connection::open(&address).await {
                Ok(connection) => {
                    open_connection = Some(connection);
                    // Connecting does not count towards the latency of the next request.
                    began = Instant::now();
                    continue;
                }
                Err(error) => Err(RequestFailure::disconnected(error)),
            },
        };

        let ended = Instant::now();
        let broken = outcome.as_ref().is_err_and(|failure| failure.status.is_none());
        if !tally.lock().note(began, ended, outcome) {
            return;
        }

        began = ended;
        if broken {
            open_connection = None;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

impl Tally {
    /// Records a request that was sent at `began` and finished at `ended`, and returns whether to continue.
    /// Successes count only within the measurement window, but errors always count.
    fn note(&mut self, began: Instant, ended: Instant, outcome: Result<(), RequestFailure>) -> bool {
        match outcome {
            Ok(()) if ended >= self.from && ended < self.until => {
                let us = u64::try_from((ended - began).as_micros()).unwrap_or(u64::MAX);
                self.latencies.saturating_record(us);
            }
            Ok(()) => {}
            Err(RequestFailure { why, .. }) => {
                self.errors += 1;
                self.first_error.get_or_insert(why);
            }
        }
        ended < self.until
    }
}

/// A source of uniformly random key numbers.
struct Keys {
    random: SplitMix64,
    count: usize,
}

impl Keys {
    fn new(seed: u64, count: usize) -> Keys {
        Keys { random: SplitMix64::seed_from_u64(seed), count }
    }

    fn next(&mut self) -> usize {
        (self.random.next_u64() % self.count as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_spread_evenly() {
        for (connections, endpoints, first, expected) in [
            (1, 3, 0, vec![1, 0, 0]),
            (1, 3, 2, vec![0, 0, 1]),
            (64, 3, 1, vec![21, 22, 21]),
            (6, 3, 0, vec![2, 2, 2]),
            (2, 1, 0, vec![2]),
        ] {
            let mut each = vec![0; endpoints];
            spread(connections, endpoints, first).for_each(|at| each[at] += 1);
            assert_eq!(each, expected);
        }
    }

    #[test]
    fn keys_are_chosen_evenly_and_not_alike() {
        let mut each = [0_u32; 10];
        let mut keys = Keys::new(0, 10);
        (0..10_000).for_each(|_| each[keys.next()] += 1);
        assert!(each.iter().all(|times| (800..1_200).contains(times)), "{each:?}");
        let first: Vec<usize> = (0..8).map(|seed| Keys::new(seed, 1_000_000).next()).collect();
        assert!(first.windows(2).all(|pair| pair[0] != pair[1]), "{first:?}");
    }

    #[test]
    fn only_responses_of_the_measured_time_count() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let latencies = Histogram::new_with_bounds(1, LATENCY_US_MAX, DIGITS).unwrap();
        let mut tally = Tally { from: at(100), until: at(200), latencies, errors: 0, first_error: None };
        assert!(tally.note(at(0), at(99), Ok(())));
        assert!(tally.note(at(99), at(110), Ok(())));
        assert!(tally.note(at(110), at(111), Err(RequestFailure::disconnected("first"))));
        assert!(tally.note(at(111), at(112), Err(RequestFailure::disconnected("second"))));
        assert!(!tally.note(at(199), at(200), Ok(())));
        assert_eq!((tally.latencies.len(), tally.latencies.max() / 1_000), (1, 11));
        assert_eq!((tally.errors, tally.first_error.as_deref()), (2, Some("first")));
    }
}
