//! Chooses the thread for reading values: the one that serves the connection while the disk is fast, and another one when it
//! is slow.
//!
//! To hand over a read costs more than the read itself, which usually finds its rows in memory. But a disk that stalls must
//! not hold up others on the same thread, which may include the engine (hazard 45). So once reads have waited for more than
//! a fifth of a window, all reads go to threads that may block, for a while. Reads of history always do.
//!
//! A read also takes long if others need the processor. Then to hand it over would only make things worse.

use super::problem::Failure;
use crate::shell::BLOCKING_THREADS_MAX;
use balsa_store::View;
use balsa_store::command::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinError;

/// The time over which waits are added up.
const WINDOW: Duration = Duration::from_millis(100);
/// How long reads may wait in a window.
const WAITED_MAX: Duration = Duration::from_millis(20);
/// A read that takes no longer than this has not waited for the disk.
const QUICK: Duration = Duration::from_micros(500);
/// How long reads stay away from the serving thread.
const AWAY: Duration = Duration::from_secs(10);
/// For how long after a slow read the kernel is asked what reads wait for, which takes a microsecond. Longer than reads stay
/// away, so that a disk that stalls now and then is recognised at its next stall.
const DOUBT: Duration = Duration::from_secs(60);
/// The most concurrent reads on other threads meanwhile.
const AWAY_MAX: usize = 16;
/// The most concurrent reads of history: each may block a thread that waits for the disk.
pub(super) const PAST_READS_MAX: usize = 8;
/// The same for watchers that catch up.
pub(super) const WATCHERS_PAST_READS_MAX: usize = 4;
/// The disk's measurement, and two streams of snapshots.
const OTHER_BLOCKING_THREADS: usize = 3;
const _: () = assert!(
    AWAY_MAX + PAST_READS_MAX + WATCHERS_PAST_READS_MAX + OTHER_BLOCKING_THREADS < BLOCKING_THREADS_MAX
);

/// How long recent reads have waited. Threads update this without synchronisation; a lost update is harmless.
pub(super) struct Reads {
    epoch: Instant,
    /// The number of the current window.
    window: AtomicU64,
    /// How long reads have waited in it, in µs.
    waited_us: AtomicU64,
    /// Until when the kernel is asked what reads wait for, in µs since `epoch`.
    doubt_until_us: AtomicU64,
    /// Until when reads stay away from the serving thread, in µs since `epoch`.
    away_until_us: AtomicU64,
    away: Permits,
}

impl Default for Reads {
    fn default() -> Reads {
        let (window, waited_us, doubt_until_us, away_until_us) = Default::default();
        let away = Permits::new(AWAY_MAX);
        Reads { epoch: Instant::now(), window, waited_us, doubt_until_us, away_until_us, away }
    }
}

impl Reads {
    /// The value of a key in `view`, if it exists. Waits for a thread until the deadline.
    pub(super) async fn get(
        &self,
        view: &View,
        key: &str,
        deadline: Instant,
    ) -> Result<Option<Value>, Failure> {
        let begun = self.epoch.elapsed();
        let found = if self.keeps_away(begun) {
            let (view, key) = (view.clone(), key.to_owned());
            self.away.read_by(deadline, move || view.get(key.as_bytes())).await?
        } else {
            self.timed(begun, || view.get(key.as_bytes()))
        };
        found.map_err(|error| Failure::Store(error.to_string()))
    }

    /// Reads a few keys. Waits for a thread until the deadline.
    pub(super) async fn few<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let begun = self.epoch.elapsed();
        if self.keeps_away(begun) {
            self.away.read_by(deadline, read).await
        } else {
            Ok(self.timed(begun, read))
        }
    }

    fn keeps_away(&self, now: Duration) -> bool {
        micros(now) < self.away_until_us.load(Ordering::Relaxed)
    }

    /// Reads on the calling thread from now, `begun`, and notes how long that took.
    fn timed<T>(&self, begun: Duration, read: impl FnOnce() -> T) -> T {
        if micros(begun) >= self.doubt_until_us.load(Ordering::Relaxed) {
            let found = read();
            self.note(begun, self.epoch.elapsed(), || false);
            return found;
        }
        let (found, has_waited) = balsa_background::noting_waits(read);
        self.note(begun, self.epoch.elapsed(), has_waited);
        found
    }

    /// Records that a read took from `begun` to `ended`. `has_waited`: for the disk, as far as the kernel was asked.
    fn note(&self, begun: Duration, ended: Duration, has_waited: impl FnOnce() -> bool) {
        let took = ended.saturating_sub(begun);
        if took <= QUICK {
            return;
        }
        self.doubt_until_us.store(micros(ended + DOUBT), Ordering::Relaxed);
        if !has_waited() {
            return;
        }
        let window = micros(ended) / micros(WINDOW);
        if self.window.swap(window, Ordering::Relaxed) != window {
            self.waited_us.store(0, Ordering::Relaxed);
        }
        let waited = self.waited_us.fetch_add(micros(took), Ordering::Relaxed) + micros(took);
        if waited > micros(WAITED_MAX) {
            self.away_until_us.store(micros(ended + AWAY), Ordering::Relaxed);
        }
    }
}

