//! Admission control: limits the number and the total size of writes in flight, that is, accepted but not
//! finished yet.
//!
//! A write that would exceed a limit is rejected before its body is read. A large write is rejected as soon
//! as its body begins to arrive. Admission never waits, so an overloaded node responds at once, and uses no
//! memory for writes that it will reject.
//!
//! The limit on the number of writes adapts to write latency (additive increase, multiplicative decrease,
//! like TCP). If more writes arrived than the cluster can handle, the queue would otherwise grow until all
//! responses came too late, and goodput would collapse. So while writes take longer than half of the request
//! timeout, fewer are accepted, but never fewer than [`WRITES_MIN`]: a slow disk alone causes no rejections
//! for a few hundred clients. Lower latencies cause no rejections either, because a rejection costs a quarter
//! of a write, and a client that waits sends nothing else.
//!
//! Each [`Priority`] class has a reserve of its own for when the limits are reached. Such writes are small,
//! so only their number is limited.

use balsa_engine::limit::Limit;
use balsa_shell::fair::{Budget, Claim, Holder};
use balsa_shell::metrics::Metrics;
use balsa_store::command::Priority;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The floor of the adaptive limit on writes in flight: this many are allowed however long they take.
const WRITES_MIN: usize = 1_024;
/// The time without a slow write after which a lowered limit no longer applies, in ms.
const LOWERED_TTL_MS: u64 = 30_000;
// The number of writes in the reserve of each priority class.
const RENEWALS_RESERVED: usize = 4_096;
const RELEASES_RESERVED: usize = 1_024;
const ADMINISTRATION_RESERVED: usize = 64;

/// The limits on writes in flight, and their current use.
#[derive(Debug)]
pub(crate) struct WriteAdmission {
    /// The number of writes in flight. Its limit adapts to latency, up to `writes_max`.
    writes: Budget,
    bytes: Budget,
    renewals: Budget,
    releases: Budget,
    administration: Budget,
    writes_max: usize,
    /// The latency above which a write counts as slow, and lowers the limit on writes in flight.
    slow: Duration,
    opened: Instant,
    /// When the adaptive limit on writes in flight was last lowered, in milliseconds since the limiter was
    /// created.
    lowered_ms: AtomicU64,
    metrics: Arc<Metrics>,
}

/// One write's share of the limits on writes in flight. It is released on drop.
#[derive(Debug)]
pub struct WritePermit<'a> {
    metrics: &'a Metrics,
    _write: Claim,
    /// `None` for a write in a reserve.
    bytes: Option<Claim>,
}

impl WriteAdmission {
    /// Creates the limiter for writes in flight. Writes count as slow after half of `request_timeout`.
    pub(crate) fn new(
        writes_max: usize,
        bytes_max: usize,
        request_timeout: Duration,
        metrics: Arc<Metrics>,
    ) -> WriteAdmission {
        WriteAdmission {
            writes: Budget::with_connection_shares(writes_max),
            bytes: Budget::with_connection_shares(bytes_max),
            renewals: Budget::with_connection_shares(RENEWALS_RESERVED),
            releases: Budget::with_connection_shares(RELEASES_RESERVED),
            administration: Budget::with_connection_shares(ADMINISTRATION_RESERVED),
            writes_max,
            slow: request_timeout / 2,
            opened: Instant::now(),
            lowered_ms: AtomicU64::new(0),
            metrics,
        }
    }

    /// Adjusts the limit on writes in flight according to the latency of a finished write.
    pub(crate) fn record_latency(&self, latency: Duration) {
        // Additive increase: each fast write raises a lowered limit by one.
        let limit = self.writes.limit();
        if latency < self.slow {
            if limit < self.writes_max {
                self.writes.set_limit(limit + 1);
            }
            return;
        }

        // Lower the limit only once for all slow writes that were in flight together.
        let now_ms = self.now_ms();
        let lowered_ms = self.lowered_ms.load(Ordering::Relaxed);
        if now_ms.saturating_sub(lowered_ms) < self.slow.as_millis() as u64 {
            return;
        }
        self.lowered_ms.store(now_ms, Ordering::Relaxed);

        // Multiplicative decrease. It starts from the actual use, because the limit may be far above that.
        let in_flight = self.writes.used().min(limit);
        let floor = WRITES_MIN.min(self.writes_max);
        let lowered = (in_flight - in_flight / 4).max(floor);
        self.writes.set_limit(lowered.min(limit));
    }

    /// Admits a write whose body has at most `bytes`, or returns the limit that it would exceed.
    pub(crate) fn admit(&self, holder: Holder, bytes: usize) -> Result<WritePermit<'_>, Limit> {
        self.expire_lowered_limit();
        let write = self.writes.claim(holder, 1).ok_or(Limit::WritesInFlight)?;
        let bytes = self.bytes.claim(holder, bytes).ok_or(Limit::WriteBytesInFlight)?;
        Ok(self.permit(write, Some(bytes)))
    }

    /// Admits a write to the reserve of its priority class.
    pub(crate) fn admit_reserved(&self, holder: Holder, priority: Priority) -> Option<WritePermit<'_>> {
        let reserve = match priority {
            Priority::Renewal => &self.renewals,
            Priority::Release => &self.releases,
            Priority::Administration => &self.administration,
        };
        Some(self.permit(reserve.claim(holder, 1)?, None))
    }

    /// Restores the configured limit once an overload has passed. A quiet node has too few writes to raise
    /// it.
    fn expire_lowered_limit(&self) {
        if self.writes.limit() < self.writes_max
            && self.now_ms() >= self.lowered_ms.load(Ordering::Relaxed) + LOWERED_TTL_MS
        {
            self.writes.set_limit(self.writes_max);
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn permit(&self, write: Claim, bytes: Option<Claim>) -> WritePermit<'_> {
        self.metrics.writes_in_flight.inc();
        self.metrics.write_bytes_in_flight.add(gauge(bytes.as_ref().map_or(0, Claim::amount)));
        WritePermit { metrics: &self.metrics, _write: write, bytes }
    }
}

