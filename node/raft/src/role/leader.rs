//! Leader behaviour: timers, responses from followers, and the commit rule.
//!
//! The leader counts itself toward a quorum only for entries that are durable on its own disk (hazard 4). It
//! commits only entries of its own term by counting replicas; earlier entries commit with them (thesis 3.6.2,
//! hazard 1).
//!
//! The leader steps down if it has not heard from a quorum for an election timeout (CheckQuorum), if its disk
//! has stalled for that long (hazard 13), or if its own removal has committed (thesis 4.2.2). In the last two
//! cases it transfers leadership to a successor. It waits longer if the other voters cannot form a quorum
//! ([`Raft::step_down_timeout`]).

use crate::message::Body;
use crate::node::Raft;
use crate::persist::After;
use crate::progress::Progress;
use crate::quorum::{has_quorum, joint_reached};
use crate::read::ReadQueue;
use crate::ready::StepDownReason;
use crate::role::RoleState;
use crate::types::{Entry, EntryKind, Index, NodeId, Term};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The volatile state of a leader, which lasts for one term.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    /// The replication progress of the other members, and of removed peers that have not yet learned of their
    /// removal.
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    pub(crate) reads: ReadQueue,
    pub(crate) transfer: Option<Transfer>,
    /// The compacted entries that the driver can still read.
    pub(crate) archived: std::ops::Range<Index>,
    /// The index of the no-op entry that the leader appended at the start of its term.
    pub(crate) term_start: Index,
    /// The total size of the uncommitted entries of the current term, in bytes.
    pub(crate) uncommitted_bytes: usize,
    /// Whether the next `Ready` must contain a heartbeat for every peer.
    pub(crate) heartbeat_due: bool,
    /// Whether the leader's own removal has committed. It steps down once the next `Ready` has sent the
    /// commit index.
    pub(crate) step_down_due: bool,
    pub(crate) ticks_since_heartbeat: u32,
    ticks_since_quorum_check: u32,
}

impl Leader {
    /// Returns whether `bytes` more uncommitted bytes would exceed `max_bytes`. A single entry never does.
    pub(crate) fn would_exceed(&self, bytes: usize, max_bytes: usize) -> bool {
        self.uncommitted_bytes > 0 && self.uncommitted_bytes + bytes > max_bytes
    }

    /// Returns whether this leader is handing over to another node. It then accepts no proposals, so that
    /// its successor's log can catch up (thesis 3.10).
    pub(crate) fn is_handing_over(&self) -> bool {
        self.transfer.is_some() || self.step_down_due
    }
}

/// A leadership transfer in progress (thesis 3.10).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// Whether `TimeoutNow` has been sent to the target of the leadership transfer. Cleared every heartbeat
    /// interval, so that a lost message is resent.
    pub(crate) timeout_now_sent: bool,
    ticks: u32,
}

impl Transfer {
    pub(crate) fn new(to: NodeId) -> Transfer {
        Transfer { to, timeout_now_sent: false, ticks: 0 }
    }
}

impl Raft {
    /// Becomes the leader after winning an election, and appends the no-op entry that starts the term.
    pub(crate) fn become_leader(&mut self) {
        let next = self.log.last().next();
        self.leader = Some(self.config.id);
        self.role = RoleState::Leader(Box::new(Leader {
            archived: Index::ZERO..Index::ZERO,
            peers: BTreeMap::new(),
            reads: ReadQueue::default(),
            transfer: None,
            term_start: next,
            uncommitted_bytes: 0,
            heartbeat_due: false,
            step_down_due: false,
            ticks_since_heartbeat: 0,
            ticks_since_quorum_check: 0,
        }));

        // Assume that every follower's log matches, and let rejections correct that (thesis 3.5).
        self.update_peers(next, false);

        // Entries of earlier terms commit only together with one of this term (thesis 3.6.2), and reads wait
        // for that too (thesis 6.4). The no-op provides one without waiting for a client.
        self.append_as_leader(EntryKind::Noop, self.config.term_stamp.clone());
    }

