//! The load generator of the acceptance tests.
//!
//! A [`Workload`] describes the requests and their [`Pace`]. [`run`] sends a finite workload, and [`Load`]
//! keeps one running in the background. Each connection has one request in flight at a time. There are no
//! retries: an unexpected response or a closed connection fails the load.
//!
//! Keys are numbered, and each value is derived from its key, so reads can be verified without a record of
//! the writes.

use crate::failure::{Context, Outcome, ensure};
use crate::http::{Connection, Request};
use crate::random::Random;
use bytes::Bytes;
use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};
use std::io::Write;
use std::ops::{AddAssign, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The size in bytes of each [`value`] that the load generator writes.
pub const VALUE_BYTES: usize = 256;

/// A description of the requests that the load generator sends.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The number of connections, which are spread evenly over the nodes.
    pub connections: usize,
    /// The operation that is sent for each key.
    pub operation: Operation,
    /// The keys that the load generator reads or writes.
    pub keys: Keys,
    /// The schedule of the requests: closed loop or fixed rate.
    pub pace: Pace,
    /// The load fails if a request takes longer than this.
    pub timeout: Duration,
}

impl Workload {
    /// Returns a closed-loop workload.
    pub const fn new(connections: usize, operation: Operation, keys: Keys) -> Workload {
        Workload { connections, operation, keys, pace: Pace::ClosedLoop, timeout: Duration::from_secs(20) }
    }

    /// Returns a closed-loop workload that overwrites random keys among the first `keys` until it is stopped.
    pub const fn overwrite(connections: usize, keys: u64) -> Workload {
        let keys = Keys::Random { below: keys, duration: Duration::MAX };
        Workload::new(connections, Operation::Put { round: 0 }, keys)
    }
}

/// The operation that a load sends for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Puts the key's [`value`].
    Put {
        /// The number of the write round (one pass over the keys). The value is derived from this number and
        /// the key.
        round: u64,
    },
    /// Puts random bytes.
    PutIncompressible {
        /// The number of the write round (one pass over the keys). The random bytes are derived from this
        /// number and the key.
        round: u64,
        /// The size of each value.
        bytes: usize,
    },
    /// Puts a key with a TTL, using the value that the key has in the first round of writes (round 0).
    PutWithTtl {
        /// The time until the key expires.
        ttl: Duration,
    },
    /// Reads the key from the node's local state, and verifies its value.
    GetStale {
        /// The number of the write round (one pass over the keys) whose value the read expects.
        round: u64,
    },
}

/// The keys that the load generator uses. The load ends when the keys are exhausted.
#[derive(Clone, Debug)]
pub enum Keys {
    /// Uses each key number in the given range once, in ascending order.
    Each(Range<u64>),
    /// Uses each key of the list once, in the given order.
    Listed(Arc<[u64]>),
    /// Uniformly random keys.
    Random {
        /// The exclusive upper bound of the key numbers.
        below: u64,
        /// How long the load runs.
        duration: Duration,
    },
}

/// The schedule of a load's requests.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// Each connection sends its next request as soon as it has the previous response.
    ClosedLoop,
    /// Sends requests at a fixed rate. Latency is measured from when a request was due, which avoids
    /// coordinated omission: a stall counts for every request that it delays.
    Steady {
        /// Requests per second over all connections.
        per_second: f64,
    },
    /// A fixed rate above the cluster's capacity. Status 503 is expected, and a request is skipped if it
    /// becomes due while its connection is busy. Latency is measured from when a request was sent.
    Overload {
        /// Requests per second over all connections.
        per_second: f64,
    },
}

/// Runs a closed loop against the nodes at `addresses` until `keys` are exhausted.
pub async fn run(
    addresses: &[String],
    connections: usize,
    operation: Operation,
    keys: Keys,
) -> Outcome<Stats> {
    Load::start(addresses, Workload::new(connections, operation, keys)).await?.join().await
}

