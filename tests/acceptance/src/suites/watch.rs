//! The `watch` test: measures watch latency and the cost of thousands of watchers.
//!
//! Each value contains a sequence number and the time at which its PUT was sent, so a watcher can detect
//! missed events and compute their latency.

use crate::support::connections::raise_file_limit;
use crate::verdict::{Verdict, mib, miss, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// The latency limits with only one watcher, from sending a PUT to receiving its event.
const ALONE_P50_MAX: Duration = Duration::from_millis(1);
const ALONE_P99_MAX: Duration = Duration::from_millis(4);
const CROWD_P99_MAX: Duration = Duration::from_millis(500);
/// The limit for the memory of a node with ten thousand watchers.
const MEMORY_MAX: u64 = 250 << 20;
/// How long it may take to start a watch, and to receive the last change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How many watches are started at once.
const DIALLED_AT_ONCE: usize = 64;
/// The histogram of watch event latencies has this many buckets of ten microseconds; the last one holds all
/// higher latencies.
const BUCKETS: usize = 1_000_000;
const BUCKET: Duration = Duration::from_micros(10);

/// The arguments of `watch`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of watchers on one node [default: 10000, quick: 2000]
    #[arg(long)]
    watchers: Option<usize>,
}

/// Options of the `watch` test.
#[derive(Clone, Copy, Debug)]
struct Options {
    /// The number of watchers in the test's largest measurement. A smaller measurement uses a tenth of this
    /// number.
    watchers: usize,
    /// The duration of each measurement of watch latency.
    time: Duration,
    /// Whether to enforce the latency limits for a single watcher. That latency is dominated by disk syncs,
    /// whose speed varies from hour to hour.
    judges_alone: bool,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            watchers: arguments.watchers.unwrap_or(if quick { 2_000 } else { 10_000 }),
            time: Duration::from_secs(if quick { 10 } else { 60 }),
            judges_alone: !quick,
        }
    }
}

/// Runs the `watch` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let options = &Options::new(arguments, quick);
    raise_file_limit(options.watchers as u64 + 2_000)?;
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&cluster.running()).await?;
    let alone = crowd(&mut cluster, leader, 1, 100, options.time).await?;
    let small = crowd(&mut cluster, leader, options.watchers / 10, 50, options.time).await?;
    let large = crowd(&mut cluster, leader, options.watchers, 5, options.time).await?;
    ensure(large.memory <= MEMORY_MAX, || {
        format!("the large crowd needs more than {}: {large}", mib(MEMORY_MAX))
    })?;
    let misses = [
        alone.late("a lone watcher", ALONE_P50_MAX, ALONE_P99_MAX).filter(|_| options.judges_alone),
        small.late("the small crowd", CROWD_P99_MAX, CROWD_P99_MAX),
        large.late("the large crowd", CROWD_P99_MAX, CROWD_P99_MAX),
    ];
    Ok(Verdict::of(format!("alone {alone}; {small}; {large}"), misses))
}

/// Statistics about the events that a group of watchers received.
struct DeliveryStats {
    watchers: usize,
    events: u64,
    p50: Duration,
    p99: Duration,
    memory: u64,
}

impl DeliveryStats {
    fn late(&self, who: &str, p50_max: Duration, p99_max: Duration) -> Option<String> {
        miss(self.p50 <= p50_max && self.p99 <= p99_max, || {
            format!("{who} has delays above p50 {p50_max:?}, p99 {p99_max:?}")
        })
    }
}

impl std::fmt::Display for DeliveryStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        write!(
            f,
            "{} watchers received {} changes: p50 {:.2} ms, p99 {:.2} ms, {}",
            thousands(self.watchers as u64),
            thousands(self.events),
            ms(self.p50),
            ms(self.p99),
            mib(self.memory)
        )
    }
}

/// The state shared by all watchers.
struct Crowd {
    epoch: Instant,
    prefix: String,
    changes: u64,
    lateness: Vec<AtomicU64>,
}

