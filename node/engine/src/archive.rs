//! Archive policy: which log entries the leader moves from memory to disk while a member catches up from a
//! snapshot.
//!
//! The archive only avoids another snapshot, so it is dropped after a failed read, on low disk space, and on
//! a leader change.

use super::event::{ArchiveJob, ArchiveRead};
use super::{Effect, Engine, LogJob, Tickets};
use balsa_raft::message::{Body, Message};
use balsa_raft::{Entry, Index, NodeId};
use std::collections::VecDeque;

/// How long the archive waits for a member that has gone silent.
const SILENCE_MAX_MS: u64 = 10_000;
/// The maximum size of an archive file, which bounds the delay of log writes. A flush that releases more
/// fills further files after the next log writes.
const FILE_BYTES_MAX: usize = 48 << 20;

/// The engine's record of the archive's files.
#[derive(Debug, Default)]
pub(super) struct Archived {
    /// The files that are in use. They are consecutive, and end where the in-memory log begins.
    files: VecDeque<ArchiveFile>,
    /// The files that wait to be deleted. One goes on each tick, so that log writes do not wait for all of
    /// them.
    released: VecDeque<ArchiveFile>,
    /// The last time at which a live member needed the archive.
    needed_at_ms: u64,
    /// The index up to which the last flush allows entries to be archived, if they did not fit into one file.
    backlog: Option<Index>,
}

impl Archived {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().chain(&self.released).map(|file| file.bytes).sum()
    }
}

#[derive(Debug)]
struct ArchiveFile {
    first: Index,
    last: Index,
    bytes: u64,
}

impl<T: Tickets> Engine<T> {
    /// Archives entries up to `up_to` that peers still need. Returns the last archived index, or `None` if
    /// they have to stay in memory.
    pub(super) fn try_archive(&mut self, up_to: Index) -> Option<Index> {
        self.archived.backlog = None;
        let held = self.held_by_live_peers().filter(|_| self.has_snapshot_receiver())?;
        self.release_archive(held);
        let first = held.next().max(self.raft.first_index());
        let mut entries = self.raft.entries_from(first, FILE_BYTES_MAX);
        entries.retain(|entry| entry.index <= up_to);
        let (prev_term, last) = (self.raft.term_at(first.prev())?, entries.last()?.index);
        let bytes = entries.iter().map(Entry::size_bytes).sum::<usize>() as u64;
        let total = self.archived.bytes() + bytes;
        // The archive leaves at least as much free space as it takes.
        let free = self
            .free_bytes(self.config.id)
            .unwrap_or(u64::MAX)
            .saturating_sub(self.config.disk_headroom_bytes);
        if total > self.config.log_archive_bytes.min(free.saturating_sub(bytes))
            || self.is_low_on_disk(self.config.id)
        {
            return None;
        }
        if self.archived.files.is_empty() {
            self.archived.needed_at_ms = self.now_ms;
        }
        self.archived.files.push_back(ArchiveFile { first, last, bytes });
        self.effects.push(Effect::Log(LogJob::Archive(ArchiveJob::Add { prev_term, entries })));
        self.raft.set_archived(self.archived.files[0].first..last.next());
        self.archived.backlog = (last < up_to).then_some(up_to);
        Some(last)
    }

    /// Archives the next file of the entries that the last flush has left in memory. Call this after every
    /// log write.
    pub(super) fn archive_backlog(&mut self) {
        if let Some(last) = self.archived.backlog.and_then(|up_to| self.try_archive(up_to)) {
            self.release_log(last);
        }
    }

    /// Deletes the files that no member needs. Call this on every tick.
    pub(super) fn trim_archive(&mut self) {
        if let Some(last) = self.archived.files.back().map(|file| file.last) {
            let needs_archive =
                |id: &NodeId| self.raft.peer_status(*id).is_some_and(|peer| peer.matched < last);
            if self.other_members().iter().any(|id| self.is_alive(*id) && needs_archive(id)) {
                self.archived.needed_at_ms = self.now_ms;
            }
            if self.is_low_on_disk(self.config.id)
                || self.now_ms > self.archived.needed_at_ms + SILENCE_MAX_MS
            {
                self.drop_archive();
            }
        }
        if let Some(file) = self.archived.released.pop_front() {
            self.effects.push(Effect::Log(LogJob::Archive(ArchiveJob::Release(file.last))));
        }
    }

    /// Returns the first index that is in the archive or in the log.
    pub(super) fn first_retained(&self) -> Index {
        self.archived.files.front().map_or(self.raft.first_index(), |file| file.first)
    }

    pub(super) fn is_archived(&self, index: Index) -> bool {
        (self.first_retained()..self.raft.first_index()).contains(&index)
    }

    pub(super) fn drop_archive(&mut self) {
        self.release_archive(Index(u64::MAX));
    }

    /// Releases the files that have no entry after `last`.
    fn release_archive(&mut self, last: Index) {
        let Archived { files, released, .. } = &mut self.archived;
        released.extend(std::iter::from_fn(|| files.pop_front_if(|file| file.last <= last)));
        let ends = files.front().zip(files.back());
        self.raft.set_archived(
            ends.map_or(Index::ZERO..Index::ZERO, |(oldest, newest)| oldest.first..newest.last.next()),
        );
    }

    /// Returns whether a follower drops this append to bound its memory, because the leader's archive can
    /// deliver entries faster than they are applied. No client waits for entries that are already committed,
    /// and the leader sends them again.
    pub(super) fn is_catching_up_too_fast(&self, message: &Message) -> bool {
        let Body::Append { entries, commit, .. } = &message.body else { return false };
        entries.last().is_some_and(|last| last.index <= *commit)
            && self.raft.log_bytes() > self.config.log_hold_bytes / 2
            && self.raft.applied_index().0
                < self.raft.first_index().prev().0.midpoint(self.raft.commit_index().0)
            && !self.is_damaged()
    }

    pub(super) fn handle_archive_read(&mut self, ArchiveRead { to, prev_term, entries }: ArchiveRead) {
        if entries.is_empty() {
            self.drop_archive();
        }
        self.raft.handle_entries_read(to, prev_term, &entries);
    }
}
