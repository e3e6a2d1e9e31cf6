//! Writes in progress: waiting for a leader, proposed here, or forwarded to the leader.
//!
//! Each write is in exactly one place and is answered exactly once. What can be said about a write that failed depends on
//! where it was. One that was waiting was not applied; nor was one whose entry lost its index to another leader's. The
//! outcome of all others is unknown, and stays unknown if they are tried again.

use super::event::{Effect, Origin, Tickets};
use super::message::{ForwardResult, PeerMessage};
use super::request::{Unavailable, WriteError};
use super::to_leader::{Appended, Asked, Fate};
use super::{Engine, Link};
use balsa_raft::{Entry, Index, NodeId, ProposeError, Term};
use balsa_store::command::{self, Command, Operation};
use bytes::Bytes;
use std::collections::VecDeque;

/// A client's write that is in no other place yet, or was refused and may be tried again.
pub(super) struct Waiting<T: Tickets> {
    pub(super) ticket: T::Write,
    pub(super) command: Bytes,
    repeatable: bool,
    deadline_ms: u64,
    /// An earlier attempt may have been applied: however this one ends, the outcome is unknown.
    maybe_applied: bool,
}

impl<T: Tickets> Waiting<T> {
    /// What is true of the write, given what ended its last attempt.
    pub(super) fn failure(&self, error: WriteError) -> WriteError {
        match self.maybe_applied {
            true => WriteError::Unknown { why: "an earlier attempt may have been applied" },
            false => error,
        }
    }
}

/// A write whose entry this node appended as leader.
struct Proposed<T: Tickets> {
    origin: Origin<T>,
    deadline_ms: u64,
    /// An earlier attempt of a local write, which went to another leader, may have been applied.
    maybe_applied: bool,
}

/// All writes in progress.
pub(super) struct Writes<T: Tickets> {
    waiting: VecDeque<Waiting<T>>,
    proposed: Appended<Proposed<T>>,
    forwarded: Asked<Waiting<T>>,
}

impl<T: Tickets> Writes<T> {
    /// No writes; `last_id` as in [`Asked::new`].
    pub(super) fn new(last_id: u64) -> Writes<T> {
        Writes { waiting: VecDeque::new(), proposed: Appended::new(), forwarded: Asked::new(last_id) }
    }

    /// Adds a write to those that wait.
    pub(super) fn wait(&mut self, write: Waiting<T>) {
        self.waiting.push_back(write);
    }

    /// How many are in progress.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.proposed.len() + self.forwarded.len()
    }
}

impl<T: Tickets> Engine<T> {
    /// A client's write arrives.
    pub(super) fn handle_write(
        &mut self,
        ticket: T::Write,
        command: Bytes,
        repeatable: bool,
        deadline_ms: u64,
    ) {
        if self.writes.len() >= self.config.max_writes {
            let error = Unavailable::Overloaded { what: "writes under way" }.into();
            return self.effects.push(Effect::AnswerWrite(ticket, Err(error)));
        }
        self.place(Waiting { ticket, command, repeatable, deadline_ms, maybe_applied: false });
    }

    /// Tries the waiting writes again: the leader may be known now.
    pub(super) fn place_waiting(&mut self) {
        if self.writes.waiting.is_empty() || self.link_to_leader() == Link::None {
            return;
        }
        for write in std::mem::take(&mut self.writes.waiting) {
            self.place(write);
        }
    }

    /// Proposes a write, forwards it, or lets it wait.
    fn place(&mut self, write: Waiting<T>) {
        let write = match self.lacks_level(&write.command) {
            true => self.hold_for_level(write),
            false => Some(write),
        };
        let Some(write) = write else { return };
        match self.link_to_leader() {
            Link::Here => self.propose_local(write),
            Link::Peer(leader) => {
                let id = self.writes.forwarded.take_id();
                let message = PeerMessage::Forward { id, command: write.command.clone() };
                self.writes.forwarded.insert(id, leader, write);
                self.effects.push(Effect::Send { to: leader, message });
            }
            Link::None => self.writes.waiting.push_back(write),
        }
    }

