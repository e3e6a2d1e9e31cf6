//! Reading one backup from a destination, with decryption and verification on the way.

use crate::{Ancestry, Error, ErrorKind, Keys, Location};
use age::DecryptError;
use balsa_wire::backup::{BackupAnswer, BackupError, Header, Origin, Reader, is_encrypted, mistaken};
use std::fmt;
use std::io::{self, Cursor, Read};

/// The plaintext of a backup. A read fails as soon as the backup turns out to be corrupt or truncated.
pub struct Download {
    location: Location,
    input: Box<dyn Read>,
    is_encrypted: bool,
    /// The first bytes of the plaintext, for describing a file that is not a backup.
    start: Vec<u8>,
    reader: Reader,
    failure: Option<Error>,
    /// Whether reads verify the input as a backup; see [`Download::allow_other_formats`].
    is_checked: bool,
    /// The origin of a cluster that is restored from this backup, if it is a scheduled one.
    pub origin: Option<Origin>,
}

impl Download {
    /// Starts to read the backup in `input`, which messages call `location`. An encrypted backup needs
    /// `keys`.
    pub fn new(location: Location, input: Box<dyn Read>, keys: Option<&Keys>) -> Result<Download, Error> {
        let (mut start, mut input) = peek(input).map_err(|error| read_error(&location, &error))?;

        let is_encrypted = is_encrypted(&start);
        if is_encrypted {
            let missing = || {
                Error::new(
                    ErrorKind::Key,
                    format!("{location} is encrypted, but no backup key is set (--backup-key)"),
                )
            };
            let plaintext =
                keys.ok_or_else(missing)?.decrypt(input).map_err(|error| header_error(&location, error))?;
            (start, input) = peek(Box::new(plaintext)).map_err(|error| read_error(&location, &error))?;
        }

        Ok(Download {
            location,
            input,
            is_encrypted,
            start,
            reader: Reader::default(),
            failure: None,
            is_checked: true,
            origin: None,
        })
    }

    /// Also accepts an archive or an etcd snapshot, which the caller must verify.
    pub fn allow_other_formats(&mut self) {
        self.is_checked =
            !crate::archive::is_packed(&self.start) && !balsa_wire::backup::is_etcd_database(&self.start);
    }

    /// Returns the location of the backup.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Returns whether the backup is encrypted in its destination.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Returns the error behind a failed read.
    pub fn failure(&self) -> Option<&Error> {
        self.failure.as_ref()
    }

    /// Reads the rest of the backup, and returns its header and the size of its plaintext.
    pub fn verify(&mut self) -> Result<BackupAnswer, Error> {
        if !self.is_checked {
            return Err(Error::new(
                ErrorKind::Damaged,
                format!("{}: {}", self.location, BackupError::NotABackup),
            ));
        }
        io::copy(self, &mut io::sink()).map_err(|error| read_error(&self.location, &error))?;
        self.reader.summary().map_err(|error| self.format_error(&error))
    }

    /// Reads only as far as the header, so that damage behind it does not matter.
    pub(crate) fn into_header(mut self) -> Result<(Header, Ancestry), Error> {
        // Read single bytes, so that the reader never sees the frames after the header.
        while self.reader.header().is_none() && self.read_and_check(&mut [0])? > 0 {}
        let header =
            self.reader.header().cloned().ok_or_else(|| self.format_error(&BackupError::NotABackup))?;
        Ok((header, Ancestry::from_header(self.reader.extensions())))
    }

    fn read_and_check(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        let bytes = self.input.read(buffer).map_err(|error| read_error(&self.location, &error))?;
        if !self.is_checked {
            return Ok(bytes);
        }

        // At the end of the input, the backup must be complete.
        if bytes == 0 && !buffer.is_empty() {
            self.reader.finish().map_err(|error| self.format_error(&error))?;
        } else {
            self.reader.check(&buffer[..bytes]).map_err(|error| self.format_error(&error))?;
        }
        Ok(bytes)
    }

    fn format_error(&self, error: &BackupError) -> Error {
        let kind = if matches!(error, BackupError::NewerFormat { .. }) {
            ErrorKind::Node
        } else {
            ErrorKind::Damaged
        };

        let hint = mistaken(&self.start).filter(|_| *error == BackupError::NotABackup);
        let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        Error::new(kind, format!("{}: {error}{hint}", self.location))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // A failure is final, because the backup's reader must not be used after an error.
        let read = match self.failure.clone() {
            Some(error) => Err(error),
            None => self.read_and_check(buffer),
        };
        Ok(read.inspect_err(|error| self.failure = Some(error.clone()))?)
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download").field("location", &self.location).finish_non_exhaustive()
    }
}

/// Returns the first bytes of `input`, and a reader that still yields them.
fn peek(mut input: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let start = crate::archive::read_start(&mut input)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

/// Converts the error of a read. The storage wraps its own errors, so any other error comes from decryption.
fn read_error(location: &Location, error: &io::Error) -> Error {
    Error::inside(error).unwrap_or_else(|| {
        let message = format!("{location}: the encrypted backup is damaged or cut off ({error})");
        Error::new(ErrorKind::Damaged, message)
    })
}

fn header_error(location: &Location, error: DecryptError) -> Error {
    match error {
        DecryptError::Io(error) => read_error(location, &error),
        DecryptError::NoMatchingKeys => {
            let message = format!(
                "{location} was encrypted with another backup key, or its header is damaged; add that key to the key file"
            );
            Error::new(ErrorKind::Key, message)
        }
        DecryptError::UnknownFormat => {
            Error::new(ErrorKind::Node, format!("{location} is encrypted with an unknown version of age"))
        }
        _ => Error::new(
            ErrorKind::Damaged,
            format!("{location}: the header of the encrypted backup is damaged"),
        ),
    }
}
