//! Batching of lease renewals. Those of one caller share a log entry, and the entries of all callers share a
//! sync.
//!
//! A renewal is rarely urgent, so it waits for others for up to 1% of its TTL. It does not wait if half of
//! the TTL has passed.
//!
//! A client that renews many leases one after the other pays that wait for each of them. So the wait is
//! short, and is skipped on a connection that has just renewed, and while no renewals overlap.
//!
//! A renewal joins only a batch that has not been proposed, and is confirmed only once that batch is applied.
//! It therefore survives a leader change like any write.

use balsa_engine::request::WriteError;
use balsa_shell::fair::ConnectionId;
use balsa_shell::threads::{Handle, WriteProgress};
use balsa_store::command::{Caller, Command, CommandResult, KeepLeases, Operation, Reply};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The maximum number of renewals in a batch.
const BATCH_MAX: usize = 256;
/// The longest time that a batch waits for the previous one.
const WAIT_MAX: Duration = Duration::from_millis(10);
/// How long the next batch keeps filling after one that several renewals shared. A log entry costs as much as
/// dozens of renewals, and this delay is negligible beside a lease's TTL.
const PAUSE: Duration = Duration::from_millis(1);
/// The longest time that a renewal waits for others.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// The time for which a connection counts as having just renewed.
const JUST_RENEWED: Duration = Duration::from_millis(100);
/// A renewal waits for at most its TTL divided by this number.
const TTL_DIVISOR: u64 = 100;
/// The wait, and the earlier deadline of its batch, each cost a renewal at most its timeout divided by this
/// number.
const TIMEOUT_DIVISOR: u32 = 20;

/// The stage times of a renewal's batch, which exclude its wait, and the renewal's result.
type Outcome = (Arc<WriteProgress>, Result<Reply, WriteError>);

/// A request to renew a lease.
pub(crate) struct Renewal<'a> {
    pub(crate) lease: u64,
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) connection: ConnectionId,
    pub(crate) deadline: Instant,
}

/// The batches of this node's lease renewals.
#[derive(Default)]
pub(crate) struct Renewals {
    state: Mutex<State>,
    /// Held while batches are being committed.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The batches that have not been proposed.
    open: Vec<Batch>,
    /// The time at which all open batches are proposed.
    due: Option<Instant>,
    /// The time at which each connection last had a renewal confirmed.
    renewed: HashMap<ConnectionId, Instant>,
    /// The number of renewals that have no outcome yet.
    pending: usize,
    /// Whether renewals overlap, so that waiting can gather some. That ends when a renewal is proposed alone.
    is_concurrent: bool,
}

/// The renewals of one caller that will share a log entry. `leases` and `waiters` have the same order.
struct Batch {
    caller: Option<Caller>,
    deadline: Instant,
    leases: Vec<u64>,
    waiters: Vec<(ConnectionId, oneshot::Sender<Outcome>)>,
}

/// Returns how long the renewal of a lease can wait for others.
pub(crate) fn tolerable_delay(ttl_ms: u64, remaining_ms: u64) -> Duration {
    if remaining_ms > ttl_ms / 2 {
        DELAY_MAX.min(Duration::from_millis(ttl_ms / TTL_DIVISOR))
    } else {
        Duration::ZERO
    }
}

impl Renewals {
    /// Adds a renewal to a batch, given its [`tolerable_delay`].
    pub(crate) fn add<D: FnOnce() -> Duration>(
        self: &Arc<Self>,
        handle: &Handle,
        Renewal { lease, caller, connection, deadline }: Renewal<'_>,
        delay: D,
    ) -> impl Future<Output = Outcome> + use<D> {
        let now = Instant::now();
        let slack = (deadline - now) / TIMEOUT_DIVISOR;
        let State { open, due, renewed, pending, is_concurrent } = &mut *self.state.lock();
        *is_concurrent |= *pending > 0;
        *pending += 1;

        // A renewal times out with its batch, so the batch's deadline must not be later, or much earlier.
        let fitting = open.iter().rposition(|batch| {
            batch.leases.len() < BATCH_MAX
                && batch.caller.as_ref() == caller
                && (batch.deadline..=batch.deadline + slack).contains(&deadline)
        });
        let at = fitting.unwrap_or_else(|| {
            open.push(Batch { caller: caller.cloned(), deadline, leases: Vec::new(), waiters: Vec::new() });
            open.len() - 1
        });
        let batch = &mut open[at];
        let (sender, outcome) = oneshot::channel();
        batch.leases.push(lease);
        batch.waiters.push((connection, sender));

        // Bring the proposal forward if this renewal cannot wait until then. The task for the later time
        // finds that `due` has changed, and does nothing.
        if due.is_none_or(|due| now < due) {
            let is_urgent = !*is_concurrent
                || batch.leases.len() == BATCH_MAX
                || renewed.get(&connection).is_some_and(|at| now < *at + JUST_RENEWED);
            let latest = if is_urgent { now } else { now + delay().min(slack) };
            if due.is_none_or(|due| latest < due) {
                *due = Some(latest);
                tokio::spawn(Arc::clone(self).commit_all(handle.clone(), latest));
            }
        }

        let stopped = |_| (WriteProgress::start(), Err(WriteError::Unknown { why: "the node is stopping" }));
        async move { outcome.await.unwrap_or_else(stopped) }
    }

