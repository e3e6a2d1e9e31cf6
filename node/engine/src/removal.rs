//! This node's own removal from the cluster.
//!
//! Removing a node takes three steps. While the entry is only appended, the node may still be needed and
//! stays connected. Once the entry commits, the node is told. After a grace period, it is disconnected. A
//! node that missed the entry learns of its removal when a member rejects its next stream.
//!
//! A node never infers its removal from silence, failed elections or a member list that may be out of date.
//! It trusts only the committed record of removed nodes
//! ([`Directory::removed`](crate::directory::Directory::removed)).

use crate::Engine;
use crate::event::{Effect, Tickets};
use crate::request::Unavailable;
use balsa_raft::NodeId;

/// The state of this node after its removal from the cluster.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The time at which to close all peer connections, if that is still to be done.
    disconnect_at_ms: Option<u64>,
    /// The action that the node is waiting for.
    advice: &'static str,
    /// The error for every request.
    reason: Unavailable,
}

impl Removal {
    /// Describes the action that the removed node is waiting for, as a noun phrase for status output.
    pub(crate) fn advice(&self) -> &'static str {
        self.advice
    }

    /// Returns `true` once, when the time to close all peer connections has come.
    pub(crate) fn take_due_disconnection(&mut self, now_ms: u64) -> bool {
        self.disconnect_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some()
    }
}

impl<T: Tickets> Engine<T> {
    /// Returns whether this node has left the cluster: its removal is known to be committed, or it has
    /// diverged.
    pub(super) fn is_removed(&self) -> bool {
        self.removal.is_some()
    }

    /// Marks this node as removed from the cluster, because a member rejected its peer connection for that
    /// reason.
    pub(super) fn handle_told_removed(&mut self, by: NodeId) {
        if !self.is_removed() {
            tracing::info!(node = %self.config.id, %by, "a member reports that this node was removed");
            self.become_removed(None);
        }
    }

    /// Stops serving requests, and closes all peer connections at `disconnect_at_ms`, or at once if that is
    /// `None`.
    pub(super) fn become_removed(&mut self, disconnect_at_ms: Option<u64>) {
        // A process that has never seen a leader was started after the removal.
        let returned = !self.leaders.has_seen_leader();
        let advice = if returned {
            "its data to be set aside: this node was removed from the cluster while it was away"
        } else {
            "a restart: this node was removed from the cluster. When started again, it sets its data aside and joins under \
             a new identity"
        };
        let ask = self.other_client_addresses();
        tracing::warn!(
            node = %self.config.id, term = %self.raft.term(), returned, ask,
            "this node was removed from the cluster"
        );

        self.removal = Some(Removal { disconnect_at_ms, advice, reason: Unavailable::Removed { ask } });
        self.status_changed = true;
        self.effects.push(Effect::Removed { returned });
        if disconnect_at_ms.is_none() {
            self.effects.push(Effect::SetPeers(Vec::new()));
        }
        self.reject_all_as_removed();
    }

    /// Stops serving requests, because a majority contradicts this node's data. The node keeps sending its
    /// reports.
    pub(super) fn leave_as_diverged(&mut self) {
        tracing::error!(node = %self.config.id, "this node has diverged from a majority of the voters, and stops serving requests");
        let advice = "its data to be set aside: a majority of the voters has other data";
        let reason = Unavailable::Diverged { ask: self.other_client_addresses() };
        self.removal = Some(Removal { disconnect_at_ms: None, advice, reason });
        self.effects.push(Effect::Diverged);
    }

    /// Fails all requests that are waiting for a leader, because this node has been removed from the cluster.
    pub(super) fn reject_all_as_removed(&mut self) {
        let Some(reason) = self.removal.as_ref().map(|removal| removal.reason.clone()) else { return };
        self.writes.reject_waiting(&reason, &mut self.effects);
        self.reads.reject_waiting(&reason, &mut self.effects);
        self.reject_admins_as_removed(&reason);
    }

    /// Lists, for an error message, the nodes that a client should use instead of this one.
    fn other_client_addresses(&self) -> String {
        let others = self.directory.members.iter().filter(|member| member.id != self.config.id.0);
        let addresses: Vec<&str> = others.map(|member| member.client_address.as_str()).collect();
        if addresses.is_empty() { "another member".to_string() } else { addresses.join(", ") }
    }
}
