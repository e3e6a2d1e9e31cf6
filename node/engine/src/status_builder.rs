//! The construction of the node's [`Status`] from the engine's parts.

use crate::Engine;
use crate::event::Tickets;
use crate::status::{self, Phase, Role, Status};

impl<T: Tickets> Engine<T> {
    /// Returns the node's status if it has changed since the last call.
    pub fn take_status(&mut self) -> Option<Status> {
        std::mem::take(&mut self.status_changed).then(|| self.status())
    }

    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        Status {
            cluster: Some(self.config.cluster),
            ancestors: self.directory.ancestors.iter().copied().map(status::ClusterId).collect(),
            origins: self.directory.origins.clone(),
            node: Some(self.config.id),
            slot: self.config.slot,
            phase: match self.stopping {
                Some(_) => Phase::Stopping,
                None if self.is_removed() => Phase::Removed,
                None => Phase::Running,
            },
            waiting_for: self
                .removal()
                .map(|removal| removal.advice().to_string())
                .or_else(|| self.relocation_wait())
                .or_else(|| self.roll_call_wait()),
            role: self.role(),
            term: self.raft.term(),
            leader: self.raft.leader().filter(|_| !self.is_removed()),
            first_index: self.raft.first_index(),
            last_index: self.raft.last_index(),
            commit_index: self.raft.commit_index(),
            applied_index: self.applied,
            caught_up: self.is_caught_up() && !self.is_damaged(),
            feature_level: self.level(),
            cluster_time_ms: self.clock.estimate(self.now_ms),
            storage_full: self.storage_full().map(str::to_owned),
            store_bytes: self.store_bytes(),
            space: self.space_status(),
            members: self.directory.members.iter().map(|member| self.member_status(member)).collect(),
            former_addresses: self.address_filter.former().clone(),
            peer_backups: self
                .other_members()
                .into_iter()
                .filter_map(|id| self.report_of(id)?.backups)
                .collect(),
            leader_changes: self.leader_changes,
            notices: self.notices(),
            is_store_outdated: self.is_store_outdated(),
            is_leader_disconnected: (self.raft.leader())
                .is_some_and(|id| id != self.config.id && !self.connected.contains(&id)),
        }
    }

    pub(super) fn role(&self) -> Role {
        match self.raft.role() {
            _ if self.is_removed() => Role::Follower,
            balsa_raft::Role::Leader => Role::Leader,
            balsa_raft::Role::Candidate | balsa_raft::Role::PreCandidate => Role::Candidate,
            balsa_raft::Role::Follower if self.raft.membership().learners.contains(&self.config.id) => {
                Role::Learner
            }
            balsa_raft::Role::Follower => Role::Follower,
        }
    }
}