impl WritePermit<'_> {
    /// Increases the write's reserved size to `bytes`, if that is more than it was admitted with.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Limit> {
        let claim = self.bytes.as_mut().ok_or(Limit::WriteBytesInFlight)?;
        let more = bytes.saturating_sub(claim.amount());
        if more > 0 && !claim.grow(more) {
            return Err(Limit::WriteBytesInFlight);
        }
        self.metrics.write_bytes_in_flight.add(gauge(more));
        Ok(())
    }
}

impl Drop for WritePermit<'_> {
    fn drop(&mut self) {
        self.metrics.writes_in_flight.dec();
        self.metrics.write_bytes_in_flight.sub(gauge(self.bytes.as_ref().map_or(0, Claim::amount)));
    }
}

fn gauge(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(1);

    /// Returns a new connection of one client.
    fn connection() -> Holder {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Holder::numbered(1, NEXT.fetch_add(1, Ordering::Relaxed))
    }

    #[test]
    fn slow_writes_lower_the_limit_and_fast_ones_raise_it_again() {
        let mut in_flight = WriteAdmission::new(2_000, 100, 2 * SLOW, Arc::new(Metrics::new().unwrap()));
        // Pretend that the write limiter was created a while ago.
        in_flight.opened = Instant::now().checked_sub(10 * SLOW).unwrap();
        let count_admitted = |in_flight: &WriteAdmission| {
            let mut permits = Vec::new();
            while let Ok(permit) = in_flight.admit(connection(), 0) {
                permits.push(permit);
            }
            permits.len()
        };
        assert_eq!(count_admitted(&in_flight), 2_000);
        let permits: Vec<_> = (0..1_600).map(|_| in_flight.admit(connection(), 0).unwrap()).collect();
        in_flight.record_latency(SLOW);
        in_flight.record_latency(SLOW); // a concurrent slow write does not lower the limit on writes in flight again
        drop(permits);
        assert_eq!(count_admitted(&in_flight), 1_200);
        (0..50).for_each(|_| in_flight.record_latency(Duration::ZERO));
        assert_eq!(count_admitted(&in_flight), 1_250);
        (0..5_000).for_each(|_| in_flight.record_latency(Duration::ZERO));
        assert_eq!(count_admitted(&in_flight), 2_000);
        // With few writes in flight and a slow disk, the adaptive limit on writes in flight falls no lower
        // than `WRITES_MIN`.
        let permits: Vec<_> = (0..20).map(|_| in_flight.admit(connection(), 0).unwrap()).collect();
        in_flight.lowered_ms.store(0, Ordering::Relaxed);
        in_flight.record_latency(SLOW);
        drop(permits);
        assert_eq!(count_admitted(&in_flight), WRITES_MIN);

        in_flight.opened -= Duration::from_millis(LOWERED_TTL_MS);
        assert_eq!(count_admitted(&in_flight), 2_000);
    }

    #[test]
    fn both_limits_hold_and_permits_are_released() {
        let in_flight = WriteAdmission::new(2, 100, 2 * SLOW, Arc::new(Metrics::new().unwrap()));
        let first = in_flight.admit(connection(), 60).unwrap();
        assert_eq!(in_flight.admit(connection(), 41).unwrap_err(), Limit::WriteBytesInFlight);
        let second = in_flight.admit(connection(), 40).unwrap();
        assert_eq!(in_flight.admit(connection(), 0).unwrap_err(), Limit::WritesInFlight);
        drop(first);
        let mut third = in_flight.admit(connection(), 10).unwrap();
        assert_eq!(third.grow(61).unwrap_err(), Limit::WriteBytesInFlight);
        third.grow(60).unwrap();
        assert_eq!(in_flight.bytes.used(), 100);
        drop((second, third));
        assert_eq!(in_flight.writes.used(), 0);
        assert_eq!(in_flight.bytes.used(), 0);
    }

    #[test]
    fn a_flood_of_one_priority_class_is_bounded_and_leaves_room_for_others() {
        let in_flight = WriteAdmission::new(0, 0, SLOW, Arc::new(Metrics::new().unwrap()));
        let flood: Vec<_> =
            std::iter::from_fn(|| in_flight.admit_reserved(connection(), Priority::Release)).collect();
        assert_eq!(flood.len(), RELEASES_RESERVED);
        assert!(in_flight.admit_reserved(connection(), Priority::Renewal).is_some());
        assert!(in_flight.admit_reserved(Holder::numbered(2, 0), Priority::Release).is_some());
    }
}
