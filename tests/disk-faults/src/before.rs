//! Records the old content of files before they are written, until a sync makes the write durable. This allows a test to
//! simulate a power loss for a killed process.
//!
//! A killed process loses nothing that it has written, because the system keeps it. So while this is switched on, each write
//! first adds a record to a file next to the control file (`.before`), and each sync records up to which record everything
//! in its file is durable. After killing the process, the test undoes the rest (`tests/src/nemesis/power.rs`, which reads
//! the records).
//!
//! A file is identified by its inode and its creation time, which stay the same when it is renamed, and are not reused when
//! it is deleted. Everything that is not recorded counts as durable at once: reserved space (`fallocate`), and names unless they
//! are recorded, too (`names`).
//!
//! ```text
//! record   [kind u8][inode u64][born_ns u64][offset u64][length u64][old bytes u32][new bytes u32][old][new]
//! ```
//! All numbers are little endian. `length` is the length of the file before the call. Kinds: 1 a write at `offset`; 2 a
//! change of length to `offset`, where `old` is what it cuts off; 3 a sync: the file's records that begin before byte
//! `offset` of this file are durable.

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

/// The file of records and its length, while records are kept. Locked during a recorded call, so that records are in the
/// order of the calls.
static RECORDS: Mutex<Option<Records>> = Mutex::new(None);

/// The records, locked for a call.
pub(crate) type Taken = MutexGuard<'static, Option<Records>>;

#[derive(Debug)]
pub(crate) struct Records {
    file: File,
    bytes: u64,
}

/// Locks the records for a call if they are kept. Starts or stops keeping them as ordered.
pub(crate) fn take(keeps: bool, order: &Path) -> Option<Taken> {
    let mut records = RECORDS.lock().unwrap_or_else(PoisonError::into_inner);
    if !keeps {
        *records = None;
        return None;
    }
    if records.is_none() {
        let path = order.with_extension("before");
        let file = own(|| File::options().create(true).append(true).open(&path));
        let bytes = file.metadata().map(|metadata| metadata.len()).unwrap_or_else(|error| unable(&error));
        *records = Some(Records { file, bytes });
    }
    Some(records)
}

impl Records {
    /// Records a write of `new` at `offset` before it happens; `None`: at the file's current position.
    pub(crate) fn write(&mut self, fd: i32, offset: Option<u64>, new: &[u8]) {
        let file = again(fd);
        let length = own(|| file.metadata()).len();
        let offset = offset.unwrap_or_else(|| standing(fd).unwrap_or(length));
        let there = length.saturating_sub(offset).min(new.len() as u64);
        let old = read(&file, offset, there);
        self.add(WRITE, &file, offset, &old, new);
    }

    /// Records a change of length before it happens.
    pub(crate) fn length(&mut self, fd: i32, to: u64) {
        let file = again(fd);
        let length = own(|| file.metadata()).len();
        let old = read(&file, to, length.saturating_sub(to));
        self.add(LENGTH, &file, to, &old, &[]);
    }

    /// The position of the next record.
    pub(crate) fn end(&self) -> u64 {
        self.bytes
    }

    /// Records that a sync which began at `upto` has succeeded.
    pub(crate) fn synced(&mut self, fd: i32, upto: u64) {
        self.add(SYNC, &again(fd), upto, &[], &[]);
    }

    fn add(&mut self, kind: u8, file: &File, offset: u64, old: &[u8], new: &[u8]) {
        let metadata = own(|| file.metadata());
        let mut record = Vec::with_capacity(64 + old.len() + new.len());
        record.push(kind);
        for number in [metadata.ino(), born_ns(&metadata), offset, metadata.len()] {
            record.extend(number.to_le_bytes());
        }
        for part in [old, new] {
            record.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        }
        record.extend_from_slice(old);
        record.extend_from_slice(new);
        own(|| super::write_past_this_library(self.file.as_raw_fd(), &record));
        self.bytes += record.len() as u64;
    }
}

/// When a file was created, in nanoseconds.
pub(crate) fn born_ns(metadata: &Metadata) -> u64 {
    let born = own(|| metadata.created());
    born.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

/// Opens the same file for reading, no matter how the caller opened it.
fn again(fd: i32) -> File {
    own(|| File::open(format!("/proc/self/fd/{fd}")))
}

/// The position of the next write without an offset; `None`: the end.
fn standing(fd: i32) -> Option<u64> {
    const APPENDS: u64 = 0o2000;
    let info = own(|| std::fs::read_to_string(format!("/proc/self/fdinfo/{fd}")));
    let field = |name: &str, radix| {
        let text = info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        u64::from_str_radix(text.trim(), radix).unwrap_or_else(|error| unable(&io::Error::other(error)))
    };
    (field("flags:", 8) & APPENDS == 0).then(|| field("pos:", 10))
}

fn read(file: &File, offset: u64, bytes: u64) -> Vec<u8> {
    let mut old = vec![0; usize::try_from(bytes).unwrap_or_default()];
    own(|| file.read_exact_at(&mut old, offset));
    old
}

/// Runs a call of this library itself. If it fails, the test would be meaningless, so the process ends.
pub(crate) fn own<T>(mut call: impl FnMut() -> io::Result<T>) -> T {
    call().unwrap_or_else(|error| unable(&error))
}

fn unable(error: &io::Error) -> ! {
    eprintln!("disk-faults cannot record the old content of files: {error}");
    std::process::abort()
}
