//! Replication of compacted entries that the driver has archived, which saves a follower a snapshot.
//!
//! Archived entries are committed, so they are part of every later leader's log, and a late result is still
//! correct.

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
        let (window, commit) = (self.window(), self.log.commit());
        while let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&to)
        {
            peer.is_reading = false;
            let sending = peer.sending(self.log.last(), window, self.now);
            if sending == Sending::Nothing || entries.first().is_none_or(|first| first.index != peer.next) {
                return;
            }
            let (mut count, mut bytes) = (0, 0);
            for size in entries.iter().map(Entry::size_bytes) {
                if sending == Sending::Empty || count > 0 && bytes + size > self.config.max_append_bytes {
                    break;
                }
                (count, bytes) = (count + 1, bytes + size);
            }
            let (prev_index, (sent, rest)) = (peer.next.prev(), entries.split_at(count));
            peer.sent(Index(prev_index.0 + count as u64), bytes, commit, self.now);
            self.send(
                After::HardState,
                to,
                Body::Append { prev_index, prev_term, entries: sent.to_vec(), commit },
            );
            (prev_term, entries) = (sent.last().map_or(prev_term, |last| last.term), rest);
        }
    }
}
