//! CPU time of processes. For other processes it comes from `/proc/PID/stat` (proc(5)), which only Linux has.

use super::Failure;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// The unit of CPU times in `/proc/PID/stat`: `USER_HZ`, which is 100 on every current Linux architecture.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the user and system time of this process.
pub(super) fn own() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Returns the user and system CPU time that a process has used since it started, across all its threads.
fn used(pid: u32) -> Result<Duration, Failure> {
    let path = format!("/proc/{pid}/stat");
    let stat =
        std::fs::read_to_string(&path).map_err(|error| Failure(format!("cannot read {path}: {error}")))?;
    parse(&stat).ok_or_else(|| Failure(format!("{path} has an unexpected format: {stat}")))
}

/// Returns the total user and system CPU time that these processes have used since they started.
pub fn used_by_all(pids: &[u32]) -> Result<Duration, Failure> {
    pids.iter().map(|pid| used(*pid)).sum()
}

/// Sums `utime` and `stime`, fields 14 and 15 of `/proc/PID/stat`. Field 2 is the process name in parentheses
/// and may contain any character, so counting starts after it.
fn parse(stat: &str) -> Option<Duration> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    let user = ticks()?;
    let system = ticks()?;
    Some(Duration::from_millis((user + system) * 1_000 / TICKS_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_hold_anything() {
        let rest = "S 1 2 3 0 -1 4194560 2516 0 0 0 1234 66 5 5 20 0 9 0 100 1 2";
        for name in ["balsa-node", "a b", "a) S 1 (b", ")", ""] {
            assert_eq!(parse(&format!("42 ({name}) {rest}")), Some(Duration::from_millis(13_000)), "{name}");
        }
        for damaged in ["", "42 (x) S 1 2", "42 (x) S 1 2 3 0 -1 4194560 2516 0 0 0 a b"] {
            assert_eq!(parse(damaged), None, "{damaged}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_has_used_some() {
        let spin = std::time::Instant::now();
        while used(std::process::id()).unwrap() == Duration::ZERO {
            assert!(spin.elapsed() < Duration::from_secs(20), "no tick was counted in {:?}", spin.elapsed());
        }
        assert!(used(std::process::id()).unwrap() <= own());
        assert!(used_by_all(&[std::process::id(), u32::MAX]).is_err());
    }
}
