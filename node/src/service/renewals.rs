//! Batching of lease renewals: those of one caller that arrive while a batch is being committed share the next log entry.
//!
//! A renewal joins only a batch that has not been proposed, and is confirmed only once that batch is applied. It therefore
//! survives a leader change like any write.

use crate::shell::{Handle, WriteProgress};
use balsa_engine::request::WriteError;
use balsa_store::command::{Caller, Command, CommandResult, KeepLeases, Operation, Reply};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The maximum number of renewals in a batch.
const BATCH_MAX: usize = 256;
/// The longest time that a batch waits for the previous one.
const WAIT_MAX: Duration = Duration::from_millis(10);
/// How long the next batch keeps filling after one that several renewals shared. A log entry costs as much as dozens of renewals,
/// and this delay is negligible beside a lease's TTL.
const PAUSE: Duration = Duration::from_millis(1);
/// The most by which a batch's deadline may precede that of a renewal in it.
const DEADLINE_SLACK: Duration = Duration::from_millis(20);

type Outcome = Result<Reply, WriteError>;

#[derive(Default)]
pub(super) struct Renewals {
    /// The batches that have not been proposed, by number.
    open: Mutex<BTreeMap<u64, Batch>>,
    /// Held by the batch that is being committed.
    turn: tokio::sync::Mutex<()>,
}

struct Batch {
    caller: Option<Caller>,
    deadline: Instant,
    progress: Arc<WriteProgress>,
    renewals: Vec<(u64, oneshot::Sender<Outcome>)>,
}

impl Renewals {
    /// Adds a renewal to a batch. Returns the batch's progress, and the renewal's outcome.
    pub(super) fn add(
        self: &Arc<Self>,
        handle: &Handle,
        caller: Option<&Caller>,
        lease: u64,
        deadline: Instant,
    ) -> (Arc<WriteProgress>, impl Future<Output = Outcome> + use<>) {
        let fits = |batch: &Batch| {
            batch.renewals.len() < BATCH_MAX
                && batch.caller.as_ref() == caller
                && (batch.deadline..batch.deadline + DEADLINE_SLACK).contains(&deadline)
        };
        let mut open = self.open();
        let unused = open.last_key_value().map_or(0, |(last, _)| last + 1);
        let number = open.iter().rfind(|(_, batch)| fits(batch)).map_or(unused, |(number, _)| *number);
        let batch = open.entry(number).or_insert_with(|| {
            tokio::spawn(Arc::clone(self).commit(handle.clone(), number));
            Batch {
                caller: caller.cloned(),
                deadline,
                progress: WriteProgress::start(),
                renewals: Vec::new(),
            }
        });
        let (sender, outcome) = oneshot::channel();
        batch.renewals.push((lease, sender));
        (Arc::clone(&batch.progress), async {
            outcome.await.unwrap_or(Err(WriteError::Unknown { why: "the node is stopping" }))
        })
    }

    async fn commit(self: Arc<Self>, handle: Handle, number: u64) {
        let turn = tokio::time::timeout(WAIT_MAX, self.turn.lock()).await;
        let Some(Batch { caller, deadline, progress, renewals }) = self.open().remove(&number) else {
            return;
        };
        let (leases, senders): (_, Vec<_>) = renewals.into_iter().unzip();
        let is_shared = (2..BATCH_MAX).contains(&senders.len());
        let command = Command { caller, ..Command::of(Operation::KeepLeases(KeepLeases { leases })) };
        let outcomes = match handle.write_traced(&command, deadline, &progress).await {
            Ok(Reply { result: Some(CommandResult::LeasesKept(kept)), .. }) => {
                kept.replies.into_iter().map(Ok).collect()
            }
            shared => vec![shared; senders.len()],
        };
        for (sender, outcome) in senders.into_iter().zip(outcomes) {
            let _ = sender.send(outcome); // the client may have left
        }
        if is_shared && turn.is_ok() {
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Batch>> {
        self.open.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;
    use crate::shell::Arrival;
    use balsa_engine::Event;
    use balsa_store::command::{self, LeaseActive, LeasesKept};

    #[tokio::test]
    async fn concurrent_renewals_take_one_log_entry_for_each_caller_and_full_batch() {
        let (requests, mut proposed) = tokio::sync::mpsc::channel(1_000);
        let status = Arc::new(arc_swap::ArcSwap::from_pointee(Default::default()));
        let handle = Handle::new(requests, status, Instant::now(), Arc::new(Metrics::new().unwrap()));
        let (renewals, deadline) = (Arc::<Renewals>::default(), Instant::now() + Duration::from_secs(60));
        let caller = |lease: u64| Caller { name: (lease % 2).to_string(), ..Caller::default() };
        let reply = |result| Reply { result: Some(result), replayed: false };
        let active = |lease| reply(CommandResult::LeaseActive(LeaseActive { lease, ttl_ms: 1 }));
        let outcomes: Vec<_> = (0..2 * (BATCH_MAX as u64 + 50))
            .map(|lease| renewals.add(&handle, Some(&caller(lease)), lease, deadline).1)
            .collect();
        let mut sizes = Vec::new();
        for _ in 0..4 {
            let Some(Arrival::Event(Event::Write { command, ticket, .. })) = proposed.recv().await else {
                panic!("no write")
            };
            let command = command::decode(&command).unwrap().1;
            let Some(Operation::KeepLeases(KeepLeases { leases })) = command.operation else {
                panic!("no batch")
            };
            sizes.push(leases.len());
            assert!(leases.iter().all(|lease| command.caller == Some(caller(*lease))));
            ticket.send(Ok(reply(CommandResult::LeasesKept(LeasesKept {
                replies: leases.into_iter().map(active).collect(),
            }))));
        }
        sizes.sort();
        assert_eq!(sizes, [50, 50, BATCH_MAX, BATCH_MAX]);
        for (lease, outcome) in (0..).zip(outcomes) {
            assert_eq!(outcome.await, Ok(active(lease)));
        }
    }
}
