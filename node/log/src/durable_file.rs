//! Atomic, durable writes of small files. A crash leaves either the old contents or the new ones, never a
//! mix.

use crate::DiskDir;
use std::io;

const BYTES_MAX: u64 = 16 << 20;

/// Atomically creates or replaces the file `name`, by writing a temporary file and renaming it. The file is
/// durable on return.
pub fn write(dir: &DiskDir, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = dir.path.join(name);
    let temporary = dir.path.join(format!("{name}.new"));

    // A crash may have left the temporary file of an earlier write.
    dir.disk.create_dir_all(&dir.path)?;
    if dir.disk.exists(&temporary)? {
        dir.disk.remove(&temporary)?;
    }

    // Sync before renaming, or a power loss could keep the new name without the contents.
    let file = dir.disk.create(&temporary)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;

    dir.disk.rename(&temporary, &path)?;
    dir.disk.sync_dir(&dir.path)
}

/// Reads the whole file `name`, or returns `None` if it does not exist. A file larger than 16 MiB is an
/// error.
pub fn read(dir: &DiskDir, name: &str) -> io::Result<Option<Vec<u8>>> {
    let path = dir.path.join(name);
    if !dir.disk.exists(&path)? {
        return Ok(None);
    }

    let file = dir.disk.open(&path)?;
    let len = file.len_bytes()?;
    if len > BYTES_MAX {
        return Err(io::Error::other(format!(
            "{name} has {len} bytes, which exceeds the limit of {BYTES_MAX}"
        )));
    }

    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}
