//! How long to wait for others, based on how links and disks have behaved. For the second evening.
//!
//! An election timeout that suits a rack causes needless elections if links are slow or a shared disk is having a bad
//! hour, and endless ones if a vote takes longer than a candidate waits. So a node stretches its own timeout, from a
//! minimum ([`crate::Config::election_ticks`]) up to a limit ([`crate::Config::election_stretch_max`]), based on three
//! things:
//! - *silence*: how long a living leader, or a follower, has left this node without a message. The longest recent silence
//!   counts, since a single pause that is too long causes an election.
//! - *disk*: how long its own log takes to persist. A leader steps down when that takes an election timeout, and a vote
//!   waits for it. The usual time counts: one stall of a disk does not make the node wait longer the next time (hazard
//!   13).
//! - *late answers* to a candidate or leader that had given up. It waits twice as long next time.
//!
//! Delays beyond the limit are ignored, because waiting for them is not possible. Each node adapts on its own and tells
//! nobody. That is safe: nothing here depends on the timeouts of others (there are no leases; a quorum confirms reads).
//!
//! Knows only ticks; deterministic.

use std::collections::VecDeque;

/// The timeout is this many times the delay seen: a timeout that was just long enough would soon be too short.
const MARGIN: u32 = 2;
/// Time is divided into windows of this many minimal election timeouts.
const WINDOW_TIMEOUTS: u64 = 2;
/// Silences and late answers count for this many windows.
const WINDOWS_REMEMBERED: u64 = 32;
/// The usual speed of a disk is taken from the last windows in which it wrote anything, this many.
const WINDOWS_OF_DISK: usize = 8;

/// The longest delay of each window, oldest first.
#[derive(Clone, Debug, Default)]
struct Windows(VecDeque<(u64, u32)>);

impl Windows {
    fn record(&mut self, window: u64, ticks: u32, keep: usize) {
        match self.0.back_mut() {
            Some((newest, longest)) if *newest == window => *longest = ticks.max(*longest),
            _ => self.0.push_back((window, ticks)),
        }
        while self.0.len() > keep {
            self.0.pop_front();
        }
    }

    fn longest_since(&self, window: u64) -> u32 {
        self.0.iter().filter(|(at, _)| *at >= window).map(|(_, ticks)| *ticks).max().unwrap_or(0)
    }

    /// The lower median.
    fn usual(&self) -> u32 {
        let mut longest: Vec<u32> = self.0.iter().map(|(_, ticks)| *ticks).collect();
        longest.sort_unstable();
        longest.len().checked_sub(1).map_or(0, |last| longest[last / 2])
    }
}

/// What a node has observed, and the timeout that results.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    least: u32,
    most: u32,
    /// Silences, and the timeouts that late answers would have needed, in ticks, including the margin.
    waits: Windows,
    /// Writes to the log, in ticks.
    disk: Windows,
    /// This node stopped waiting for answers, and no late answer has arrived since.
    gave_up: bool,
    /// See [`Pace::timeout`].
    timeout: u32,
}

impl Pace {
    /// Nothing seen yet.
    pub(crate) fn new(least: u32, stretch_max: u32) -> Pace {
        Pace {
            least,
            most: least.saturating_mul(stretch_max),
            waits: Windows::default(),
            disk: Windows::default(),
            gave_up: false,
            timeout: least,
        }
    }

    /// The shortest election timeout at present, in ticks: `least <= timeout <= most`.
    pub(crate) fn timeout(&self) -> u32 {
        self.timeout
    }

    /// The limit to which the election timeout may be stretched, in ticks.
    pub(crate) fn timeout_max(&self) -> u32 {
        self.most
    }

    /// A leader that this node still follows, or a peer that it still leads, was silent for `ticks` ticks until now.
    pub(crate) fn was_silent(&mut self, now: u64, ticks: u64) {
        self.gave_up = false;
        if ticks > 1 {
            self.wait(now, ticks);
        } else {
            self.adapt(now);
        }
    }

    /// A write to the log took `ticks` ticks.
    pub(crate) fn persisted(&mut self, now: u64, ticks: u64) {
        if ticks <= u64::from(self.most) {
            let window = self.window(now);
            self.disk.record(window, u32::try_from(ticks).unwrap_or(self.most), WINDOWS_OF_DISK);
            self.adapt(now);
        }
    }

    /// This node asked others and stopped waiting.
    pub(crate) fn gave_up(&mut self) {
        self.gave_up = true;
    }

    /// An answer arrived to a question that this node may have given up on.
    pub(crate) fn late_answer(&mut self, now: u64) {
        if std::mem::take(&mut self.gave_up) {
            self.wait(now, u64::from(self.timeout));
        }
    }

