//! The nemesis workload: clients that run all kinds of operations on a few keys and record a history.
//!
//! Five kinds of client run concurrently: plain HTTP without retries, the etcd API without retries, HTTP with
//! idempotency keys that retries on any node until the outcome is known, the client crate with sessions, and
//! the client crate with idempotency keys. The first two write only with puts, because a put with an unknown
//! outcome can still be identified by its unique value. Additional clients compete for a lock (`locks`) or
//! watch the keys ([`watchers`]).

mod crate_client;
mod etcd_client;
mod http_client;
mod locks;
mod txn;
pub mod watchers;

use crate::failure::{Context, Outcome};
use crate::nemesis::network::Network;
use crate::random::Random;
use balsa_check::locks::{Fenced, Held};
use balsa_check::{Condition, Kind, Operation, Outcome as Known, Txn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

pub use http_client::read_at;
use locks::LockClient;
use watchers::Watchers;

/// The number of clients that compete for a lock, and the number of watchers. Both run in addition to the
/// clients that read and write keys.
const LOCKERS: usize = 4;
const WATCHERS: usize = 3;

/// The number of keys that all clients share. It is small so that clients conflict, and above one so that
/// clearing all keys differs from deleting one.
const KEYS: usize = 6;
/// How often a value is enlarged (one in `LARGE_EVERY`), and by how many bytes. Large values make nodes flush
/// their stores and truncate their logs.
const LARGE_EVERY: u64 = 40;
const LARGE_BYTES: usize = 8_000;
/// The deadline of an operation, including retries.
const DEADLINE: Duration = Duration::from_secs(10);

/// The number of clients and their request rate.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// The number of clients; a multiple of five.
    pub clients: usize,
    /// The total number of operations that the clients start per second, unless slow responses hold them up.
    pub per_second: u32,
}

/// The running clients of the fault injection test.
#[derive(Debug)]
pub struct Clients {
    /// The cluster's revision when the clients started.
    pub(super) from_revision: u64,
    shared: Arc<Shared>,
    working: JoinSet<Outcome<Vec<Operation>>>,
    lockers: JoinSet<Outcome<locks::LockHistory>>,
    watchers: Watchers,
}

/// The history that the clients recorded.
#[derive(Debug)]
pub struct Recorded {
    /// All client operations in the history.
    pub operations: Vec<Operation>,
    /// Each acquisition of the lock, with its holder and time.
    pub held: Vec<Held>,
    /// The writes that lock holders made with their fencing tokens.
    pub fenced: Vec<Fenced>,
    /// The watchers, which are still running because they have yet to receive the last writes.
    pub watchers: Watchers,
}

#[derive(Debug)]
struct Shared {
    /// The client addresses of the nodes, including those that may be added later.
    addresses: Vec<String>,
    /// The etcd API addresses of the nodes, including nodes that may be added later.
    etcd_addresses: Vec<String>,
    /// Whether the store has been written to. Until then, the etcd API would create a revision without a
    /// write, which the history checker could not explain.
    has_revision: AtomicBool,
    began: Instant,
    stop: AtomicBool,
    /// Whether any client has found an error.
    failed: AtomicBool,
    operations: AtomicU64,
    acknowledged: AtomicU64,
    /// The time of the last acknowledged write, and the longest write outage since the last call to
    /// `Clients::mark`.
    last_ns: AtomicU64,
    gap_ns: AtomicU64,
}

/// The outcome of an operation.
#[derive(Debug)]
struct OperationResult {
    outcome: Known,
    /// The operation, including the values that it read or deleted.
    kind: Kind,
    revision: Option<u64>,
    key_revision: Option<u64>,
}

impl OperationResult {
    /// Returns the outcome of an operation that was definitely not applied.
    fn nothing(kind: Kind) -> OperationResult {
        OperationResult { outcome: Known::NotApplied, kind, revision: None, key_revision: None }
    }

    /// Returns the outcome of an operation that may have been applied. A read with an unknown outcome has no
    /// effect.
    fn doubt(kind: Kind) -> OperationResult {
        let outcome = match kind {
            Kind::Get { .. } => Known::NotApplied,
            _ => Known::Unknown,
        };
        OperationResult { outcome, ..OperationResult::nothing(kind) }
    }

    fn condition_failed(kind: Kind, current_revision: Option<u64>) -> OperationResult {
        OperationResult {
            outcome: Known::ConditionFailed,
            key_revision: current_revision,
            ..OperationResult::nothing(kind)
        }
    }

    fn wrote(kind: Kind, revision: u64) -> OperationResult {
        OperationResult { outcome: Known::Ok, revision: Some(revision), ..OperationResult::nothing(kind) }
    }