/// A load that runs in the background. Dropping it cancels its requests.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    workers: JoinSet<Outcome<()>>,
    last_taken: Instant,
}

impl Load {
    /// Opens all connections to the nodes at `addresses`, and then starts to send.
    pub async fn start(addresses: &[String], workload: Workload) -> Outcome<Load> {
        let mut connections = Vec::new();
        for address in addresses.iter().cycle().take(workload.connections) {
            connections.push(Connection::open(address).await.context(format!("connect to {address}"))?);
        }
        let started = Instant::now();
        let shared = Arc::new(Shared {
            workload,
            started,
            keys_used: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            stats: Mutex::default(),
        });
        let workers = (0..).zip(connections).map(|(id, connection)| Arc::clone(&shared).work(id, connection));
        Ok(Load { workers: workers.collect(), shared, last_taken: started })
    }

    /// Returns the load's request statistics since the previous call, or since the start. Fails if a request
    /// has failed.
    pub fn take_stats(&mut self) -> Outcome<Stats> {
        while let Some(result) = self.workers.try_join_next() {
            result.context("join a load worker")??;
        }
        let stats = std::mem::take(&mut *self.shared.stats());
        let since = std::mem::replace(&mut self.last_taken, Instant::now());
        Ok(Stats { elapsed: self.last_taken - since, ..stats })
    }

    /// Discards the load's request statistics so far, and returns those of the next `duration`.
    pub async fn measure(&mut self, duration: Duration) -> Outcome<Stats> {
        self.take_stats()?;
        tokio::time::sleep(duration).await;
        self.take_stats()
    }

    /// Stops sending, and waits for the requests in flight.
    pub async fn stop(self) -> Outcome<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.join().await.map(drop)
    }

    async fn join(mut self) -> Outcome<Stats> {
        while let Some(result) = self.workers.join_next().await {
            result.context("join a load worker")??;
        }
        self.take_stats()
    }
}

/// The load generator's statistics for one measurement period.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// The length of the measurement period.
    pub elapsed: Duration,
    /// The latencies of the requests that succeeded.
    pub succeeded: Latencies,
    /// The latencies of the requests that were rejected under [`Pace::Overload`].
    pub rejected: Latencies,
    /// The number of requests that were skipped under [`Pace::Overload`].
    pub skipped: u64,
}

impl Stats {
    /// Returns the successful requests per second.
    pub fn per_second(&self) -> f64 {
        self.succeeded.count() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }
}

impl AddAssign for Stats {
    fn add_assign(&mut self, other: Stats) {
        self.elapsed += other.elapsed;
        self.succeeded.0 += other.succeeded.0;
        self.rejected.0 += other.rejected.0;
        self.skipped += other.skipped;
    }
}

/// A histogram of latencies in microseconds, with three significant digits.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Histogram::new(3).expect("three digits are supported"))
    }
}

impl Latencies {
    /// Returns the number of requests in the latency histogram.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the number of requests that took at most `limit`.
    pub fn count_within(&self, limit: Duration) -> u64 {
        self.0.count_between(0, limit.as_micros() as u64)
    }

    /// Returns the latency that `percent` percent of the requests did not exceed, or zero if there were none.
    pub fn percentile(&self, percent: f64) -> Duration {
        Duration::from_micros(self.0.value_at_percentile(percent))
    }

    /// Returns the highest latency.
    pub fn max(&self) -> Duration {
        Duration::from_micros(self.0.max())
    }

    fn record(&mut self, latency: Duration) {
        self.0.record(latency.as_micros() as u64).expect("the histogram grows as needed");
    }
}

/// Returns the name of key `number`.
pub fn key(number: u64) -> String {
    format!("key-{number:010}")
}

/// Returns the value of key `number` in a round of writes. It consists of random hexadecimal digits.
pub fn value(number: u64, round: u64) -> Bytes {
    random_value(number, round, VALUE_BYTES, |value, word| {
        write!(value, "{word:016x}").expect("writing to a Vec cannot fail");
    })
}