    /// Commits the open batches at `due`, unless a more urgent renewal has brought that forward.
    async fn commit_all(self: Arc<Self>, handle: Handle, due: Instant) {
        if Instant::now() < due {
            tokio::time::sleep_until(due.into()).await;
        }

        // Wait for the previous commit, so that more renewals can gather, but not for long.
        let turn = tokio::time::timeout(WAIT_MAX, self.turn.lock()).await;
        let batches = {
            let mut state = self.state.lock();
            if state.due.take_if(|current| *current == due).is_none() {
                return;
            }
            state.renewed.retain(|_, at| due < *at + JUST_RENEWED);
            state.is_concurrent = count_renewals(&state.open) > 1;
            std::mem::take(&mut state.open)
        };

        let is_shared = (2..BATCH_MAX).contains(&count_renewals(&batches));
        join_all(batches.into_iter().map(|batch| self.commit(&handle, batch))).await;
        if is_shared && turn.is_ok() {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Proposes one batch, and sends each renewal its outcome.
    async fn commit(&self, handle: &Handle, Batch { caller, deadline, leases, waiters }: Batch) {
        let progress = WriteProgress::start();
        let command = Command { caller, ..Command::of(Operation::KeepLeases(KeepLeases { leases })) };
        let outcomes = match handle.write_traced(&command, deadline, &progress).await {
            Ok(Reply { result: Some(CommandResult::LeasesKept(kept)), .. }) => {
                kept.replies.into_iter().map(Ok).collect()
            }
            // The whole command has failed or was rejected.
            shared => vec![shared; waiters.len()],
        };

        let now = Instant::now();
        let mut state = self.state.lock();
        state.pending -= waiters.len();
        for ((connection, sender), outcome) in waiters.into_iter().zip(outcomes) {
            state.renewed.insert(connection, now);
            let _ = sender.send((Arc::clone(&progress), outcome)); // the client may have left
        }
    }
}

fn count_renewals(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| batch.leases.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::Event;
    use balsa_shell::metrics::Metrics;
    use balsa_shell::threads::Arrival;
    use balsa_store::command::{self, LeaseActive, LeasesKept};

    #[test]
    fn a_renewal_waits_for_a_hundredth_of_its_ttl_while_half_of_that_remains() {
        let delays =
            [(1_000, 501), (1_000, 500), (60_000, 40_000)].map(|(ttl, left)| tolerable_delay(ttl, left));
        assert_eq!(delays, [10, 0, 20].map(Duration::from_millis));
    }

    #[tokio::test]
    async fn a_connection_that_has_just_renewed_takes_the_waiting_renewals_along() {
        let (requests, _proposed) = tokio::sync::mpsc::channel(1);
        let handle = Handle::new(requests, Arc::default(), Instant::now(), Arc::new(Metrics::new().unwrap()));
        let (renewals, hour, connection) =
            (Arc::<Renewals>::default(), Duration::from_secs(3_600), ConnectionId::default());
        let deadline = Instant::now() + hour;
        let waits = || {
            drop(renewals.add(&handle, Renewal { lease: 1, caller: None, connection, deadline }, || hour));
            renewals.state.lock().due > Some(Instant::now())
        };
        renewals.state.lock().is_concurrent = true;
        assert!(waits());
        renewals.state.lock().renewed.insert(connection, deadline);
        assert!(!waits());
        assert_eq!(renewals.state.lock().open[0].leases, [1, 1]);
    }

    #[tokio::test]
    async fn renewals_on_new_connections_wait_only_while_they_overlap() {
        let (requests, mut proposed) = tokio::sync::mpsc::channel(8);
        let handle = Handle::new(requests, Arc::default(), Instant::now(), Arc::new(Metrics::new().unwrap()));
        let renewals = Arc::<Renewals>::default();
        let waits = std::cell::Cell::new(0);
        let renew = || {
            renewals.state.lock().renewed.clear();
            let deadline = Instant::now() + Duration::from_secs(3_600);
            let renewal = Renewal { lease: 1, caller: None, connection: ConnectionId::default(), deadline };
            renewals.add(&handle, renewal, || {
                waits.update(|waits| waits + 1);
                DELAY_MAX
            })
        };

        // The second renewal arrives while the first is being committed.
        let first = renew();
        let proposal = proposed.recv().await;
        assert_eq!(waits.get(), 0);
        let second = renew();
        assert_eq!(waits.get(), 1);
        drop((proposal, proposed.recv().await));
        let _ = tokio::join!(first, second);

        for _ in 0..3 {
            let outcome = renew();
            drop(proposed.recv().await);
            let _ = outcome.await;
        }
        assert_eq!(waits.get(), 1);
    }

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
            .map(|lease| {
                let renewal = Renewal {
                    lease,
                    caller: Some(&caller(lease)),
                    connection: ConnectionId::default(),
                    deadline,
                };
                renewals.add(&handle, renewal, || DELAY_MAX)
            })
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
            assert_eq!(outcome.await.1, Ok(active(lease)));
        }
    }
}
