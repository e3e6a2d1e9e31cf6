//! Samples of the revision over time, for compaction by age.
//!
//! The leader uses them only to propose compactions, so they are neither replicated nor persisted. After a
//! restart, the current revision counts as new, and older history is kept for up to the full retention time
//! again.

use std::collections::VecDeque;

/// The number of revision samples per history retention period. It determines how precisely the age limit is
/// kept.
const SAMPLES: u64 = 32;

/// Samples of the revision over time. Empty if history has no age limit.
#[derive(Default)]
pub(crate) struct RevisionAges {
    /// Pairs of a time and the revision at that time, oldest first.
    samples: VecDeque<(u64, u64)>,
    /// The time at which the store's revision is next sampled, in milliseconds.
    due_ms: u64,
}

impl RevisionAges {
    /// Records the current revision if a sample is due. `age_ms` is the retention time, or 0 for no limit.
    pub(crate) fn sample(&mut self, now_ms: u64, revision: u64, age_ms: u64) {
        if age_ms == 0 || now_ms < self.due_ms {
            return;
        }

        self.due_ms = now_ms + (age_ms / SAMPLES).max(1);
        self.samples.push_back((now_ms, revision));

        // Of the revision samples that are older than the history retention time, only the newest is needed.
        while self.samples.get(1).is_some_and(|(at, _)| at + age_ms <= now_ms) {
            self.samples.pop_front();
        }
    }

    /// Returns the newest revision that is old enough to be compacted.
    pub(crate) fn old(&self, now_ms: u64, age_ms: u64) -> Option<u64> {
        let (_, revision) = self.samples.iter().take_while(|(at, _)| at + age_ms <= now_ms).last()?;
        (age_ms > 0).then_some(*revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_becomes_compactable_at_the_age_limit() {
        let (mut ages, age_ms) = (RevisionAges::default(), 3_200);
        for second in 0..100 {
            let now_ms = second * 1_000;
            ages.sample(now_ms, second, age_ms);
            let old = ages.old(now_ms, age_ms);
            assert_eq!(old, second.checked_sub(4), "at {now_ms}");
            assert!(ages.samples.len() <= 6);
        }
        // Calling `sample` more often changes neither the precision nor the bound on stored samples.
        for now_ms in 100_000..200_000 {
            ages.sample(now_ms, now_ms, age_ms);
        }
        let old = ages.old(200_000, age_ms).unwrap();
        assert!((196_600..=196_800).contains(&old), "{old}");
        assert!(ages.samples.len() <= 34);
    }

    #[test]
    fn nothing_is_sampled_without_an_age_limit() {
        let mut ages = RevisionAges::default();
        ages.sample(1, 1, 0);
        assert!(ages.samples.is_empty() && ages.old(u64::MAX, 0).is_none());
    }
}
