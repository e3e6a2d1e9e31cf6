//! An adaptive election timeout that grows when the network or the disk is slow. This is an extension to
//! basic Raft.
//!
//! A timeout tuned for a local network causes needless elections on slow links or an overloaded disk. If a
//! vote takes longer than the timeout, no election ever succeeds. Each node therefore adjusts its timeout,
//! between [`crate::Config::election_ticks`] and [`crate::Config::election_stretch_max`] times that value,
//! from four signals:
//! - *Silences*: gaps between messages from the node's leader or, on a leader, from a follower. The longest
//!   recent gap counts, because a single long gap is enough to cause an election.
//! - *Disk latency*: a vote waits for a log write, and a leader steps down if a write takes an election
//!   timeout. The median counts, so that one stall does not delay the detection of the next (hazard 13).
//! - *Round trips* of pre-votes: the votes and a new leader's first responses take as long.
//! - *Late responses*: a response that arrives after a candidate or leader has timed out doubles the timeout.
//!
//! Delays longer than the maximum timeout are ignored, because no allowed timeout would cover them. Nodes
//! adapt independently. That is safe because reads are confirmed by a quorum instead of a leader lease, so
//! correctness never depends on another node's timeout.

use std::collections::VecDeque;

/// The safety factor between an observed delay and the election timeout, so that a slightly longer delay
/// causes no election.
const MARGIN: u32 = 2;
/// The length of a window in which network and disk delays are measured, as a multiple of the minimum
/// election timeout.
const WINDOW_TIMEOUTS: u64 = 2;
/// The number of measurement windows for which a long gap between messages, or a late response, keeps the
/// election timeout raised.
const WINDOWS_REMEMBERED: u64 = 32;
/// The number of measurement windows over which median disk latency is computed. Windows without writes are
/// skipped.
const WINDOWS_OF_DISK: usize = 8;

/// Recent measurement windows, oldest first, each with its number and the longest delay observed in it.
#[derive(Clone, Debug, Default)]
struct Windows(VecDeque<(u64, u32)>);

impl Windows {
    /// Records a delay of `ticks` in `window`, and forgets all but the newest `keep` windows.
    fn record(&mut self, window: u64, ticks: u32, keep: usize) {
        match self.0.back_mut() {
            Some((newest, longest)) if *newest == window => *longest = ticks.max(*longest),
            _ => self.0.push_back((window, ticks)),
        }
        while self.0.len() > keep {
            self.0.pop_front();
        }
    }

    /// Returns the longest delay in `window` or a later one, or 0 if there is none.
    fn longest_since(&self, window: u64) -> u32 {
        let recent = self.0.iter().filter(|(at, _)| *at >= window);
        recent.map(|(_, ticks)| *ticks).max().unwrap_or(0)
    }

    /// Returns the median of the longest delay in each recent measurement window. With an even number of
    /// windows, returns the lower middle value.
    fn median(&self) -> u32 {
        let mut longest: Vec<u32> = self.0.iter().map(|(_, ticks)| *ticks).collect();
        longest.sort_unstable();
        if longest.is_empty() { 0 } else { longest[(longest.len() - 1) / 2] }
    }
}

/// A node's recent network and disk delays, and the election timeout derived from them.
#[derive(Clone, Debug)]
pub(crate) struct AdaptiveTimeout {
    min_ticks: u32,
    max_ticks: u32,
    /// The election timeouts that recent gaps between messages and late responses would have required, in
    /// ticks, including the safety margin.
    delays: Windows,
    /// Recent log write latencies, in ticks.
    disk: Windows,
    /// Whether this node timed out waiting for votes or heartbeat responses, and has received none since.
    gave_up: bool,
    /// The current minimum election timeout, in ticks.
    timeout: u32,
}

impl AdaptiveTimeout {
    /// Creates an adaptive election timeout that starts at its minimum, with no observed delays.
    pub(crate) fn new(min_ticks: u32, stretch_max: u32) -> AdaptiveTimeout {
        AdaptiveTimeout {
            min_ticks,
            max_ticks: min_ticks.saturating_mul(stretch_max),
            delays: Windows::default(),
            disk: Windows::default(),
            gave_up: false,
            timeout: min_ticks,
        }
    }

    /// Returns the current minimum election timeout, which is between `min_ticks` and `max_ticks`.
    pub(crate) fn ticks(&self) -> u32 {
        self.timeout
    }

    /// Returns the upper limit of the adaptive election timeout, in ticks.
    pub(crate) fn max_ticks(&self) -> u32 {
        self.max_ticks
    }

    /// Records that a message from this node's leader or follower has arrived after a gap of `ticks` ticks.
    pub(crate) fn record_silence(&mut self, now: u64, ticks: u64) {
        self.gave_up = false;
        if ticks > 1 {
            self.record_delay(now, ticks);
        } else {
            self.adapt(now);
        }
    }

    /// Records that a log write took `ticks` ticks.
    pub(crate) fn record_write(&mut self, now: u64, ticks: u64) {
        if ticks <= u64::from(self.max_ticks) {
            let window = self.window(now);
            self.disk.record(window, u32::try_from(ticks).unwrap_or(self.max_ticks), WINDOWS_OF_DISK);
            self.adapt(now);
        }
    }

    /// Records that this node timed out while waiting for votes or heartbeat responses.
    pub(crate) fn record_give_up(&mut self) {
        self.gave_up = true;
    }

