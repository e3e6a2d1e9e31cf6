//! Linearizable reads using ReadIndex (Raft thesis 6.4).
//!
//! A node sends the leader one request for a whole batch of reads. The leader confirms with a quorum that it
//! still leads, and returns its commit index. The node releases the reads once its own store has applied that
//! index. [`Reads`] holds them until then.
//!
//! The same exchange, without any reads, tells a follower how far it must catch up, and a leader that its
//! store is [fresh](crate::freshness).

mod pending;

pub(crate) use pending::Reads;

use crate::event::{Effect, Tickets};
use crate::limit::Limit;
use crate::message::PeerMessage;
use crate::request::Unavailable;
use crate::{Engine, LeaderRoute};
use balsa_raft::ready::{ReadConfirmed, ReadId};
use balsa_raft::{Index, NodeId, Term};
use pending::Requester;

impl<T: Tickets> Engine<T> {
    /// Admits a linearizable read from a local client, or rejects it if too many reads are pending.
    pub(super) fn handle_read(&mut self, ticket: T::Read, deadline_ms: u64) {
        if self.repair.is_damaged() {
            return self.effects.push(Effect::ReplyRead(ticket, Err(Unavailable::Damaged.into())));
        }
        if self.reads.count() >= self.config.max_reads {
            let error = Unavailable::Overloaded(Limit::PendingReads).into();
            return self.effects.push(Effect::ReplyRead(ticket, Err(error)));
        }

        // The read cannot share a request that is under way, whose index may miss a write that preceded it.
        self.reads.add(ticket, deadline_ms);
    }

    /// Sends one ReadIndex request for all reads that have arrived since the previous request.
    pub(super) fn request_read_index(&mut self) {
        if !self.reads.has_arrivals() {
            return;
        }
        let route = self.route_to_leader();
        if !self.reads.may_ask(route) {
            return;
        }

        let id = self.reads.take_id();
        let leader = match route {
            // If the Raft core rejects the read now, the read is retried after the next batch of events.
            LeaderRoute::Here if self.raft.read(ReadId(id)).is_ok() => self.config.id,
            LeaderRoute::Here | LeaderRoute::None => return,
            LeaderRoute::Peer(leader) => {
                let message = PeerMessage::ReadIndex { id, term: self.raft.term() };
                self.effects.push(Effect::Send { to: leader, message });
                leader
            }
        };
        self.reads.start_batch(self.now_ms, id, leader);
    }

    /// Handles a follower's ReadIndex request.
    pub(super) fn handle_read_index(&mut self, from: NodeId, peer_id: u64, term: Term) {
        // Each follower numbers its own requests, so the core needs an ID that is unique on this node.
        let id = self.reads.take_id();
        match self.raft.read_for_follower(ReadId(id), from, term) {
            Ok(()) => self.reads.note_peer_request(id, from, peer_id),
            Err(_) => self.reply_read_index(from, peer_id, None),
        }
    }

    /// Completes a ReadIndex request that the Raft core has confirmed with a quorum.
    pub(super) fn read_confirmed(&mut self, confirmed: ReadConfirmed) {
        let index = confirmed.index;
        match self.reads.take_requester(self.config.id, confirmed.id.0) {
            Some(Requester::Batch(batch)) => {
                self.reads.confirm(batch, index, self.applied, &mut self.effects)
            }
            Some(Requester::Peer { node, id }) => self.reply_read_index(node, id, Some(index)),
            Some(Requester::LeadershipCheck { asked_ms }) => {
                self.freshness.note_leadership_confirmed(asked_ms, index, self.applied);
            }
            None => {}
        }
    }

    /// Handles a ReadIndex request that the Raft core has dropped, so that its reads are retried.
    pub(super) fn read_dropped(&mut self, id: ReadId) {
        match self.reads.take_requester(self.config.id, id.0) {
            Some(Requester::Batch(batch)) => self.reads.retry(batch),
            Some(Requester::Peer { node, id }) => self.reply_read_index(node, id, None),
            Some(Requester::LeadershipCheck { .. }) | None => {}
        }
    }

    /// Handles the leader's ReadIndex response. If the response has no index, leadership was not confirmed,
    /// and the reads are retried.
    pub(super) fn handle_read_index_reply(&mut self, from: NodeId, id: u64, index: Option<Index>) {
        if index.is_some() && self.reads.take_catch_up_request(id, self.raft.term()) {
            return self.heard_from_leader(index);
        }

        let Some(batch) = self.reads.take_batch(from, id) else { return };
        match index {
            Some(index) => self.reads.confirm(batch, index, self.applied, &mut self.effects),
            None => {
                self.reads.pause(from);
                self.reads.retry(batch);
            }
        }
    }

    /// Fails the reads that have timed out, and retries ReadIndex requests that got no response.
    pub(super) fn expire_reads(&mut self) {
        self.reads.expire(self.now_ms, self.config.read_retry_ms, &self.raft, &mut self.effects);
    }

    /// As leader, confirms leadership with a quorum in order to bound the staleness of the local state. A
    /// leader that was paused or partitioned may have been replaced without knowing it. The check shares the
    /// periodic heartbeat.
    pub(super) fn confirm_leadership(&mut self) {
        if self.reads.is_checking_leadership() || !self.raft.is_heartbeat_due() {
            return;
        }
        let id = self.reads.take_id();
        if self.raft.read(ReadId(id)).is_ok() {
            self.reads.note_leadership_check(self.now_ms, id);
        }
    }

    /// As follower, requests the leader's commit index until this node knows how far it must catch up. In an
    /// idle cluster, no new entry would bring that index.
    pub(super) fn request_catch_up_index(&mut self) {
        let LeaderRoute::Peer(leader) = self.route_to_leader() else { return };
        if self.freshness.has_target() {
            return;
        }

        let term = self.raft.term();
        if let Some(id) = self.reads.due_catch_up_request(self.now_ms, self.config.read_retry_ms, term) {
            self.effects.push(Effect::Send { to: leader, message: PeerMessage::ReadIndex { id, term } });
        }
    }

    fn reply_read_index(&mut self, to: NodeId, id: u64, index: Option<Index>) {
        self.effects.push(Effect::Send { to, message: PeerMessage::ReadIndexReply { id, index } });
    }
}
