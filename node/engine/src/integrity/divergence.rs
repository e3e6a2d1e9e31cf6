//! Divergence: members with different committed logs or state digests.
//!
//! Every difference becomes a notice. Members with forked logs exchange nothing but reports, so that neither
//! overwrites the other. A node leaves the cluster only if a majority of the voters contradicts it, and
//! agrees with each other.

use super::Peer;
use crate::Engine;
use crate::event::Tickets;
use crate::evidence::{NoticeKind, StateReport};
use crate::message::PeerMessage;
use balsa_raft::NodeId;
use balsa_raft::quorum::majority_size;

impl Peer {
    /// Returns whether the peer has committed other entries than this node.
    pub(super) fn has_forked(&self) -> bool {
        self.has_other_history || self.contradicted_in.is_some()
    }

    fn differs(&self) -> bool {
        self.has_forked() || self.has_other_digest_at.is_some()
    }
}

impl<T: Tickets> Engine<T> {
    /// Returns whether a peer's data differs from this node's, so that its snapshot must not replace this
    /// node's store.
    pub(crate) fn differs_from(&self, id: NodeId) -> bool {
        self.integrity.peers.get(&id).is_some_and(Peer::differs)
    }

    /// Returns whether a message must be dropped, because its sender has committed other entries than this
    /// node.
    pub(crate) fn is_from_fork(&mut self, from: NodeId, message: &PeerMessage) -> bool {
        let Some(peer) = self.integrity.peers.get_mut(&from) else { return false };
        if let PeerMessage::Raft(message) = message {
            // The Raft core compares the logs again in each term.
            peer.contradicted_in.take_if(|term| *term < message.term);
        }
        peer.has_forked() && !matches!(message, PeerMessage::Introduce { .. })
    }

    /// Compares this node's history and digests with those of the selected peers, and acts on all known
    /// differences.
    pub(super) fn compare_with_peers(&mut self, is_selected: impl Fn(NodeId) -> bool) {
        if self.is_removed() {
            return;
        }
        let own = &mut self.integrity;
        for (_, peer) in own.peers.iter_mut().filter(|(id, _)| is_selected(**id)) {
            let Some(report) = &peer.report else { continue };
            peer.has_other_history = own.history.contradicts(&report.history);
            let Some(index) = own.digests.newest_shared(&report.digests) else { continue };
            if own.digests.at(index) == report.digests.at(index) {
                peer.has_other_digest_at.take_if(|differed_at| *differed_at <= index);
            } else {
                peer.has_other_digest_at = Some(index);
            }
        }
        let differing = own.peers.iter().filter(|(_, peer)| peer.differs());
        let differing: Vec<NodeId> = differing.map(|(id, _)| *id).collect();
        if differing.is_empty() {
            self.set_notice(NoticeKind::Contradiction, None);
            return;
        }
        let members = self.names(differing);
        if self.set_notice(NoticeKind::Contradiction, Some(members.clone())) {
            tracing::error!(node = %self.config.id, members, "this node's committed data differs from that of other members");
        }
        if self.is_outvoted() {
            self.raft.suspend();
            self.set_notice(NoticeKind::LostData, None);
            self.set_notice(NoticeKind::Diverged, Some(String::new()));
            self.leave_as_diverged();
        }
    }

    /// Returns whether a majority agrees on another history, or on another digest at one index.
    fn is_outvoted(&self) -> bool {
        let forked: Vec<_> = self
            .recent_reports()
            .filter(|(_, report)| report.history.contradicts(&self.integrity.history))
            .collect();
        let by_history = forked.iter().any(|(_, newest)| {
            self.is_majority(forked.iter().copied().filter(|(_, report)| {
                report.history.last() <= newest.history.last() && !report.history.contradicts(&newest.history)
            }))
        });
        by_history
            || self.integrity.digests.iter().any(|(index, own)| {
                let others = self.recent_reports().filter_map(|(_, report)| report.digests.at(index));
                others.filter(|digest| *digest != own).any(|digest| {
                    self.is_majority(
                        self.recent_reports().filter(|(_, report)| report.digests.at(index) == Some(digest)),
                    )
                })
            })
    }

    /// Returns whether a group is a majority of all nodes that it or this node takes for voters. The two
    /// sides of a fork may have different memberships, and must not both give way.
    fn is_majority<'a>(&self, group: impl Iterator<Item = (NodeId, &'a StateReport)>) -> bool {
        let group: Vec<_> = group.collect();
        let mut voters = self.raft.possible_voters();
        voters.extend(group.iter().flat_map(|(_, report)| &report.voters).copied().map(NodeId));
        group.iter().filter(|(id, _)| voters.contains(id)).count() >= majority_size(voters.len())
    }
}
