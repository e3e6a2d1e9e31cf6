//! Cluster time: the milliseconds since bootstrap, which the leader stamps on every command.
//!
//! Cluster time advances only with the leader's monotonic clock. A new leader continues from the newest
//! timestamp in its log, or from a later [`LeaderTime`], so cluster time pauses while there is no leader, and
//! never decreases along the log.
//!
//! When uncommitted entries are overwritten, their timestamps are discarded too. A leader that was
//! partitioned or paused may have stamped times that the rest of the cluster never reached.

use balsa_raft::{Index, Term};
use balsa_store::command;
use bytes::Bytes;
use std::collections::VecDeque;

/// The cluster time that a leader has announced, so that an idle cluster need not log it.
///
/// It is valid only until the log gets a command of another term. That term's leader may have continued from
/// an earlier time, so a jump to this one would shorten its leases.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LeaderTime {
    /// The leader's term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The cluster time.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
}

/// One node's view of cluster time.
#[derive(Debug)]
pub struct ClusterClock {
    /// Log indexes with the cluster timestamps of their entries; indexes and timestamps are both strictly
    /// increasing. Never empty: the first element comes from committed state or from startup.
    logged: VecDeque<(Index, u64)>,
    /// The local monotonic time at which the newest cluster timestamp was appended to the log or announced.
    seen_ms: u64,
    announced: Option<LeaderTime>,
    leading: Option<Leading>,
    /// The wall clock, which only labels revisions.
    unix_ms: Option<u64>,
}

/// The state that a leader needs to advance cluster time: when its leadership began, and the newest timestamp
/// that it issued.
#[derive(Debug)]
struct Leading {
    /// The local monotonic time at which this node became leader. `base_ms` is the cluster time at that
    /// moment.
    since_ms: u64,
    base_ms: u64,
    /// The newest cluster timestamp that this leader has issued.
    newest_ms: u64,
}

impl ClusterClock {
    /// Creates a clock from the store's applied index and the cluster time at that index.
    pub fn new(applied: Index, time_ms: u64) -> ClusterClock {
        ClusterClock {
            logged: [(applied, time_ms)].into(),
            seen_ms: 0,
            announced: None,
            leading: None,
            unix_ms: None,
        }
    }

    /// Returns the newest timestamp in the log.
    pub fn logged_ms(&self) -> u64 {
        self.logged.back().map_or(0, |(_, stamp_ms)| *stamp_ms)
    }

    /// Returns the time from which a new leader continues.
    fn known_ms(&self) -> u64 {
        self.logged_ms().max(self.announced.map_or(0, |time| time.time_ms))
    }

    /// Records the time of the leader that wrote the log's last entry.
    pub fn announce(&mut self, now_ms: u64, time: LeaderTime) {
        if time.time_ms > self.known_ms() {
            self.announced = Some(time);
            self.seen_ms = now_ms;
        }
    }

    /// Records that a command of `term` was appended to the log.
    pub fn note_command_of(&mut self, term: Term) {
        self.announced.take_if(|time| time.term != term.0);
    }

    /// Discards the cluster timestamps of overwritten log entries, from `index` onwards.
    pub fn replaced_from(&mut self, index: Index) {
        while self.logged.len() > 1 && self.logged.back().is_some_and(|(at, _)| *at >= index) {
            self.logged.pop_back();
        }
    }

    /// Records the cluster timestamp of an entry appended to the log.
    pub fn logged(&mut self, now_ms: u64, index: Index, stamp_ms: u64) {
        if stamp_ms > self.logged_ms() {
            self.logged.push_back((index, stamp_ms));
            self.seen_ms = now_ms;
        }
    }

    /// Drops the cluster timestamps that no log rollback can return to, now that the log is committed up to
    /// `index`.
    pub fn committed(&mut self, index: Index) {
        while self.logged.get(1).is_some_and(|(at, _)| *at <= index) {
            self.logged.pop_front();
        }
    }

    /// Resets the clock to the index and cluster time of an installed snapshot.
    pub fn reset_to_snapshot(&mut self, now_ms: u64, index: Index, time_ms: u64) {
        self.logged = [(index, time_ms)].into();
        self.announced = None;
        self.seen_ms = now_ms;
    }

    /// Records the cluster time at a committed index, and keeps the timestamps of later entries.
    pub fn advance_to(&mut self, index: Index, time_ms: u64) {
        self.committed(index);
        if let Some((_, oldest_ms)) = self.logged.front_mut() {
            *oldest_ms = time_ms.max(*oldest_ms);
        }
    }

    /// Estimates the current cluster time, for display. A follower extrapolates from the newest time that it
    /// knows.
    pub fn estimate(&self, now_ms: u64) -> u64 {
        match &self.leading {
            Some(leading) => leading.at(now_ms),
            None => self.known_ms() + now_ms.saturating_sub(self.seen_ms),
        }
    }

