//! The pending linearizable reads, and this node's open ReadIndex requests.
//!
//! ```text
//! arrived ── request sent ──▶ asked ── leader responds ──▶ confirmed ── index applied ──▶ released
//!    ▲                          │
//!    └──────── rejected, dropped or disconnected
//! ```
//! A read has no effect, so it can always be retried.

use crate::LeaderRoute;
use crate::event::{Effect, Tickets};
use crate::message::PeerMessage;
use crate::request::{ReadError, Unavailable};
use crate::to_leader::ForwardedRequests;
use balsa_raft::{Index, NodeId, Raft, Term};
use std::collections::BTreeMap;

/// A pending read from a local client.
struct Read<T: Tickets> {
    ticket: T::Read,
    deadline_ms: u64,
}

/// Reads that share one ReadIndex request to the leader, which may be this node.
pub(super) struct Batch<T: Tickets> {
    reads: Vec<Read<T>>,
    asked_ms: u64,
}

/// The source of a ReadIndex request that this node has given to its own Raft core.
pub(super) enum Requester<T: Tickets> {
    Batch(Batch<T>),
    /// A follower, with its own ID for the request.
    Peer {
        node: NodeId,
        id: u64,
    },
    /// The leader's periodic check that it still leads.
    LeadershipCheck {
        asked_ms: u64,
    },
}

/// A ReadIndex request without reads. Its retries within a term keep the ID, so that a slow response still
/// counts.
#[derive(Clone, Copy)]
struct CatchUpRequest {
    id: u64,
    term: Term,
    sent_ms: u64,
}

/// The pending linearizable reads, grouped by how far their ReadIndex request has progressed.
pub(crate) struct Reads<T: Tickets> {
    /// Reads for which no ReadIndex request has been sent yet.
    arrived: Vec<Read<T>>,
    /// Batches of reads that are waiting for the leader's ReadIndex response.
    asked: ForwardedRequests<Batch<T>>,
    /// Reads that the leader has confirmed, keyed by the log index that the store must apply before they may
    /// run.
    confirmed: BTreeMap<Index, Vec<Read<T>>>,
    /// The total number of reads in those three states.
    count: usize,
    /// Followers' pending ReadIndex requests. Maps the leader's local read ID to the follower and the
    /// follower's request ID.
    of_peers: BTreeMap<u64, (NodeId, u64)>,
    /// The ID and start time of the leader's pending check that it still leads.
    leadership_check: Option<(u64, u64)>,
    /// This follower's pending request for the commit index that it must apply to count as caught up.
    catch_up: Option<CatchUpRequest>,
}

impl<T: Tickets> Reads<T> {
    /// Creates an empty set of reads. ReadIndex request IDs start above `last_id`.
    pub(crate) fn new(last_id: u64) -> Reads<T> {
        Reads {
            arrived: Vec::new(),
            asked: ForwardedRequests::new(last_id),
            confirmed: BTreeMap::new(),
            count: 0,
            of_peers: BTreeMap::new(),
            leadership_check: None,
            catch_up: None,
        }
    }

