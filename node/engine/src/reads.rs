//! Reads in progress: this node asks the leader "may I?" once for a whole batch, and releases each read when its own store
//! has applied the index in the answer.

use super::event::{Effect, Tickets};
use super::message::PeerMessage;
use super::request::{ReadError, Unavailable};
use super::to_leader::Asked;
use super::{Engine, Link};
use balsa_raft::ready::{ReadConfirmed, ReadId};
use balsa_raft::{Index, NodeId, Term};
use std::collections::BTreeMap;

/// One client's read.
struct Read<T: Tickets> {
    ticket: T::Read,
    deadline_ms: u64,
}

/// Reads that share one question to the leader, which may be this node.
struct Batch<T: Tickets> {
    reads: Vec<Read<T>>,
    asked_ms: u64,
}

/// All reads on their way.
pub(super) struct Reads<T: Tickets> {
    /// The leader was not asked about them yet.
    arrived: Vec<Read<T>>,
    /// The leader was asked about them.
    asked: Asked<Batch<T>>,
    /// Confirmed, but the store has not applied the index yet.
    confirmed: BTreeMap<Index, Vec<Read<T>>>,
    /// Reads of peers: the peer, and its ID for the batch.
    of_peers: BTreeMap<u64, (NodeId, u64)>,
    /// As leader: the question whether it still leads, and when it was asked.
    freshness: Option<(u64, u64)>,
    /// Reads in all three places.
    count: usize,
}

impl<T: Tickets> Reads<T> {
    /// No reads; `last_id` as in [`Asked::new`].
    pub(super) fn new(last_id: u64) -> Reads<T> {
        Reads {
            arrived: Vec::new(),
            asked: Asked::new(last_id),
            confirmed: BTreeMap::new(),
            of_peers: BTreeMap::new(),
            freshness: None,
            count: 0,
        }
    }
}

impl<T: Tickets> Engine<T> {
    /// A client's read arrives.
    pub(super) fn handle_read(&mut self, ticket: T::Read, deadline_ms: u64) {
        if self.reads.count >= self.config.max_reads {
            let error = Unavailable::Overloaded { what: "reads under way" }.into();
            return self.effects.push(Effect::AnswerRead(ticket, Err(error)));
        }
        self.reads.count += 1;
        self.reads.arrived.push(Read { ticket, deadline_ms });
    }

    /// Asks the leader about all reads that have arrived since the last time.
    pub(super) fn ask_reads(&mut self) {
        if self.reads.arrived.is_empty() {
            return;
        }
        let link = self.link_to_leader();
        if link == Link::None {
            return;
        }
        let id = self.reads.asked.take_id();
        let leader = match link {
            // What the core refuses now is asked again at the next turn.
            Link::Here if self.raft.read(ReadId(id)).is_ok() => self.config.id,
            Link::Here | Link::None => return,
            Link::Peer(leader) => {
                let message = PeerMessage::ReadIndex { id, term: self.raft.term() };
                self.effects.push(Effect::Send { to: leader, message });
                leader
            }
        };
        let reads = self.reads.arrived.drain(..).collect();
        self.reads.asked.insert(id, leader, Batch { reads, asked_ms: self.now_ms });
    }

    /// As leader: asks a quorum, to know how old its own state may be. A leader that was stopped for a while, or is cut off,
    /// may have been replaced without knowing it: its own word alone is worth nothing.
    pub(super) fn ask_whether_fresh(&mut self) {
        if self.reads.freshness.is_some() || !self.raft.is_leader() {
            return;
        }
        let id = self.reads.asked.take_id();
        if self.raft.read(ReadId(id)).is_ok() {
            self.reads.freshness = Some((id, self.now_ms));
        }
    }

    /// A follower asks for a batch of its reads.
    pub(super) fn handle_read_index(&mut self, from: NodeId, peer_id: u64, term: Term) {
        let id = self.reads.asked.take_id();
        match self.raft.read_of_peer(ReadId(id), from, term) {
            Ok(()) => {
                self.reads.of_peers.insert(id, (from, peer_id));
            }
            Err(_) => {
                let message = PeerMessage::ReadIndexReply { id: peer_id, index: None };
                self.effects.push(Effect::Send { to: from, message });
            }
        }
    }

