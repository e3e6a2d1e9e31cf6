//! Per-follower replication progress and flow control on the leader.
//!
//! ```text
//!            accepted                      rejected, unreachable
//!   Probe ─────────────▶ Replicate ───────────────────────────────▶ Probe
//!     │ next was compacted      │ next was compacted
//!     └────────▶ Snapshot ◀─────┘      Snapshot ── failed or timed out ──▶ Probe
//!                    └── installed ──▶ Replicate
//! ```
//! In *Probe*, the leader sends one append at a time to find where the logs match. It sends the next one when
//! the response arrives, or after a heartbeat interval if the follower responds only to heartbeats. In
//! *Replicate*, the leader pipelines appends up to a limit on messages and bytes. In *Snapshot*, it sends no
//! appends while the driver transfers a snapshot.
//!
//! Invariant: `matched < next`.

use crate::status::{PeerState, PeerStatus};
use crate::types::{Index, NodeId};
use std::collections::VecDeque;

/// Flow control limits on the unacknowledged appends to one follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) max_messages: usize,
    pub(crate) max_bytes: usize,
}

/// The leader's replication state for one follower.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The last index known to match the leader's log and be durable on the follower (matchIndex in the
    /// thesis). It never decreases within a term.
    pub(crate) matched: Index,
    /// The index of the next entry to send to the follower (nextIndex in the thesis).
    pub(crate) next: Index,
    /// Whether the follower has responded since the last quorum check.
    pub(crate) active: bool,
    /// The tick of the follower's last message in this term.
    heard_at: Option<u64>,
    /// The highest commit index sent to the follower.
    pub(crate) commit_sent: Index,
    /// The latest ReadIndex round that the follower has acknowledged.
    pub(crate) context: u64,
    /// Whether the follower has reads waiting for the commit index, which the leader must then send
    /// immediately.
    pub(crate) has_waiting_reads: bool,
    /// Whether the driver is reading archived entries for the follower.
    pub(crate) is_archive_read_pending: bool,
    /// The index of the membership entry that removed this peer, if any. The leader keeps replicating to a
    /// removed peer until the peer learns of its removal, but does not count it toward the new membership's
    /// quorum.
    pub(crate) departing: Option<Index>,
    state: State,
    /// The tick at which replication to the follower last made progress or was last retried.
    moved_at: u64,
    /// Whether an append is due even without new entries, to announce the commit index or to detect whether
    /// the appends in flight were lost. Only sending an append clears it.
    empty_append_due: bool,
    /// Whether a large probe is unanswered. Its retries are empty, because copies of it would congest a slow
    /// link.
    has_large_probe: bool,
    /// The last index and size in bytes of each unacknowledged append.
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// The last index and send tick of an unacknowledged append that reached the end of the log. New entries
    /// wait for that append, so that they can be sent as one batch.
    gathering_after: Option<(Index, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The leader is searching for the last entry at which the follower's log matches its own. `waiting` is
    /// true while a probe at `next - 1` is in flight.
    Probe { waiting: bool },
    /// The logs match, and the leader sends appends without waiting for responses (pipelining,
    /// thesis 10.2.2).
    Replicate,
    /// The follower is waiting for a snapshot. `sent` is the snapshot's index once the driver has sent the
    /// snapshot and the follower is installing it.
    Snapshot { sent: Option<Index> },
}

/// The number of retry intervals to wait before probing a follower that was sent a snapshot. Installing a
/// large snapshot takes time, and an early probe would be rejected and trigger another snapshot.
const SNAPSHOT_RETRY_FACTOR: u64 = 100;
/// The size from which the entries of a probe are sent only once.
const LARGE_PROBE_BYTES: usize = 16 << 10;

/// The kind of append message that the leader should send to a follower next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sending {
    /// The leader should send the follower an append with the entries starting at the follower's next index.
    Entries,
    /// The leader should send the follower an append without entries, which checks that their logs match just
    /// before the follower's next index.
    Empty,
    /// The leader should not send the follower an append now.
    Nothing,
}

impl Progress {
    /// Creates the replication progress for a follower whose log is unknown, so the leader starts by probing
    /// for the last matching entry.
    pub(crate) fn new(next: Index, active: bool, now: u64) -> Progress {
        Progress {
            matched: Index::ZERO,
            next,
            active,
            heard_at: None,
            commit_sent: Index::ZERO,
            context: 0,
            has_waiting_reads: false,
            is_archive_read_pending: false,
            departing: None,
            state: State::Probe { waiting: false },
            moved_at: now,
            empty_append_due: false,
            has_large_probe: false,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            gathering_after: None,
        }
    }