    /// Returns the outcome of a read. `item` is the value and its revision, if the key exists.
    fn read(kind: Kind, item: Option<(String, u64)>) -> OperationResult {
        let Kind::Get { key, .. } = kind else { return OperationResult::nothing(kind) };
        let (value, revision) = item.unzip();
        let kind = Kind::Get { key, value: value.map(Into::into) };
        OperationResult {
            outcome: Known::Ok,
            kind,
            revision: None,
            key_revision: Some(revision.unwrap_or(0)),
        }
    }
}

enum Way {
    Http(http_client::HttpClient),
    Etcd(http_client::HttpClient),
    Crate(crate_client::CrateClient),
}

impl Clients {
    /// Starts clients for the nodes of this network.
    pub fn start(network: &Network, rate: Rate, random: &mut Random) -> Outcome<Clients> {
        let addresses = (0..network.size()).map(|node| network.client_address(node)).collect();
        let etcd_addresses = (0..network.size()).map(|node| network.etcd_address(node)).collect();
        Clients::start_at(addresses, etcd_addresses, 0, rate, random)
    }

    /// Starts the clients on a cluster that has no keys, and is at `from_revision`.
    pub fn start_at(
        addresses: Vec<String>,
        etcd_addresses: Vec<String>,
        from_revision: u64,
        rate: Rate,
        random: &mut Random,
    ) -> Outcome<Clients> {
        let shared = Arc::new(Shared {
            addresses,
            etcd_addresses,
            has_revision: AtomicBool::new(false),
            began: Instant::now(),
            stop: AtomicBool::new(false),
            failed: AtomicBool::new(false),
            operations: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            last_ns: AtomicU64::new(0),
            gap_ns: AtomicU64::new(0),
        });
        let interval = Duration::from_secs(rate.clients as u64) / rate.per_second.max(1);
        let mut ways = Vec::new();
        for _ in 0..rate.clients / 5 {
            let addresses = &shared.addresses;
            ways.push(Way::Http(http_client::HttpClient::new(addresses, false, random.fork())));
            ways.push(Way::Http(http_client::HttpClient::new(addresses, true, random.fork())));
            ways.push(Way::Etcd(http_client::HttpClient::new(&shared.etcd_addresses, false, random.fork())));
            ways.push(Way::Crate(crate_client::CrateClient::with_session(addresses)?));
            ways.push(Way::Crate(crate_client::CrateClient::with_keys(addresses)?));
        }
        let mut working = JoinSet::new();
        for (number, way) in ways.into_iter().enumerate() {
            let client = Client {
                number: number as u64,
                way,
                random: random.fork(),
                seen: [0; KEYS],
                asked: 0,
                shared: shared.clone(),
            };
            working.spawn(client.work(interval));
        }
        let mut lockers = JoinSet::new();
        for number in 0..LOCKERS {
            let http = http_client::HttpClient::new(&shared.addresses, true, random.fork());
            let number = (rate.clients + number) as u64;
            let locker = LockClient { number, http, random: random.fork(), shared: shared.clone() };
            lockers.spawn(locker.work());
        }
        let watchers = Watchers::start(WATCHERS, &shared, random);
        Ok(Clients { from_revision, shared, working, lockers, watchers })
    }

    /// Returns the number of operations so far whose outcome is known.
    pub fn operations(&self) -> u64 {
        self.shared.operations.load(Ordering::Relaxed)
    }

    /// Returns the number of writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns whether a client has found an error; [`Clients::finish`] returns it.
    pub fn failed(&self) -> bool {
        self.shared.failed.load(Ordering::Relaxed)
    }

    /// Resets the measurement of the longest write outage, which [`Clients::gap`] returns.
    pub fn mark(&self) {
        self.shared.last_ns.store(self.shared.now_ns(), Ordering::Relaxed);
        self.shared.gap_ns.store(0, Ordering::Relaxed);
    }

    /// Returns the longest time without an acknowledged write since the last call to [`Clients::mark`].
    pub fn gap(&self) -> Duration {
        let open = self.shared.now_ns().saturating_sub(self.shared.last_ns.load(Ordering::Relaxed));
        Duration::from_nanos(open.max(self.shared.gap_ns.load(Ordering::Relaxed)))
    }

    /// Returns the instant that the history's timestamps are relative to.
    pub fn began(&self) -> Instant {
        self.shared.began
    }

    /// Starts no more operations, waits for the pending ones, and returns all records.
    pub async fn finish(mut self) -> Outcome<Recorded> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Recorded {
            operations: Vec::new(),
            held: Vec::new(),
            fenced: Vec::new(),
            watchers: self.watchers,
        };
        while let Some(one) = self.working.join_next().await {
            all.operations.extend(one.context("join the clients")??);
        }
        while let Some(one) = self.lockers.join_next().await {
            let locks::LockHistory { held, fenced, operations } = one.context("join the clients")??;
            all.held.extend(held);
            all.fenced.extend(fenced);
            all.operations.extend(operations);
        }
        Ok(all)
    }
}

