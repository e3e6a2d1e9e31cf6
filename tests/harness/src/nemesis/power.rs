//! Simulates a power loss for a killed process by undoing the file changes that it had not synced.
//!
//! The disk fault library (`tests/harness/disk-faults`) records each sync, and the old file contents before
//! each write. After the process has died, all unsynced changes are undone in reverse order. A random subset
//! of their sectors is then reapplied, like on a disk that had flushed part of its cache out of order.
//! Directory entries are rolled back in the same way if they were recorded (`names`).
//!
//! In the log, some of the physical blocks that were being written are also destroyed entirely (torn writes).
//! All other files are written through the page cache, which only writes whole blocks.

mod names;

use crate::failure::{Context, Outcome, ensure};
use crate::random::Random;
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The size in bytes that some disks write atomically.
const SECTOR_BYTES: u64 = 512;
/// The physical block size in bytes. Some disks write a block atomically, but only if they receive the whole
/// block.
const BLOCK_BYTES: u64 = balsa_log::files::BLOCK_BYTES as u64;
/// The directory that holds a node's Raft log.
const LOG: &str = "log";
/// The header size of a recorded file change, in bytes. The file's old content follows the header.
const HEAD_BYTES: usize = 1 + 4 * 8 + 2 * 4;

/// Identifies a file regardless of its name: inode and creation time.
type Id = (u64, u64);

/// Statistics about the data that a simulated power loss destroyed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Loss {
    /// The number of writes and file length changes that no sync had made durable.
    pub unsynced: u64,
    /// The number of sectors of unsynced writes that were lost.
    pub lost: u64,
    /// The number of sectors of unsynced writes that survived.
    pub kept: u64,
    /// The number of unsynced directory entries that were lost.
    pub names: u64,
    /// The number of the log's physical blocks that torn writes destroyed entirely.
    pub torn: u64,
}

/// A file change that the disk fault library recorded.
#[derive(Debug)]
enum Change<'a> {
    Write { offset: u64, old: &'a [u8], new: &'a [u8] },
    Length { to: u64, cut_off: &'a [u8] },
    Sync { upto: u64 },
}

#[derive(Debug)]
struct Record<'a> {
    at: u64,
    file: Id,
    /// The length of the file before the change.
    length: u64,
    change: Change<'a>,
}

/// Simulates a power loss: undoes the changes below `data` that `records` shows as unsynced, except for a
/// random subset.
pub fn lose(data: &Path, records: &Path, random: &mut Random) -> Outcome<Loss> {
    let kept_names = records.with_extension("names");
    let bytes = std::fs::read(records).context(format!("read {}", records.display()))?;
    let records = read(&bytes);
    ensure(!records.is_empty(), || {
        "nothing was recorded before the power loss: the library is not loaded".into()
    })?;
    // Roll back directory entries first, because a file whose deletion is undone may have unsynced data.
    let names = if kept_names.is_dir() { names::lose(data, &kept_names, random)? } else { 0 };
    let mut synced: HashMap<Id, u64> = HashMap::new();
    for record in &records {
        if let Change::Sync { upto } = record.change {
            let known = synced.entry(record.file).or_default();
            *known = upto.max(*known);
        }
    }
    let mut files = HashMap::new();
    gather(data, &mut files)?;
    let is_unsynced = |record: &&Record<'_>| {
        !matches!(record.change, Change::Sync { .. })
            && record.at >= synced.get(&record.file).copied().unwrap_or_default()
            && files.contains_key(&record.file)
    };
    let unsynced: Vec<&Record<'_>> = records.iter().filter(is_unsynced).collect();
    let mut open: HashMap<Id, File> = HashMap::new();
    for record in &unsynced {
        let path = &files[&record.file];
        let file = File::options().write(true).open(path).context(format!("open {}", path.display()))?;
        open.insert(record.file, file);
    }
    for record in unsynced.iter().rev() {
        record.undo(&open[&record.file]).context("undo an unsynced write")?;
    }
    let mut loss = Loss { unsynced: unsynced.len() as u64, names, ..Loss::default() };
    // Choose how much of the unsynced data reached the disk: almost none, about half, or nearly all.
    let per_mille = *random.pick(&[0, 30, 500, 970]);
    for record in &unsynced {
        record.redo(&open[&record.file], per_mille, random, &mut loss).context("redo an unsynced write")?;
    }
    for record in unsynced {
        if files[&record.file].parent().is_some_and(|folder| folder.ends_with(LOG)) {
            loss.torn += record.tear(&open[&record.file], random).context("tear an unsynced write")?;
        }
    }
    Ok(loss)
}

