//! Changes of membership and leader: requested by operators and by nodes that join, decided by the leader.
//!
//! Changes that would lose the quorum are refused ([`safety`](super::safety)). A node that joins comes in as a learner, and
//! the leader makes it a voter once it has caught up. If it takes the slot of another member, that member leaves in the same
//! joint change, and only while it is silent: a member that answers is never driven out. A leader that is to be removed
//! hands over first, and the next leader removes it.
//!
//! One change at a time: a request that comes while another is under way waits for its turn until its deadline. Except for a
//! transfer, a request that is made twice has the same effect as one, so requests that were lost with a connection are sent
//! again.

use super::directory::Member;
use super::event::{Effect, Tickets};
use super::health::Impairment;
use super::message::{AdminResult, PeerMessage};
use super::request::{AdminError, AdminReply, AdminRequest, MemberSeat, Unavailable};
use super::safety::{Unsafe, may_promote, may_remove};
use super::to_leader::{Appended, Asked, Fate};
use super::{Engine, Link};
use balsa_raft::membership::Change;
use balsa_raft::{Entry, Index, MembershipError, NodeId, Term};
use std::collections::VecDeque;

/// Who asked.
enum Asker<T: Tickets> {
    /// `failure`: as in [`Ask`].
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

/// A request from this node's own listeners that waits for a leader or for its turn, or was forwarded.
struct Ask<T: Tickets> {
    ticket: T::Admin,
    request: AdminRequest,
    deadline_ms: u64,
    /// Not to be tried before this time.
    after_ms: u64,
    /// The answer if it is never tried again.
    failure: AdminError,
}

impl<T: Tickets> Ask<T> {
    fn put_off(mut self, until_ms: u64, failure: AdminError) -> Ask<T> {
        self.after_ms = until_ms;
        if !matches!(self.failure, AdminError::Unknown { .. }) {
            self.failure = failure;
        }
        self
    }
}

/// All requests in progress.
pub(super) struct Admins<T: Tickets> {
    waiting: VecDeque<Ask<T>>,
    forwarded: Asked<Ask<T>>,
    /// Appended as membership entries by this leader.
    appended: Appended<Asker<T>>,
    /// Wait until another node leads: only for that, or to be sent to the new leader.
    transferring: Vec<(Asker<T>, Option<AdminRequest>)>,
}

/// How many requests of this kind may be under way at once.
const MAX_ADMIN_REQUESTS: usize = 64;

/// A member that is at most this many entries behind the leader's commit index holds nearly all.
const NEARLY_ALL_ENTRIES: u64 = 256;

/// How long a request that met another change waits before it is tried again, in ms.
const BUSY_RETRY_MS: u64 = 50;

/// What a leader had committed one to two election timeouts ago. A member that holds this keeps up with the writes, however
/// many there are (Ongaro's thesis, section 4.2.1).
#[derive(Default)]
pub(super) struct CommittedBefore {
    /// The newer index, and when it was noted.
    newer: Option<(u64, Index)>,
    older: Option<Index>,
}

impl CommittedBefore {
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

/// The immediate result of a request.
enum Outcome {
    Done,
    Appended(Term, Index),
    Transferring,
    /// To be sent to the next leader.
    HandingOver,
    Not(AdminResult),
}

impl<T: Tickets> Admins<T> {
    /// No requests; `last_id` as in [`Asked::new`].
    pub(super) fn new(last_id: u64) -> Admins<T> {
        Admins {
            waiting: VecDeque::new(),
            forwarded: Asked::new(last_id),
            appended: Appended::new(),
            transferring: Vec::new(),
        }
    }
}

impl<T: Tickets> Engine<T> {
    /// An operator's request arrives at this node.
    pub(super) fn handle_admin(&mut self, ticket: T::Admin, request: AdminRequest, deadline_ms: u64) {
        let under_way = self.admins.waiting.len() + self.admins.forwarded.len() + self.admins.appended.len();
        if under_way >= MAX_ADMIN_REQUESTS {
            let error = Unavailable::Overloaded { what: "membership requests under way" }.into();
            return self.effects.push(Effect::AnswerAdmin(ticket, Err(error)));
        }
        self.place_admin(Ask {
            ticket,
            request,
            deadline_ms,
            after_ms: 0,
            failure: Unavailable::NoLeader.into(),
        });
    }