impl Shared {
    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn count(&self, told: &OperationResult) {
        self.has_revision.fetch_or(told.revision > Some(0), Ordering::Relaxed);
        if matches!(told.outcome, Known::Ok | Known::ConditionFailed) {
            self.operations.fetch_add(1, Ordering::Relaxed);
        }
        if told.outcome == Known::Ok && !matches!(told.kind, Kind::Get { .. }) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            let now = self.now_ns();
            let last = self.last_ns.swap(now, Ordering::Relaxed);
            self.gap_ns.fetch_max(now.saturating_sub(last), Ordering::Relaxed);
        }
    }
}

/// A client, which runs one operation at a time.
struct Client {
    number: u64,
    way: Way,
    random: Random,
    /// The revision of each key that this client last saw, or 0 if the key did not exist.
    seen: [u64; KEYS],
    asked: u64,
    shared: Arc<Shared>,
}

impl Client {
    async fn work(mut self, interval: Duration) -> Outcome<Vec<Operation>> {
        let mut operations = Vec::new();
        let mut next = Instant::now();
        while !self.shared.stop.load(Ordering::Relaxed) {
            next = (next + interval).max(Instant::now());
            tokio::time::sleep_until(next.into()).await;
            match self.turn().await {
                Ok(operation) => operations.push(operation),
                Err(failure) => {
                    self.shared.failed.store(true, Ordering::Relaxed);
                    return Err(failure);
                }
            }
        }
        Ok(operations)
    }

    async fn turn(&mut self) -> Outcome<Operation> {
        let at = self.random.below(KEYS as u64) as usize;
        let (kind, condition) = self.draw(at);
        let call_ns = self.shared.now_ns();
        let told = match &mut self.way {
            Way::Http(http) => http.request(kind, condition.as_ref()).await?,
            Way::Etcd(_) if !self.shared.has_revision.load(Ordering::Relaxed) => {
                OperationResult::nothing(kind)
            }
            Way::Etcd(http) => etcd_client::request(http, kind, condition.as_ref()).await?,
            Way::Crate(client) => client.request(kind, condition.as_ref()).await?,
        };
        let return_ns = self.shared.now_ns();
        self.shared.count(&told);
        if let Some(revision) = told.key_revision.or(told.revision) {
            self.seen[at] = revision;
        }
        Ok(Operation {
            client: self.number,
            kind: told.kind,
            condition,
            call_ns,
            return_ns: Some(return_ns),
            outcome: told.outcome,
            revision: told.revision,
            key_revision: told.key_revision,
        })
    }

    fn draw(&mut self, at: usize) -> (Kind, Option<Condition>) {
        let key = key(at);
        let puts_only = matches!(&self.way, Way::Http(http) | Way::Etcd(http) if !http.sends_again());
        match self.random.below(1_000) {
            0..350 => (Kind::Get { key: key.into(), value: None }, None),
            350..440 if !puts_only => {
                let condition = if self.random.chance(300) { self.condition(at) } else { None };
                let condition = condition.filter(|condition| *condition != Condition::Absent);
                (Kind::Delete { key: key.into(), deleted: None }, condition)
            }
            440..445 if !puts_only => (Kind::Clear { deleted: None }, None),
            445..525 if !puts_only => (Kind::Txn(self.txn(at)), None),
            drawn => {
                let condition = if drawn < 700 { self.condition(at) } else { None };
                (Kind::Put { key: key.into(), value: self.value().into() }, condition)
            }
        }
    }

    fn txn(&mut self, at: usize) -> Txn {
        let keys = [0, 1, 2].map(|next| key((at + next) % KEYS).into());
        let condition = if self.random.chance(700) { self.condition(at) } else { None };
        let mut random = self.random.fork();
        txn::draw(keys, condition, &mut random, || self.value().into())
    }

    /// Generates a precondition: either one that holds unless another client wrote first, or one that usually
    /// fails.
    fn condition(&mut self, at: usize) -> Option<Condition> {
        Some(match (self.random.below(4), self.seen[at]) {
            (0, _) => Condition::Exists,
            (1, _) | (_, 0) => Condition::Absent,
            (_, revision) => Condition::Revision(revision),
        })
    }

    /// Returns a JSON value that no other operation writes.
    fn value(&mut self) -> String {
        self.asked += 1;
        let filler = if self.random.below(LARGE_EVERY) == 0 { LARGE_BYTES } else { 0 };
        format!("\"{}-{}{}\"", self.number, self.asked, "x".repeat(filler))
    }
}

/// Returns the names of the keys that all clients share.
pub fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(key).chain([locks::FENCED.to_string()])
}

fn key(at: usize) -> String {
    format!("{}{at}", watchers::PREFIX)
}
