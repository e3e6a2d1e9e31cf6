//! The handling of the peers' messages.

use crate::Engine;
use crate::event::Tickets;
use crate::message::PeerMessage;
use balsa_raft::NodeId;
use balsa_raft::message::Body;

impl<T: Tickets> Engine<T> {
    pub(super) fn handle_message(&mut self, from: NodeId, message: PeerMessage) {
        if self.is_from_fork(from, &message) {
            return;
        }
        // Periodic reports are too rare to show liveness: a member that sends nothing else would come and go.
        let is_periodic =
            matches!(&message, PeerMessage::Introduce { report, .. } if self.report_of(from) == Some(report));
        if !is_periodic || self.awaiting_first_message.contains(&from) {
            self.heard_from(from);
        }
        match message {
            PeerMessage::Raft(message) => {
                if message.from != from || message.to != self.config.id {
                    return; // drop a message whose sender or recipient does not match the connection
                }
                if self.must_drop(&message) || self.is_catching_up_too_fast(&message) {
                    return;
                }
                let sender_term = message.term;
                // Only an append message carries the leader's true commit index. In a heartbeat, the commit
                // index is capped at this node's match index.
                let told = match &message.body {
                    Body::Append { commit, .. } => Some(*commit),
                    _ => None,
                };
                if matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
                    self.connect_back(from);
                }
                self.raft.step(message);
                if self.raft.leader() == Some(from) && sender_term == self.raft.term() {
                    self.heard_from_leader(told);
                }
            }
            PeerMessage::Introduce {
                peer_address,
                etcd_address,
                build,
                is_low_on_disk,
                free_bytes,
                report,
                state,
            } => {
                self.note_etcd_address(from, etcd_address);
                self.handle_introduction(from, peer_address, build);
                self.note_disk(from, is_low_on_disk, free_bytes);
                self.note_report(from, report);
                self.handle_state_report(from, state.map(|state| *state));
            }
            PeerMessage::Standing { members, time } => {
                self.handle_progress(from, members);
                self.note_leader_time(time);
            }
            PeerMessage::Forward { id, command } => self.handle_forward(from, id, command),
            PeerMessage::ForwardReply { id, result } => self.handle_forward_reply(from, id, result),
            PeerMessage::ReadIndex { id, term } => self.handle_read_index(from, id, term),
            PeerMessage::ReadIndexReply { id, index } => self.handle_read_index_reply(from, id, index),
            PeerMessage::Admin { id, request } => self.handle_peer_admin(from, id, request),
            PeerMessage::AdminReply { id, result } => self.handle_admin_reply(from, id, result),
        }
    }

    pub(super) fn handle_not_sent(&mut self, to: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Raft(_) => self.raft.handle_unreachable(to),
            PeerMessage::Forward { id, .. } => self.handle_forward_not_sent(to, id),
            // Only Raft messages and forwarded writes need handling when they cannot be sent: read requests
            // are retried on a timer, and if a response is lost, the requesting node times out.
            _ => {}
        }
    }
}
