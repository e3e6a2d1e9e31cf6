//! Feature levels: the replicated version number that determines which commands may appear in the log.
//!
//! Each node reports the highest level that it supports in its first message on a connection. The leader
//! raises the level of a new cluster at once, and later only when a write first needs it. Every voter and
//! learner must support the level, be connected, and have sent a message on that connection since the leader
//! was elected. The level never decreases.
//!
//! A write that needs a higher level waits while the raise is still possible, and is rejected as soon as a
//! member is known not to support it. An upgraded cluster that uses no new feature can therefore always roll
//! back to an older build.

use super::event::{Effect, Tickets};
use super::request::{Unavailable, WriteError};
use super::writes::PendingWrite;
use super::{Engine, LeaderRoute, directory};
use balsa_raft::{Index, NodeId};
use balsa_store::command::{self, Operation, SetFeatureLevel};
use balsa_store::{FIRST_LEVEL, LeaderHints};

/// This node's feature level state.
#[derive(Debug, Default)]
pub(super) struct Levels {
    /// The store's latest hints for the leader, which include the cluster's feature level.
    hints: LeaderHints,
    /// The log index of the pending proposal to raise the feature level. At most one is pending.
    raising: Option<Index>,
    /// On the leader, the highest feature level that a write has needed.
    wanted: u32,
    /// On a follower, when it last forwarded a write that needs a higher feature level. Forwarding is how the
    /// leader learns that the level is needed.
    asked_ms: Option<u64>,
    initial: Option<InitialLevel>,
}

/// The level at which a new cluster starts.
#[derive(Clone, Copy, Debug)]
enum InitialLevel {
    /// Some initial member has not reported its level yet.
    Unknown,
    /// The highest level that all initial members support.
    Known(u32),
}

/// The minimum interval between a follower's requests for a higher feature level, in ms.
const ASK_INTERVAL_MS: u64 = 100;

impl Levels {
    /// Creates the feature level state from the store's hints at startup.
    pub(super) fn new(hints: LeaderHints) -> Levels {
        Levels { hints, raising: None, wanted: FIRST_LEVEL, asked_ms: None, initial: None }
    }
}

impl<T: Tickets> Engine<T> {
    /// Returns the store's latest hints about maintenance that a leader should propose.
    pub(super) fn leader_hints(&self) -> &LeaderHints {
        &self.levels.hints
    }

    /// Returns the cluster's feature level as of this node's applied index.
    pub(super) fn level(&self) -> u32 {
        self.levels.hints.feature_level
    }

    /// Returns the feature level that this node supports: the configured level, or the cluster's if that is
    /// higher.
    pub(super) fn own_level(&self) -> u32 {
        self.config.feature_level.max(self.level())
    }

    /// Records the store's hints for the leader, such as the feature level, after the store has applied
    /// entries or installed a snapshot.
    pub(super) fn note_hints(&mut self, hints: LeaderHints) {
        if hints.feature_level > self.level() {
            tracing::info!(node = %self.config.id, level = hints.feature_level, "the cluster's feature level was raised");
            self.status_changed = true;
        }
        self.space_policy.note_history(self.now_ms, &hints.history);
        self.levels.hints = hints;
        self.levels.raising = self.levels.raising.filter(|proposed| *proposed > self.applied);
    }

    /// Resets the attempt to raise the feature level after a change of term or leader, which may have
    /// discarded the proposal.
    pub(super) fn forget_raising(&mut self) {
        self.levels.raising = None;
        self.levels.wanted = FIRST_LEVEL;
        self.levels.asked_ms = None;
    }

    /// Declares that the cluster has just been bootstrapped, and should start at the highest level that all
    /// members support.
    pub fn start_at_highest_level(&mut self) {
        self.levels.initial = Some(InitialLevel::Unknown);
    }

    /// As leader of a new cluster, raises the feature level once all members have reported theirs.
    pub(super) fn maybe_want_initial_level(&mut self) {
        let level = match self.levels.initial {
            None => None,
            Some(InitialLevel::Known(level)) => Some(level),
            Some(InitialLevel::Unknown) => self
                .directory
                .members
                .iter()
                .map(|member| self.reported_level(NodeId(member.id)))
                .min()
                .flatten(),
        };
        let Some(level) = level else { return };
        self.levels.initial = (level > self.level()).then_some(InitialLevel::Known(level));
        self.propose_level(level);
    }