    /// Tries the waiting requests again.
    pub(super) fn place_waiting_admins(&mut self) {
        if self.link_to_leader() == Link::None {
            return;
        }
        for ask in std::mem::take(&mut self.admins.waiting) {
            if ask.after_ms <= self.now_ms {
                self.place_admin(ask);
            } else {
                self.admins.waiting.push_back(ask);
            }
        }
    }

    fn place_admin(&mut self, ask: Ask<T>) {
        match self.link_to_leader() {
            Link::None => self.admins.waiting.push_back(ask),
            Link::Here => {
                let Ask { ticket, request, deadline_ms, failure, .. } = ask;
                self.decide(Asker::Local { ticket, deadline_ms, failure }, request);
            }
            Link::Peer(leader) => {
                let id = self.admins.forwarded.take_id();
                let message = PeerMessage::Admin { id, request: ask.request.clone() };
                self.admins.forwarded.insert(id, leader, ask);
                self.effects.push(Effect::Send { to: leader, message });
            }
        }
    }

    /// A peer passes a request on.
    pub(super) fn handle_peer_admin(&mut self, from: NodeId, id: u64, request: AdminRequest) {
        self.decide(Asker::Peer { node: from, id }, request);
    }

    /// The leader says what became of a request.
    pub(super) fn handle_admin_reply(&mut self, from: NodeId, id: u64, result: AdminResult) {
        let Some(ask) = self.admins.forwarded.answered(from, id) else { return };
        let later_ms = self.now_ms + BUSY_RETRY_MS;
        match result {
            AdminResult::NotLeader => {
                self.admins.waiting.push_back(ask.put_off(later_ms, Unavailable::NoLeader.into()));
            }
            AdminResult::Busy => self.admins.waiting.push_back(ask.put_off(later_ms, AdminError::Busy)),
            other => self.effects.push(Effect::AnswerAdmin(ask.ticket, to_answer(other))),
        }
    }

    /// The connection to a peer broke.
    pub(super) fn admins_broken(&mut self, peer: NodeId) {
        let why = "the connection to the leader broke after the request was sent";
        for ask in self.admins.forwarded.take_if(|leader, _| leader == peer) {
            match ask.request {
                AdminRequest::TransferLeadership { .. } => {
                    self.effects.push(Effect::AnswerAdmin(ask.ticket, Err(AdminError::Unknown { why })));
                }
                _ => self.admins.waiting.push_back(ask.put_off(0, AdminError::Unknown { why })),
            }
        }
    }

    /// Answers requests that wait for a leader: this node will never have one. A request to remove this node has been
    /// fulfilled.
    pub(super) fn refuse_admins_as_removed(&mut self, ask: &str) {
        for waiting in std::mem::take(&mut self.admins.waiting) {
            let removed = waiting.request == AdminRequest::Remove { id: self.config.id };
            let answer = if removed {
                Ok(self.admin_reply())
            } else {
                Err(match waiting.failure {
                    unknown @ AdminError::Unknown { .. } => unknown,
                    _ => Unavailable::Removed { ask: ask.to_string() }.into(),
                })
            };
            self.effects.push(Effect::AnswerAdmin(waiting.ticket, answer));
        }
    }

