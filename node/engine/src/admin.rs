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

mod pending;

pub(crate) use pending::AdminRequests;

use crate::directory::{Directory, Member};
use crate::event::{Effect, Tickets};
use crate::limit::Limit;
use crate::message::AdminResult;
use crate::request::{AdminReply, AdminRequest, MemberSummary, Unavailable};
use crate::safety::{UnsafeChange, may_promote, may_remove};
use crate::status::ClusterId;
use crate::to_leader::EntryOutcome;
use crate::{Engine, LeaderRoute};
use balsa_raft::membership::{Change, Membership};
use balsa_raft::{Entry, Index, MembershipError, NodeId, Term};
use pending::{LocalRequest, Requester};

/// The leader's immediate decision on an administrative request.
enum Decision {
    /// The cluster is already in the requested state.
    Done,
    /// The membership change is in the log at this term and index.
    Appended(Term, Index),
    Transferring,
    /// The leader is transferring leadership so that its successor can execute the request.
    HandingOver,
    Rejected(AdminResult),
}

impl Decision {
    /// Rejects a request with an explanation for the caller. It is not retried.
    fn rejected(why: String) -> Decision {
        Decision::Rejected(AdminResult::Rejected(why))
    }
}

impl<T: Tickets> Engine<T> {
    /// Admits an administrative request from a local caller, or rejects it if too many are pending.
    pub(super) fn handle_admin(&mut self, ticket: T::Admin, request: AdminRequest, deadline_ms: u64) {
        if self.admins.is_full() {
            let error = Unavailable::Overloaded(Limit::MembershipRequests).into();
            return self.effects.push(Effect::ReplyAdmin(ticket, Err(error)));
        }
        self.dispatch_admin(LocalRequest::new(ticket, request, deadline_ms));
    }

    /// Handles an administrative request that a follower forwarded.
    pub(super) fn handle_peer_admin(&mut self, from: NodeId, id: u64, request: AdminRequest) {
        self.decide(Requester::Peer { node: from, id }, request);
    }

    /// Retries the waiting administrative requests that are due, if a leader is reachable.
    pub(super) fn dispatch_waiting_admins(&mut self) {
        if self.route_to_leader() == LeaderRoute::None {
            return;
        }

        for pending in self.admins.take_waiting() {
            if pending.is_due(self.now_ms) {
                self.dispatch_admin(pending);
            } else {
                self.admins.wait(pending);
            }
        }
    }

    /// As leader, promotes one learner that has caught up.
    pub(super) fn maybe_promote(&mut self) {
        if !self.raft.is_leader() || self.raft.is_changing_membership() {
            return;
        }

        // Promote learners that replace lost members first, because they do not increase the quorum size.
        let learners = self.directory.members.iter().filter(|member| member.promote);
        let mut candidates: Vec<NodeId> = learners.map(|member| NodeId(member.id)).collect();
        candidates.sort_unstable_by_key(|id| (self.directory.replaced_by(*id).is_none(), *id));

        for id in candidates {
            if matches!(self.promote(id), Decision::Appended(..)) {
                break;
            }
        }
    }

    /// Responds to the membership requests whose outcome is decided by the commit of `entry`.
    pub(super) fn membership_committed(&mut self, entry: &Entry) {
        while let Some((outcome, requester)) = self.admins.take_settled(entry) {
            let result = match outcome {
                EntryOutcome::Committed => AdminResult::Done(self.admin_reply()),
                EntryOutcome::Overwritten | EntryOutcome::Unseen => AdminResult::Unknown,
            };
            self.effects.push(requester.reply(result));
        }
    }

    /// Completes or resubmits the administrative requests that were waiting for this node to transfer
    /// leadership.
    pub(super) fn transfers_ended(&mut self) {
        if self.raft.is_leader() || !self.admins.awaits_transfer() {
            return;
        }

        // Stepping down is not enough: a leadership transfer has succeeded only once another node leads.
        let done = self.raft.leader().map(|_| self.admin_reply());
        self.admins.handle_stepped_down(done.as_ref(), &mut self.effects);
    }

