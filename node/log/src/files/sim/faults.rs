//! Fault injection and operation counters for the simulated disk.

use std::io;
use std::path::Path;

/// The type of a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum OpKind {
    /// [`Disk::create`](crate::Disk::create).
    Create,
    /// [`Disk::open`](crate::Disk::open).
    Open,
    /// [`Disk::list`](crate::Disk::list).
    List,
    /// [`Disk::exists`](crate::Disk::exists).
    Exists,
    /// [`Disk::rename`](crate::Disk::rename).
    Rename,
    /// [`Disk::remove`](crate::Disk::remove).
    Remove,
    /// [`Disk::create_dir_all`](crate::Disk::create_dir_all).
    CreateDir,
    /// [`Disk::sync_dir`](crate::Disk::sync_dir).
    SyncDir,
    /// [`Disk::free_bytes`](crate::Disk::free_bytes).
    FreeBytes,
    /// [`DiskFile::read_exact_at`](crate::DiskFile::read_exact_at).
    Read,
    /// [`DiskFile::write_all_at`](crate::DiskFile::write_all_at).
    Write,
    /// [`DiskFile::sync_data`](crate::DiskFile::sync_data).
    Sync,
    /// [`DiskFile::len_bytes`](crate::DiskFile::len_bytes).
    Len,
    /// [`DiskFile::set_len`](crate::DiskFile::set_len).
    SetLen,
    /// [`DiskFile::allocate_zeroed`](crate::DiskFile::allocate_zeroed).
    Allocate,
}

/// A disk operation that is about to run, as passed to the fault injection hook.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    /// The type of the operation.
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
    /// The operation succeeds.
    None,
    /// The operation fails without effect. If it is a sync, the unsynced data is lost at the next power loss.
    Fail(io::ErrorKind),
    /// A write fails after writing this many bytes. Any other operation fails without effect.
    Tear(usize),
}

/// Counts of the operations on a simulated disk, including failed ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The number of operations of all types.
    pub total: u64,
    /// The number of writes.
    pub writes: u64,
    /// The total size of all writes, in bytes.
    pub written_bytes: u64,
    /// The number of reads.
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
    /// The number of bytes that the failing write stores before it fails.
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
