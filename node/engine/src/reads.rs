//! Linearizable reads using ReadIndex (Raft thesis 6.4).
//!
//! A node sends the leader one request for a whole batch of reads. The leader confirms with a quorum that it
//! still leads, and returns its commit index. The node releases the reads once its own store has applied that
//! index.

use super::event::{Effect, Tickets};
use super::limit::Limit;
use super::message::PeerMessage;
use super::request::{ReadError, Unavailable};
use super::to_leader::ForwardedRequests;
use super::{Engine, LeaderRoute};
use balsa_raft::ready::{ReadConfirmed, ReadId};
use balsa_raft::{Index, NodeId, Term};
use std::collections::BTreeMap;

/// A pending read from a local client.
struct Read<T: Tickets> {
    ticket: T::Read,
    deadline_ms: u64,
}

/// Reads that share one ReadIndex request to the leader, which may be this node.
struct Batch<T: Tickets> {
    reads: Vec<Read<T>>,
    asked_ms: u64,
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
pub(super) struct Reads<T: Tickets> {
    /// Reads for which no ReadIndex request has been sent yet.
    arrived: Vec<Read<T>>,
    /// Batches of linearizable reads that are waiting for the leader's ReadIndex response.
    asked: ForwardedRequests<Batch<T>>,
    /// Linearizable reads that the leader has confirmed, keyed by the log index that the store must apply
    /// before they may run.
    confirmed: BTreeMap<Index, Vec<Read<T>>>,
    /// Followers' pending ReadIndex requests. Maps the leader's local read ID to the follower and the
    /// follower's request ID.
    of_peers: BTreeMap<u64, (NodeId, u64)>,
    /// The ID and start time of the leader's pending check that it still leads.
    freshness: Option<(u64, u64)>,
    /// This follower's pending request for the commit index that it must apply to count as caught up.
    catch_up: Option<CatchUpRequest>,
    /// The total number of pending linearizable reads: not yet sent to the leader, awaiting its response, or
    /// confirmed.
    count: usize,
}

impl<T: Tickets> Reads<T> {
    /// Creates an empty set of reads. ReadIndex request IDs start above `last_id`.
    pub(super) fn new(last_id: u64) -> Reads<T> {
        Reads {
            arrived: Vec::new(),
            asked: ForwardedRequests::new(last_id),
            confirmed: BTreeMap::new(),
            of_peers: BTreeMap::new(),
            freshness: None,
            catch_up: None,
            count: 0,
        }
    }

    /// Returns the number of pending reads.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Allows requests to a leader that has rejected one.
    pub(super) fn resume(&mut self) {
        self.asked.resume();
    }
}

impl<T: Tickets> Engine<T> {
    /// Admits a linearizable read from a local client, or rejects it if too many reads are pending.
    pub(super) fn handle_read(&mut self, ticket: T::Read, deadline_ms: u64) {
        if self.is_damaged() {
            return self.effects.push(Effect::ReplyRead(ticket, Err(Unavailable::Damaged.into())));
        }
        if self.reads.count >= self.config.max_reads {
            let error = Unavailable::Overloaded(Limit::PendingReads).into();
            return self.effects.push(Effect::ReplyRead(ticket, Err(error)));
        }
        self.reads.count += 1;
        self.reads.arrived.push(Read { ticket, deadline_ms });
    }

    /// Sends one ReadIndex request for all reads that have arrived since the previous request.
    pub(super) fn request_read_index(&mut self) {
        if self.reads.arrived.is_empty() {
            return;
        }
        let link = self.route_to_leader();
        if !self.reads.asked.may_retry(link) {
            return;
        }
        let id = self.reads.asked.take_id();
        let leader = match link {
            // If the Raft core rejects the read now, the read is retried after the next batch of events.
            LeaderRoute::Here if self.raft.read(ReadId(id)).is_ok() => self.config.id,
            LeaderRoute::Here | LeaderRoute::None => return,
            LeaderRoute::Peer(leader) => {
                let message = PeerMessage::ReadIndex { id, term: self.raft.term() };
                self.effects.push(Effect::Send { to: leader, message });
                leader
            }
        };
        let reads = self.reads.arrived.drain(..).collect();
        self.reads.asked.insert(id, leader, Batch { reads, asked_ms: self.now_ms });
    }

