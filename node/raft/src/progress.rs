//! What a leader knows of one peer, and how it sends to it.
//!
//! ```text
//!            accepted                      rejected, unreachable
//!   Probe ─────────────▶ Replicate ───────────────────────────────▶ Probe
//!     │ next was compacted      │ next was compacted
//!     └────────▶ Snapshot ◀─────┘      Snapshot ── failed, or long not installed ──▶ Probe
//!                    └── installed ──▶ Replicate
//! ```
//! *Probe* finds where the logs match, with one append at a time. The next one follows the answer or, if none comes but
//! the peer shows life, a heartbeat interval later. *Replicate* pipelines appends within a limit of messages and bytes.
//! *Snapshot* sends nothing, because the driver does.
//!
//! Invariant: `matched < next`. This module does not know the log: others decide what can be sent and whether a quorum
//! has it.

use crate::status::PeerState;
use crate::types::Index;
use std::collections::VecDeque;

/// The limits of a pipeline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) max_messages: usize,
    pub(crate) max_bytes: usize,
}

/// One peer, as its leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The peer's log equals the leader's up to here, durably. Never decreases within a term.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    /// Heard from since the last quorum check.
    pub(crate) active: bool,
    /// When it was last heard from in this term, in ticks.
    heard_at: Option<u64>,
    /// The last commit index that it was told.
    pub(crate) commit_told: Index,
    /// The newest read context that it acknowledged.
    pub(crate) context: u64,
    /// Reads wait there until it has applied what is committed: it must be told at once.
    pub(crate) reads: bool, // second evening: reads of followers
    /// Removed by the membership entry at this index. It is still served until it knows, but counts towards nothing.
    pub(crate) departing: Option<Index>, // second evening: departing peers
    state: State,
    /// The tick of the last progress, or of the last attempt to make some.
    moved_at: u64,
    /// An empty append is due, to find out whether those in flight were lost.
    nudge: bool,
    /// Appends in flight: the last index and the bytes of each.
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// An unanswered append that took all there was: its last index and the tick at which it left.
    gathers_behind: Option<(Index, u64)>, // second evening: gathering
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// `waiting`: a probe for `next - 1` is in flight.
    Probe {
        waiting: bool,
    },
    Replicate,
    /// `sent`: the driver has sent a snapshot at this index, and the peer is installing it.
    Snapshot {
        sent: Option<Index>,
    },
}

/// A peer that was sent a snapshot is left alone for this many times the usual patience. Installing a large one takes
/// time, and a probe that it must reject would only cause another snapshot.
const INSTALL_PATIENCE: u64 = 100;

/// What to send to a peer now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sending {
    /// An append of the entries from `next` on.
    Entries,
    /// An empty append at `next - 1`.
    Empty,
    /// No append.
    Nothing,
}

impl Progress {
    /// A peer about which nothing is known yet.
    pub(crate) fn new(next: Index, active: bool, now: u64) -> Progress {
        Progress {
            matched: Index::ZERO,
            next,
            active,
            heard_at: None,
            commit_told: Index::ZERO,
            context: 0,
            reads: false,
            departing: None,
            state: State::Probe { waiting: false },
            moved_at: now,
            nudge: false,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            gathers_behind: None,
        }
    }

    /// The state, as shown.
    pub(crate) fn state(&self) -> PeerState {
        match self.state {
            State::Probe { .. } => PeerState::Probe,
            State::Replicate => PeerState::Replicate,
            State::Snapshot { .. } => PeerState::Snapshot,
        }
    }

    /// What may be sent at tick `now`, if the log ends at `last`.
    pub(crate) fn sending(&self, last: Index, window: Window, now: u64) -> Sending {
        let gathers = self.gathers_behind.is_some_and(|(_, left_at)| left_at == now);
        match self.state {
            State::Probe { waiting: false } => Sending::Entries,
            State::Replicate if self.next <= last && !gathers && !self.is_full(window) => Sending::Entries,
            State::Replicate if self.nudge => Sending::Empty,
            State::Probe { waiting: true } | State::Replicate | State::Snapshot { .. } => Sending::Nothing,
        }
    }

    /// Nothing is in flight, so the next append may be far off.
    pub(crate) fn is_idle(&self) -> bool {
        self.state == State::Replicate && self.inflight.is_empty()
    }

