//! Atomic file replacement: write to a temporary file, sync it, and rename it.
//!
//! A node's log may be on the same disk, and its next fsync would wait behind any queued writes. The file is
//! therefore written in small chunks with `O_DIRECT` (open(2)), because the page cache would accumulate the
//! data and flush it in one burst.

use crate::file_access;
use rustix::fs::{FlockOperation, OFlags, flock};
use std::fs::{File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The mode of a new file that another program reads, such as the one beside a sidecar.
pub const GROUP_READABLE: u32 = 0o640;
/// The size of each write to the disk.
const CHUNK_BYTES: usize = 128 << 10;
/// The number of bytes written between syncs, which keeps the final sync short even without `O_DIRECT`.
const SYNC_BYTES: u64 = 1 << 20;
/// The buffer alignment for `O_DIRECT`, large enough for any disk.
const MEMORY_ALIGN_BYTES: usize = 4096;
/// The maximum length of a chain of symbolic links, the same as on Linux.
const LINKS_MAX: usize = 40;

/// A file that is written as `NAME.partial` and renamed to `NAME` by [`AtomicFile::finish`]. If it is dropped
/// earlier, the partial file is deleted and an existing `NAME` is untouched. If `NAME` is a symbolic link,
/// the link stays and its target is replaced.
///
/// Devices and pipes, such as `/dev/null` or a shell's `>(command)`, cannot be replaced, so they are written
/// to directly.
#[derive(Debug)]
pub struct AtomicFile {
    destination: PathBuf,
    /// The path of the temporary file, or `None` when writing directly to a device or a pipe.
    partial: Option<PathBuf>,
    file: File,
    /// The number of bytes written to the file so far.
    written: u64,
    /// The buffer for the next chunk to write to the file, with spare capacity so that the chunk can be
    /// aligned for `O_DIRECT`.
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that wait to be written to the file.
    buffered: usize,
    finished: bool,
    lost: Vec<&'static str>,
}

impl AtomicFile {
    /// Starts writing a file that will be renamed to `destination`. It keeps the permissions of a file that it
    /// replaces, and otherwise other users cannot read it, unless they are in its group.
    pub fn create(destination: &Path) -> io::Result<AtomicFile> {
        AtomicFile::create_with_mode(destination, GROUP_READABLE)
    }

    /// Starts writing a file that only its owner can read. If it replaces a file, that file's permissions are
    /// kept.
    pub fn create_private(destination: &Path) -> io::Result<AtomicFile> {
        AtomicFile::create_with_mode(destination, 0o600)
    }

    /// Starts writing a file with exactly this mode.
    #[doc(hidden)]
    pub fn create_exact(destination: &Path, mode: u32) -> io::Result<AtomicFile> {
        let new = AtomicFile::create_private(destination)?;
        new.file.set_permissions(Permissions::from_mode(mode))?;
        Ok(new)
    }

    fn create_with_mode(destination: &Path, mode: u32) -> io::Result<AtomicFile> {
        let former = std::fs::metadata(destination).ok();
        if former.as_ref().is_some_and(Metadata::is_dir) {
            return Err(io::Error::new(
                io::ErrorKind::IsADirectory,
                "this is a directory; name a file in it",
            ));
        }

        let mut lost = Vec::new();
        let (destination, partial, file) = match former {
            // A device or a pipe.
            Some(former) if !former.is_file() => {
                (destination.to_owned(), None, File::options().write(true).open(destination)?)
            }
            former => {
                let destination = resolve_symlinks(destination)?;
                let mut partial = destination.as_os_str().to_owned();
                partial.push(".partial");
                let partial = PathBuf::from(partial);

                // A replacement is private until it has the permissions of the file that it replaces.
                let file = take_partial(&partial, if former.is_some() { 0o600 } else { mode })?;
                if let Some(former) = former {
                    lost = file_access::copy(&destination, &former, &file)?;
                }

                // Falls back to the page cache if `O_DIRECT` is unsupported.
                let _ = balsa_sys::set_direct(&file, true);
                (destination, Some(partial), file)
            }
        };

        let buffer = vec![0; CHUNK_BYTES + MEMORY_ALIGN_BYTES];
        Ok(AtomicFile { destination, partial, file, written: 0, buffer, buffered: 0, finished: false, lost })
    }

    /// Returns the properties of the replaced file that the new one lacks, such as `its owner`.
    pub fn lost(&self) -> &[&'static str] {
        &self.lost
    }

    /// Syncs the file to disk and renames it to its final name.
    pub fn finish(mut self) -> io::Result<()> {
        let Some(partial) = self.partial.clone() else { return self.write_chunk() };

        balsa_sys::set_direct(&self.file, false)?; // disable `O_DIRECT`: the last chunk may be unaligned
        self.write_chunk()?;
        self.file.sync_all()?;
        std::fs::rename(partial, &self.destination)?;
        self.finished = true;

        // The rename is durable only once the directory is synced.
        let directory = self.destination.parent().filter(|directory| !directory.as_os_str().is_empty());
        match File::open(directory.unwrap_or(Path::new("."))).and_then(|directory| directory.sync_all()) {
            // A write-only directory cannot be opened, and some network file systems cannot sync a directory.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) =>
            {
                Ok(())
            }
            synced => synced,
        }
    }

    /// Returns the path of the temporary file, or `None` when writing directly to a device or a pipe.
    #[doc(hidden)]
    pub fn partial(&self) -> Option<&Path> {
        self.partial.as_deref()
    }

    /// Discards everything that was written to the temporary file.
    #[doc(hidden)]
    pub fn truncate(&mut self) -> io::Result<()> {
        (self.written, self.buffered) = (0, 0);
        self.file.set_len(0)
    }

    /// Writes the buffered chunk to the file.
    fn write_chunk(&mut self) -> io::Result<()> {
        let start = self.buffer.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
        let chunk = &self.buffer[start..start + self.buffered];
        if self.partial.is_none() {
            self.buffered = 0;
            return self.file.write_all(chunk);
        }

        match self.file.write_all_at(chunk, self.written) {
            // The file system supports `O_DIRECT`, but rejects the alignment of this write.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                balsa_sys::set_direct(&self.file, false)?;
                self.file.write_all_at(chunk, self.written)?;
            }
            done => done?,
        }
        self.written += self.buffered as u64;
        self.buffered = 0;

        if self.written.is_multiple_of(SYNC_BYTES) {
            self.file.sync_data()?;
        }
        Ok(())
    }
}