    /// Appends an entry in the current term, and returns its term and index.
    pub(crate) fn append_as_leader(&mut self, kind: EntryKind, data: Bytes) -> (Term, Index) {
        let RoleState::Leader(leader) = &mut self.role else {
            unreachable!("{} appends as leader, being {:?}", self.config.id, self.role)
        };

        let term = self.hard_state.term;
        let index = self.log.last().next();
        let entry = Entry { index, term, kind, data };
        leader.uncommitted_bytes += entry.size_bytes();

        let changes_membership = self.log.append(entry);
        if changes_membership {
            self.membership_changed = true;
            // A new peer starts as active, so that a quorum check cannot fail before the peer could respond.
            self.update_peers(index, true);
        }
        (term, index)
    }

    /// Updates the tracked peers after a membership change. Replication to a new peer starts at the log index
    /// `next`. A removed peer stays tracked until it learns of its removal (see [`Progress::departing`]).
    fn update_peers(&mut self, next: Index, active: bool) {
        let RoleState::Leader(leader) = &mut self.role else { return };

        let members = self.log.membership().members();
        for &id in members.iter().filter(|&&id| id != self.config.id) {
            let peer = leader.peers.entry(id).or_insert_with(|| Progress::new(next, active, self.now));
            peer.departing = None;
        }

        // Extension to basic Raft: keep replicating to a removed peer until it learns of its removal.
        let membership_index = self.log.membership_index();
        for (id, peer) in &mut leader.peers {
            if !members.contains(id) && peer.departing.is_none() {
                peer.departing = Some(membership_index);
            }
        }

        // Extension (leadership transfer): only a voter can take over.
        if leader.transfer.is_some_and(|transfer| !self.log.membership().is_voter(transfer.to)) {
            leader.transfer = None;
        }
    }

    /// Advances the leader's timers by one tick: disk stall detection, heartbeats, the transfer timeout and
    /// CheckQuorum.
    pub(crate) fn tick_leader(&mut self) {
        // A leader with a stalled disk applies nothing, but its heartbeats would prevent an election
        // (hazard 13). It transfers leadership, so that the followers need not wait for an election timeout.
        let step_down_timeout = self.step_down_timeout();
        if self.is_disk_stalled_for(step_down_timeout) {
            self.stepped_down = Some(StepDownReason::DiskStalled);
            self.step_down_to_successor();
            return;
        }

        let RoleState::Leader(leader) = &mut self.role else { return };
        let election_timeout = self.adaptive_timeout.ticks();

        leader.ticks_since_heartbeat += 1;
        if leader.ticks_since_heartbeat >= self.config.heartbeat_ticks {
            leader.ticks_since_heartbeat = 0;
            leader.heartbeat_due = true;
            if let Some(transfer) = &mut leader.transfer {
                transfer.timeout_now_sent = false;
            }
        }

        // A transfer blocks proposals, so abort it if the target has not taken over in time (thesis 3.10).
        if let Some(transfer) = &mut leader.transfer {
            transfer.ticks += 1;
            if transfer.ticks >= election_timeout {
                leader.transfer = None;
            }
        }

        leader.ticks_since_quorum_check += 1;
        if leader.ticks_since_quorum_check >= election_timeout {
            leader.ticks_since_quorum_check = 0;
            self.check_quorum(step_down_timeout);
        }
    }

