//! The node's copy of the cluster key, and whether it speaks only with nodes that have it.
//!
//! With its copy, a node goes on if its settings lose the key, so that no change of settings parts members.

use super::identity;
use balsa_log::{Folder, durable_file};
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

/// The path of the copy, if there is one.
pub fn copy_in(folder: &Path) -> Option<PathBuf> {
    Some(folder.join(COPY)).filter(|copy| copy.exists())
}

/// Keeps a copy, as [`durable_file::write`] would, but one that only this user can read.
pub fn save(folder: &Folder, file: &[u8]) -> io::Result<()> {
    let (path, new) = (folder.path.join(COPY), folder.path.join(format!("{COPY}.new")));
    let _ = fs::remove_file(&new); // left by a crash, or not there
    let mut copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    copy.write_all(file)?;
    copy.sync_all()?;
    fs::rename(&new, &path)?;
    folder.disk.sync_dir(&folder.path)
}

/// Whether this node speaks only with nodes that have a key. One with a blank disk does so from its first moment.
pub fn is_closed(folder: &Path) -> bool {
    folder.join(CLOSED).exists() || !folder.join(identity::FILE).exists()
}

/// Records that, for good.
pub fn close(folder: &Folder) -> io::Result<()> {
    durable_file::write(folder, CLOSED, b"")
}
