//! What the health checks know about the engine: whether its event loop is running, and how old its state is.

use crate::service::{AppliedAge, Probe};
use balsa_background::since_boot;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

/// The engine is alive if its event loop has turned within this time.
const ALIVE_WITHIN: Duration = Duration::from_secs(10);

/// Shared by the engine's thread, which writes it, and the API, which reads it.
#[derive(Clone)]
pub(super) struct EngineHealth {
    /// The start of the engine's clock.
    pub(super) epoch: Instant,
    /// The same moment on the clock that goes on while the machine sleeps.
    boot_epoch: Duration,
    /// When the engine last turned, in ms since `epoch`.
    pub(super) turned_ms: Arc<AtomicU64>,
    freshness: Arc<Freshness>,
    is_running: Arc<AtomicBool>,
    /// When the state that the disk had at the start was the cluster's newest.
    flushed: Arc<OnceLock<SystemTime>>,
}

/// When the state was last known to be the cluster's newest. The engine's clock stands still while the machine sleeps, but the
/// others go on.
#[derive(Default)]
struct Freshness {
    /// In ms since `epoch`, with the time asleep; 0: never since the start.
    at_ms: AtomicU64,
    /// How long the machine had slept when it was noted.
    slept_ms: AtomicU64,
}

impl Freshness {
    /// The state was the newest at `at_ms` by the engine's clock, and the machine has slept for `slept_ms` so far. What was asked
    /// before a sleep may be answered after it, so a sleep counts as age until the next time.
    fn note(&self, at_ms: u64, slept_ms: u64) {
        let slept_before_ms = self.slept_ms.swap(slept_ms, Ordering::Relaxed);
        self.at_ms.store(at_ms + slept_before_ms, Ordering::Relaxed);
    }

    /// The age at `now_ms` by the engine's clock; `None` if it was never the newest.
    fn age_ms(&self, now_ms: u64, slept_ms: u64) -> Option<u64> {
        let at_ms = self.at_ms.load(Ordering::Relaxed);
        (at_ms != 0).then(|| (now_ms + slept_ms).saturating_sub(at_ms))
    }
}

impl EngineHealth {
    /// For an engine that is not running yet.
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

    /// Records when the state on the disk was the cluster's newest.
    pub(super) fn set_flushed(&self, at: SystemTime) {
        let _ = self.flushed.set(at); // called once for each member
    }

    /// From now on, the engine's event loop must keep turning.
    pub(super) fn set_running(&self) {
        self.is_running.store(true, Ordering::Relaxed);
    }

    /// Whether the event loop is turning; `true` before the engine runs.
    pub(super) fn alive(&self) -> Probe<bool> {
        let engine_health = self.clone();
        Box::new(move || {
            !engine_health.is_running.load(Ordering::Relaxed)
                || engine_health.since(&engine_health.turned_ms) < ALIVE_WITHIN
        })
    }

    /// Records when the state was the cluster's newest, in ms since `epoch`.
    pub(super) fn fresh(&self) -> Box<dyn Fn(u64) + Send> {
        let engine_health = self.clone();
        Box::new(move |at_ms| engine_health.freshness.note(at_ms, engine_health.clocks_ms().1))
    }

    /// The maximum age of the node's state.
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

    /// The engine's time, and how long the machine has slept since `epoch`.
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
        // This may be the answer to what was asked before the machine slept.
        freshness.note(140, hour);
        assert_eq!(freshness.age_ms(150, hour), Some(hour + 10));
        freshness.note(200, hour);
        assert_eq!(freshness.age_ms(210, hour), Some(10));
    }

    #[test]
    fn both_clocks_run_together_while_the_machine_is_awake() {
        let engine_health = EngineHealth::new();
        std::thread::sleep(Duration::from_millis(5));
        let (now_ms, slept_ms) = engine_health.clocks_ms();
        assert!(now_ms >= 5 && slept_ms <= 1, "{now_ms} {slept_ms}");
    }
}
