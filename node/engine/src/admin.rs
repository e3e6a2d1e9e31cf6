//! Membership changes and leadership transfers. Operators and joining nodes request them, and the leader
//! decides.
//!
//! The leader rejects changes that would lose the quorum ([`safety`](super::safety)). A new node joins as a
//! learner, and is promoted once it has caught up. If it takes over another member's slot, that member is
//! removed in the same joint consensus change, and only if it is silent: a responsive member is never
//! displaced. A leader that is asked to remove itself first transfers leadership, and its successor makes the
//! change.
//!
//! Only one change runs at a time; other requests wait until their deadline. All requests except transfers
//! are idempotent, so they are sent again after a connection breaks.

use super::directory::Member;
use super::event::{Effect, Tickets};
use super::health::Impairment;
use super::limit::Limit;
use super::message::{AdminResult, PeerMessage};
use super::request::{AdminError, AdminReply, AdminRequest, MemberSummary, Unavailable};
use super::safety::{UnsafeChange, may_promote, may_remove};
use super::to_leader::{EntryOutcome, ForwardedRequests, PendingEntries};
use super::{Engine, LeaderRoute};
use balsa_raft::membership::Change;
use balsa_raft::{Entry, Index, MembershipError, NodeId, Term};
use std::collections::VecDeque;

/// How long a leadership transfer waits for a node that was told to take over, in ms.
const HANDOVER_WAIT_MS: u64 = 2_000;

/// The sender of an administrative request (a membership change or leadership transfer), who receives the
/// response.
enum Requester<T: Tickets> {
    /// A caller on this node. `failure` is the error to report if the administrative request times out while
    /// waiting for a retry.
    Local {
        ticket: T::Admin,
        deadline_ms: u64,
        failure: AdminError,
    },
    Peer {
        node: NodeId,
        id: u64,
    },
}

/// An administrative request from a local caller that is queued or has been forwarded to the leader.
struct LocalRequest<T: Tickets> {
    ticket: T::Admin,
    request: AdminRequest,
    deadline_ms: u64,
    /// The earliest time at which the administrative request may be retried, in ms.
    after_ms: u64,
    /// The error to report if the request's deadline passes before its next retry.
    failure: AdminError,
}

impl<T: Tickets> LocalRequest<T> {
    fn defer(mut self, until_ms: u64, failure: AdminError) -> LocalRequest<T> {
        self.after_ms = until_ms;
        if !matches!(self.failure, AdminError::Unknown { .. }) {
            self.failure = failure;
        }
        self
    }
}

/// The pending administrative requests, grouped by state.
pub(super) struct AdminRequests<T: Tickets> {
    waiting: VecDeque<LocalRequest<T>>,
    forwarded: ForwardedRequests<LocalRequest<T>>,
    /// Administrative requests that are waiting for their membership change to commit.
    appended: PendingEntries<Requester<T>>,
    /// Administrative requests that are waiting for a leadership transfer. `Some` holds a request to submit
    /// to the new leader afterwards.
    transferring: Vec<(Requester<T>, Option<AdminRequest>)>,
    /// The time at which this node last told another to take over, until the outcome has been reported.
    handover_ms: Option<u64>,
}

/// The maximum number of pending administrative requests.
const MAX_ADMIN_REQUESTS: usize = 64;

/// The delay before retrying an administrative request that found another membership change in progress, in
/// ms.
const BUSY_RETRY_MS: u64 = 50;

/// The catch-up target for members: the leader's commit index of one to two election timeouts ago. A member
/// that has reached that index is keeping up with the write load, however heavy the load is (Raft thesis
/// 4.2.1).
#[derive(Default)]
pub(super) struct CatchUpTarget {
    /// The most recent sample of the leader's commit index, with the time at which it was taken.
    newer: Option<(u64, Index)>,
    older: Option<Index>,
}

impl CatchUpTarget {
    fn index(&self) -> Option<Index> {
        self.older.or(self.newer.map(|(_, index)| index))
    }

