//! Background renewal of a lease.

use super::validity::{Renewal, Schedule, Validity};
use crate::boot_clock::BootInstant;
use crate::client::Client;
use crate::error::Cause;
use crate::retries::Retries;
use balsa_wire::problem::Code;
use std::time::Duration;
use tokio::runtime::Handle;

/// The number of keep-alive requests sent during one TTL of a lease.
pub(super) const RENEWALS_PER_TTL: u32 = 3;
/// The pause before a failed keep-alive is retried during an outage.
const PAUSE: Duration = Duration::from_millis(50);

/// The renewal task of a lease, shared by the guards that depend on the lease. Dropping it stops the
/// renewals, and the lease then expires.
#[derive(Debug)]
pub(super) struct KeepAlive {
    lease: u64,
    ttl: Duration,
    validity: Validity,
    runtime: Handle,
}

impl KeepAlive {
    /// Starts renewing a lease. `sent_at` is the time at which the request that granted the lease was sent.
    pub(super) fn start(client: Client, lease: u64, ttl: Duration, sent_at: BootInstant) -> KeepAlive {
        let schedule = Schedule { ttl, interval: ttl / RENEWALS_PER_TTL };
        let retries = Retries::new(format!("renew lease {lease}"), PAUSE);
        let validity = Validity::start(schedule, sent_at, retries, move |timeout| {
            let client = client.clone();
            async move {
                match client.keep_lease_within(lease, timeout).await {
                    Ok(_) => Renewal::Valid,
                    Err(error) if error.cause().code() == Some(Code::LeaseNotFound) => Renewal::Lost,
                    Err(error) => Renewal::Failed(error.cause().clone()),
                }
            }
        });
        KeepAlive { lease, ttl, validity, runtime: Handle::current() }
    }

    pub(super) fn lease(&self) -> u64 {
        self.lease
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns whether the lease may have expired.
    pub(super) fn is_lost(&self) -> bool {
        self.validity.is_lost()
    }

    pub(super) fn error(&self) -> Option<Cause> {
        self.validity.error()
    }

    /// Resolves when the lease may have expired.
    pub(super) fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.ends_within(Duration::ZERO)
    }

    /// Resolves when the lease's guaranteed remaining time drops to `time`.
    pub(super) fn ends_within(&self, time: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.validity.ends_within(time)
    }

    /// Spawns `work` on the runtime that created the lease, so that a guard can also be dropped outside a
    /// runtime.
    pub(super) fn in_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }

    /// Stops renewing the lease, which counts as lost from now on.
    pub(super) fn stop(&self) {
        self.validity.end();
    }
}
