//! The `disk-growth` test: the store returns the disk space of compacted history and of deleted keys.
//!
//! For each [`Shape`], a single node is loaded with incompressible values, which are then overwritten five
//! times in random order while history is compacted. After every round, the data directory must return to at
//! most twice its size after the initial load, plus the log. Finally all keys are deleted, and the store must
//! shrink. Anonymous memory is bounded throughout. One small prefix keeps its history, which must survive and
//! must not hold back any space. The full form also lets a member return on [small volumes](small_volumes).

mod small_volumes;

use crate::support::servers::{Servers, with_peak};
use crate::verdict::{mib, thousands};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Request, Response, send};
use balsa_harness::load::{self, Keys, Operation, Stats};
use balsa_harness::random::Random;
use balsa_wire::cluster::ClusterAnswer;
use clap::ValueEnum;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How many times each key is overwritten.
const ROUNDS: u64 = 5;
/// History is compacted this many times in each round of overwriting all keys.
const COMPACTIONS_PER_ROUND: usize = 2;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The number and size of the values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Shape {
    /// A million keys of 256 B
    Small,
    /// 1.2 GB of 4 kB values
    Medium,
    /// 1.2 GB of 100 kB values
    Large,
}

/// The size of a `disk-growth` run, with the matching node settings, disk space limit and timeouts.
#[derive(Debug)]
pub(crate) struct Scale {
    /// The divisor that scales down the number of keys in each workload.
    divisor: u64,
    /// The node's additional arguments.
    settings: &'static [&'static str],
    /// The limit for the store, which is the data directory without the log, after all keys are deleted.
    emptied_bytes_max: u64,
    anonymous_bytes_max: u64,
    /// The time within which the node must free the disk space of deleted or compacted data.
    reclaim_timeout: Duration,
    /// The data directory has settled when its size stays the same for this long.
    settle_time: Duration,
}

impl Scale {
    /// The full scale, with all keys and the node's default settings.
    pub(crate) const FULL: Scale = Scale {
        divisor: 1,
        settings: &[],
        emptied_bytes_max: 500_000_000,
        anonymous_bytes_max: 500 << 20,
        reclaim_timeout: Duration::from_secs(300),
        settle_time: Duration::from_secs(10),
    };

    /// The quick scale, with a twentieth of the keys. The overlay (memtable) and the log are small too, so
    /// that they do not hide the growth of the store.
    pub(crate) const QUICK: Scale = Scale {
        divisor: 20,
        settings: &["--overlay-bytes=4194304", "--log-segment-bytes=9437184", "--log-margin-bytes=9437184"],
        emptied_bytes_max: 10_000_000,
        anonymous_bytes_max: 200 << 20,
        reclaim_timeout: Duration::from_secs(60),
        settle_time: Duration::from_secs(2),
    };
}

/// The arguments of `disk-growth`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only the workload with this data shape.
    #[arg(long)]
    shape: Option<Shape>,
    /// Let a member return on small volumes, even in the quick form. Needs root.
    #[arg(long)]
    small_volumes: bool,
}

/// Runs the `disk-growth` test for one data shape (number and size of values) or for all, and returns a
/// summary.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let (scale, only) = (if quick { &Scale::QUICK } else { &Scale::FULL }, arguments.shape);
    disk::require_real()?;
    let mut figures = Vec::new();
    for &shape in Shape::value_variants().iter().filter(|shape| only.is_none_or(|only| only == **shape)) {
        let mut cluster = Cluster::start(1, scale.settings).await?;
        let outcome = measure(&mut cluster, shape, scale).await;
        figures.push(cluster.explain(outcome)?);
    }

    if arguments.small_volumes || (!quick && only.is_none()) {
        figures.push(small_volumes::run().await?);
    }
    Ok(figures.join("; "))
}

async fn measure(cluster: &mut Cluster, shape: Shape, scale: &Scale) -> Outcome<String> {
    let (keys, value_bytes, connections) = match shape {
        Shape::Small => (1_000_000, 256, 256),
        Shape::Medium => (300_000, 4_000, 128),
        Shape::Large => (12_000, 100_000, 32),
    };
    let keys = keys / scale.divisor;
    let name = format!("{} keys of {} B", thousands(keys), thousands(value_bytes as u64));
    println!("{name}");
    let address = cluster.address(0).to_owned();
    let servers = Servers::of_balsa(cluster);
    let scenario = Scenario { address, data: servers.data[0].clone(), keys, value_bytes, connections, scale };
    let work = with_peak(|| servers.disk_bytes(), async { Ok(scenario.run().await) });
    let ((outcome, disk_bytes), anonymous_bytes) = with_peak(|| servers.anonymous_bytes(), work).await?;
    let (disk_bytes, anonymous_bytes) = disk_bytes.zip(anonymous_bytes).expect("the node was sampled");
    let (directory, anonymous) = (mib(disk_bytes), mib(anonymous_bytes));
    let peak_figures = format!("peak directory {directory}, peak anonymous memory {anonymous}");
    println!("  {peak_figures}");
    let figures = outcome?;
    ensure(anonymous_bytes < scale.anonymous_bytes_max, || {
        format!("{name}: anonymous memory reached {anonymous}, over {}", mib(scale.anonymous_bytes_max))
    })?;
    Ok(format!("{name}: {figures}, {peak_figures}"))
}

/// The workload for one data shape (number and size of values) on a running node.
struct Scenario<'a> {
    address: String,
    /// The node's data directory.
    data: PathBuf,
    keys: u64,
    value_bytes: usize,
    connections: usize,
    scale: &'a Scale,
}

