//! The [`Disk`] implementation for a real Unix file system.

use super::direct::Direct;
use super::{Disk, DiskFile};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A [`Disk`] backed by the operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

struct RealFile {
    file: File,
    direct: Option<Direct>,
}

impl RealFile {
    fn boxed(file: File) -> Box<dyn DiskFile> {
        Box::new(RealFile { file, direct: None })
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(RealFile::boxed(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(RealFile::boxed(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // Skip file names that are not UTF-8, because Balsa never creates them.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        create_dirs(dir, |parent| self.sync_dir(parent))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_bavail * stat.f_frsize)
    }
}

/// Creates a directory and any missing parents. Calls `sync` on the parent of each new directory to make it
/// durable.
fn create_dirs(dir: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    // The last ancestor of a relative path is the empty path, which stands for the current directory.
    let mut missing: Vec<PathBuf> = Vec::new();
    for ancestor in dir.ancestors().filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        if ancestor.try_exists()? {
            break;
        }
        missing.push(ancestor.to_path_buf());
    }

    fs::create_dir_all(dir)?;
    for made in missing.iter().rev() {
        match made.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => sync(parent)?,
            _ => sync(Path::new("."))?,
        }
    }
    Ok(())
}

impl DiskFile for RealFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(direct) = &self.direct
            && direct.read_exact_at(buf, offset)?
        {
            return Ok(());
        }
        self.file.read_exact_at(buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        if let Some(direct) = &self.direct
            && direct.write_all_at(buf, offset)?
        {
            return Ok(());
        }
        self.file.write_all_at(buf, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn prefer_direct(&mut self) {
        self.direct = Direct::reopen(&self.file);
    }

    fn allocate_zeroed(&self, len_bytes: u64) -> io::Result<()> {
        // Preallocate the whole file first, so that its blocks are contiguous and a full disk is detected
        // immediately.
        balsa_sys::preallocate(&self.file, len_bytes)?;

        // Then write zeros: the first write to a block that is only preallocated updates metadata, which
        // costs a journal commit.
        let zeros = vec![0; len_bytes.min(1 << 20) as usize];
        let mut offset = 0;
        while offset < len_bytes {
            let bytes = (len_bytes - offset).min(zeros.len() as u64);
            self.file.write_all_at(&zeros[..bytes as usize], offset)?;
            offset += bytes;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn creating_a_directory_syncs_its_parent() {
        let temp = tempfile::tempdir().unwrap();
        let synced = RefCell::new(Vec::new());
        let sync = |dir: &Path| {
            synced.borrow_mut().push(dir.to_path_buf());
            Ok(())
        };
        create_dirs(&temp.path().join("a/b"), sync).unwrap();
        create_dirs(&temp.path().join("a/b"), sync).unwrap();
        assert_eq!(synced.into_inner(), [temp.path().to_path_buf(), temp.path().join("a")]);
    }
}
