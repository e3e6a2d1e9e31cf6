//! Recent state digests, at indexes that members choose alike without coordination.
//!
//! A member keeps its digest at the last multiple of each power of two. After index 13, these are the indexes
//! 8, 12 and 13. Two members that are `n` entries apart therefore usually share an index that is about `n`
//! entries old, and idle members share their last one.

use balsa_raft::Index;

/// A store's digests at up to 64 indexes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Digests {
    /// Sorted by index.
    #[prost(message, repeated, tag = "1")]
    samples: Vec<Sample>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Sample {
    #[prost(uint64, tag = "1")]
    index: u64,
    /// The low half of the digest.
    #[prost(fixed64, tag = "2")]
    digest: u64,
}

impl Digests {
    /// Records the digest after the entry at `index`.
    pub fn add(&mut self, index: Index, digest: u128) {
        // A sample is no longer needed if every power of two that divides its index divides `index` too.
        while self.samples.pop_if(|last| last.index.trailing_zeros() <= index.0.trailing_zeros()).is_some() {}
        self.samples.push(Sample { index: index.0, digest: digest as u64 });
    }

    /// Returns the indexes and their digests, newest first.
    pub fn iter(&self) -> impl Iterator<Item = (Index, u64)> {
        self.samples.iter().rev().map(|sample| (Index(sample.index), sample.digest))
    }

    /// Returns the digest at `index`, if it is kept.
    pub fn at(&self, index: Index) -> Option<u64> {
        self.iter().find(|(at, _)| *at == index).map(|(_, digest)| digest)
    }

    /// Returns the latest recorded multiple of `interval`, which must be a power of two, and its digest.
    pub fn at_latest_multiple(&self, interval: u64) -> Option<(Index, u64)> {
        self.iter().find(|(index, _)| index.0.is_multiple_of(interval))
    }

    /// Returns the newest index that both members have kept.
    pub fn newest_shared(&self, other: &Digests) -> Option<Index> {
        self.iter().map(|(index, _)| index).find(|index| other.at(*index).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the digests of a store whose digest is ten times its index.
    fn digests(indexes: impl IntoIterator<Item = u64>) -> Digests {
        let mut digests = Digests::default();
        for index in indexes {
            digests.add(Index(index), u128::from(10 * index));
        }
        digests
    }

    #[test]
    fn the_latest_multiple_of_each_power_of_two_is_kept() {
        for first in [1, 7, 16] {
            for last in first..100 {
                let digests = digests(first..=last);
                for interval in [1, 4, 16, 64] {
                    let latest = last / interval * interval;
                    let expected = (latest >= first).then_some((Index(latest), 10 * latest));
                    assert_eq!(
                        digests.at_latest_multiple(interval),
                        expected,
                        "{first}..={last}, {interval}"
                    );
                }
            }
        }
    }

    #[test]
    fn no_other_index_is_kept() {
        let digests = digests(1..=13);
        assert_eq!(Vec::from_iter(digests.iter()), [(Index(13), 130), (Index(12), 120), (Index(8), 80)]);
        assert_eq!([12, 11].map(|index| digests.at(Index(index))), [Some(120), None]);
    }

    #[test]
    fn members_are_compared_at_their_newest_shared_index() {
        for (last, shared) in [(13, Some(13)), (14, Some(12)), (9, Some(8)), (16, None)] {
            assert_eq!(digests(1..=13).newest_shared(&digests(1..=last)), shared.map(Index), "{last}");
        }
    }
}
