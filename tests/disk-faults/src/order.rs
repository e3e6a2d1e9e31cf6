//! The orders in the control file: lines with a name and a number.
//!
//! | line | meaning |
//! | --- | --- |
//! | `sync_stall_ms 150` | a sync takes this much longer |
//! | `sync_stall_every 3` | but only every third one; default: each |
//! | `sync_fails 5` | a sync fails with this error number (5: EIO), without syncing |
//! | `write_fails 28` | a write to a file fails with this error number (28: ENOSPC), without writing |
//! | `keeps_before 1` | the old content of files is recorded until a write is synced (`before`) |
//! | `keeps_names 1` | the names in a directory are recorded at each sync of it (`names`) |
//! | `ends_at_call 30` | the process ends at its 30th call that writes, truncates or syncs |
//! | `fails_at_call 30` | only this call fails with an I/O error, without any effect |
//! | `wall_clock_ms -3600000` | not the disk: the wall clock is off by this much. Monotonic time is not affected |
//!
//! The file may appear empty while it is being replaced: then there are no orders. An invalid line is a mistake in the test,
//! and ends the process.

use std::ffi::c_int;
use std::time::Duration;

/// The behaviour of the disk until the orders change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Order {
    /// A sync takes this much longer.
    pub(crate) sync_stall: Duration,
    /// Only one in this many syncs does; at least 1.
    pub(crate) sync_stall_every: u64,
    /// Syncs fail with this error.
    pub(crate) sync_fails: Option<c_int>,
    /// Writes fail with this error.
    pub(crate) write_fails: Option<c_int>,
    /// The old content of files is recorded.
    pub(crate) keeps_before: bool,
    /// The names in directories are recorded when these are synced.
    pub(crate) keeps_names: bool,
    /// The process ends at this call; 0: never.
    pub(crate) ends_at_call: u64,
    /// This call fails; 0: none.
    pub(crate) fails_at_call: u64,
    /// The wall clock is off by this much, in milliseconds.
    pub(crate) wall_clock_ms: i64,
}

impl Default for Order {
    fn default() -> Order {
        Order {
            sync_stall: Duration::ZERO,
            sync_stall_every: 1,
            sync_fails: None,
            write_fails: None,
            keeps_before: false,
            keeps_names: false,
            ends_at_call: 0,
            fails_at_call: 0,
            wall_clock_ms: 0,
        }
    }
}

impl Order {
    /// Parses the control file.
    pub(crate) fn read(text: &str) -> Order {
        let mut order = Order::default();
        for line in text.lines() {
            let parsed =
                line.split_once(' ').and_then(|(name, number)| Some((name, number.parse::<i64>().ok()?)));
            let errno = |number: i64| c_int::try_from(number).ok();
            match parsed {
                Some(("sync_stall_ms", ms @ 0..)) => order.sync_stall = Duration::from_millis(ms as u64),
                Some(("sync_stall_every", count @ 1..)) => order.sync_stall_every = count as u64,
                Some(("sync_fails", number)) => order.sync_fails = errno(number),
                Some(("write_fails", number)) => order.write_fails = errno(number),
                Some(("keeps_before", number)) => order.keeps_before = number != 0,
                Some(("keeps_names", number)) => order.keeps_names = number != 0,
                Some(("ends_at_call", call @ 1..)) => order.ends_at_call = call as u64,
                Some(("fails_at_call", call @ 1..)) => order.fails_at_call = call as u64,
                Some(("wall_clock_ms", ms)) => order.wall_clock_ms = ms,
                _ => panic!("disk-faults has an invalid order: `{line}`"),
            }
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_order_is_read() {
        let text = "sync_stall_ms 150\nsync_stall_every 3\nsync_fails 5\nwrite_fails 28\nkeeps_before 1\nkeeps_names 1\nends_at_call 9\nfails_at_call 4\nwall_clock_ms -7\n";
        let order = Order {
            sync_stall: Duration::from_millis(150),
            sync_stall_every: 3,
            sync_fails: Some(5),
            write_fails: Some(28),
            keeps_before: true,
            keeps_names: true,
            ends_at_call: 9,
            fails_at_call: 4,
            wall_clock_ms: -7,
        };
        assert_eq!(Order::read(text), order);
    }

    #[test]
    fn an_empty_order_is_a_sound_disk() {
        assert_eq!(Order::read(""), Order::default());
    }

    #[test]
    #[should_panic(expected = "invalid order: `sync_stall_every 0`")]
    fn an_order_that_makes_no_sense_is_refused() {
        Order::read("sync_stall_every 0");
    }
}
