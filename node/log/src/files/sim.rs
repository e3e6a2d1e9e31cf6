//! A deterministic in-memory disk that injects the failures which POSIX and real hardware permit.
//!
//! File contents become durable with `sync_data`, and directory entries with `sync_dir`. The simulated
//! failures are:
//! - **Process crash** ([`SimDisk::crash`]): unsynced writes survive in the page cache.
//! - **Power loss** ([`SimDisk::power_loss`]): each unsynced 4,096-byte block, directory change and file
//!   length is independently kept or lost.
//! - **Torn write**: after a power loss, each 512-byte sector of an unsynced block can be old, new or
//!   garbage, even a sector that was durable and not written to. The one exception, which recovery relies on,
//!   is a whole block that was rewritten with identical contents.
//! - **Failed sync**: the data that the sync covered is lost at the next power loss, even if later syncs
//!   succeed ("fsyncgate").
//!
//! Unreadable blocks are not simulated. The log never opens with one, because the read error may be transient
//! and the block may hold acknowledged data. Misdirected writes and the loss of synced data are not simulated
//! either; use [`SimDisk::edit`] for those. The disk has no clock, and callers supply all randomness.

mod faults;
mod image;
mod names;

pub use faults::{Counters, Fault, Op, OpKind};

use super::{Disk, DiskFile, SharedDisk};
use faults::Faults;
use image::Image;
use names::Names;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A simulated disk. Clones are handles to the same disk; [`SimDisk::fork`] makes a copy.
#[derive(Clone, Default)]
pub struct SimDisk {
    // A blocking mutex is sufficient, because it is held only during a disk operation and never across an
    // await.
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    names: Names,
    files: BTreeMap<u64, SimInode>,
    next_inode: u64,
    /// The number of simulated crashes so far. A file handle that was opened before the latest crash is
    /// invalid.
    generation: u64,
    /// The limit on the total size of all files, in bytes.
    capacity: Option<u64>,
    faults: Faults,
}

#[derive(Clone, Default)]
struct SimInode {
    image: Image,
    handles: usize,
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    inode: u64,
    generation: u64,
}

impl SimDisk {
    /// Creates an empty disk without a size limit.
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    /// Returns a handle to this disk as a [`SharedDisk`].
    pub fn shared(&self) -> SharedDisk {
        Arc::new(self.clone())
    }

    /// Returns an independent copy of the disk, including its unsynced state. The copy has no injected
    /// faults, and its counters start at 0. Blocks are shared copy-on-write.
    pub fn fork(&self) -> SimDisk {
        let state = self.lock();

        // Open handles refer to the original disk.
        let mut files = state.files.clone();
        for file in files.values_mut() {
            file.handles = 0;
        }

        let copy = State {
            names: state.names.clone(),
            files,
            next_inode: state.next_inode,
            generation: state.generation + 1,
            capacity: state.capacity,
            faults: Faults::default(),
        };
        SimDisk { state: Arc::new(Mutex::new(copy)) }
    }

    /// Sets or removes the simulated disk's limit on the total size of all files, in bytes. Existing files
    /// are kept even if they exceed the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Simulates a process crash. All written data survives in the page cache, but open file handles become
    /// invalid.
    pub fn crash(&self) {
        let mut state = self.lock();
        state.generation += 1;
        state.faults.halted = false;
        state.sweep();
    }

    /// Simulates a power loss. Open file handles become invalid, and `random` decides which unsynced blocks
    /// and directory changes survive.
    ///
    /// A block is torn only if the two highest bits of its random number are 01. A constant 0 loses all
    /// unsynced changes, and a constant 1 keeps every block that was written once.
    pub fn power_loss(&self, random: &mut impl FnMut() -> u64) {
        let mut state = self.lock();
        state.generation += 1;
        state.faults.halted = false;

        state.names.power_loss(random);
        for file in state.files.values_mut() {
            file.image.power_loss(random);
        }
        state.sweep();
    }

    /// Simulates a process that stops at the `nth` disk operation from now, where 1 is the next. That
    /// operation and all later ones fail, until [`SimDisk::crash`] or [`SimDisk::power_loss`] is called.
    pub fn halt_at(&self, nth: u64) {
        let mut state = self.lock();
        let at = state.faults.counters.total + nth;
        state.faults.halt_at = Some(at);
    }

    /// Makes only the `nth` disk operation from now fail with an I/O error, where 1 is the next.
    pub fn fail_at(&self, nth: u64) {
        let mut state = self.lock();
        let at = state.faults.counters.total + nth;
        state.faults.fail_at = Some(at);
    }

    /// Installs a hook that runs before every disk operation and chooses a fault to inject. The hook must not
    /// use this disk.
    pub fn set_hook(&self, hook: impl FnMut(&Op<'_>) -> Fault + Send + 'static) {
        self.lock().faults.hook = Some(Box::new(hook));
    }

    /// Removes all injected faults from the simulated disk, but keeps its capacity limit.
    pub fn clear_faults(&self) {
        let mut state = self.lock();
        let counters = state.faults.counters;
        state.faults = Faults { counters, ..Faults::default() };
    }

    /// Returns the counts of disk operations so far.
    pub fn counters(&self) -> Counters {
        self.lock().faults.counters
    }

    /// Returns a file's current contents, including unsynced writes, or `None` if the file does not exist.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.lock();
        let image = &state.files.get(&state.names.file(path)?)?.image;
        let mut bytes = vec![0; image.len_bytes() as usize];
        image.read(&mut bytes, 0);
        Some(bytes)
    }

    /// Durably replaces or creates a file, to simulate corruption or a manual edit.
    pub fn edit(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.lock();
        let inode = match state.names.file(path) {
            Some(inode) => inode,
            None => {
                let inode = state.new_inode();
                state.names.create_durable(path, inode);
                inode
            }
        };
        if let Some(file) = state.files.get_mut(&inode) {
            file.image = Image::durable(bytes);
        }
    }

