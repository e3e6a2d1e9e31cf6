//! The disk abstraction. Balsa writes its log, identity and snapshots through [`Disk`] and [`DiskFile`], so
//! that tests can inject power losses, torn writes, bit flips and I/O errors.
//!
//! [`RealDisk`] uses the operating system's file system. [`SimDisk`] is a deterministic in-memory disk with
//! worst-case crash behaviour.

mod direct;
mod real;
mod scratch;
pub mod sim;

pub use real::RealDisk;
pub use scratch::ScratchDisk;
pub use sim::SimDisk;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The assumed size of a physical disk block, in bytes (`physical_block_size` in Linux's sysfs). Larger
/// blocks are rare and are not supported.
///
/// A disk rewrites the whole block to change any part of it, so a power loss during the write can destroy all
/// of it. The log therefore never writes to a block that holds durable data, except to rewrite the whole
/// block with identical contents.
pub const BLOCK_BYTES: usize = 4096;

/// A file system, with the operations that Balsa needs.
pub trait Disk: Send + Sync + 'static {
    /// Creates `path`, which must not exist, for reading and writing. Its name is durable only after
    /// [`Disk::sync_dir`].
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens `path`, which must exist, for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Returns the sorted names of the entries in a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Returns whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Renames a file, replacing any file at `to`. The rename is durable only after [`Disk::sync_dir`] of
    /// both directories.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. The removal is durable only after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its contents. The removal is durable only after [`Disk::sync_dir`] of the
    /// parent, and a crash can leave it partly done.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Creates a directory and any missing parents, and makes them durable.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Makes all file creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the free space on the file system that contains `dir`, in bytes.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// An open file with positional I/O. Every read and write takes an offset, and there is no cursor.
pub trait DiskFile: Send + Sync {
    /// Reads exactly `buf.len()` bytes at `offset`.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of `buf` at `offset`. The data is durable only after [`DiskFile::sync_data`].
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the file's data durable with fdatasync. The caller must treat a failure as fatal and never
    /// retry, because the kernel may have dropped the dirty pages ("fsyncgate"; see also ATC 2020).
    fn sync_data(&self) -> io::Result<()>;
    /// Returns the file's length in bytes.
    fn len_bytes(&self) -> io::Result<u64>;
    /// Truncates or extends the file. Added bytes read as zero.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;
    /// Hints that future writes will be small and each followed by a sync. If the file system supports direct
    /// I/O, reads and writes of whole blocks then bypass the page cache, which makes the sync cheaper and
    /// lets a read see the disk.
    fn prefer_direct(&mut self) {}
    /// Allocates the first `len_bytes` of the file and fills them with zeros, so that later writes need no
    /// metadata update.
    fn allocate_zeroed(&self, len_bytes: u64) -> io::Result<()>;
}

/// A shared handle to a [`Disk`].
pub type SharedDisk = Arc<dyn Disk>;

/// A directory on a real or simulated [`Disk`].
#[derive(Clone)]
pub struct DiskDir {
    /// The disk that contains the directory.
    pub disk: SharedDisk,
    /// The directory's path.
    pub path: PathBuf,
}
