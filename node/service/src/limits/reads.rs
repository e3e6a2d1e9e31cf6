//! Chooses the thread for reading values: the connection's own thread while the disk is fast, and the
//! blocking pool while it is slow.
//!
//! Offloading a read to the blocking pool costs more than the read itself, which usually finds its rows in
//! memory. But a stalled disk must not block other tasks on the connection's thread, which may include the
//! engine (hazard 45). So once reads have waited for the disk for more than a fifth of a measurement window,
//! all reads move to the blocking pool for a while. History reads always run there.
//!
//! A read is also slow when the CPU is contended. Offloading would make the contention worse, so only waits
//! for the disk count.

use crate::error::Error;
use balsa_engine::limit::Limit;
use balsa_shell::fair::{FairPermit, FairSemaphore, Holder};
use balsa_shell::threads::BLOCKING_THREADS_MAX;
use balsa_store::View;
use balsa_store::command::Value;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinError;

/// The measurement window over which the disk waits of reads are added up.
const WINDOW: Duration = Duration::from_millis(100);
/// How long reads may wait for the disk in one measurement window before they are offloaded to the blocking
/// pool.
const WAITED_MAX: Duration = Duration::from_millis(20);
/// A read that takes no longer than this is assumed not to have waited for the disk.
const QUICK: Duration = Duration::from_micros(500);
/// How long reads stay offloaded to the blocking pool after the disk was slow.
const OFFLOAD_TIME: Duration = Duration::from_secs(10);
/// For this long after a slow read, every read is probed for disk waits, which takes a microsecond. The
/// period is longer than [`OFFLOAD_TIME`], so that a disk that stalls repeatedly is recognised at its next
/// stall.
const PROBE_TIME: Duration = Duration::from_secs(60);
/// Maximum number of concurrent reads that are offloaded to the blocking pool.
const OFFLOADED_READS_MAX: usize = 16;
/// Maximum number of concurrent history reads. Each may block a thread while it waits for the disk.
pub(crate) const HISTORY_READS_MAX: usize = 8;
/// Maximum number of concurrent history reads for watchers that are catching up.
pub(crate) const WATCHER_READS_MAX: usize = 4;
/// Maximum number of concurrent long reads of one client, each of which pins a view of the store. All clients
/// together may have twice as many. A Kubernetes API server that starts lists all of its resources at once.
pub(crate) const LONG_READS_MAX: usize = 64;
/// Number of blocking pool threads reserved for the disk probe and two snapshot streams.
const OTHER_BLOCKING_THREADS: usize = 3;
const _: () = assert!(
    OFFLOADED_READS_MAX + HISTORY_READS_MAX + WATCHER_READS_MAX + OTHER_BLOCKING_THREADS
        < BLOCKING_THREADS_MAX
);

/// Tracks how long recent reads have waited for the disk. Threads update it without synchronisation; a lost
/// update is harmless.
pub(crate) struct Reads {
    epoch: Instant,
    /// The sequence number of the current window for measuring the disk waits of reads.
    window: AtomicU64,
    /// How long reads have waited for the disk in the current measurement window, in µs.
    waited_us: AtomicU64,
    /// The time until which each read is checked for whether it waited for the disk, in µs since `epoch`.
    probe_until_us: AtomicU64,
    /// Until when reads are offloaded to the blocking pool, in µs since `epoch`.
    offload_until_us: AtomicU64,
    offloaded: Permits,
}

impl Default for Reads {
    fn default() -> Reads {
        Reads {
            epoch: Instant::now(),
            window: AtomicU64::new(0),
            waited_us: AtomicU64::new(0),
            probe_until_us: AtomicU64::new(0),
            offload_until_us: AtomicU64::new(0),
            offloaded: Permits::new(OFFLOADED_READS_MAX),
        }
    }
}

impl Reads {
    /// Returns the value of a key in `view`. A read that is offloaded to the blocking pool waits for a thread
    /// until the deadline.
    pub(crate) async fn get(
        &self,
        view: &View,
        key: &str,
        holder: Holder,
        deadline: Instant,
    ) -> Result<Option<Value>, Error> {
        let begun = self.epoch.elapsed();
        let found = if self.is_offloading(begun) {
            let view = view.clone();
            let key = key.to_owned();
            self.offloaded.read_by(holder, deadline, move || view.get(key.as_bytes())).await?
        } else {
            self.timed(begun, || view.get(key.as_bytes()))
        };
        Ok(found?)
    }

    /// Reads a few keys. A read that is offloaded to the blocking pool waits for a thread until the deadline.
    pub(crate) async fn small<T: Send + 'static>(
        &self,
        holder: Holder,
        deadline: Instant,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let begun = self.epoch.elapsed();
        if self.is_offloading(begun) {
            self.offloaded.read_by(holder, deadline, read).await
        } else {
            Ok(self.timed(begun, read))
        }
    }

    fn is_offloading(&self, now: Duration) -> bool {
        micros(now) < self.offload_until_us.load(Ordering::Relaxed)
    }

    /// Runs `read` on the calling thread, and records how long it took. `begun` is the current time.
    fn timed<T>(&self, begun: Duration, read: impl FnOnce() -> T) -> T {
        let is_probing = micros(begun) < self.probe_until_us.load(Ordering::Relaxed);
        if !is_probing {
            let found = read();
            self.note(begun, self.epoch.elapsed(), || false);
            return found;
        }

        let (found, has_waited) = balsa_sys::detect_blocking(read);
        self.note(begun, self.epoch.elapsed(), has_waited);
        found
    }

    /// Records that a read took from `begun` to `ended`. `has_waited` reports whether it waited for the disk.
    fn note(&self, begun: Duration, ended: Duration, has_waited: impl FnOnce() -> bool) {
        let took = ended.saturating_sub(begun);
        if took <= QUICK {
            return;
        }

        // Only a probed read can tell a wait for the disk from a wait for the CPU, so probe the next ones.
        self.probe_until_us.store(micros(ended + PROBE_TIME), Ordering::Relaxed);
        if !has_waited() {
            return;
        }

        // Add the wait to the current window's total, and start offloading if that is too long.
        let window = micros(ended) / micros(WINDOW);
        if self.window.swap(window, Ordering::Relaxed) != window {
            self.waited_us.store(0, Ordering::Relaxed);
        }
        let waited = self.waited_us.fetch_add(micros(took), Ordering::Relaxed) + micros(took);
        if waited > micros(WAITED_MAX) {
            self.offload_until_us.store(micros(ended + OFFLOAD_TIME), Ordering::Relaxed);
        }
    }
}