    /// Returns the follower's replication state as reported in the node's status.
    pub(crate) fn state(&self) -> PeerState {
        match self.state {
            State::Probe { .. } => PeerState::Probe,
            State::Replicate => PeerState::Replicate,
            State::Snapshot { .. } => PeerState::Snapshot,
        }
    }

    /// Returns the progress of the follower `id` as reported in the node's status.
    pub(crate) fn status(&self, id: NodeId) -> PeerStatus {
        PeerStatus { id, matched: self.matched, next: self.next, state: self.state(), active: self.active }
    }

    /// Returns the kind of append that is due for the follower at tick `now`, given that the leader's log
    /// ends at `last`.
    pub(crate) fn sending(&self, last: Index, window: Window, now: u64) -> Sending {
        // Batching delays new entries only within the tick in which the previous append was sent.
        let is_batching = self.gathering_after.is_some_and(|(_, sent_at)| sent_at == now);

        match self.state {
            State::Probe { waiting: false } if self.has_large_probe => Sending::Empty,
            State::Probe { waiting: false } => Sending::Entries,
            State::Replicate if self.next <= last && !is_batching && !self.is_full(window) => {
                Sending::Entries
            }
            State::Replicate if self.empty_append_due => Sending::Empty,
            State::Probe { waiting: true } | State::Replicate | State::Snapshot { .. } => Sending::Nothing,
        }
    }

    /// Returns whether the follower is replicating normally with no appends in flight. The leader then sends
    /// a new commit index in a heartbeat, because no append may follow soon to carry it.
    pub(crate) fn is_idle(&self) -> bool {
        self.state == State::Replicate && self.inflight.is_empty()
    }

    fn is_full(&self, window: Window) -> bool {
        self.inflight.len() >= window.max_messages || self.inflight_bytes >= window.max_bytes
    }

    /// Records that an append whose entries end at `last` was sent to the follower. For an empty append,
    /// `last` is `next - 1`.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize, commit: Index, now: u64) {
        // A follower commits no further than the end of the append that carries the commit index.
        self.commit_sent = self.commit_sent.max(commit.min(last));
        self.empty_append_due = false;

