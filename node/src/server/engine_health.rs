//! Engine state for health checks: whether the event loop is making progress, and how stale the local store
//! may be.

use balsa_service::{AppliedAge, Probe};
use balsa_sys::since_boot;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

/// The engine counts as alive if its event loop has completed an iteration within this time.
const ALIVE_WITHIN: Duration = Duration::from_secs(10);

/// Liveness and staleness data, written by the engine thread and read by the API.
#[derive(Clone)]
pub(super) struct EngineHealth {
    /// The instant at which the engine's clock is 0.
    pub(super) epoch: Instant,
    /// The start of the engine's clock (`epoch`), read on the boot clock, which keeps running while the
    /// machine is suspended.
    boot_epoch: Duration,
    /// Time of the event loop's last iteration, in milliseconds since the start of the engine's clock
    /// (`epoch`).
    pub(super) turned_ms: Arc<AtomicU64>,
    freshness: Arc<Freshness>,
    is_running: Arc<AtomicBool>,
    /// When the store that was on disk at startup was last known to be up to date.
    flushed: Arc<OnceLock<SystemTime>>,
}

/// The time at which the local store was last known to be up to date. It accounts for machine suspension,
/// during which the engine's clock stops but the cluster keeps accepting writes.
#[derive(Default)]
struct Freshness {
    /// When the store was last up to date, in milliseconds since `epoch`, including time suspended. 0 if it
    /// has not been up to date since startup.
    at_ms: AtomicU64,
    /// The machine's total time suspended when the store was last reported up to date, in milliseconds.
    slept_ms: AtomicU64,
}

impl Freshness {
    /// Records that the store was up to date at `at_ms` on the engine's clock. `slept_ms` is the total time
    /// that the machine has been suspended so far.
    ///
    /// A suspension counts toward the store's staleness until the second call after the machine resumes,
    /// because the first call may result from a request sent before the suspension.
    fn note(&self, at_ms: u64, slept_ms: u64) {
        let slept_before_ms = self.slept_ms.swap(slept_ms, Ordering::Relaxed);
        self.at_ms.store(at_ms + slept_before_ms, Ordering::Relaxed);
    }

    /// Returns the store's maximum staleness at `now_ms` on the engine's clock, or `None` if it has not been
    /// up to date since startup.
    fn age_ms(&self, now_ms: u64, slept_ms: u64) -> Option<u64> {
        let at_ms = self.at_ms.load(Ordering::Relaxed);
        (at_ms != 0).then(|| (now_ms + slept_ms).saturating_sub(at_ms))
    }
}

impl EngineHealth {
    /// Creates the health state of an engine that has not started yet.
    pub(super) fn new() -> EngineHealth {
        EngineHealth {
            epoch: Instant::now(),
            boot_epoch: since_boot(),
            turned_ms: Arc::default(),
            freshness: Arc::default(),
            is_running: Arc::default(),
            flushed: Arc::default(),
        }
    }

    /// Records when the store on disk was last up to date, as the staleness bound until the node hears from a
    /// leader.
    pub(super) fn set_flushed(&self, at: SystemTime) {
        // The store's flush time cannot be set already, because this method runs once, at startup.
        let _ = self.flushed.set(at);
    }

    /// Marks the engine as started. From now on, the liveness probe fails if the event loop stalls.
    pub(super) fn set_running(&self) {
        self.is_running.store(true, Ordering::Relaxed);
    }

    /// Returns the liveness probe, which is true while the event loop is making progress or the engine has
    /// not started.
    pub(super) fn alive(&self) -> Probe<bool> {
        let engine_health = self.clone();
        Box::new(move || {
            let is_starting = !engine_health.is_running.load(Ordering::Relaxed);
            is_starting || engine_health.since(&engine_health.turned_ms) < ALIVE_WITHIN
        })
    }

    /// Returns the callback with which the engine reports when the store was up to date, in milliseconds
    /// since `epoch`.
    pub(super) fn fresh(&self) -> Box<dyn Fn(u64) + Send> {
        let engine_health = self.clone();
        Box::new(move |at_ms| {
            let (_, slept_ms) = engine_health.clocks_ms();
            engine_health.freshness.note(at_ms, slept_ms);
        })
    }

    /// Returns a function that gives an upper bound on the local store's staleness.
    pub(super) fn applied_age(&self) -> AppliedAge {
        let engine_health = self.clone();
        Arc::new(move || {
            let (now_ms, slept_ms) = engine_health.clocks_ms();
            match engine_health.freshness.age_ms(now_ms, slept_ms) {
                Some(age_ms) => Duration::from_millis(age_ms),
                None => engine_health.flushed.get().and_then(|at| at.elapsed().ok()).unwrap_or_default(),
            }
        })
    }

    /// Returns the engine's clock and the time that the machine has been suspended since `epoch`, both in
    /// milliseconds.
    fn clocks_ms(&self) -> (u64, u64) {
        let now = self.epoch.elapsed();
        let slept = since_boot().saturating_sub(self.boot_epoch).saturating_sub(now);
        (now.as_millis() as u64, slept.as_millis() as u64)
    }

    fn since(&self, at_ms: &AtomicU64) -> Duration {
        self.epoch.elapsed().saturating_sub(Duration::from_millis(at_ms.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_the_state_includes_the_time_that_the_machine_slept() {
        let freshness = Freshness::default();
        assert_eq!(freshness.age_ms(100, 0), None);
        freshness.note(100, 0);
        assert_eq!(freshness.age_ms(150, 0), Some(50));
        let hour = 3_600_000;
        assert_eq!(freshness.age_ms(150, hour), Some(hour + 50));
        // This report that the store is up to date may result from a request that was sent before the machine
        // was suspended.
        freshness.note(140, hour);
        assert_eq!(freshness.age_ms(150, hour), Some(hour + 10));
        freshness.note(200, hour);
        assert_eq!(freshness.age_ms(210, hour), Some(10));
    }

    #[test]
    fn both_clocks_run_together_while_the_machine_is_awake() {
        let agree = |_| {
            let engine_health = EngineHealth::new();
            std::thread::sleep(Duration::from_millis(5));
            let (now_ms, slept_ms) = engine_health.clocks_ms();
            now_ms >= 5 && slept_ms <= 1
        };
        // Preemption between the readings of the two clocks looks like a short suspension.
        assert!((0..10).any(agree));
    }
}
