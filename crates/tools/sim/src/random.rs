//! Random number generation from the seed.
//!
//! Each part of a simulation has its own random stream, identified by a label. Consuming one more
//! value in one part therefore does not change the values in any other part. Changing a label
//! changes what every seed does.

use sqlrep_env::{Entropy, SimulatedEntropy};
use std::time::Duration;

/// A deterministic stream of random values.
pub(crate) struct Random(SimulatedEntropy);

impl Random {
    /// Creates the stream for `label` and `seed`.
    pub(crate) fn new(seed: u64, label: &str) -> Self {
        let mixed = xxhash_rust::xxh3::xxh3_64_with_seed(label.as_bytes(), seed);
        Self(SimulatedEntropy::new(mixed))
    }

    /// Returns a random `u64`.
    pub(crate) fn any(&self) -> u64 {
        self.0.next()
    }

    /// Returns a random number less than `end`, which must not be zero.
    pub(crate) fn below(&self, end: u64) -> u64 {
        self.any() % end
    }

    /// Returns true with a probability of `percent` percent.
    pub(crate) fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub(crate) fn pick<'a, T>(&self, choices: &'a [T]) -> &'a T {
        let count = u64::try_from(choices.len()).expect("a slice length fits in u64");
        &choices[usize::try_from(self.below(count)).expect("the index is less than a slice length")]
    }

    /// Returns a random duration from `low` to `high` milliseconds, inclusive.
    pub(crate) fn millis(&self, low: u64, high: u64) -> Duration {
        Duration::from_millis(low + self.below(high - low + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_depends_only_on_seed_and_label() {
        let first = |seed, label| Random::new(seed, label).any();
        assert_eq!(first(1, "faults"), first(1, "faults"));
        assert_ne!(first(1, "faults"), first(1, "clients"));
        assert_ne!(first(1, "faults"), first(2, "faults"));
    }
}
