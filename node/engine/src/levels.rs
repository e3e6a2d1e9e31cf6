//! Feature levels: the replicated version number that determines which commands may appear in the log.
//!
//! Each node reports the highest level that it supports in its first message on a connection. The level never
//! decreases.
//!
//! No write is accepted below the [floor](crate::EngineConfig::oldest_level). The leader raises a lower cluster
//! to it at once, and ignores *outdated* peers, which support less. So those neither elect it nor commit its
//! entries, and a node among too many of them changes nothing.
//!
//! Beyond the floor, the leader raises the level of a new cluster at once, and later only for an administrator.
//! Every voter and learner must support the level, be connected, and have sent a message on that connection
//! since the leader was elected. Until then, an upgraded cluster can roll back.

mod raise;

pub(crate) use raise::Levels;

use crate::event::{Effect, Tickets};
use crate::message::PeerMessage;
use crate::request::{AdminRequest, Unavailable, WriteError};
use crate::writes::PendingWrite;
use crate::{Engine, LeaderRoute};
use balsa_raft::NodeId;
use balsa_store::FIRST_LEVEL;
use balsa_store::command::{self, Operation, SetFeatureLevel};
use bytes::Bytes;

impl<T: Tickets> Engine<T> {
    /// Declares that the cluster has just been bootstrapped, and should start at the highest level that all
    /// members support.
    pub fn start_at_highest_level(&mut self) {
        self.levels.note_new_cluster();
    }

    /// Returns the cluster's feature level as of this node's applied index.
    pub(super) fn level(&self) -> u32 {
        self.hints.feature_level
    }

    /// Returns the feature level that this node supports: the configured level, or the cluster's if that is
    /// higher.
    pub(super) fn own_level(&self) -> u32 {
        self.config.feature_level.max(self.level())
    }

    /// Returns the feature level that a member last reported.
    pub(super) fn reported_level(&self, id: NodeId) -> Option<u32> {
        if id == self.config.id {
            return Some(self.own_level());
        }
        self.members.build_of(id).map(|build| build.feature_level.max(FIRST_LEVEL))
    }

    /// Returns whether a peer has reported that it does not support the floor.
    pub(super) fn is_outdated(&self, id: NodeId) -> bool {
        self.reported_level(id).is_some_and(|level| level < self.config.oldest_level)
    }

    /// Returns whether the store is known to be below the floor. A damaged store no longer follows the level.
    pub(super) fn is_below_floor(&self) -> bool {
        self.level() < self.config.oldest_level && !self.repair.is_damaged()
    }

    /// Drops all messages to outdated peers but the introductions. Entries would make such a peer stop.
    pub(super) fn spare_outdated_peers(&mut self) {
        if !self.knows_outdated_peer() {
            return;
        }

        let mut effects = std::mem::take(&mut self.effects);
        effects.retain(|effect| match effect {
            Effect::Send { message: PeerMessage::Introduce { .. }, .. } => true,
            Effect::Send { to, .. } => !self.is_outdated(*to),
            _ => true,
        });
        self.effects = effects;
    }

    /// As leader, raises the feature level to the floor, and that of a new cluster further once all members have
    /// reported theirs.
    pub(super) fn maybe_want_initial_level(&mut self) {
        if self.levels.awaits_initial_reports() {
            // `None` sorts first, so there is a lowest level only once every member has reported.
            let reported = self.directory.members.iter().map(|member| self.reported_level(NodeId(member.id)));
            let Some(lowest) = reported.min().flatten() else { return };
            self.levels.note_initial_level(lowest);
        }

        self.propose_level(self.config.oldest_level);
        if let Some(level) = self.levels.pending_initial_level(self.hints.feature_level) {
            self.propose_level(level);
        }
    }

    /// As follower, requests a raise to the floor, which a leader of the previous release does not propose by
    /// itself. Such a leader also waits for absent members, so a leadership transfer is the fallback.
    pub(super) fn maybe_request_floor(&mut self) {
        let leader = match self.route_to_leader() {
            LeaderRoute::Peer(leader)
                if self.is_below_floor() && self.freshness.is_caught_up(self.applied) =>
            {
                leader
            }
            _ => return self.levels.stop_waiting_for_floor(),
        };

        // No request has the ID 0, so the responses are ignored. An entry that is not applied may be the raise.
        if self.applied == self.raft.last_index() {
            let command = command::encode_level_request(self.config.oldest_level);
            self.effects.push(Effect::Send { to: leader, message: PeerMessage::Forward { id: 0, command } });
        }

        // An outdated member may be capped on purpose, and one upgraded node must not cut it off. A transfer
        // deposes the leader even if this node then loses the election.
        if self.levels.take_overdue_floor(self.now_ms) && !self.knows_outdated_peer() && self.reaches_quorum()
        {
            let request = AdminRequest::TransferLeadership { to: Some(self.config.id) };
            self.effects.push(Effect::Send { to: leader, message: PeerMessage::Admin { id: 0, request } });
        }
    }

