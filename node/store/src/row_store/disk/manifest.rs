//! The manifest: the file that lists the tables of each level.
//!
//! The format is that of `lsm-tree` 3, which reads the manifest at each start. A keyspace has a manifest `vN`
//! and a [pointer file](super::pointer). Renaming a new pointer over the old one is the commit point of every
//! change.

use std::fs::{self, File};
use std::io::{self, Cursor, Read, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf, TryGetError};
use lsm_tree::file::TABLES_FOLDER;

use super::damage::verify_table;
use super::pointer::{self, CHECKSUM_XXH3, POINTER_FILE, manifest_path, sync_directory};
use super::table_writer::TableFiles;
use super::version::{LAST_LEVEL, Run, Version};

const FORMAT_VERSION: u8 = 3;
const TREE_TYPE_STANDARD: u8 = 0;
const LEVEL_COUNT: u8 = LAST_LEVEL as u8 + 1;

/// A manifest and its pointer file that are written, but not committed. Dropping this value removes both
/// files.
pub(super) struct PendingManifest {
    id: u64,
    keyspace: PathBuf,
    /// The manifest file and the pointer file, until they are committed.
    files: Vec<File>,
}

impl PendingManifest {
    /// Writes the manifest for a version of the tree. This allocates all the disk space that committing the
    /// manifest needs.
    pub(super) fn write(version: &Version) -> io::Result<Self> {
        let id = version.files().next_manifest_id();
        let manifest = encode(version)?;
        let pointer = pointer::encode(id, &manifest);

        let mut pending = Self { id, keyspace: version.files().keyspace().to_owned(), files: Vec::new() };
        for (path, content) in pending.paths().into_iter().zip([manifest, pointer]) {
            // Register the file even if writing it fails, so that dropping `pending` removes it.
            let mut file = File::create(path)?;
            let written = file.write_all(&content);
            pending.files.push(file);
            written?;
        }
        Ok(pending)
    }

    /// Makes this the current manifest, durably, and returns its ID.
    ///
    /// `on_visible` runs as soon as a restart may find the new manifest. An error after that point is never
    /// reported as a full disk, because the caller must not assume that nothing has changed.
    pub(super) fn commit(mut self, on_visible: impl FnOnce()) -> io::Result<u64> {
        self.files.iter().try_for_each(File::sync_all)?;
        sync_directory(&self.keyspace)?;

        // This is the commit point. From here on, dropping `self` must not remove the files.
        let [_, pointer] = self.paths();
        fs::rename(pointer, self.keyspace.join(POINTER_FILE))?;
        self.files.clear();
        on_visible();

        sync_directory(&self.keyspace).map_err(io::Error::other)?;
        Ok(self.id)
    }

    /// Returns the paths of the uncommitted manifest and pointer file. Both names start with `v`, so
    /// `lsm-tree` removes the files at the next start if the process is killed.
    fn paths(&self) -> [PathBuf; 2] {
        let manifest = manifest_path(&self.keyspace, self.id);
        [manifest.clone(), manifest.with_extension(POINTER_FILE)]
    }
}

impl Drop for PendingManifest {
    fn drop(&mut self) {
        for path in self.paths().iter().take(self.files.len()) {
            // If removing the uncommitted file fails, the row store removes it at the next start.
            let _ = fs::remove_file(path);
        }
    }
}

/// Removes a manifest that has been replaced.
pub(super) fn remove(files: &TableFiles, id: u64) {
    // If removing the old manifest fails, the next start removes it.
    let _ = fs::remove_file(manifest_path(files.keyspace(), id));
}

/// Verifies a keyspace's manifest and all its tables. This names the damaged file of a keyspace that
/// `lsm-tree` cannot open.
pub(super) fn verify_all(keyspace: &Path) -> lsm_tree::Result<()> {
    let path = pointer::verify(keyspace)?;
    let archive = sfa::Reader::new(&path)?;
    let mut section = Vec::new();
    archive
        .toc()
        .section(b"tables")
        .ok_or(lsm_tree::Error::Unrecoverable)?
        .buf_reader(&path)?
        .read_to_end(&mut section)?;

    for (id, checksum) in decode_tables(&section).map_err(io::Error::other)? {
        verify_table(&keyspace.join(TABLES_FOLDER).join(id.to_string()), checksum, &mut |_| Ok(()))?;
    }
    Ok(())
}

/// Returns the ID and the checksum of each table in a manifest's section `tables`.
fn decode_tables(mut section: &[u8]) -> Result<Vec<(u64, u128)>, TryGetError> {
    let mut tables = Vec::new();
    for _level in 0..section.try_get_u8()? {
        for _run in 0..section.try_get_u8()? {
            for _table in 0..section.try_get_u32_le()? {
                let id = section.try_get_u64_le()?;
                let _checksum_type = section.try_get_u8()?;
                let checksum = section.try_get_u128_le()?;
                let _seqno = section.try_get_u64_le()?;
                tables.push((id, checksum));
            }
        }
    }
    Ok(tables)
}

fn encode(version: &Version) -> io::Result<Vec<u8>> {
    let mut tables = vec![LEVEL_COUNT];
    encode_level(&mut tables, version.level_0());
    for run in version.deeper() {
        encode_level(&mut tables, if run.is_empty() { &[] } else { std::slice::from_ref(run) });
    }

    let none = 0u32.to_le_bytes();
    let sections: [(&str, &[u8]); 7] = [
        ("format_version", &[FORMAT_VERSION]),
        ("tree_type", &[TREE_TYPE_STANDARD]),
        ("level_count", &[LEVEL_COUNT]),
        ("filter_hash_type", &[CHECKSUM_XXH3]),
        ("tables", &tables),
        ("blob_files", &none),
        ("blob_gc_stats", &none),
    ];

    let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
    for (name, content) in sections {
        archive.start(name)?;
        archive.write_all(content)?;
    }
    Ok(archive.into_inner().map_err(io::Error::other)?.into_inner())
}

fn encode_level(out: &mut Vec<u8>, runs: &[Run]) {
    out.push(u8::try_from(runs.len()).expect("ingestion limits the runs of level 0"));
    for run in runs {
        out.extend(u32::try_from(run.len()).expect("a run has fewer than 2^32 tables").to_le_bytes());
        for table in run {
            out.extend(table.id().to_le_bytes());
            out.push(CHECKSUM_XXH3);
            out.extend(table.checksum().into_u128().to_le_bytes());
            out.extend(table.global_seqno().to_le_bytes());
        }
    }
}
