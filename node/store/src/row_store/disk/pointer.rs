//! The pointer file `current`, which names a keyspace's manifest `vN` and holds its checksum.
//!
//! The file contains N (u64), the XXH3-128 of the manifest (u128) and the checksum type (u8), little-endian.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

use super::damage::{Damage, blame};

pub(super) const POINTER_FILE: &str = "current";
pub(super) const CHECKSUM_XXH3: u8 = 0;

/// Returns the content of a pointer file for this manifest.
pub(super) fn encode(id: u64, manifest: &[u8]) -> Vec<u8> {
    [&id.to_le_bytes()[..], &xxh3_128(manifest).to_le_bytes(), &[CHECKSUM_XXH3]].concat()
}

/// Verifies the checksum of a keyspace's manifest, and returns the manifest's path.
///
/// `lsm-tree` does not verify the checksum. A flipped bit could move a table to another level and bring old
/// values back (hazards 28 and 39).
pub(super) fn verify(keyspace: &Path) -> lsm_tree::Result<PathBuf> {
    let path = keyspace.join(POINTER_FILE);
    let pointer = fs::read(&path).map_err(blame(&path))?;
    let (id, checksum) =
        parse_pointer(&pointer).ok_or_else(|| Damage::error(&path, pointer.escape_ascii()))?;

    let manifest = manifest_path(keyspace, id);
    if xxh3_128(&fs::read(&manifest).map_err(blame(&manifest))?) != checksum {
        let problem = format!("it does not match the checksum in {}", path.display());
        return Err(Damage::error(&manifest, problem).into());
    }
    Ok(manifest)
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