/// Builds a value of `bytes` bytes from random words that depend only on the key and the round.
fn random_value(number: u64, round: u64, bytes: usize, append: impl Fn(&mut Vec<u8>, u64)) -> Bytes {
    let mut random = Random::new(number ^ (round << 48));
    let mut value = Vec::with_capacity(bytes);
    while value.len() < bytes {
        append(&mut value, random.draw());
    }
    value.truncate(bytes);
    value.into()
}

/// The state that a [`Load`] shares with its workers.
#[derive(Debug)]
struct Shared {
    workload: Workload,
    started: Instant,
    /// The number of keys taken so far from [`Keys::Each`] or [`Keys::Listed`].
    keys_used: AtomicU64,
    stop: AtomicBool,
    stats: Mutex<Stats>,
}

/// The outcomes of a request that do not fail the load: success or rejection.
enum Reply {
    Succeeded,
    Rejected,
}

impl Shared {
    /// Sends requests on one connection until the keys are exhausted or the load is stopped.
    async fn work(self: Arc<Self>, id: u32, mut connection: Connection) -> Outcome<()> {
        let Workload { connections, pace, .. } = self.workload;
        let mut random = Random::new(id.into());
        // The connections take turns, so that the requests are evenly spaced.
        let spacing = match pace {
            Pace::ClosedLoop => Duration::ZERO,
            Pace::Steady { per_second } | Pace::Overload { per_second } => {
                Duration::from_secs_f64(1.0 / per_second)
            }
        };
        let interval = spacing * connections as u32;
        let mut due = self.started + spacing * id;
        loop {
            if !interval.is_zero() {
                sleep_until(due).await;
            }
            let Some(key) = self.next_key(&mut random) else { return Ok(()) };
            let since = if matches!(pace, Pace::Steady { .. }) { due } else { Instant::now() };
            let reply = self.send(&mut connection, key).await?;
            let now = Instant::now();
            let mut stats = self.stats();
            match reply {
                Reply::Succeeded => stats.succeeded.record(now - since),
                Reply::Rejected => stats.rejected.record(now - since),
            }
            due += interval;
            while matches!(pace, Pace::Overload { .. }) && due < now {
                due += interval;
                stats.skipped += 1;
            }
        }
    }

    fn next_key(&self, random: &mut Random) -> Option<u64> {
        if self.stop.load(Ordering::Relaxed) {
            return None;
        }
        let position = || self.keys_used.fetch_add(1, Ordering::Relaxed) as usize;
        match &self.workload.keys {
            Keys::Each(range) => range.clone().nth(position()),
            Keys::Listed(list) => list.get(position()).copied(),
            Keys::Random { below, duration } => {
                (self.started.elapsed() < *duration).then(|| random.below(*below))
            }
        }
    }

    /// Sends the operation for key `number`, and verifies the response.
    async fn send(&self, connection: &mut Connection, number: u64) -> Outcome<Reply> {
        let Workload { operation, pace, timeout, .. } = self.workload;
        let (query, value) = match operation {
            Operation::Put { round } => (String::new(), value(number, round)),
            Operation::PutIncompressible { round, bytes } => (
                String::new(),
                random_value(number, round, bytes, |value, word| value.extend(word.to_le_bytes())),
            ),
            Operation::PutWithTtl { ttl } => (format!("?ttl={}ms", ttl.as_millis()), value(number, 0)),
            Operation::GetStale { round } => ("?consistency=stale&raw".to_owned(), value(number, round)),
        };
        let path = format!("/v1/kv/{}{query}", key(number));
        let is_read = matches!(operation, Operation::GetStale { .. });

        // Detect a closed connection here, because `Connection` would reconnect silently on the next request.
        ensure(connection.is_open(), || format!("{} closed a connection", connection.address()))?;
        let response = if is_read {
            connection.send(Request::get(&path), timeout).await
        } else {
            let put = Request { headers: &[("content-type", "text/plain")], ..Request::put(&path, "") };
            connection.send_with_body(put, value.clone(), timeout).await
        };
        let address = connection.address();
        let response = response.context(format_args!("complete {operation:?} of {path} at {address}"))?;
        if response.status == 503 && matches!(pace, Pace::Overload { .. }) {
            return Ok(Reply::Rejected);
        }
        ensure(response.status == 200, || {
            format!("{operation:?} of {path} at {address} failed: {} {}", response.status, response.text())
        })?;
        ensure(!is_read || response.body == value, || {
            format!("{operation:?} of {path} at {address} returned a wrong value: {}", response.text())
        })?;
        Ok(Reply::Succeeded)
    }

    fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;

    /// Starts a server that gives the same response to every request after `delay`, and returns its address.
    async fn serve(status: StatusCode, body: Bytes, delay: Duration) -> [String; 1] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let router = axum::Router::new().fallback(move |_: Bytes| async move {
            tokio::time::sleep(delay).await;
            (status, body)
        });
        tokio::spawn(async { axum::serve(listener, router).await });
        [address]
    }

    /// Sends ten puts on one connection.
    async fn put_ten(addresses: &[String], pace: Pace) -> Outcome<Stats> {
        let workload = Workload { pace, ..Workload::new(1, Operation::Put { round: 0 }, Keys::Each(5..15)) };
        Load::start(addresses, workload).await?.join().await
    }

    #[test]
    fn a_value_depends_on_its_key_and_round() {
        assert_eq!(value(7, 0).len(), VALUE_BYTES);
        assert_eq!(value(7, 0), value(7, 0));
        assert_ne!(value(7, 0), value(7, 1));
        assert_ne!(value(7, 0), value(8, 0));
    }

    #[test]
    fn percentiles() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile(99.0), Duration::ZERO);
        (1..=200).for_each(|us| latencies.record(Duration::from_micros(us)));
        assert_eq!(
            [50.0, 99.0, 100.0].map(|percent| latencies.percentile(percent).as_micros()),
            [100, 198, 200]
        );
        assert_eq!(latencies.count_within(Duration::from_micros(20)), 20);
        assert_eq!(latencies.count_within(Duration::from_secs(5)), 200);
    }

    #[tokio::test]
    async fn reads_verify_the_value() {
        let server = serve(StatusCode::OK, value(3, 0), Duration::ZERO).await;
        let get = Operation::GetStale { round: 0 };
        assert_eq!(run(&server, 2, get, Keys::Each(3..4)).await.unwrap().succeeded.count(), 1);
        let error = run(&server, 2, get, Keys::Each(3..5)).await.unwrap_err();
        assert!(error.0.contains("wrong value"), "{error}");
    }

    #[tokio::test]
    async fn only_an_overload_tolerates_rejections_and_skips_requests() {
        let server = serve(StatusCode::SERVICE_UNAVAILABLE, Bytes::new(), Duration::from_millis(5)).await;
        let error = put_ten(&server, Pace::ClosedLoop).await.unwrap_err();
        assert!(error.0.contains("failed: 503"), "{error}");
        let stats = put_ten(&server, Pace::Overload { per_second: 1_000.0 }).await.unwrap();
        assert_eq!((stats.succeeded.count(), stats.rejected.count()), (0, 10));
        assert!(stats.skipped >= 39, "{}", stats.skipped);
    }

    #[tokio::test]
    async fn a_steady_load_measures_from_when_a_request_was_due() {
        let server = serve(StatusCode::OK, Bytes::new(), Duration::from_millis(10)).await;
        let stats = put_ten(&server, Pace::Steady { per_second: 1_000.0 }).await.unwrap();
        // The last request is due after 9 ms, and completes after 100 ms at the earliest.
        assert!(stats.succeeded.max() >= Duration::from_millis(91), "{:?}", stats.succeeded.max());
        assert_eq!((stats.succeeded.count(), stats.skipped), (10, 0));
    }
}
