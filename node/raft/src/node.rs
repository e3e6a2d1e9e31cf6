//! The [`Raft`] state machine: startup, input dispatch, term checks and output collection.
//!
//! Each input method updates the node, queues messages and returns without blocking. [`Raft::take_ready`]
//! then returns the output of all inputs since the previous call. Appends and heartbeats are built only at
//! that point, so a batch of proposals and reads shares one append and one heartbeat per peer.
//!
//! The behaviour of followers, candidates and leaders is in [`crate::role`].

use crate::adaptive_timeout::AdaptiveTimeout;
use crate::config::Config;
use crate::error::RestoreError;
use crate::log::Log;
use crate::lost_state::LeaderMatch;
use crate::membership::Membership;
use crate::message::{Body, Message};
use crate::persist::{After, Completed, Pipeline, try_merge};
use crate::ready::{
    Anomaly, Persist, PersistToken, ReadConfirmed, ReadId, Ready, SnapshotMeta, StepDownReason,
};
use crate::role::RoleState;
use crate::status::{PeerStatus, Role, Status};
use crate::types::{Entry, EntryId, EntryKind, HardState, Index, NodeId, Term};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The persisted state from which a node starts, as read from disk by the driver.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The persisted term and vote, or the default for a new node.
    pub hard_state: HardState,
    /// The position after which the log starts. A log that was never compacted has index 0, term 0 and an
    /// empty membership.
    pub snapshot: SnapshotMeta,
    /// The log entries, consecutive from `snapshot.index + 1`.
    pub entries: Vec<Entry>,
    /// The last index that the state machine has applied, at least `snapshot.index`. Later entries are
    /// applied again once they are known to be committed.
    pub applied: Index,
}

impl Restored {
    /// Returns the state of a new node with an empty log.
    pub fn blank() -> Restored {
        Restored {
            hard_state: HardState::default(),
            snapshot: SnapshotMeta { index: Index::ZERO, term: Term(0), membership: Arc::default() },
            entries: Vec::new(),
            applied: Index::ZERO,
        }
    }

    /// Sets the applied index from `state`, the position of the durable state machine, and completes a
    /// snapshot installation that a crash interrupted.
    ///
    /// Installing a snapshot takes two steps: the state machine becomes durable, and then the log is reset.
    /// If the log lacks the last entry that `state` includes, this method resets the log in memory, and the
    /// driver must persist that reset before it starts.
    #[must_use]
    pub fn with_state(mut self, state: SnapshotMeta) -> Restored {
        self.applied = state.index;

        // A state machine that is older than the start of the log cannot be recovered, so leave that state
        // unchanged for `Raft::new` to reject.
        if state.index < self.snapshot.index {
            return self;
        }
        if self.term_at(state.index) == Some(state.term) {
            return self;
        }

        // The state machine comes from a snapshot, and the log was not reset. Finish the installation.
        if state.term > self.hard_state.term {
            // Adopt the snapshot's term without a vote. Any vote cast in that term would be in the persisted
            // hard state.
            self.hard_state = HardState { term: state.term, vote: None };
        }
        self.entries.clear();
        self.snapshot = state;
        self
    }

    /// Returns the term of the entry at `index`, if the log has that entry or starts right after it.
    fn term_at(&self, index: Index) -> Option<Term> {
        let first = self.snapshot.index.0.saturating_add(1);
        match index.0.checked_sub(first) {
            Some(offset) => self.entries.get(offset as usize).map(|entry| entry.term),
            None => (index == self.snapshot.index).then_some(self.snapshot.term),
        }
    }

    /// Checks that the entries are consecutive, that their terms neither decrease nor exceed the current
    /// term, and that the applied index is within the log.
    fn validate(&self) -> Result<(), RestoreError> {
        let current_term = self.hard_state.term;
        let out_of_order = |index, term, before| RestoreError::TermOutOfOrder {
            index,
            term,
            before,
            hard_state: current_term,
        };

        let compacted = self.snapshot.index;
        if self.snapshot.term > current_term {
            return Err(out_of_order(compacted, self.snapshot.term, self.snapshot.term));
        }

        let mut expected = compacted.next();
        let mut prev_term = self.snapshot.term;
        for entry in &self.entries {
            if entry.index != expected {
                return Err(RestoreError::NotContiguous { expected, found: entry.index });
            }
            if entry.term < prev_term || entry.term > current_term {
                return Err(out_of_order(entry.index, entry.term, prev_term));
            }
            expected = expected.next();
            prev_term = entry.term;
        }

        let last = expected.prev();
        if self.applied < compacted || self.applied > last {
            return Err(RestoreError::AppliedOutsideLog { applied: self.applied, compacted, last });
        }
        Ok(())
    }
}