    fn propose_local(&mut self, write: Waiting<T>) {
        if let Some(why) = self.lacks_room(&write.command) {
            let error = write.failure(WriteError::StorageFull { why });
            return self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
        }
        if self.gives_way_to_snapshots(write.command.len()) {
            let error =
                write.failure(Unavailable::Overloaded { what: "writes while a member catches up" }.into());
            return self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
        }
        match self.propose_stamped(write.command.clone()) {
            Ok((term, index)) => {
                let Waiting { ticket, deadline_ms, maybe_applied, .. } = write;
                let proposed = Proposed { origin: Origin::Local(ticket), deadline_ms, maybe_applied };
                self.writes.proposed.insert(term, index, proposed);
            }
            Err(ProposeError::Overloaded) => {
                let error = write.failure(Unavailable::Overloaded { what: "uncommitted bytes" }.into());
                self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
            }
            Err(ProposeError::NotLeader { .. } | ProposeError::Transferring) => {
                self.writes.waiting.push_back(write)
            }
        }
    }

    /// Proposes a command, stamped with cluster time.
    pub(super) fn propose_stamped(&mut self, command: Bytes) -> Result<(Term, Index), ProposeError> {
        let stamp = self.clock.stamp(self.now_ms);
        self.raft.propose(command::stamp(command, stamp))
    }

    /// Proposes an operation that no client asked for. Returns the entry's index, if there is one.
    pub(super) fn propose_own(&mut self, operation: Operation) -> Option<Index> {
        let command = Command::of(operation);
        self.propose_stamped(command::encode(&command)).ok().map(|(_, index)| index)
    }

    /// A follower forwards a client's write.
    pub(super) fn handle_forward(&mut self, from: NodeId, id: u64, command: Bytes) {
        if self.lacks_level(&command) {
            // The sender asks for the level, or has applied the entry that raised it; then this node will, too.
            self.want_level(command::level_of(&command));
            let message = PeerMessage::ForwardReply { id, result: ForwardResult::Refused };
            return self.effects.push(Effect::Send { to: from, message });
        }
        if let Some(why) = self.lacks_room(&command) {
            let message = PeerMessage::ForwardReply { id, result: ForwardResult::StorageFull(why) };
            return self.effects.push(Effect::Send { to: from, message });
        }
        let proposed = match self.gives_way_to_snapshots(command.len()) {
            true => Err(ProposeError::Overloaded),
            false => self.propose_stamped(command),
        };
        let refusal = match proposed {
            Ok((term, index)) => {
                let deadline_ms = self.now_ms + self.config.forwarded_ttl_ms;
                let origin = Origin::Peer { node: from, id };
                let proposed = Proposed { origin, deadline_ms, maybe_applied: false };
                return self.writes.proposed.insert(term, index, proposed);
            }
            Err(ProposeError::Overloaded) => ForwardResult::Overloaded,
            Err(ProposeError::NotLeader { .. } | ProposeError::Transferring) => ForwardResult::Refused,
        };
        self.effects
            .push(Effect::Send { to: from, message: PeerMessage::ForwardReply { id, result: refusal } });
    }

    /// The leader says what became of a forwarded write.
    pub(super) fn handle_forward_reply(&mut self, from: NodeId, id: u64, result: ForwardResult) {
        let Some(mut write) = self.writes.forwarded.answered(from, id) else { return };
        let answer = match result {
            ForwardResult::Applied(reply) => Ok(reply),
            ForwardResult::Refused => return self.writes.waiting.push_back(write),
            ForwardResult::Overloaded => {
                Err(write.failure(Unavailable::Overloaded { what: "the leader's queues" }.into()))
            }
            ForwardResult::StorageFull(why) => Err(write.failure(WriteError::StorageFull { why })),
            ForwardResult::Unknown if write.repeatable => {
                write.maybe_applied = true;
                return self.writes.waiting.push_back(write);
            }
            ForwardResult::Unknown => Err(WriteError::Unknown { why: "the leader lost track of the write" }),
        };
        self.effects.push(Effect::AnswerWrite(write.ticket, answer));
    }

