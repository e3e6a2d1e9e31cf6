//! Leaders: their clock, the answers of peers, and what commits.
//!
//! The leader counts itself only up to what its own disk has confirmed (hazard 4). It counts only entries of its own
//! term, which commits all earlier entries too (thesis 3.6.2, hazard 1). It steps down when it has not heard from a
//! quorum for an election timeout, when its disk has stalled that long (hazard 13), and when an entry that removes it has
//! committed (thesis 4.2.2). In the latter two cases it names a successor. A leader that the others cannot replace waits
//! longer before it steps down ([`Raft::step_down_timeout`]).

use crate::message::Body;
use crate::node::Raft;
use crate::persist::After;
use crate::progress::Progress;
use crate::quorum::{has_quorum, joint_reached};
use crate::read::ReadQueue;
use crate::ready::Resignation;
use crate::role::RoleState;
use crate::types::{Entry, EntryKind, Index, NodeId, Term};
use bytes::Bytes;
use std::collections::BTreeMap;

/// What a leader keeps for its term.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    /// All nodes it replicates to: the other members, and those that are being removed.
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    pub(crate) reads: ReadQueue,
    pub(crate) transfer: Option<Transfer>, // second evening: handing over
    /// The first entry of its term, a no-op.
    pub(crate) term_start: Index,
    /// The total size of the uncommitted entries of its term.
    pub(crate) uncommitted_bytes: usize,
    /// The next Ready must contain heartbeats to all peers.
    pub(crate) heartbeat_due: bool,
    /// Its removal has committed. It steps down once the next Ready has told the others.
    pub(crate) retires: bool,
    ticks_since_heartbeat: u32,
    ticks_since_quorum_check: u32,
}

/// A leadership transfer under way (thesis 3.10).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// The target was asked to campaign. Repeated with each heartbeat.
    pub(crate) asked: bool,
    ticks: u32,
}

impl Transfer {
    pub(crate) fn new(to: NodeId) -> Transfer {
        Transfer { to, asked: false, ticks: 0 }
    }
}

impl Raft {
    /// A quorum voted for this node.
    pub(crate) fn become_leader(&mut self) {
        let next = self.log.last().next();
        self.leader = Some(self.config.id);
        self.role = RoleState::Leader(Box::new(Leader {
            peers: BTreeMap::new(),
            reads: ReadQueue::default(),
            transfer: None,
            term_start: next,
            uncommitted_bytes: 0,
            heartbeat_due: false,
            retires: false,
            ticks_since_heartbeat: 0,
            ticks_since_quorum_check: 0,
        }));
        self.update_peers(next, false);
        self.append_as_leader(EntryKind::Noop, Bytes::new());
    }

    /// Appends an entry of this term.
    pub(crate) fn append_as_leader(&mut self, kind: EntryKind, data: Bytes) -> (Term, Index) {
        let RoleState::Leader(leader) = &mut self.role else {
            unreachable!("{} appends as leader, being {:?}", self.config.id, self.role)
        };
        let (term, index) = (self.hard_state.term, self.log.last().next());
        let entry = Entry { index, term, kind, data };
        leader.uncommitted_bytes += entry.size_bytes();
        if self.log.append(entry) {
            self.membership_changed = true;
            self.update_peers(index, true);
        }
        (term, index)
    }

