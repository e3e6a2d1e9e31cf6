//! Damage: files that are corrupt, missing or unreadable, as opposed to failures of the environment such as a lack of
//! permissions or file descriptors.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use xxhash_rust::xxh3::Xxh3;

/// The size of the reads that verify a file.
const READ_BYTES: usize = 256 << 10;
/// The buffer alignment that direct I/O needs.
const ALIGNMENT: usize = 4 << 10;

/// A damaged file. It travels through `lsm-tree`'s iterators inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged: {problem}", path.display())]
pub(super) struct Damage {
    pub(super) path: PathBuf,
    pub(super) problem: String,
}

impl Damage {
    /// Returns the error for a file with wrong content.
    pub(super) fn error(path: &Path, problem: impl ToString) -> io::Error {
        io::Error::other(Damage { path: path.to_owned(), problem: problem.to_string() })
    }

    /// Returns the damage that `error` reports, if any.
    pub(super) fn of(error: &io::Error) -> Option<&Damage> {
        error.get_ref()?.downcast_ref()
    }
}

/// Returns a function that converts a failed read of `path` to a [`Damage`], unless the file is not to blame.
pub(super) fn blame<E: Into<lsm_tree::Error>>(path: &Path) -> impl Fn(E) -> lsm_tree::Error {
    move |error| match error.into() {
        lsm_tree::Error::Io(error) if Damage::of(&error).is_some() => error.into(),
        lsm_tree::Error::Io(error) if is_environmental(&error) => {
            io::Error::new(error.kind(), format!("{}: {error}", path.display())).into()
        }
        lsm_tree::Error::Io(error) => Damage::error(path, error).into(),
        lsm_tree::Error::ChecksumMismatch { .. } => Damage::error(path, "a checksum does not match").into(),
        error => Damage::error(path, format!("{error:?}")).into(),
    }
}

fn is_environmental(error: &io::Error) -> bool {
    use ErrorKind::{InvalidData, InvalidInput, NotFound, Other, UnexpectedEof};
    let is_bad_sector = matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG));
    !is_bad_sector && !matches!(error.kind(), InvalidData | InvalidInput | NotFound | Other | UnexpectedEof)
}

/// Compares a table file with the checksum from the manifest, which covers every byte. `after_read` gets the size of each
/// read, and may pause or fail.
pub(super) fn verify_table(
    path: &Path,
    checksum: u128,
    after_read: &mut dyn FnMut(usize) -> io::Result<()>,
) -> lsm_tree::Result<()> {
    // Some file systems reject direct I/O, so only a buffered read can prove damage by failing.
    let found = open_uncached(path)
        .and_then(|file| hash(file, after_read))
        .or_else(|_| hash(File::open(path)?, after_read))
        .map_err(blame(path))?;
    if found == checksum { Ok(()) } else { Err(Damage::error(path, "its checksum does not match").into()) }
}

/// Opens a file for direct I/O. The page cache would hide damage on the disk, and filling it would evict useful pages.
fn open_uncached(path: &Path) -> io::Result<File> {
    let mut options = fs::OpenOptions::new();
    #[cfg(target_os = "linux")]
    std::os::unix::fs::OpenOptionsExt::custom_flags(
        &mut options,
        rustix::fs::OFlags::DIRECT.bits().cast_signed(),
    );
    options.read(true).open(path)
}

fn hash(mut file: File, after_read: &mut dyn FnMut(usize) -> io::Result<()>) -> io::Result<u128> {
    let mut buffer = vec![0; READ_BYTES + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut buffer[start..start + READ_BYTES];
    let mut hasher = Xxh3::new();
    let mut left = file.metadata()?.len();
    while left > 0 {
        let read = file.read(buffer)?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        hasher.update(&buffer[..read]);
        left = left.saturating_sub(read as u64);
        after_read(read)?;
    }
    Ok(hasher.digest128())
}
