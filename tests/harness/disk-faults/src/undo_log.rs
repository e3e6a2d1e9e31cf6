//! An undo log of unsynced writes, from which a test can simulate a power loss.
//!
//! Killing a process loses none of its writes, because the kernel keeps them. While the undo log is enabled,
//! each write first appends the old content to a file next to the control file (`.before`), and each sync
//! records which writes it made durable. After killing the process, the test undoes the other writes
//! (`tests/harness/src/nemesis/power.rs`).
//!
//! A file is identified by its inode and creation time, which survive a rename and are not reused together.
//! Unrecorded changes count as durable at once: preallocation (`fallocate`), and directory entries unless
//! `dir_entries` records them.
//!
//! ```text
//! record   [kind u8][inode u64][born_ns u64][offset u64][length u64][old bytes u32][new bytes u32][old][new]
//! ```
//! All numbers are little endian. `length` is the length of the file before the call. Kinds: 1 a write at
//! `offset`; 2 a change of length to `offset`, where `old` is the removed content; 3 a sync: the file's
//! records that begin before byte `offset` of this file are durable.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

const WRITE: u8 = 1;
const LENGTH: u8 = 2;
const SYNC: u8 = 3;

/// The undo log, while it is enabled. Locked during each recorded call, so that records are in the order of
/// the calls.
static RECORDS: Mutex<Option<Records>> = Mutex::new(None);

/// A lock on the undo log, held for one intercepted call.
pub(crate) type Guard = MutexGuard<'static, Option<Records>>;

#[derive(Debug)]
pub(crate) struct Records {
    file: File,
    bytes: u64,
}

/// Opens or closes the undo log as `keeps` requires, and locks it if it is enabled.
pub(crate) fn take(keeps: bool, control: &Path) -> Option<Guard> {
    let mut records = RECORDS.lock().unwrap_or_else(PoisonError::into_inner);
    if !keeps {
        *records = None;
        return None;
    }
    if records.is_none() {
        let path = control.with_extension("before");
        let file = or_abort(|| File::options().create(true).append(true).open(&path));
        let bytes = file.metadata().map(|metadata| metadata.len()).unwrap_or_else(|error| abort_with(&error));
        *records = Some(Records { file, bytes });
    }
    Some(records)
}

impl Records {
    /// Records a write of `new` at `offset` before it happens; `None`: at the file's current position.
    pub(crate) fn write(&mut self, fd: i32, offset: Option<u64>, new: &[u8]) {
        let file = reopen(fd);
        let length = or_abort(|| file.metadata()).len();
        let offset = offset.unwrap_or_else(|| write_offset(fd).unwrap_or(length));
        let there = length.saturating_sub(offset).min(new.len() as u64);
        let old = read(&file, offset, there);
        self.add(WRITE, &file, offset, &old, new);
    }

    /// Records a change of a file's length before it happens.
    pub(crate) fn length(&mut self, fd: i32, to: u64) {
        let file = reopen(fd);
        let length = or_abort(|| file.metadata()).len();
        let old = read(&file, to, length.saturating_sub(to));
        self.add(LENGTH, &file, to, &old, &[]);
    }

    /// Returns the offset in the undo log at which the next record will be written.
    pub(crate) fn end(&self) -> u64 {
        self.bytes
    }

    /// Records the success of a sync that began when the undo log ended at offset `upto`.
    pub(crate) fn synced(&mut self, fd: i32, upto: u64) {
        self.add(SYNC, &reopen(fd), upto, &[], &[]);
    }

    fn add(&mut self, kind: u8, file: &File, offset: u64, old: &[u8], new: &[u8]) {
        let metadata = or_abort(|| file.metadata());
        let mut record = Vec::with_capacity(64 + old.len() + new.len());
        record.push(kind);
        for number in [metadata.ino(), created_ns(&metadata), offset, metadata.len()] {
            record.extend(number.to_le_bytes());
        }
        for part in [old, new] {
            record.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        }
        record.extend_from_slice(old);
        record.extend_from_slice(new);
        or_abort(|| super::write_directly(self.file.as_raw_fd(), &record));
        self.bytes += record.len() as u64;
    }
}

/// Returns a file's creation time, in nanoseconds since the Unix epoch.
pub(crate) fn created_ns(metadata: &Metadata) -> u64 {
    let born = or_abort(|| metadata.created());
    born.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

/// Opens the file behind `fd` again for reading, no matter how the caller opened it.
fn reopen(fd: i32) -> File {
    or_abort(|| File::open(format!("/proc/self/fd/{fd}")))
}

/// Returns the offset of the next plain write, or `None` if the file is in append mode.
fn write_offset(fd: i32) -> Option<u64> {
    const APPENDS: u64 = 0o2000;
    let info = or_abort(|| std::fs::read_to_string(format!("/proc/self/fdinfo/{fd}")));
    let field = |name: &str, radix| {
        let text = info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        u64::from_str_radix(text.trim(), radix).unwrap_or_else(|error| abort_with(&io::Error::other(error)))
    };
    (field("flags:", 8) & APPENDS == 0).then(|| field("pos:", 10))
}

fn read(file: &File, offset: u64, bytes: u64) -> Vec<u8> {
    let mut old = vec![0; usize::try_from(bytes).unwrap_or_default()];
    or_abort(|| file.read_exact_at(&mut old, offset));
    old
}

/// Runs the fault injector's own I/O. Aborts the process on an error, because the test would be meaningless.
pub(crate) fn or_abort<T>(mut call: impl FnMut() -> io::Result<T>) -> T {
    call().unwrap_or_else(|error| abort_with(&error))
}

fn abort_with(error: &io::Error) -> ! {
    eprintln!("disk-faults cannot record the old content of files: {error}");
    std::process::abort()
}
