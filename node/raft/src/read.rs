//! Linearizable reads using ReadIndex (thesis 6.4).
//!
//! The leader records its commit index when a read arrives, and confirms its leadership with a round of
//! heartbeats. A new leader does not know the commit index until an entry of its own term commits, so earlier
//! reads wait for that first (hazard 29).
//!
//! All reads that arrive between two `Ready`s share one round. Each round has a number, its *context*, which
//! increases within a term. Heartbeats carry the latest context and replies echo it. A reply with context `c`
//! counts for every round up to `c`, but never for a later one (hazard 30).
//!
//! Reads forwarded by a follower can sometimes skip this queue; see [`crate::Raft::read_for_follower`].

use crate::ready::{ReadConfirmed, ReadId};
use crate::types::Index;
use std::collections::VecDeque;

/// The reads that are waiting for a quorum to confirm this node's leadership in the current term.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadQueue {
    /// Reads that arrived before the leader committed an entry of its own term.
    early: Vec<ReadId>,
    /// Reads that arrived since the last round of leadership-confirming heartbeats started.
    arrived: Vec<ReadConfirmed>,
    /// Heartbeat rounds that a quorum has not acknowledged yet, oldest first, each with its round number and
    /// the reads that wait for it.
    rounds: VecDeque<(u64, Vec<ReadConfirmed>)>,
    /// The number of the latest ReadIndex heartbeat round, or 0 before the first round.
    context: u64,
    /// The total number of waiting reads, whether they wait for the leader's first commit in its term, for a
    /// heartbeat round to start, or for a round's acknowledgements.
    waiting: usize,
}

impl ReadQueue {
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the number of the latest ReadIndex heartbeat round, or 0 before the first round.
    pub(crate) fn context(&self) -> u64 {
        self.context
    }

    /// Queues a read. `commit` is the commit index, or `None` if the leader has not yet committed an entry of
    /// its own term.
    pub(crate) fn push(&mut self, id: ReadId, commit: Option<Index>) {
        self.waiting += 1;
        match commit {
            Some(index) => self.arrived.push(ReadConfirmed { id, index }),
            None => self.early.push(id),
        }
    }

    /// Assigns a read index to the reads that were waiting for the leader's first commit in its term.
    pub(crate) fn release_early(&mut self, commit: Index) {
        self.arrived.extend(self.early.drain(..).map(|id| ReadConfirmed { id, index: commit }));
    }

    /// Starts a heartbeat round for the newly arrived reads, and returns whether there were any such reads.
    /// If so, the caller must send heartbeats with the new round number.
    pub(crate) fn begin_round(&mut self) -> bool {
        if self.arrived.is_empty() {
            return false;
        }
        self.context += 1;
        self.rounds.push_back((self.context, std::mem::take(&mut self.arrived)));
        true
    }

    /// Moves the reads of all heartbeat rounds up to number `context`, which a quorum has acknowledged, into
    /// `confirmed`.
    pub(crate) fn confirm(&mut self, context: u64, confirmed: &mut Vec<ReadConfirmed>) {
        while let Some((_, reads)) = self.rounds.pop_front_if(|(round, _)| *round <= context) {
            self.waiting -= reads.len();
            confirmed.extend(reads);
        }
    }

    /// Returns whether any ReadIndex heartbeat round is waiting for acknowledgements.
    pub(crate) fn has_rounds(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// Abandons all reads that are waiting for leadership confirmation, and adds their IDs to `dropped`.
    pub(crate) fn drop_all(self, dropped: &mut Vec<ReadId>) {
        dropped.extend(self.rounds.into_iter().flat_map(|(_, reads)| reads).map(|read| read.id));
        dropped.extend(self.arrived.into_iter().map(|read| read.id));
        dropped.extend(self.early);
    }
}