    /// Fails the administrative requests and leadership transfers that have timed out.
    pub(super) fn expire_admins(&mut self) {
        self.admins.expire(self.now_ms, &mut self.effects);
        if self.raft.is_leader() && !self.raft.is_transferring() {
            self.admins.handle_failed_transfer(self.now_ms, &mut self.effects);
        }
    }

    /// Fails the waiting administrative requests, because this node has been removed from the cluster.
    pub(super) fn reject_admins_as_removed(&mut self, reason: &Unavailable) {
        let done = || summarize(self.config.cluster, &self.directory, self.raft.membership());
        self.admins.reject_as_removed(self.config.id, reason, done, &mut self.effects);
    }

    fn dispatch_admin(&mut self, pending: LocalRequest<T>) {
        match self.route_to_leader() {
            LeaderRoute::Here => {
                let (requester, request) = pending.into_parts();
                self.decide(requester, request);
            }
            LeaderRoute::Peer(leader) => self.admins.forward(leader, pending, &mut self.effects),
            LeaderRoute::None => self.admins.wait(pending),
        }
    }

    /// Executes or rejects an administrative request. Only the leader can execute one.
    fn decide(&mut self, requester: Requester<T>, request: AdminRequest) {
        if !self.raft.is_leader() {
            return self.effects.push(requester.reply(AdminResult::NotLeader));
        }

        // An uncommitted membership change may still be rolled back, so no further membership request is
        // decided or reported as done until that change commits.
        let changes_membership = !matches!(request, AdminRequest::TransferLeadership { .. });
        let decision = match request.clone() {
            _ if changes_membership && self.raft.is_changing_membership() => {
                Decision::Rejected(AdminResult::Busy)
            }
            AdminRequest::AddMember { id, slot, peer_address, client_address } => {
                // An address in a join request belongs to this cluster, even if this cluster is a copy.
                self.confirm_address(&peer_address);
                self.add_member(id, slot, peer_address, client_address)
            }
            AdminRequest::Promote { id } => self.promote(id),
            AdminRequest::Remove { id } => self.remove_member(id),
            AdminRequest::TransferLeadership { to } => self.transfer(to),
        };

        // Respond now, or keep the requester until the change has taken effect.
        match decision {
            Decision::Done => {
                let result = AdminResult::Done(self.admin_reply());
                self.effects.push(requester.reply(result));
            }
            Decision::Appended(term, index) => self.admins.await_commit(term, index, requester),
            Decision::Transferring => self.admins.await_transfer(requester, None),
            Decision::HandingOver => self.admins.await_transfer(requester, Some(request)),
            Decision::Rejected(AdminResult::Busy) => {
                self.admins.retry_later(self.now_ms, requester, request, &mut self.effects);
            }
            Decision::Rejected(result) => self.effects.push(requester.reply(result)),
        }
    }

    fn add_member(
        &mut self,
        id: NodeId,
        slot: Option<u32>,
        peer_address: String,
        client_address: String,
    ) -> Decision {
        // A request from an existing member is a retry, or records the member's new addresses.
        let mut directory = self.directory.clone();
        if let Some(member) = directory.get(id) {
            if member.peer_address == peer_address && member.client_address == client_address {
                return Decision::Done;
            }
            let moved = Member { peer_address, client_address, ..member.clone() };
            directory.put(moved);
            return self.propose_change(&[], directory);
        }
        if directory.was_removed(id) {
            let why = format!(
                "{id} was removed from this cluster, and identities are never reused: restart the node, and it \
                 joins under a new one"
            );
            return Decision::rejected(why);
        }

        // The new node may take over a slot only from members that are silent.
        let slot = slot.unwrap_or_else(|| directory.free_slot());
        let in_slot = directory.members.iter().filter(|member| member.slot == slot);
        let holders: Vec<NodeId> = in_slot.map(|member| NodeId(member.id)).collect();
        if let Some(living) = holders.iter().find(|holder| !self.is_silent(**holder)) {
            let why = format!(
                "slot {slot} is held by {living}, which was heard from recently: use another slot, or remove that member first"
            );
            return Decision::rejected(why);
        }

        // Unresponsive learners in the new node's member slot are removed immediately. An unresponsive voter
        // is removed only when its replacement is promoted.
        let mut changes = vec![Change::AddLearner(id)];
        for holder in holders {
            if !self.raft.membership().is_voter(holder) {
                changes.push(Change::Remove(holder));
                directory.remove(holder);
            }
        }
        directory.put(Member { id: id.0, slot, peer_address, client_address, promote: true });
        self.propose_change(&changes, directory)
    }