    /// Records a vote or heartbeat response that arrived late. The first late response after this node timed
    /// out doubles the election timeout.
    pub(crate) fn record_late_response(&mut self, now: u64) {
        if std::mem::take(&mut self.gave_up) {
            self.record_delay(now, u64::from(self.timeout));
        }
    }

    /// Records a delay that the election timeout must cover.
    pub(crate) fn record_delay(&mut self, now: u64, ticks: u64) {
        if ticks <= u64::from(self.max_ticks) {
            let needed = u32::try_from(ticks).unwrap_or(self.max_ticks).saturating_mul(MARGIN);
            let window = self.window(now);
            self.delays.record(window, needed, WINDOWS_REMEMBERED as usize);
        }
        self.adapt(now);
    }

    /// Returns the number of the measurement window that contains the tick `now`.
    fn window(&self, now: u64) -> u64 {
        now / (WINDOW_TIMEOUTS * u64::from(self.min_ticks))
    }

    /// Recomputes the election timeout from the delays that are still remembered.
    fn adapt(&mut self, now: u64) {
        let oldest_window = (self.window(now) + 1).saturating_sub(WINDOWS_REMEMBERED);
        let for_network = self.delays.longest_since(oldest_window);
        let for_disk = self.disk.median().saturating_mul(MARGIN);
        self.timeout = for_network.max(for_disk).clamp(self.min_ticks, self.max_ticks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN_TICKS: u32 = 10;
    const MAX_TICKS: u32 = 80;
    const WINDOW: u64 = WINDOW_TIMEOUTS * MIN_TICKS as u64;

    fn adaptive_timeout() -> AdaptiveTimeout {
        AdaptiveTimeout::new(MIN_TICKS, MAX_TICKS / MIN_TICKS)
    }

    #[test]
    fn short_delays_keep_the_minimum_timeout() {
        let mut adaptive_timeout = adaptive_timeout();
        for now in 0..1_000 {
            adaptive_timeout.record_silence(now, 2);
            adaptive_timeout.record_write(now, 1);
        }
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
    }

    #[test]
    fn one_silence_is_remembered_for_a_while_and_then_forgotten() {
        let mut adaptive_timeout = adaptive_timeout();
        adaptive_timeout.record_silence(0, 9);
        assert_eq!(adaptive_timeout.ticks(), 18);
        adaptive_timeout.record_silence(WINDOW * (WINDOWS_REMEMBERED - 1), 2);
        assert_eq!(adaptive_timeout.ticks(), 18);
        adaptive_timeout.record_silence(WINDOW * WINDOWS_REMEMBERED, 2);
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
    }

    #[test]
    fn later_messages_do_not_evict_a_silence() {
        let mut adaptive_timeout = adaptive_timeout();
        adaptive_timeout.record_silence(0, 9);
        for _ in 0..2 * WINDOWS_REMEMBERED {
            adaptive_timeout.record_silence(1, 2);
        }
        assert_eq!(adaptive_timeout.ticks(), 18);
    }

    #[test]
    fn delays_above_the_maximum_are_ignored() {
        let mut adaptive_timeout = adaptive_timeout();
        adaptive_timeout.record_silence(0, u64::from(MAX_TICKS) + 1);
        adaptive_timeout.record_write(0, u64::from(MAX_TICKS) + 1);
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
        adaptive_timeout.record_silence(0, u64::from(MAX_TICKS));
        assert_eq!(adaptive_timeout.ticks(), MAX_TICKS);
    }

    #[test]
    fn a_slow_disk_raises_the_timeout_but_one_stall_does_not() {
        let mut adaptive_timeout = adaptive_timeout();
        adaptive_timeout.record_write(0, 1);
        adaptive_timeout.record_write(WINDOW, 30);
        adaptive_timeout.record_write(2 * WINDOW, 1);
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
        for window in 3..8 {
            adaptive_timeout.record_write(window * WINDOW, 15);
        }
        assert_eq!(adaptive_timeout.ticks(), 30);
        // Once the disk is fast again, the median disk latency needs as many measurement windows to fall as
        // it needed to rise.
        for window in 8..13 {
            adaptive_timeout.record_write(window * WINDOW, 1);
        }
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
    }

    #[test]
    fn disk_latency_is_the_median_of_eight_windows() {
        let mut adaptive_timeout = adaptive_timeout();
        for (window, ticks) in (0..).zip([1, 15, 15, 15, 15, 1, 1, 1]) {
            adaptive_timeout.record_write(window * WINDOW, ticks);
        }
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS, "as many were quick as slow");
        adaptive_timeout.record_write(8 * WINDOW, 15);
        assert_eq!(adaptive_timeout.ticks(), 30);
    }

    #[test]
    fn a_late_response_counts_once_per_timeout() {
        let mut adaptive_timeout = adaptive_timeout();
        adaptive_timeout.record_late_response(0);
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
        adaptive_timeout.record_give_up();
        adaptive_timeout.record_late_response(1);
        adaptive_timeout.record_late_response(1);
        assert_eq!(adaptive_timeout.ticks(), 2 * MIN_TICKS);
        for now in 2..10 {
            adaptive_timeout.record_give_up();
            adaptive_timeout.record_late_response(now);
        }
        assert_eq!(adaptive_timeout.ticks(), MAX_TICKS);
    }

    #[test]
    fn a_timely_message_cancels_late_response_detection() {
        let mut adaptive_timeout = adaptive_timeout();
        adaptive_timeout.record_give_up();
        adaptive_timeout.record_silence(1, 1);
        adaptive_timeout.record_late_response(2);
        assert_eq!(adaptive_timeout.ticks(), MIN_TICKS);
    }
}