/// Limits concurrent reads on threads that may block.
pub(crate) struct Permits(FairSemaphore);

/// A permit for one blocking read. It is held until the read ends, even if the request is cancelled.
pub(crate) struct Permit {
    _permit: FairPermit,
}

impl Permits {
    /// Creates a limiter that allows `at_once` concurrent reads.
    pub(crate) fn new(at_once: usize) -> Permits {
        Permits(FairSemaphore::new(at_once, at_once))
    }

    /// Waits for a permit to run one blocking read.
    pub(crate) async fn permit(&self, holder: Holder) -> Permit {
        Permit { _permit: self.0.acquire(holder).await }
    }

    /// Runs a request's read on the blocking pool. Fails if no permit is available by the request's deadline.
    pub(crate) async fn read_by<T: Send + 'static>(
        &self,
        holder: Holder,
        deadline: Instant,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        // Boxed so that this path does not enlarge the future of every small read.
        let permit = Box::pin(tokio::time::timeout_at(deadline.into(), self.permit(holder))).await;
        let reading = permit.map_err(|_| Limit::DiskReads)?.read(read);
        reading.await.map_err(|panicked| Error::Store(panicked.to_string()))
    }
}

impl Permit {
    /// Runs a read on the blocking pool.
    pub(crate) async fn read<T: Send + 'static>(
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
    use std::sync::Arc;
    use tokio::time::timeout;

    /// Simulates consecutive reads that each wait `each` for the disk. Returns how many reads it takes until
    /// reads are offloaded to the blocking pool.
    fn first_offloaded(reads: &Reads, each: Duration, pause: Duration) -> Option<usize> {
        let mut now = Duration::from_secs(1);
        (1..1_000).find(|_| {
            let begun = now;
            now += each;
            reads.note(begun, now, || true);
            now += pause;
            reads.is_offloading(now)
        })
    }

    #[test]
    fn one_stall_or_many_short_waits_trigger_offloading() {
        let ms = Duration::from_millis;
        assert_eq!(first_offloaded(&Reads::default(), ms(150), ms(0)), Some(1));
        let many = first_offloaded(&Reads::default(), ms(4), ms(1)).expect("away");
        assert!((6..=25).contains(&many), "{many}");
    }

    #[test]
    fn quick_reads_and_rare_waits_stay_inline() {
        let (us, ms) = (Duration::from_micros, Duration::from_millis);
        assert_eq!(first_offloaded(&Reads::default(), us(400), us(1)), None);
        assert_eq!(first_offloaded(&Reads::default(), ms(10), ms(200)), None);
    }

    /// Runs `read` up to ten times, and returns whether that caused reads to be offloaded to the blocking
    /// pool.
    #[cfg(target_os = "linux")]
    fn triggers_offloading(read: fn(Duration)) -> bool {
        let reads = Reads::default();
        (0..10).any(|_| {
            reads.timed(reads.epoch.elapsed(), || {
                balsa_sys::may_block();
                read(WAITED_MAX);
            });
            reads.is_offloading(reads.epoch.elapsed())
        })
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn disk_waits_trigger_offloading_but_cpu_waits_do_not() {
        assert!(triggers_offloading(std::thread::sleep));
        assert!(!triggers_offloading(|time| {
            let begun = Instant::now();
            while begun.elapsed() <= time {}
        }));
    }

    #[tokio::test]
    async fn a_history_read_keeps_its_permit_until_it_ends() {
        let (past, disk) = (Permits::new(HISTORY_READS_MAX), Arc::new(tokio::sync::Mutex::new(())));
        let stalled = disk.lock().await;
        let at_once = Duration::ZERO;
        for _ in 0..HISTORY_READS_MAX {
            let (permit, disk) = (past.permit(Holder::default()).await, Arc::clone(&disk));
            let asked = timeout(at_once, permit.read(move || drop(disk.blocking_lock()))).await;
            assert!(asked.is_err(), "the read still waits for the disk after its caller has given up");
        }
        assert!(timeout(at_once, past.permit(Holder::default())).await.is_err(), "all permits are taken");
        drop(stalled);
        timeout(Duration::from_secs(20), past.permit(Holder::default()))
            .await
            .expect("a permit, once a read has ended");
    }

    #[test]
    fn offloading_expires() {
        let reads = Reads::default();
        let (begun, ended) = (Duration::from_secs(1), Duration::from_secs(2));
        reads.note(begun, ended, || true);
        assert!(reads.is_offloading(ended + OFFLOAD_TIME - Duration::from_millis(1)));
        assert!(!reads.is_offloading(ended + OFFLOAD_TIME));
    }
}