/// Follows symbolic links, and returns the path of their final target, which need not exist.
pub fn resolve_symlinks(destination: &Path) -> io::Result<PathBuf> {
    let mut destination = destination.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(named) = std::fs::read_link(&destination) else { return Ok(destination) }; // not a symbolic link
        destination = destination.parent().unwrap_or(Path::new("")).join(named);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Opens, locks and truncates the temporary file. The exclusive lock keeps two processes from interleaving
/// their writes.
fn take_partial(path: &Path, mode: u32) -> io::Result<File> {
    loop {
        let file = open_partial(path, mode)?;

        // The directory may belong to another user, who must not be able to redirect the write with a link.
        if file.metadata()?.nlink() > 1 {
            return Err(io::Error::other(format!("{} is a link to another file", path.display())));
        }

        // Fail only if another process holds the file lock. Other errors are ignored, because some file
        // systems do not support locks.
        if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK) {
            let why = format!("another process is writing {}", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }

        // Another process may have renamed the file between the open and the lock. In that case, open it
        // again.
        let named = std::fs::metadata(path);
        if named.is_ok_and(|named| named.ino() == file.metadata().map_or(0, |opened| opened.ino())) {
            file.set_len(0)?;
            // An interrupted process may have left the temporary file with wider permissions than intended.
            // Errors from resetting them are ignored, because some file systems have no permissions.
            let _ = file.set_permissions(Permissions::from_mode(file.metadata()?.mode() & mode));
            return Ok(file);
        }
    }
}

/// Opens or creates the temporary file without following a symbolic link. It is not truncated, because
/// another process may be writing it.
fn open_partial(path: &Path, mode: u32) -> io::Result<File> {
    let opened = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(mode)
        .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
        .open(path);

    opened.map_err(|error| match error.kind() {
        kind @ (io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => {
            let why = format!("{error}; its directory must be writable, to create {}", path.display());
            io::Error::new(kind, why)
        }
        _ => error,
    })
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffered == CHUNK_BYTES {
            self.write_chunk()?;
        }

        let start = self.buffer.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
        let free = &mut self.buffer[start + self.buffered..start + CHUNK_BYTES];
        let taken = bytes.len().min(free.len());
        free[..taken].copy_from_slice(&bytes[..taken]);
        self.buffered += taken;
        Ok(taken)
    }

    /// Flushing does nothing, because the file only becomes visible in [`AtomicFile::finish`].
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.as_ref().filter(|_| !self.finished) {
            let _ = std::fs::remove_file(partial); // discard the incomplete file
        }
    }
}

/// Returns whether `path` refers to standard output: `-`, `/dev/stdout`, or any other name of the same file.
pub fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-" || path.metadata().is_ok_and(|named| is_open_as(&named, io::stdout()))
}

