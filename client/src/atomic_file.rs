//! A file that appears only when it is complete.
//!
//! A node's log may be on the same disk, and its next sync would wait for the writes that are queued there. So the file is
//! written in small pieces, past the page cache (`O_DIRECT`, open(2)), which would collect them and write them all at once.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The size of one write to the disk, in bytes.
const PIECE_BYTES: usize = 128 << 10;
/// How many bytes are written between two syncs, so that the last one is short even if the page cache is used.
const SYNC_BYTES: u64 = 1 << 20;
/// The alignment in memory, in bytes, that writes past the page cache need; enough for any disk.
const MEMORY_ALIGN_BYTES: usize = 4096;
/// How many links may lead to a file: as many as Linux follows.
const LINKS_MAX: usize = 40;

/// A file that is being written as `NAME.partial` until [`AtomicFile::finish`] renames it to `NAME`. If it is dropped
/// before, it is deleted, and a former file of that name stays as it was. If `NAME` is a link, so does the link: all this
/// happens to the file that it leads to.
///
/// Nothing may take the place of a device or a pipe, such as `/dev/null` or a shell's `>(command)`. They are written as the
/// bytes come.
#[derive(Debug)]
pub struct AtomicFile {
    place: PathBuf,
    /// `None`: this is a device or a pipe.
    partial: Option<PathBuf>,
    file: File,
    /// Bytes in the file.
    written: u64,
    /// Room for an aligned piece.
    memory: Vec<u8>,
    /// How many bytes of the next piece are in `memory`.
    gathered: usize,
    finished: bool,
}

impl AtomicFile {
    /// Starts a file that will be at `place`.
    pub fn create(place: &Path) -> io::Result<AtomicFile> {
        AtomicFile::create_with_mode(place, 0o666)
    }

    /// Starts a file that only its owner can read. A file that it replaces keeps its permissions.
    pub fn create_private(place: &Path) -> io::Result<AtomicFile> {
        AtomicFile::create_with_mode(place, 0o600)
    }

    fn create_with_mode(place: &Path, mode: u32) -> io::Result<AtomicFile> {
        let former = std::fs::metadata(place).ok();
        if former.as_ref().is_some_and(Metadata::is_dir) {
            return Err(io::Error::new(
                io::ErrorKind::IsADirectory,
                "this is a directory; name a file in it",
            ));
        }
        let (place, partial, file) = match former {
            Some(former) if !former.is_file() => {
                (place.to_owned(), None, File::options().write(true).open(place)?)
            }
            former => {
                let place = behind_links(place)?;
                let mut partial = place.as_os_str().to_owned();
                partial.push(".partial");
                let partial = PathBuf::from(partial);
                let file = take_partial(&partial, mode)?;
                if let Some(former) = former {
                    file.set_permissions(former.permissions())?; // who could not read it before still cannot
                }
                let _ = balsa_background::set_direct(&file, true); // if the file system cannot do that, the page cache is used
                (place, Some(partial), file)
            }
        };
        let memory = vec![0; PIECE_BYTES + MEMORY_ALIGN_BYTES];
        Ok(AtomicFile { place, partial, file, written: 0, memory, gathered: 0, finished: false })
    }

    /// Completes the file: syncs it to the disk and renames it.
    pub fn finish(mut self) -> io::Result<()> {
        let Some(partial) = self.partial.clone() else { return self.write_piece() };
        balsa_background::set_direct(&self.file, false)?; // the last piece may have any length
        self.write_piece()?;
        self.file.sync_all()?;
        std::fs::rename(partial, &self.place)?;
        self.finished = true;
        let folder = self.place.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
    }

    /// Writes the piece in `memory`.
    fn write_piece(&mut self) -> io::Result<()> {
        let start = self.memory.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
        let piece = &self.memory[start..start + self.gathered];
        if self.partial.is_none() {
            self.gathered = 0;
            return self.file.write_all(piece);
        }
        match self.file.write_all_at(piece, self.written) {
            // The file system allows `O_DIRECT`, but not with this alignment.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                balsa_background::set_direct(&self.file, false)?;
                self.file.write_all_at(piece, self.written)?;
            }
            done => done?,
        }
        self.written += self.gathered as u64;
        self.gathered = 0;
        if self.written.is_multiple_of(SYNC_BYTES) {
            self.file.sync_data()?;
        }
        Ok(())
    }
}

/// Where the file itself is, or will be, if links lead to it.
fn behind_links(place: &Path) -> io::Result<PathBuf> {
    let mut place = place.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(named) = std::fs::read_link(&place) else { return Ok(place) }; // it is no link
        place = place.parent().unwrap_or(Path::new("")).join(named);
    }
    Err(io::Error::other("too many links lead to this"))
}