/// Runs the given number of watchers on one prefix at one node, while that node receives PUTs at the given
/// rate.
async fn crowd(
    cluster: &mut Cluster,
    node: usize,
    watchers: usize,
    per_second: u32,
    time: Duration,
) -> Outcome<DeliveryStats> {
    let address = cluster.address(node).to_string();
    let changes = time.as_secs() * u64::from(per_second);
    let shared = Arc::new(Crowd {
        epoch: Instant::now(),
        prefix: format!("watch-{watchers}/"),
        changes,
        lateness: (0..=BUCKETS).map(|_| AtomicU64::new(0)).collect(),
    });
    println!(
        "{} watchers, {per_second} changes per second for {} s",
        thousands(watchers as u64),
        time.as_secs()
    );
    let mut standing = Vec::with_capacity(watchers);
    let mut dialling = JoinSet::new();
    for started in 0..watchers {
        if started >= DIALLED_AT_ONCE {
            standing.push(joined(dialling.join_next().await)?);
        }
        dialling.spawn(Watcher::begin(address.clone(), shared.prefix.clone()));
    }
    while let Some(begun) = dialling.join_next().await {
        standing.push(joined(Some(begun))?);
    }
    let mut listening = JoinSet::new();
    for watcher in standing {
        listening.spawn(watcher.listen(Arc::clone(&shared)));
    }
    let mut connection = Connection::new(&address);
    let mut ticks = interval(Duration::from_secs(1) / per_second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut memory = 0;
    for number in 0..changes {
        ticks.tick().await;
        let path = format!("/v1/kv/{}{}", shared.prefix, number % 100);
        let body = format!("{{\"value\":\"{number} {}\"}}", shared.epoch.elapsed().as_micros());
        let response = connection.send(Request::put(&path, &body), WAIT_TIMEOUT).await;
        let response =
            response.map_err(|error| Failure(format!("PUT number {number} had no answer: {error:?}")))?;
        ensure(response.is_success(), || {
            format!("PUT number {number} got the response {}", response.text())
        })?;
        if number % u64::from(per_second) == 0 {
            memory = memory.max(cluster.process(node).resident_bytes()?);
        }
    }
    while let Some(heard) = listening.join_next().await {
        heard.context("gather watchers")??;
    }
    memory = memory.max(cluster.process(node).resident_bytes()?);
    let counts: Vec<u64> = shared.lateness.iter().map(|count| count.load(Ordering::Relaxed)).collect();
    let events: u64 = counts.iter().sum();
    let quantile = |hundredths: u64| {
        let rank = (events * hundredths).div_ceil(100).max(1);
        let mut seen = 0;
        let bucket = counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        BUCKET * (bucket.unwrap_or(BUCKETS) as u32 + 1)
    };
    let heard = DeliveryStats { watchers, events, p50: quantile(50), p99: quantile(99), memory };
    println!("  {heard}");
    Ok(heard)
}

fn joined(begun: Option<Result<Outcome<Watcher>, tokio::task::JoinError>>) -> Outcome<Watcher> {
    match begun {
        Some(begun) => begun.context("gather watchers")?,
        None => Err(Failure("a watcher is missing".to_string())),
    }
}

/// A watcher, with the bytes of its watch stream that it has not parsed yet.
struct Watcher {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Watcher {
    /// Starts a watch, and waits for its first event, which is `progress`.
    async fn begin(address: String, prefix: String) -> Outcome<Watcher> {
        let stream = TcpStream::connect(&address).await.context("connect a watcher")?;
        let mut watcher = Watcher { stream, unread: Vec::new() };
        let request = format!("GET /v1/watch?prefix={prefix} HTTP/1.1\r\nhost: {address}\r\n\r\n");
        watcher.stream.write_all(request.as_bytes()).await.context("request a watch")?;
        let standing = async {
            while !String::from_utf8_lossy(&watcher.unread).contains("event: progress") {
                watcher.read().await?;
            }
            Outcome::Ok(())
        };
        timeout(WAIT_TIMEOUT, standing).await.context("wait for a watch to start")??;
        let head = String::from_utf8_lossy(&watcher.unread);
        ensure(head.starts_with("HTTP/1.1 200"), || format!("a watch got the response {head}"))?;
        watcher.unread.clear();
        Ok(watcher)
    }

    /// Checks that every change arrives once and in order.
    async fn listen(mut self, crowd: Arc<Crowd>) -> Outcome<()> {
        let mut next = 0;
        while next < crowd.changes {
            // Allow twice the usual timeout, because the first watch event may take longer to arrive than
            // later ones.
            timeout(2 * WAIT_TIMEOUT, self.read()).await.context("wait for the next change")??;
            let now = crowd.epoch.elapsed();
            while let Some((number, sent)) = self.take()? {
                ensure(number == next, || format!("a watcher received change {number} instead of {next}"))?;
                next += 1;
                let late = now.saturating_sub(Duration::from_micros(sent));
                let bucket = (late.as_nanos() / BUCKET.as_nanos()) as usize;
                crowd.lateness[bucket.min(BUCKETS)].fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    async fn read(&mut self) -> Outcome<()> {
        let mut piece = [0; 4_096];
        let length = self.stream.read(&mut piece).await.context("read a watch")?;
        ensure(length > 0, || format!("a watch ended: {}", String::from_utf8_lossy(&self.unread)))?;
        self.unread.extend_from_slice(&piece[..length]);
        Ok(())
    }

    /// Parses the next complete change event from the watch stream, and returns its sequence number and the
    /// time its PUT was sent.
    fn take(&mut self) -> Outcome<Option<(u64, u64)>> {
        const BEFORE: &[u8] = b"\"value\":\"";
        let Some(at) = find(&self.unread, BEFORE) else {
            // The buffer holds no change event. Discard all but its last bytes, which may be the start of an
            // event's value.
            let keep = self.unread.len().min(BEFORE.len() - 1);
            self.unread.drain(..self.unread.len() - keep);
            return Ok(None);
        };
        let from = at + BEFORE.len();
        let Some(length) = find(&self.unread[from..], b"\"") else {
            self.unread.drain(..at);
            return Ok(None);
        };
        let value = String::from_utf8_lossy(&self.unread[from..from + length]).into_owned();
        self.unread.drain(..from + length + 1);
        let numbers =
            value.split_once(' ').and_then(|(number, sent)| Some((number.parse().ok()?, sent.parse().ok()?)));
        numbers.map(Some).ok_or_else(|| Failure(format!("a watcher received the value `{value}`")))
    }
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}