    /// Durably flips bit `bit` (0 to 7) of the byte at `offset`. Does nothing if the offset is past the end
    /// of the file.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) {
        let mut state = self.lock();
        if let Some(inode) = state.names.file(path)
            && let Some(file) = state.files.get_mut(&inode)
        {
            file.image.flip_bit(offset, bit);
        }
    }

    /// Returns the sorted paths of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.lock().names.paths()
    }

    /// Returns the total size of all files, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn handle(&self, state: &mut State, path: &Path, inode: u64) -> Box<dyn DiskFile> {
        if let Some(file) = state.files.get_mut(&inode) {
            file.handles += 1;
        }
        Box::new(SimFile {
            disk: self.clone(),
            path: path.to_path_buf(),
            inode,
            generation: state.generation,
        })
    }
}

impl State {
    fn new_inode(&mut self) -> u64 {
        self.next_inode += 1;
        self.files.insert(self.next_inode, SimInode::default());
        self.next_inode
    }

    fn used_bytes(&self) -> u64 {
        self.files.values().map(|file| file.image.charged_bytes()).sum()
    }

    /// Frees the inodes that have no open handle and no name, including names that a power loss could
    /// restore.
    fn sweep(&mut self) {
        let reachable = self.names.reachable();
        self.files.retain(|inode, file| file.handles > 0 || reachable.contains(inode));
    }

    /// Returns a `StorageFull` error if growing the file to `bytes` would exceed the disk's capacity.
    fn check_capacity(&self, inode: u64, bytes: u64) -> io::Result<()> {
        let Some(capacity) = self.capacity else { return Ok(()) };
        let charged = self.files.get(&inode).map_or(0, |file| file.image.charged_bytes());
        if bytes > charged && self.used_bytes() + (bytes - charged) > capacity {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Ok(())
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.lock();
        state.faults.before(OpKind::Create, path, 0)?;
        state.names.check_free(path)?;
        let inode = state.new_inode();
        state.names.create(path, inode);
        Ok(self.handle(&mut state, path, inode))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.lock();
        state.faults.before(OpKind::Open, path, 0)?;
        let inode = state.names.file(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(&mut state, path, inode))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut state = self.lock();
        state.faults.before(OpKind::List, dir, 0)?;
        state.names.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let mut state = self.lock();
        state.faults.before(OpKind::Exists, path, 0)?;
        Ok(state.names.exists(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.faults.before(OpKind::Rename, from, 0)?;
        state.names.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.faults.before(OpKind::Remove, path, 0)?;
        state.names.remove(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.faults.before(OpKind::Remove, dir, 0)?;
        state.names.remove_dir_all(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.faults.before(OpKind::CreateDir, dir, 0)?;
        state.names.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.faults.before(OpKind::SyncDir, dir, 0)?;
        state.names.sync_dir(dir)?;
        state.sweep();
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let mut state = self.lock();
        state.faults.before(OpKind::FreeBytes, dir, 0)?;
        Ok(state.capacity.map_or(1 << 40, |capacity| capacity.saturating_sub(state.used_bytes())))
    }
}

impl SimFile {
    /// Locks the disk's state, or fails if this file was opened before the last crash.
    fn lock(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.lock();
        if self.generation == state.generation {
            return Ok(state);
        }
        Err(io::Error::other(format!("{}: opened before the crash", self.path.display())))
    }

    fn image<'a>(&self, state: &'a mut State) -> io::Result<&'a mut Image> {
        match state.files.get_mut(&self.inode) {
            Some(file) => Ok(&mut file.image),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        if let Some(file) = state.files.get_mut(&self.inode) {
            file.handles = file.handles.saturating_sub(1);
        }
    }
}

impl DiskFile for SimFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        state.faults.before(OpKind::Read, &self.path, buf.len())?;
        let image = self.image(&mut state)?;
        if offset.checked_add(buf.len() as u64).is_none_or(|end| end > image.len_bytes()) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        image.read(buf, offset);
        Ok(())
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        let outcome = state.faults.before(OpKind::Write, &self.path, buf.len());

        // A failed write stores nothing, unless it is torn.
        let stored = match outcome {
            Ok(()) => buf,
            Err(_) => {
                let torn_bytes = state.faults.torn_bytes.take().unwrap_or(0);
                &buf[..torn_bytes.min(buf.len())]
            }
        };
        if !stored.is_empty() {
            state.check_capacity(self.inode, offset + stored.len() as u64)?;
            self.image(&mut state)?.write(stored, offset);
        }
        outcome
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.lock()?;
        let outcome = state.faults.before(OpKind::Sync, &self.path, 0);

        // A stopped process never issued the sync, so its data stays unsynced instead of being lost.
        if outcome.is_ok() {
            self.image(&mut state)?.sync();
        } else if !state.faults.halted {
            self.image(&mut state)?.fail_sync();
        }
        outcome
    }

    fn len_bytes(&self) -> io::Result<u64> {
        let mut state = self.lock()?;
        state.faults.before(OpKind::Len, &self.path, 0)?;
        Ok(self.image(&mut state)?.len_bytes())
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        state.faults.before(OpKind::SetLen, &self.path, 0)?;
        self.image(&mut state)?.set_len(len_bytes);
        Ok(())
    }

    fn allocate_zeroed(&self, len_bytes: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        state.faults.before(OpKind::Allocate, &self.path, len_bytes as usize)?;
        state.check_capacity(self.inode, len_bytes)?;
        self.image(&mut state)?.allocate_zeroed(len_bytes);
        Ok(())
    }
}
