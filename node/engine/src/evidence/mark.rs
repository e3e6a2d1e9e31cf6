//! The mark: a file outside the log that records how far the log was synced and committed.
//!
//! A mark holds only facts that stay true on an honest disk, whatever happens to the log later. It can
//! therefore be written late or not at all, and a missing or torn mark proves nothing.
//!
//! The file has two blocks, which are written in turn so that a torn write leaves the previous mark. Each
//! block is a CRC-32C of the rest, a length-delimited [`Block`], and zeros.

use super::CommitHistory;
use balsa_log::files::{BLOCK_BYTES, DiskFile};
use balsa_log::{DiskDir, LogIdentity};
use balsa_raft::Raft;
use prost::Message;
use std::io;

/// The name of the mark's file in the data directory.
pub const MARK_FILE: &str = "log-mark";
const BLOCKS: u64 = 2;

/// A state that the log has durably reached.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Mark {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(bool, tag = "2")]
    has_voted: bool,
    /// The index of the last entry, if that entry is of `term`. Only the leader of a later term can truncate
    /// it.
    #[prost(uint64, optional, tag = "3")]
    synced: Option<u64>,
    /// The entries that the node knew to be committed.
    #[prost(message, required, tag = "4")]
    pub history: CommitHistory,
    /// Whether the node had lost data, and had not healed yet.
    #[prost(bool, tag = "5")]
    pub has_lost_data: bool,
}

impl Mark {
    /// Describes the current state of `raft`. The mark may be written once that state is durable.
    pub fn of(raft: &Raft, history: CommitHistory, has_lost_data: bool) -> Mark {
        let state = raft.hard_state();
        let last = raft.last_entry();
        let synced = (last.term == state.term).then_some(last.index.0);
        Mark { term: state.term.0, has_voted: state.vote.is_some(), synced, history, has_lost_data }
    }

    /// Returns whether a node that starts as `raft` has lost a term, a vote or an entry.
    pub fn proves_loss(&self, raft: &Raft) -> bool {
        let now = Mark::of(raft, CommitHistory::default(), false);
        let has_lost_term = now.term < self.term;

        // A later term clears the vote, and its leader may truncate the log, so these two count only in the
        // same term.
        let is_same_term = now.term == self.term;
        let has_lost_vote = is_same_term && self.has_voted && !now.has_voted;
        let has_lost_synced = is_same_term && now.synced < self.synced;

        // A committed entry stays in the log in every term, until it is compacted.
        let committed = self.history.last();
        let is_compacted = committed.index < raft.first_index();
        let has_lost_committed = !is_compacted && raft.term_at(committed.index) != Some(committed.term);

        self.has_lost_data || has_lost_term || has_lost_vote || has_lost_synced || has_lost_committed
    }
}

#[derive(Clone, PartialEq, Message)]
struct Block {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(fixed64, tag = "2")]
    node: u64,
    /// The number of marks that were written before this one.
    #[prost(uint64, tag = "3")]
    sequence: u64,
    #[prost(message, required, tag = "4")]
    mark: Mark,
}

/// The writer of the mark's file.
pub struct MarkFile {
    dir: DiskDir,
    identity: LogIdentity,
    file: Option<Box<dyn DiskFile>>,
    next_sequence: u64,
}

impl MarkFile {
    /// Returns the writer, and the newest readable mark of this identity.
    pub fn open(dir: &DiskDir, identity: LogIdentity) -> (MarkFile, Option<Mark>) {
        let file = dir.disk.open(&dir.path.join(MARK_FILE)).ok();
        let newest = (0..BLOCKS)
            .filter_map(|nth| read_block(file.as_deref()?, nth))
            .filter(|block| (block.cluster, block.node) == (identity.cluster, identity.node))
            .max_by_key(|block| block.sequence);

        let next_sequence = newest.as_ref().map_or(0, |block| block.sequence + 1);
        (MarkFile { dir: dir.clone(), identity, file, next_sequence }, newest.map(|block| block.mark))
    }

    /// Writes and syncs a mark. A failure may be retried, because every write replaces a whole block.
    pub fn write(&mut self, mark: Mark) -> io::Result<()> {
        let LogIdentity { cluster, node } = self.identity;
        let mut bytes = [0; BLOCK_BYTES];
        let (checksum, body) = bytes.split_at_mut(size_of::<u32>());
        Block { cluster, node, sequence: self.next_sequence, mark }
            .encode_length_delimited(&mut &mut *body)
            .map_err(io::Error::other)?;
        checksum.copy_from_slice(&crc32c::crc32c(body).to_le_bytes());

        // The sequence advances only on success, so a retry cannot overwrite the previous mark.
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create(&self.dir)?),
        };
        file.write_all_at(&bytes, self.next_sequence % BLOCKS * BLOCK_BYTES as u64)?;
        file.sync_data()?;
        self.next_sequence += 1;
        Ok(())
    }
}