    fn is_full(&self, window: Window) -> bool {
        self.inflight.len() >= window.max_messages || self.inflight_bytes >= window.max_bytes
    }

    /// An append was sent, with entries up to `last` (`next - 1` if it is empty).
    pub(crate) fn sent(&mut self, last: Index, bytes: usize, commit: Index, now: u64) {
        self.commit_told = self.commit_told.max(commit.min(last));
        self.nudge = false;
        match &mut self.state {
            State::Probe { waiting } => {
                *waiting = true;
                self.moved_at = now;
            }
            State::Replicate if last >= self.next => {
                if self.inflight.is_empty() {
                    self.moved_at = now;
                }
                self.next = last.next();
                self.inflight.push_back((last, bytes));
                self.inflight_bytes += bytes;
            }
            State::Replicate => {}
            State::Snapshot { .. } => unreachable!("append to a peer that awaits a snapshot"),
        }
    }

    // Second evening (gathering): this function.
    /// New entries wait for the answer to the append that just left, or for the next tick.
    pub(crate) fn gather(&mut self, now: u64) {
        self.gathers_behind = self.inflight.back().map(|(last, _)| (*last, now));
    }

    /// The peer's log is durable and correct up to `index`. `compacted` is where the leader's own log begins.
    pub(crate) fn accepted(&mut self, index: Index, compacted: Index, now: u64) {
        if index > self.matched {
            self.matched = index;
            self.moved_at = now;
        }
        self.next = self.next.max(self.matched.next());
        match self.state {
            State::Probe { .. } => self.become_replicate(),
            State::Snapshot { .. } if self.matched >= compacted => self.become_replicate(),
            State::Snapshot { .. } => {}
            State::Replicate => {
                while let Some((_, bytes)) = self.inflight.pop_front_if(|(last, _)| *last <= index) {
                    self.inflight_bytes -= bytes;
                }
                self.gathers_behind.take_if(|(last, _)| *last <= index);
            }
        }
    }

    /// Whether a rejection of `prev_index` answers an append in flight. Any other is late and says nothing (hazard 7).
    /// What has matched once is durable on the peer, so a rejection of that is late too.
    pub(crate) fn is_current_rejection(&self, prev_index: Index) -> bool {
        prev_index > self.matched
            && match self.state {
                State::Probe { waiting } => waiting && prev_index == self.next.prev(),
                State::Replicate => prev_index < self.next,
                State::Snapshot { .. } => false,
            }
    }

    /// Probes again from `next` on, but never at or below what has matched.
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

    /// The peer needs entries that the leader's log no longer has.
    pub(crate) fn become_snapshot(&mut self) {
        self.state = State::Snapshot { sent: None };
        self.clear_inflight();
    }

    /// The driver has sent a snapshot at `index`. The peer's own confirmation may be on its way.
    pub(crate) fn snapshot_sent(&mut self, index: Index, now: u64) {
        if let State::Snapshot { sent } = &mut self.state {
            *sent = Some(index);
            self.moved_at = now;
        }
    }

    /// The driver could not send the snapshot. Another will be requested, but not at once.
    pub(crate) fn snapshot_failed(&mut self, now: u64) {
        if matches!(self.state, State::Snapshot { .. }) {
            self.become_probe(self.matched.next());
            self.state = State::Probe { waiting: true };
            self.moved_at = now;
        }
    }

    /// Appends may have been lost, so find out where the peer is.
    pub(crate) fn unreachable(&mut self) {
        if self.state == State::Replicate {
            self.become_probe(self.matched.next());
            self.state = State::Probe { waiting: true };
        }
    }

    /// The peer sent something. Returns the ticks since it last did.
    pub(crate) fn heard(&mut self, now: u64) -> u64 {
        self.active = true;
        now - self.heard_at.replace(now).unwrap_or(now)
    }

    /// Whether the peer was heard from within the last `ticks` ticks. Unlike `active`, this does not start over with each
    /// quorum check.
    pub(crate) fn heard_within(&self, ticks: u32, now: u64) -> bool {
        self.heard_at.is_some_and(|at| now - at < u64::from(ticks))
    }

