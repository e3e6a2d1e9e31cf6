//! Followers: appends, votes, snapshots, and the loss of a leader.

use crate::message::{Body, Message};
use crate::node::Raft;
use crate::persist::After;
use crate::quorum::has_quorum;
use crate::ready::SnapshotMeta;
use crate::role::RoleState;
use crate::types::{Entry, HardState, Index, NodeId, Term};

/// Whether a snapshot offered by a leader is worth transferring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotDecision {
    /// Stream it, make its state durable, then call [`Raft::install_snapshot`].
    Wanted,
    /// It brings nothing new, or its sender no longer leads. If the sender needs an answer, the core sends it.
    Stale,
}

impl Raft {
    /// Becomes a follower, in this term or a higher one. Within the same term, the vote is kept.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.hard_state.term, "term {} to {term}", self.hard_state.term);
        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None };
            self.hard_state_unsent = true;
        }
        // Only a leader's message or a granted vote postpones an election (hazard 9). A node that was the leader has no
        // running timer, so it starts one.
        let led = matches!(self.role, RoleState::Leader(_));
        if led || leader.is_some() {
            self.reset_election_timer();
        }
        if let RoleState::Leader(leader) = std::mem::replace(&mut self.role, RoleState::Follower) {
            leader.reads.drop_all(&mut self.reads_dropped);
            self.snapshots_wanted.clear();
        }
        self.leader = leader;
    }

    /// An append, heartbeat or snapshot of our term arrived: its sender is the leader.
    pub(crate) fn follow(&mut self, from: NodeId) {
        let term = self.hard_state.term;
        assert!(!self.is_leader(), "{from} leads term {term}, as does this node, {}", self.config.id);
        if let Some(other) = self.leader {
            assert_eq!(other, from, "two leaders of term {term}");
        }
        // Second evening (pace, hastened elections): all but the last line.
        let silent = self.heard.filter(|(of, _)| *of == term).map_or(0, |(_, at)| self.now - at);
        self.pace.was_silent(self.now, silent);
        self.heard = Some((term, self.now));
        // Whatever happened to our connection, the leader is being heard.
        self.disconnected.remove(&from);
        self.become_follower(term, Some(from));
    }

    /// Whether there is a leader that this node must support: itself, or one that it heard from within the shortest
    /// election timeout and to which its connection holds.
    pub(crate) fn is_leader_alive(&self) -> bool {
        self.is_leader()
            || self.leader.is_some_and(|leader| {
                self.elapsed < self.pace.timeout() && !self.disconnected.contains(&leader)
            })
    }

    /// A candidate asks whether we would vote for it. This changes nothing here, except that our own candidacy may give
    /// way. Learners answer too: one that has not heard of its promotion must vote (hazard 17).
    pub(crate) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last_index: Index, last_term: Term) {
        let open = term > self.hard_state.term || self.may_vote_for(from);
        let mut granted = open && !self.is_leader_alive() && self.log.is_up_to_date(last_index, last_term);
        // Second evening (hastened elections): this `if`.
        // When a leader's connections break, all its followers ask at the same moment. Among equals, the one with the
        // lowest identity goes first, so that they do not split the vote. The timers of those that gave way keep running.
        if let RoleState::PreCandidate(candidacy) = &self.role
            && granted
            && candidacy.hasty
        {
            let equal = (last_index, last_term) == (self.log.last(), self.log.last_term());
            if equal && self.config.id < from {
                granted = false;
                // It may also have refused us before it lost the leader.
                self.ask_pre_vote(from);
            } else {
                self.become_follower(self.hard_state.term, None);
            }
        }
        // A yes carries the term that was asked about, a no our own.
        let term = if granted { term } else { self.hard_state.term };
        let reply = Message { from: self.config.id, to: from, term, body: Body::PreVoteReply { granted } };
        self.send_message(After::Nothing, reply);
    }

    /// A candidate asks for our vote in the current term.
    pub(crate) fn handle_vote(&mut self, from: NodeId, last_index: Index, last_term: Term) {
        let granted = self.may_vote_for(from) && self.log.is_up_to_date(last_index, last_term);
        if granted {
            if self.hard_state.vote.is_none() {
                self.hard_state.vote = Some(from);
                self.hard_state_unsent = true;
            }
            self.become_follower(self.hard_state.term, None);
            self.reset_election_timer();
        }
        self.send(After::HardState, from, Body::VoteReply { granted });
    }

    /// One vote per term, and none if the term already has a leader.
    fn may_vote_for(&self, candidate: NodeId) -> bool {
        match self.hard_state.vote {
            Some(vote) => vote == candidate && self.leader.is_none(),
            None => self.leader.is_none(),
        }
    }

    /// The leader replicates entries after (`prev_index`, `prev_term`).
    pub(crate) fn handle_append(
        &mut self,
        from: NodeId,
        (mut prev_index, mut prev_term): (Index, Term),
        mut entries: Vec<Entry>,
        commit: Index,
    ) {
        if !is_well_formed(prev_index, prev_term, &entries, self.hard_state.term) {
            return;
        }
        // Every leader's log contains what is committed here, so begin after it.
        let committed = self.log.commit();
        if prev_index < committed {
            let known = (committed.0 - prev_index.0).min(entries.len() as u64) as usize;
            entries.drain(..known);
            prev_index = committed;
            prev_term = self.log.term_at(committed).unwrap_or(prev_term);
        }
        if !self.log.matches(prev_index, prev_term) {
            let reply = self.rejection(prev_index, prev_term);
            return self.send(After::HardState, from, reply);
        }
        let verified = Index(prev_index.0 + entries.len() as u64);
        self.append_unless_known(entries);
        // What lies beyond `verified` was not compared with the leader's log (hazard 6).
        self.log.commit_to(commit.min(verified));
        self.send(After::Log, from, Body::AppendAccepted { match_index: verified });
    }

    /// The leader is alive, and says how far it has committed. A heartbeat that only advances the commit index is not
    /// answered: the append that made the commit possible was answered, and the next heartbeat without news will be.
    pub(crate) fn handle_heartbeat(&mut self, from: NodeId, commit: Index, context: u64) {
        let news = self.log.commit_to(commit);
        let question = (self.hard_state.term, context);
        if !news || self.answered != question {
            self.answered = question;
            self.send(After::HardState, from, Body::HeartbeatReply { context });
        }
    }

    /// Appends the entries that the log lacks, and truncates only where an entry really differs (hazard 5).
    fn append_unless_known(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            match self.log.term_at(entry.index) {
                Some(term) if term == entry.term => continue,
                Some(_) => self.truncate(entry.index),
                None => {}
            }
            self.membership_changed |= self.log.append(entry);
        }
    }

    fn truncate(&mut self, from: Index) {
        self.membership_changed |= self.log.truncate(from);
        self.pipeline.truncate(from);
    }

    /// Tells the leader where to look for a match instead: its entries up to `prev_index` have terms of at most
    /// `prev_term`, so ours with higher terms cannot match.
    fn rejection(&self, prev_index: Index, prev_term: Term) -> Body {
        let hint = self.log.last_with_term_at_most(prev_index.min(self.log.last()), prev_term);
        let hint_index = hint.max(self.log.commit());
        let hint_term = self.log.term_at(hint_index).unwrap_or_default();
        Body::AppendRejected { prev_index, hint_index, hint_term }
    }

    // Second evening, from here on: hastened elections, handing over, snapshots.

    /// Our connection to `peer` broke. If it is the leader, an election need not wait for the timer. Report this only after
    /// all messages that had arrived by then.
    pub fn handle_connection_lost(&mut self, peer: NodeId) {
        if self.is_leader() {
            return self.handle_unreachable(peer);
        }
        if self.leader == Some(peer) || self.log.membership().is_member(peer) {
            self.disconnected.insert(peer);
        }
        if self.leader == Some(peer) && self.may_campaign() {
            self.become_pre_candidate(true);
        }
    }

    /// Our connection to `peer` is back.
    pub fn handle_connection_restored(&mut self, peer: NodeId) {
        self.disconnected.remove(&peer);
    }

    /// Call this whenever a connection has been established. If nobody has led or campaigned since this node started, and
    /// the nodes for which `is_reachable` is true form a quorum with it, an election need not wait for the timer: if
    /// there is a leader, those nodes know it and refuse (thesis 9.6). Call it for every connection, because earlier
    /// answers may not have arrived.
    pub fn maybe_hasten_first_election(&mut self, is_reachable: impl Fn(NodeId) -> bool) {
        let idle = matches!(self.role, RoleState::Follower | RoleState::PreCandidate(_));
        if idle
            && self.leader.is_none()
            && self.may_campaign()
            && has_quorum(self.log.membership(), |id| id == self.config.id || is_reachable(id))
        {
            self.become_pre_candidate(true);
        }
    }

    /// The leader hands over: campaign at once, without a pre-vote. A target that lacks part of the leader's log would
    /// lose, so it ignores this. A message that came too late, after another leader was elected, belongs to an old term
    /// (hazard 12).
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId, last_index: Index) {
        if self.leader == Some(from) && self.log.last() >= last_index && self.may_campaign() {
            self.become_candidate(true);
        }
    }

    /// A peer that leads `term` offers a snapshot.
    pub fn offer_snapshot(&mut self, from: NodeId, term: Term, meta: &SnapshotMeta) -> SnapshotDecision {
        if term < self.hard_state.term {
            self.send(After::HardState, from, Body::HeartbeatReply { context: 0 });
            return SnapshotDecision::Stale;
        }
        if meta.term > term {
            // It was taken after the sender had ceased to lead that term. The present leader will offer its own.
            return SnapshotDecision::Stale;
        }
        if term > self.hard_state.term {
            self.become_follower(term, Some(from));
        }
        self.follow(from);
        if self.log.matches(meta.index, meta.term) {
            self.log.commit_to(meta.index);
        }
        if meta.index <= self.log.commit() {
            let match_index = self.log.commit();
            self.send(After::Log, from, Body::SnapshotInstalled { match_index });
            return SnapshotDecision::Stale;
        }
        SnapshotDecision::Wanted
    }

    /// The state of a snapshot is durable: restart the log after it. `false` means that it is no longer wanted, because
    /// this node has committed as much by now, or leads. The driver then drops that state and keeps its own.
    ///
    /// If the log has received the snapshot's entry in the meantime, it is kept as it is. Restarting it would mean
    /// writing the later entries again, and a node that died in the middle would lose entries that it had acknowledged.
    pub fn install_snapshot(&mut self, meta: SnapshotMeta) -> bool {
        if self.is_leader() || meta.term > self.hard_state.term {
            return false;
        }
        if self.log.matches(meta.index, meta.term) {
            self.log.commit_to(meta.index);
        }
        if meta.index <= self.log.commit() {
            return false;
        }
        self.log.install_snapshot(&meta);
        self.pipeline.truncate(Index::ZERO);
        self.membership_changed = true;
        let match_index = meta.index;
        self.snapshot_unsent = Some(meta);
        if let Some(leader) = self.leader {
            self.send(After::Log, leader, Body::SnapshotInstalled { match_index });
        }
        true
    }
}

/// Whether the entries are contiguous and their terms are plausible.
fn is_well_formed(prev_index: Index, prev_term: Term, entries: &[Entry], leader_term: Term) -> bool {
    let (mut index, mut term) = (prev_index, prev_term);
    for entry in entries {
        if entry.index != index.next() || entry.term < term {
            return false;
        }
        (index, term) = (entry.index, entry.term);
    }
    term <= leader_term
}
