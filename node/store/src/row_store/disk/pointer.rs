//! The pointer file `current`, which names a keyspace's manifest `vN` and holds its checksum.
//!
//! The file contains N (u64), the XXH3-128 of the manifest (u128) and the checksum type (u8), little-endian.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

pub(super) const POINTER_FILE: &str = "current";
pub(super) const CHECKSUM_XXH3: u8 = 0;

/// Returns the content of a pointer file for this manifest.
pub(super) fn encode(id: u64, manifest: &[u8]) -> Vec<u8> {
    [&id.to_le_bytes()[..], &xxh3_128(manifest).to_le_bytes(), &[CHECKSUM_XXH3]].concat()
}

/// Verifies the checksum of a keyspace's manifest.
///
/// `lsm-tree` does not verify the checksum. A flipped bit could move a table to another level and bring old values back
/// (hazards 28 and 39).
pub(super) fn verify(keyspace: &Path) -> io::Result<()> {
    let damaged = |problem: String| io::Error::other(format!("{}: {problem}", keyspace.display()));
    let pointer = fs::read(keyspace.join(POINTER_FILE))
        .map_err(|error| damaged(format!("the file `{POINTER_FILE}` cannot be read: {error}")))?;
    let (id, checksum) = parse_pointer(&pointer).ok_or_else(|| {
        damaged(format!("the file `{POINTER_FILE}` is damaged: {}", pointer.escape_ascii()))
    })?;
    let manifest = fs::read(manifest_path(keyspace, id))
        .map_err(|error| damaged(format!("the manifest v{id} cannot be read: {error}")))?;
    if xxh3_128(&manifest) != checksum {
        return Err(damaged(format!("the manifest v{id} is damaged: the checksum does not match")));
    }
    Ok(())
}

pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

pub(super) fn manifest_path(keyspace: &Path, id: u64) -> PathBuf {
    keyspace.join(format!("v{id}"))
}

fn parse_pointer(pointer: &[u8]) -> Option<(u64, u128)> {
    let (id, rest) = pointer.split_first_chunk::<8>()?;
    let (checksum, kind) = rest.split_first_chunk::<16>()?;
    (kind == [CHECKSUM_XXH3]).then_some((u64::from_le_bytes(*id), u128::from_le_bytes(*checksum)))
}
