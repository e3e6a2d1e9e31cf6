//! The pending writes: each is waiting for a leader, the [window](crate::writes::write_window) or
//! [disk space](crate::writes::held), proposed by this node, or forwarded to the leader.
//!
//! A write is in exactly one of those states, and gets exactly one response. If it fails, its state
//! determines the outcome. A write that was still waiting was not applied, and neither was one whose entry a
//! later leader overwrote. A proposed or forwarded write that times out has an unknown outcome, which stays
//! unknown even if a retry is then rejected.

use crate::LeaderRoute;
use crate::event::{Effect, Origin, Tickets};
use crate::limit::Limit;
use crate::message::{ForwardResult, PeerMessage};
use crate::request::{Unavailable, WriteError, response_to_retry};
use crate::to_leader::{EntryOutcome, ForwardedRequests, PendingEntries};
use crate::writes::held::Held;
use crate::writes::queued::{PendingWrite, Queued, forward_reply, unknown_outcome};
use crate::writes::write_window::{Backlog, FlightId, Window};
use balsa_raft::{Entry, Index, NodeId, Term};
use balsa_store::command;
use bytes::Bytes;
use std::collections::VecDeque;

/// How long a write waits at the leader, for its window or for disk space, in ms. It is rejected before a
/// follower's default timeout.
pub(super) const FORWARD_WAIT_MS: u64 = 3_000;

/// A write that this node appended to its log as leader.
struct Proposed<T: Tickets> {
    origin: Origin<T>,
    deadline_ms: u64,
}

/// The pending writes, grouped by state.
pub(crate) struct Writes<T: Tickets> {
    /// The writes that wait for a leader, or for a higher feature level.
    waiting: VecDeque<PendingWrite<T>>,
    /// The writes that wait for the window.
    backlog: Backlog<Queued<T>>,
    pub(crate) held: Held<T>,
    proposed: PendingEntries<Proposed<T>>,
    forwarded: ForwardedRequests<PendingWrite<T>>,
    window: Window,
}

impl<T: Tickets> Writes<T> {
    /// Creates an empty set of writes. IDs of forwarded requests start above `last_id`.
    pub(crate) fn new(last_id: u64) -> Writes<T> {
        Writes {
            waiting: VecDeque::new(),
            backlog: Backlog::new(),
            held: Held::new(),
            proposed: PendingEntries::new(),
            forwarded: ForwardedRequests::new(last_id),
            window: Window::default(),
        }
    }

    /// Returns the number of pending writes in all states.
    pub(crate) fn count(&self) -> usize {
        self.waiting.len() + self.backlog.len() + self.held.len() + self.proposed.len() + self.forwarded.len()
    }

    /// Returns whether fewer than `max` writes are pending. The limit is twice as high for a command with
    /// priority.
    pub(super) fn has_capacity_for(&self, command: &Bytes, max: usize) -> bool {
        let pending = self.count();
        pending < max || (pending < 2 * max && command::priority_of(command).is_some())
    }

    /// Returns whether a write may be sent now. It must not overtake the backlog, unless it has priority.
    pub(super) fn fits_window(&mut self, now_ms: u64, command: &Bytes) -> bool {
        let is_next = self.window.admits(now_ms, command.len()) && self.backlog.is_empty();
        is_next || command::priority_of(command).is_some()
    }

    /// Queues a write from a client of this node, `own_id`, until the window has space.
    pub(super) fn queue_local(&mut self, own_id: NodeId, write: PendingWrite<T>) {
        let caller = command::caller_of(&write.command);
        self.backlog.push(caller, own_id, write.command.len(), Queued::Local(write));
    }

    /// Queues a follower's write until the window has space.
    pub(super) fn queue_forwarded(&mut self, now_ms: u64, from: NodeId, id: u64, command: Bytes) {
        let caller = command::caller_of(&command);
        let deadline_ms = now_ms + FORWARD_WAIT_MS;
        self.backlog.push(caller, from, command.len(), Queued::Forwarded { from, id, command, deadline_ms });
    }

    /// Removes the next write of the backlog, if it fits into the window.
    pub(super) fn next_for_window(&mut self, now_ms: u64) -> Option<Queued<T>> {
        self.backlog.pop_if(|bytes| self.window.admits(now_ms, bytes))
    }

