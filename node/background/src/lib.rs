//! What the kernel does for single threads, and knows about them; and its clock that goes on while the machine sleeps.
//!
//! Threads whose work can wait, because it takes long and goes on beside the answers to clients, ask for two things: a smaller
//! share of a processor that others want, too, and, more importantly, that a thread which wakes up on their processor need not
//! wait until their turn ends.

use std::cell::Cell;
use std::time::Duration;

/// The niceness of such a thread, of at most 19: beside another thread that would use a whole processor, it still gets a
/// quarter. It must not get much less, since in the end writes wait for a flush.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

/// How long such a thread would run at a stretch, in ns, if no other needed the processor. Linux (from 6.12 on) hands a
/// processor over at once to a thread that wakes up and asks for a shorter slice than the running one; by default, all ask
/// for about 3 ms. Without this, a message waits for the next tick, up to 4 ms, at each step of a write.
#[cfg(target_os = "linux")]
const SLICE_NS: u64 = 20_000_000;

/// Makes the calling thread, and those that it starts from then on, give way to all other threads of the machine that want
/// the same processor. If the system does not allow this, things are merely less smooth.
pub fn give_way() {
    #[cfg(target_os = "linux")]
    if let Some(mut attributes) = linux::attributes() {
        attributes.sched_nice = attributes.sched_nice.max(NICENESS);
        attributes.sched_runtime = SLICE_NS;
        linux::set_attributes(&attributes);
    }
}

/// What [`noting_waits`] knows so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waits {
    NotNoted,
    NoneYet,
    /// Possible, since the thread had waited this often.
    Since(u64),
}

thread_local! {
    static WAITS: Cell<Waits> = const { Cell::new(Waits::NotNoted) };
}

/// Runs `work`. The second result tells whether this thread has waited for something other than a processor since `work` called
/// [`may_wait`]. To ask the kernel costs as much as a read from memory, so it is not asked for work that stays there.
pub fn noting_waits<T>(work: impl FnOnce() -> T) -> (T, impl FnOnce() -> bool) {
    WAITS.set(Waits::NoneYet);
    let done = work();
    let waits = WAITS.replace(Waits::NotNoted);
    (done, move || matches!(waits, Waits::Since(before) if times_waited() > before))
}

/// Says that what follows may wait, e.g. for a disk; see [`noting_waits`].
pub fn may_wait() {
    if WAITS.get() == Waits::NoneYet {
        WAITS.set(Waits::Since(times_waited()));
    }
}

/// How often the calling thread has waited for something other than a processor. Only Linux tells this; elsewhere the result is
/// always 0.
fn times_waited() -> u64 {
    #[cfg(target_os = "linux")]
    return linux::voluntary_switches();
    #[cfg(not(target_os = "linux"))]
    0
}

/// How long ago the machine started. This includes the time that it slept, which `Instant` leaves out (clock_gettime(2),
/// `CLOCK_BOOTTIME`). Only Linux tells it; elsewhere the wall clock has to do.
pub fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default())
    }
    #[cfg(not(target_os = "linux"))]
    std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns whether this process ignores `SIGHUP`, as it does under `nohup`.
#[allow(unsafe_code, reason = "sigaction(2) has no safe wrapper")]
pub fn ignores_hangups() -> bool {
    let mut action = std::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only fills in `action`, for which all zeros is a valid value.
    let action = unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr());
        action.assume_init()
    };
    action.sa_sigaction == libc::SIG_IGN
}

/// sched_getattr(2), sched_setattr(2) and getrusage(2), of the calling thread.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the first two have no functions in the C library, the third has no safe one")]
mod linux {
    use libc::{
        RUSAGE_THREAD, SYS_sched_getattr, SYS_sched_setattr, c_uint, getrusage, rusage, sched_attr, syscall,
    };
    use std::mem::MaybeUninit;

    const SIZE: c_uint = size_of::<sched_attr>() as c_uint;

    pub(super) fn attributes() -> Option<sched_attr> {
        let mut attributes = sched_attr {
            size: SIZE,
            sched_policy: 0,
            sched_flags: 0,
            sched_nice: 0,
            sched_priority: 0,
            sched_runtime: 0,
            sched_deadline: 0,
            sched_period: 0,
        };
        // SAFETY: the kernel writes no more than SIZE bytes, all of them numbers.
        let failed = unsafe { syscall(SYS_sched_getattr, 0, &raw mut attributes, SIZE, 0) };
        (failed == 0).then_some(attributes)
    }

    pub(super) fn set_attributes(attributes: &sched_attr) {
        // SAFETY: the kernel only reads, and only during the call.
        unsafe { syscall(SYS_sched_setattr, 0, &raw const *attributes, 0) };
    }

    pub(super) fn voluntary_switches() -> u64 {
        let mut usage = MaybeUninit::<rusage>::zeroed();
        // SAFETY: the kernel writes only numbers, and zeros are valid ones.
        let usage = unsafe {
            getrusage(RUSAGE_THREAD, usage.as_mut_ptr());
            usage.assume_init()
        };
        u64::try_from(usage.ru_nvcsw).unwrap_or(0)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::thread;
    use std::time::Instant;

    #[test]
    fn only_waits_count_as_such_not_work() {
        let before = times_waited();
        thread::sleep(Duration::from_millis(1));
        let waited = times_waited();
        assert!(waited > before);
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_millis(20) {}
        assert_eq!(times_waited(), waited);
    }

    #[test]
    fn the_clock_goes_on() {
        let (before, began) = (since_boot(), Instant::now());
        thread::sleep(Duration::from_millis(1));
        assert!(since_boot() - before >= began.elapsed() / 2);
    }

    fn asked() -> (i32, u64) {
        let attributes = linux::attributes().unwrap();
        (attributes.sched_nice, attributes.sched_runtime)
    }

    #[test]
    fn one_thread_gives_way_with_those_it_starts_and_no_other_does() {
        let before = asked();
        let giving_way = thread::spawn(|| {
            give_way();
            (asked(), thread::spawn(asked).join().unwrap())
        });
        let (own, started) = giving_way.join().unwrap();
        assert_eq!(own.0, NICENESS.max(before.0));
        // Older kernels have no slices, and report 0.
        assert!(own.1 == SLICE_NS || (own.1, before.1) == (0, 0), "{own:?}, before {before:?}");
        assert_eq!(started, own);
        assert_eq!((asked(), thread::spawn(asked).join().unwrap()), (before, before));
    }
}