    fn note(&mut self, now_ms: u64, interval_ms: u64, committed: Index) {
        match self.newer {
            Some((at_ms, _)) if now_ms < at_ms + interval_ms => {}
            newer => {
                self.older = newer.map(|(_, index)| index);
                self.newer = Some((now_ms, committed));
            }
        }
    }
}

/// The leader's immediate decision on an administrative request.
enum Decision {
    Done,
    Appended(Term, Index),
    Transferring,
    /// The leader is transferring leadership so that its successor can execute the request.
    HandingOver,
    Rejected(AdminResult),
}

impl<T: Tickets> AdminRequests<T> {
    /// Creates an empty set of administrative requests. IDs of requests forwarded to the leader start above
    /// `last_id`.
    pub(super) fn new(last_id: u64) -> AdminRequests<T> {
        AdminRequests {
            waiting: VecDeque::new(),
            forwarded: ForwardedRequests::new(last_id),
            appended: PendingEntries::new(),
            transferring: Vec::new(),
            handover_ms: None,
        }
    }
}

impl<T: Tickets> Engine<T> {
    /// Admits an administrative request from a local caller, or rejects it if too many are pending.
    pub(super) fn handle_admin(&mut self, ticket: T::Admin, request: AdminRequest, deadline_ms: u64) {
        let under_way = self.admins.waiting.len() + self.admins.forwarded.len() + self.admins.appended.len();
        if under_way >= MAX_ADMIN_REQUESTS {
            let error = Unavailable::Overloaded(Limit::MembershipRequests).into();
            return self.effects.push(Effect::ReplyAdmin(ticket, Err(error)));
        }
        self.dispatch_admin(LocalRequest {
            ticket,
            request,
            deadline_ms,
            after_ms: 0,
            failure: Unavailable::NoLeader.into(),
        });
    }

    /// Retries the waiting administrative requests that are due, if a leader is reachable.
    pub(super) fn dispatch_waiting_admins(&mut self) {
        if self.route_to_leader() == LeaderRoute::None {
            return;
        }
        for pending in std::mem::take(&mut self.admins.waiting) {
            if pending.after_ms <= self.now_ms {
                self.dispatch_admin(pending);
            } else {
                self.admins.waiting.push_back(pending);
            }
        }
    }

    fn dispatch_admin(&mut self, pending: LocalRequest<T>) {
        match self.route_to_leader() {
            LeaderRoute::None => self.admins.waiting.push_back(pending),
            LeaderRoute::Here => {
                let LocalRequest { ticket, request, deadline_ms, failure, .. } = pending;
                self.decide(Requester::Local { ticket, deadline_ms, failure }, request);
            }
            LeaderRoute::Peer(leader) => {
                let id = self.admins.forwarded.take_id();
                let message = PeerMessage::Admin { id, request: pending.request.clone() };
                self.admins.forwarded.insert(id, leader, pending);
                self.effects.push(Effect::Send { to: leader, message });
            }
        }
    }

    /// Handles an administrative request that a follower forwarded.
    pub(super) fn handle_peer_admin(&mut self, from: NodeId, id: u64, request: AdminRequest) {
        self.decide(Requester::Peer { node: from, id }, request);
    }

    /// Completes or requeues a forwarded administrative request according to the leader's response.
    pub(super) fn handle_admin_reply(&mut self, from: NodeId, id: u64, result: AdminResult) {
        let Some(pending) = self.admins.forwarded.responded(from, id) else { return };
        let later_ms = self.now_ms + BUSY_RETRY_MS;
        match result {
            AdminResult::NotLeader => {
                self.admins.waiting.push_back(pending.defer(later_ms, Unavailable::NoLeader.into()));
            }
            AdminResult::Busy => self.admins.waiting.push_back(pending.defer(later_ms, AdminError::Busy)),
            other => self.effects.push(Effect::ReplyAdmin(pending.ticket, to_response(other))),
        }
    }

