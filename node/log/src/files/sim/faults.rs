//! Fault injection and operation counters for the simulated disk.

use std::io;
use std::path::Path;

/// The type of a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum OpKind {
    /// Creating a file with [`Disk::create`](crate::Disk::create).
    Create,
    /// Opening a file with [`Disk::open`](crate::Disk::open).
    Open,
    /// Listing a directory with [`Disk::list`](crate::Disk::list).
    List,
    /// Checking for a path with [`Disk::exists`](crate::Disk::exists).
    Exists,
    /// Renaming a file with [`Disk::rename`](crate::Disk::rename).
    Rename,
    /// Removing a file with [`Disk::remove`](crate::Disk::remove).
    Remove,
    /// Creating a directory with [`Disk::create_dir_all`](crate::Disk::create_dir_all).
    CreateDir,
    /// Syncing a directory with [`Disk::sync_dir`](crate::Disk::sync_dir).
    SyncDir,
    /// Querying the free space with [`Disk::free_bytes`](crate::Disk::free_bytes).
    FreeBytes,
    /// Reading from a file with [`DiskFile::read_exact_at`](crate::DiskFile::read_exact_at).
    Read,
    /// Writing to a file with [`DiskFile::write_all_at`](crate::DiskFile::write_all_at).
    Write,
    /// Syncing a file with [`DiskFile::sync_data`](crate::DiskFile::sync_data).
    Sync,
    /// Querying a file's length with [`DiskFile::len_bytes`](crate::DiskFile::len_bytes).
    Len,
    /// Resizing a file with [`DiskFile::set_len`](crate::DiskFile::set_len).
    SetLen,
    /// Allocating a zero-filled file with [`DiskFile::allocate_zeroed`](crate::DiskFile::allocate_zeroed).
    Allocate,
}

/// A disk operation that is about to run, as passed to the fault injection hook.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    /// The type of the disk operation.
    pub kind: OpKind,
    /// The file or directory that the operation applies to. For a rename, this is the source.
    pub path: &'a Path,
    /// The number of bytes to read, write or allocate, or 0 for other operations.
    pub bytes: usize,
    /// The operation's sequence number on this disk, starting at 1.
    pub number: u64,
}

/// A fault to inject into a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// No fault is injected, so the disk operation runs normally.
    None,
    /// The disk operation fails without effect. If it is a sync, the unsynced data is lost at the next power
    /// loss.
    Fail(io::ErrorKind),
    /// A torn write: the write fails after storing this many bytes. An operation that is not a write fails
    /// without effect.
    Tear(usize),
}

/// Counts of the operations on a simulated disk, including failed ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The number of disk operations of all types.
    pub total: u64,
    /// The number of file writes.
    pub writes: u64,
    /// The total size of all writes, in bytes.
    pub written_bytes: u64,
    /// The number of file reads.
    pub reads: u64,
    /// The number of file syncs (fdatasync).
    pub syncs: u64,
    /// The number of directory syncs.
    pub dir_syncs: u64,
}

type Hook = Box<dyn FnMut(&Op<'_>) -> Fault + Send>;

#[derive(Default)]
pub(super) struct Faults {
    pub(super) counters: Counters,
    pub(super) halt_at: Option<u64>,
    pub(super) fail_at: Option<u64>,
    pub(super) hook: Option<Hook>,
    /// Whether the simulated process has stopped, which makes every operation fail.
    pub(super) halted: bool,
    /// The number of bytes that an injected torn write stores before it fails.
    pub(super) torn_bytes: Option<usize>,
}

impl Faults {
    /// Counts a disk operation, and returns an error if a fault is injected into it.
    pub(super) fn before(&mut self, kind: OpKind, path: &Path, bytes: usize) -> io::Result<()> {
        let counters = &mut self.counters;
        counters.total += 1;
        match kind {
            OpKind::Write => {
                counters.writes += 1;
                counters.written_bytes += bytes as u64;
            }
            OpKind::Read => counters.reads += 1,
            OpKind::Sync => counters.syncs += 1,
            OpKind::SyncDir => counters.dir_syncs += 1,
            _ => {}
        }
        let number = counters.total;

        // A halt fails this operation and all later ones.
        if self.halt_at.is_some_and(|at| number >= at) {
            self.halt_at = None;
            self.halted = true;
        }
        if self.halted {
            return Err(io::Error::other("simulated: the process has stopped"));
        }

        if self.fail_at == Some(number) {
            self.fail_at = None;
            return Err(io::Error::other("simulated: this call fails"));
        }

        let Some(hook) = &mut self.hook else { return Ok(()) };
        match hook(&Op { kind, path, bytes, number }) {
            Fault::None => Ok(()),
            Fault::Fail(error) => Err(error.into()),
            Fault::Tear(bytes) => {
                self.torn_bytes = Some(bytes);
                Err(io::Error::other("simulated: this call fails halfway"))
            }
        }
    }
}
