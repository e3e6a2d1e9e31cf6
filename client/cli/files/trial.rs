//! The rollback of a single file that `--check-in-place` has not accepted.
//!
//! The undo record is on disk before the file changes, so the next process rolls back after a crash. Its name
//! is hidden and has another extension, so that neither `include *` nor `include *.conf` matches it.

use balsa_client::internal;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The extension of the copy of the last accepted file.
const PREVIOUS: &str = "balsa-previous";
/// The extension of the empty record which says that the file did not exist.
const ABSENT: &str = "balsa-absent";

/// A change to a file that is rolled back on drop, unless it was accepted.
pub(crate) struct Trial<'a> {
    file: &'a Path,
    record: PathBuf,
}

impl<'a> Trial<'a> {
    /// Records the state of a file that is about to be replaced.
    pub(crate) fn begin(file: &'a Path) -> io::Result<Trial<'a>> {
        let record = if file.try_exists()? {
            let target = file.canonicalize()?;
            let record = record_of(&target, PREVIOUS);
            copy_atomically(&target, &record)?;
            record
        } else {
            let record = std::path::absolute(record_of(file, ABSENT))?;
            File::create_new(&record)?;
            record
        };

        sync_directory_of(&record)?;
        Ok(Trial { file, record })
    }

    pub(crate) fn accept(self) -> io::Result<()> {
        fs::remove_file(&self.record)?;
        sync_directory_of(&self.record)
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        let _ = roll_back(self.file); // the next update tries again, and reports the error
    }
}

/// Undoes an unfinished trial, if there is one. If `file` is a link, that concerns its target.
pub(crate) fn roll_back(file: &Path) -> io::Result<()> {
    let target = file.canonicalize();

    let absent = record_of(file, ABSENT);
    if absent.try_exists()? {
        target.map_or(Ok(()), fs::remove_file)?;
        return fs::remove_file(absent);
    }

    let target = target.unwrap_or_else(|_| file.to_owned());
    let previous = record_of(&target, PREVIOUS);
    if previous.try_exists()? { fs::rename(previous, target) } else { Ok(()) }
}

/// Returns the path of a hidden record beside a file.
pub(crate) fn record_of(file: &Path, extension: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend(file.file_name());
    file.with_file_name(name).with_added_extension(extension)
}

/// Copies a file with its permissions and its time of modification.
fn copy_atomically(source: &Path, target: &Path) -> io::Result<()> {
    let mut copy = NamedTempFile::new_in(target.parent().expect("the path is absolute"))?;
    io::copy(&mut File::open(source)?, &mut copy)?;

    let metadata = source.metadata()?;
    copy.as_file().set_modified(metadata.modified()?)?;
    internal::copy_access(source, &metadata, copy.as_file())?;

    copy.as_file().sync_all()?;
    copy.persist(target)?;
    Ok(())
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(path.parent().expect("the path is absolute"))?.sync_all()
}