impl Scenario<'_> {
    async fn run(&self) -> Outcome<String> {
        let rule = Request::put("/v1/prefixes?prefix=kept/", r#"{"keep_history":"1MiB"}"#);
        self.send(rule).await?.ensure_success("keep a history")?;
        self.change_kept_key().await?;
        let mut writes = self.put(0, Keys::Each(0..self.keys)).await?;
        self.compact().await?;
        let loaded = self.settled_bytes().await?;
        println!("  loaded: {}; directory {}", describe(&writes), mib(loaded));

        for round in 1..=ROUNDS {
            let done = self.overwrite(round).await?;
            let before = disk::taken_bytes(&self.data)?;
            let waited = self.wait_until_store_is_below(2 * loaded, "twice the loaded directory").await?;
            println!(
                "  round {round}: {}; directory {}, within the limit after {} s",
                describe(&done),
                mib(before),
                waited.as_secs()
            );
            writes += done;
        }
        let overwritten = self.settled_bytes().await?;
        println!("  overwritten: directory {}", mib(overwritten));

        self.delete_all().await?;
        self.compact().await?;
        let limit = self.scale.emptied_bytes_max;
        let waited = self.wait_until_store_is_below(limit, "the limit after deleting all keys").await?;
        self.send(Request::get("/v1/kv/kept/key?revision=1"))
            .await?
            .ensure_success("read the kept history")?;
        let emptied = format!("store below {} MB {} s after deletion", limit / 1_000_000, waited.as_secs());
        println!("  {emptied}: {}", mib(self.store_bytes()?));
        Ok(format!(
            "{} loaded, {} overwritten, {emptied}, longest write {} ms",
            mib(loaded),
            mib(overwritten),
            writes.succeeded.max().as_millis()
        ))
    }

    /// Overwrites each key once, in random order, and compacts history along the way and at the end.
    async fn overwrite(&self, round: u64) -> Outcome<Stats> {
        let mut order: Vec<u64> = (0..self.keys).collect();
        let mut random = Random::new(round);
        order.sort_by_cached_key(|_| random.draw());
        let mut done = Stats::default();
        for part in order.chunks(order.len().div_ceil(COMPACTIONS_PER_ROUND)) {
            done += self.put(round, Keys::Listed(part.into())).await?;
            self.change_kept_key().await?;
            self.compact().await?;
        }
        Ok(done)
    }

    async fn put(&self, round: u64, keys: Keys) -> Outcome<Stats> {
        let operation = Operation::PutIncompressible { round, bytes: self.value_bytes };
        load::run(std::slice::from_ref(&self.address), self.connections, operation, keys).await
    }

    async fn change_kept_key(&self) -> Outcome<()> {
        self.send(Request::put("/v1/kv/kept/key", r#"{"value":1}"#))
            .await?
            .ensure_success("change the kept key")
            .map(drop)
    }

    /// Compacts all history.
    async fn compact(&self) -> Outcome<()> {
        let status: ClusterAnswer =
            self.send(Request::get("/v1/cluster")).await?.ensure_success("get the revision")?.json()?;
        let body = format!(r#"{{"revision":{}}}"#, status.store.revision);
        self.send(Request { method: "POST", ..Request::put("/v1/compact", &body) })
            .await?
            .ensure_success("compact")?;
        Ok(())
    }

    /// Deletes all keys by prefix. Unlike `POST /clear`, this leaves a tombstone for each key.
    async fn delete_all(&self) -> Outcome<()> {
        let started = Instant::now();
        loop {
            let response =
                self.send(Request { method: "DELETE", ..Request::get("/v1/kv?prefix=key-") }).await?;
            // A 504 means that the request's deadline passed with only some of the keys deleted.
            if response.status != 504 || started.elapsed() > self.scale.reclaim_timeout {
                response.ensure_success("delete all keys")?;
                println!("  deleted all keys in {:.1} s", started.elapsed().as_secs_f64());
                return Ok(());
            }
        }
    }

    async fn send(&self, request: Request<'_>) -> Outcome<Response> {
        let response = send(&self.address, request, REQUEST_TIMEOUT).await;
        response.context(format!("{} {}", request.method, request.path))
    }

    /// Returns the size of the data directory without the log.
    fn store_bytes(&self) -> Outcome<u64> {
        let log = disk::taken_bytes(&self.data.join("log"))?;
        Ok(disk::taken_bytes(&self.data)?.saturating_sub(log))
    }

    /// Waits until the store is smaller than `limit`, and returns how long that took.
    async fn wait_until_store_is_below(&self, limit: u64, limit_name: &str) -> Outcome<Duration> {
        let started = Instant::now();
        loop {
            let (bytes, waited) = (self.store_bytes()?, started.elapsed());
            if bytes < limit {
                return Ok(waited);
            }
            ensure(waited < self.scale.reclaim_timeout, || {
                let (bytes, limit, seconds) = (mib(bytes), mib(limit), waited.as_secs());
                format!("the store still takes {bytes} after {seconds} s, but {limit_name} is {limit}")
            })?;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Waits until the size of the data directory stops changing, and returns it.
    async fn settled_bytes(&self) -> Outcome<u64> {
        let started = Instant::now();
        let (mut bytes, mut changed) = (disk::taken_bytes(&self.data)?, started);
        while changed.elapsed() < self.scale.settle_time {
            ensure(started.elapsed() < self.scale.reclaim_timeout, || {
                format!(
                    "the size of the data directory still changes after {} s",
                    started.elapsed().as_secs()
                )
            })?;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let now = disk::taken_bytes(&self.data)?;
            if now != bytes {
                (bytes, changed) = (now, Instant::now());
            }
        }
        Ok(bytes)
    }
}

fn describe(writes: &Stats) -> String {
    format!("{:.0} put/s, longest {} ms", writes.per_second(), writes.succeeded.max().as_millis())
}
