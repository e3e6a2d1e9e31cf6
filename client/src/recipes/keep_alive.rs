//! Keep-alives of a lease, sent in the background.

use super::validity::{Renewal, Schedule, Validity};
use crate::boot_clock::BootInstant;
use crate::client::Client;
use balsa_wire::problem::Code;
use std::time::Duration;
use tokio::runtime::Handle;

/// How many keep-alives are sent within the time to live.
pub(super) const RENEWALS_PER_TTL: u32 = 3;
/// The pause after a keep-alive that failed.
const PAUSE: Duration = Duration::from_millis(50);

/// A lease that is kept alive, shared by the guards that depend on it. When it is dropped, the lease expires by itself.
#[derive(Debug)]
pub(super) struct KeepAlive {
    lease: u64,
    ttl: Duration,
    validity: Validity,
    runtime: Handle,
}

impl KeepAlive {
    /// Keeps a lease alive. `asked`: when the request that granted it was sent.
    pub(super) fn start(client: Client, lease: u64, ttl: Duration, asked: BootInstant) -> KeepAlive {
        let schedule = Schedule { ttl, interval: ttl / RENEWALS_PER_TTL, retry_pause: PAUSE };
        let validity = Validity::start(schedule, asked, move |timeout| {
            let client = client.clone();
            async move {
                match client.keep_lease_within(lease, timeout).await {
                    Ok(_) => Renewal::Valid,
                    Err(error) if error.cause().code() == Some(Code::LeaseNotFound) => Renewal::Lost,
                    Err(_) => Renewal::Failed,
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

    /// Resolves when the lease may have expired.
    pub(super) fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.ends_within(Duration::ZERO)
    }

    /// Resolves when the lease is certain to last for no longer than `time`.
    pub(super) fn ends_within(&self, time: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.validity.ends_within(time)
    }

    /// Runs `work` in the background, also if the guard is dropped outside of the runtime.
    pub(super) fn in_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }

    /// Stops the keep-alives; the lease counts as lost from now on.
    pub(super) fn give_up(&self) {
        self.validity.end();
    }
}
