//! Follower behaviour: voting, log replication, snapshot installation and early elections.
//!
//! A follower is passive: it responds to candidates (thesis 3.4) and to the leader (thesis 3.5). Each
//! response names, with [`After`], the state that must be durable before it is sent.

use crate::message::{Body, Message};
use crate::node::Raft;
use crate::persist::After;
use crate::quorum::has_quorum;
use crate::ready::{Anomaly, SnapshotMeta};
use crate::role::RoleState;
use crate::types::{Entry, EntryId, HardState, Index, NodeId, Term};

/// A follower's decision on a snapshot that a leader has offered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotDecision {
    /// The driver should receive the snapshot, make it durable, and then call [`Raft::install_snapshot`].
    Wanted,
    /// The driver should decline the snapshot, because this node already has its entries or the sender is no
    /// longer the leader. The core sends any Raft response that the sender needs.
    Stale,
}

impl Raft {
    /// Becomes a follower in `term`, which must be at least the current term. The vote is cleared only if the
    /// term increases.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.hard_state.term, "term {} to {term}", self.hard_state.term);

        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None };
            self.hard_state_dirty = true;
            self.leader_match = Default::default();
        }

        // Only a message from the leader or a granted vote resets the election timer; a higher term alone
        // does not (hazard 9). A former leader has no running timer, so it starts one.
        if self.is_leader() || leader.is_some() {
            self.reset_election_timer();
        }

        // A former leader can neither confirm its waiting reads nor send snapshots.
        let old_role = std::mem::replace(&mut self.role, RoleState::Follower);
        if let RoleState::Leader(old_leader) = old_role {
            old_leader.reads.drop_all(&mut self.reads_dropped);
            self.snapshots_wanted.clear();
        }
        self.leader = leader;
    }

    /// Accepts `from` as the leader, after it sent an append, heartbeat or snapshot in the current term.
    pub(crate) fn follow(&mut self, from: NodeId) {
        // A term has at most one leader. The callers have excluded a rival with `depose_rival_leaders`.
        let term = self.hard_state.term;
        assert!(!self.is_leader(), "{from} leads term {term}, as does this node, {}", self.config.id);
        if let Some(other) = self.leader {
            assert_eq!(other, from, "two leaders of term {term}");
        }

        // Extension to basic Raft: report the time since the leader's previous message to the adaptive
        // election timeout.
        let silence = match self.heard {
            Some((heard_term, heard_at)) if heard_term == term => self.now - heard_at,
            _ => 0,
        };
        self.adaptive_timeout.record_silence(self.now, silence);
        self.heard = Some((term, self.now));

        // A message from the leader shows that it is alive, even if the connection to it was reported as
        // lost.
        self.disconnected.remove(&from);
        self.become_follower(term, Some(from));
    }

    /// Returns whether this node has a live leader, in which case it refuses to vote. The leader is live if
    /// it is this node, or if it is still connected and sent a message within the minimum election timeout
    /// (thesis 4.2.3).
    pub(crate) fn is_leader_alive(&self) -> bool {
        if self.is_leader() {
            return true;
        }
        let Some(leader) = self.leader else { return false };
        self.elapsed < self.adaptive_timeout.ticks() && !self.disconnected.contains(&leader)
    }

    /// Handles a pre-vote request without changing the term or the vote. Learners respond too, because a
    /// learner may not yet know that it was promoted to voter (hazard 17).
    pub(crate) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last_index: Index, last_term: Term) {
        // Predict the response to a real request for `term`. This node has not voted in a future term.
        let has_vote = term > self.hard_state.term || self.may_vote_for(from);
        let mut granted = has_vote && !self.is_leader_alive() && self.is_electable(last_index, last_term);

        // Extension (early elections): of the nodes that campaign at once, only one may continue.
        if self.defends_early_candidacy(from, term, EntryId { term: last_term, index: last_index }) {
            granted = false;
            self.repeat_request(from);
        } else if granted && matches!(&self.role, RoleState::PreCandidate(candidacy) if candidacy.early) {
            self.become_follower(self.hard_state.term, None);
        }

        // A granted pre-vote carries the requested term, and a rejection carries this node's term.
        let term = if granted { term } else { self.hard_state.term };
        let reply = Message { from: self.config.id, to: from, term, body: Body::PreVoteReply { granted } };
        self.send_message(After::Nothing, reply);
    }

    /// Handles a vote request in the current term (RequestVote, thesis 3.4).
    pub(crate) fn handle_vote(&mut self, from: NodeId, last_index: Index, last_term: Term) {
        let granted = self.may_vote_for(from) && self.is_electable(last_index, last_term);
        if granted {
            // A repeated request finds the vote already cast, and needs no further write.
            if self.hard_state.vote.is_none() {
                self.hard_state.vote = Some(from);
                self.hard_state_dirty = true;
            }

            // Give the candidate time to win: abandon any pre-vote, and postpone the next one.
            self.become_follower(self.hard_state.term, None);
            self.reset_election_timer();
        }

        // The vote must be durable first, or this node could crash and vote for another candidate in the same
        // term (thesis 3.8).
        self.send(After::HardState, from, Body::VoteReply { granted });
    }

    /// Returns whether a candidate's log is at least as up-to-date as this node's log, and as its vote floor.
    /// This restriction ensures that every leader has all committed entries (thesis 3.6.1).
    fn is_electable(&self, last_index: Index, last_term: Term) -> bool {
        self.log.is_up_to_date(last_index, last_term)
            && EntryId { term: last_term, index: last_index } >= self.vote_floor
    }

    /// Returns whether this node may vote for `candidate`: it votes at most once per term, and not if the
    /// term has a leader.
    fn may_vote_for(&self, candidate: NodeId) -> bool {
        let has_voted_for_other = self.hard_state.vote.is_some_and(|vote| vote != candidate);
        !has_voted_for_other && self.leader.is_none()
    }

    /// Handles an append from the leader: checks that the log matches at `prev_index`, appends the entries,
    /// and responds (AppendEntries, thesis 3.5).
    pub(crate) fn handle_append(
        &mut self,
        from: NodeId,
        mut prev_index: Index,
        mut prev_term: Term,
        mut entries: Vec<Entry>,
        commit: Index,
    ) {
        if !is_well_formed(prev_index, prev_term, &entries, self.hard_state.term) {
            return;
        }

        // Skip the part of the append that this follower has already committed, which `screen` has compared.
        // Those entries may be compacted, and would then fail the consistency check.
        let committed = self.log.commit();
        if prev_index < committed {
            let known = (committed.0 - prev_index.0).min(entries.len() as u64) as usize;
            entries.drain(..known);
            prev_index = committed;
            prev_term = self.log.term_at(committed).unwrap_or(prev_term);
        }

        // The consistency check: two logs that have an entry with the same index and term are identical up to
        // that entry (the Log Matching Property).
        if !self.log.matches(prev_index, prev_term) {
            let rejection = self.rejection(prev_index, prev_term);
            self.send(After::HardState, from, rejection);
            return;
        }

        let verified = Index(prev_index.0 + entries.len() as u64);
        self.append_unless_known(entries);
        self.leader_match.verified = self.leader_match.verified.max(verified);

        // Entries after the index `verified` have not been compared with the leader's log, so they must not
        // commit (hazard 6).
        self.log.commit_to(commit.min(verified));

        // The leader counts this acknowledgement toward a quorum, so it waits for the disk (hazard 2).
        self.send(After::Log, from, Body::AppendAccepted { match_index: verified });
    }

    /// Handles a heartbeat: advances the commit index and usually replies.
    pub(crate) fn handle_heartbeat(&mut self, from: NodeId, commit: Index, context: u64) {
        // The leader caps `commit` at this node's match index, so this node has acknowledged that much.
        self.leader_match.acknowledged = self.leader_match.acknowledged.max(commit);

        // Commit only entries that are known to match. The leader's match index is not enough, because it may
        // come from an earlier process of this node, which had another log. An entry of the current term
        // comes from this leader, and so does everything before it.
        if self.log.matches(commit, self.hard_state.term) {
            self.leader_match.verified = self.leader_match.verified.max(commit);
        }
        let commit_advanced = self.log.commit_to(commit.min(self.leader_match.verified));

        // To save messages, a heartbeat that advances the commit index gets no reply unless it has a new
        // ReadIndex round. The leader has just received an append acknowledgement, and the next regular
        // heartbeat gets a reply.
        let round = (self.hard_state.term, context);
        let is_new_round = round != self.last_heartbeat_reply;
        if !commit_advanced || is_new_round {
            self.last_heartbeat_reply = round;
            self.send(After::HardState, from, Body::HeartbeatReply { context });
        }
    }

    /// Appends the entries that the log lacks. The log is truncated only at an entry whose term conflicts, so
    /// that a delayed append cannot remove acknowledged entries (hazard 5).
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

    /// Removes the entries at and after `from` from the log. Writes in flight must not confirm those indexes
    /// either, because other entries will take their place (hazard 3).
    fn truncate(&mut self, from: Index) {
        self.membership_changed |= self.log.truncate(from);
        self.pipeline.truncate(from);
    }

    /// Builds the rejection of an append, with a hint at where the logs may match. The leader's entries up to
    /// `prev_index` have terms of at most `prev_term`, so the hint skips local entries with higher terms.
    fn rejection(&self, prev_index: Index, prev_term: Term) -> Body {
        let hint = self.log.last_with_term_at_most(prev_index.min(self.log.last()), prev_term);
        // The leader has every committed entry, so the logs match at least that far.
        let hint_index = hint.max(self.log.commit());
        let hint_term = self.log.term_at(hint_index).unwrap_or_default();
        Body::AppendRejected { prev_index, hint_index, hint_term }
    }

    // Extensions to basic Raft: early elections, leadership transfer and snapshots.

    /// Reports that the connection to `peer` was lost. If `peer` is the leader, this node starts a pre-vote
    /// without waiting for the election timeout. The driver must first deliver all messages that it has
    /// received from `peer`.
    pub fn handle_connection_lost(&mut self, peer: NodeId) {
        if self.is_leader() {
            return self.handle_unreachable(peer);
        }

        // A follower that is behind may have a leader that is not yet in its membership.
        let has_lost_leader = self.leader == Some(peer);
        if has_lost_leader || self.log.membership().is_member(peer) {
            self.disconnected.insert(peer);
        }
        if has_lost_leader && self.may_campaign() {
            self.become_pre_candidate(true);
        }
    }

    /// Reports that a long message from `from` is arriving. Heartbeats wait behind it on a slow link, so it
    /// counts as one, except that it confirms no read.
    pub fn handle_partial_message(&mut self, from: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role {
            if let Some(peer) = leader.peers.get_mut(&from) {
                peer.heard(self.now);
            }
            return;
        }

        // Even a new leader's first message can be long, so the candidate that got this node's vote counts
        // too.
        let presumed_leader = self.leader.or(self.hard_state.vote);
        if presumed_leader == Some(from) && !self.is_suspended {
            self.reset_election_timer();
            self.send(After::HardState, from, Body::HeartbeatReply { context: 0 });
        }
    }

    /// Reports that the connection to `peer` has been re-established.
    pub fn handle_connection_restored(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.request_append(); // The peer may have restarted.
        }
        self.disconnected.remove(&peer);
    }

    /// Starts a pre-vote without waiting for the election timeout, if this node knows no leader and can reach
    /// a quorum. This speeds up cluster startup. It cannot disrupt an existing leader, whose followers reject
    /// the pre-vote (thesis 9.6).
    ///
    /// Call this for every newly established connection, because responses to earlier pre-votes may have been
    /// lost.
    pub fn maybe_start_first_election(&mut self, is_reachable: impl Fn(NodeId) -> bool) {
        let may_start = matches!(self.role, RoleState::Follower | RoleState::PreCandidate(_));
        if !may_start || self.leader.is_some() || !self.may_campaign() {
            return;
        }

        if has_quorum(self.log.membership(), |id| id == self.config.id || is_reachable(id)) {
            self.become_pre_candidate(true);
        }
    }

    /// Handles a leadership transfer by starting an election immediately, without a pre-vote. A target whose
    /// log is too short would lose, so it ignores the request. A delayed request is harmless: after another
    /// election, its term is stale (thesis 3.10, hazard 12).
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId, last_index: Index) {
        if self.leader == Some(from) && self.log.last() >= last_index && self.may_campaign() {
            self.become_candidate(true);
        }
    }

    /// Decides whether to accept a snapshot offered by `from`, the leader of `term` (InstallSnapshot,
    /// thesis 5.1).
    pub fn offer_snapshot(&mut self, from: NodeId, term: Term, meta: &SnapshotMeta) -> SnapshotDecision {
        // An offer does not pass through `step`, so it needs its own screening for lost state.
        if self.is_suspended || self.depose_rival_leaders(from, term) {
            return SnapshotDecision::Stale;
        }
        if self.log.has_committed_other(meta.index, meta.term) {
            self.anomalies.push(Anomaly::Contradiction { peer: from, term });
            return SnapshotDecision::Stale;
        }

        // Check the term as for an append: tell a stale leader the current term, and follow any other.
        if term < self.hard_state.term {
            self.send(After::HardState, from, Body::HeartbeatReply { context: 0 });
            return SnapshotDecision::Stale;
        }
        if meta.term > term {
            // The sender took this snapshot after losing leadership of `term`. The current leader will offer
            // its own snapshot.
            return SnapshotDecision::Stale;
        }
        if term > self.hard_state.term {
            self.become_follower(term, Some(from));
        }
        self.follow(from);

        // A snapshot covers only committed entries. If the log has the last of them, committing them is
        // enough, and the leader can resume appending.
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

    /// Restarts the log after a snapshot that the driver has made durable. Returns `false` if the snapshot is
    /// no longer needed, because this node has caught up or become the leader. The driver must then discard
    /// it and keep its current state machine.
    ///
    /// If the snapshot's last entry has reached the log in the meantime, the log is kept. Restarting it would
    /// require rewriting the later entries, and a crash in between would lose entries that this node had
    /// acknowledged.
    pub fn install_snapshot(&mut self, meta: SnapshotMeta) -> bool {
        if self.is_leader() || meta.term > self.hard_state.term {
            return false;
        }

        // The log may have caught up while the driver was receiving the snapshot.
        if self.log.matches(meta.index, meta.term) {
            self.log.commit_to(meta.index);
        }
        if meta.index <= self.log.commit() {
            return false;
        }

        // All entries are discarded, so no write in flight may confirm an index (hazard 3).
        self.log.install_snapshot(&meta);
        self.pipeline.truncate(Index::ZERO);
        self.membership_changed = true;

        // Acknowledge the snapshot once the log on disk has been restarted too.
        let match_index = meta.index;
        self.snapshot_to_persist = Some(meta);
        if let Some(leader) = self.leader {
            self.send(After::Log, leader, Body::SnapshotInstalled { match_index });
        }
        true
    }
}

/// Returns whether an append's indexes are consecutive, and its terms neither decrease nor exceed the
/// leader's term.
fn is_well_formed(prev_index: Index, prev_term: Term, entries: &[Entry], leader_term: Term) -> bool {
    let mut index = prev_index;
    let mut term = prev_term;
    for entry in entries {
        if entry.index != index.next() || entry.term < term {
            return false;
        }
        index = entry.index;
        term = entry.term;
    }
    term <= leader_term
}