    /// The peer shows life. If an append has been unanswered for `patience` ticks, the peer is asked again.
    pub(crate) fn alive(&mut self, now: u64, patience: u32) {
        if now - self.moved_at < u64::from(patience) {
            return;
        }
        match &mut self.state {
            State::Probe { waiting } => *waiting = false,
            State::Snapshot { sent: Some(index) }
                if now - self.moved_at >= u64::from(patience) * INSTALL_PATIENCE =>
            {
                let next = index.next();
                self.become_probe(next);
            }
            State::Replicate if !self.inflight.is_empty() => {
                self.nudge = true;
                self.moved_at = now;
            }
            State::Replicate | State::Snapshot { .. } => {}
        }
    }

    fn clear_inflight(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.gathers_behind = None;
        self.nudge = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Window = Window { max_messages: 8, max_bytes: 1_000 };
    const PATIENCE: u32 = 4;

    /// A peer that holds all up to 5 and was sent 6 to 8 at tick 100.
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
    fn a_peer_counts_as_heard_for_so_many_ticks() {
        let mut peer = Progress::new(Index(1), false, 0);
        assert!(!peer.heard_within(10, 0));
        peer.heard(100);
        let heard = [100, 109, 110, 200].map(|now| peer.heard_within(10, now));
        assert_eq!(heard, [true, true, false, false]);
    }

    /// An answer without progress does not postpone the next question.
    #[test]
    fn a_peer_that_makes_no_progress_is_asked_again() {
        let mut peer = with_three_in_flight();
        peer.accepted(Index(5), Index::ZERO, 103);
        peer.alive(103, PATIENCE);
        assert_eq!(sending(&peer), Sending::Nothing);
        peer.alive(104, PATIENCE);
        assert_eq!(sending(&peer), Sending::Empty);
        // A peer that makes progress is left alone for the full time again.
        let mut peer = with_three_in_flight();
        peer.accepted(Index(6), Index::ZERO, 103);
        peer.alive(106, PATIENCE);
        assert_eq!(sending(&peer), Sending::Nothing);
        peer.alive(107, PATIENCE);
        assert_eq!(sending(&peer), Sending::Empty);
    }

    #[test]
    fn an_unreachable_peer_is_probed_behind_what_matched_once_it_shows_life() {
        let mut peer = with_three_in_flight();
        peer.unreachable();
        assert_eq!((peer.state(), peer.next, sending(&peer)), (PeerState::Probe, Index(6), Sending::Nothing));
        peer.alive(104, PATIENCE);
        assert_eq!(sending(&peer), Sending::Entries);
        // Snapshots are up to the driver.
        peer.become_snapshot();
        peer.unreachable();
        assert_eq!(peer.state(), PeerState::Snapshot);
    }

    #[test]
    fn answers_make_room_for_as_many_bytes_as_they_are_about() {
        let mut peer = with_three_in_flight();
        let narrow = Window { max_messages: 8, max_bytes: 20 };
        for (index, sending) in [(6, Sending::Nothing), (7, Sending::Entries)] {
            peer.accepted(Index(index), Index::ZERO, 101);
            assert_eq!(peer.sending(Index(9), narrow, 101), sending, "{index} is there");
        }
    }

    #[test]
    fn a_peer_that_owes_no_answer_is_asked_nothing() {
        let mut peer = with_three_in_flight();
        peer.accepted(Index(8), Index::ZERO, 101);
        peer.sent(Index(8), 0, Index(8), 101);
        assert!(peer.is_idle(), "an empty append takes no room");
        peer.alive(200, PATIENCE);
        assert_eq!(sending(&peer), Sending::Nothing);
    }

    /// A peer that acknowledges less than where the leader's log begins still waits for its snapshot.
    #[test]
    fn only_what_reaches_the_log_ends_the_wait_for_a_snapshot() {
        let mut peer = with_three_in_flight();
        peer.become_snapshot();
        for (index, state) in [(6, PeerState::Snapshot), (7, PeerState::Replicate)] {
            peer.accepted(Index(index), Index(7), 101);
            assert_eq!((peer.state(), peer.matched), (state, Index(index)));
        }
    }

    #[test]
    fn a_rejection_counts_where_it_answers_what_is_in_flight() {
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
}