    /// Returns the number of pending reads.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn add(&mut self, ticket: T::Read, deadline_ms: u64) {
        self.count += 1;
        self.arrived.push(Read { ticket, deadline_ms });
    }

    pub(super) fn has_arrivals(&self) -> bool {
        !self.arrived.is_empty()
    }

    pub(super) fn may_ask(&self, route: LeaderRoute) -> bool {
        self.asked.may_retry(route)
    }

    /// Holds back requests to a leader that has rejected one, until [`Reads::resume`].
    pub(super) fn pause(&mut self, leader: NodeId) {
        self.asked.pause(leader);
    }

    /// Allows requests to a leader that has rejected one.
    pub(crate) fn resume(&mut self) {
        self.asked.resume();
    }

    /// Allocates the ID of a ReadIndex request of any kind.
    pub(super) fn take_id(&mut self) -> u64 {
        self.asked.take_id()
    }

    /// Makes the reads that have arrived wait for the response to the request `id`.
    pub(super) fn start_batch(&mut self, now_ms: u64, id: u64, leader: NodeId) {
        let reads = std::mem::take(&mut self.arrived);
        self.asked.insert(id, leader, Batch { reads, asked_ms: now_ms });
    }

    /// Removes and returns the batch that a response belongs to, if it is still pending.
    pub(super) fn take_batch(&mut self, from: NodeId, id: u64) -> Option<Batch<T>> {
        self.asked.responded(from, id)
    }

    /// Releases a batch once the store has applied the log up to `index`, or immediately if it already has.
    pub(super) fn confirm(
        &mut self,
        batch: Batch<T>,
        index: Index,
        applied: Index,
        effects: &mut Vec<Effect<T>>,
    ) {
        if index <= applied {
            self.release(batch.reads, effects);
        } else {
            self.confirmed.entry(index).or_default().extend(batch.reads);
        }
    }

    /// Releases each confirmed read whose index the store has applied.
    pub(crate) fn release_applied(&mut self, applied: Index, effects: &mut Vec<Effect<T>>) {
        while let Some(first) = self.confirmed.first_entry() {
            if *first.key() > applied {
                break;
            }
            let reads = first.remove();
            self.release(reads, effects);
        }
    }

    /// Adds the reads of a batch to the next request.
    pub(super) fn retry(&mut self, batch: Batch<T>) {
        self.arrived.extend(batch.reads);
    }

    /// Retries the ReadIndex requests that were sent over a connection that broke.
    pub(crate) fn handle_disconnected(&mut self, peer: NodeId) {
        self.retry_batches(|leader, _| leader == peer);
    }

    /// Retries the ReadIndex requests that wait for a former leader, which may never respond.
    pub(crate) fn redirect(&mut self, leader: Option<NodeId>) {
        self.retry_batches(|to, _| leader.is_some_and(|leader| to != leader));
    }

    /// Fails the reads that have timed out, and repeats the requests that have had no response for
    /// `retry_ms`.
    pub(super) fn expire(&mut self, now_ms: u64, retry_ms: u64, raft: &Raft, effects: &mut Vec<Effect<T>>) {
        // A request to this node's own core cannot be lost: the core either confirms it or drops it.
        let is_overdue =
            |to: NodeId, batch: &Batch<T>| to != raft.id() && batch.asked_ms + retry_ms <= now_ms;
        let is_expired = |read: &mut Read<T>| read.deadline_ms <= now_ms;

        // An overdue request is abandoned if it went to a former leader, or if all of its reads have expired.
        self.retry_batches(|to, batch| {
            is_overdue(to, batch) && (Some(to) != raft.leader() || batch.reads.is_empty())
        });

        let mut expired: Vec<Read<T>> = self.arrived.extract_if(.., is_expired).collect();
        for (id, to, batch) in self.asked.iter_mut() {
            // The retry keeps its ID, because the first response may only be slow. Both requests follow all
            // reads of the batch.
            if is_overdue(to, batch) {
                batch.asked_ms = now_ms;
                effects.push(Effect::Send { to, message: PeerMessage::ReadIndex { id, term: raft.term() } });
            }
            expired.extend(batch.reads.extract_if(.., is_expired));
        }
        for reads in self.confirmed.values_mut() {
            expired.extend(reads.extract_if(.., is_expired));
        }

        self.count -= expired.len();
        for read in expired {
            let error =
                if raft.leader().is_none() { Unavailable::NoLeader.into() } else { ReadError::NotConfirmed };
            effects.push(Effect::ReplyRead(read.ticket, Err(error)));
        }
    }

    /// Fails the reads that are waiting for a leader.
    pub(crate) fn reject_waiting(&mut self, reason: &Unavailable, effects: &mut Vec<Effect<T>>) {
        self.count -= self.arrived.len();
        for read in self.arrived.drain(..) {
            effects.push(Effect::ReplyRead(read.ticket, Err(reason.clone().into())));
        }
    }

    /// Fails the reads in all states.
    pub(crate) fn reject_all(&mut self, reason: &Unavailable, effects: &mut Vec<Effect<T>>) {
        self.retry_batches(|_, _| true);
        self.arrived.extend(std::mem::take(&mut self.confirmed).into_values().flatten());
        self.reject_waiting(reason, effects);
    }

    /// Records that the core's request `id` stands for the request `peer_id` of a follower.
    pub(super) fn note_peer_request(&mut self, id: u64, peer: NodeId, peer_id: u64) {
        self.of_peers.insert(id, (peer, peer_id));
    }

    pub(super) fn is_checking_leadership(&self) -> bool {
        self.leadership_check.is_some()
    }

    pub(super) fn note_leadership_check(&mut self, now_ms: u64, id: u64) {
        self.leadership_check = Some((id, now_ms));
    }

    /// Removes and returns whoever waits for the request `id` to the Raft core of this node, `own_id`.
    pub(super) fn take_requester(&mut self, own_id: NodeId, id: u64) -> Option<Requester<T>> {
        if let Some((_, asked_ms)) = self.leadership_check.take_if(|(check_id, _)| *check_id == id) {
            return Some(Requester::LeadershipCheck { asked_ms });
        }
        if let Some((node, id)) = self.of_peers.remove(&id) {
            return Some(Requester::Peer { node, id });
        }
        self.take_batch(own_id, id).map(Requester::Batch)
    }

    /// Returns the ID of a catch-up request to send now, unless one was sent in this term within `retry_ms`.
    pub(super) fn due_catch_up_request(&mut self, now_ms: u64, retry_ms: u64, term: Term) -> Option<u64> {
        let id = match self.catch_up.filter(|request| request.term == term) {
            Some(request) if now_ms < request.sent_ms + retry_ms => return None,
            Some(request) => request.id,
            None => self.take_id(),
        };
        self.catch_up = Some(CatchUpRequest { id, term, sent_ms: now_ms });
        Some(id)
    }

    /// Ends the catch-up request if it has this ID and term, and returns whether it did.
    pub(super) fn take_catch_up_request(&mut self, id: u64, term: Term) -> bool {
        self.catch_up.take_if(|request| request.id == id && request.term == term).is_some()
    }

    fn release(&mut self, reads: Vec<Read<T>>, effects: &mut Vec<Effect<T>>) {
        self.count -= reads.len();
        effects.extend(reads.into_iter().map(|read| Effect::ReplyRead(read.ticket, Ok(()))));
    }

    fn retry_batches(&mut self, is_selected: impl FnMut(NodeId, &Batch<T>) -> bool) {
        for batch in self.asked.take_if(is_selected) {
            self.retry(batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Numbers;

    const LEADER: NodeId = NodeId(2);

    /// Adds a read, and returns the ID of its request to the leader.
    fn ask(reads: &mut Reads<Numbers>, ticket: u64) -> u64 {
        reads.add(ticket, 100);
        let id = reads.take_id();
        reads.start_batch(0, id, LEADER);
        id
    }

    #[test]
    fn a_read_waits_for_its_own_request_and_then_for_the_store() {
        let mut reads = Reads::<Numbers>::new(0);
        let id = ask(&mut reads, 1);
        reads.add(2, 100);
        assert!(reads.take_batch(NodeId(3), id).is_none());

        let mut effects = Vec::new();
        let batch = reads.take_batch(LEADER, id).unwrap();
        reads.confirm(batch, Index(7), Index(5), &mut effects);
        reads.release_applied(Index(6), &mut effects);
        assert!(effects.is_empty());
        reads.release_applied(Index(7), &mut effects);
        assert!(matches!(effects[..], [Effect::ReplyRead(1, Ok(()))]));
        assert_eq!(reads.count(), 1);
    }

    #[test]
    fn reads_are_rejected_in_every_state() {
        let mut reads = Reads::<Numbers>::new(0);
        let mut effects = Vec::new();
        let id = ask(&mut reads, 1);
        let batch = reads.take_batch(LEADER, id).unwrap();
        reads.confirm(batch, Index(7), Index(5), &mut effects);
        ask(&mut reads, 2);
        reads.add(3, 100);

        reads.reject_all(&Unavailable::Damaged, &mut effects);
        assert_eq!((effects.len(), reads.count()), (3, 0));
    }

    #[test]
    fn a_catch_up_request_keeps_its_id_within_a_term() {
        let mut reads = Reads::<Numbers>::new(0);
        for (now_ms, term, id) in [(0, 1, Some(1)), (99, 1, None), (100, 1, Some(1)), (101, 2, Some(2))] {
            assert_eq!(reads.due_catch_up_request(now_ms, 100, Term(term)), id);
        }
        assert!(!reads.take_catch_up_request(1, Term(2)) && !reads.take_catch_up_request(2, Term(3)));
        assert!(reads.take_catch_up_request(2, Term(2)));
    }
}
