//! The files that only a start reads: fjall's version, journal and catalog, and the keyspace `pointer`.
//!
//! They have a few kilobytes, and never change while the row store is open. The scrub therefore compares them
//! with a copy in memory, and writes them again if they differ.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::damage::blame;
use super::directory::{KEYSPACES, keyspaces};
use super::pointer::sync_directory;

/// The file through which a damaged file is replaced. fjall ignores it.
const DRAFT: &str = "rewritten";
/// The size of the reads of a file.
const READ_BYTES: usize = 64 << 10;

/// A copy of the files, taken just after the row store was opened with them.
pub(super) struct FixedFiles {
    directory: PathBuf,
    /// The keyspace with the current rows.
    rows: PathBuf,
    files: Vec<(PathBuf, Content)>,
}

/// The content of a file. A new journal is padded with 64 MiB of zeros, which are not kept.
#[derive(PartialEq, Eq)]
struct Content {
    before_padding: Vec<u8>,
    len_bytes: u64,
}

impl FixedFiles {
    /// Reads the files of the row store in `directory`, apart from those in the keyspace `rows`.
    pub(super) fn read(directory: &Path, rows: &Path) -> lsm_tree::Result<FixedFiles> {
        let mut pending = keyspaces(directory).map_err(blame(&directory.join(KEYSPACES)))?;
        pending.retain(|keyspace| keyspace != rows);

        let is_fjalls = |path: &PathBuf| {
            path.ends_with("version") || path.ends_with("lock") || path.extension() == Some("jnl".as_ref())
        };
        pending.extend(list(directory).map_err(blame(directory))?.into_iter().filter(is_fjalls));

        let mut files = Vec::new();
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(list(&path).map_err(blame(&path))?);
            } else {
                let content = Content::read(&path).map_err(blame(&path))?;
                files.push((path, content));
            }
        }
        Ok(FixedFiles { directory: directory.to_owned(), rows: rows.to_owned(), files })
    }

    /// Writes every file again that is unreadable or has changed.
    pub(super) fn scrub(&self) -> io::Result<()> {
        for (path, content) in &self.files {
            // Without the rows, the whole volume is probably unavailable, and its mount point must stay
            // empty.
            if Content::read(path).is_ok_and(|found| found == *content) || !self.rows.try_exists()? {
                continue;
            }
            tracing::error!(file = %path.display(), "a file of the store cannot be verified, and is written again");
            self.write(path, content)?;
        }
        Ok(())
    }

    fn write(&self, path: &Path, content: &Content) -> io::Result<()> {
        let draft = self.directory.join(DRAFT);
        let mut file = File::create(&draft)?;
        file.write_all(&content.before_padding)?;
        file.set_len(content.len_bytes)?;
        file.sync_all()?;

        // The file's directories may be missing too, so create them, and sync each up to the row store's.
        let mut parents = path.ancestors().skip(1).take_while(|parent| parent.starts_with(&self.directory));
        if let Some(parent) = parents.clone().next() {
            fs::create_dir_all(parent)?;
        }
        fs::rename(draft, path)?;
        parents.try_for_each(sync_directory)
    }
}

impl Content {
    fn read(path: &Path) -> io::Result<Content> {
        let mut file = File::open(path)?;
        let mut buffer = vec![0; READ_BYTES];
        let zeros = vec![0; READ_BYTES];

        let mut content = Content { before_padding: Vec::new(), len_bytes: 0 };
        loop {
            let read = file.read(&mut buffer)?;
            if read == 0 {
                return Ok(content);
            }

            // Zeros are stored only once other bytes follow them.
            if buffer[..read] != zeros[..read] {
                content.before_padding.resize(content.len_bytes as usize, 0);
                content.before_padding.extend_from_slice(&buffer[..read]);
            }
            content.len_bytes += read as u64;
        }
    }
}

fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}