    /// Retries the administrative requests that were forwarded over a connection that broke. Leadership
    /// transfers are not idempotent, so they fail with an unknown outcome.
    pub(super) fn admins_broken(&mut self, peer: NodeId) {
        let why = "the connection to the leader broke after the request was sent";
        for pending in self.admins.forwarded.take_if(|leader, _| leader == peer) {
            match pending.request {
                AdminRequest::TransferLeadership { .. } => {
                    self.effects.push(Effect::ReplyAdmin(pending.ticket, Err(AdminError::Unknown { why })));
                }
                _ => self.admins.waiting.push_back(pending.defer(0, AdminError::Unknown { why })),
            }
        }
    }

    /// Fails the waiting administrative requests, because this node has been removed from the cluster. A
    /// request to remove this node succeeds instead.
    pub(super) fn reject_admins_as_removed(&mut self, reason: &Unavailable) {
        for waiting in std::mem::take(&mut self.admins.waiting) {
            let removed = waiting.request == AdminRequest::Remove { id: self.config.id };
            let response = if removed {
                Ok(self.admin_reply())
            } else {
                Err(match waiting.failure {
                    unknown @ AdminError::Unknown { .. } => unknown,
                    _ => reason.clone().into(),
                })
            };
            self.effects.push(Effect::ReplyAdmin(waiting.ticket, response));
        }
    }

    /// Executes or rejects an administrative request. Only the leader can execute one.
    fn decide(&mut self, requester: Requester<T>, request: AdminRequest) {
        if !self.raft.is_leader() {
            return self.reply_to_admin(requester, AdminResult::NotLeader);
        }
        // An uncommitted membership change may still be rolled back, so no further membership request is
        // decided or reported as done until that change commits.
        let changes = !matches!(request, AdminRequest::TransferLeadership { .. });
        let outcome = match request.clone() {
            _ if changes && self.raft.is_changing_membership() => Decision::Rejected(AdminResult::Busy),
            AdminRequest::AddMember { id, slot, peer_address, client_address } => {
                // An address in a join request belongs to this cluster, even if this cluster is a copy.
                self.confirm_address(&peer_address);
                self.add_member(id, slot, peer_address, client_address)
            }
            AdminRequest::Promote { id } => self.promote(id),
            AdminRequest::Remove { id } => self.remove_member(id),
            AdminRequest::TransferLeadership { to } => self.transfer(to),
        };
        match (outcome, requester) {
            (Decision::Done, requester) => self.reply_done(requester),
            (Decision::Appended(term, index), requester) => {
                self.admins.appended.insert(term, index, requester);
            }
            (Decision::Transferring, requester) => self.admins.transferring.push((requester, None)),
            (Decision::HandingOver, requester) => self.admins.transferring.push((requester, Some(request))),
            (Decision::Rejected(AdminResult::Busy), requester) => self.reply_busy(requester, request),
            (Decision::Rejected(result), requester) => self.reply_to_admin(requester, result),
        }
    }

    fn add_member(&mut self, id: NodeId, slot: Option<u32>, peer: String, client: String) -> Decision {
        let mut directory = self.directory.clone();
        if let Some(member) = directory.get(id) {
            if member.peer_address == peer && member.client_address == client {
                return Decision::Done;
            }
            let moved = Member { peer_address: peer, client_address: client, ..member.clone() };
            directory.put(moved);
            return self.change(&[], directory);
        }
        if directory.was_removed(id) {
            let why = format!(
                "{id} was removed from this cluster, and identities are never reused: restart the node, and it \
                 joins under a new one"
            );
            return Decision::Rejected(AdminResult::Rejected(why));
        }
        let slot = slot.unwrap_or_else(|| directory.free_slot());
        let holders: Vec<NodeId> =
            directory.members.iter().filter(|m| m.slot == slot).map(|m| NodeId(m.id)).collect();
        if let Some(living) = holders.iter().find(|holder| !self.is_silent(**holder)) {
            let why = format!(
                "slot {slot} is held by {living}, which was heard from recently: use another slot, or remove that member first"
            );
            return Decision::Rejected(AdminResult::Rejected(why));
        }
        // Unresponsive learners in the new node's member slot are removed immediately. An unresponsive voter
        // is removed only when its replacement is promoted.
        let mut changes = vec![Change::AddLearner(id)];
        for silent in holders.iter().filter(|holder| !self.raft.membership().is_voter(**holder)) {
            changes.push(Change::Remove(*silent));
            directory.remove(*silent);
        }
        directory.put(Member { id: id.0, slot, peer_address: peer, client_address: client, promote: true });
        self.change(&changes, directory)
    }

