//! Temporary files with released entries, which a leader keeps for a member that is catching up.
//!
//! The files are not part of the log: they are never synced, their index is in memory, and a restart deletes
//! them.

use crate::files::DiskDir;
use crate::record::{EntryRef, Record, Records};
use balsa_raft::{Entry, Index, Term};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

const SUFFIX: &str = ".archive";
/// The size at which a block is closed. A read returns one block.
const BLOCK_BYTES: usize = 4 << 20;

/// Released entries on disk.
pub struct Archive {
    dir: DiskDir,
    /// The last index in each file, which is also its name.
    files: BTreeSet<Index>,
    /// The blocks by their last index.
    blocks: BTreeMap<Index, Block>,
}

struct Block {
    file: Index,
    offset: u64,
    bytes: usize,
    crc: u32,
    /// The term of the entry before the block.
    prev_term: Term,
}

impl Archive {
    /// Creates an empty archive in the log's directory, and tries to delete the files of an earlier one.
    pub fn new(dir: DiskDir) -> Archive {
        for name in dir.disk.list(&dir.path).into_iter().flatten().filter(|name| name.ends_with(SUFFIX)) {
            let _ = dir.disk.remove(&dir.path.join(name));
        }
        Archive { dir, files: BTreeSet::new(), blocks: BTreeMap::new() }
    }

    /// Deletes all files.
    pub fn clear(&mut self) {
        *self = Archive::new(self.dir.clone());
    }

    /// Writes consecutive entries to a new file. `prev_term` is the term of the entry before them.
    pub fn add(&mut self, mut prev_term: Term, entries: &[Entry]) -> io::Result<()> {
        let Some(last) = entries.last().map(|last| last.index) else { return Ok(()) };
        self.files.insert(last);
        let (file, mut offset, mut data) = (self.dir.disk.create(&self.path(last))?, 0, Vec::new());
        for entry in entries {
            Record::Entry(EntryRef::of(entry)).encode(&mut data);
            if data.len() >= BLOCK_BYTES || entry.index == last {
                file.write_all_at(&data, offset)?;
                self.blocks.insert(
                    entry.index,
                    Block { file: last, offset, bytes: data.len(), crc: crc32c::crc32c(&data), prev_term },
                );
                (offset, prev_term) = (offset + data.len() as u64, entry.term);
                data.clear();
            }
        }
        Ok(())
    }

    /// Returns the term of the entry before `first`, and some entries from `first` on.
    pub fn read(&self, first: Index) -> io::Result<(Term, Vec<Entry>)> {
        let missing = || io::Error::other(format!("entry {first} is not in the archive"));
        let (_, block) = self.blocks.range(first..).next().ok_or_else(missing)?;
        let mut data = vec![0; block.bytes];
        self.dir.disk.open(&self.path(block.file))?.read_exact_at(&mut data, block.offset)?;
        if crc32c::crc32c(&data) != block.crc {
            return Err(io::Error::other(format!("{} is damaged", self.path(block.file).display())));
        }
        let (data, mut entries) = (Bytes::from(data), Vec::new());
        for record in Records::of(&data) {
            if let Record::Entry(EntryRef { index, term, kind, data: payload }) =
                record.map_err(io::Error::other)?
            {
                entries.push(Entry { index, term, kind, data: data.slice_ref(payload) });
            }
        }
        let wanted =
            entries.split_off(entries.iter().position(|entry| entry.index == first).ok_or_else(missing)?);
        Ok((entries.last().map_or(block.prev_term, |entry| entry.term), wanted))
    }

    /// Deletes the oldest file if it has no entry after `last`. A file that cannot be deleted is left for the
    /// next start.
    pub fn release(&mut self, last: Index) {
        if let Some(file) = self.files.first().copied().filter(|file| *file <= last) {
            self.files.remove(&file);
            self.blocks = self.blocks.split_off(&file.next());
            let _ = self.dir.disk.remove(&self.path(file));
        }
    }

    fn path(&self, last: Index) -> PathBuf {
        self.dir.path.join(format!("{:016x}{SUFFIX}", last.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;
    use balsa_raft::EntryKind;

    #[test]
    fn entries_are_read_back_exactly_or_not_at_all() {
        let dir = DiskDir { disk: SimDisk::new().shared(), path: "/log".into() };
        dir.disk.create_dir_all(&dir.path).unwrap();
        let entry = |n| Entry {
            index: Index(n),
            term: Term(n),
            kind: EntryKind::Command,
            data: vec![n as u8; 2_400_000].into(),
        };
        let (mut archive, entries) = (Archive::new(dir.clone()), Vec::from_iter((0..8).map(entry)));
        archive.add(Term(0), &entries[1..6]).unwrap();
        archive.add(Term(5), &entries[6..]).unwrap();
        for first in 1..8 {
            let (term, found) = archive.read(Index(first)).unwrap();
            assert!(
                term == Term(first - 1)
                    && (1..=2).contains(&found.len())
                    && entries[first as usize..].starts_with(&found)
            );
        }
        archive.release(Index(6));
        assert!(
            archive.read(Index(5)).is_err()
                && archive.read(Index(6)).is_ok()
                && archive.read(Index(8)).is_err()
        );
        assert_eq!(dir.disk.list(&dir.path).unwrap().len(), 1);
        dir.disk.open(&archive.path(Index(7))).unwrap().write_all_at(b"x", 100).unwrap();
        assert!(archive.read(Index(6)).is_err());
        archive.clear();
        assert_eq!(dir.disk.list(&dir.path).unwrap().len(), 0);
    }
}
