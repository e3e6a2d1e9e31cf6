//! Seeded random choices for the simulator, the fuzzer and the acceptance tests.
//!
//! Recorded seeds reproduce failures, so the output of every method must not change.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A deterministic random number generator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Random(SplitMix64);

impl Random {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Random {
        // XOR the seed with a constant, so that this random sequence differs from that of a Raft node with
        // the same seed.
        Random(SplitMix64::seed_from_u64(seed ^ 0x6a09_e667_f3bc_c909))
    }

    /// Returns 64 random bits.
    pub fn draw(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`. Panics if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw() % bound
    }

    /// Returns a number in `low..high`, or `low` if `low == high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below((high - low).max(1))
    }

    /// Returns true with a probability of `per_mille` in 1,000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns a random element of `values`, which must not be empty.
    pub fn pick<'a, V>(&mut self, values: &'a [V]) -> &'a V {
        &values[self.below(values.len() as u64) as usize]
    }

    /// Returns an independent generator, so that the draws of one consumer do not affect another.
    pub fn fork(&mut self) -> Random {
        Random::new(self.draw())
    }
}