    /// As leader, confirms leadership with a quorum in order to bound the staleness of the local state. A
    /// leader that was paused or partitioned may have been replaced without knowing it. The check shares the
    /// periodic heartbeat.
    pub(super) fn confirm_leadership(&mut self) {
        if self.reads.freshness.is_some() || !self.raft.is_heartbeat_due() {
            return;
        }
        let id = self.reads.asked.take_id();
        if self.raft.read(ReadId(id)).is_ok() {
            self.reads.freshness = Some((id, self.now_ms));
        }
    }

    /// As follower, requests the leader's commit index until this node knows how far it must catch up. In an
    /// idle cluster, no new entry would bring that index.
    pub(super) fn request_catch_up_index(&mut self) {
        let LeaderRoute::Peer(leader) = self.route_to_leader() else { return };
        let term = self.raft.term();
        let pending = self.reads.catch_up.filter(|request| request.term == term);
        if self.catch_up_to.is_some()
            || pending.is_some_and(|request| self.now_ms < request.sent_ms + self.config.read_retry_ms)
        {
            return;
        }
        let id = pending.map_or_else(|| self.reads.asked.take_id(), |request| request.id);
        self.reads.catch_up = Some(CatchUpRequest { id, term, sent_ms: self.now_ms });
        self.effects.push(Effect::Send { to: leader, message: PeerMessage::ReadIndex { id, term } });
    }

    /// Handles a follower's ReadIndex request.
    pub(super) fn handle_read_index(&mut self, from: NodeId, peer_id: u64, term: Term) {
        let id = self.reads.asked.take_id();
        match self.raft.read_for_follower(ReadId(id), from, term) {
            Ok(()) => {
                self.reads.of_peers.insert(id, (from, peer_id));
            }
            Err(_) => {
                let message = PeerMessage::ReadIndexReply { id: peer_id, index: None };
                self.effects.push(Effect::Send { to: from, message });
            }
        }
    }

    /// Handles the leader's ReadIndex response for a batch of reads. If the response has no index, leadership
    /// was not confirmed, and the reads are retried.
    pub(super) fn handle_read_index_reply(&mut self, from: NodeId, id: u64, index: Option<Index>) {
        let term = self.raft.term();
        let is_answered = |request: &mut CatchUpRequest| (request.id, request.term) == (id, term);
        if index.is_some() && self.reads.catch_up.take_if(is_answered).is_some() {
            return self.heard_from_leader(index);
        }
        let Some(batch) = self.reads.asked.responded(from, id) else { return };
        match index {
            Some(index) => self.release_reads(batch.reads, index),
            None => {
                self.reads.asked.pause(from);
                self.reads.arrived.extend(batch.reads);
            }
        }
    }

    /// Completes a ReadIndex request that the Raft core has confirmed: a leadership check, a follower's
    /// request or a batch of local reads.
    pub(super) fn read_confirmed(&mut self, confirmed: ReadConfirmed) {
        if let Some((_, asked_ms)) = self.reads.freshness.take_if(|(id, _)| *id == confirmed.id.0) {
            if confirmed.index <= self.applied {
                self.fresh_ms = self.fresh_ms.max(asked_ms);
            }
        } else if let Some((peer, id)) = self.reads.of_peers.remove(&confirmed.id.0) {
            let message = PeerMessage::ReadIndexReply { id, index: Some(confirmed.index) };
            self.effects.push(Effect::Send { to: peer, message });
        } else if let Some(batch) = self.reads.asked.responded(self.config.id, confirmed.id.0) {
            self.release_reads(batch.reads, confirmed.index);
        }
    }

    /// Handles a ReadIndex request that the Raft core has dropped, so that its reads are retried.
    pub(super) fn read_dropped(&mut self, id: ReadId) {
        if self.reads.freshness.take_if(|(asked, _)| *asked == id.0).is_some() {
            return;
        }
        if let Some((peer, id)) = self.reads.of_peers.remove(&id.0) {
            self.effects
                .push(Effect::Send { to: peer, message: PeerMessage::ReadIndexReply { id, index: None } });
        } else if let Some(batch) = self.reads.asked.responded(self.config.id, id.0) {
            self.reads.arrived.extend(batch.reads);
        }
    }