    /// Samples the commit index that a member must reach for [`Engine::is_fit`] to count it as caught up.
    pub(super) fn note_committed(&mut self) {
        // A new leader's commit index may be far too low until it has committed an entry of its own term.
        if self.raft.is_leader() && self.raft.term_at(self.raft.commit_index()) == Some(self.raft.term()) {
            self.catch_up_target.note(self.now_ms, self.config.alive_ms / 2, self.raft.commit_index());
        } else {
            self.catch_up_target = CatchUpTarget::default();
        }
    }

    /// As leader, returns whether a member could take part in a quorum now: it responds, has caught up, and
    /// has no disabling fault such as a full disk.
    pub(super) fn is_fit(&self, id: NodeId) -> bool {
        self.acknowledges(id) && self.impairment(id) != Some(Impairment::StoreDamaged)
    }

    /// As leader, returns whether a member is [fit](Engine::is_fit), apart from any damage to its store.
    fn acknowledges(&self, id: NodeId) -> bool {
        let target = self.catch_up_target.index().unwrap_or(self.raft.last_index());
        // The target may be older than a learner, which must also have everything that was written before it
        // was added.
        let is_learner = self.raft.membership().learners.contains(&id);
        let target = if is_learner { target.max(self.raft.membership_index()) } else { target };
        let keeps_up = |peer: balsa_raft::PeerStatus| {
            peer.matched >= target && peer.matched.next() >= self.raft.first_index()
        };
        if self.impairment(id).is_some_and(|fault| fault.is_disabling() && fault != Impairment::StoreDamaged)
        {
            return false;
        }
        id == self.config.id
            || (self.is_alive(id)
                && self.raft.is_peer_responsive(id)
                && self.raft.peer_status(id).is_some_and(keeps_up))
    }

    /// Rejects a membership change as unsafe because of the health of other members. A newly elected leader
    /// does not know their health yet, and has the request retried instead.
    fn reject_unsafe_change(&self, reason: &UnsafeChange) -> Decision {
        Decision::Rejected(if self.has_led_long_enough() {
            AdminResult::Rejected(reason.to_string())
        } else {
            AdminResult::Busy
        })
    }

    fn promote(&mut self, id: NodeId) -> Decision {
        let membership = self.raft.membership();
        if membership.voters.contains(&id) {
            return Decision::Done;
        }
        if !membership.learners.contains(&id) {
            return Decision::Rejected(AdminResult::NoSuchMember(id));
        }
        let old = self.directory.replaced_by(id).map(|m| NodeId(m.id));
        // Damaged voters count towards the quorum, because the learner may have the only copy that can repair
        // them.
        let counts = |member| if member == id { self.is_fit(id) } else { self.acknowledges(member) };
        let checked = may_promote(&membership.voters, id, old, counts, |id| self.is_silent(id));
        if let Err(reason) = checked {
            return self.reject_unsafe_change(&reason);
        }
        let mut directory = self.directory.clone();
        let mut changes = vec![Change::AddVoter(id)];
        if let Some(old) = old {
            changes.push(Change::Remove(old));
            directory.remove(old);
        }
        if let Some(member) = directory.get(id) {
            directory.put(Member { promote: false, ..member.clone() });
        }
        self.change(&changes, directory)
    }