    /// As leader: carries out a request, or says why not.
    fn decide(&mut self, asker: Asker<T>, request: AdminRequest) {
        if !self.raft.is_leader() {
            return self.answer_admin(asker, AdminResult::NotLeader);
        }
        // A change that is not committed may be taken back, so no decision is based on it, and it is not reported as done.
        let changes = !matches!(request, AdminRequest::TransferLeadership { .. });
        let outcome = match request.clone() {
            _ if changes && self.raft.is_changing_membership() => Outcome::Not(AdminResult::Busy),
            AdminRequest::AddMember { id, slot, peer_address, client_address } => {
                self.add_member(id, slot, peer_address, client_address)
            }
            AdminRequest::Promote { id } => self.promote(id),
            AdminRequest::Remove { id } => self.remove_member(id),
            AdminRequest::TransferLeadership { to } => self.transfer(to),
        };
        match (outcome, asker) {
            (Outcome::Done, asker) => self.answer_done(asker),
            (Outcome::Appended(term, index), asker) => {
                self.admins.appended.insert(term, index, asker);
            }
            (Outcome::Transferring, asker) => self.admins.transferring.push((asker, None)),
            (Outcome::HandingOver, asker) => self.admins.transferring.push((asker, Some(request))),
            (Outcome::Not(AdminResult::Busy), asker) => self.answer_busy(asker, request),
            (Outcome::Not(result), asker) => self.answer_admin(asker, result),
        }
    }