    /// As leader, records that a write needs this feature level, and tries to raise the cluster to it.
    pub(super) fn want_level(&mut self, needed: u32) {
        self.levels.wanted = self.levels.wanted.max(needed);
        self.maybe_raise_level();
    }

    /// As leader, proposes the feature level that writes need, if all members support it. First waits until
    /// all entries from earlier terms are applied, because one of them may already have raised the level.
    pub(super) fn maybe_raise_level(&mut self) {
        self.propose_level(self.levels.wanted);
    }

    fn propose_level(&mut self, level: u32) {
        if level <= self.level() || !self.raft.is_leader() || self.levels.raising.is_some() {
            return;
        }
        if self.raft.is_changing_membership() {
            return;
        }
        if self.raft.term_at(self.applied) != Some(self.raft.term()) {
            return;
        }
        let reached = |member: &directory::Member| self.confirmed_level(NodeId(member.id));
        if self.directory.members.iter().map(reached).all(|reached| reached >= level) {
            self.levels.raising = self.propose_own(Operation::SetFeatureLevel(SetFeatureLevel { level }));
        }
    }

    /// Returns the feature level that a member supports if the member is connected and its report is current.
    /// Otherwise returns the lowest feature level.
    fn confirmed_level(&self, id: NodeId) -> u32 {
        let is_here =
            id == self.config.id || (self.is_connected_both_ways(id) && self.was_heard_while_leading(id));
        self.reported_level(id).filter(|_| is_here).unwrap_or(FIRST_LEVEL)
    }

    /// Returns the feature level that a member last reported.
    pub(super) fn reported_level(&self, id: NodeId) -> Option<u32> {
        if id == self.config.id {
            return Some(self.own_level());
        }
        self.reported_build(id).map(|build| build.feature_level.max(FIRST_LEVEL))
    }

    /// Returns whether a command needs a higher feature level than the cluster has. A damaged store no longer
    /// follows the level, so its node leaves the check to an intact leader.
    pub(super) fn lacks_level(&self, command: &[u8]) -> bool {
        command::level_of(command) > self.level() && !self.is_damaged()
    }

    /// Handles a write that needs a higher feature level than the cluster has. Rejects it if a member is
    /// known not to support that level. Otherwise queues it until the level is raised, or returns it to be
    /// forwarded so that the leader learns of the need.
    pub(super) fn hold_for_level(&mut self, write: PendingWrite<T>) -> Option<PendingWrite<T>> {
        let needed = command::level_of(&write.command);
        let held_by = self.held_by(|told| told.is_some_and(|told| told < needed));
        if !held_by.is_empty() {
            let error = write.failure(WriteError::FeatureLevel { needed, level: self.level(), held_by });
            self.effects.push(Effect::ReplyWrite(write.ticket, Err(error)));
            return None;
        }
        match self.route_to_leader() {
            LeaderRoute::Here => self.want_level(needed),
            LeaderRoute::Peer(_)
                if self.levels.asked_ms.is_none_or(|at| self.now_ms >= at + ASK_INTERVAL_MS) =>
            {
                self.levels.asked_ms = Some(self.now_ms);
                return Some(write);
            }
            LeaderRoute::Peer(_) | LeaderRoute::None => {}
        }
        self.writes.wait(write);
        None
    }

    /// Returns the error for a write that was still waiting for a leader or for a higher feature level at its
    /// deadline.
    pub(super) fn timeout_error(&self, command: &[u8]) -> WriteError {
        let needed = command::level_of(command);
        if needed <= self.level() || self.raft.leader().is_none() {
            return Unavailable::NoLeader.into();
        }
        let held_by = self.held_by(|told| told.is_none_or(|told| told < needed));
        WriteError::FeatureLevel { needed, level: self.level(), held_by }
    }

    /// Lists, for an error message, the members whose reported feature level satisfies the predicate `holds`.
    fn held_by(&self, holds: impl Fn(Option<u32>) -> bool) -> String {
        let held = (self.directory.members.iter()).filter_map(|member| {
            let id = NodeId(member.id);
            let told = self.reported_level(id);
            let reach = told.map_or("has not been heard from yet".to_string(), |level| {
                format!("supports only level {level}")
            });
            holds(told).then(|| format!("{id} in slot {} {reach}", member.slot))
        });
        held.collect::<Vec<_>>().join(", ")
    }
}
