//! Admission control: limits the number and the total size of writes in flight, that is, accepted but not finished yet.
//!
//! A write that would exceed a limit is rejected before its body is read. A large write is rejected as soon as its body
//! begins to arrive. Admission never waits, so an overloaded node responds at once, and uses no memory for writes that
//! it will reject. The limiter needs two counters and no lock.
//!
//! The limit on the number of writes adapts to write latency (additive increase, multiplicative decrease, like TCP). If
//! more writes arrived than the cluster can handle, the queue would otherwise grow until all responses came too late,
//! and goodput would collapse. So while writes take longer than half of the request timeout, fewer are accepted, but
//! never fewer than [`WRITES_MIN`]: a slow disk alone causes no rejections for a few hundred clients. Lower latencies
//! cause no rejections either, because a rejection costs a quarter of a write, and a client that waits sends nothing
//! else.
//!
//! Invariant: the counters equal the sum of the live [`WritePermit`]s. For a moment they may be higher, so that two
//! writes racing for the last permit may both be rejected, but they are never lower.

use crate::metrics::{Metrics, Rejected};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The floor of the adaptive limit on writes in flight: this many are allowed however long they take.
const WRITES_MIN: usize = 1_024;

/// The limits on writes in flight, and their current use.
#[derive(Debug)]
pub(super) struct WriteAdmission {
    writes: AtomicUsize,
    bytes: AtomicUsize,
    writes_max: usize,
    bytes_max: usize,
    /// The latency above which a write counts as slow, and lowers the limit on writes in flight.
    slow: Duration,
    /// The current, adaptive limit on writes in flight; at most `writes_max`.
    writes_now_max: AtomicUsize,
    opened: Instant,
    /// When the adaptive limit on writes in flight was last lowered, in milliseconds since the limiter was created.
    lowered_ms: AtomicU64,
    metrics: Arc<Metrics>,
}

/// One write's share of the limits on writes in flight. It is released on drop.
#[derive(Debug)]
pub(crate) struct WritePermit<'a> {
    admission: &'a WriteAdmission,
    bytes: usize,
}

impl WriteAdmission {
    /// Creates the limiter for writes in flight. Writes count as slow after half of `request_timeout`.
    pub(super) fn new(
        writes_max: usize,
        bytes_max: usize,
        request_timeout: Duration,
        metrics: Arc<Metrics>,
    ) -> WriteAdmission {
        WriteAdmission {
            writes: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            writes_max,
            bytes_max,
            slow: request_timeout / 2,
            writes_now_max: AtomicUsize::new(writes_max),
            opened: Instant::now(),
            lowered_ms: AtomicU64::new(0),
            metrics,
        }
    }

    /// Adjusts the limit on writes in flight according to the latency of a finished write.
    pub(super) fn record_latency(&self, latency: Duration) {
        let max = self.writes_now_max.load(Ordering::Relaxed);
        if latency < self.slow {
            if max < self.writes_max {
                self.writes_now_max.store(max + 1, Ordering::Relaxed);
            }
            return;
        }
        let now_ms = u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        let lowered_ms = self.lowered_ms.load(Ordering::Relaxed);
        // Lower the limit on writes in flight only once for all slow writes that were in flight together.
        if now_ms.saturating_sub(lowered_ms) >= self.slow.as_millis() as u64 {
            self.lowered_ms.store(now_ms, Ordering::Relaxed);
            let in_flight = self.writes.load(Ordering::Relaxed).min(max);
            let lowered = (in_flight - in_flight / 4).max(WRITES_MIN.min(self.writes_max));
            self.writes_now_max.store(lowered.min(max), Ordering::Relaxed);
        }
    }

    /// Admits a write whose body has at most `bytes`, or returns the limit that it would exceed.
    pub(super) fn admit(&self, bytes: usize) -> Result<WritePermit<'_>, Rejected> {
        if self.writes.fetch_add(1, Ordering::Relaxed) >= self.writes_now_max.load(Ordering::Relaxed) {
            self.writes.fetch_sub(1, Ordering::Relaxed);
            return Err(Rejected::WritesInFlight);
        }
        self.metrics.writes_in_flight.inc();
        let mut admitted = WritePermit { admission: self, bytes: 0 };
        admitted.grow(bytes)?;
        Ok(admitted)
    }
}

