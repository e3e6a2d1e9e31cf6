//! Waiting for a lock for longer than one request lasts.
//!
//! The request takes a queue entry for the whole wait. If the lease is used for nothing else, the waiter does
//! not depend on the response: once the request has timed out, it polls the lock until its own lease holds
//! it. So it keeps its position in the queue through any number of node restarts.
//!
//! A shared lease does not identify the waiter, which then queues again every [`REQUEST_WAIT_MAX`].

use crate::boot_clock::BootInstant;
use crate::client::Client;
use crate::error::WriteError;
use balsa_wire::leases::LockAnswer;
use balsa_wire::problem::Code;
use std::time::Duration;

/// The longest time that one lock request waits for its response.
pub(super) const REQUEST_WAIT_MAX: Duration = Duration::from_secs(600);
/// The longest time that nodes let a request with a lease wait in a lock's queue: a year.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(8_760 * 3_600);
/// How often a client that waits for a lock polls the lock's state while it has no lock request in flight.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits up to `wait` for the lock `name`. `request` sends one lock request with the given wait.
/// `dedicated_lease` is the lease of those requests, if nothing else uses that lease.
pub(super) async fn acquire<F: Future<Output = Result<LockAnswer, WriteError>>>(
    client: &Client,
    name: &str,
    wait: Duration,
    dedicated_lease: Option<u64>,
    request: impl Fn(Duration) -> F,
) -> Result<LockAnswer, WriteError> {
    let end = BootInstant::now().after(wait);
    let wait_max = if dedicated_lease.is_some() { QUEUE_WAIT_MAX } else { REQUEST_WAIT_MAX };

    loop {
        // Once the time is up, a last request without a wait yields either the lock or the final error.
        let wait = end.left().min(wait_max);
        let error = match request(wait).await {
            Err(error) if !wait.is_zero() => error,
            result => return result,
        };

        match (&error, dedicated_lease) {
            // This client is no longer in the lock's queue, so there is no point in polling the lock.
            _ if error.cause().code() == Some(Code::LockLost) => {}
            // A request is rejected at once while a client of the etcd API holds the lock.
            _ if error.cause().code() == Some(Code::LockBusy) => {
                tokio::time::sleep(POLL_INTERVAL.min(end.left())).await
            }
            // The request may still be in the queue, where the lease identifies it.
            (WriteError::Unknown(_) | WriteError::Applied(_), Some(lease)) => {
                if let Some(held) = poll(client, name, lease, end).await? {
                    return Ok(held);
                }
            }
            _ => return Err(error),
        }
    }
}

/// Polls the lock until `lease` holds it. Returns `None` at the deadline `end`, or once the lease is
/// certainly not in the lock's queue.
async fn poll(
    client: &Client,
    name: &str,
    lease: u64,
    end: BootInstant,
) -> Result<Option<LockAnswer>, WriteError> {
    while !end.left().is_zero() {
        match client.lock_state(name).await {
            Ok(state) => match state.holder {
                Some(holder) if holder.lease == lease => {
                    return Ok(Some(LockAnswer {
                        name: state.name,
                        token: holder.token,
                        lease,
                        ttl_ms: holder.ttl_ms,
                    }));
                }
                _ if state.waiting == 0 => break,
                _ => {}
            },
            // The read was rejected, so polling cannot tell whether the lock is granted.
            Err(error) if error.cause.problem().is_some_and(|problem| problem.status < 500) => {
                return Err(WriteError::Unknown(error.cause));
            }
            // An outage may be temporary, and the queue entry survives it.
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}
