//! The control file. Each line has a name and a number.
//!
//! | line | meaning |
//! | --- | --- |
//! | `sync_stall_ms 150` | a sync takes this much longer |
//! | `sync_stall_every 3` | but only every third one; default: each |
//! | `sync_fails 5` | a sync fails with this error number (5: EIO), without syncing |
//! | `write_fails 28` | a write to a file fails with this error number (28: ENOSPC), without writing |
//! | `short_writes 1` | a write of more than 4 KiB to a file writes only half of its bytes |
//! | `read_fails 5` | a read of a file in `state/keyspaces` fails with this error number |
//! | `read_fails_inode 812` | but only if the file has this inode number; default: every file |
//! | `keeps_before 1` | the old content of files is recorded until a write is synced (`undo_log`) |
//! | `keeps_names 1` | the names in a directory are recorded at each sync of it (`dir_entries`) |
//! | `ends_at_call 30` | the process ends at its 30th call that writes, truncates or syncs |
//! | `fails_at_call 30` | only this call fails with an I/O error, without any effect |
//! | `wall_clock_ms -3600000` | not the disk: the wall clock is off by this much. Monotonic time is not affected |
//!
//! The file may appear empty while it is being replaced: then there are no faults. An invalid line is a
//! mistake in the test, and ends the process.

use std::ffi::c_int;
use std::time::Duration;

/// The faults that the control file specifies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Faults {
    /// The delay added to a sync.
    pub(crate) sync_stall: Duration,
    /// Only one in this many syncs stalls; at least 1.
    pub(crate) sync_stall_every: u64,
    /// Syncs fail with this error.
    pub(crate) sync_fails: Option<c_int>,
    /// Writes fail with this error.
    pub(crate) write_fails: Option<c_int>,
    /// Whether large writes are cut short.
    pub(crate) short_writes: bool,
    /// Reads of the store's files fail with this error.
    pub(crate) read_fails: Option<c_int>,
    /// The inode number of the only file whose reads fail, or `None` for all files.
    pub(crate) read_fails_inode: Option<u64>,
    /// Whether the undo log records the old content of files before each write.
    pub(crate) keeps_before: bool,
    /// Whether a directory's entries are recorded when it is synced.
    pub(crate) keeps_names: bool,
    /// The number of the disk call (write, truncate or sync) at which the process ends; 0: never.
    pub(crate) ends_at_call: u64,
    /// The number of the one disk call (write, truncate or sync) that fails; 0: none.
    pub(crate) fails_at_call: u64,
    /// The offset added to the wall clock, in milliseconds.
    pub(crate) wall_clock_ms: i64,
}

impl Default for Faults {
    fn default() -> Faults {
        Faults {
            sync_stall: Duration::ZERO,
            sync_stall_every: 1,
            sync_fails: None,
            write_fails: None,
            short_writes: false,
            read_fails: None,
            read_fails_inode: None,
            keeps_before: false,
            keeps_names: false,
            ends_at_call: 0,
            fails_at_call: 0,
            wall_clock_ms: 0,
        }
    }
}

impl Faults {
    /// Parses the control file.
    pub(crate) fn read(text: &str) -> Faults {
        let mut faults = Faults::default();
        for line in text.lines() {
            let parsed =
                line.split_once(' ').and_then(|(name, number)| Some((name, number.parse::<i64>().ok()?)));
            let errno = |number: i64| c_int::try_from(number).ok();
            match parsed {
                Some(("sync_stall_ms", ms @ 0..)) => faults.sync_stall = Duration::from_millis(ms as u64),
                Some(("sync_stall_every", count @ 1..)) => faults.sync_stall_every = count as u64,
                Some(("sync_fails", number)) => faults.sync_fails = errno(number),
                Some(("write_fails", number)) => faults.write_fails = errno(number),
                Some(("short_writes", number)) => faults.short_writes = number != 0,
                Some(("read_fails", number)) => faults.read_fails = errno(number),
                Some(("read_fails_inode", inode @ 1..)) => faults.read_fails_inode = Some(inode as u64),
                Some(("keeps_before", number)) => faults.keeps_before = number != 0,
                Some(("keeps_names", number)) => faults.keeps_names = number != 0,
                Some(("ends_at_call", call @ 1..)) => faults.ends_at_call = call as u64,
                Some(("fails_at_call", call @ 1..)) => faults.fails_at_call = call as u64,
                Some(("wall_clock_ms", ms)) => faults.wall_clock_ms = ms,
                _ => panic!("disk-faults found an invalid line: `{line}`"),
            }
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_parsed() {
        let text = "sync_stall_ms 150\nsync_stall_every 3\nsync_fails 5\nwrite_fails 28\nshort_writes 1\nread_fails 5\nread_fails_inode 812\nkeeps_before 1\nkeeps_names 1\nends_at_call 9\nfails_at_call 4\nwall_clock_ms -7\n";
        let faults = Faults {
            sync_stall: Duration::from_millis(150),
            sync_stall_every: 3,
            sync_fails: Some(5),
            write_fails: Some(28),
            short_writes: true,
            read_fails: Some(5),
            read_fails_inode: Some(812),
            keeps_before: true,
            keeps_names: true,
            ends_at_call: 9,
            fails_at_call: 4,
            wall_clock_ms: -7,
        };
        assert_eq!(Faults::read(text), faults);
    }

    #[test]
    fn an_empty_file_means_no_faults() {
        assert_eq!(Faults::read(""), Faults::default());
    }

    #[test]
    #[should_panic(expected = "invalid line: `sync_stall_every 0`")]
    fn an_invalid_line_panics() {
        Faults::read("sync_stall_every 0");
    }
}