    /// Steps down unless a quorum has responded since the last check, or within `step_down_timeout` ticks
    /// (CheckQuorum). A leader that is cut off cannot commit, and would keep its clients waiting
    /// (thesis 6.2).
    fn check_quorum(&mut self, step_down_timeout: u32) {
        let RoleState::Leader(leader) = &mut self.role else { return };

        let has_responded = |peer: &Progress| peer.active || peer.heard_within(step_down_timeout, self.now);
        let is_quorum_active = has_quorum(self.log.membership(), |id| {
            id == self.config.id || leader.peers.get(&id).is_some_and(has_responded)
        });

        // Stop tracking a peer whose removal has committed and that no longer responds.
        let commit = self.log.commit();
        leader.peers.retain(|_, peer| {
            let is_removed = peer.departing.is_some_and(|removed_at| removed_at <= commit);
            peer.active || !is_removed
        });

        // Each peer must respond again to count in the next check.
        for peer in leader.peers.values_mut() {
            peer.active = false;
        }

        if !is_quorum_active {
            self.stepped_down = Some(StepDownReason::QuorumSilent);
            self.adaptive_timeout.record_give_up();
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Returns how many ticks this leader tolerates a stalled disk or a silent quorum.
    ///
    /// If every quorum includes this node, as with one or two voters, stepping down cannot restore service
    /// and only adds an election to the outage. Such a leader waits for the longest election timeout. It does
    /// step down then, so that clients and readiness checks learn that the cluster cannot commit.
    fn step_down_timeout(&self) -> u32 {
        let is_replaceable = has_quorum(self.log.membership(), |id| id != self.config.id);
        if is_replaceable { self.adaptive_timeout.ticks() } else { self.adaptive_timeout.max_ticks() }
    }

    /// Handles a follower's acknowledgement that its log matches and is durable up to `index`, and tries to
    /// commit.
    pub(crate) fn handle_accepted(&mut self, from: NodeId, index: Index) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        assert!(index <= self.log.last(), "{from} holds {index}, beyond this leader's {}", self.log.last());
        self.adaptive_timeout.record_silence(self.now, peer.heard(self.now));

        // Extension (archived entries): a follower needs no snapshot if the driver can read its next entry,
        // so the log counts as compacted only up to that follower's index.
        let compacted = if leader.archived.contains(&index.next()) { index } else { self.log.compacted() };
        peer.accepted(index, compacted, self.now);
        self.maybe_commit();
    }

    /// Handles a rejected append by moving the follower's next index back to where the logs may match
    /// (thesis 3.5).
    pub(crate) fn handle_rejected(
        &mut self,
        from: NodeId,
        prev_index: Index,
        hint_index: Index,
        hint_term: Term,
    ) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        self.adaptive_timeout.record_silence(self.now, peer.heard(self.now));
        if !peer.is_current_rejection(prev_index) {
            return;
        }

        // The logs differ at `prev_index`, so any match is before it. The follower's entries up to
        // `hint_index` have terms of at most `hint_term`, so skip local entries with higher terms too.
        let upper_bound = hint_index.min(prev_index.prev());
        let possible_match = self.log.last_with_term_at_most(upper_bound, hint_term);
        peer.become_probe(possible_match.next());
    }

    /// Handles a heartbeat response, which shows that the follower is alive and may confirm ReadIndex reads.
    pub(crate) fn handle_heartbeat_reply(&mut self, from: NodeId, context: u64) {
        let RoleState::Leader(leader) = &mut self.role else {
            return self.adaptive_timeout.record_late_response(self.now);
        };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        self.adaptive_timeout.record_silence(self.now, peer.heard(self.now));

        // The follower is reachable, so this is the time to repeat an append that may have been lost.
        peer.retry_if_overdue(self.now, self.config.heartbeat_ticks);

        // A reply counts only for a round that has begun, so that it cannot confirm later reads (hazard 30).
        let round_has_begun = context <= leader.reads.context();
        if context > peer.context && round_has_begun {
            peer.context = context;
            self.confirm_reads();
        }
    }

    /// Confirms the reads of every ReadIndex round that a quorum of the current voters has acknowledged.
    pub(crate) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !leader.reads.has_rounds() {
            return;
        }

