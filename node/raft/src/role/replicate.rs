//! Log replication: builds the leader's appends, heartbeats and `TimeoutNow` messages, once per `Ready`.
//!
//! One append per peer carries everything proposed since the previous `Ready`, up to the size limit. With
//! [`crate::Config::gather_appends`], entries that arrive while that append is unacknowledged are batched for
//! at most one tick, as in Minshall's variant of Nagle's algorithm. The result is fewer and larger disk
//! writes.
//!
//! A new commit index is piggybacked on the next append. A peer with no appends in flight may not get one
//! soon, so it receives the commit index in an immediate heartbeat. The heartbeats of a ReadIndex round carry
//! the commit index too.

use crate::log::Log;
use crate::message::Body;
use crate::node::Raft;
use crate::persist::After;
use crate::progress::{Progress, Sending, Window};
use crate::role::RoleState;
use crate::status::PeerState;
use crate::types::{Index, NodeId};

/// The result of sending a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotOutcome {
    /// The peer has received the whole snapshot.
    Done {
        /// The last log index that the snapshot includes.
        index: Index,
    },
    /// The snapshot transfer failed, or no snapshot was available.
    Failed,
}

impl Raft {
    /// Queues all appends, heartbeats and leadership transfer messages that are due. Does nothing unless this
    /// node is the leader.
    pub(crate) fn prepare_leader_messages(&mut self) {
        let (config, window) = (&self.config, self.window());
        let (max_append_bytes, gathers) = (config.max_append_bytes, config.gather_appends);
        let RoleState::Leader(leader) = &mut self.role else { return };

        let new_round = leader.reads.begin_round();
        let heartbeat_due = std::mem::take(&mut leader.heartbeat_due);
        let (context, commit) = (leader.reads.context(), self.log.commit());
        let mut messages: Vec<(NodeId, Body)> = Vec::new();
        for (&id, peer) in &mut leader.peers {
            if needs_compacted(peer, &self.log, window, self.now) {
                if leader.archived.contains(&peer.next) {
                    if !std::mem::replace(&mut peer.is_reading, true) {
                        self.entries_wanted.push((id, peer.next));
                    }
                } else if peer.active {
                    // Request a snapshot only for a responsive peer, because a transfer to a silent peer
                    // would fail.
                    peer.become_snapshot();
                    self.snapshots_wanted.push(id);
                }
            } else {
                while let Some(body) = next_append(peer, &self.log, window, max_append_bytes, self.now) {
                    messages.push((id, body));
                    if gathers && peer.next > self.log.last() {
                        // Extension to basic Raft: batch new entries while an append to the peer is
                        // unacknowledged.
                        peer.gather(self.now);
                    }
                }
            }
            let verified = commit.min(peer.matched);
            let needs_read_heartbeat = new_round && self.log.membership().is_voter(id);
            let cannot_wait = std::mem::take(&mut peer.has_waiting_reads) || peer.is_idle();
            if heartbeat_due || needs_read_heartbeat || (cannot_wait && peer.commit_sent < verified) {
                peer.commit_sent = peer.commit_sent.max(verified);
                messages.push((id, Body::Heartbeat { commit: verified, context }));
            }
        }
        // Extension to basic Raft: stop tracking a removed peer once it has the entry that removes it and has
        // been told that the entry is committed.
        leader
            .peers
            .retain(|_, peer| peer.departing.is_none_or(|at| at > peer.matched || at > peer.commit_sent));

        // Extension (leadership transfer): send `TimeoutNow` once the target's log has caught up.
        if let Some(transfer) = &mut leader.transfer
            && !transfer.timeout_now_sent
            && leader.peers.get(&transfer.to).is_some_and(|peer| peer.matched == self.log.last())
        {
            transfer.timeout_now_sent = true;
            messages.push((transfer.to, Body::TimeoutNow { last_index: self.log.last() }));
        }
        let step_down_due = leader.step_down_due;
        for (to, body) in messages {
            self.send(After::HardState, to, body);
        }
        if new_round {
            // A single voter is its own quorum, so its reads are confirmed without any heartbeat response.
            self.confirm_reads();
        }
        if step_down_due {
            self.step_down_to_successor();
        }
    }

    /// Returns whether this node leads, and its next `Ready` has the periodic heartbeats. A read that starts
    /// now needs no others.
    pub fn is_heartbeat_due(&self) -> bool {
        self.leading().is_some_and(|leader| leader.heartbeat_due)
    }

    /// Sends an empty append to every idle peer, because only an append carries the leader's true commit
    /// index. A peer that has restarted needs that index to know that it has caught up. Does nothing unless
    /// this node is the leader.
    pub fn announce_commit(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.peers.values_mut().filter(|peer| peer.is_idle()).for_each(Progress::request_append);
    }

    pub(super) fn window(&self) -> Window {
        Window { max_messages: self.config.max_inflight_appends, max_bytes: self.config.max_inflight_bytes }
    }

    /// Reports the result of sending a snapshot that [`crate::Ready::snapshots_wanted`] requested.
    pub fn handle_snapshot_sent(&mut self, peer: NodeId, outcome: SnapshotOutcome) {
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            match outcome {
                SnapshotOutcome::Done { index } => peer.snapshot_sent(index.min(self.log.last()), self.now),
                SnapshotOutcome::Failed => peer.snapshot_failed(self.now),
            }
        }
    }
}

/// Returns whether an append is due, but the next entry to send has been compacted.
fn needs_compacted(peer: &Progress, log: &Log, window: Window, now: u64) -> bool {
    peer.state() != PeerState::Snapshot
        && peer.next <= log.compacted()
        && peer.sending(log.last(), window, now) != Sending::Nothing
}

/// Builds the next append for a peer, if one is due, and records it as sent.
fn next_append(peer: &mut Progress, log: &Log, window: Window, max_bytes: usize, now: u64) -> Option<Body> {
    let sending = peer.sending(log.last(), window, now);
    if sending == Sending::Nothing {
        return None;
    }
    let prev_index = peer.next.prev();
    let prev_term = log.term_at(prev_index)?;
    let (entries, bytes) = match sending {
        Sending::Entries => log.entries_from(peer.next, max_bytes),
        Sending::Empty | Sending::Nothing => (Vec::new(), 0),
    };
    let last = Index(prev_index.0 + entries.len() as u64);
    peer.sent(last, bytes, log.commit(), now);
    Some(Body::Append { prev_index, prev_term, entries, commit: log.commit() })
}