    /// Brings the peers in line with the effective membership. New ones begin at `next`. Those that are no longer members
    /// are served until they know it (see [`Progress::departing`]).
    fn update_peers(&mut self, next: Index, active: bool) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let (me, at) = (self.config.id, self.log.membership_index());
        let members = self.log.membership().members();
        for &id in members.iter().filter(|&&id| id != me) {
            let peer = leader.peers.entry(id).or_insert_with(|| Progress::new(next, active, self.now));
            peer.departing = None;
        }
        // Second evening (departing peers, handing over): the rest of this function.
        for (id, peer) in &mut leader.peers {
            if !members.contains(id) && peer.departing.is_none() {
                peer.departing = Some(at);
            }
        }
        if leader.transfer.is_some_and(|transfer| !self.log.membership().is_voter(transfer.to)) {
            leader.transfer = None;
        }
    }

    /// One tick of a leader's clock.
    pub(crate) fn tick_leader(&mut self) {
        let step_down_timeout = self.step_down_timeout();
        if self.is_disk_stalled_for(step_down_timeout) {
            self.resigned = Some(Resignation::DiskStalled);
            // Spare the others the wait for a timeout.
            return self.retire();
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.ticks_since_heartbeat += 1;
        if leader.ticks_since_heartbeat >= self.config.heartbeat_ticks {
            leader.ticks_since_heartbeat = 0;
            leader.heartbeat_due = true;
            if let Some(transfer) = &mut leader.transfer {
                transfer.asked = false;
            }
        }
        if let Some(transfer) = &mut leader.transfer {
            transfer.ticks += 1;
            if transfer.ticks >= self.pace.timeout() {
                leader.transfer = None;
            }
        }
        leader.ticks_since_quorum_check += 1;
        let mut heard = true;
        if leader.ticks_since_quorum_check >= self.pace.timeout() {
            leader.ticks_since_quorum_check = 0;
            let (me, peers) = (self.config.id, &leader.peers);
            let answers = |peer: &Progress| peer.active || peer.heard_within(step_down_timeout, self.now);
            heard = has_quorum(self.log.membership(), |id| id == me || peers.get(&id).is_some_and(answers));
            // Second evening (departing peers): a removed peer that is silent need not be told.
            let commit = self.log.commit();
            leader
                .peers
                .retain(|_, peer| peer.active || peer.departing.is_none_or(|removed_at| removed_at > commit));
            leader.peers.values_mut().for_each(|peer| peer.active = false);
        }
        if !heard {
            self.resigned = Some(Resignation::QuorumSilent);
            self.pace.gave_up();
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Returns how many ticks this leader tolerates a stalled disk or a silent quorum.
    ///
    /// If every quorum includes this node, as with one or two voters, stepping down cannot restore service and only adds an
    /// election to the outage. Such a leader waits for the longest election timeout. It does step down then, so that clients
    /// and readiness checks learn that the cluster cannot commit.
    fn step_down_timeout(&self) -> u32 {
        let is_replaceable = has_quorum(self.log.membership(), |id| id != self.config.id);
        if is_replaceable { self.pace.timeout() } else { self.pace.timeout_max() }
    }

    /// A peer's log is durable and equal to ours up to `index`.
    pub(crate) fn handle_accepted(&mut self, from: NodeId, index: Index) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        assert!(index <= self.log.last(), "{from} holds {index}, beyond this leader's {}", self.log.last());
        self.pace.was_silent(self.now, peer.heard(self.now));
        peer.accepted(index, self.log.compacted(), self.now);
        self.maybe_commit();
    }

    /// A peer lacks the entry that an append builds upon.
    pub(crate) fn handle_rejected(&mut self, from: NodeId, prev_index: Index, hint: (Index, Term)) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        self.pace.was_silent(self.now, peer.heard(self.now));
        if peer.is_current_rejection(prev_index) {
            // The peer's entries up to the hint have terms of at most the hint's, so ours with higher terms cannot match.
            let (hint_index, hint_term) = hint;
            let candidate = self.log.last_with_term_at_most(hint_index.min(prev_index.prev()), hint_term);
            peer.become_probe(candidate.next());
        }
    }

    /// A peer accepts this node as the leader of the term.
    pub(crate) fn handle_heartbeat_reply(&mut self, from: NodeId, context: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return self.pace.late_answer(self.now) };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        self.pace.was_silent(self.now, peer.heard(self.now));
        peer.alive(self.now, self.config.heartbeat_ticks);
        if context > peer.context && context <= leader.reads.context() {
            peer.context = context;
            self.confirm_reads();
        }
    }

    /// Confirms the reads whose context a quorum of current voters has acknowledged.
    pub(crate) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !leader.reads.has_rounds() {
            return;
        }
        let (me, peers) = (self.config.id, &leader.peers);
        let acknowledged = joint_reached(self.log.membership(), |id| {
            if id == me { u64::MAX } else { peers.get(&id).map_or(0, |peer| peer.context) }
        });
        leader.reads.confirm(acknowledged.unwrap_or(0), &mut self.reads_confirmed);
    }

    /// Commits what a quorum holds durably, if it is of this term.
    pub(crate) fn maybe_commit(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let (me, peers, stable) = (self.config.id, &leader.peers, self.log.stable());
        let held = joint_reached(self.log.membership(), |id| {
            if id == me { stable } else { peers.get(&id).map_or(Index::ZERO, |peer| peer.matched) }
        });
        let Some(held) = held else { return };
        let before = self.log.commit();
        if held < leader.term_start || !self.log.commit_to(held) {
            return;
        }
        let commit = self.log.commit();
        let mut index = before.max(leader.term_start.prev()).next();
        while index <= commit {
            leader.uncommitted_bytes -= self.log.get(index).map_or(0, Entry::size_bytes);
            index = index.next();
        }
        leader.reads.release_early(commit);
        self.handle_membership_committed();
    }

    /// Leaves a joint phase whose entry has committed. Retires if this leader's own removal has committed.
    fn handle_membership_committed(&mut self) {
        if self.log.membership_index() > self.log.commit() {
            return;
        }
        let membership = self.log.membership();
        if membership.is_joint() {
            if membership.auto_leave
                && let Ok(left) = membership.leave_joint()
            {
                self.append_as_leader(EntryKind::Membership, left.encode());
            }
            return;
        }
        let removed = !membership.is_voter(self.config.id);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.retires |= removed;
        }
    }

    /// `peer` cannot be reached at present: find out where its log is once it shows life.
    pub fn handle_unreachable(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.unreachable();
        }
    }

    // Second evening, from here on: handing over.

    /// Steps down and hands leadership to the best placed voter, because this node may not or cannot lead any more. If
    /// that voter is gone, the others will notice by themselves.
    pub(crate) fn retire(&mut self) {
        if let Some(to) = self.best_successor().or_else(|| self.furthest_voter(|_| true)) {
            self.send(After::HardState, to, Body::TimeoutNow { last_index: self.log.commit() });
        }
        self.become_follower(self.hard_state.term, None);
    }

    /// Whether a peer answered within an election timeout, or since the last quorum check.
    pub(crate) fn has_answered(&self, peer: &Progress) -> bool {
        peer.active || peer.heard_within(self.pace.timeout(), self.now)
    }

    /// Among the voters that answered recently, the one with the most of the log; among equals, the lowest identity.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        self.furthest_voter(|peer| self.has_answered(peer))
    }

    fn furthest_voter(&self, which: impl Fn(&Progress) -> bool) -> Option<NodeId> {
        let leader = self.leading()?;
        let voters =
            leader.peers.iter().filter(|(id, peer)| which(peer) && self.log.membership().is_voter(**id));
        voters.max_by_key(|(id, peer)| (peer.matched, std::cmp::Reverse(**id))).map(|(&id, _)| id)
    }
}