/// Parses all complete records of file changes and syncs. The last record may be truncated.
fn read(bytes: &[u8]) -> Vec<Record<'_>> {
    let mut records = Vec::new();
    let mut at = 0;
    while let Some(head) = bytes.get(at..at + HEAD_BYTES) {
        let u64_at = |place: usize| u64::from_le_bytes(head[place..place + 8].try_into().unwrap_or_default());
        let size =
            |place: usize| u32::from_le_bytes(head[place..place + 4].try_into().unwrap_or_default()) as usize;
        let (inode, born, offset, length) = (u64_at(1), u64_at(9), u64_at(17), u64_at(25));
        let (old, new) = (at + HEAD_BYTES, at + HEAD_BYTES + size(33));
        let end = new + size(37);
        let (Some(old), Some(new)) = (bytes.get(old..new), bytes.get(new..end)) else { break };
        let change = match head[0] {
            1 => Change::Write { offset, old, new },
            2 => Change::Length { to: offset, cut_off: old },
            _ => Change::Sync { upto: offset },
        };
        records.push(Record { at: at as u64, file: (inode, born), length, change });
        at = end;
    }
    records
}

/// Finds all files below a directory.
fn gather(folder: &Path, files: &mut HashMap<Id, PathBuf>) -> Outcome<()> {
    let what = || format!("inspect {}", folder.display());
    for entry in std::fs::read_dir(folder).context(what())? {
        let path = entry.context(what())?.path();
        let metadata = path.symlink_metadata().context(what())?;
        if metadata.is_dir() {
            gather(&path, files)?;
        } else {
            files.insert(identify(&path, &metadata)?, path);
        }
    }
    Ok(())
}

fn identify(path: &Path, metadata: &Metadata) -> Outcome<Id> {
    let born = metadata.created().context(format!("read the creation time of {}", path.display()))?;
    let born = born.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    Ok((metadata.ino(), born))
}

impl Record<'_> {
    fn undo(&self, file: &File) -> std::io::Result<()> {
        match &self.change {
            Change::Write { offset, old, new } => {
                file.write_all_at(old, *offset)?;
                match offset + new.len() as u64 > self.length {
                    true => file.set_len(self.length),
                    false => Ok(()),
                }
            }
            Change::Length { to, cut_off } => {
                file.set_len(self.length)?;
                file.write_all_at(cut_off, *to)
            }
            Change::Sync { .. } => Ok(()),
        }
    }

    fn redo(&self, file: &File, per_mille: u64, random: &mut Random, loss: &mut Loss) -> std::io::Result<()> {
        match &self.change {
            Change::Write { offset, new, .. } => {
                let mut done = 0;
                while done < new.len() {
                    let at = offset + done as u64;
                    let sector = usize::try_from(SECTOR_BYTES - at % SECTOR_BYTES).unwrap_or(new.len());
                    let end = new.len().min(done + sector);
                    if random.chance(per_mille) {
                        file.write_all_at(&new[done..end], at)?;
                        loss.kept += 1;
                    } else {
                        loss.lost += 1;
                    }
                    done = end;
                }
                Ok(())
            }
            Change::Length { to, .. } if random.chance(per_mille) => file.set_len(*to),
            Change::Length { .. } | Change::Sync { .. } => Ok(()),
        }
    }

    /// Overwrites some of the blocks that a write touched with garbage, and returns their number. A block
    /// that was rewritten whole with unchanged contents is never damaged.
    fn tear(&self, file: &File, random: &mut Random) -> std::io::Result<u64> {
        let Change::Write { offset, old, new } = &self.change else { return Ok(0) };
        let (end, length) = (offset + new.len() as u64, file.metadata()?.len());
        let mut torn = 0;
        for begin in (offset - offset % BLOCK_BYTES..end.min(length)).step_by(BLOCK_BYTES as usize) {
            let block = begin.checked_sub(*offset).map(|from| from as usize..(from + BLOCK_BYTES) as usize);
            let stays = block.is_some_and(|block| {
                new.get(block.clone()).is_some_and(|bytes| old.get(block) == Some(bytes))
            });
            if !stays && random.chance(300) {
                let garbage = vec![random.draw() as u8; BLOCK_BYTES.min(length - begin) as usize];
                file.write_all_at(&garbage, begin)?;
                torn += 1;
            }
        }
        Ok(torn)
    }
}