    /// Starts advancing cluster time, because this node has become leader.
    pub fn start_leading(&mut self, now_ms: u64) {
        let base_ms = self.known_ms();
        self.leading = Some(Leading { since_ms: now_ms, base_ms, newest_ms: base_ms });
    }

    /// Stops advancing cluster time, because this node is not the leader.
    pub fn stop_leading(&mut self) {
        self.leading = None;
    }

    /// Returns the cluster timestamp for a command that is proposed now.
    pub fn stamp(&mut self, now_ms: u64) -> u64 {
        // Re-read the log's newest timestamp, because the timestamps of entries that follow a snapshot may be
        // recorded only after this node has become leader.
        let logged_ms = self.logged_ms();
        match &mut self.leading {
            Some(leading) => {
                leading.newest_ms = leading.at(now_ms).max(logged_ms);
                leading.newest_ms
            }
            // A new leader may propose before it has started this clock.
            None => self.known_ms(),
        }
    }

    /// Sets the Unix time with which [`ClusterClock::stamp_command`] labels commands.
    pub(crate) fn set_wall_clock(&mut self, unix_ms: u64) {
        self.unix_ms = Some(unix_ms);
    }

    /// Adds the cluster time, and the wall clock if it is known, to an encoded command that is proposed now.
    pub(crate) fn stamp_command(&mut self, now_ms: u64, command: Bytes) -> Bytes {
        let command =
            self.unix_ms.map(|unix_ms| command::with_wall_clock(&command, unix_ms)).unwrap_or(command);
        command::stamp(command, self.stamp(now_ms))
    }

    /// Returns how far cluster time is ahead of the newest timestamp in the log, in ms. Cluster time falls
    /// back by that much if all members fail.
    pub fn unlogged_ms(&mut self, now_ms: u64) -> u64 {
        self.stamp(now_ms).saturating_sub(self.logged_ms())
    }
}

impl Leading {
    /// Returns the cluster time at local time `now_ms`. It never decreases, even if the local clock does.
    fn at(&self, now_ms: u64) -> u64 {
        self.newest_ms.max(self.base_ms + now_ms.saturating_sub(self.since_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continues_from_the_log_and_stands_still_without_a_leader() {
        let mut clock = ClusterClock::new(Index(1), 0);
        clock.logged(8_900, Index(2), 500);
        assert_eq!(clock.estimate(9_000), 600);
        assert_eq!(clock.stamp(9_000), 500);
        clock.start_leading(10_000);
        assert_eq!(clock.stamp(10_250), 750);
        assert_eq!(clock.unlogged_ms(10_260), 260);
        clock.logged(10_260, Index(3), 750);
        assert_eq!(clock.unlogged_ms(10_270), 20);
        assert_eq!(clock.estimate(10_350), 850);
        clock.stop_leading();
        assert_eq!(clock.stamp(90_000), 750);
        clock.logged(90_000, Index(4), 2_000);
        clock.start_leading(100_000);
        assert_eq!(clock.stamp(99_000), 2_000, "a clock that jumps back does not turn cluster time back");
        assert_eq!(clock.stamp(100_001), 2_001);
        assert_eq!(clock.stamp(100_000), 2_001);
    }

    #[test]
    fn an_announced_time_counts_until_another_leader_has_stamped_a_command() {
        for (term, expected_ms) in [(Term(2), 50_000), (Term(3), 2_000), (Term(1), 2_000)] {
            let mut clock = ClusterClock::new(Index(1), 1_000);
            clock.announce(0, LeaderTime { term: 2, time_ms: 50_000 });
            clock.note_command_of(term);
            clock.logged(10, Index(2), 2_000);
            assert_eq!(clock.stamp(900), expected_ms, "a lease with an earlier stamp would expire early");
            clock.start_leading(900);
            assert_eq!(clock.stamp(900), expected_ms);
        }
    }

    #[test]
    fn timestamps_of_overwritten_entries_are_discarded() {
        let mut clock = ClusterClock::new(Index(1), 1_000);
        clock.start_leading(0);
        for (index, now_ms) in [(2, 100), (3, 200), (4, 60_000)] {
            let stamp_ms = clock.stamp(now_ms);
            clock.logged(now_ms, Index(index), stamp_ms);
            clock.committed(Index(2));
        }
        assert_eq!(clock.logged_ms(), 61_000);
        clock.stop_leading();
        clock.replaced_from(Index(4));
        clock.start_leading(70_000);
        assert_eq!(clock.stamp(70_005), 1_205);
        clock.stop_leading();
        clock.replaced_from(Index(3));
        assert_eq!(clock.logged_ms(), 1_100);
        clock.start_leading(70_100);
        clock.logged(70_100, Index(3), 1_300);
        assert_eq!(clock.stamp(70_110), 1_300, "it never runs backwards in the log");
        clock.stop_leading();
        clock.reset_to_snapshot(80_000, Index(9), 1_050);
        assert_eq!(clock.logged_ms(), 1_050);
        assert_eq!(clock.estimate(80_010), 1_060);
    }
}