/// Creates the file at its full size. An existing file could not be opened, and is replaced.
fn create(DiskDir { disk, path: directory }: &DiskDir) -> io::Result<Box<dyn DiskFile>> {
    let path = directory.join(MARK_FILE);
    if disk.exists(&path)? {
        disk.remove(&path)?;
    }

    let file = disk.create(&path)?;
    file.allocate_zeroed(BLOCKS * BLOCK_BYTES as u64)?;
    disk.sync_dir(directory)?;
    Ok(file)
}

fn read_block(file: &dyn DiskFile, nth: u64) -> Option<Block> {
    let mut bytes = [0; BLOCK_BYTES];
    file.read_exact_at(&mut bytes, nth * BLOCK_BYTES as u64).ok()?;
    let (checksum, body) = bytes.split_first_chunk()?;
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(body) {
        return None;
    }
    Block::decode_length_delimited(body).ok()
}

#[cfg(test)]
mod tests {
    use super::super::history::TERMS_MAX;
    use super::*;
    use balsa_log::SimDisk;
    use balsa_log::files::sim::{Fault, OpKind};
    use balsa_raft::{Entry, EntryKind, Index, Term};

    const IDENTITY: LogIdentity = LogIdentity { cluster: 1, node: 2 };

    #[test]
    fn a_torn_mark_leaves_the_previous_one_and_another_identity_has_none() {
        let disk = SimDisk::new();
        let dir = DiskDir { disk: disk.shared(), path: "/data".into() };
        dir.disk.create_dir_all(&dir.path).unwrap();
        let mut history = CommitHistory::default();
        for number in u64::MAX - 2 * TERMS_MAX as u64..u64::MAX {
            history.add_entry(&Entry {
                index: Index(number),
                term: Term(number),
                kind: EntryKind::Noop,
                data: vec![1; 8].into(),
            });
        }
        let largest = |term| Mark { term, history: history.clone(), ..Mark::default() };
        let read = |identity| MarkFile::open(&dir, identity).1;
        for term in 1..=3 {
            MarkFile::open(&dir, IDENTITY).0.write(largest(term)).unwrap();
            assert_eq!(read(IDENTITY), Some(largest(term)));
        }
        assert_eq!(read(LogIdentity { node: 3, ..IDENTITY }), None);
        assert_eq!(read(LogIdentity { cluster: 3, ..IDENTITY }), None);
        disk.flip_bit(&dir.path.join(MARK_FILE), 40, 0);
        assert_eq!(read(IDENTITY), Some(largest(2)));
        disk.edit(&dir.path.join(MARK_FILE), b"short");
        assert_eq!(read(IDENTITY), None);
    }

    fn data_dir(disk: &SimDisk) -> DiskDir {
        let dir = DiskDir { disk: disk.shared(), path: "/data".into() };
        dir.disk.create_dir_all(&dir.path).unwrap();
        dir
    }

    fn of_term(term: u64) -> Mark {
        Mark { term, ..Mark::default() }
    }

    fn fail(disk: &SimDisk, kind: OpKind) {
        disk.set_hook(
            move |op| if op.kind == kind { Fault::Fail(io::ErrorKind::Other) } else { Fault::None },
        );
    }

    #[test]
    fn a_mark_is_not_written_until_its_file_and_directory_are_synced() {
        for kind in [OpKind::SyncDir, OpKind::Sync] {
            let disk = SimDisk::new();
            let (mut file, _) = MarkFile::open(&data_dir(&disk), IDENTITY);
            if kind == OpKind::Sync {
                file.write(of_term(1)).unwrap();
            }
            fail(&disk, kind);
            assert!(file.write(of_term(2)).is_err());
            disk.clear_faults();
            file.write(of_term(2)).unwrap();
        }
    }

    #[test]
    fn a_retry_spares_the_previous_mark_and_a_block_needs_its_checksum() {
        let disk = SimDisk::new();
        let dir = data_dir(&disk);
        let (mut file, _) = MarkFile::open(&dir, IDENTITY);
        file.write(of_term(1)).unwrap();
        fail(&disk, OpKind::Write);
        assert!(file.write(of_term(2)).is_err());
        disk.clear_faults();
        file.write(of_term(3)).unwrap();

        // The last byte of the second block is padding, so only the checksum shows this damage.
        disk.flip_bit(&dir.path.join(MARK_FILE), 2 * BLOCK_BYTES as u64 - 1, 0);
        assert_eq!(MarkFile::open(&dir, IDENTITY).1, Some(of_term(1)));
    }
}
