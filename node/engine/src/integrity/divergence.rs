//! Divergence: members with different committed logs or state digests.
//!
//! Every difference becomes a notice. Members with forked logs exchange nothing but reports, so that neither
//! overwrites the other. A node leaves the cluster only if a majority of the voters contradicts it, and
//! agrees with each other.

use super::{Integrity, names};
use crate::Engine;
use crate::event::Tickets;
use crate::evidence::{NoticeKind, StateReport};
use crate::message::PeerMessage;
use balsa_raft::quorum::majority_size;
use balsa_raft::{NodeId, Raft};

impl Integrity {
    /// Returns whether a message must be dropped, because its sender has committed other entries than this
    /// node.
    pub(crate) fn is_from_fork(&mut self, from: NodeId, message: &PeerMessage) -> bool {
        match message {
            PeerMessage::Introduce { .. } => false,
            PeerMessage::Raft(message) => self.peers.check_fork(from, Some(message.term)),
            _ => self.peers.check_fork(from, None),
        }
    }

    /// Returns whether a majority agrees on another history, or on another digest at one index.
    fn is_outvoted(&self, now_ms: u64, raft: &Raft) -> bool {
        self.is_history_outvoted(now_ms, raft) || self.is_digest_outvoted(now_ms, raft)
    }

    fn is_history_outvoted(&self, now_ms: u64, raft: &Raft) -> bool {
        let recent = self.peers.recent_reports(now_ms);
        let forked: Vec<_> = recent.filter(|(_, report)| report.history.contradicts(&self.history)).collect();

        // Two histories that extend the same one may still contradict each other, so a group consists of one
        // history and its prefixes.
        forked.iter().any(|(_, newest)| {
            let group = forked.iter().copied().filter(|(_, report)| {
                report.history.last() <= newest.history.last() && !report.history.contradicts(&newest.history)
            });
            is_majority(raft, group)
        })
    }

    fn is_digest_outvoted(&self, now_ms: u64, raft: &Raft) -> bool {
        for (index, own) in self.digests.iter() {
            let reported =
                self.peers.recent_reports(now_ms).filter_map(|(_, report)| report.digests.at(index));
            for other in reported.filter(|digest| *digest != own) {
                let recent = self.peers.recent_reports(now_ms);
                if is_majority(raft, recent.filter(|(_, report)| report.digests.at(index) == Some(other))) {
                    return true;
                }
            }
        }
        false
    }
}

impl<T: Tickets> Engine<T> {
    /// Compares this node's history and digests with those of the selected peers, and acts on all known
    /// differences.
    pub(super) fn compare_with_peers(&mut self, is_selected: impl Fn(NodeId) -> bool) {
        if self.is_removed() {
            return;
        }

        let Integrity { peers, history, digests, .. } = &mut self.integrity;
        peers.compare(history, digests, is_selected);
        let differing = peers.differing();
        if differing.is_empty() {
            self.set_notice(NoticeKind::Contradiction, None);
            return;
        }

        let members = names(&self.directory, differing);
        if self.set_notice(NoticeKind::Contradiction, Some(members.clone())) {
            tracing::error!(node = %self.config.id, members, "this node's committed data differs from that of other members");
        }

        // A node that leaves sets all of its data aside, so it no longer waits to heal from a loss.
        if self.integrity.is_outvoted(self.now_ms, &self.raft) {
            self.raft.suspend();
            self.set_notice(NoticeKind::LostData, None);
            self.set_notice(NoticeKind::Diverged, Some(String::new()));
            self.leave_as_diverged();
        }
    }
}

/// Returns whether a group is a majority of all nodes that it or this node takes for voters. The two sides of
/// a fork may have different memberships, and must not both give way.
fn is_majority<'a>(raft: &Raft, group: impl Iterator<Item = (NodeId, &'a StateReport)>) -> bool {
    let group: Vec<_> = group.collect();
    let mut voters = raft.possible_voters();
    for (_, report) in &group {
        voters.extend(report.voters.iter().copied().map(NodeId));
    }

    let votes = group.iter().filter(|(id, _)| voters.contains(id)).count();
    votes >= majority_size(voters.len())
}
