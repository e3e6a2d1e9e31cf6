//! Backups: streaming one from a node with incremental verification, and verifying a backup file.

use crate::Client;
use crate::connections::describe;
use crate::error::{Cause, ReadError};
use crate::lineage::keep_replaced;
use crate::transport::{Retry, plain};
use balsa_wire::backup::{BackupAnswer, BackupError, Header, Reader, Totals};
use bytes::Bytes;
use reqwest::Method;
use rustix::fs::{FileType, OFlags, Stat, fcntl_getfl, fstat};
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// How long a backup stream may deliver no data before it fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The buffer size for reading a backup file.
const READ_BYTES: usize = 1 << 20;

/// A backup that is being streamed from a node. Dropping it aborts the transfer.
#[derive(Debug)]
pub struct Backup {
    response: reqwest::Response,
    endpoint: String,
    reader: Reader,
    header: Header,
    /// The bytes that were read to parse the backup's header. The first call to [`Backup::next`] returns
    /// them.
    first: Option<Bytes>,
}

impl Client {
    /// Starts a backup of the whole cluster state, at least as recent as this call. Resolves when the
    /// backup's header has arrived. After that, failures are not retried.
    pub async fn backup(&self) -> Result<Backup, ReadError> {
        let request = plain(Method::GET, "/v1/backup".to_owned(), Retry::Idempotent);
        let opened = self.transport().open(&request, self.timeout()).await;
        let (mut response, endpoint) = opened.map_err(|cause| ReadError { cause })?;

        // Read until the header is complete. The bytes are kept, because they are part of the backup.
        let mut reader = Reader::default();
        let mut first = Vec::new();
        loop {
            let Some(bytes) = next_bytes(&mut response, &endpoint).await? else {
                reader.finish().map_err(|error| foreign(&endpoint, &error))?;
                return Err(foreign(&endpoint, &"a backup without a header"));
            };
            first.extend_from_slice(&bytes);
            if let Some(header) = reader.check(&bytes).map_err(|error| foreign(&endpoint, &error))? {
                return Ok(Backup { response, endpoint, reader, header, first: Some(first.into()) });
            }
        }
    }
}

impl Backup {
    /// Returns the backup's header, which describes its contents.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Checks that this backup may replace the file at `path`; see [`prepare_to_replace`].
    pub fn prepare_to_replace(&self, path: &Path) -> io::Result<()> {
        prepare_to_replace(path, &self.reader)
    }

    /// Returns the number of backup bytes received so far.
    pub fn arrived_bytes(&self) -> u64 {
        self.reader.taken()
    }

    /// Returns the backup's next chunk, verified as far as possible, or `None` once the backup is complete
    /// and valid.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }

        match next_bytes(&mut self.response, &self.endpoint).await? {
            Some(bytes) => {
                self.reader.check(&bytes).map_err(|error| foreign(&self.endpoint, &error))?;
                Ok(Some(bytes))
            }
            // The end of the stream is an error unless the backup is complete.
            None => self.totals().map(|_| None),
        }
    }

    fn totals(&self) -> Result<Totals, ReadError> {
        self.reader.finish().map_err(|error| foreign(&self.endpoint, &error))
    }
}

async fn next_bytes(response: &mut reqwest::Response, endpoint: &str) -> Result<Option<Bytes>, ReadError> {
    let no_response =
        |error: String| ReadError { cause: Cause::NoAnswer { endpoint: endpoint.to_owned(), error } };
    match tokio::time::timeout(STALL_TIMEOUT, response.chunk()).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error)) => {
            Err(no_response(format!("the connection broke during the backup: {}", describe(&error))))
        }
        Err(_) => Err(no_response(format!("the backup stream stalled for {STALL_TIMEOUT:?}"))),
    }
}

/// Returns the error for an endpoint that sends an invalid backup.
fn foreign(endpoint: &str, what: &dyn std::fmt::Display) -> ReadError {
    ReadError { cause: Cause::Foreign { endpoint: endpoint.to_owned(), what: what.to_string() } }
}

/// Checks that a backup which is written to standard output could be restored. The error is a message for the
/// user.
pub fn check_stdout() -> Result<(), &'static str> {
    // A terminal also rewrites line breaks, which corrupts the output of `ssh -t HOST balsa backup - > FILE`.
    if io::stdout().is_terminal() {
        return Err(
            "standard output is a terminal; redirect it or name a file, and do not pass -t to ssh, docker or kubectl",
        );
    }

    let appends = fcntl_getfl(io::stdout()).is_ok_and(|flags| flags.contains(OFlags::APPEND));
    let has_data = |file: Stat| FileType::from_raw_mode(file.st_mode).is_file() && file.st_size > 0;
    if appends && fstat(io::stdout()).is_ok_and(has_data) {
        return Err(
            "standard output is a file that is not empty, and an appended backup cannot be restored; use > instead of >>",
        );
    }
    Ok(())
}

/// Fails unless the file at `path` may be replaced by the backup whose header `new` has read. It must be
/// missing, empty, or a backup of the same cluster or of an ancestor. An ancestor's is kept as `PATH.CLUSTER`.
pub fn prepare_to_replace(path: &Path, new: &Reader) -> io::Result<()> {
    let has_data = path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
    let Some(header) = new.header().filter(|_| has_data) else { return Ok(()) };

    let advice = "move it away, or name another file";
    let Some(old) = read_header(path)? else {
        return Err(io::Error::other(format!(
            "this file is not a readable backup, so it is not replaced; {advice}"
        )));
    };

    if old.cluster == header.cluster {
        Ok(())
    } else if new.extensions().ancestors.contains(&old.cluster) {
        // An earlier attempt may have linked this file already.
        let copy = path.with_added_extension(&old.cluster);
        if copy.exists() && copy.metadata()?.ino() != path.metadata()?.ino() {
            let copy = copy.display();
            return Err(io::Error::other(format!(
                "this backup cannot be kept as {copy}, which exists; {advice}"
            )));
        }
        keep_replaced(path, &copy)
    } else {
        Err(io::Error::other(format!(
            "this is a backup of cluster {}, which the running cluster {} does not continue; restore it, or {advice}",
            old.cluster.escape_debug(),
            header.cluster
        )))
    }
}

/// Returns the header of a backup file, or `None` if the file does not begin with an intact one.
fn read_header(path: &Path) -> io::Result<Option<Header>> {
    let mut start = Vec::new();
    File::open(path)?.take(READ_BYTES as u64).read_to_end(&mut start)?;

    // Damage after the header is no reason to keep the file.
    let mut reader = Reader::default();
    let _ = reader.check(&start);
    Ok(reader.header().cloned())
}

/// The reason why a backup file failed verification.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The file cannot be read.
    #[error(transparent)]
    Unreadable(io::Error),
    /// The file is not a complete and valid backup.
    #[error(transparent)]
    Bad(BackupError),
}

/// Verifies a whole backup file offline, and returns its header and size.
pub fn verify(file: &Path) -> Result<BackupAnswer, VerifyError> {
    verify_from(File::open(file).map_err(VerifyError::Unreadable)?)
}

/// Verifies a whole backup from any reader, and returns its header and size.
pub fn verify_from(mut file: impl io::Read) -> Result<BackupAnswer, VerifyError> {
    let mut reader = Reader::default();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let bytes = match file.read(&mut buffer).map_err(VerifyError::Unreadable)? {
            0 => break,
            bytes => &buffer[..bytes],
        };
        reader.check(bytes).map_err(VerifyError::Bad)?;
    }
    reader.summary().map_err(VerifyError::Bad)
}
