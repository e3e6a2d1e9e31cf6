//! A rate limiter for bulk transfers, so that snapshots and backups leave bandwidth for the node's other
//! work.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// A rate limit in bytes per second, shared by all concurrent senders.
#[derive(Debug)]
pub struct Pace {
    bytes_per_second: u64,
    /// The earliest time at which the rate limit allows the next send. A blocking mutex is enough, because it
    /// is never held across an `.await`.
    next: Mutex<Instant>,
}

impl Pace {
    /// Starts pacing a transfer at this rate.
    pub fn new(bytes_per_second: u64) -> Pace {
        Pace { bytes_per_second, next: Mutex::new(Instant::now()) }
    }

    /// Reserves bandwidth for `bytes`, and returns the time at which the caller may send them.
    pub fn reserve(&self, bytes: usize) -> Instant {
        let mut next = self.next.lock();
        let at = (*next).max(Instant::now());
        *next = at + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1) as f64);
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_senders_share_the_rate() {
        let pace = Pace::new(1_000);
        let first = pace.reserve(500);
        let second = pace.reserve(1);
        assert!(second >= first + Duration::from_millis(500));
    }
}
