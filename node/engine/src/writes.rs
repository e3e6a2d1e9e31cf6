//! The write path: each pending write is waiting for a leader or the [window](super::write_window), proposed
//! by this node, or forwarded to the leader.
//!
//! A write is in exactly one of those states, and gets exactly one response. If it fails, its state
//! determines the outcome. A write that was still waiting was not applied, and neither was one whose entry a
//! later leader overwrote. A proposed or forwarded write that times out has an unknown outcome, which stays
//! unknown even if a retry is then rejected.

use super::event::{Effect, Origin, Tickets};
use super::limit::Limit;
use super::message::{ForwardResult, PeerMessage};
use super::request::{Unavailable, WriteError, response_to_retry};
use super::to_leader::{EntryOutcome, ForwardedRequests, PendingEntries};
use super::write_window::{Backlog, FlightId, Window};
use super::{Engine, LeaderRoute};
use balsa_raft::{Entry, Index, NodeId, ProposeError, Term};
use balsa_store::command::{self, Command, Operation, Priority};
use bytes::Bytes;
use std::collections::VecDeque;

/// How long a forwarded write waits for the leader's window, in ms. It is rejected before the follower's
/// default timeout.
const FORWARD_WAIT_MS: u64 = 3_000;

/// A write from a local client that is waiting for a leader or has been forwarded to one.
pub(super) struct PendingWrite<T: Tickets> {
    pub(super) ticket: T::Write,
    pub(super) command: Bytes,
    repeatable: bool,
    deadline_ms: u64,
    /// Whether an earlier attempt at this write may have been applied. If so, any later failure is reported
    /// as an unknown outcome.
    maybe_applied: bool,
}

impl<T: Tickets> PendingWrite<T> {
    /// Returns the error to report when the write's last attempt failed with `error`: an unknown outcome if
    /// an earlier attempt may have been applied.
    pub(super) fn failure(&self, error: WriteError) -> WriteError {
        if self.maybe_applied {
            WriteError::Unknown { why: "an earlier attempt may have been applied" }
        } else {
            error
        }
    }
}

/// A write that waits for the window.
enum Queued<T: Tickets> {
    Local(PendingWrite<T>),
    Forwarded { from: NodeId, id: u64, command: Bytes, deadline_ms: u64 },
}

/// The reason why a write was not proposed.
enum NotProposed {
    /// This node does not lead, or is handing over. The write can be sent to the next leader.
    NotLeader,
    Overloaded(Limit),
    StorageFull(String),
}

/// A write that this node appended to its log as leader.
struct Proposed<T: Tickets> {
    origin: Origin<T>,
    deadline_ms: u64,
}

/// The pending writes, grouped by state: waiting for a leader, proposed by this node, or forwarded to the
/// leader.
pub(super) struct Writes<T: Tickets> {
    waiting: VecDeque<PendingWrite<T>>,
    proposed: PendingEntries<Proposed<T>>,
    forwarded: ForwardedRequests<PendingWrite<T>>,
    window: Window,
    backlog: Backlog<Queued<T>>,
}

impl<T: Tickets> Writes<T> {
    /// Creates an empty set of writes. IDs of forwarded requests start above `last_id`.
    pub(super) fn new(last_id: u64) -> Writes<T> {
        Writes {
            waiting: VecDeque::new(),
            proposed: PendingEntries::new(),
            forwarded: ForwardedRequests::new(last_id),
            window: Window::default(),
            backlog: Backlog::new(),
        }
    }

    /// Queues a write for a later attempt.
    pub(super) fn wait(&mut self, write: PendingWrite<T>) {
        self.waiting.push_back(write);
    }

    /// Allows retries to a leader that has rejected a write.
    pub(super) fn resume(&mut self) {
        self.forwarded.resume();
    }

    /// Returns the number of pending writes: those waiting for a leader, proposed by this node, or forwarded
    /// to the leader.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.backlog.len() + self.proposed.len() + self.forwarded.len()
    }
}