/// The Raft state machine of one node. The crate documentation describes the algorithm and the driver's
/// contract.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) log: Log,
    pub(crate) hard_state: HardState,
    /// Whether the term or vote has changed since they were last passed to the driver to persist.
    pub(crate) hard_state_dirty: bool,
    /// An installed snapshot after which the log on disk must restart, until that write is passed to the
    /// driver.
    pub(crate) snapshot_to_persist: Option<SnapshotMeta>,
    /// The log writes that the driver has not yet reported as durable.
    pub(crate) pipeline: Pipeline,
    /// The messages for the next `Ready`, each with the state that must be durable before it is sent.
    pub(crate) outbox: Vec<(After, Message)>,
    pub(crate) role: RoleState,
    /// The leader of the current term, if known. A campaign or an election timeout clears it.
    pub(crate) leader: Option<NodeId>,
    /// The number of clock ticks since this `Raft` instance was created.
    pub(crate) now: u64,
    /// The minimum election timeout, adapted to observed network and disk delays.
    pub(crate) adaptive_timeout: AdaptiveTimeout,
    /// The term and arrival tick of the last message from a leader.
    pub(crate) heard: Option<(Term, u64)>,
    /// The number of ticks since the election timer was reset. A leader does not use this counter.
    pub(crate) elapsed: u32,
    /// The number of ticks after which the election timer expires.
    pub(crate) timeout: u32,
    /// Whether this node campaigns only as a last resort ([`Raft::set_last_resort`]).
    pub(crate) is_last_resort: bool,
    /// Whether this node takes no part in the protocol ([`Raft::suspend`]).
    pub(crate) is_suspended: bool,
    /// The entry that a candidate's log must reach ([`Raft::set_vote_floor`]).
    pub(crate) vote_floor: EntryId,
    pub(crate) leader_match: LeaderMatch,
    pub(crate) anomalies: Vec<Anomaly>,
    random: SplitMix64,
    /// The term and ReadIndex round number of the last heartbeat that this node replied to.
    pub(crate) last_heartbeat_reply: (Term, u64),
    /// Peers whose connection the driver has reported as lost. A disconnected leader no longer counts as
    /// alive.
    pub(crate) disconnected: BTreeSet<NodeId>,

    // The fields from here to `stepped_down` collect output for the `Ready` fields of the same names.
    pub(crate) reads_confirmed: Vec<ReadConfirmed>,
    pub(crate) reads_dropped: Vec<ReadId>,
    pub(crate) snapshots_wanted: Vec<NodeId>,
    pub(crate) entries_wanted: Vec<(NodeId, Index)>,
    pub(crate) membership_changed: bool,
    pub(crate) stepped_down: Option<StepDownReason>,

    /// The role, term and leader when the driver last took the core's output (`Ready`), used to detect
    /// changes.
    reported: (Role, Term, Option<NodeId>),
}

impl Raft {
    /// Creates a follower from persisted state. Returns an error if the configuration is invalid or the state
    /// is inconsistent.
    pub fn new(config: Config, restored: Restored) -> Result<Raft, RestoreError> {
        config.validate()?;
        restored.validate()?;

        let Restored { hard_state, snapshot, entries, applied } = restored;
        let log = Log::new(snapshot, entries, applied)
            .map_err(|(index, source)| RestoreError::Membership { index, source })?;

        let seed = config.seed;
        let adaptive_timeout = AdaptiveTimeout::new(config.election_ticks, config.election_stretch_max);
        let mut raft = Raft {
            config,
            log,
            hard_state,
            hard_state_dirty: false,
            snapshot_to_persist: None,
            pipeline: Pipeline::default(),
            outbox: Vec::new(),
            role: RoleState::Follower,
            leader: None,
            now: 0,
            adaptive_timeout,
            heard: None,
            elapsed: 0,
            timeout: 0,
            is_last_resort: false,
            is_suspended: false,
            vote_floor: EntryId::default(),
            leader_match: LeaderMatch::default(),
            anomalies: Vec::new(),
            random: SplitMix64::seed_from_u64(seed),
            last_heartbeat_reply: (Term(0), 0),
            disconnected: BTreeSet::new(),
            reads_confirmed: Vec::new(),
            reads_dropped: Vec::new(),
            snapshots_wanted: Vec::new(),
            entries_wanted: Vec::new(),
            membership_changed: false,
            stepped_down: None,
            reported: (Role::Follower, hard_state.term, None),
        };

        raft.reset_election_timer();
        raft.check();
        Ok(raft)
    }

