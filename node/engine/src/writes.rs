//! The write path: admits a write, and then proposes it or forwards it to the leader.
//!
//! ```text
//! handle_write ─▶ window ─▶ send_write ─┬─▶ propose_local ────────────────────────┬─▶ propose_within_limits
//!                                       ├─▶ the leader's handle_forward ─▶ window ┘
//!                                       └─▶ wait for a leader
//! ```
//! [`Writes`] holds each write until it has an outcome, and the [window](crate::writes::write_window) bounds the
//! queues to the quorum.

mod pending;
mod write_window;

pub(crate) use pending::{PendingWrite, Writes};

use crate::event::{Effect, Origin, Tickets};
use crate::limit::Limit;
use crate::message::ForwardResult;
use crate::request::{Unavailable, WriteError};
use crate::storage::Shortage;
use crate::{Engine, LeaderRoute};
use balsa_raft::{Index, NodeId, ProposeError, Term};
use balsa_store::command::{self, Command, Operation};
use bytes::Bytes;
use pending::{Queued, forward_reply};

/// The reason why a write was not proposed.
enum NotProposed {
    /// This node does not lead, or is handing over. The write can be sent to the next leader.
    NotLeader,
    Overloaded(Limit),
    StorageFull(String),
}

impl<T: Tickets> Engine<T> {
    /// Admits a write from a local client, or rejects it if too many writes are pending.
    pub(super) fn handle_write(
        &mut self,
        ticket: T::Write,
        command: Bytes,
        repeatable: bool,
        deadline_ms: u64,
    ) {
        if self.lacks_intact_voter() {
            return self.effects.push(Effect::ReplyWrite(ticket, Err(Unavailable::Damaged.into())));
        }
        if !self.writes.has_capacity_for(&command, self.config.max_writes) {
            let error = Unavailable::Overloaded(Limit::PendingWrites).into();
            return self.effects.push(Effect::ReplyWrite(ticket, Err(error)));
        }

        self.dispatch_write(PendingWrite::new(ticket, command, repeatable, deadline_ms));
    }

    /// Admits a write that a follower forwarded. It shares the leader's window, and the followers' windows
    /// bound how many wait.
    pub(super) fn handle_forward(&mut self, from: NodeId, id: u64, command: Bytes) {
        // A node that does not lead rejects the write at once, so that the follower can try the leader.
        if !self.raft.is_leader() || self.writes.fits_window(self.now_ms, &command) {
            self.propose_forwarded(from, id, command);
        } else {
            self.writes.queue_forwarded(self.now_ms, from, id, command);
        }
    }

    /// Sends the writes that fit into the window, and retries the waiting writes if a leader is reachable.
    pub(super) fn dispatch_waiting_writes(&mut self) {
        while let Some(write) = self.writes.next_for_window(self.now_ms) {
            match write {
                Queued::Local(write) => self.send_write(write),
                Queued::Forwarded { from, id, command, .. } => self.propose_forwarded(from, id, command),
            }
        }

        if self.writes.has_waiting() && self.writes.may_retry(self.route_to_leader()) {
            for write in self.writes.take_waiting() {
                self.dispatch_write(write);
            }
        }
    }

    /// Fails the writes that have timed out.
    pub(super) fn expire_writes(&mut self) {
        for write in self.writes.take_expired_waiting(self.now_ms) {
            let error = self.timeout_error(write.command());
            self.effects.push(write.fail(error));
        }
        self.writes.expire_dispatched(self.now_ms, &mut self.effects);
    }

    /// Proposes a maintenance operation that has no client. Returns the entry's index if the Raft core
    /// accepted the proposal.
    pub(super) fn propose_own(&mut self, operation: Operation) -> Option<Index> {
        let command = Command::of(operation);
        let (_, index) = self.propose_stamped(command::encode(&command)).ok()?;
        Some(index)
    }

    /// Sends a write, unless it must wait for the window.
    fn dispatch_write(&mut self, write: PendingWrite<T>) {
        if self.writes.fits_window(self.now_ms, write.command()) {
            self.send_write(write);
        } else {
            self.writes.queue_local(self.config.id, write);
        }
    }

