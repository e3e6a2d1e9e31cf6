//! The pending administrative requests: each is waiting to be sent or retried, forwarded to the leader, or
//! waiting for this leader's membership entry or leadership transfer.

use crate::event::{Effect, Tickets};
use crate::message::{AdminResult, PeerMessage};
use crate::request::{AdminError, AdminReply, AdminRequest, Unavailable};
use crate::to_leader::{EntryOutcome, ForwardedRequests, PendingEntries};
use balsa_raft::{Entry, Index, NodeId, Term};
use std::collections::VecDeque;

/// The maximum number of pending administrative requests.
const MAX_ADMIN_REQUESTS: usize = 64;
/// The delay before retrying an administrative request that found another membership change in progress, in
/// ms.
const BUSY_RETRY_MS: u64 = 50;
/// How long a leadership transfer waits for a node that was told to take over, in ms.
const HANDOVER_WAIT_MS: u64 = 2_000;

/// The sender of an administrative request, who receives the response.
pub(super) enum Requester<T: Tickets> {
    /// A caller on this node. `failure` is the error to report if the request times out while waiting for a
    /// retry.
    Local { ticket: T::Admin, deadline_ms: u64, failure: AdminError },
    /// A follower, with its own ID for the request.
    Peer { node: NodeId, id: u64 },
}

impl<T: Tickets> Requester<T> {
    /// Returns the effect that delivers `result`.
    pub(super) fn reply(self, result: AdminResult) -> Effect<T> {
        match self {
            Requester::Local { ticket, .. } => Effect::ReplyAdmin(ticket, to_response(result)),
            Requester::Peer { node, id } => {
                Effect::Send { to: node, message: PeerMessage::AdminReply { id, result } }
            }
        }
    }

    /// Returns whether a local caller's deadline has passed. A follower enforces its own deadlines.
    fn is_expired(&self, now_ms: u64) -> bool {
        matches!(self, Requester::Local { deadline_ms, .. } if *deadline_ms <= now_ms)
    }
}

/// An administrative request from a local caller that is queued or has been forwarded to the leader.
pub(super) struct LocalRequest<T: Tickets> {
    ticket: T::Admin,
    request: AdminRequest,
    deadline_ms: u64,
    /// The earliest time at which the request may be retried, in ms.
    after_ms: u64,
    /// The error to report if the request's deadline passes before its next retry.
    failure: AdminError,
}

impl<T: Tickets> LocalRequest<T> {
    pub(super) fn new(ticket: T::Admin, request: AdminRequest, deadline_ms: u64) -> LocalRequest<T> {
        LocalRequest { ticket, request, deadline_ms, after_ms: 0, failure: Unavailable::NoLeader.into() }
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.after_ms <= now_ms
    }

    /// Separates the request from its caller, for a decision by this node.
    pub(super) fn into_parts(self) -> (Requester<T>, AdminRequest) {
        let LocalRequest { ticket, request, deadline_ms, failure, .. } = self;
        (Requester::Local { ticket, deadline_ms, failure }, request)
    }
}

/// The pending administrative requests, grouped by state.
pub(crate) struct AdminRequests<T: Tickets> {
    waiting: VecDeque<LocalRequest<T>>,
    forwarded: ForwardedRequests<LocalRequest<T>>,
    /// Requests that are waiting for their membership change to commit.
    appended: PendingEntries<Requester<T>>,
    /// Requests that are waiting for a leadership transfer. `Some` holds a request to submit to the new
    /// leader afterwards.
    transferring: Vec<(Requester<T>, Option<AdminRequest>)>,
    /// The time at which this node last told another to take over, until the outcome has been reported.
    handover_ms: Option<u64>,
}

