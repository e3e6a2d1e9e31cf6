//! The copy of the cluster key in the data directory, and the marker file that makes TLS mandatory for peers.
//!
//! A node falls back to the copy if the key disappears from its settings, so a configuration mistake cannot
//! cut it off from the other members.

use super::identity;
use balsa_log::{DiskDir, durable_file};
use balsa_tls::ClusterKeys;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const COPY: &str = "cluster.key";
const CLOSED: &str = "peers-have-key";

/// An error from reading or parsing a cluster key file.
#[derive(Debug, thiserror::Error)]
#[error("cluster_key is {}: {error}", path.display())]
pub struct KeyFileError {
    path: PathBuf,
    error: io::Error,
}

/// Reads a key file, and returns its contents together with the parsed keys.
pub fn read(path: &Path) -> Result<(Vec<u8>, ClusterKeys), KeyFileError> {
    let failed = |error| KeyFileError { path: path.to_owned(), error };
    let file = fs::read(path).map_err(failed)?;
    let keys = ClusterKeys::parse(&file).map_err(io::Error::other).map_err(failed)?;
    Ok((file, keys))
}

/// Returns the path of the cluster key's copy in the data directory `data`, if the copy exists.
pub fn copy_in(data: &Path) -> Option<PathBuf> {
    Some(data.join(COPY)).filter(|copy| copy.exists())
}

/// Saves a copy of the cluster key file atomically and durably, readable only by this user.
pub fn save(dir: &DiskDir, file: &[u8]) -> io::Result<()> {
    let path = dir.path.join(COPY);
    let new = dir.path.join(format!("{COPY}.new"));
    let _ = fs::remove_file(&new); // a crash may have left this temporary file behind

    let mut copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    copy.write_all(file)?;
    copy.sync_all()?;

    fs::rename(&new, &path)?;
    dir.disk.sync_dir(&dir.path)
}

/// Returns whether the node rejects peers that do not have the cluster key. A node with an empty data
/// directory does so from the start.
pub fn is_closed(data: &Path) -> bool {
    data.join(CLOSED).exists() || !data.join(identity::FILE).exists()
}

/// Records permanently that the node rejects peers without the cluster key.
pub fn close(dir: &DiskDir) -> io::Result<()> {
    durable_file::write(dir, CLOSED, b"")
}