    /// A forwarded write certainly did not leave this node.
    pub(super) fn handle_forward_not_sent(&mut self, id: u64) {
        self.writes.waiting.extend(self.writes.forwarded.not_sent(id));
    }

    /// The connection to a peer broke: what was forwarded over it may or may not have arrived.
    pub(super) fn forwards_broken(&mut self, peer: NodeId) {
        for mut write in self.writes.forwarded.take_if(|leader, _| leader == peer) {
            if write.repeatable {
                write.maybe_applied = true;
                self.writes.waiting.push_back(write);
            } else {
                let error = WriteError::Unknown {
                    why: "the connection to the leader broke after the write was sent",
                };
                self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
            }
        }
    }

    /// An entry is committed: takes out the write that waits for it. A write that waits for another entry at its index has
    /// lost.
    pub(super) fn take_origin(&mut self, entry: &Entry) -> Option<Origin<T>> {
        let mut origin = None;
        while let Some((fate, proposed)) = self.writes.proposed.take_settled(entry) {
            match fate {
                Fate::Committed => origin = Some(proposed.origin),
                // It was not its first attempt.
                Fate::Overwritten if proposed.maybe_applied => self.refuse(proposed.origin, Fate::Unseen),
                fate => self.refuse(proposed.origin, fate),
            }
        }
        origin
    }

    /// Answers a write whose entry was not seen to commit.
    fn refuse(&mut self, origin: Origin<T>, fate: Fate) {
        let is_overwritten = fate == Fate::Overwritten;
        match origin {
            Origin::Local(ticket) => {
                let error = match is_overwritten {
                    true => WriteError::Overwritten,
                    false => WriteError::Unknown { why: "leadership was lost while the write was pending" },
                };
                self.effects.push(Effect::AnswerWrite(ticket, Err(error)));
            }
            Origin::Peer { node, id } => {
                let result = if is_overwritten { ForwardResult::Refused } else { ForwardResult::Unknown };
                let message = PeerMessage::ForwardReply { id, result };
                self.effects.push(Effect::Send { to: node, message });
            }
        }
    }

    /// Answers writes that wait for a leader: this node will never have one.
    pub(super) fn refuse_writes_as_removed(&mut self, ask: &str) {
        for write in std::mem::take(&mut self.writes.waiting) {
            let error = write.failure(Unavailable::Removed { ask: ask.to_string() }.into());
            self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
        }
    }

    /// Answers writes whose deadline has passed.
    pub(super) fn expire_writes(&mut self) {
        let now = self.now_ms;
        if self.writes.waiting.iter().any(|write| write.deadline_ms <= now) {
            for write in std::mem::take(&mut self.writes.waiting) {
                if write.deadline_ms <= now {
                    let error = write.failure(self.waited_for(&write.command));
                    self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
                } else {
                    self.writes.waiting.push_back(write);
                }
            }
        }
        for write in self.writes.forwarded.take_if(|_, write| write.deadline_ms <= now) {
            let error = WriteError::Unknown {
                why: "the leader did not confirm the write in time; it may lack a quorum",
            };
            self.effects.push(Effect::AnswerWrite(write.ticket, Err(error)));
        }
        for proposed in self.writes.proposed.take_if(|proposed| proposed.deadline_ms <= now) {
            // A peer has a deadline of its own.
            if let Origin::Local(ticket) = proposed.origin {
                let error = WriteError::Unknown { why: "no quorum acknowledged the write in time" };
                self.effects.push(Effect::AnswerWrite(ticket, Err(error)));
            }
        }
    }
}
