//! The write path: admits a write, and then proposes it or forwards it to the leader.
//!
//! ```text
//! handle_write ─▶ window ─▶ send_write ─┬─▶ this node leads ──────────────────────┬─▶ propose ◀─▶ held
//!                                       ├─▶ the leader's handle_forward ─▶ window ┘
//!                                       └─▶ wait for a leader
//! ```
//! [`Writes`] holds each write until it has an outcome, and the [window](crate::writes::write_window) bounds the
//! queues to the quorum. A write for which the disks have no space yet is [held].

mod held;
mod pending;
mod queued;
mod write_window;

pub(crate) use pending::Writes;
pub(crate) use queued::PendingWrite;

use crate::event::{Effect, Origin, Tickets};
use crate::limit::Limit;
use crate::message::ForwardResult;
use crate::request::{Unavailable, WriteError};
use crate::storage::{Inspected, Shortage, Trigger, Write};
use crate::{Engine, LeaderRoute};
use balsa_raft::{Index, NodeId, ProposeError, Term};
use balsa_store::Inspection;
use balsa_store::command::{self, Command, Operation};
use bytes::Bytes;
use held::HeldWrite;
use pending::FORWARD_WAIT_MS;
use queued::{Queued, forward_reply};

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
        for held in self.writes.held.take_waiting() {
            if self.storage.is_worth_retrying(&held.demand) {
                self.propose(held);
            } else {
                self.writes.held.await_space(held);
            }
        }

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
        self.maybe_inspect();
    }

    /// Continues with the write that the store has inspected. There is no result if the store is damaged.
    pub(super) fn handle_inspected(&mut self, inspection: Option<Inspection>) {
        let Some((mut held, at)) = self.writes.held.end_inspection() else { return };
        match inspection {
            Some(Inspection::Replay(reply)) => self.effects.push(held.write.succeed(reply)),
            Some(Inspection::New(bound)) => {
                held.demand.note_inspection(Inspected { bound, at });
                self.propose(held);
            }
            None => self.decline(held.write, NotProposed::NotLeader),
        }
    }

    /// Passes the held writes on to the next leader. Call this when the role or the leader changes.
    pub(super) fn release_held_writes(&mut self) {
        for held in self.writes.held.take_until(u64::MAX) {
            self.decline(held.write, NotProposed::NotLeader);
        }
    }

    /// Fails the writes that have timed out.
    pub(super) fn expire_writes(&mut self) {
        for write in self.writes.take_expired_waiting(self.now_ms) {
            let error = self.timeout_error(write.command());
            self.effects.push(write.fail(error));
        }
        for held in self.writes.held.take_until(self.now_ms) {
            self.decline(held.write, NotProposed::Overloaded(Limit::FreeSpace));
        }
        self.writes.expire_dispatched(self.now_ms, &mut self.effects);
    }

    /// Proposes a maintenance operation that has no client. Returns the entry's index if the Raft core
    /// accepted the proposal.
    pub(super) fn propose_own(&mut self, operation: Operation) -> Option<Index> {
        if self.is_below_floor() && !matches!(operation, Operation::SetFeatureLevel(_)) {
            return None;
        }

        let command = command::encode_at(self.config.oldest_level, &Command::of(operation));
        let write = Write::of(&command);
        let (_, index) = self.propose_stamped(command).ok()?;
        self.step_storage(Trigger::Proposed { index, write: &write });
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
            LeaderRoute::Here => self.propose_new(Queued::Local(write)),
            // A damaged leader accepts no writes, so wait for its successor.
            LeaderRoute::Peer(leader) if self.repair_index(leader).is_some() => self.writes.wait(write),
            LeaderRoute::Peer(leader) => self.writes.forward(self.now_ms, leader, write, &mut self.effects),
            LeaderRoute::None => self.writes.wait(write),
        }
    }

    /// Proposes a write that a follower forwarded, or responds with the reason for rejecting it.
    fn propose_forwarded(&mut self, from: NodeId, id: u64, command: Bytes) {
        if self.lacks_level(&command) {
            // The forwarded write needs a higher feature level than this leader has applied. Either the level
            // must still be raised, or the follower has already applied the entry that raises it. In both
            // cases the follower retries the write.
            self.want_level_of(&command);
            return self.effects.push(forward_reply(from, id, ForwardResult::Rejected));
        }

        let deadline_ms = self.now_ms + FORWARD_WAIT_MS;
        self.propose_new(Queued::Forwarded { from, id, command, deadline_ms });
    }

    fn propose_new(&mut self, write: Queued<T>) {
        let until_ms = write.deadline_ms().min(self.now_ms + FORWARD_WAIT_MS);
        self.propose(HeldWrite { demand: Write::of(write.command()), write, until_ms });
    }

    /// Proposes a local or forwarded write, unless one of the leader's limits holds it back or rejects it.
    fn propose(&mut self, held: HeldWrite<T>) {
        if !self.raft.is_leader() {
            return self.decline(held.write, NotProposed::NotLeader);
        }

        let proposed = match self.step_storage(Trigger::Write(&held.demand)) {
            Some(Shortage::Inspect) => return self.writes.held.await_inspection(held),
            Some(Shortage::Wait) => return self.writes.held.await_space(held),
            Some(Shortage::Full(why)) => Err(NotProposed::StorageFull(why)),
            Some(Shortage::Limited(limit)) => Err(NotProposed::Overloaded(limit)),
            None => self.propose_within_limits(held.write.command()),
        };
        let (term, index) = match proposed {
            Ok(entry) => entry,
            Err(reason) => return self.decline(held.write, reason),
        };

        self.step_storage(Trigger::Proposed { index, write: &held.demand });
        match held.write {
            Queued::Local(write) => self.writes.await_commit(term, index, write),
            Queued::Forwarded { from, id, .. } => {
                let deadline_ms = self.now_ms + self.config.forwarded_ttl_ms;
                self.writes.await_commit_for(term, index, Origin::Peer { node: from, id }, deadline_ms);
            }
        }
    }

    /// Responds to a write that was not proposed, or keeps a local one for the next leader.
    fn decline(&mut self, write: Queued<T>, reason: NotProposed) {
        let response = match (write, reason) {
            (Queued::Local(write), NotProposed::NotLeader) => return self.writes.wait(write),
            (Queued::Local(write), NotProposed::Overloaded(limit)) => {
                write.fail(Unavailable::Overloaded(limit).into())
            }
            (Queued::Local(write), NotProposed::StorageFull(why)) => {
                write.fail(WriteError::StorageFull { why })
            }
            (Queued::Forwarded { from, id, .. }, reason) => {
                let result = match reason {
                    NotProposed::NotLeader => ForwardResult::Rejected,
                    NotProposed::Overloaded(limit) => ForwardResult::Overloaded(limit),
                    NotProposed::StorageFull(why) => ForwardResult::StorageFull(why),
                };
                forward_reply(from, id, result)
            }
        };
        self.effects.push(response);
    }

    /// Has the store inspect the next held write.
    fn maybe_inspect(&mut self) {
        // Until a new leader has applied an entry of its own term, its store may lack a write's first attempt.
        if self.writes.held.can_inspect()
            && self.raft.term_at(self.applied) == Some(self.raft.term())
            && let Some(command) = self.writes.held.begin_inspection(self.storage.ledger_position())
        {
            self.effects.push(Effect::Inspect(command));
        }
    }

    /// Proposes a command for which there is disk space, unless the log is too long.
    fn propose_within_limits(&mut self, command: &Bytes) -> Result<(Term, Index), NotProposed> {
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