        // The leader itself acknowledges every round.
        let acknowledged = joint_reached(self.log.membership(), |id| {
            if id == self.config.id { u64::MAX } else { leader.peers.get(&id).map_or(0, |peer| peer.context) }
        });
        leader.reads.confirm(acknowledged.unwrap_or(0), &mut self.reads_confirmed);
    }

    /// Advances the commit index to the highest entry that is durable on a quorum, provided that entry is of
    /// the current term.
    pub(crate) fn maybe_commit(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };

        // The leader writes an entry in parallel with sending it, so its own match index is the end of its
        // durable log (thesis 10.2.1, hazard 4).
        let own_match = self.log.stable();
        let match_index = |id: NodeId| {
            if id == self.config.id {
                own_match
            } else {
                leader.peers.get(&id).map_or(Index::ZERO, |peer| peer.matched)
            }
        };
        let Some(quorum_index) = joint_reached(self.log.membership(), match_index) else { return };

        // An entry of an earlier term can still be overwritten although a quorum has it, so it commits only
        // together with an entry of this term (thesis 3.6.2, hazard 1).
        if quorum_index < leader.term_start {
            return;
        }
        let old_commit = self.log.commit();
        if !self.log.commit_to(quorum_index) {
            return;
        }
        let commit = self.log.commit();

        // Make space for new proposals. Only the entries of this term were counted.
        let mut index = old_commit.next().max(leader.term_start);
        while index <= commit {
            leader.uncommitted_bytes -= self.log.get(index).map_or(0, Entry::size_bytes);
            index = index.next();
        }

        // Reads may be waiting for the first commit of this term, and a membership change for its own.
        leader.reads.release_early(commit);
        self.handle_membership_committed();
    }

    /// Acts on a committed membership change: leaves joint consensus, or prepares to step down if the leader
    /// is no longer a voter.
    fn handle_membership_committed(&mut self) {
        if self.log.membership_index() > self.log.commit() {
            return;
        }

        let membership = self.log.membership();
        if membership.is_joint() {
            // With the joint membership committed, the old voters cannot decide anything without the new
            // ones, so it is safe to drop them (thesis 4.3, hazard 16).
            if membership.auto_leave
                && let Ok(left) = membership.leave_joint()
            {
                self.append_as_leader(EntryKind::Membership, left.encode());
            }
            return;
        }

        // A leader that is removed or demoted leads until that change has committed (thesis 4.2.2).
        let removed = !membership.is_voter(self.config.id);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.step_down_due |= removed;
        }
    }

    /// Reports that `peer` is unreachable. The leader stops pipelining appends to it, and probes its log once
    /// it responds again.
    pub fn handle_unreachable(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.unreachable();
        }
    }

    // Extension to basic Raft: leadership transfer.

    /// Steps down and tells the most up-to-date voter to start an election. If that voter is down, the others
    /// elect a leader after their election timeouts.
    pub(crate) fn step_down_to_successor(&mut self) {
        let successor = self.best_successor().or_else(|| self.furthest_voter(|_| true));
        if let Some(to) = successor {
            // This leader sends no more entries, so the successor is required to have only the committed
            // ones.
            self.send(After::HardState, to, Body::TimeoutNow { last_index: self.log.commit() });
        }
        self.become_follower(self.hard_state.term, None);
    }

    /// Returns whether a peer has responded within the last election timeout or since the last quorum check.
    pub(crate) fn is_responsive(&self, peer: &Progress) -> bool {
        peer.active || peer.heard_within(self.adaptive_timeout.ticks(), self.now)
    }

    /// Returns the best target for a leadership transfer: the responsive voter with the highest match index.
    /// The lowest ID breaks ties.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        self.furthest_voter(|peer| self.is_responsive(peer))
    }

    /// Returns the eligible voter with the highest match index, and then the lowest ID.
    fn furthest_voter(&self, is_eligible: impl Fn(&Progress) -> bool) -> Option<NodeId> {
        let leader = self.leading()?;
        let membership = self.log.membership();
        let voters = leader.peers.iter().filter(|(id, peer)| is_eligible(peer) && membership.is_voter(**id));
        let (&furthest, _) = voters.max_by_key(|(id, peer)| (peer.matched, Reverse(**id)))?;
        Some(furthest)
    }
}