    /// Proposes a write if this node is the leader, forwards it if the leader is connected, and queues it
    /// otherwise.
    fn send_write(&mut self, mut write: PendingWrite<T>) {
        if self.lacks_level(write.command()) {
            let Some(to_forward) = self.hold_for_level(write) else { return };
            write = to_forward;
        }

        match self.route_to_leader() {
            LeaderRoute::Here => self.propose_local(write),
            // A damaged leader accepts no writes, so wait for its successor.
            LeaderRoute::Peer(leader) if self.repair_index(leader).is_some() => self.writes.wait(write),
            LeaderRoute::Peer(leader) => self.writes.forward(self.now_ms, leader, write, &mut self.effects),
            LeaderRoute::None => self.writes.wait(write),
        }
    }

    /// Proposes a write from a local client, or responds with the reason for rejecting it.
    fn propose_local(&mut self, write: PendingWrite<T>) {
        match self.propose_within_limits(write.command()) {
            Ok((term, index)) => self.writes.await_commit(term, index, write),
            Err(NotProposed::NotLeader) => self.writes.wait(write),
            Err(NotProposed::Overloaded(limit)) => {
                self.effects.push(write.fail(Unavailable::Overloaded(limit).into()));
            }
            Err(NotProposed::StorageFull(why)) => {
                self.effects.push(write.fail(WriteError::StorageFull { why }))
            }
        }
    }

    /// Proposes a write that a follower forwarded, or responds with the reason for rejecting it.
    fn propose_forwarded(&mut self, from: NodeId, id: u64, command: Bytes) {
        if self.lacks_level(&command) {
            // The forwarded write needs a higher feature level than this leader has applied. Either the level
            // must still be raised, or the follower has already applied the entry that raises it. In both
            // cases the follower retries the write.
            self.want_level(command::level_of(&command));
            return self.effects.push(forward_reply(from, id, ForwardResult::Rejected));
        }

        let result = match self.propose_within_limits(&command) {
            Ok((term, index)) => {
                let deadline_ms = self.now_ms + self.config.forwarded_ttl_ms;
                return self.writes.await_commit_for(
                    term,
                    index,
                    Origin::Peer { node: from, id },
                    deadline_ms,
                );
            }
            Err(NotProposed::NotLeader) => ForwardResult::Rejected,
            Err(NotProposed::Overloaded(limit)) => ForwardResult::Overloaded(limit),
            Err(NotProposed::StorageFull(why)) => ForwardResult::StorageFull(why),
        };
        self.effects.push(forward_reply(from, id, result));
    }

    /// Proposes a local or forwarded write, unless one of the leader's limits rejects it.
    fn propose_within_limits(&mut self, command: &Bytes) -> Result<(Term, Index), NotProposed> {
        self.check_space(command).map_err(|shortage| match shortage {
            Shortage::Full(why) => NotProposed::StorageFull(why),
            Shortage::Throttled => NotProposed::Overloaded(Limit::SpaceThrottle),
        })?;
        if self.is_throttled_for_snapshots(command) {
            return Err(NotProposed::Overloaded(Limit::CatchUpLog));
        }

        let (term, index) = self.propose_stamped(command.clone()).map_err(|error| match error {
            ProposeError::Overloaded => NotProposed::Overloaded(Limit::UncommittedBytes),
            ProposeError::NotLeader { .. } | ProposeError::Transferring => NotProposed::NotLeader,
        })?;
        self.writes.charge_window(self.now_ms, index, command.len());
        Ok((term, index))
    }

    /// Proposes a command as a new Raft log entry, with the current cluster time as its timestamp.
    fn propose_stamped(&mut self, command: Bytes) -> Result<(Term, Index), ProposeError> {
        // A damaged leader could not apply the command to get its reply, and is trying to hand over.
        if self.repair.is_damaged() {
            return Err(ProposeError::Transferring);
        }

        // Reading the priority means decoding the command, so that is left until the core would reject it.
        let command = self.clock.stamp_command(self.now_ms, command);
        if self.raft.is_overloaded_by(command.len()) && command::priority_of(&command).is_some() {
            self.raft.propose_with_priority(command)
        } else {
            self.raft.propose(command)
        }
    }
}