impl WritePermit<'_> {
    /// Increases the write's reserved size to `bytes`, if that is more than it was admitted with.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Rejected> {
        let more = bytes.saturating_sub(self.bytes);
        if self.admission.bytes.fetch_add(more, Ordering::Relaxed).saturating_add(more)
            > self.admission.bytes_max
        {
            self.admission.bytes.fetch_sub(more, Ordering::Relaxed);
            return Err(Rejected::BytesInFlight);
        }
        self.admission.metrics.write_bytes_in_flight.add(gauge(more));
        self.bytes += more;
        Ok(())
    }
}

impl Drop for WritePermit<'_> {
    fn drop(&mut self) {
        self.admission.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.admission.writes.fetch_sub(1, Ordering::Relaxed);
        self.admission.metrics.writes_in_flight.dec();
        self.admission.metrics.write_bytes_in_flight.sub(gauge(self.bytes));
    }
}

fn gauge(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(1);

    #[test]
    fn slow_writes_lower_the_limit_and_fast_ones_raise_it_again() {
        let mut in_flight = WriteAdmission::new(2_000, 100, 2 * SLOW, Arc::new(Metrics::new().unwrap()));
        // Pretend that the write limiter was created a while ago.
        in_flight.opened = Instant::now().checked_sub(10 * SLOW).unwrap();
        let count_admitted = |in_flight: &WriteAdmission| {
            let mut permits = Vec::new();
            while let Ok(permit) = in_flight.admit(0) {
                permits.push(permit);
            }
            permits.len()
        };
        assert_eq!(count_admitted(&in_flight), 2_000);
        let permits: Vec<_> = (0..1_600).map(|_| in_flight.admit(0).unwrap()).collect();
        in_flight.record_latency(SLOW);
        in_flight.record_latency(SLOW); // a concurrent slow write does not lower the limit on writes in flight again
        drop(permits);
        assert_eq!(count_admitted(&in_flight), 1_200);
        (0..50).for_each(|_| in_flight.record_latency(Duration::ZERO));
        assert_eq!(count_admitted(&in_flight), 1_250);
        (0..5_000).for_each(|_| in_flight.record_latency(Duration::ZERO));
        assert_eq!(count_admitted(&in_flight), 2_000);
        // With few writes in flight and a slow disk, the adaptive limit on writes in flight falls no lower than
        // `WRITES_MIN`.
        let permits: Vec<_> = (0..20).map(|_| in_flight.admit(0).unwrap()).collect();
        in_flight.lowered_ms.store(0, Ordering::Relaxed);
        in_flight.record_latency(SLOW);
        drop(permits);
        assert_eq!(count_admitted(&in_flight), WRITES_MIN);
    }

    #[test]
    fn both_limits_hold_and_permits_are_released() {
        let in_flight = WriteAdmission::new(2, 100, 2 * SLOW, Arc::new(Metrics::new().unwrap()));
        let first = in_flight.admit(60).unwrap();
        assert_eq!(in_flight.admit(41).unwrap_err(), Rejected::BytesInFlight);
        let second = in_flight.admit(40).unwrap();
        assert_eq!(in_flight.admit(0).unwrap_err(), Rejected::WritesInFlight);
        drop(first);
        let mut third = in_flight.admit(10).unwrap();
        assert_eq!(third.grow(61).unwrap_err(), Rejected::BytesInFlight);
        third.grow(60).unwrap();
        assert_eq!(in_flight.bytes.load(Ordering::Relaxed), 100);
        drop((second, third));
        assert_eq!(in_flight.writes.load(Ordering::Relaxed), 0);
        assert_eq!(in_flight.bytes.load(Ordering::Relaxed), 0);
    }
}
