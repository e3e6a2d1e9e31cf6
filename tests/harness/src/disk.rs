//! Checks the disk on which a test runs, and measures how much space is used.
//!
//! A test of speed or durability proves nothing if its disk is in memory.

use crate::binary;
use crate::failure::{Context, Outcome, ensure};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The file systems that Linux keeps in memory.
const IN_MEMORY: [(u64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];

/// Fails if the nodes' data would be in memory.
pub fn require_real() -> Outcome<()> {
    let folder = binary::scratch()?;
    let kind = rustix::fs::statfs(&folder).context(format!("inspect {}", folder.display()))?.f_type;
    let in_memory = IN_MEMORY.iter().find(|(magic, _)| u64::try_from(kind).is_ok_and(|kind| kind == *magic));
    ensure(in_memory.is_none(), || {
        format!(
            "{} is on {}, so the results would be meaningless: set CARGO_TARGET_DIR to a directory on a real disk",
            folder.display(),
            in_memory.map_or("", |(_, name)| name)
        )
    })
}

/// Returns the disk space used by a directory, in bytes. Files may disappear while this runs.
pub fn taken_bytes(folder: &Path) -> Outcome<u64> {
    let gone = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    let what = || format!("inspect {}", folder.display());
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder).context(what())? {
        let entry = entry.context(what())?;
        match entry.metadata() {
            Err(error) if gone(&error) => {}
            Err(error) => return Err(error).context(what()),
            Ok(metadata) if metadata.is_dir() => match taken_bytes(&entry.path()) {
                Err(_) if !entry.path().exists() => {}
                below => bytes += below?,
            },
            Ok(metadata) => bytes += metadata.blocks() * 512,
        }
    }
    Ok(bytes)
}
