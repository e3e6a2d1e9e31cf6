//! The load of the failover test: operations start on a fixed schedule, while the number in flight is
//! bounded.
//!
//! An operation that is due at the bound is skipped. Otherwise, a process that is short of CPU time would
//! build a backlog, and its requests would time out before they were sent. A stalled cluster still fails the
//! operations in flight.
//!
//! Each write uses a unique key. Each read picks a key whose write was acknowledged before the read started,
//! so a missing key proves a lost write.

use super::record::{Read, ReadResult, Records, Write, WriteResult};
use super::{Failure, Plan};
use crate::Client;
use balsa_wire::kv::Item;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// The number of writes, and of reads, that each client may have in flight at any rate.
const IN_FLIGHT_PER_CLIENT: usize = 2;
/// The mean latency up to which the load keeps its rate, however high that is.
const SUSTAINED_LATENCY_MS: usize = 100;

/// A handle to the failover test's running load generator.
pub(super) struct Load {
    stop: watch::Sender<bool>,
    writes: JoinHandle<Operations<Write>>,
    reads: JoinHandle<Operations<Read>>,
}

/// The results of one schedule.
struct Operations<T> {
    finished: Vec<T>,
    skipped: u64,
}

/// A write that was acknowledged.
#[derive(Clone)]
struct Acknowledged {
    key: String,
    value: u64,
    revision: u64,
}

/// The acknowledged writes, from which reads pick their keys.
#[derive(Default)]
struct AcknowledgedWrites(Mutex<Vec<Acknowledged>>);

impl AcknowledgedWrites {
    fn add(&self, acknowledged: Acknowledged) {
        self.0.lock().push(acknowledged);
    }

    fn pick_random(&self) -> Option<Acknowledged> {
        let acknowledged_writes = self.0.lock();
        let at = crate::transport::random() as usize;
        (!acknowledged_writes.is_empty()).then(|| acknowledged_writes[at % acknowledged_writes.len()].clone())
    }
}

impl Load {
    pub(super) fn start(plan: &Plan) -> Result<Load, Failure> {
        let clients: Vec<Client> = (0..plan.clients).map(|_| plan.client()).collect::<Result<_, _>>()?;
        let clients = Arc::new(clients);
        let acknowledged_writes = Arc::new(AcknowledgedWrites::default());
        let (stop, stopped) = watch::channel(false);

        let prefix = plan.prefix.clone();
        let shared_writes = Arc::clone(&acknowledged_writes);
        let writers = Arc::clone(&clients);
        let writes = run_schedule(plan.writes_per_second, plan.clients, stopped.clone(), move |number| {
            let client = writers[number as usize % writers.len()].clone();
            Some(write(client, format!("{prefix}/{number}"), number, Arc::clone(&shared_writes)))
        });

        // No read starts before the first write has been acknowledged.
        let reads = run_schedule(plan.reads_per_second, plan.clients, stopped, move |number| {
            let client = clients[number as usize % clients.len()].clone();
            acknowledged_writes.pick_random().map(|acknowledged| read(client, acknowledged))
        });

        Ok(Load { stop, writes: tokio::spawn(writes), reads: tokio::spawn(reads) })
    }

    /// Stops starting new operations, waits for those in flight, and returns the records of all operations.
    pub(super) async fn finish(self) -> Records {
        self.stop.send_replace(true);
        let writes = unwrap(self.writes.await);
        let reads = unwrap(self.reads.await);
        Records { writes: writes.finished, reads: reads.finished, skipped: writes.skipped + reads.skipped }
    }
}

/// Starts the operations that `begin` creates at a constant rate until `stopped` changes, and waits for them.
async fn run_schedule<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    per_second: u32,
    clients: usize,
    mut stopped: watch::Receiver<bool>,
    begin: impl Fn(u64) -> Option<F>,
) -> Operations<T> {
    let mut operations = Operations { finished: Vec::new(), skipped: 0 };
    if per_second == 0 {
        return operations;
    }

    let needed_for_rate = per_second as usize * SUSTAINED_LATENCY_MS / 1000;
    let in_flight_max = needed_for_rate.max(clients * IN_FLIGHT_PER_CLIENT);
    let mut in_flight = JoinSet::new();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / per_second);
    let mut number = 0;
    loop {
        tokio::select! {
            biased;
            _ = stopped.changed() => break,
            Some(done) = in_flight.join_next() => operations.finished.push(unwrap(done)),
            _ = ticks.tick() => {
                if in_flight.len() >= in_flight_max {
                    operations.skipped += 1;
                } else if let Some(operation) = begin(number) {
                    in_flight.spawn(operation);
                    number += 1;
                }
            }
        }
    }

    operations.finished.extend(in_flight.join_all().await);
    operations
}

/// Returns a task's result, or propagates its panic, which would be a bug in the test itself.
fn unwrap<T>(done: Result<T, tokio::task::JoinError>) -> T {
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

async fn write(
    client: Client,
    key: String,
    value: u64,
    acknowledged_writes: Arc<AcknowledgedWrites>,
) -> Write {
    let started = Instant::now();
    let wrote = match client.put(key.as_str(), &value).await {
        Ok(response) => {
            acknowledged_writes.add(Acknowledged { key: key.clone(), value, revision: response.revision });
            WriteResult::Acknowledged { revision: response.revision }
        }
        Err(error) => WriteResult::Failed { outcome: error.outcome(), why: error.to_string() },
    };
    Write { key, value, wrote, ended: Instant::now(), took: started.elapsed() }
}

async fn read(client: Client, Acknowledged { key, value, revision }: Acknowledged) -> Read {
    let started = Instant::now();
    let found = match client.get(key.as_str()).await {
        Ok(Some(item)) => match deviation(&item, value, Some(revision)) {
            None => ReadResult::Right,
            Some(deviation) => ReadResult::Wrong(format!("{key}: {deviation}")),
        },
        Ok(None) => ReadResult::Wrong(format!("{key}: acknowledged at revision {revision}, but not found")),
        Err(error) => ReadResult::Failed(error.to_string()),
    };
    Read { found, took: started.elapsed() }
}

/// Describes how an item differs from the single write that created it. Returns `None` if it matches.
pub(super) fn deviation(item: &Item, value: u64, revision: Option<u64>) -> Option<String> {
    let is_intact = item.version == 1
        && item.create_revision == item.revision
        && revision.is_none_or(|revision| item.revision == revision)
        && item.json::<u64>().is_ok_and(|found| found == value);
    let was = revision.map_or_else(String::new, |revision| format!(" at revision {revision}"));
    (!is_intact).then(|| format!("written once as {value}{was}, but reads as {item:?}"))
}
