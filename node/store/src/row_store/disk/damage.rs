//! Damage: files that are corrupt or unreadable, as opposed to failures of the environment such as a lack of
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
#[derive(Clone, Debug, thiserror::Error)]
#[error("{} {problem}", path.display())]
pub(super) struct Damage {
    pub(super) path: PathBuf,
    problem: Problem,
}

#[derive(Clone, Debug, thiserror::Error)]
enum Problem {
    /// The file has the wrong content.
    #[error("is damaged: {0}")]
    Corrupt(String),
    /// The file is missing, or the device reports an error. Its content may be intact.
    #[error("is unreadable: {0}")]
    Unreadable(String),
}

impl Damage {
    /// Returns the error for a file with wrong content.
    pub(super) fn error(path: &Path, problem: impl ToString) -> io::Error {
        io::Error::other(Damage { path: path.to_owned(), problem: Problem::Corrupt(problem.to_string()) })
    }

    fn unreadable(path: &Path, error: &io::Error) -> io::Error {
        io::Error::other(Damage { path: path.to_owned(), problem: Problem::Unreadable(error.to_string()) })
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
        lsm_tree::Error::Io(error) if is_unreadable(&error) => Damage::unreadable(path, &error).into(),
        lsm_tree::Error::Io(error) if is_malformed(&error) => Damage::error(path, error).into(),
        lsm_tree::Error::Io(error) => {
            io::Error::new(error.kind(), format!("{}: {error}", path.display())).into()
        }
        lsm_tree::Error::ChecksumMismatch { .. } => Damage::error(path, "a checksum does not match").into(),
        error => Damage::error(path, format!("{error:?}")).into(),
    }
}

fn is_unreadable(error: &io::Error) -> bool {
    const DEVICE_ERRORS: [Errno; 6] =
        [Errno::IO, Errno::BADMSG, Errno::STALE, Errno::NXIO, Errno::NODEV, Errno::TIMEDOUT];
    error.kind() == ErrorKind::NotFound
        || Errno::from_io_error(error).is_some_and(|errno| DEVICE_ERRORS.contains(&errno))
}

fn is_malformed(error: &io::Error) -> bool {
    use ErrorKind::{InvalidData, InvalidInput, Other, UnexpectedEof};
    matches!(error.kind(), InvalidData | InvalidInput | Other | UnexpectedEof)
}

/// Compares a table file with the checksum from the manifest, which covers every byte. `after_read` gets the
/// size of each read, and may pause or fail.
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

/// Opens a file for direct I/O. The page cache would hide damage on the disk, and filling it would evict
/// useful pages.
fn open_uncached(path: &Path) -> io::Result<File> {
    let mut options = fs::OpenOptions::new();
    #[cfg(target_os = "linux")]
    std::os::unix::fs::OpenOptionsExt::custom_flags(
        &mut options,
        rustix::fs::OFlags::DIRECT.bits().cast_signed(),
    );
    options.read(true).open(path)
}

/// Returns the checksum of a whole file, as the manifest records it.
pub(super) fn hash(mut file: File, after_read: &mut dyn FnMut(usize) -> io::Result<()>) -> io::Result<u128> {
    // Direct I/O needs an aligned buffer.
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
