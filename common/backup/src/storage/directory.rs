//! Storage in a local or mounted directory. An upload is a hidden temporary file that is synced and then
//! renamed.

use super::{Capacity, MapError, Storage, Upload};
use crate::catalog::Entry;
use crate::{Error, ErrorKind};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The number of bytes written between syncs. The node's log may be on the same disk, and its next sync would
/// wait for a larger burst.
const SYNC_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new(path: &Path) -> Directory {
        Directory(if path.as_os_str().is_empty() { ".".into() } else { path.to_owned() })
    }

    fn partial(&self, name: &str) -> PathBuf {
        self.0.join(format!(".{name}.partial"))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            match (entry.file_name().into_string(), fs::metadata(entry.path())) {
                (Ok(name), Ok(file)) if file.is_file() => entries.push(Entry { name, bytes: file.len() }),
                // A file that is not found was deleted during the listing.
                (_, Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(entries)
    }
}

impl Storage for Directory {
    fn list(&self) -> Result<Vec<Entry>, Error> {
        self.entries().map_err(|error| failed("list", &self.0, &error))
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        Ok(fs::metadata(self.0.join(name)).is_ok_and(|file| !file.is_dir()))
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read>, Error> {
        let path = self.0.join(name);
        let file = File::open(&path).map_err(|error| failed("read", &path, &error))?;
        Ok(Box::new(MapError(file, move |error| failed("read", &path, &error))))
    }

    fn put(&self, name: &str, contents: &[u8]) -> Result<(), Error> {
        let write = || {
            let mut file = File::create_new(self.0.join(name))?;
            file.write_all(contents)?;
            file.sync_all()?;
            self.sync()
        };
        write().map_err(|error| failed("write to", &self.0, &error))
    }

    fn begin(&self, name: &str, capacity: &Capacity) -> Result<Box<dyn Upload + '_>, Error> {
        let file =
            File::create_new(self.partial(name)).map_err(|error| failed("write to", &self.0, &error))?;

        // Space needs to be reserved only on the file system that has the node's data.
        let device = |path: &Path| fs::metadata(path).ok().map(|directory| directory.dev());
        let reserved_bytes = (device(&self.0) == device(&capacity.data)).then_some(capacity.reserved_bytes);
        Ok(Box::new(PartialFile {
            directory: self,
            name: name.to_owned(),
            file,
            unsynced_bytes: 0,
            reserved_bytes,
        }))
    }

    fn abort(&self, name: &str, _: &str) -> Result<(), Error> {
        remove(&self.partial(name))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        remove(&self.0.join(name))
    }
}

struct PartialFile<'a> {
    directory: &'a Directory,
    name: String,
    file: File,
    unsynced_bytes: usize,
    /// The free space to leave, if the file is on the node's own file system.
    reserved_bytes: Option<u64>,
}

impl PartialFile<'_> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        // Check the free space once per sync, and not for every write.
        if self.unsynced_bytes == 0
            && let Some(reserved_bytes) = self.reserved_bytes
        {
            let space = rustix::fs::fstatvfs(&self.file)?;
            if space.f_bavail.saturating_mul(space.f_frsize) < reserved_bytes {
                let why = format!(
                    "less than {} MiB are free, and the node's data needs them",
                    reserved_bytes >> 20
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
        }

        self.file.write_all(bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES { self.sync() } else { Ok(()) }
    }

    /// Syncs the file and evicts it from the page cache, so that verification reads the disk.
    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.unsynced_bytes = 0;
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        Ok(())
    }

    fn rename(&mut self) -> io::Result<()> {
        self.sync()?;
        fs::rename(self.directory.partial(&self.name), self.directory.0.join(&self.name))?;
        self.directory.sync()
    }
}

impl Write for PartialFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map_err(|error| failed("write to", &self.directory.0, &error))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for PartialFile<'_> {
    fn id(&self) -> &str {
        &self.name
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.rename().map_err(|error| failed("write to", &self.directory.0, &error))
    }
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("delete", path, &error)),
        _ => Ok(()),
    }
}

fn failed(action: &str, path: &Path, error: &io::Error) -> Error {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => ErrorKind::NotFound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::Full,
        _ => ErrorKind::Storage,
    };
    Error::new(kind, format!("cannot {action} {}: {error}", path.display()))
}