    /// Queues a write for a later attempt.
    pub(crate) fn wait(&mut self, write: PendingWrite<T>) {
        self.waiting.push_back(write);
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn may_retry(&self, route: LeaderRoute) -> bool {
        self.forwarded.may_retry(route)
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<PendingWrite<T>> {
        std::mem::take(&mut self.waiting)
    }

    /// Allows retries to a leader that has rejected a write.
    pub(crate) fn resume(&mut self) {
        self.forwarded.resume();
    }

    /// Counts a proposed entry of `bytes` against the window, until its index is committed.
    pub(super) fn charge_window(&mut self, now_ms: u64, index: Index, bytes: usize) {
        self.window.record_sent(now_ms, FlightId::Proposed(index), bytes);
    }

    /// Makes a local write wait for the commit of the entry that this node has proposed for it.
    pub(super) fn await_commit(&mut self, term: Term, index: Index, write: PendingWrite<T>) {
        let PendingWrite { ticket, deadline_ms, maybe_applied, .. } = write;
        let origin = if maybe_applied { Origin::Retried(ticket) } else { Origin::Local(ticket) };
        self.await_commit_for(term, index, origin, deadline_ms);
    }

    /// Makes any caller wait for the commit of the entry that this node has proposed for it.
    pub(super) fn await_commit_for(&mut self, term: Term, index: Index, origin: Origin<T>, deadline_ms: u64) {
        self.proposed.insert(term, index, Proposed { origin, deadline_ms });
    }

    /// Returns the caller that is waiting for the committed log entry `entry`. Fails all other pending writes
    /// that were proposed at or below that entry's index.
    pub(crate) fn take_origin(
        &mut self,
        now_ms: u64,
        entry: &Entry,
        effects: &mut Vec<Effect<T>>,
    ) -> Option<Origin<T>> {
        self.window.record_committed(now_ms, FlightId::Proposed(entry.index));

        let mut origin = None;
        while let Some((outcome, proposed)) = self.proposed.take_settled(entry) {
            match outcome {
                EntryOutcome::Committed => origin = Some(proposed.origin),
                EntryOutcome::Overwritten => effects.push(response_if_overwritten(proposed.origin)),
                EntryOutcome::Unseen => effects.push(response_if_unseen(proposed.origin)),
            }
        }
        origin
    }

    /// Sends a write to the leader, and keeps it until the leader responds.
    pub(super) fn forward(
        &mut self,
        now_ms: u64,
        leader: NodeId,
        write: PendingWrite<T>,
        effects: &mut Vec<Effect<T>>,
    ) {
        let id = self.forwarded.take_id();
        let message = PeerMessage::Forward { id, command: write.command.clone() };
        self.window.record_sent(now_ms, FlightId::Forwarded(id), write.command.len());
        self.forwarded.insert(id, leader, write);
        effects.push(Effect::Send { to: leader, message });
    }

    /// Completes or requeues a forwarded write according to the leader's response.
    pub(crate) fn handle_reply(
        &mut self,
        now_ms: u64,
        from: NodeId,
        id: u64,
        result: ForwardResult,
        effects: &mut Vec<Effect<T>>,
    ) {
        // A write stays in the window even if its client has timed out, so the window comes first.
        match result {
            ForwardResult::Applied(_) => self.window.record_committed(now_ms, FlightId::Forwarded(id)),
            _ => self.window.record_failed(FlightId::Forwarded(id)),
        }
        let Some(write) = self.forwarded.responded(from, id) else { return };

        let response = match result {
            ForwardResult::Applied(reply) if write.maybe_applied => {
                Effect::ReplyWrite(write.ticket, response_to_retry(&write.command, reply))
            }
            ForwardResult::Applied(reply) => Effect::ReplyWrite(write.ticket, Ok(reply)),
            ForwardResult::Rejected => {
                self.forwarded.pause(from);
                return self.wait(write);
            }
            ForwardResult::Overloaded(limit) => write.fail(Unavailable::Overloaded(limit).into()),
            ForwardResult::StorageFull(why) => write.fail(WriteError::StorageFull { why }),
            ForwardResult::Unknown if write.repeatable => return self.repeat(write),
            ForwardResult::Unknown => unknown_outcome(write.ticket, "the leader lost track of the write"),
        };
        effects.push(response);
    }

    /// Requeues a forwarded write that never left this node.
    pub(crate) fn handle_not_sent(&mut self, to: NodeId, id: u64) {
        self.window.record_failed(FlightId::Forwarded(id));
        self.forwarded.pause(to);
        self.waiting.extend(self.forwarded.not_sent(id));
    }

    /// Handles writes that were forwarded over a connection that broke. The peer may have received them, so
    /// only those with a request ID are retried. The others fail with an unknown outcome.
    pub(crate) fn handle_disconnected(
        &mut self,
        peer: NodeId,
        leader: Option<NodeId>,
        effects: &mut Vec<Effect<T>>,
    ) {
        if leader == Some(peer) {
            self.window = Window::default();
        }

        for write in self.forwarded.take_if(|to, _| to == peer) {
            if write.repeatable {
                self.repeat(write);
            } else {
                let why = "the connection to the leader broke after the write was sent";
                effects.push(unknown_outcome(write.ticket, why));
            }
        }
    }

    /// Starts a new window after a change of term or leader, and repeats the writes that a former leader has not
    /// confirmed, if that is safe. That leader may never respond.
    pub(crate) fn redirect(&mut self, leader: Option<NodeId>) {
        self.window = Window::default();
        let Some(leader) = leader else { return };

        let stranded = self.forwarded.take_if(|to, write| to != leader && write.repeatable);
        for write in stranded {
            self.repeat(write);
        }
    }

    /// Fails the writes that are waiting for a leader.
    pub(crate) fn reject_waiting(&mut self, reason: &Unavailable, effects: &mut Vec<Effect<T>>) {
        for write in self.take_waiting() {
            effects.push(write.fail(reason.clone().into()));
        }
    }

    /// Removes and returns the writes that have timed out while they waited for a leader or a feature level.
    pub(super) fn take_expired_waiting(&mut self, now_ms: u64) -> VecDeque<PendingWrite<T>> {
        let is_expired = |write: &PendingWrite<T>| write.deadline_ms <= now_ms;
        if !self.waiting.iter().any(is_expired) {
            return VecDeque::new();
        }

        let (expired, waiting): (VecDeque<_>, VecDeque<_>) =
            self.take_waiting().into_iter().partition(is_expired);
        self.waiting = waiting;
        expired
    }

    /// Fails the writes that have timed out in the backlog, or after they were forwarded or proposed.
    pub(super) fn expire_dispatched(&mut self, now_ms: u64, effects: &mut Vec<Effect<T>>) {
        // A write in the backlog has not been sent, so this attempt was not applied.
        for write in self.backlog.take_if(|write| write.deadline_ms() <= now_ms) {
            effects.push(match write {
                Queued::Local(write) => write.fail(Unavailable::Overloaded(Limit::WriteWindow).into()),
                Queued::Forwarded { from, id, .. } => {
                    forward_reply(from, id, ForwardResult::Overloaded(Limit::WriteWindow))
                }
            });
        }

        // A forwarded or proposed write may still commit.
        for write in self.forwarded.take_if(|_, write| write.deadline_ms <= now_ms) {
            let why = "the leader did not confirm the write in time; it may lack a quorum";
            effects.push(unknown_outcome(write.ticket, why));
        }
        for proposed in self.proposed.take_if(|proposed| proposed.deadline_ms <= now_ms) {
            // A timed-out write that a follower forwarded needs no response, because the follower enforces
            // its own deadline.
            if let Origin::Local(ticket) | Origin::Retried(ticket) = proposed.origin {
                effects.push(unknown_outcome(ticket, "no quorum acknowledged the write in time"));
            }
        }
    }

    /// Queues a repeatable write again after an attempt with an unknown outcome.
    fn repeat(&mut self, write: PendingWrite<T>) {
        self.wait(PendingWrite { maybe_applied: true, ..write });
    }
}

/// Returns the response to a proposed write whose entry a later leader has overwritten.
fn response_if_overwritten<T: Tickets>(origin: Origin<T>) -> Effect<T> {
    match origin {
        Origin::Local(ticket) => Effect::ReplyWrite(ticket, Err(WriteError::Overwritten)),
        // Only the latest attempt was overwritten. An earlier one may have been applied.
        Origin::Retried(_) => response_if_unseen(origin),
        Origin::Peer { node, id } => forward_reply(node, id, ForwardResult::Rejected),
    }
}

/// Returns the response to a proposed write that may have committed without this node seeing its entry.
fn response_if_unseen<T: Tickets>(origin: Origin<T>) -> Effect<T> {
    match origin {
        Origin::Local(ticket) | Origin::Retried(ticket) => {
            unknown_outcome(ticket, "leadership was lost while the write was pending")
        }
        Origin::Peer { node, id } => forward_reply(node, id, ForwardResult::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Numbers;
    use balsa_raft::EntryKind;

    const LEADER: NodeId = NodeId(2);

    fn write(ticket: u64, repeatable: bool, deadline_ms: u64) -> PendingWrite<Numbers> {
        PendingWrite::new(ticket, Bytes::from_static(&[0; 9]), repeatable, deadline_ms)
    }

    #[test]
    fn only_a_repeatable_write_survives_a_broken_connection_and_its_outcome_stays_unknown() {
        let mut writes = Writes::<Numbers>::new(0);
        writes.forward(0, LEADER, write(1, false, 100), &mut Vec::new());
        writes.forward(0, LEADER, write(2, true, 100), &mut Vec::new());

        let mut effects = Vec::new();
        writes.handle_disconnected(LEADER, Some(LEADER), &mut effects);
        assert!(matches!(effects[..], [Effect::ReplyWrite(1, Err(WriteError::Unknown { .. }))]));

        effects.clear();
        writes.reject_waiting(&Unavailable::NoLeader, &mut effects);
        assert!(matches!(effects[..], [Effect::ReplyWrite(2, Err(WriteError::Unknown { .. }))]));
        assert_eq!(writes.count(), 0);
    }

    #[test]
    fn only_a_repeatable_write_follows_a_new_leader() {
        let mut writes = Writes::<Numbers>::new(0);
        writes.forward(0, LEADER, write(1, false, 100), &mut Vec::new());
        writes.forward(0, LEADER, write(2, true, 100), &mut Vec::new());

        for leader in [None, Some(LEADER)] {
            writes.redirect(leader);
            assert!(!writes.has_waiting());
        }

        writes.redirect(Some(NodeId(3)));
        let repeated: Vec<_> =
            writes.take_waiting().iter().map(|write| (write.ticket, write.maybe_applied)).collect();
        assert_eq!((repeated, writes.count()), (vec![(2, true)], 1));
    }

    #[test]
    fn a_committed_entry_settles_every_proposal_up_to_its_index() {
        let mut writes = Writes::<Numbers>::new(0);
        for (ticket, term, index) in [(1, 1, 4), (2, 1, 5), (3, 2, 5), (4, 2, 6)] {
            writes.await_commit(Term(term), Index(index), write(ticket, false, 100));
        }

        let mut effects = Vec::new();
        let entry = Entry { index: Index(5), term: Term(2), kind: EntryKind::Command, data: Bytes::new() };
        assert!(matches!(writes.take_origin(0, &entry, &mut effects), Some(Origin::Local(3))));
        assert!(matches!(
            effects[..],
            [
                Effect::ReplyWrite(1, Err(WriteError::Unknown { .. })),
                Effect::ReplyWrite(2, Err(WriteError::Overwritten))
            ]
        ));
        assert_eq!(writes.count(), 1);
    }

    #[test]
    fn waiting_writes_expire_at_their_deadline_and_the_others_keep_their_order() {
        let tickets = |writes: VecDeque<PendingWrite<Numbers>>| -> Vec<u64> {
            writes.into_iter().map(|write| write.ticket).collect()
        };
        let mut writes = Writes::<Numbers>::new(0);
        for (ticket, deadline_ms) in [(1, 300), (2, 100), (3, 101)] {
            writes.wait(write(ticket, false, deadline_ms));
        }
        assert_eq!(tickets(writes.take_expired_waiting(100)), [2]);
        assert_eq!(tickets(writes.take_waiting()), [1, 3]);
    }
}
