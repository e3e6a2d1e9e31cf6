//! Disk fault injection: makes a running node's disk stall or fail.
//!
//! The node is the same binary that ships. A preloaded library (`tests/harness/disk-faults`) intercepts its
//! reads, writes and syncs. If that library cannot be built or loaded, the test fails, because it would prove
//! nothing.

use crate::binary;
use crate::failure::{Context, Outcome};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A handle for injecting faults into a node's disk.
#[derive(Debug, Clone)]
pub struct FaultyDisk {
    file: PathBuf,
}

/// Linux error numbers, the same on all architectures.
const EIO: u32 = 5;
const ENOSPC: u32 = 28;

impl FaultyDisk {
    /// Returns the fault injection handle for the data directory `data`. The process that uses the directory
    /// must be started with [`environment`].
    pub fn of(data: &Path) -> FaultyDisk {
        FaultyDisk { file: data.with_extension("disk") }
    }

    /// From now on, every sync takes `stall` longer.
    pub fn stall(&self, stall: Duration) -> Outcome<()> {
        self.tell(&format!("sync_stall_ms {}\n", stall.as_millis()))
    }

    /// From now on, one in `every` syncs takes `stall` longer.
    pub fn stall_sometimes(&self, stall: Duration, every: u32) -> Outcome<()> {
        self.tell(&format!("sync_stall_ms {}\nsync_stall_every {every}\n", stall.as_millis()))
    }

    /// From now on, every sync fails with an I/O error.
    pub fn fail_syncs(&self) -> Outcome<()> {
        self.tell(&format!("sync_fails {EIO}\n"))
    }

    /// From now on, every write fails because no space is left.
    pub fn fill(&self) -> Outcome<()> {
        self.tell(&format!("write_fails {ENOSPC}\n"))
    }

    /// From now on, every write fails with an I/O error.
    pub fn fail_writes(&self) -> Outcome<()> {
        self.tell(&format!("write_fails {EIO}\n"))
    }

    /// From now on, every large write is cut short, as when a disk is full for a moment.
    pub fn shorten_writes(&self) -> Outcome<()> {
        self.tell("short_writes 1\n")
    }

    /// From now on, every read of the store's files fails with an I/O error.
    pub fn fail_reads(&self) -> Outcome<()> {
        self.tell(&format!("read_fails {EIO}\n"))
    }

    /// From now on, every read of one file of the store fails with an I/O error, as on a bad sector. The file
    /// gets a second name, so that no new file can reuse its inode.
    pub fn fail_reads_of(&self, file: &Path) -> Outcome<()> {
        let inode = std::fs::metadata(file).context(format!("find {}", file.display()))?.ino();
        std::fs::hard_link(file, self.file.with_extension(format!("inode-{inode}")))
            .context("link a file")?;
        self.tell(&format!("read_fails {EIO}\nread_fails_inode {inode}\n"))
    }

    /// From now on, the old content of files is recorded before each write until it is synced, so that a
    /// power loss can be simulated ([`FaultyDisk::records`]).
    pub fn keep_before(&self) -> Outcome<()> {
        self.tell("keeps_before 1\n")
    }

    /// Prepares a simulated power loss for the next process that starts on an empty data directory. Old file
    /// contents and directory entries are recorded until they are synced, and the process exits at its
    /// `call`th write, truncation or sync.
    pub fn keep_before_until(&self, call: u64) -> Outcome<()> {
        let names = self.records().with_extension("names");
        let _ = std::fs::remove_dir_all(&names); // Ignore errors, because the directory may not exist.
        std::fs::create_dir(&names).context(format!("create {}", names.display()))?;
        self.tell(&format!("keeps_before 1\nkeeps_names 1\nends_at_call {call}\n"))
    }

    /// Makes the `call`th write, truncation or sync fail in any process started from now on. All other calls
    /// succeed.
    pub fn fail_at(&self, call: u64) -> Outcome<()> {
        self.tell(&format!("fails_at_call {call}\n"))
    }

    /// Returns the file that records old file contents and syncs for a simulated power loss; see
    /// [`crate::nemesis::power`].
    pub fn records(&self) -> PathBuf {
        self.file.with_extension("before")
    }

    /// From now on, the wall clock of the process is off by `ms` milliseconds.
    pub fn shift_wall_clock(&self, ms: i64) -> Outcome<()> {
        self.tell(&format!("wall_clock_ms {ms}\n"))
    }

    /// From now on, the disk works normally. A stall that has already begun still takes its full time.
    pub fn heal(&self) -> Outcome<()> {
        self.tell("")
    }

    fn tell(&self, order: &str) -> Outcome<()> {
        // Replace the file of fault settings atomically, because the node process may read it at any time.
        let draft = self.file.with_extension("disk-draft");
        std::fs::write(&draft, order).context(format!("write {}", draft.display()))?;
        std::fs::rename(&draft, &self.file).context(format!("put {} in place", self.file.display()))
    }
}

/// Returns the environment variables that enable fault injection for a process with the data directory
/// `data`.
pub fn environment(data: &Path) -> Outcome<Vec<(String, PathBuf)>> {
    let library = binary::disk_faults()?;
    Ok(vec![("LD_PRELOAD".into(), library), ("BALSA_TEST_DISK_FAULTS".into(), FaultyDisk::of(data).file)])
}
