//! The archive: log entries that the leader has moved from memory to disk while a member catches up from a
//! snapshot.
//!
//! This is the engine's record of the files. [`log_release`](crate::log_release) decides what to add, and the
//! log stage does the I/O. The archive only avoids another snapshot, so it is dropped after a failed read, on
//! low disk space, and on a leader change.

use balsa_raft::Index;
use std::collections::VecDeque;
use std::ops::Range;

/// How long the archive waits for a member that has gone silent.
const SILENCE_MAX_MS: u64 = 10_000;

/// The engine's record of the archive's files.
#[derive(Debug, Default)]
pub(crate) struct Archived {
    /// The files that are in use. They are consecutive, and end where the in-memory log begins.
    files: VecDeque<ArchiveFile>,
    /// The files that wait to be deleted.
    released: VecDeque<ArchiveFile>,
    /// The last time at which a live member needed the archive.
    needed_at_ms: u64,
    /// The index up to which the last flush allows entries to be archived, if they did not fit into one file.
    backlog: Option<Index>,
}

/// One file of the archive.
#[derive(Debug)]
pub(crate) struct ArchiveFile {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) bytes: u64,
}

impl Archived {
    /// Returns the size of all files, including those that wait to be deleted.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().chain(&self.released).map(|file| file.bytes).sum()
    }

    pub(crate) fn first_index(&self) -> Option<Index> {
        self.files.front().map(|file| file.first)
    }

    pub(crate) fn last_index(&self) -> Option<Index> {
        self.files.back().map(|file| file.last)
    }

    /// Returns the indexes of the entries that can be read.
    pub(crate) fn indexes(&self) -> Range<Index> {
        match (self.first_index(), self.last_index()) {
            (Some(first), Some(last)) => first..last.next(),
            _ => Index::ZERO..Index::ZERO,
        }
    }

    /// Returns whether a file of `bytes` fits below `max_bytes`, on a disk that has `spare_bytes` free for
    /// growing files.
    pub(crate) fn has_space_for(&self, bytes: u64, max_bytes: u64, spare_bytes: u64) -> bool {
        // The archive leaves at least as much free space as it takes.
        self.bytes() + bytes <= max_bytes.min(spare_bytes.saturating_sub(bytes))
    }

    /// Adds a file. Any entries after it, up to `up_to`, become the backlog.
    pub(crate) fn add(&mut self, now_ms: u64, file: ArchiveFile, up_to: Index) {
        if self.files.is_empty() {
            self.needed_at_ms = now_ms;
        }
        self.backlog = (file.last < up_to).then_some(up_to);
        self.files.push_back(file);
    }

    /// Returns the index up to which entries still wait to be archived.
    pub(crate) fn backlog(&self) -> Option<Index> {
        self.backlog
    }

    pub(crate) fn clear_backlog(&mut self) {
        self.backlog = None;
    }

    /// Records that a live member lacks archived entries.
    pub(crate) fn note_needed(&mut self, now_ms: u64) {
        self.needed_at_ms = now_ms;
    }

    /// Returns whether no live member has needed the archive for too long.
    pub(crate) fn is_abandoned(&self, now_ms: u64) -> bool {
        now_ms > self.needed_at_ms + SILENCE_MAX_MS
    }

    /// Stops using the files that have no entry after `last`.
    pub(crate) fn release(&mut self, last: Index) {
        while let Some(file) = self.files.pop_front_if(|file| file.last <= last) {
            self.released.push_back(file);
        }
    }

    /// Forgets the oldest released file, and returns its last index so that it can be deleted.
    pub(crate) fn pop_released(&mut self) -> Option<Index> {
        self.released.pop_front().map(|file| file.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(first: u64, last: u64) -> ArchiveFile {
        ArchiveFile { first: Index(first), last: Index(last), bytes: 100 }
    }

    #[test]
    fn a_released_file_is_unreadable_but_takes_space_until_it_is_deleted() {
        let mut archived = Archived::default();
        archived.add(0, file(1, 10), Index(20));
        assert_eq!(archived.backlog(), Some(Index(20)));
        archived.add(0, file(11, 20), Index(20));
        assert_eq!(archived.backlog(), None);

        archived.release(Index(19));
        assert_eq!((archived.indexes(), archived.bytes()), (Index(11)..Index(21), 200));
        assert_eq!((archived.pop_released(), archived.pop_released()), (Some(Index(10)), None));
        assert_eq!(archived.bytes(), 100);
    }

    #[test]
    fn the_archive_stays_below_its_limit_and_the_remaining_free_space() {
        let mut archived = Archived::default();
        archived.add(0, file(1, 10), Index(10));
        assert!(archived.has_space_for(50, 150, 200));
        assert!(!archived.has_space_for(50, 149, 200));
        assert!(!archived.has_space_for(50, 150, 199));
    }

    #[test]
    fn further_files_do_not_extend_the_wait_for_a_silent_member() {
        let mut archived = Archived::default();
        archived.add(500, file(1, 10), Index(10));
        archived.add(900, file(11, 20), Index(20));
        assert!(!archived.is_abandoned(500 + SILENCE_MAX_MS));
        assert!(archived.is_abandoned(501 + SILENCE_MAX_MS));
    }
}