/// Opens the partial file, empty, for this process alone: two writers would make a mixture.
fn take_partial(path: &Path, mode: u32) -> io::Result<File> {
    use rustix::fs::{FlockOperation, flock};
    loop {
        let file = File::options().create(true).truncate(false).write(true).mode(mode).open(path)?;
        // A file system may have no locks; then go on without.
        if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK) {
            let why = format!("another process is writing {}", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        // Another process may have renamed it before the lock was taken.
        let named = std::fs::metadata(path);
        if named.is_ok_and(|named| named.ino() == file.metadata().map_or(0, |opened| opened.ino())) {
            file.set_len(0)?;
            // An interrupted process may have left it with wider permissions. Some file systems have none to change.
            let _ = file.set_permissions(Permissions::from_mode(file.metadata()?.mode() & mode));
            return Ok(file);
        }
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.gathered == PIECE_BYTES {
            self.write_piece()?;
        }
        let start = self.memory.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
        let room = &mut self.memory[start + self.gathered..start + PIECE_BYTES];
        let taken = bytes.len().min(room.len());
        room[..taken].copy_from_slice(&bytes[..taken]);
        self.gathered += taken;
        Ok(taken)
    }

    /// Does nothing: nobody reads the file before it is complete.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.as_ref().filter(|_| !self.finished) {
            let _ = std::fs::remove_file(partial); // an incomplete file is of no use
        }
    }
}

/// Whether this is standard output: `-`, `/dev/stdout`, or any other name of the same file.
pub fn is_stdout(path: &Path) -> bool {
    let open = || File::from(io::stdout().as_fd().try_clone_to_owned()?).metadata();
    let (named, open) = (path.metadata(), open());
    let is_same = named
        .is_ok_and(|named| open.is_ok_and(|open| (named.dev(), named.ino()) == (open.dev(), open.ino())));
    path.as_os_str() == "-" || is_same
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_complete_or_not_there() {
        let folder = std::env::temp_dir().join(format!("whole-file-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let place = folder.join("file");
        let names = || -> Vec<_> {
            std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().file_name()).collect()
        };
        let mut given_up = AtomicFile::create(&place).unwrap();
        given_up.write_all(b"half").unwrap();
        assert_eq!(names(), ["file.partial"]);
        assert_eq!(AtomicFile::create(&place).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        drop(given_up);
        assert!(names().is_empty());
        for content in [b"first", b"other"] {
            let mut whole = AtomicFile::create(&place).unwrap();
            whole.write_all(content).unwrap();
            whole.finish().unwrap();
            assert_eq!(std::fs::read(&place).unwrap(), content);
            drop(AtomicFile::create(&place).unwrap());
        }
        assert_eq!(names(), ["file"]);
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn all_of_it_is_there_however_long_it_is_and_however_it_came() {
        let folder = std::env::temp_dir().join(format!("whole-file-long-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let place = folder.join("file");
        for length in
            [0, 1, PIECE_BYTES, PIECE_BYTES + 1, SYNC_BYTES as usize, 2 * SYNC_BYTES as usize + 4097]
        {
            let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut whole = AtomicFile::create(&place).unwrap();
            for part in content.chunks(70_001) {
                whole.write_all(part).unwrap();
            }
            whole.finish().unwrap();
            assert!(std::fs::read(&place).unwrap() == content, "{length} bytes");
        }
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_link_stays_and_its_file_is_replaced_with_its_permissions() {
        use std::os::unix::fs::{PermissionsExt, symlink};
        let folder = std::env::temp_dir().join(format!("whole-file-links-{}", std::process::id()));
        std::fs::create_dir_all(folder.join("far")).unwrap();
        symlink("far/next", folder.join("link")).unwrap();
        symlink("file", folder.join("far/next")).unwrap();
        let file = folder.join("far/file");
        for content in ["first", "other"] {
            let mut whole = AtomicFile::create(&folder.join("link")).unwrap();
            whole.write_all(content.as_bytes()).unwrap();
            assert!(folder.join("far/file.partial").exists());
            whole.finish().unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), content);
            assert!(folder.join("link").is_symlink() && folder.join("far/next").is_symlink());
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        }
        drop(AtomicFile::create(&file).unwrap());
        AtomicFile::create(&file).unwrap().finish().unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

        symlink("circle", folder.join("circle")).unwrap();
        assert!(AtomicFile::create(&folder.join("circle")).is_err());
        for place in [folder.join("far"), folder.join("far/")] {
            assert_eq!(AtomicFile::create(&place).unwrap_err().kind(), io::ErrorKind::IsADirectory);
        }
        std::fs::remove_dir_all(&folder).unwrap();
    }

    /// With a pipe, since a test that fails would replace a device.
    #[test]
    fn a_pipe_stays_and_gets_the_bytes() {
        let folder = std::env::temp_dir().join(format!("whole-file-pipe-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let (pipe, link) = (folder.join("pipe"), folder.join("link"));
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        std::os::unix::fs::symlink("pipe", &link).unwrap();
        let content = vec![7; PIECE_BYTES + 1];
        for place in [&pipe, &link] {
            let reading = std::thread::spawn({
                let pipe = pipe.clone();
                move || std::fs::read(pipe).unwrap()
            });
            let mut whole = AtomicFile::create(place).unwrap();
            whole.write_all(&content).unwrap();
            whole.finish().unwrap();
            assert!(reading.join().unwrap() == content);
        }
        use std::os::unix::fs::FileTypeExt;
        assert!(std::fs::metadata(&pipe).unwrap().file_type().is_fifo() && link.is_symlink());
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 2);
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
