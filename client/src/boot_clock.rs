//! A monotonic clock that, unlike `Instant`, keeps running while the machine is suspended. Leases keep
//! expiring in the cluster during a suspend, so their validity must be measured with this clock.

use std::time::Duration;

/// How often a wait rereads the boot clock. Timers stop during a suspend, so one long sleep could wake too
/// late.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A point in time, measured since boot and including suspends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct BootInstant(Duration);

impl BootInstant {
    pub(crate) fn now() -> BootInstant {
        BootInstant(balsa_sys::since_boot())
    }

    pub(crate) fn after(self, time: Duration) -> BootInstant {
        BootInstant(self.0.saturating_add(time))
    }

    pub(crate) fn before(self, time: Duration) -> BootInstant {
        BootInstant(self.0.saturating_sub(time))
    }

    /// Returns the time until this instant, or zero if it has passed.
    pub(crate) fn left(self) -> Duration {
        self.0.saturating_sub(BootInstant::now().0)
    }

    pub(crate) fn elapsed(self) -> Duration {
        BootInstant::now().0.saturating_sub(self.0)
    }

    /// Sleeps until this instant.
    pub(crate) async fn wait(self) {
        while !self.left().is_zero() {
            tokio::time::sleep(self.left().min(POLL_INTERVAL)).await;
        }
    }
}
