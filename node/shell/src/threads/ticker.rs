//! The engine's tick timer. An idle engine gets several ticks at once, so that its thread can sleep.

use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A timer whose times are in milliseconds since `epoch`.
pub(super) struct Ticker {
    epoch: Instant,
    tick_ms: u64,
    last_tick_ms: u64,
    /// The number of ticks after `last_tick_ms` at which the timer fires.
    planned: u64,
    timer: Pin<Box<Sleep>>,
}

/// The ticks that have elapsed.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Elapsed {
    /// The ticks at which nothing was due. They precede the pending inputs.
    pub(super) quiet: u64,
    /// Whether the planned tick has come. It follows the inputs, so that a node reads its peers' messages
    /// before its timers expire.
    pub(super) is_due: bool,
}

impl Ticker {
    pub(super) fn new(epoch: Instant, tick_ms: u64, now_ms: u64) -> Ticker {
        Ticker {
            epoch,
            tick_ms,
            last_tick_ms: now_ms,
            planned: 1,
            timer: Box::pin(sleep_until(epoch.into())),
        }
    }

    /// Waits for the planned tick. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        let deadline_ms = self.last_tick_ms + self.planned * self.tick_ms;
        let deadline = tokio::time::Instant::from(self.epoch + Duration::from_millis(deadline_ms));
        if deadline != self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.as_mut().await;
    }

    /// Takes the elapsed ticks. After a pause of the process, those beyond the planned one are skipped.
    pub(super) fn take(&mut self, now_ms: u64) -> Elapsed {
        let ticks = (now_ms - self.last_tick_ms) / self.tick_ms;
        let elapsed = Elapsed { quiet: ticks.min(self.planned - 1), is_due: ticks >= self.planned };
        self.last_tick_ms += ticks * self.tick_ms;

        // The plan was relative to the previous tick, so discard it. The next call of `plan` makes a new one.
        if ticks > 0 {
            self.planned = u64::MAX;
        }
        elapsed
    }

    /// Plans a tick after at most `ticks`, which must be at least 1. Call this after each [`Ticker::take`].
    pub(super) fn plan(&mut self, ticks: u64) {
        self.planned = self.planned.min(ticks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sleeping_loses_no_tick_and_a_pause_adds_none() {
        let mut ticker = Ticker::new(Instant::now(), 10, 0);
        for (now_ms, quiet, is_due) in
            [(9, 0, false), (11, 0, true), (45, 3, false), (90, 4, true), (9_000, 4, true)]
        {
            assert_eq!(ticker.take(now_ms), Elapsed { quiet, is_due }, "at {now_ms}");
            ticker.plan(5);
        }
    }
}