    /// Unblocks linearizable reads once the store has applied the log up to `index`, or immediately if it
    /// already has.
    fn release_reads(&mut self, reads: Vec<Read<T>>, index: Index) {
        if index <= self.applied {
            self.reads.count -= reads.len();
            self.effects.extend(reads.into_iter().map(|read| Effect::ReplyRead(read.ticket, Ok(()))));
        } else {
            self.reads.confirmed.entry(index).or_default().extend(reads);
        }
    }

    /// Unblocks each confirmed linearizable read whose required log index the store has now applied.
    pub(super) fn release_applied_reads(&mut self) {
        while let Some(first) = self.reads.confirmed.first_entry() {
            if *first.key() > self.applied {
                break;
            }
            let reads = first.remove();
            self.reads.count -= reads.len();
            self.effects.extend(reads.into_iter().map(|read| Effect::ReplyRead(read.ticket, Ok(()))));
        }
    }

    /// Retries the ReadIndex requests that were sent over a connection that broke.
    pub(super) fn reads_broken(&mut self, peer: NodeId) {
        self.retry_batches(|leader, _| leader == peer);
    }

    /// Fails the reads that have timed out, and retries ReadIndex requests that got no response.
    pub(super) fn expire_reads(&mut self) {
        let (now, retry_ms, own) = (self.now_ms, self.config.read_retry_ms, self.config.id);
        let (current, term) = (self.raft.leader(), self.raft.term());
        let is_overdue = |leader, batch: &Batch<T>| leader != own && batch.asked_ms + retry_ms <= now;
        self.retry_batches(|leader, batch| {
            is_overdue(leader, batch) && (Some(leader) != current || batch.reads.is_empty())
        });
        let late = |read: &Read<T>| read.deadline_ms <= now;
        let no_leader = self.raft.leader().is_none();
        let mut rejected: Vec<Read<T>> = self.reads.arrived.extract_if(.., |read| late(read)).collect();
        for (id, leader, batch) in self.reads.asked.iter_mut() {
            // The retry keeps its ID, because the first response may only be slow. Both requests follow all
            // reads of the batch.
            if is_overdue(leader, batch) {
                batch.asked_ms = now;
                self.effects.push(Effect::Send { to: leader, message: PeerMessage::ReadIndex { id, term } });
            }
            rejected.extend(batch.reads.extract_if(.., |read| late(read)));
        }
        for reads in self.reads.confirmed.values_mut() {
            rejected.extend(reads.extract_if(.., |read| late(read)));
        }
        self.reads.count -= rejected.len();
        for read in rejected {
            let error = if no_leader { Unavailable::NoLeader.into() } else { ReadError::NotConfirmed };
            self.effects.push(Effect::ReplyRead(read.ticket, Err(error)));
        }
    }

    /// Fails the reads that are waiting for a leader, because this node has been removed from the cluster.
    pub(super) fn reject_reads_as_removed(&mut self, reason: &Unavailable) {
        self.reject_arrived_reads(reason);
    }

    /// Fails all pending reads, because the store is damaged.
    pub(super) fn reject_reads_as_damaged(&mut self) {
        self.retry_batches(|_, _| true);
        self.reads.arrived.extend(std::mem::take(&mut self.reads.confirmed).into_values().flatten());
        self.reject_arrived_reads(&Unavailable::Damaged);
    }

    fn reject_arrived_reads(&mut self, reason: &Unavailable) {
        self.reads.count -= self.reads.arrived.len();
        for read in self.reads.arrived.drain(..) {
            self.effects.push(Effect::ReplyRead(read.ticket, Err(reason.clone().into())));
        }
    }

    fn retry_batches(&mut self, which: impl FnMut(NodeId, &Batch<T>) -> bool) {
        let batches = self.reads.asked.take_if(which);
        self.reads.arrived.extend(batches.into_iter().flat_map(|batch| batch.reads));
    }
}