impl<T: Tickets> AdminRequests<T> {
    /// Creates an empty set of administrative requests. IDs of requests forwarded to the leader start above
    /// `last_id`.
    pub(crate) fn new(last_id: u64) -> AdminRequests<T> {
        AdminRequests {
            waiting: VecDeque::new(),
            forwarded: ForwardedRequests::new(last_id),
            appended: PendingEntries::new(),
            transferring: Vec::new(),
            handover_ms: None,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() + self.forwarded.len() + self.appended.len() >= MAX_ADMIN_REQUESTS
    }

    pub(super) fn wait(&mut self, pending: LocalRequest<T>) {
        self.waiting.push_back(pending);
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<LocalRequest<T>> {
        std::mem::take(&mut self.waiting)
    }

    /// Sends a request to the leader, and keeps it until the leader responds.
    pub(super) fn forward(&mut self, leader: NodeId, pending: LocalRequest<T>, effects: &mut Vec<Effect<T>>) {
        let id = self.forwarded.take_id();
        let message = PeerMessage::Admin { id, request: pending.request.clone() };
        self.forwarded.insert(id, leader, pending);
        effects.push(Effect::Send { to: leader, message });
    }

    /// Completes or requeues a forwarded request according to the leader's response.
    pub(crate) fn handle_reply(
        &mut self,
        now_ms: u64,
        from: NodeId,
        id: u64,
        result: AdminResult,
        effects: &mut Vec<Effect<T>>,
    ) {
        let Some(pending) = self.forwarded.responded(from, id) else { return };
        let later_ms = now_ms + BUSY_RETRY_MS;
        match result {
            AdminResult::NotLeader => self.defer(pending, later_ms, Unavailable::NoLeader.into()),
            AdminResult::Busy => self.defer(pending, later_ms, AdminError::Busy),
            other => effects.push(Effect::ReplyAdmin(pending.ticket, to_response(other))),
        }
    }

    /// Retries the requests that were forwarded over a connection that broke. Leadership transfers are not
    /// idempotent, so they fail with an unknown outcome.
    pub(crate) fn handle_disconnected(&mut self, peer: NodeId, effects: &mut Vec<Effect<T>>) {
        let why = "the connection to the leader broke after the request was sent";
        for pending in self.forwarded.take_if(|leader, _| leader == peer) {
            if matches!(pending.request, AdminRequest::TransferLeadership { .. }) {
                effects.push(Effect::ReplyAdmin(pending.ticket, Err(AdminError::Unknown { why })));
            } else {
                self.defer(pending, 0, AdminError::Unknown { why });
            }
        }
    }

    /// Defers a request while another membership change is in progress. A local request is queued, and a peer
    /// that forwarded one is told to retry.
    pub(super) fn retry_later(
        &mut self,
        now_ms: u64,
        requester: Requester<T>,
        request: AdminRequest,
        effects: &mut Vec<Effect<T>>,
    ) {
        match requester {
            Requester::Local { ticket, deadline_ms, failure } => {
                let pending = LocalRequest { ticket, request, deadline_ms, after_ms: 0, failure };
                self.defer(pending, now_ms + BUSY_RETRY_MS, AdminError::Busy);
            }
            Requester::Peer { .. } => effects.push(requester.reply(AdminResult::Busy)),
        }
    }

    /// Makes a requester wait for the commit of its membership entry.
    pub(super) fn await_commit(&mut self, term: Term, index: Index, requester: Requester<T>) {
        self.appended.insert(term, index, requester);
    }

    /// Removes and returns the next requester whose outcome is decided by the commit of `entry`.
    pub(super) fn take_settled(&mut self, entry: &Entry) -> Option<(EntryOutcome, Requester<T>)> {
        self.appended.take_settled(entry)
    }

    /// Makes a requester wait for a leadership transfer. `then` is a request for the new leader.
    pub(super) fn await_transfer(&mut self, requester: Requester<T>, then: Option<AdminRequest>) {
        self.transferring.push((requester, then));
    }

    /// Records that another node was told to take over. It may do so even after the transfer has timed out.
    pub(crate) fn note_handover(&mut self, now_ms: u64) {
        self.handover_ms = Some(now_ms);
    }

    pub(super) fn awaits_transfer(&self) -> bool {
        !self.transferring.is_empty()
    }

    /// Completes or resubmits the requests that were waiting for a transfer, after this node has stepped
    /// down. `done` is the response to a transfer, once another node is known to lead.
    pub(super) fn handle_stepped_down(&mut self, done: Option<&AdminReply>, effects: &mut Vec<Effect<T>>) {
        for (requester, then) in std::mem::take(&mut self.transferring) {
            match (then, requester) {
                (None, requester) => match done {
                    Some(reply) => effects.push(requester.reply(AdminResult::Done(reply.clone()))),
                    None => self.await_transfer(requester, None),
                },
                (Some(request), Requester::Local { ticket, deadline_ms, failure }) => {
                    let pending = LocalRequest { ticket, request, deadline_ms, after_ms: 0, failure };
                    self.defer(pending, 0, Unavailable::NoLeader.into());
                }
                (Some(_), requester) => effects.push(requester.reply(AdminResult::NotLeader)),
            }
        }
    }

    /// Fails or retries the requests that are waiting for a transfer, although this node still leads and has
    /// no transfer under way.
    pub(super) fn handle_failed_transfer(&mut self, now_ms: u64, effects: &mut Vec<Effect<T>>) {
        let is_unanswered =
            self.handover_ms.take_if(|sent_ms| *sent_ms + HANDOVER_WAIT_MS <= now_ms).is_some();

        for (requester, then) in std::mem::take(&mut self.transferring) {
            match then {
                Some(request) => self.retry_later(now_ms, requester, request, effects),
                // A node that was told to take over may still do so, so the transfer has not clearly failed.
                None if self.handover_ms.is_some() => self.await_transfer(requester, None),
                None if is_unanswered => effects.push(requester.reply(AdminResult::Unknown)),
                None => {
                    let why = "the other node did not take over within an election timeout".to_string();
                    effects.push(requester.reply(AdminResult::Rejected(why)));
                }
            }
        }
    }

    /// Fails the requests that have timed out.
    pub(super) fn expire(&mut self, now_ms: u64, effects: &mut Vec<Effect<T>>) {
        for pending in self.take_waiting() {
            if pending.deadline_ms <= now_ms {
                effects.push(Effect::ReplyAdmin(pending.ticket, Err(pending.failure)));
            } else {
                self.wait(pending);
            }
        }

        // A request in any other state may still take effect, so its outcome is unknown.
        for pending in self.forwarded.take_if(|_, pending| pending.deadline_ms <= now_ms) {
            let error = AdminError::Unknown { why: "the leader did not answer in time" };
            effects.push(Effect::ReplyAdmin(pending.ticket, Err(error)));
        }
        for requester in self.appended.take_if(|requester| requester.is_expired(now_ms)) {
            effects.push(requester.reply(AdminResult::Unknown));
        }
        for (requester, _) in self.transferring.extract_if(.., |(requester, _)| requester.is_expired(now_ms))
        {
            effects.push(requester.reply(AdminResult::Unknown));
        }
    }

    /// Fails the waiting requests, because this node, `own_id`, has been removed from the cluster. A request
    /// to remove this node succeeds instead, with the response `done`.
    pub(super) fn reject_as_removed(
        &mut self,
        own_id: NodeId,
        reason: &Unavailable,
        done: impl Fn() -> AdminReply,
        effects: &mut Vec<Effect<T>>,
    ) {
        for pending in self.take_waiting() {
            let has_succeeded = pending.request == AdminRequest::Remove { id: own_id };
            let response = match pending.failure {
                _ if has_succeeded => Ok(done()),
                unknown @ AdminError::Unknown { .. } => Err(unknown),
                _ => Err(reason.clone().into()),
            };
            effects.push(Effect::ReplyAdmin(pending.ticket, response));
        }
    }

    /// Queues a request for a retry at `until_ms`, after an attempt that ended with `failure`.
    fn defer(&mut self, mut pending: LocalRequest<T>, until_ms: u64, failure: AdminError) {
        pending.after_ms = until_ms;
        // An attempt with an unknown outcome may still take effect, whatever happens to later ones.
        if !matches!(pending.failure, AdminError::Unknown { .. }) {
            pending.failure = failure;
        }
        self.wait(pending);
    }
}

fn to_response(result: AdminResult) -> Result<AdminReply, AdminError> {
    match result {
        AdminResult::Done(reply) => Ok(reply),
        AdminResult::NotLeader => Err(Unavailable::NoLeader.into()),
        AdminResult::Rejected(why) => Err(AdminError::Rejected(why)),
        AdminResult::NoSuchMember(id) => Err(AdminError::NoSuchMember(id)),
        AdminResult::Busy => Err(AdminError::Busy),
        AdminResult::Unknown => {
            Err(AdminError::Unknown { why: "the change was not confirmed in time, or leadership was lost" })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Numbers;

    const LEADER: NodeId = NodeId(2);

    #[test]
    fn an_unknown_outcome_outlasts_a_busy_retry() {
        let mut admins = AdminRequests::<Numbers>::new(0);
        let request = LocalRequest::new(1, AdminRequest::Remove { id: NodeId(3) }, 1_000);
        admins.forward(LEADER, request, &mut Vec::new());
        admins.handle_disconnected(LEADER, &mut Vec::new());
        let retry = admins.take_waiting().pop_front().unwrap();
        admins.forward(LEADER, retry, &mut Vec::new());

        let mut effects = Vec::new();
        admins.handle_reply(0, LEADER, 2, AdminResult::Busy, &mut effects);
        admins.expire(999, &mut effects);
        assert!(effects.is_empty());
        admins.expire(1_000, &mut effects);
        assert!(matches!(effects[..], [Effect::ReplyAdmin(1, Err(AdminError::Unknown { .. }))]));
    }

    #[test]
    fn a_transfer_has_clearly_failed_only_if_no_node_was_told_to_take_over() {
        let mut admins = AdminRequests::<Numbers>::new(0);
        let requester = |ticket: u64| Requester::<Numbers>::Local {
            ticket,
            deadline_ms: 9_000,
            failure: AdminError::Busy,
        };
        let mut effects = Vec::new();
        admins.await_transfer(requester(1), None);
        admins.handle_failed_transfer(0, &mut effects);
        assert!(matches!(effects[..], [Effect::ReplyAdmin(1, Err(AdminError::Rejected(_)))]));

        effects.clear();
        admins.await_transfer(requester(2), None);
        admins.note_handover(0);
        admins.handle_failed_transfer(HANDOVER_WAIT_MS - 1, &mut effects);
        assert!(effects.is_empty());
        admins.handle_failed_transfer(HANDOVER_WAIT_MS, &mut effects);
        assert!(matches!(effects[..], [Effect::ReplyAdmin(2, Err(AdminError::Unknown { .. }))]));
    }
}