    fn wait(&mut self, now: u64, ticks: u64) {
        if ticks <= u64::from(self.most) {
            let needed = u32::try_from(ticks).unwrap_or(self.most).saturating_mul(MARGIN);
            let window = self.window(now);
            self.waits.record(window, needed, WINDOWS_REMEMBERED as usize);
        }
        self.adapt(now);
    }

    fn window(&self, now: u64) -> u64 {
        now / (WINDOW_TIMEOUTS * u64::from(self.least))
    }

    fn adapt(&mut self, now: u64) {
        let since = (self.window(now) + 1).saturating_sub(WINDOWS_REMEMBERED);
        let needed = self.waits.longest_since(since).max(self.disk.usual().saturating_mul(MARGIN));
        self.timeout = needed.clamp(self.least, self.most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: u32 = 10;
    const MOST: u32 = 80;
    const WINDOW: u64 = WINDOW_TIMEOUTS * LEAST as u64;

    fn pace() -> Pace {
        Pace::new(LEAST, MOST / LEAST)
    }

    #[test]
    fn where_all_is_quick_the_timeout_stays_at_its_least() {
        let mut pace = pace();
        for now in 0..1_000 {
            pace.was_silent(now, 2);
            pace.persisted(now, 1);
        }
        assert_eq!(pace.timeout(), LEAST);
    }

    #[test]
    fn one_silence_is_remembered_for_a_while_and_then_forgotten() {
        let mut pace = pace();
        pace.was_silent(0, 9);
        assert_eq!(pace.timeout(), 18);
        pace.was_silent(WINDOW * (WINDOWS_REMEMBERED - 1), 2);
        assert_eq!(pace.timeout(), 18);
        pace.was_silent(WINDOW * WINDOWS_REMEMBERED, 2);
        assert_eq!(pace.timeout(), LEAST);
    }

    #[test]
    fn many_words_after_a_silence_do_not_make_it_forgotten() {
        let mut pace = pace();
        pace.was_silent(0, 9);
        for _ in 0..2 * WINDOWS_REMEMBERED {
            pace.was_silent(1, 2);
        }
        assert_eq!(pace.timeout(), 18);
    }

    #[test]
    fn what_is_beyond_the_bound_is_not_waited_for() {
        let mut pace = pace();
        pace.was_silent(0, u64::from(MOST) + 1);
        pace.persisted(0, u64::from(MOST) + 1);
        assert_eq!(pace.timeout(), LEAST);
        pace.was_silent(0, u64::from(MOST));
        assert_eq!(pace.timeout(), MOST);
    }

    #[test]
    fn a_disk_that_stalled_once_changes_nothing_and_one_that_is_slow_does() {
        let mut pace = pace();
        pace.persisted(0, 1);
        pace.persisted(WINDOW, 30);
        pace.persisted(2 * WINDOW, 1);
        assert_eq!(pace.timeout(), LEAST);
        for window in 3..8 {
            pace.persisted(window * WINDOW, 15);
        }
        assert_eq!(pace.timeout(), 30);
        // The disk is fast again. It takes as long to believe that.
        for window in 8..13 {
            pace.persisted(window * WINDOW, 1);
        }
        assert_eq!(pace.timeout(), LEAST);
    }

    #[test]
    fn what_a_disk_usually_does_is_taken_from_eight_windows() {
        let mut pace = pace();
        for (window, ticks) in (0..).zip([1, 15, 15, 15, 15, 1, 1, 1]) {
            pace.persisted(window * WINDOW, ticks);
        }
        assert_eq!(pace.timeout(), LEAST, "as many were quick as slow");
        pace.persisted(8 * WINDOW, 15);
        assert_eq!(pace.timeout(), 30);
    }

    #[test]
    fn an_answer_counts_as_late_once_and_only_after_giving_up() {
        let mut pace = pace();
        pace.late_answer(0);
        assert_eq!(pace.timeout(), LEAST);
        pace.gave_up();
        pace.late_answer(1);
        pace.late_answer(1);
        assert_eq!(pace.timeout(), 2 * LEAST);
        for now in 2..10 {
            pace.gave_up();
            pace.late_answer(now);
        }
        assert_eq!(pace.timeout(), MOST);
    }

    #[test]
    fn after_a_word_in_time_no_answer_is_late() {
        let mut pace = pace();
        pace.gave_up();
        pace.was_silent(1, 1);
        pace.late_answer(2);
        assert_eq!(pace.timeout(), LEAST);
    }
}