    /// The leader's answer for a batch.
    pub(super) fn handle_read_index_reply(&mut self, from: NodeId, id: u64, index: Option<Index>) {
        let Some(batch) = self.reads.asked.answered(from, id) else { return };
        match index {
            Some(index) => self.release_reads(batch.reads, index),
            None => self.reads.arrived.extend(batch.reads),
        }
    }

    /// The core confirmed a read of this node or of a peer.
    pub(super) fn read_confirmed(&mut self, confirmed: ReadConfirmed) {
        if let Some((_, asked_ms)) = self.reads.freshness.take_if(|(id, _)| *id == confirmed.id.0) {
            if confirmed.index <= self.applied {
                self.fresh_ms = self.fresh_ms.max(asked_ms);
            }
        } else if let Some((peer, id)) = self.reads.of_peers.remove(&confirmed.id.0) {
            let message = PeerMessage::ReadIndexReply { id, index: Some(confirmed.index) };
            self.effects.push(Effect::Send { to: peer, message });
        } else if let Some(batch) = self.reads.asked.answered(self.config.id, confirmed.id.0) {
            self.release_reads(batch.reads, confirmed.index);
        }
    }

    /// The core will not confirm this read.
    pub(super) fn read_dropped(&mut self, id: ReadId) {
        if self.reads.freshness.take_if(|(asked, _)| *asked == id.0).is_some() {
            return;
        }
        if let Some((peer, id)) = self.reads.of_peers.remove(&id.0) {
            self.effects
                .push(Effect::Send { to: peer, message: PeerMessage::ReadIndexReply { id, index: None } });
        } else if let Some(batch) = self.reads.asked.answered(self.config.id, id.0) {
            self.reads.arrived.extend(batch.reads);
        }
    }

    /// Releases reads now, or once the store has applied `index`.
    fn release_reads(&mut self, reads: Vec<Read<T>>, index: Index) {
        if index <= self.applied {
            self.reads.count -= reads.len();
            self.effects.extend(reads.into_iter().map(|read| Effect::AnswerRead(read.ticket, Ok(()))));
        } else {
            self.reads.confirmed.entry(index).or_default().extend(reads);
        }
    }

    /// The store has applied more.
    pub(super) fn release_applied_reads(&mut self) {
        while let Some(first) = self.reads.confirmed.first_entry() {
            if *first.key() > self.applied {
                break;
            }
            let reads = first.remove();
            self.reads.count -= reads.len();
            self.effects.extend(reads.into_iter().map(|read| Effect::AnswerRead(read.ticket, Ok(()))));
        }
    }

    /// The connection to a peer broke, in one direction or the other: what that peer was asked is asked again.
    pub(super) fn reads_broken(&mut self, peer: NodeId) {
        self.ask_again(|leader, _| leader == peer);
    }

    /// Refuses reads whose deadline has passed, and asks again if no answer came.
    pub(super) fn expire_reads(&mut self) {
        let (now, retry_ms, own) = (self.now_ms, self.config.read_retry_ms, self.config.id);
        self.ask_again(|leader, batch| leader != own && batch.asked_ms + retry_ms <= now);
        let late = |read: &Read<T>| read.deadline_ms <= now;
        let no_leader = self.raft.leader().is_none();
        let mut refused: Vec<Read<T>> = self.reads.arrived.extract_if(.., |read| late(read)).collect();
        for batch in self.reads.asked.iter_mut() {
            refused.extend(batch.reads.extract_if(.., |read| late(read)));
        }
        for reads in self.reads.confirmed.values_mut() {
            refused.extend(reads.extract_if(.., |read| late(read)));
        }
        self.reads.count -= refused.len();
        for read in refused {
            let error = if no_leader { Unavailable::NoLeader.into() } else { ReadError::NotConfirmed };
            self.effects.push(Effect::AnswerRead(read.ticket, Err(error)));
        }
    }

    /// Answers reads that wait for a leader: this node will never have one.
    pub(super) fn refuse_reads_as_removed(&mut self, ask: &str) {
        let refused = std::mem::take(&mut self.reads.arrived);
        self.reads.count -= refused.len();
        for read in refused {
            let error = Unavailable::Removed { ask: ask.to_string() }.into();
            self.effects.push(Effect::AnswerRead(read.ticket, Err(error)));
        }
    }

    fn ask_again(&mut self, which: impl FnMut(NodeId, &Batch<T>) -> bool) {
        let batches = self.reads.asked.take_if(which);
        self.reads.arrived.extend(batches.into_iter().flat_map(|batch| batch.reads));
    }
}