    fn promote(&mut self, id: NodeId) -> Decision {
        let membership = self.raft.membership();
        if membership.voters.contains(&id) {
            return Decision::Done;
        }
        if !membership.learners.contains(&id) {
            return Decision::Rejected(AdminResult::NoSuchMember(id));
        }

        // Damaged voters count towards the quorum, because the learner may have the only copy that can repair
        // them.
        let replaced = self.directory.replaced_by(id).map(|member| NodeId(member.id));
        let counts = |member| if member == id { self.is_fit(id) } else { self.acknowledges(member) };
        let checked = may_promote(&membership.voters, id, replaced, counts, |id| self.is_silent(id));
        if let Err(reason) = checked {
            return self.reject_unsafe_change(&reason);
        }

        // The member that the learner replaces leaves in the same change.
        let mut directory = self.directory.clone();
        let mut changes = vec![Change::AddVoter(id)];
        if let Some(replaced) = replaced {
            changes.push(Change::Remove(replaced));
            directory.remove(replaced);
        }
        if let Some(member) = directory.get(id) {
            directory.put(Member { promote: false, ..member.clone() });
        }
        self.propose_change(&changes, directory)
    }

    fn remove_member(&mut self, id: NodeId) -> Decision {
        // A repeated request succeeds, because the response to the first one may have been lost.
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

        // A leader that removed itself would leave the cluster to wait for an election (thesis 4.2.2).
        if id == self.config.id {
            return match self.raft.transfer_leadership(self.successor()) {
                Ok(_) => Decision::HandingOver,
                Err(error) => Decision::rejected(error.to_string()),
            };
        }

        let mut directory = self.directory.clone();
        directory.remove(id);
        self.propose_change(&[Change::Remove(id)], directory)
    }

    fn transfer(&mut self, to: Option<NodeId>) -> Decision {
        if to == Some(self.config.id) {
            return Decision::Done;
        }
        if let Some(damaged) = to.filter(|to| self.repair_index(*to).is_some()) {
            return Decision::rejected(format!("{damaged} cannot lead until its damaged store is repaired"));
        }

        match self.raft.transfer_leadership(to.or_else(|| self.successor())) {
            Ok(_) => Decision::Transferring,
            Err(error) => Decision::rejected(error.to_string()),
        }
    }

    /// Proposes a membership entry that makes `changes`, and carries `directory`.
    fn propose_change(&mut self, changes: &[Change], directory: Directory) -> Decision {
        match self.raft.propose_membership(changes, directory.to_context()) {
            Ok((term, index)) => Decision::Appended(term, index),
            Err(MembershipError::NotLeader { .. }) => Decision::Rejected(AdminResult::NotLeader),
            Err(MembershipError::Busy | MembershipError::Transferring) => {
                Decision::Rejected(AdminResult::Busy)
            }
            Err(other) => Decision::rejected(other.to_string()),
        }
    }

    /// Rejects a membership change as unsafe because of the health of other members. A newly elected leader
    /// does not know their health yet, and has the request retried instead.
    fn reject_unsafe_change(&self, reason: &UnsafeChange) -> Decision {
        if self.has_led_long_enough() {
            Decision::rejected(reason.to_string())
        } else {
            Decision::Rejected(AdminResult::Busy)
        }
    }

    fn admin_reply(&self) -> AdminReply {
        summarize(self.config.cluster, &self.directory, self.raft.membership())
    }
}

/// Lists a cluster's members, as the response to a successful request.
fn summarize(cluster: ClusterId, directory: &Directory, membership: &Membership) -> AdminReply {
    let summary = |member: &Member| MemberSummary {
        id: NodeId(member.id),
        slot: member.slot,
        peer_address: member.peer_address.clone(),
        client_address: member.client_address.clone(),
        is_voter: membership.voters.contains(&NodeId(member.id)),
    };
    AdminReply { members: directory.members.iter().map(summary).collect(), cluster }
}