/// Returns whether `stream` refers to the file or pipe that `file` describes.
pub fn is_open_as(file: &Metadata, stream: impl AsFd) -> bool {
    let open = stream.as_fd().try_clone_to_owned().and_then(|stream| File::from(stream).metadata());
    open.is_ok_and(|open| (file.dev(), file.ino()) == (open.dev(), open.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_appears_only_when_finished() {
        let directory = std::env::temp_dir().join(format!("whole-file-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let destination = directory.join("file");
        let names = || -> Vec<_> {
            std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
        };
        let mut given_up = AtomicFile::create(&destination).unwrap();
        given_up.write_all(b"half").unwrap();
        assert_eq!(names(), ["file.partial"]);
        assert_eq!(AtomicFile::create(&destination).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        drop(given_up);
        assert!(names().is_empty());
        for content in [b"first", b"other"] {
            let mut whole = AtomicFile::create(&destination).unwrap();
            whole.write_all(content).unwrap();
            whole.finish().unwrap();
            assert_eq!(std::fs::read(&destination).unwrap(), content);
            drop(AtomicFile::create(&destination).unwrap());
        }
        assert_eq!(names(), ["file"]);
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn contents_survive_any_length_and_write_size() {
        let directory = std::env::temp_dir().join(format!("whole-file-long-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let destination = directory.join("file");
        for length in
            [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, SYNC_BYTES as usize, 2 * SYNC_BYTES as usize + 4097]
        {
            let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut whole = AtomicFile::create(&destination).unwrap();
            for part in content.chunks(70_001) {
                whole.write_all(part).unwrap();
            }
            whole.finish().unwrap();
            assert!(std::fs::read(&destination).unwrap() == content, "{length} bytes");
        }
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn a_link_stays_and_its_file_is_replaced_with_its_permissions() {
        use std::os::unix::fs::{PermissionsExt, symlink};
        let directory = std::env::temp_dir().join(format!("whole-file-links-{}", std::process::id()));
        std::fs::create_dir_all(directory.join("far")).unwrap();
        symlink("far/next", directory.join("link")).unwrap();
        symlink("file", directory.join("far/next")).unwrap();
        let file = directory.join("far/file");
        for content in ["first", "other"] {
            let mut whole = AtomicFile::create(&directory.join("link")).unwrap();
            whole.write_all(content.as_bytes()).unwrap();
            assert!(directory.join("far/file.partial").exists());
            whole.finish().unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), content);
            assert!(directory.join("link").is_symlink() && directory.join("far/next").is_symlink());
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        }
        drop(AtomicFile::create(&file).unwrap());
        AtomicFile::create(&file).unwrap().finish().unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

        symlink("circle", directory.join("circle")).unwrap();
        assert!(AtomicFile::create(&directory.join("circle")).is_err());
        for destination in [directory.join("far"), directory.join("far/")] {
            assert_eq!(AtomicFile::create(&destination).unwrap_err().kind(), io::ErrorKind::IsADirectory);
        }
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn truncating_discards_written_and_buffered_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let destination = directory.path().join("file");
        let mut file = AtomicFile::create(&destination).unwrap();
        file.write_all(&vec![7; CHUNK_BYTES + 1]).unwrap();
        file.truncate().unwrap();
        file.write_all(b"short").unwrap();
        file.finish().unwrap();
        assert_eq!(std::fs::read(&destination).unwrap(), b"short");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_write_only_directory_takes_a_file() {
        let directory = tempfile::tempdir_in("/tmp").unwrap(); // a private TMPDIR would be out of another user's reach
        let set_mode = |mode| std::fs::set_permissions(&directory, Permissions::from_mode(mode)).unwrap();
        let destination = directory.path().join("file");
        set_mode(0o333);
        let writer = std::thread::spawn(move || {
            // Permissions do not apply to root. The call affects only this thread, and fails for other users.
            let _ = rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(65_534));
            AtomicFile::create(&destination).and_then(AtomicFile::finish)
        });
        let finished = writer.join().unwrap();
        set_mode(0o700);
        finished.unwrap();
    }

    /// Tests that a special file is written to directly instead of being replaced. Uses a pipe rather than a
    /// device, because a failing test would replace the device.
    #[test]
    fn a_pipe_stays_and_gets_the_bytes() {
        let directory = std::env::temp_dir().join(format!("whole-file-pipe-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let (pipe, link) = (directory.join("pipe"), directory.join("link"));
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        std::os::unix::fs::symlink("pipe", &link).unwrap();
        let content = vec![7; CHUNK_BYTES + 1];
        for destination in [&pipe, &link] {
            let reading = std::thread::spawn({
                let pipe = pipe.clone();
                move || std::fs::read(pipe).unwrap()
            });
            let mut whole = AtomicFile::create(destination).unwrap();
            whole.write_all(&content).unwrap();
            whole.finish().unwrap();
            assert!(reading.join().unwrap() == content);
        }
        use std::os::unix::fs::FileTypeExt;
        assert!(std::fs::metadata(&pipe).unwrap().file_type().is_fifo() && link.is_symlink());
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 2);
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::write(path("other"), "kept").unwrap();
        std::os::unix::fs::symlink(path("other"), path("a.partial")).unwrap();
        assert!(AtomicFile::create(&path("a")).is_err());
        std::fs::hard_link(path("other"), path("b.partial")).unwrap();
        assert!(AtomicFile::create(&path("b")).is_err());
        assert_eq!(std::fs::read(path("other")).unwrap(), b"kept");
    }
}
