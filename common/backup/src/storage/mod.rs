//! The operations that a destination needs from a directory or an S3 prefix.
//!
//! Readers and writers report their failures as an [`Error`] inside the [`io::Error`], so that a caller can
//! tell them from corruption.

mod directory;
mod s3;

use crate::catalog::Entry;
use crate::{Error, Location};
use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::path::PathBuf;

/// The space that an upload needs, and the space that it must leave.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Capacity {
    /// An estimate of the size of the upload, in bytes.
    pub expected_bytes: u64,
    /// The node's data directory. An upload to the same file system fails before it takes the space that the
    /// node needs.
    pub data: PathBuf,
    /// The free space to leave on the file system of `data`, in bytes.
    pub reserved_bytes: u64,
}

/// A flat collection of named files.
pub(crate) trait Storage: Debug {
    /// Lists the files, without those in subdirectories.
    fn list(&self) -> Result<Vec<Entry>, Error>;

    /// Returns whether the file `name` exists.
    fn exists(&self, name: &str) -> Result<bool, Error>;

    /// Opens a file for reading.
    fn open(&self, name: &str) -> Result<Box<dyn Read>, Error>;

    /// Creates a small file. Callers never use a name twice, because some stores forbid overwriting.
    fn put(&self, name: &str, contents: &[u8]) -> Result<(), Error>;

    /// Starts to write a file, which stays invisible until [`Upload::finish`].
    fn begin(&self, name: &str, capacity: &Capacity) -> Result<Box<dyn Upload + '_>, Error>;

    /// Discards the data of an unfinished upload, if there is any.
    fn abort(&self, name: &str, upload_id: &str) -> Result<(), Error>;

    /// Deletes a file, if it exists.
    fn delete(&self, name: &str) -> Result<(), Error>;
}

/// A file that is being written.
pub(crate) trait Upload: Write {
    /// Returns the ID with which any process can abort the upload.
    fn id(&self) -> &str;

    /// Makes the file durable and visible.
    fn finish(&mut self) -> Result<(), Error>;
}

/// Returns the storage for a directory or an S3 prefix. Does not access it yet.
pub(crate) fn open(location: &Location) -> Result<Box<dyn Storage>, Error> {
    Ok(match location {
        Location::Local(path) => Box::new(directory::Directory::new(path)),
        Location::S3 { bucket, key } => {
            Box::new(s3::Prefix::new(bucket, key, &|name| std::env::var(name).ok())?)
        }
    })
}

/// A reader that converts the errors of another one.
struct MapError<R, F>(R, F);

impl<R: Read, F: Fn(io::Error) -> Error> Read for MapError<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.0.read(buffer).map_err(&self.1)?)
    }
}