impl<T: Tickets> Engine<T> {
    /// Admits a write from a local client, or rejects it if too many writes are pending. The limit is twice
    /// as high for a write with priority.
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
        let (pending, max) = (self.writes.len(), self.config.max_writes);
        if pending >= max && (pending >= 2 * max || command::priority_of(&command).is_none()) {
            let error = Unavailable::Overloaded(Limit::PendingWrites).into();
            return self.effects.push(Effect::ReplyWrite(ticket, Err(error)));
        }
        self.dispatch_write(PendingWrite { ticket, command, repeatable, deadline_ms, maybe_applied: false });
    }

    /// Sends the writes that fit into the window, and retries the waiting writes if a leader is reachable.
    pub(super) fn dispatch_waiting_writes(&mut self) {
        while let Some(write) =
            self.writes.backlog.pop_if(|bytes| self.writes.window.admits(self.now_ms, bytes))
        {
            match write {
                Queued::Local(write) => self.send_write(write),
                Queued::Forwarded { from, id, command, .. } => self.propose_forwarded(from, id, command),
            }
        }
        if self.writes.waiting.is_empty() || !self.writes.forwarded.may_retry(self.route_to_leader()) {
            return;
        }
        for write in std::mem::take(&mut self.writes.waiting) {
            self.dispatch_write(write);
        }
    }

    /// Sends a write, unless it must wait for the window.
    fn dispatch_write(&mut self, write: PendingWrite<T>) {
        if self.fits_window(&write.command) {
            self.send_write(write);
        } else {
            self.writes.backlog.push(
                command::caller_of(&write.command),
                self.config.id,
                write.command.len(),
                Queued::Local(write),
            );
        }
    }

    fn fits_window(&mut self, command: &Bytes) -> bool {
        self.writes.window.admits(self.now_ms, command.len()) && self.writes.backlog.is_empty()
            || command::priority_of(command).is_some()
    }

    /// Starts a new window after a change of term or leader, and repeats the renewals that a former leader
    /// has not confirmed.
    pub(super) fn redirect_writes(&mut self) {
        self.writes.window = Window::default();
        let Some(leader) = self.raft.leader() else { return };
        let stranded = self.writes.forwarded.take_if(|to, write| {
            to != leader
                && write.repeatable
                && command::priority_of(&write.command) == Some(Priority::Renewal)
        });
        self.writes
            .waiting
            .extend(stranded.into_iter().map(|write| PendingWrite { maybe_applied: true, ..write }));
    }

    /// Proposes a write if this node is the leader, forwards it if the leader is connected, and queues it
    /// otherwise.
    fn send_write(&mut self, write: PendingWrite<T>) {
        let write = if self.lacks_level(&write.command) { self.hold_for_level(write) } else { Some(write) };
        let Some(write) = write else { return };
        match self.route_to_leader() {
            LeaderRoute::Here => self.propose_local(write),
            // A damaged leader accepts no writes, so wait for its successor.
            LeaderRoute::Peer(leader) if self.repair_index(leader).is_some() => self.writes.wait(write),
            LeaderRoute::Peer(leader) => {
                let id = self.writes.forwarded.take_id();
                let message = PeerMessage::Forward { id, command: write.command.clone() };
                self.writes.window.record_sent(self.now_ms, FlightId::Forwarded(id), write.command.len());
                self.writes.forwarded.insert(id, leader, write);
                self.effects.push(Effect::Send { to: leader, message });
            }
            LeaderRoute::None => self.writes.waiting.push_back(write),
        }
    }

    fn propose_local(&mut self, write: PendingWrite<T>) {
        let error = match self.propose_within_limits(&write.command) {
            Ok((term, index)) => {
                let PendingWrite { ticket, deadline_ms, maybe_applied, .. } = write;
                let origin = if maybe_applied { Origin::Retried(ticket) } else { Origin::Local(ticket) };
                return self.writes.proposed.insert(term, index, Proposed { origin, deadline_ms });
            }
            Err(NotProposed::NotLeader) => return self.writes.wait(write),
            Err(NotProposed::Overloaded(limit)) => write.failure(Unavailable::Overloaded(limit).into()),
            Err(NotProposed::StorageFull(why)) => write.failure(WriteError::StorageFull { why }),
        };
        self.effects.push(Effect::ReplyWrite(write.ticket, Err(error)));
    }

    /// Proposes a local or forwarded write, unless one of the leader's limits rejects it.
    fn propose_within_limits(&mut self, command: &Bytes) -> Result<(Term, Index), NotProposed> {
        // The space policy must also see the writes that a full store rejects, to make room for them.
        let is_throttled = self.is_throttled_for_space(command);
        if let Some(why) = self.storage_full_reason(command) {
            return Err(NotProposed::StorageFull(why));
        }
        if is_throttled {
            return Err(NotProposed::Overloaded(Limit::SpaceThrottle));
        }
        if self.is_throttled_for_snapshots(command) {
            return Err(NotProposed::Overloaded(Limit::CatchUpLog));
        }

        let (term, index) = self.propose_stamped(command.clone()).map_err(|error| match error {
            ProposeError::Overloaded => NotProposed::Overloaded(Limit::UncommittedBytes),
            ProposeError::NotLeader { .. } | ProposeError::Transferring => NotProposed::NotLeader,
        })?;
        self.writes.window.record_sent(self.now_ms, FlightId::Proposed(index), command.len());
        Ok((term, index))
    }

    /// Proposes a command as a new Raft log entry, with the current cluster time as its timestamp.
    pub(super) fn propose_stamped(&mut self, command: Bytes) -> Result<(Term, Index), ProposeError> {
        if self.is_damaged() {
            return Err(ProposeError::Transferring);
        }
        let command =
            self.unix_ms.map(|unix_ms| command::with_wall_clock(&command, unix_ms)).unwrap_or(command);
        let command = command::stamp(command, self.clock.stamp(self.now_ms));
        if self.raft.is_overloaded_by(command.len()) && command::priority_of(&command).is_some() {
            self.raft.propose_with_priority(command)
        } else {
            self.raft.propose(command)
        }
    }

    /// Proposes a maintenance operation that has no client. Returns the entry's index if the Raft core
    /// accepted the proposal.
    pub(super) fn propose_own(&mut self, operation: Operation) -> Option<Index> {
        let command = Command::of(operation);
        self.propose_stamped(command::encode(&command)).ok().map(|(_, index)| index)
    }

    /// Admits a write that a follower forwarded. It shares the leader's window, and the followers' windows
    /// bound how many wait.
    pub(super) fn handle_forward(&mut self, from: NodeId, id: u64, command: Bytes) {
        if !self.raft.is_leader() || self.fits_window(&command) {
            return self.propose_forwarded(from, id, command);
        }
        let (caller, deadline_ms) = (command::caller_of(&command), self.now_ms + FORWARD_WAIT_MS);
        self.writes.backlog.push(
            caller,
            from,
            command.len(),
            Queued::Forwarded { from, id, command, deadline_ms },
        );
    }

    /// Proposes a write that a follower forwarded, or responds with the reason for rejecting it.
    fn propose_forwarded(&mut self, from: NodeId, id: u64, command: Bytes) {
        if self.lacks_level(&command) {
            // The forwarded write needs a higher feature level than this leader has applied. Either the level
            // must still be raised, or the follower has already applied the entry that raises it. In both
            // cases the follower retries the write.
            self.want_level(command::level_of(&command));
            let message = PeerMessage::ForwardReply { id, result: ForwardResult::Rejected };
            return self.effects.push(Effect::Send { to: from, message });
        }

        let result = match self.propose_within_limits(&command) {
            Ok((term, index)) => {
                let deadline_ms = self.now_ms + self.config.forwarded_ttl_ms;
                let origin = Origin::Peer { node: from, id };
                return self.writes.proposed.insert(term, index, Proposed { origin, deadline_ms });
            }
            Err(NotProposed::NotLeader) => ForwardResult::Rejected,
            Err(NotProposed::Overloaded(limit)) => ForwardResult::Overloaded(limit),
            Err(NotProposed::StorageFull(why)) => ForwardResult::StorageFull(why),
        };
        self.effects.push(Effect::Send { to: from, message: PeerMessage::ForwardReply { id, result } });
    }

    /// Completes or requeues a forwarded write according to the leader's response.
    pub(super) fn handle_forward_reply(&mut self, from: NodeId, id: u64, result: ForwardResult) {
        match result {
            ForwardResult::Applied(_) => {
                self.writes.window.record_committed(self.now_ms, FlightId::Forwarded(id))
            }
            _ => self.writes.window.record_failed(FlightId::Forwarded(id)),
        }
        let Some(mut write) = self.writes.forwarded.responded(from, id) else { return };
        let response = match result {
            ForwardResult::Applied(reply) if write.maybe_applied => response_to_retry(&write.command, reply),
            ForwardResult::Applied(reply) => Ok(reply),
            ForwardResult::Rejected => {
                self.writes.forwarded.pause(from);
                return self.writes.waiting.push_back(write);
            }
            ForwardResult::Overloaded(limit) => Err(write.failure(Unavailable::Overloaded(limit).into())),
            ForwardResult::StorageFull(why) => Err(write.failure(WriteError::StorageFull { why })),
            ForwardResult::Unknown if write.repeatable => {
                write.maybe_applied = true;
                return self.writes.waiting.push_back(write);
            }
            ForwardResult::Unknown => Err(WriteError::Unknown { why: "the leader lost track of the write" }),
        };
        self.effects.push(Effect::ReplyWrite(write.ticket, response));
    }

    /// Requeues a forwarded write that never left this node.
    pub(super) fn handle_forward_not_sent(&mut self, to: NodeId, id: u64) {
        self.writes.window.record_failed(FlightId::Forwarded(id));
        self.writes.forwarded.pause(to);
        self.writes.waiting.extend(self.writes.forwarded.not_sent(id));
    }

    /// Handles writes that were forwarded over a connection that broke. The leader may have received them, so
    /// only those with a request ID are retried. The others fail with an unknown outcome.
    pub(super) fn forwards_broken(&mut self, peer: NodeId) {
        if self.raft.leader() == Some(peer) {
            self.writes.window = Window::default();
        }
        for mut write in self.writes.forwarded.take_if(|leader, _| leader == peer) {
            if write.repeatable {
                write.maybe_applied = true;
                self.writes.waiting.push_back(write);
            } else {
                let error = WriteError::Unknown {
                    why: "the connection to the leader broke after the write was sent",
                };
                self.effects.push(Effect::ReplyWrite(write.ticket, Err(error)));
            }
        }
    }

    /// Returns the caller that is waiting for the committed log entry `entry`. Fails all other pending writes
    /// that were proposed at or below that entry's index.
    pub(super) fn take_origin(&mut self, entry: &Entry) -> Option<Origin<T>> {
        self.writes.window.record_committed(self.now_ms, FlightId::Proposed(entry.index));
        let mut origin = None;
        while let Some((fate, proposed)) = self.writes.proposed.take_settled(entry) {
            match fate {
                EntryOutcome::Committed => origin = Some(proposed.origin),
                // The write's latest log entry was overwritten, but an earlier attempt at the write may have
                // been applied.
                EntryOutcome::Overwritten if matches!(proposed.origin, Origin::Retried(_)) => {
                    self.reject(proposed.origin, EntryOutcome::Unseen)
                }
                fate => self.reject(proposed.origin, fate),
            }
        }
        origin
    }

    /// Fails a proposed write whose entry was overwritten or skipped by a snapshot.
    fn reject(&mut self, origin: Origin<T>, fate: EntryOutcome) {
        let is_overwritten = fate == EntryOutcome::Overwritten;
        match origin {
            Origin::Local(ticket) | Origin::Retried(ticket) => {
                let error = if is_overwritten {
                    WriteError::Overwritten
                } else {
                    WriteError::Unknown { why: "leadership was lost while the write was pending" }
                };
                self.effects.push(Effect::ReplyWrite(ticket, Err(error)));
            }
            Origin::Peer { node, id } => {
                let result = if is_overwritten { ForwardResult::Rejected } else { ForwardResult::Unknown };
                let message = PeerMessage::ForwardReply { id, result };
                self.effects.push(Effect::Send { to: node, message });
            }
        }
    }

    /// Fails the writes that are waiting for a leader, because this node has been removed from the cluster.
    pub(super) fn reject_writes_as_removed(&mut self, reason: &Unavailable) {
        for write in std::mem::take(&mut self.writes.waiting) {
            let error = write.failure(reason.clone().into());
            self.effects.push(Effect::ReplyWrite(write.ticket, Err(error)));
        }
    }

    /// Fails the writes that have timed out.
    pub(super) fn expire_writes(&mut self) {
        let now = self.now_ms;
        if self.writes.waiting.iter().any(|write| write.deadline_ms <= now) {
            for write in std::mem::take(&mut self.writes.waiting) {
                if write.deadline_ms <= now {
                    let error = write.failure(self.timeout_error(&write.command));
                    self.effects.push(Effect::ReplyWrite(write.ticket, Err(error)));
                } else {
                    self.writes.waiting.push_back(write);
                }
            }
        }
        let is_late = |write: &Queued<T>| match write {
            Queued::Local(PendingWrite { deadline_ms, .. }) | Queued::Forwarded { deadline_ms, .. } => {
                *deadline_ms <= now
            }
        };
        for write in self.writes.backlog.take_if(is_late) {
            self.effects.push(match write {
                Queued::Local(write) => {
                    let error = Unavailable::Overloaded(Limit::WriteWindow);
                    let error = write.failure(error.into());
                    Effect::ReplyWrite(write.ticket, Err(error))
                }
                Queued::Forwarded { from, id, .. } => Effect::Send {
                    to: from,
                    message: PeerMessage::ForwardReply {
                        id,
                        result: ForwardResult::Overloaded(Limit::WriteWindow),
                    },
                },
            });
        }
        for write in self.writes.forwarded.take_if(|_, write| write.deadline_ms <= now) {
            let error = WriteError::Unknown {
                why: "the leader did not confirm the write in time; it may lack a quorum",
            };
            self.effects.push(Effect::ReplyWrite(write.ticket, Err(error)));
        }
        for proposed in self.writes.proposed.take_if(|proposed| proposed.deadline_ms <= now) {
            // A timed-out write that a follower forwarded needs no response, because the follower enforces
            // its own deadline.
            if let Origin::Local(ticket) | Origin::Retried(ticket) = proposed.origin {
                let error = WriteError::Unknown { why: "no quorum acknowledged the write in time" };
                self.effects.push(Effect::ReplyWrite(ticket, Err(error)));
            }
        }
    }
}
