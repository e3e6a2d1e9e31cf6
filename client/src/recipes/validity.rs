//! The time for which a lease or a lock is known to be valid, and the background task that extends it.
//!
//! Validity is counted from when a successful request was sent, so it never ends later here than in the
//! cluster. Once it has ended, it is never extended again.

use crate::boot_clock::BootInstant;
use crate::error::Cause;
use crate::retries::Retries;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// The number of renewals that are sent during one TTL if none of them gets a response.
const TIMEOUTS_PER_TTL: u32 = 3;

/// The deadline until which a lease or lock is known to be valid, which a background task keeps extending.
/// Dropping this value stops the task.
#[derive(Debug)]
pub(super) struct Validity {
    /// The time until which the lease or lock is valid, or `None` once it is permanently lost.
    until: watch::Sender<Option<BootInstant>>,
    /// The cause of the last failed renewal, unless one has succeeded since.
    error: Arc<Mutex<Option<Cause>>>,
    task: JoinHandle<()>,
}

/// The timing of the renewals of a lease or lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    /// How long the lease or lock stays valid after a successful renewal.
    pub(super) ttl: Duration,
    /// The time between two renewals of the lease or lock.
    pub(super) interval: Duration,
}

/// The result of one attempt to renew a lease or lock.
pub(super) enum Renewal {
    Valid,
    /// The cluster reports that the lease or lock is gone.
    Lost,
    /// The renewal request failed, and may be retried.
    Failed(Cause),
}

impl Validity {
    /// Starts the renewal task for a lease or lock that was valid at `since`. `renew` sends one renewal with
    /// the given timeout.
    pub(super) fn start<F: Future<Output = Renewal> + Send + 'static>(
        schedule: Schedule,
        since: BootInstant,
        retries: Retries,
        renew: impl Fn(Duration) -> F + Send + 'static,
    ) -> Validity {
        let until = watch::Sender::new(Some(since.after(schedule.ttl)));
        let shared = until.clone();
        let error = Arc::default();
        let last_error = Arc::clone(&error);
        let task = tokio::spawn(async move {
            renew_until_lost(schedule, since, retries, renew, &shared, &last_error).await;
            shared.send_replace(None);
        });
        Validity { until, error, task }
    }

    /// Returns the cause of the last failed renewal, unless one has succeeded since.
    pub(super) fn error(&self) -> Option<Cause> {
        self.error.lock().clone()
    }

    /// Returns whether the lease or lock may have expired. Checks the clock too, because the renewal task may
    /// not have run for a while.
    pub(super) fn is_lost(&self) -> bool {
        self.until.borrow().is_none_or(|until| until.left().is_zero())
    }

    /// Resolves when the lease or lock is known to be valid for no more than `time`.
    pub(super) fn ends_within(&self, time: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let mut deadline = self.until.subscribe();
        async move {
            loop {
                let until = deadline.borrow().map(|until| until.before(time));
                let Some(until) = until.filter(|until| !until.left().is_zero()) else { return };
                tokio::select! {
                    // Return when the lease or lock is marked as lost, or when the sender of the deadline
                    // channel is dropped.
                    _ = deadline.wait_for(Option::is_none) => return,
                    () = until.wait() => {} // check again: a renewal may have extended the lease or lock
                }
            }
        }
    }

    /// Stops the renewals, and marks the lease or lock as lost.
    pub(super) fn end(&self) {
        self.task.abort();
        self.until.send_replace(None);
    }
}

impl Drop for Validity {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Extends the deadline in `shared` until the lease or lock is lost. Renewals are sent even while earlier
/// ones are pending. Otherwise, the delays of two slow responses would add up.
async fn renew_until_lost<F: Future<Output = Renewal> + Send + 'static>(
    schedule: Schedule,
    since: BootInstant,
    mut retries: Retries,
    renew: impl Fn(Duration) -> F,
    shared: &watch::Sender<Option<BootInstant>>,
    error: &Mutex<Option<Cause>>,
) {
    let mut until = since.after(schedule.ttl);
    let mut next_renewal = since.after(schedule.interval);
    let mut pending = JoinSet::<(Renewal, BootInstant)>::new();

    loop {
        // Wait until a renewal finishes, the next one is due, or the validity ends.
        let finished = tokio::select! {
            Some(finished) = pending.join_next() => finished.ok(),
            () = next_renewal.min(until).wait() => None,
        };

        // The guard may already have reported the loss, so even a successful renewal is too late.
        if until.left().is_zero() {
            return;
        }

        match finished {
            Some((Renewal::Valid, sent_at)) => {
                retries.succeeded();
                *error.lock() = None;
                until = until.max(sent_at.after(schedule.ttl));
                // A renewal that is still pending has already scheduled the next one.
                if pending.is_empty() {
                    next_renewal = sent_at.after(schedule.interval);
                }
                shared.send_if_modified(|shared| {
                    // `Validity::end` may have set `None` in the meantime, which must stay.
                    *shared = shared.map(|_| until);
                    false // wake waiting tasks only if the lease or lock is lost
                });
            }
            Some((Renewal::Lost, _)) => return,
            Some((Renewal::Failed(cause), _)) => {
                next_renewal = next_renewal.min(BootInstant::now().after(retries.failed(&cause)));
                *error.lock() = Some(cause);
            }
            // Send a renewal, and schedule another one in case it gets no response.
            None => {
                let sent_at = BootInstant::now();
                next_renewal = sent_at.after(schedule.ttl / TIMEOUTS_PER_TTL);
                let renewing = renew(schedule.ttl);
                pending.spawn(async move { (renewing.await, sent_at) });
            }
        }
    }
}