    /// Returns the first log entry of a new cluster. Every initial member persists this entry before
    /// starting, with term 1 and no vote. All initial members then have the same log, so they agree on the
    /// membership without a leader.
    pub fn bootstrap_entry(membership: &Membership) -> Entry {
        let data = membership.encode();
        Entry { index: Index(1), term: Term(1), kind: EntryKind::Membership, data }
    }

    /// Advances the logical clock by one tick, which drives election timeouts and heartbeats.
    pub fn tick(&mut self) {
        self.now += 1;
        match self.role {
            RoleState::Leader(_) => self.tick_leader(),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                self.tick_election()
            }
        }
        self.check();
    }

    /// Returns the number of ticks until the next heartbeat or election.
    pub fn ticks_until_timer(&self) -> u32 {
        if let Some(leader) = self.leading() {
            return self.config.heartbeat_ticks - leader.ticks_since_heartbeat;
        }
        match self.leader {
            Some(_) => self.timeout.saturating_sub(self.elapsed),
            // Without a leader, any tick may start a campaign or repeat its requests.
            None => 1,
        }
    }

    /// Processes a message from a peer. The network may drop, delay, reorder and duplicate messages.
    pub fn step(&mut self, message: Message) {
        let is_from_peer = message.to == self.config.id && message.from != self.config.id;

        // Screening compares the message with this node's term and leader, so it comes before `admit_term`
        // can change them.
        if is_from_peer && self.screen(&message) && self.admit_term(&message) {
            self.step_in_term(message);
        }
        self.check();
    }

    /// Compares a message's term with this node's, adopting a higher term and rejecting a stale one (thesis
    /// 3.3).
    ///
    /// Returns `true` if the caller should process the message: it is in the current term, or is a pre-vote
    /// message for a future term. Returns `false` if the message needs no further handling.
    fn admit_term(&mut self, message: &Message) -> bool {
        match message.term.cmp(&self.hard_state.term) {
            Ordering::Equal => true,
            Ordering::Greater => self.admit_higher_term(message),
            Ordering::Less => {
                self.reject_stale_term(message);
                false
            }
        }
    }

    /// Becomes a follower in a message's higher term, with two exceptions that protect a healthy leader.
    /// Returns whether the caller should process the message.
    fn admit_higher_term(&mut self, message: &Message) -> bool {
        match message.body {
            // Pre-vote requests and grants carry a future term that no node has entered, so do not adopt that
            // term (thesis 9.6).
            Body::PreVote { .. } | Body::PreVoteReply { granted: true } => {}

            // Ignore a vote request, including its higher term, while the current leader is alive. This keeps
            // removed or partitioned nodes from disrupting the cluster (thesis 4.2.3).
            Body::Vote { transfer: false, .. } if self.is_leader_alive() => return false,

            // Only a leader sends appends and heartbeats, so they also identify the new term's leader.
            Body::Append { .. } | Body::Heartbeat { .. } => {
                self.become_follower(message.term, Some(message.from));
            }
            _ => self.become_follower(message.term, None),
        }
        true
    }

    /// Handles a message from an earlier term. A request gets a reply with the current term, or a stale
    /// candidate or leader might never learn of that term (hazard 11).
    fn reject_stale_term(&mut self, message: &Message) {
        let from = message.from;
        match message.body {
            Body::PreVote { .. } => self.send(After::Nothing, from, Body::PreVoteReply { granted: false }),
            Body::Vote { .. } => self.send(After::HardState, from, Body::VoteReply { granted: false }),
            Body::Append { .. } | Body::Heartbeat { .. } => {
                self.send(After::HardState, from, Body::HeartbeatReply { context: 0 });
            }

            // A response from an earlier term suggests that the election timeout is too short. Other stale
            // messages are dropped.
            Body::VoteReply { .. } | Body::HeartbeatReply { .. } => {
                self.adaptive_timeout.record_late_response(self.now);
            }
            _ => {}
        }
    }

    /// Dispatches a message of the current term, or a pre-vote message, to its handler.
    fn step_in_term(&mut self, message: Message) {
        let Message { from, term, body, .. } = message;
        match body {
            // Any node responds to a candidate.
            Body::PreVote { last_index, last_term } => {
                self.handle_pre_vote(from, term, last_index, last_term)
            }
            Body::Vote { last_index, last_term, transfer: _ } => {
                self.handle_vote(from, last_index, last_term)
            }

            // A candidate counts the responses.
            Body::PreVoteReply { granted } => self.handle_pre_vote_reply(from, term, granted),
            Body::VoteReply { granted } => self.handle_vote_reply(from, granted),

            // A follower handles the leader's requests. A candidate that receives an append or a heartbeat
            // has lost the election, and becomes a follower first (thesis 3.4).
            Body::Append { prev_index, prev_term, entries, commit } => {
                self.follow(from);
                self.handle_append(from, prev_index, prev_term, entries, commit);
            }
            Body::Heartbeat { commit, context } => {
                self.follow(from);
                self.handle_heartbeat(from, commit, context);
            }
            Body::TimeoutNow { last_index } => self.handle_timeout_now(from, last_index),

            // The leader handles the followers' responses.
            Body::AppendAccepted { match_index } | Body::SnapshotInstalled { match_index } => {
                self.handle_accepted(from, match_index);
            }
            Body::AppendRejected { prev_index, hint_index, hint_term } => {
                self.handle_rejected(from, prev_index, hint_index, hint_term);
            }
            Body::HeartbeatReply { context } => self.handle_heartbeat_reply(from, context),
        }
    }

    /// Reports that the log write identified by `token`, and all earlier writes, are durable.
    pub fn handle_persisted(&mut self, token: PersistToken) {
        let Completed { stable, since, released } = self.pipeline.complete(token, self.now);
        if let Some(since) = since {
            self.adaptive_timeout.record_write(self.now, self.now - since);
        }
        if let Some(index) = stable {
            self.log.stable_to(index);
        }

        // Send the messages that were waiting for the completed log writes.
        self.outbox.extend(released.into_iter().map(|message| (After::Nothing, message)));

        // A node counts toward a quorum only with durable state, so its own write may complete the quorum for
        // an entry or an election (hazard 4).
        match self.role {
            RoleState::Leader(_) => self.maybe_commit(),
            RoleState::Candidate(_) => self.maybe_count_own_vote(),
            RoleState::Follower | RoleState::PreCandidate(_) => {}
        }
        self.check();
    }

    /// Reports that the state machine has applied all entries up to `index`, which lets the Raft core hand
    /// out more entries to apply. Reports for entries that an installed snapshot has replaced are ignored.
    pub fn handle_applied(&mut self, index: Index) {
        self.log.applied_to(index);
        self.check();
    }

    /// Makes this node campaign only after several election timeouts without a leader, for a node that could
    /// not serve as one. It must campaign eventually, because it may be the only reachable voter that has all
    /// committed entries.
    pub fn set_last_resort(&mut self, is_last_resort: bool) {
        self.is_last_resort = is_last_resort;
    }

    /// Compacts the in-memory log by dropping all entries up to `to`, which must be applied. The durable log
    /// is the driver's responsibility. A follower that lacks the dropped entries will need a snapshot.
    pub fn compact(&mut self, to: Index) {
        self.log.compact(to);
        self.check();
    }

    /// Returns the I/O that the caller must perform (messages to send, entries to persist and to apply) for
    /// all inputs since the previous call.
    pub fn take_ready(&mut self) -> Ready {
        self.prepare_leader_messages();

        let mut ready = Ready {
            apply: self.log.take_apply(self.config.max_apply_bytes),
            reads_confirmed: std::mem::take(&mut self.reads_confirmed),
            reads_dropped: std::mem::take(&mut self.reads_dropped),
            snapshots_wanted: std::mem::take(&mut self.snapshots_wanted),
            entries_wanted: std::mem::take(&mut self.entries_wanted),
            membership_changed: std::mem::take(&mut self.membership_changed),
            stepped_down: self.stepped_down.take(),
            anomalies: std::mem::take(&mut self.anomalies),
            ..Ready::default()
        };

        let current = (self.role(), self.hard_state.term, self.leader);
        ready.role_changed = current != self.reported;
        self.reported = current;

        self.add_write_and_messages(&mut ready);
        self.check();
        ready
    }

    /// Adds the next log write and the queued messages to `ready`, such that no message leaves before the
    /// state that it reports is durable (thesis 3.8, hazard 2).
    fn add_write_and_messages(&mut self, ready: &mut Ready) {
        // Everything that has changed since the previous `Ready` goes into one write.
        let hard_state = std::mem::take(&mut self.hard_state_dirty).then_some(self.hard_state);
        let snapshot = self.snapshot_to_persist.take();
        let entries = self.log.take_unsent();
        let has_write = hard_state.is_some() || snapshot.is_some() || !entries.is_empty();

        // Each message waits for this write, for an earlier write that is still in flight, or for nothing.
        let mut then_send = Vec::new();
        for (after, message) in self.outbox.drain(..) {
            let needs_this_write = match after {
                After::Nothing => false,
                After::HardState => hard_state.is_some(),
                After::Log => has_write,
            };
            if needs_this_write {
                then_send.push(message);
            } else if let Some(token) = self.pipeline.waits_for(after) {
                self.pipeline.hold(token, message);
            } else {
                ready.send.push(message);
            }
        }

        if has_write {
            let range = entries.first().zip(entries.last()).map(|(first, last)| (first.index, last.index));
            let token = self.pipeline.begin(range, hard_state.is_some(), self.now);
            ready.persist = Some(Persist { token, hard_state, entries, snapshot, then_send });
        }
    }

    /// Returns a copy of this node's Raft state, for monitoring.
    pub fn status(&self) -> Status {
        let membership = Arc::clone(self.log.membership());
        let leader = self.leading();
        let peers = match leader {
            Some(leader) => {
                let members = leader.peers.iter().filter(|(_, peer)| peer.departing.is_none());
                members.map(|(&id, peer)| peer.status(id)).collect()
            }
            None => Vec::new(),
        };

        Status {
            id: self.config.id,
            role: self.role(),
            term: self.hard_state.term,
            leader: self.leader,
            vote: self.hard_state.vote,
            commit: self.log.commit(),
            applied: self.log.applied(),
            last: self.log.last(),
            stable: self.log.stable(),
            first: self.log.first(),
            peers,
            is_joint: membership.is_joint(),
            membership,
            election_timeout_ticks: self.adaptive_timeout.ticks(),
            transferring_to: leader.and_then(|leader| leader.transfer).map(|transfer| transfer.to),
        }
    }

    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns the replication progress of a peer, or `None` if this node is not the leader or the peer is
    /// not a member.
    pub fn peer_status(&self, id: NodeId) -> Option<PeerStatus> {
        let peer = self.leading()?.peers.get(&id).filter(|peer| peer.departing.is_none())?;
        Some(peer.status(id))
    }

    /// Returns whether this node is the leader and has heard from the peer within about one election timeout.
    /// The peer's messages can still arrive when the outbound connection to that peer is broken.
    pub fn is_peer_responsive(&self, id: NodeId) -> bool {
        self.leading().and_then(|leader| leader.peers.get(&id)).is_some_and(|peer| self.is_responsive(peer))
    }

    /// Returns whether this node is the leader and has a leadership transfer in progress.
    pub fn is_transferring(&self) -> bool {
        self.leading().is_some_and(|leader| leader.transfer.is_some())
    }

    /// Returns whether a membership change is uncommitted or still in joint consensus.
    pub fn is_changing_membership(&self) -> bool {
        self.log.membership().is_joint() || self.membership_index() > self.commit_index()
    }

    /// Returns the index of the last entry passed to the driver in [`crate::Ready::apply`].
    pub fn handed_out_index(&self) -> Index {
        self.log.handed_out()
    }

    /// Returns the effective membership, which is the latest one in the log, whether or not it is committed.
    pub fn membership(&self) -> &Arc<Membership> {
        self.log.membership()
    }

    /// Returns the log index of the effective membership. The membership is committed once
    /// [`Raft::commit_index`] reaches this index.
    pub fn membership_index(&self) -> Index {
        self.log.membership_index()
    }

    /// Returns this node's current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns this node's term and vote, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the current leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns whether this node considers itself the leader. Other nodes may already have moved on to a
    /// newer term.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_))
    }

    /// Returns the highest index known to be committed.
    pub fn commit_index(&self) -> Index {
        self.log.commit()
    }

    /// Returns the highest index that the driver has reported as applied.
    pub fn applied_index(&self) -> Index {
        self.log.applied()
    }

    /// Returns the index of the last log entry, which may not be durable yet.
    pub fn last_index(&self) -> Index {
        self.log.last()
    }

    /// Returns the term and index of the last log entry, which may not be durable yet.
    pub fn last_entry(&self) -> EntryId {
        EntryId { term: self.log.last_term(), index: self.log.last() }
    }

    /// Returns the index of the first log entry, or `last_index + 1` if the log is empty.
    pub fn first_index(&self) -> Index {
        self.log.first()
    }

    /// Returns the term of the entry at `index`, or `None` if the index is past the end of the log or before
    /// the last compacted entry.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the metadata for a snapshot taken at `index`, or `None` if the log does not know that entry's
    /// term.
    pub fn snapshot_meta_at(&self, index: Index) -> Option<SnapshotMeta> {
        self.log.snapshot_meta_at(index)
    }

    /// Returns the total size of the in-memory log, measured by [`Entry::size_bytes`]. Call [`Raft::compact`]
    /// to reduce it.
    pub fn log_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// Queues an outgoing message in the current term.
    pub(crate) fn send(&mut self, after: After, to: NodeId, body: Body) {
        let message = Message { from: self.config.id, to, term: self.hard_state.term, body };
        self.send_message(after, message);
    }

    /// Queues an outgoing message. A duplicate or a newer acknowledgement is merged into the previously
    /// queued message if possible.
    pub(crate) fn send_message(&mut self, after: After, message: Message) {
        if let Some((last_after, last)) = self.outbox.last_mut()
            && *last_after == after
            && try_merge(last, &message)
        {
            return;
        }
        self.outbox.push((after, message));
    }

    /// Restarts the election timer with a new random timeout. The randomness makes it likely that one node
    /// campaigns alone, which prevents repeated split votes (thesis 3.4).
    pub(crate) fn reset_election_timer(&mut self) {
        self.elapsed = 0;

        // Scale 64 random bits to an election timeout jitter in `0..base_ticks`. The golden script tests
        // depend on this exact mapping.
        let base_ticks = self.adaptive_timeout.ticks();
        let jitter = (u128::from(self.random.next_u64()) * u128::from(base_ticks)) >> 64;
        self.timeout = base_ticks + jitter as u32;
    }

    /// Returns whether a log write has been in flight for an election timeout. A node with a stalled disk
    /// does not campaign (hazard 13).
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.is_disk_stalled_for(self.adaptive_timeout.ticks())
    }

    /// Returns whether a log write has been in flight for at least `ticks` ticks.
    pub(crate) fn is_disk_stalled_for(&self, ticks: u32) -> bool {
        self.pipeline.oldest_since().is_some_and(|since| self.now - since >= u64::from(ticks))
    }

    /// Asserts the invariants that must hold between inputs. The checks run in release builds too.
    fn check(&self) {
        self.log.check();
        assert!(
            self.log.last_term() <= self.hard_state.term,
            "log of term {} in term {}",
            self.log.last_term(),
            self.hard_state.term
        );

        if let RoleState::Leader(leader) = &self.role {
            assert_eq!(self.leader, Some(self.config.id), "a leader that follows another");
            assert!(leader.term_start <= self.log.last(), "a leader without an entry of its term");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Breaking any one invariant makes the node panic on its next input.
    #[test]
    fn a_broken_invariant_panics() {
        let membership = Membership::of_voters([NodeId(1)]);
        let hard_state = HardState { term: Term(1), vote: None };
        let entries = vec![Raft::bootstrap_entry(&membership)];
        let restored = Restored { hard_state, entries, ..Restored::blank() };
        let mut leader = Raft::new(Config::with_defaults(NodeId(1), 1), restored).expect("a founded node");
        leader.tick();
        let vote = leader.take_ready().persist.expect("its vote").token;
        leader.handle_persisted(vote);
        assert!(leader.is_leader());
        type Breaks = fn(&mut Raft);
        let broken: [(&str, Breaks); 3] = [
            ("a log of a term that was not heard of", |raft| raft.hard_state.term = Term(1)),
            ("a leader that follows another", |raft| raft.leader = Some(NodeId(2))),
            ("a leader without an entry of its term", |raft| {
                if let RoleState::Leader(leader) = &mut raft.role {
                    leader.term_start = Index(9);
                }
            }),
        ];
        for (what, breaks) in broken {
            let mut raft = leader.clone();
            breaks(&mut raft);
            let stopped = std::panic::catch_unwind(move || raft.handle_applied(Index::ZERO));
            assert!(stopped.is_err(), "nothing says that there is {what}");
        }
    }
}
