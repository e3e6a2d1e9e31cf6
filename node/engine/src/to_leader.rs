//! Tracking of pending requests, shared by writes, reads and membership changes: requests sent to the leader,
//! and proposed entries that have not committed yet.
//!
//! A pending request is stored in exactly one collection and is removed from it to be completed, so it gets
//! exactly one response.

use super::LeaderRoute;
use balsa_raft::{Entry, Index, NodeId, Term};
use std::collections::BTreeMap;

/// Requests that were sent to a leader and have no response yet, by request ID.
pub(super) struct ForwardedRequests<Q> {
    open: BTreeMap<u64, (NodeId, Q)>,
    last_id: u64,
    /// The leader that rejected a request since the last tick. A deposed leader rejects at once, so immediate
    /// retries would flood it until this node learns of its successor.
    paused: Option<NodeId>,
}

impl<Q> ForwardedRequests<Q> {
    /// Creates an empty table that allocates request IDs above `last_id`. No peer may still remember a higher
    /// request ID from this node.
    pub(super) fn new(last_id: u64) -> ForwardedRequests<Q> {
        ForwardedRequests { open: BTreeMap::new(), last_id, paused: None }
    }

    /// Holds back retries to `leader` until [`ForwardedRequests::resume`].
    pub(super) fn pause(&mut self, leader: NodeId) {
        self.paused = Some(leader);
    }

    /// Allows retries again. Call this on every tick.
    pub(super) fn resume(&mut self) {
        self.paused = None;
    }

    /// Returns whether requests may be retried on `route`.
    pub(super) fn may_retry(&self, route: LeaderRoute) -> bool {
        match route {
            LeaderRoute::Here => true,
            LeaderRoute::Peer(leader) => self.paused != Some(leader),
            LeaderRoute::None => false,
        }
    }

    /// Allocates the next request ID.
    pub(super) fn take_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Records that a request was sent to `leader`.
    pub(super) fn insert(&mut self, id: u64, leader: NodeId, request: Q) {
        self.open.insert(id, (leader, request));
    }

    /// Removes and returns the request that a response belongs to. Returns `None` if the request is no longer
    /// pending, or was sent to a node other than `from`.
    pub(super) fn responded(&mut self, from: NodeId, id: u64) -> Option<Q> {
        self.open.get(&id).filter(|(leader, _)| *leader == from)?;
        self.not_sent(id)
    }

    /// Removes and returns a pending request that could not be sent to the leader.
    pub(super) fn not_sent(&mut self, id: u64) -> Option<Q> {
        self.open.remove(&id).map(|(_, request)| request)
    }

    /// Removes and returns the pending requests that match the predicate `is_over`, which receives each
    /// request and the leader it was sent to.
    pub(super) fn take_if(&mut self, mut is_over: impl FnMut(NodeId, &Q) -> bool) -> Vec<Q> {
        let over = self.open.extract_if(.., |_, (leader, request)| is_over(*leader, request));
        over.map(|(_, (_, request))| request).collect()
    }

    /// Iterates over the pending requests, each with its ID and the leader that it was sent to.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u64, NodeId, &mut Q)> {
        self.open.iter_mut().map(|(id, (leader, request))| (*id, *leader, request))
    }

    /// Returns the number of requests that were sent to a leader and have no response yet.
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }
}

/// Callers that are waiting for the commit of entries which this node appended as leader.
pub(super) struct PendingEntries<W>(BTreeMap<(Index, Term), W>);

/// The final outcome of a proposed entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EntryOutcome {
    /// The entry was committed.
    Committed,
    /// Another leader's entry was committed at the same index.
    Overwritten,
    /// A snapshot skipped the entry's index, so this node cannot tell which entry was committed there.
    Unseen,
}

impl<W> PendingEntries<W> {
    pub(super) fn new() -> PendingEntries<W> {
        PendingEntries(BTreeMap::new())
    }

    /// Registers a caller that waits for the log entry with the given term and index to commit.
    pub(super) fn insert(&mut self, term: Term, index: Index, waiter: W) {
        self.0.insert((index, term), waiter);
    }

    /// Removes and returns the next waiting caller whose outcome is decided by the commit of the entry
    /// `committed`. Call this method until it returns `None`.
    pub(super) fn take_settled(&mut self, committed: &Entry) -> Option<(EntryOutcome, W)> {
        let first = self.0.first_entry().filter(|first| first.key().0 <= committed.index)?;

        // Entries commit in order, so an earlier index can only be pending if a snapshot has skipped it.
        let (index, term) = *first.key();
        let outcome = if index != committed.index {
            EntryOutcome::Unseen
        } else if term == committed.term {
            EntryOutcome::Committed
        } else {
            EntryOutcome::Overwritten
        };
        Some((outcome, first.remove()))
    }

    /// Removes and returns the callers that are waiting for an entry to commit and match the predicate
    /// `is_over`.
    pub(super) fn take_if(&mut self, mut is_over: impl FnMut(&W) -> bool) -> Vec<W> {
        self.0.extract_if(.., |_, waiter| is_over(waiter)).map(|(_, waiter)| waiter).collect()
    }

    /// Returns the number of callers that are waiting for an entry to commit.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