/// Limits concurrent reads on threads that may block.
pub(super) struct Permits(Arc<Semaphore>);

/// Allows one such read. It is held until the read ends, even if nobody waits for the result any more.
pub(super) struct Permit {
    _place: Result<OwnedSemaphorePermit, AcquireError>, // never closed
}

impl Permits {
    /// Allows `at_once` concurrent reads.
    pub(super) fn new(at_once: usize) -> Permits {
        Permits(Arc::new(Semaphore::new(at_once)))
    }

    /// Waits for a permit.
    pub(super) async fn permit(&self) -> Permit {
        Permit { _place: Arc::clone(&self.0).acquire_owned().await }
    }

    /// Reads for a request, whose permit must come by its deadline.
    pub(super) async fn read_by<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let permit = tokio::time::timeout_at(deadline.into(), self.permit()).await;
        let reading = permit.map_err(|_| Failure::BusyDisk)?.read(read);
        reading.await.map_err(|panicked| Failure::Store(panicked.to_string()))
    }
}

impl Permit {
    /// Reads on a thread that may block.
    pub(super) async fn read<T: Send + 'static>(
        self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let reading = move || {
            let _permit = self;
            read()
        };
        tokio::task::spawn_blocking(reading).await
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    /// Simulates consecutive reads that wait for `each`. Returns the first one after which reads stay away.
    fn first_away(reads: &Reads, each: Duration, pause: Duration) -> Option<usize> {
        let mut now = Duration::from_secs(1);
        (1..1_000).find(|_| {
            let begun = now;
            now += each;
            reads.note(begun, now, || true);
            now += pause;
            reads.keeps_away(now)
        })
    }

    #[test]
    fn one_stall_or_many_short_waits_send_reads_away() {
        let ms = Duration::from_millis;
        assert_eq!(first_away(&Reads::default(), ms(150), ms(0)), Some(1));
        let many = first_away(&Reads::default(), ms(4), ms(1)).expect("away");
        assert!((6..=25).contains(&many), "{many}");
    }

    #[test]
    fn quick_reads_and_rare_waits_do_not() {
        let (us, ms) = (Duration::from_micros, Duration::from_millis);
        assert_eq!(first_away(&Reads::default(), us(400), us(1)), None);
        assert_eq!(first_away(&Reads::default(), ms(10), ms(200)), None);
    }

    /// Reads with `read` until reads stay away, at most ten times. Returns whether they do.
    #[cfg(target_os = "linux")]
    fn sends_away(read: fn(Duration)) -> bool {
        let reads = Reads::default();
        (0..10).any(|_| {
            reads.timed(reads.epoch.elapsed(), || {
                balsa_background::may_wait();
                read(WAITED_MAX);
            });
            reads.keeps_away(reads.epoch.elapsed())
        })
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn reads_that_wait_for_the_disk_stay_away_but_not_those_that_wait_for_a_processor() {
        assert!(sends_away(std::thread::sleep));
        assert!(!sends_away(|time| {
            let begun = Instant::now();
            while begun.elapsed() <= time {}
        }));
    }

    #[tokio::test]
    async fn a_read_of_the_past_keeps_its_permit_until_it_ends() {
        let (past, disk) = (Permits::new(PAST_READS_MAX), Arc::new(tokio::sync::Mutex::new(())));
        let stalled = disk.lock().await;
        let at_once = Duration::ZERO;
        for _ in 0..PAST_READS_MAX {
            let (permit, disk) = (past.permit().await, Arc::clone(&disk));
            let asked = timeout(at_once, permit.read(move || drop(disk.blocking_lock()))).await;
            assert!(asked.is_err(), "the read still waits for the disk after its caller has given up");
        }
        assert!(timeout(at_once, past.permit()).await.is_err(), "all permits are taken");
        drop(stalled);
        timeout(Duration::from_secs(20), past.permit()).await.expect("a permit, once a read has ended");
    }

    #[test]
    fn reads_come_back_after_a_while() {
        let reads = Reads::default();
        let (begun, ended) = (Duration::from_secs(1), Duration::from_secs(2));
        reads.note(begun, ended, || true);
        assert!(reads.keeps_away(ended + AWAY - Duration::from_millis(1)));
        assert!(!reads.keeps_away(ended + AWAY));
    }
}