        match &mut self.state {
            State::Probe { waiting } => {
                *waiting = true;
                self.has_large_probe |= bytes >= LARGE_PROBE_BYTES;
                self.moved_at = now;
            }
            State::Replicate if last >= self.next => {
                // Sending more entries must not postpone the retry of those that are already in flight.
                if self.inflight.is_empty() {
                    self.moved_at = now;
                }

                // Assume that the append arrives, so that the next one can follow it at once.
                self.next = last.next();
                self.inflight.push_back((last, bytes));
                self.inflight_bytes += bytes;
            }
            // An empty append takes no space in the window.
            State::Replicate => {}
            State::Snapshot { .. } => unreachable!("append to a peer that awaits a snapshot"),
        }
    }

    /// Delays sending new entries to the follower, so that they form one batch, until the append that was
    /// just sent is acknowledged or the next tick.
    pub(crate) fn gather(&mut self, now: u64) {
        self.gathering_after = self.inflight.back().map(|(last, _)| (*last, now));
    }

    /// Records that the follower's log matches and is durable up to `index`. `compacted` is the leader's
    /// compaction point.
    pub(crate) fn accepted(&mut self, index: Index, compacted: Index, now: u64) {
        // Acknowledgements can arrive out of order, so neither index moves backwards.
        if index > self.matched {
            self.matched = index;
            self.moved_at = now;
        }
        self.next = self.next.max(self.matched.next());

        match self.state {
            State::Probe { .. } => self.become_replicate(),
            // The follower needs a snapshot until the leader's log has its next entry.
            State::Snapshot { .. } if self.matched >= compacted => {
                self.become_replicate();
                self.request_append();
            }
            State::Snapshot { .. } => {}
            State::Replicate => {
                // One acknowledgement covers all earlier appends, and frees their space in the window.
                while let Some((_, bytes)) = self.inflight.pop_front_if(|(last, _)| *last <= index) {
                    self.inflight_bytes -= bytes;
                }
                self.gathering_after.take_if(|(last, _)| *last <= index);
            }
        }
    }

    /// Returns whether a follower's rejection at `prev_index` belongs to an append in flight. Other
    /// rejections are stale and must be ignored (hazard 7). Rejections at or below the match index are always
    /// stale, since those entries are durable on the follower.
    pub(crate) fn is_current_rejection(&self, prev_index: Index) -> bool {
        if prev_index <= self.matched {
            return false;
        }
        match self.state {
            State::Probe { waiting } => waiting && prev_index == self.next.prev(),
            State::Replicate => prev_index < self.next,
            State::Snapshot { .. } => false,
        }
    }

    /// Starts probing for the follower's last matching entry at `next`, or just after the match index if that
    /// is higher.
    pub(crate) fn become_probe(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.state = State::Probe { waiting: false };
        self.clear_inflight();
    }

    fn become_replicate(&mut self) {
        self.next = self.matched.next();
        self.state = State::Replicate;
        self.clear_inflight();
    }

    /// Marks the follower as waiting for a snapshot, because it needs entries that the leader has compacted.
    pub(crate) fn become_snapshot(&mut self) {
        self.state = State::Snapshot { sent: None };
        self.clear_inflight();
    }

    /// Records that the driver has sent a snapshot at `index`. The follower acknowledges it separately.
    pub(crate) fn snapshot_sent(&mut self, index: Index, now: u64) {
        if let State::Snapshot { sent } = &mut self.state {
            *sent = Some(index);
            self.moved_at = now;
        }
    }

    /// Records that the driver failed to send the snapshot. The leader waits for a retry interval before it
    /// requests another snapshot.
    pub(crate) fn snapshot_failed(&mut self, now: u64) {
        if matches!(self.state, State::Snapshot { .. }) {
            self.become_probe(self.matched.next());
            self.state = State::Probe { waiting: true };
            self.moved_at = now;
        }
    }

    /// Schedules an append even if there are no new entries. Only an append carries the leader's true commit
    /// index, which a follower needs in order to know that it has caught up.
    pub(crate) fn request_append(&mut self) {
        self.empty_append_due = true;
    }

    /// Falls back from pipelining appends to probing the follower's log, because the appends in flight may
    /// have been lost.
    pub(crate) fn unreachable(&mut self) {
        if self.state == State::Replicate {
            self.become_probe(self.matched.next());
            // No probe is in flight, but waiting for one defers the next append until the follower responds
            // to a heartbeat.
            self.state = State::Probe { waiting: true };
        }
    }

    /// Records a message from the follower, and returns the number of ticks since its previous message.
    pub(crate) fn heard(&mut self, now: u64) -> u64 {
        self.active = true;
        let previous = self.heard_at.replace(now);
        previous.map_or(0, |at| now - at)
    }

    /// Returns whether the follower has sent a message within the last `ticks` ticks. Quorum checks reset the
    /// `active` flag, but do not affect this result.
    pub(crate) fn heard_within(&self, ticks: u32, now: u64) -> bool {
        self.heard_at.is_some_and(|at| now - at < u64::from(ticks))
    }

    /// Schedules a retry if replication has made no progress for `retry_ticks`. The leader calls this when
    /// the follower responds to a heartbeat.
    pub(crate) fn retry_if_overdue(&mut self, now: u64, retry_ticks: u32) {
        let retry_ticks = u64::from(retry_ticks);
        let waited_ticks = now - self.moved_at;
        if waited_ticks < retry_ticks {
            return;
        }

        match &mut self.state {
            // The probe or its response may have been lost.
            State::Probe { waiting } => *waiting = false,

            // The snapshot's acknowledgement may have been lost, so check whether the follower has its index.
            State::Snapshot { sent: Some(index) } if waited_ticks >= retry_ticks * SNAPSHOT_RETRY_FACTOR => {
                let next = index.next();
                self.become_probe(next);
            }

            // The follower accepts an empty append if it has all entries in flight, and otherwise rejects it,
            // which starts a probe.
            State::Replicate if !self.inflight.is_empty() => {
                self.empty_append_due = true;
                self.moved_at = now;
            }
            State::Replicate | State::Snapshot { .. } => {}
        }
    }

    fn clear_inflight(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.has_large_probe = false;
        self.gathering_after = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Window = Window { max_messages: 8, max_bytes: 1_000 };
    const RETRY_TICKS: u32 = 4;

    /// Returns the replication progress of a follower whose log matches the leader's up to index 5, and that
    /// was sent entries 6 to 8 at tick 100.
    fn with_three_in_flight() -> Progress {
        let mut peer = Progress::new(Index(6), true, 90);
        peer.accepted(Index(5), Index::ZERO, 90);
        (6..=8).for_each(|index| peer.sent(Index(index), 10, Index(5), 100));
        peer
    }

    fn sending(peer: &Progress) -> Sending {
        peer.sending(Index(8), WINDOW, 200)
    }

    #[test]
    fn heard_within_expires_after_the_given_ticks() {
        let mut peer = Progress::new(Index(1), false, 0);
        assert!(!peer.heard_within(10, 0));
        peer.heard(100);
        let heard = [100, 109, 110, 200].map(|now| peer.heard_within(10, now));
        assert_eq!(heard, [true, true, false, false]);
    }

    /// An acknowledgement that does not advance the match index does not postpone the replication retry.
    #[test]
    fn replication_is_retried_without_progress() {
        let mut peer = with_three_in_flight();
        peer.accepted(Index(5), Index::ZERO, 103);
        peer.retry_if_overdue(103, RETRY_TICKS);
        assert_eq!(sending(&peer), Sending::Nothing);
        peer.retry_if_overdue(104, RETRY_TICKS);
        assert_eq!(sending(&peer), Sending::Empty);
        // An acknowledgement that advances the match index restarts the replication retry interval.
        let mut peer = with_three_in_flight();
        peer.accepted(Index(6), Index::ZERO, 103);
        peer.retry_if_overdue(106, RETRY_TICKS);
        assert_eq!(sending(&peer), Sending::Nothing);
        peer.retry_if_overdue(107, RETRY_TICKS);
        assert_eq!(sending(&peer), Sending::Empty);
    }

    #[test]
    fn an_unreachable_peer_is_probed_once_it_responds() {
        let mut peer = with_three_in_flight();
        peer.unreachable();
        assert_eq!((peer.state(), peer.next, sending(&peer)), (PeerState::Probe, Index(6), Sending::Nothing));
        peer.retry_if_overdue(104, RETRY_TICKS);
        assert_eq!(sending(&peer), Sending::Entries);
        // An unreachable follower stays in the snapshot state, because the driver reports snapshot failures
        // itself.
        peer.become_snapshot();
        peer.unreachable();
        assert_eq!(peer.state(), PeerState::Snapshot);
    }

    #[test]
    fn a_requested_append_survives_a_late_acknowledgement() {
        let mut peer = with_three_in_flight();
        peer.unreachable();
        peer.request_append();
        peer.accepted(Index(8), Index::ZERO, 101);
        assert_eq!(sending(&peer), Sending::Empty);
    }

    #[test]
    fn acknowledgements_free_their_bytes_in_the_window() {
        let mut peer = with_three_in_flight();
        let narrow = Window { max_messages: 8, max_bytes: 20 };
        for (index, sending) in [(6, Sending::Nothing), (7, Sending::Entries)] {
            peer.accepted(Index(index), Index::ZERO, 101);
            assert_eq!(peer.sending(Index(9), narrow, 101), sending, "{index} is there");
        }
    }

    #[test]
    fn an_idle_peer_gets_no_retry() {
        let mut peer = with_three_in_flight();
        peer.accepted(Index(8), Index::ZERO, 101);
        peer.sent(Index(8), 0, Index(8), 101);
        assert!(peer.is_idle(), "an empty append takes no room");
        peer.retry_if_overdue(200, RETRY_TICKS);
        assert_eq!(sending(&peer), Sending::Nothing);
    }

    /// A follower stays in the snapshot state until its match index reaches the leader's compaction point.
    #[test]
    fn the_snapshot_state_ends_at_the_compaction_point() {
        let mut peer = with_three_in_flight();
        peer.become_snapshot();
        for (index, state) in [(6, PeerState::Snapshot), (7, PeerState::Replicate)] {
            peer.accepted(Index(index), Index(7), 101);
            assert_eq!((peer.state(), peer.matched), (state, Index(index)));
        }
    }

    #[test]
    fn only_rejections_of_appends_in_flight_count() {
        let current = |peer: &Progress| -> Vec<u64> {
            (4..=10).filter(|prev| peer.is_current_rejection(Index(*prev))).collect()
        };
        let mut peer = with_three_in_flight();
        assert_eq!(current(&peer), [6, 7, 8], "all behind what matched, and up to what was sent");
        peer.become_probe(Index(8));
        assert_eq!(current(&peer), [], "no probe has left");
        peer.sent(Index(8), 10, Index(5), 101);
        assert_eq!(current(&peer), [7], "the probe");
        peer.become_snapshot();
        assert_eq!(current(&peer), []);
    }

    #[test]
    fn a_large_probe_is_retried_without_its_entries() {
        let window = Window { max_messages: 4, max_bytes: 1 << 20 };
        for (bytes, retry) in [(100, Sending::Entries), (1 << 20, Sending::Empty)] {
            let mut progress = Progress::new(Index(5), true, 0);
            progress.sent(Index(9), bytes, Index::ZERO, 0);
            progress.retry_if_overdue(5, 5);
            assert_eq!(progress.sending(Index(9), window, 5), retry);
            progress.accepted(Index(4), Index::ZERO, 6);
            assert_eq!(progress.sending(Index(9), window, 6), Sending::Entries);
        }
    }
}
