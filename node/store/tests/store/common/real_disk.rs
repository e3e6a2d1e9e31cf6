//! The production row store as the disk of the model-based test rig.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use balsa_store::DiskRows;
use balsa_store::row_store::RowStore;
use tempfile::TempDir;

use super::rig::Disk;

/// With tables this small, a short history fills several levels, and compaction runs all the time.
const TABLE_BYTES: u64 = 8 << 10;

/// A test disk backed by real files. A crash is a `kill -9`: the next start finds the files as they were at
/// one moment, even during a compaction.
pub(crate) struct RealDisk {
    directory: TempDir,
    frozen: Option<TempDir>,
}

impl RealDisk {
    pub(crate) fn new() -> Self {
        Self { directory: temporary_directory(), frozen: None }
    }
}

impl Disk for RealDisk {
    fn open(&mut self) -> Arc<dyn RowStore> {
        Arc::new(DiskRows::open_with_table_bytes(self.directory.path(), TABLE_BYTES).unwrap())
    }

    fn freeze(&mut self) {
        // The copy of the directory is consistent if no manifest was committed during the copying.
        while self.frozen.is_none() {
            let (before, copy) = (manifest_pointers(self.directory.path()), temporary_directory());
            copy_directory(self.directory.path(), copy.path()).unwrap();
            self.frozen = (manifest_pointers(self.directory.path()) == before).then_some(copy);
        }
    }

    fn crash(&mut self) {
        self.directory = self.frozen.take().expect("the disk was frozen");
    }

    fn blank(&mut self) -> Self {
        Self::new()
    }
}

/// Creates a temporary directory, preferably in memory, where syncs cost nothing. Surviving a `kill -9` does
/// not depend on syncs.
fn temporary_directory() -> TempDir {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap()
}

fn manifest_pointers(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let keyspaces = fs::read_dir(directory.join("keyspaces")).unwrap();
    let pointers = keyspaces.map(|keyspace| keyspace.unwrap().path().join("current"));
    pointers.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else if let Err(error) = fs::copy(entry.path(), target)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
    }
    Ok(())
}
