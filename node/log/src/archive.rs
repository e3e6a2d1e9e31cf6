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
/// The size at which a chunk is closed. A read returns one chunk.
const CHUNK_BYTES: usize = 4 << 20;

/// Released entries on disk.
pub struct Archive {
    dir: DiskDir,
    /// The last index in each file, which is also its name.
    files: BTreeSet<Index>,
    /// The chunks by their last index.
    chunks: BTreeMap<Index, Chunk>,
}

/// A run of entries in a file that is checksummed and read as a unit.
struct Chunk {
    /// The last index in the chunk's file.
    file: Index,
    offset: u64,
    bytes: usize,
    crc: u32,
    /// The term of the entry before the chunk.
    prev_term: Term,
}

impl Archive {
    /// Creates an empty archive in the log's directory, and tries to delete the files of an earlier one.
    pub fn new(dir: DiskDir) -> Archive {
        // Errors are ignored, because nothing reads a leftover file.
        let names = dir.disk.list(&dir.path).unwrap_or_default();
        for name in names.iter().filter(|name| name.ends_with(SUFFIX)) {
            let _ = dir.disk.remove(&dir.path.join(name));
        }
        Archive { dir, files: BTreeSet::new(), chunks: BTreeMap::new() }
    }

    /// Deletes all files.
    pub fn clear(&mut self) {
        *self = Archive::new(self.dir.clone());
    }

    /// Writes consecutive entries to a new file. `prev_term` is the term of the entry before them.
    pub fn add(&mut self, mut prev_term: Term, entries: &[Entry]) -> io::Result<()> {
        let Some(last) = entries.last().map(|last| last.index) else { return Ok(()) };
        self.files.insert(last);
        let file = self.dir.disk.create(&self.path(last))?;

        let mut offset = 0;
        let mut data = Vec::new();
        for entry in entries {
            Record::Entry(EntryRef::of(entry)).encode(&mut data);
            let ends_chunk = data.len() >= CHUNK_BYTES || entry.index == last;
            if !ends_chunk {
                continue;
            }

            file.write_all_at(&data, offset)?;
            let chunk =
                Chunk { file: last, offset, bytes: data.len(), crc: crc32c::crc32c(&data), prev_term };
            self.chunks.insert(entry.index, chunk);

            offset += data.len() as u64;
            prev_term = entry.term;
            data.clear();
        }
        Ok(())
    }

    /// Returns the term of the entry before `first`, and some entries from `first` on.
    pub fn read(&self, first: Index) -> io::Result<(Term, Vec<Entry>)> {
        let missing = || io::Error::other(format!("entry {first} is not in the archive"));
        let (_, chunk) = self.chunks.range(first..).next().ok_or_else(missing)?;
        let mut entries = self.read_chunk(chunk)?;

        // What remains in `entries` comes before `first`.
        let position = entries.iter().position(|entry| entry.index == first).ok_or_else(missing)?;
        let wanted = entries.split_off(position);
        let prev_term = entries.last().map_or(chunk.prev_term, |entry| entry.term);
        Ok((prev_term, wanted))
    }

    /// Reads, verifies and decodes a chunk. The payloads of its entries share one buffer.
    fn read_chunk(&self, chunk: &Chunk) -> io::Result<Vec<Entry>> {
        let path = self.path(chunk.file);
        let mut data = vec![0; chunk.bytes];
        self.dir.disk.open(&path)?.read_exact_at(&mut data, chunk.offset)?;
        if crc32c::crc32c(&data) != chunk.crc {
            return Err(io::Error::other(format!("{} is damaged", path.display())));
        }

        let data = Bytes::from(data);
        let mut entries = Vec::new();
        for record in Records::of(&data) {
            let record = record.map_err(io::Error::other)?;
            if let Record::Entry(EntryRef { index, term, kind, data: payload }) = record {
                entries.push(Entry { index, term, kind, data: data.slice_ref(payload) });
            }
        }
        Ok(entries)
    }

    /// Deletes the oldest file if it has no entry after `last`. A file that cannot be deleted is left for the
    /// next start.
    pub fn release(&mut self, last: Index) {
        if let Some(file) = self.files.first().copied().filter(|file| *file <= last) {
            self.files.remove(&file);
            self.chunks = self.chunks.split_off(&file.next());

            // The space is certain to be free only after the sync.
            let _ =
                self.dir.disk.remove(&self.path(file)).and_then(|()| self.dir.disk.sync_dir(&self.dir.path));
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
