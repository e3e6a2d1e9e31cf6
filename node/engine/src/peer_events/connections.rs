//! The state of the message streams to and from each peer.
//!
//! Two nodes have one stream in each direction, and each opens and closes on its own. A peer is *connected*
//! while this node's stream to it is open.

use balsa_raft::NodeId;
use std::collections::BTreeSet;

/// The open streams, by peer.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    connected: BTreeSet<NodeId>,
    /// Connected peers that have sent nothing since they connected. Such a peer may have restarted with a
    /// different build.
    awaiting_first_message: BTreeSet<NodeId>,
    /// The peers whose streams to this node are open.
    inbound: BTreeSet<NodeId>,
}

impl Connections {
    pub(crate) fn note_connected(&mut self, peer: NodeId) {
        self.connected.insert(peer);
        self.awaiting_first_message.insert(peer);
    }

    /// Records that the stream to a peer has closed. Returns whether it was open.
    pub(crate) fn note_disconnected(&mut self, peer: NodeId) -> bool {
        self.awaiting_first_message.remove(&peer);
        self.connected.remove(&peer)
    }

    pub(crate) fn note_inbound_opened(&mut self, peer: NodeId) {
        self.inbound.insert(peer);
    }

    pub(crate) fn note_inbound_closed(&mut self, peer: NodeId) {
        self.inbound.remove(&peer);
    }

    pub(crate) fn note_message(&mut self, from: NodeId) {
        self.awaiting_first_message.remove(&from);
    }

    /// Returns the connected peers.
    pub(crate) fn peers(&self) -> &BTreeSet<NodeId> {
        &self.connected
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    pub(crate) fn is_awaiting_first_message(&self, peer: NodeId) -> bool {
        self.awaiting_first_message.contains(&peer)
    }

    /// Returns whether `peer` can both receive a request and respond. It responds on a stream of its own, and
    /// drops responses while that is down.
    pub(crate) fn is_connected_both_ways(&self, peer: NodeId) -> bool {
        self.is_connected(peer) && !self.is_awaiting_first_message(peer)
    }

    /// Returns whether Raft should treat a peer as disconnected. For the leader, that waits until both
    /// streams have closed, because a last message would make a crashed leader seem alive until the election
    /// timeout.
    pub(crate) fn is_lost(&self, peer: NodeId, leader: Option<NodeId>) -> bool {
        let may_still_hear_leader = leader == Some(peer) && self.inbound.contains(&peer);
        !self.is_connected(peer) && !may_still_hear_leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    #[test]
    fn each_new_connection_needs_a_message_from_the_peer() {
        let mut connections = Connections::default();
        for _ in 0..2 {
            connections.note_connected(PEER);
            assert!(connections.is_connected(PEER) && !connections.is_connected_both_ways(PEER));
            connections.note_message(PEER);
            assert!(connections.is_connected_both_ways(PEER));

            assert!(connections.note_disconnected(PEER));
            assert!(!connections.note_disconnected(PEER));
            assert!(!connections.is_connected_both_ways(PEER));
        }
    }

    #[test]
    fn a_leader_is_lost_only_once_both_streams_have_closed() {
        let mut connections = Connections::default();
        connections.note_connected(PEER);
        connections.note_inbound_opened(PEER);
        assert!(!connections.is_lost(PEER, None));

        connections.note_disconnected(PEER);
        assert!(connections.is_lost(PEER, None));
        assert!(!connections.is_lost(PEER, Some(PEER)));

        connections.note_inbound_closed(PEER);
        assert!(connections.is_lost(PEER, Some(PEER)));
    }
}
