//! The state of the message streams to and from each peer.

use super::Engine;
use super::event::Tickets;
use balsa_raft::NodeId;

impl<T: Tickets> Engine<T> {
    pub(super) fn handle_connected(&mut self, peer: NodeId) {
        self.connected.insert(peer);
        self.awaiting_first_message.insert(peer);
        self.introduce_to(peer);
        self.log_time_soon();
        self.raft.handle_connection_restored(peer);
        self.maybe_start_first_election();
    }

    pub(super) fn handle_disconnected(&mut self, peer: NodeId) {
        self.awaiting_first_message.remove(&peer);
        if self.connected.remove(&peer) {
            self.forwards_broken(peer);
            self.reads_broken(peer);
            self.admins_broken(peer);
            self.report_lost_connection(peer);
        }
    }

    pub(super) fn handle_inbound_opened(&mut self, peer: NodeId) {
        self.inbound.insert(peer);
    }

    pub(super) fn handle_inbound_closed(&mut self, peer: NodeId) {
        self.inbound.remove(&peer);
        self.report_lost_connection(peer);
    }

    /// Tells Raft if a peer is disconnected. For the leader, that waits until both streams have closed,
    /// because a last message would make a crashed leader seem alive until the election timeout.
    fn report_lost_connection(&mut self, peer: NodeId) {
        let may_still_hear_leader = self.raft.leader() == Some(peer) && self.inbound.contains(&peer);
        if !self.connected.contains(&peer) && !may_still_hear_leader {
            self.raft.handle_connection_lost(peer);
        }
    }
}