    /// As leader, tries to raise the cluster to the level of a command, if that is a request for it.
    pub(super) fn want_level_of(&mut self, command: &Bytes) {
        if command::is_level_request(command) {
            self.levels.want(command::level_of(command));
            self.maybe_raise_level();
        }
    }

    /// As leader, proposes the requested feature level, if all members support it.
    pub(super) fn maybe_raise_level(&mut self) {
        self.propose_level(self.levels.wanted());
    }

    /// Returns whether a command must wait for a higher feature level than the cluster has. A damaged store no
    /// longer follows the level, so its node leaves the check to an intact leader.
    pub(super) fn lacks_level(&self, command: &[u8]) -> bool {
        self.is_below_floor() || (command::level_of(command) > self.level() && !self.repair.is_damaged())
    }

    /// Handles a write that needs a higher feature level than the cluster has. Queues it until the level is
    /// raised, rejects it if that will not happen, or returns it to be forwarded so that the leader learns of the
    /// request.
    pub(super) fn hold_for_level(&mut self, write: PendingWrite<T>) -> Option<PendingWrite<T>> {
        if self.is_below_floor() {
            self.writes.wait(write);
            return None;
        }

        let needed = command::level_of(write.command());
        let mut held_by = self.held_by(|reported| reported.is_some_and(|level| level < needed));
        if !held_by.is_empty() {
            held_by += "; upgrade such a member, or remove its setting feature_level";
        } else if !command::is_level_request(write.command()) {
            held_by = format!("an administrator must run `balsa feature-level {needed}`");
        }
        if !held_by.is_empty() {
            let error = WriteError::FeatureLevel { needed, level: self.level(), held_by };
            self.effects.push(write.fail(error));
            return None;
        }

        match self.route_to_leader() {
            LeaderRoute::Here => self.want_level_of(write.command()),
            LeaderRoute::Peer(_) if self.levels.take_due_request(self.now_ms) => return Some(write),
            LeaderRoute::Peer(_) | LeaderRoute::None => {}
        }
        self.writes.wait(write);
        None
    }

    /// Returns the error for a write that was still waiting for a leader or for a higher feature level at its
    /// deadline.
    pub(super) fn timeout_error(&self, command: &[u8]) -> WriteError {
        // Below the floor, a member of the previous release may still serve the client.
        let needed = command::level_of(command);
        if needed <= self.level() || self.is_below_floor() || self.raft.leader().is_none() {
            return Unavailable::NoLeader.into();
        }

        let held_by = self.held_by(|reported| reported.is_none_or(|level| level < needed));
        WriteError::FeatureLevel { needed, level: self.level(), held_by }
    }

    fn reaches_quorum(&self) -> bool {
        let is_reached = |id| id == self.config.id || self.connections.is_connected_both_ways(id);
        balsa_raft::quorum::has_quorum(self.raft.membership(), is_reached)
    }

    fn knows_outdated_peer(&self) -> bool {
        self.members.lowest_level().is_some_and(|level| level < self.config.oldest_level)
    }

    fn propose_level(&mut self, level: u32) {
        if level <= self.level() || !self.raft.is_leader() || self.levels.is_raising() {
            return;
        }

        // An uncommitted membership may be rolled back to one whose members were not checked.
        if self.raft.is_changing_membership() {
            return;
        }

        // Wait until all entries from earlier terms are applied, because one of them may already have raised
        // the level.
        if self.raft.term_at(self.applied) != Some(self.raft.term()) {
            return;
        }

        // A member that does not support the floor must be upgraded, so an absent one is not waited for.
        let is_supported = level <= self.config.oldest_level
            || self.directory.members.iter().all(|member| self.confirmed_level(NodeId(member.id)) >= level);
        if is_supported
            && let Some(index) = self.propose_own(Operation::SetFeatureLevel(SetFeatureLevel { level }))
        {
            self.levels.note_proposed(index);
        }
    }

    /// Returns the feature level that a member supports if the member is connected and its report is current.
    /// Otherwise returns the lowest feature level.
    fn confirmed_level(&self, id: NodeId) -> u32 {
        // A member that has been silent may have restarted with an older build.
        let is_current = id == self.config.id
            || (self.connections.is_connected_both_ways(id) && self.members.was_heard_while_leading(id));
        self.reported_level(id).filter(|_| is_current).unwrap_or(FIRST_LEVEL)
    }

    /// Lists, for an error message, the members whose reported feature level satisfies the predicate `holds`.
    fn held_by(&self, holds: impl Fn(Option<u32>) -> bool) -> String {
        let mut holders = Vec::new();
        for member in &self.directory.members {
            let id = NodeId(member.id);
            let reported = self.reported_level(id);
            if !holds(reported) {
                continue;
            }
            holders.push(match reported {
                Some(level) => format!("{id} in slot {} supports only level {level}", member.slot),
                None => format!("{id} in slot {} has not been heard from yet", member.slot),
            });
        }
        holders.join(", ")
    }
}