    fn remove_member(&mut self, id: NodeId) -> Decision {
        let membership = self.raft.membership();
        if !membership.is_member(id) {
            return if self.directory.was_removed(id) {
                Decision::Done
            } else {
                Decision::Rejected(AdminResult::NoSuchMember(id))
            };
        }
        if let Err(reason) = may_remove(&membership.voters, id, |id| self.is_fit(id)) {
            return self.reject_unsafe_change(&reason);
        }
        if id == self.config.id {
            return match self.raft.transfer_leadership(self.successor()) {
                Ok(_) => Decision::HandingOver,
                Err(error) => Decision::Rejected(AdminResult::Rejected(error.to_string())),
            };
        }
        let mut directory = self.directory.clone();
        directory.remove(id);
        self.change(&[Change::Remove(id)], directory)
    }

    fn change(&mut self, changes: &[Change], directory: super::directory::Directory) -> Decision {
        match self.raft.propose_membership(changes, directory.to_context()) {
            Ok((term, index)) => Decision::Appended(term, index),
            Err(MembershipError::NotLeader { .. }) => Decision::Rejected(AdminResult::NotLeader),
            Err(MembershipError::Busy | MembershipError::Transferring) => {
                Decision::Rejected(AdminResult::Busy)
            }
            Err(other) => Decision::Rejected(AdminResult::Rejected(other.to_string())),
        }
    }

    fn transfer(&mut self, to: Option<NodeId>) -> Decision {
        if to == Some(self.config.id) {
            return Decision::Done;
        }
        if let Some(damaged) = to.filter(|to| self.repair_index(*to).is_some()) {
            return Decision::Rejected(AdminResult::Rejected(format!(
                "{damaged} cannot lead until its damaged store is repaired"
            )));
        }
        match self.raft.transfer_leadership(to.or_else(|| self.successor())) {
            Ok(_) => Decision::Transferring,
            Err(error) => Decision::Rejected(AdminResult::Rejected(error.to_string())),
        }
    }

    /// As leader, promotes one learner that has caught up.
    pub(super) fn maybe_promote(&mut self) {
        if !self.raft.is_leader() || self.raft.is_changing_membership() {
            return;
        }
        // Promote learners that replace lost members first, because they do not increase the quorum size.
        let mut candidates: Vec<(bool, NodeId)> = (self.directory.members.iter())
            .filter(|member| member.promote)
            .map(|member| NodeId(member.id))
            .map(|id| (self.directory.replaced_by(id).is_none(), id))
            .collect();
        candidates.sort_unstable();
        for (_, id) in candidates {
            if matches!(self.promote(id), Decision::Appended(..)) {
                break;
            }
        }
    }

    /// Responds to the membership requests whose outcome is decided by the commit of `entry`.
    pub(super) fn membership_committed(&mut self, entry: &Entry) {
        while let Some((fate, requester)) = self.admins.appended.take_settled(entry) {
            match fate {
                EntryOutcome::Committed => self.reply_done(requester),
                EntryOutcome::Overwritten | EntryOutcome::Unseen => {
                    self.reply_to_admin(requester, AdminResult::Unknown)
                }
            }
        }
    }

    /// Completes or resubmits the administrative requests that were waiting for this node to transfer
    /// leadership.
    pub(super) fn transfers_ended(&mut self) {
        if self.raft.is_leader() || self.admins.transferring.is_empty() {
            return;
        }
        for (requester, request) in std::mem::take(&mut self.admins.transferring) {
            match (request, requester) {
                // Stepping down is not enough: a leadership transfer has succeeded only once another node
                // leads.
                (None, requester) if self.raft.leader().is_none() => {
                    self.admins.transferring.push((requester, None));
                }
                (None, requester) => self.reply_done(requester),
                (Some(request), Requester::Local { ticket, deadline_ms, failure }) => {
                    let pending = LocalRequest { ticket, request, deadline_ms, after_ms: 0, failure };
                    self.admins.waiting.push_back(pending.defer(0, Unavailable::NoLeader.into()));
                }
                (Some(_), requester) => self.reply_to_admin(requester, AdminResult::NotLeader),
            }
        }
    }