    fn add_member(&mut self, id: NodeId, slot: Option<u32>, peer: String, client: String) -> Outcome {
        let mut directory = self.directory.clone();
        if let Some(member) = directory.get(id) {
            if member.peer_address == peer && member.client_address == client {
                return Outcome::Done;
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
            return Outcome::Not(AdminResult::Refused(why));
        }
        let slot = slot.unwrap_or_else(|| directory.free_slot());
        let holders: Vec<NodeId> =
            directory.members.iter().filter(|m| m.slot == slot).map(|m| NodeId(m.id)).collect();
        if let Some(living) = holders.iter().find(|holder| !self.is_silent(**holder)) {
            let why = format!(
                "slot {slot} is held by {living}, which was heard from recently: use another slot, or remove that member first"
            );
            return Outcome::Not(AdminResult::Refused(why));
        }
        // Learners that fell silent before they took over the slot make way at once; a voter leaves when its replacement
        // takes over.
        let mut changes = vec![Change::AddLearner(id)];
        for silent in holders.iter().filter(|holder| !self.raft.membership().is_voter(**holder)) {
            changes.push(Change::Remove(*silent));
            directory.remove(*silent);
        }
        directory.put(Member { id: id.0, slot, peer_address: peer, client_address: client, promote: true });
        self.change(&changes, directory)
    }

    /// Remembers what is committed now, for [`Engine::is_fit`].
    pub(super) fn note_committed(&mut self) {
        match self.raft.is_leader() {
            true => {
                self.committed_before.note(self.now_ms, self.config.alive_ms / 2, self.raft.commit_index());
            }
            false => self.committed_before = CommittedBefore::default(),
        }
    }

    /// As leader: whether a member could be part of a quorum now.
    pub(super) fn is_fit(&self, id: NodeId) -> bool {
        let keeps_up = |peer: balsa_raft::PeerStatus| {
            peer.matched.0 + NEARLY_ALL_ENTRIES >= self.raft.commit_index().0
                || self.committed_before.older.is_some_and(|index| peer.matched >= index)
        };
        if self.impairment(id).is_some_and(Impairment::is_disabling) {
            return false;
        }
        id == self.config.id
            || (self.is_alive(id) && self.raft.answers(id) && self.raft.peer_status(id).is_some_and(keeps_up))
    }

    /// As leader: refuses a request because of the state of other members. A leader that is too new to know that state tries
    /// again.
    fn refused_for_others(&self, reason: &Unsafe) -> Outcome {
        Outcome::Not(match self.others_had_their_time() {
            true => AdminResult::Refused(reason.to_string()),
            false => AdminResult::Busy,
        })
    }

    fn promote(&mut self, id: NodeId) -> Outcome {
        let membership = self.raft.membership();
        if membership.voters.contains(&id) {
            return Outcome::Done;
        }
        if !membership.learners.contains(&id) {
            return Outcome::Not(AdminResult::NoSuchMember(id));
        }
        let old = self.directory.replaced_by(id).map(|m| NodeId(m.id));
        let judged = may_promote(&membership.voters, id, old, |id| self.is_fit(id), |id| self.is_silent(id));
        if let Err(reason) = judged {
            return self.refused_for_others(&reason);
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

    fn remove_member(&mut self, id: NodeId) -> Outcome {
        let membership = self.raft.membership();
        if !membership.is_member(id) {
            return match self.directory.was_removed(id) {
                true => Outcome::Done,
                false => Outcome::Not(AdminResult::NoSuchMember(id)),
            };
        }
        if let Err(reason) = may_remove(&membership.voters, id, |id| self.is_fit(id)) {
            return self.refused_for_others(&reason);
        }
        if id == self.config.id {
            return match self.raft.transfer_leadership(None) {
                Ok(_) => Outcome::HandingOver,
                Err(error) => Outcome::Not(AdminResult::Refused(error.to_string())),
            };
        }
        let mut directory = self.directory.clone();
        directory.remove(id);
        self.change(&[Change::Remove(id)], directory)
    }

    fn change(&mut self, changes: &[Change], directory: super::directory::Directory) -> Outcome {
        match self.raft.propose_membership(changes, directory.to_context()) {
            Ok((term, index)) => Outcome::Appended(term, index),
            Err(MembershipError::NotLeader { .. }) => Outcome::Not(AdminResult::NotLeader),
            Err(MembershipError::Busy | MembershipError::Transferring) => Outcome::Not(AdminResult::Busy),
            Err(other) => Outcome::Not(AdminResult::Refused(other.to_string())),
        }
    }

    fn transfer(&mut self, to: Option<NodeId>) -> Outcome {
        if to == Some(self.config.id) {
            return Outcome::Done;
        }
        match self.raft.transfer_leadership(to) {
            Ok(_) => Outcome::Transferring,
            Err(error) => Outcome::Not(AdminResult::Refused(error.to_string())),
        }
    }

    /// As leader: makes learners that have caught up voters, one at a time.
    pub(super) fn maybe_promote(&mut self) {
        if !self.raft.is_leader() || self.raft.is_changing_membership() {
            return;
        }
        // Replacements for members that are gone come first: they do not make the quorum larger.
        let mut candidates: Vec<(bool, NodeId)> = (self.directory.members.iter())
            .filter(|member| member.promote)
            .map(|member| NodeId(member.id))
            .map(|id| (self.directory.replaced_by(id).is_none(), id))
            .collect();
        candidates.sort_unstable();
        for (_, id) in candidates {
            if matches!(self.promote(id), Outcome::Appended(..)) {
                break;
            }
        }
    }

    /// An entry is committed: answers the requests that wait for it as a membership.
    pub(super) fn membership_committed(&mut self, entry: &Entry) {
        while let Some((fate, asker)) = self.admins.appended.take_settled(entry) {
            match fate {
                Fate::Committed => self.answer_done(asker),
                Fate::Overwritten | Fate::Unseen => self.answer_admin(asker, AdminResult::Unknown),
            }
        }
    }

    /// Another node may lead now.
    pub(super) fn transfers_ended(&mut self) {
        if self.raft.is_leader() || self.admins.transferring.is_empty() {
            return;
        }
        for (asker, request) in std::mem::take(&mut self.admins.transferring) {
            match (request, asker) {
                // The leader may have stepped down by itself: that is not a transfer until another node has taken over.
                (None, asker) if self.raft.leader().is_none() => {
                    self.admins.transferring.push((asker, None));
                }
                (None, asker) => self.answer_done(asker),
                (Some(request), Asker::Local { ticket, deadline_ms, failure }) => {
                    let ask = Ask { ticket, request, deadline_ms, after_ms: 0, failure };
                    self.admins.waiting.push_back(ask.put_off(0, Unavailable::NoLeader.into()));
                }
                (Some(_), asker) => self.answer_admin(asker, AdminResult::NotLeader),
            }
        }
    }

    /// Answers requests whose deadline has passed.
    pub(super) fn expire_admins(&mut self) {
        let now = self.now_ms;
        for ask in std::mem::take(&mut self.admins.waiting) {
            if ask.deadline_ms <= now {
                self.effects.push(Effect::AnswerAdmin(ask.ticket, Err(ask.failure)));
            } else {
                self.admins.waiting.push_back(ask);
            }
        }
        for ask in self.admins.forwarded.take_if(|_, ask| ask.deadline_ms <= now) {
            let error = AdminError::Unknown { why: "the leader did not answer in time" };
            self.effects.push(Effect::AnswerAdmin(ask.ticket, Err(error)));
        }
        let is_late =
            |asker: &Asker<T>| matches!(asker, Asker::Local { deadline_ms, .. } if *deadline_ms <= now);
        let mut late = self.admins.appended.take_if(is_late);
        let handing_over = self.admins.transferring.extract_if(.., |(asker, _)| is_late(asker));
        late.extend(handing_over.map(|(asker, _)| asker));
        for asker in late {
            self.answer_admin(asker, AdminResult::Unknown);
        }
        if !self.raft.is_transferring() && self.raft.is_leader() {
            for (asker, request) in std::mem::take(&mut self.admins.transferring) {
                match request {
                    Some(request) => self.answer_busy(asker, request),
                    None => {
                        let why = "the other node did not take over within an election timeout".to_string();
                        self.answer_admin(asker, AdminResult::Refused(why));
                    }
                }
            }
        }
    }

    /// Another change is under way: a request from this node's own listeners waits, and other nodes send theirs again.
    fn answer_busy(&mut self, asker: Asker<T>, request: AdminRequest) {
        match asker {
            Asker::Local { ticket, deadline_ms, failure } => {
                let ask = Ask { ticket, request, deadline_ms, after_ms: 0, failure };
                self.admins.waiting.push_back(ask.put_off(self.now_ms + BUSY_RETRY_MS, AdminError::Busy));
            }
            asker @ Asker::Peer { .. } => self.answer_admin(asker, AdminResult::Busy),
        }
    }

    fn answer_done(&mut self, asker: Asker<T>) {
        let reply = self.admin_reply();
        self.answer_admin(asker, AdminResult::Done(reply));
    }

    fn admin_reply(&self) -> AdminReply {
        let voters = &self.raft.membership().voters;
        let seat = |member: &Member| MemberSeat {
            id: NodeId(member.id),
            slot: member.slot,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            is_voter: voters.contains(&NodeId(member.id)),
        };
        let members = self.directory.members.iter().map(seat).collect();
        AdminReply { members, cluster: self.config.cluster }
    }

    fn answer_admin(&mut self, asker: Asker<T>, result: AdminResult) {
        match asker {
            Asker::Local { ticket, .. } => self.effects.push(Effect::AnswerAdmin(ticket, to_answer(result))),
            Asker::Peer { node, id } => {
                self.effects.push(Effect::Send { to: node, message: PeerMessage::AdminReply { id, result } });
            }
        }
    }
}

fn to_answer(result: AdminResult) -> Result<AdminReply, AdminError> {
    match result {
        AdminResult::Done(reply) => Ok(reply),
        AdminResult::NotLeader => Err(Unavailable::NoLeader.into()),
        AdminResult::Refused(why) => Err(AdminError::Refused(why)),
        AdminResult::NoSuchMember(id) => Err(AdminError::NoSuchMember(id)),
        AdminResult::Busy => Err(AdminError::Busy),
        AdminResult::Unknown => {
            Err(AdminError::Unknown { why: "leadership was lost while the change was pending" })
        }
    }
}
