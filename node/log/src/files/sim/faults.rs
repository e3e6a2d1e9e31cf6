//! Which calls fail, and how many there were.

use std::io;
use std::path::Path;

/// A kind of call.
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

/// A call that is about to be made.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    /// What it does.
    pub kind: OpKind,
    /// The file or folder; for a rename, the source.
    pub path: &'a Path,
    /// The number of bytes that it reads, writes or allocates; 0 for other calls.
    pub bytes: usize,
    /// Its number on this disk, from 1.
    pub number: u64,
}

/// What goes wrong with a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Nothing.
    None,
    /// The call fails and has no effect. If it is a sync, the data it covered is lost.
    Fail(io::ErrorKind),
    /// A write fails after this many bytes. Other calls fail without effect.
    Tear(usize),
}

/// The number of calls, including failed ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// All calls.
    pub total: u64,
    /// Writes.
    pub writes: u64,
    /// Bytes of writes.
    pub written_bytes: u64,
    /// Reads.
    pub reads: u64,
    /// Calls of fdatasync.
    pub syncs: u64,
    /// Calls of fsync for folders.
    pub dir_syncs: u64,
}

type Hook = Box<dyn FnMut(&Op<'_>) -> Fault + Send>;

#[derive(Default)]
pub(super) struct Faults {
    pub(super) counters: Counters,
    pub(super) halt_at: Option<u64>,
    pub(super) fail_at: Option<u64>,
    pub(super) hook: Option<Hook>,
    /// The process has stopped: all calls fail.
    pub(super) halted: bool,
    /// How many bytes of the write that just failed must still be written.
    pub(super) torn_bytes: Option<usize>,
}

impl Faults {
    /// Counts a call, and fails it if requested.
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