    /// Records that another node was told to take over. It may do so even after the transfer has timed out.
    pub(super) fn note_handover(&mut self) {
        self.admins.handover_ms = Some(self.now_ms);
    }

    /// Fails the administrative requests and leadership transfers that have timed out.
    pub(super) fn expire_admins(&mut self) {
        let now = self.now_ms;
        for pending in std::mem::take(&mut self.admins.waiting) {
            if pending.deadline_ms <= now {
                self.effects.push(Effect::ReplyAdmin(pending.ticket, Err(pending.failure)));
            } else {
                self.admins.waiting.push_back(pending);
            }
        }
        for pending in self.admins.forwarded.take_if(|_, pending| pending.deadline_ms <= now) {
            let error = AdminError::Unknown { why: "the leader did not answer in time" };
            self.effects.push(Effect::ReplyAdmin(pending.ticket, Err(error)));
        }
        let is_late = |requester: &Requester<T>| matches!(requester, Requester::Local { deadline_ms, .. } if *deadline_ms <= now);
        let mut late = self.admins.appended.take_if(is_late);
        let handing_over = self.admins.transferring.extract_if(.., |(requester, _)| is_late(requester));
        late.extend(handing_over.map(|(requester, _)| requester));
        for requester in late {
            self.reply_to_admin(requester, AdminResult::Unknown);
        }
        if !self.raft.is_transferring() && self.raft.is_leader() {
            let is_unanswered =
                self.admins.handover_ms.take_if(|sent_ms| *sent_ms + HANDOVER_WAIT_MS <= now).is_some();
            for (requester, request) in std::mem::take(&mut self.admins.transferring) {
                match request {
                    Some(request) => self.reply_busy(requester, request),
                    None if self.admins.handover_ms.is_some() => {
                        self.admins.transferring.push((requester, None))
                    }
                    None if is_unanswered => self.reply_to_admin(requester, AdminResult::Unknown),
                    None => {
                        let why = "the other node did not take over within an election timeout".to_string();
                        self.reply_to_admin(requester, AdminResult::Rejected(why));
                    }
                }
            }
        }
    }

    /// Defers an administrative request while another membership change is in progress. A local request is
    /// queued, and a peer that forwarded one is told to retry.
    fn reply_busy(&mut self, requester: Requester<T>, request: AdminRequest) {
        match requester {
            Requester::Local { ticket, deadline_ms, failure } => {
                let pending = LocalRequest { ticket, request, deadline_ms, after_ms: 0, failure };
                self.admins.waiting.push_back(pending.defer(self.now_ms + BUSY_RETRY_MS, AdminError::Busy));
            }
            requester @ Requester::Peer { .. } => self.reply_to_admin(requester, AdminResult::Busy),
        }
    }

    fn reply_done(&mut self, requester: Requester<T>) {
        let reply = self.admin_reply();
        self.reply_to_admin(requester, AdminResult::Done(reply));
    }

    fn admin_reply(&self) -> AdminReply {
        let voters = &self.raft.membership().voters;
        let seat = |member: &Member| MemberSummary {
            id: NodeId(member.id),
            slot: member.slot,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            is_voter: voters.contains(&NodeId(member.id)),
        };
        let members = self.directory.members.iter().map(seat).collect();
        AdminReply { members, cluster: self.config.cluster }
    }

    fn reply_to_admin(&mut self, requester: Requester<T>, result: AdminResult) {
        match requester {
            Requester::Local { ticket, .. } => {
                self.effects.push(Effect::ReplyAdmin(ticket, to_response(result)))
            }
            Requester::Peer { node, id } => {
                self.effects.push(Effect::Send { to: node, message: PeerMessage::AdminReply { id, result } });
            }
        }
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
