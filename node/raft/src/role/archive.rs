//! Replication of compacted entries that the driver has archived, which saves a follower a snapshot.
//!
//! Archived entries are committed, so they are part of every later leader's log, and a late result is still
//! correct.

use crate::log::count_fitting;
use crate::message::Body;
use crate::node::Raft;
use crate::persist::After;
use crate::progress::Sending;
use crate::role::RoleState;
use crate::types::{Entry, Index, NodeId, Term};
use std::ops::Range;

impl Raft {
    /// Returns the entries from `first` on that fit in `max_bytes`, but at least one if the log has it.
    pub fn entries_from(&self, first: Index, max_bytes: usize) -> Vec<Entry> {
        self.log.entries_from(first, max_bytes).0
    }

    /// Tells the leader which compacted entries the driver can read. A new leader has none.
    pub fn set_archived(&mut self, indexes: Range<Index>) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.archived = indexes;
        }
    }

    /// Sends consecutive entries that [`crate::Ready::entries_wanted`] requested, as far as the peer can take
    /// them. `prev_term` is the term of the entry before them. If reading failed, pass no entries and call
    /// [`Raft::set_archived`].
    pub fn handle_entries_read(&mut self, to: NodeId, mut prev_term: Term, mut entries: &[Entry]) {
        let window = self.window();
        let commit = self.log.commit();

        // Each iteration sends one append. It looks up the peer again, because `send` borrows the whole node.
        while let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&to)
        {
            peer.is_archive_read_pending = false;

            // Stop when the entries run out. They are also useless if the peer's next index has moved while
            // the driver was reading.
            if entries.first().is_none_or(|first| first.index != peer.next) {
                return;
            }
            let (count, bytes) = match peer.sending(self.log.last(), window, self.now) {
                Sending::Entries => count_fitting(entries.iter(), self.config.max_append_bytes),
                Sending::Empty => (0, 0),
                Sending::Nothing => return,
            };

            let (batch, rest) = entries.split_at(count);
            let prev_index = peer.next.prev();
            peer.sent(Index(prev_index.0 + count as u64), bytes, commit, self.now);
            let append = Body::Append { prev_index, prev_term, entries: batch.to_vec(), commit };
            self.send(After::HardState, to, append);

            prev_term = batch.last().map_or(prev_term, |last| last.term);
            entries = rest;
        }
    }
}
