//! Pseudorandom numbers for everything that must be repeatable, such as a simulated run. They are predictable, so they
//! are not suitable for secrets.
//!
//! Changing how a method draws its numbers changes every run, so known seeds would stop reproducing their failures.

use std::time::Duration;

/// What SplitMix64 adds to its state for each number: 2^64 divided by the golden ratio.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;
/// The longest interval that [`Random::around`] returns, as a multiple of the mean.
const INTERVAL_MEANS_MAX: f64 = 5.0;

/// The SplitMix64 generator (Steele, Lea and Flood, 2014). Equal seeds give equal numbers. Every seed is suitable, and
/// neighbouring seeds give unrelated numbers.
#[derive(Clone, Debug)]
pub struct Random {
    seed: u64,
    /// How many numbers have been drawn so far.
    drawn: u64,
}

impl Random {
    /// Creates a generator.
    pub fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    /// Returns the n-th number that a generator with this seed draws, counting from 1. A generator never repeats a
    /// number, and no two seeds have the same n-th number.
    pub fn nth(seed: u64, n: u64) -> u64 {
        let mut mixed = seed.wrapping_add(n.wrapping_mul(GOLDEN_GAMMA));

        // The shifts and multipliers are those of the published generator.
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.drawn += 1;
        Self::nth(self.seed, self.drawn)
    }

    /// Returns a number below `end`, or 0 if `end` is 0. With 64 bits the modulo bias is negligible.
    pub fn below(&mut self, end: u64) -> u64 {
        self.bits() % end.max(1)
    }

    /// Returns an index below `length`, or 0 if `length` is 0.
    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Returns true with a probability of `per_mille` in a thousand.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }

    /// Returns a random element, or `None` if there are none.
    pub fn pick<'a, T>(&mut self, all: &'a [T]) -> Option<&'a T> {
        all.get(self.index(all.len()))
    }

    /// Puts the elements into random order (Fisher and Yates).
    pub fn shuffle<T>(&mut self, all: &mut [T]) {
        for last in (1..all.len()).rev() {
            let chosen = self.index(last + 1);
            all.swap(last, chosen);
        }
    }

    /// Returns a duration from `low` to just below `high`, in whole microseconds.
    pub fn duration(&mut self, low: Duration, high: Duration) -> Duration {
        let span_micros = high.saturating_sub(low).as_micros() as u64;
        low + Duration::from_micros(self.below(span_micros))
    }

    /// Returns an interval between independent events: exponentially distributed, at most five times the mean.
    pub fn around(&mut self, mean: Duration) -> Duration {
        const STEPS: u64 = 1 << 32;

        // The negative logarithm of a uniform number in (0, 1] is exponentially distributed, with a mean of 1.
        let uniform = (self.below(STEPS) + 1) as f64 / STEPS as f64;
        let exponential = -uniform.ln();
        mean.mul_f64(exponential.min(INTERVAL_MEANS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seeds of past failures keep their meaning.
    #[test]
    fn the_numbers_are_those_of_the_published_generator() {
        let mut random = Random::new(1_234_567);
        let published = [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423];
        assert_eq!([(); 3].map(|()| random.bits()), published);
    }

    #[test]
    fn a_shuffle_keeps_everything_and_the_seed_decides_it() {
        let shuffled = |seed| {
            let mut all: Vec<_> = (0..20).collect();
            Random::new(seed).shuffle(&mut all);
            all
        };
        assert_eq!(shuffled(1), shuffled(1));
        assert_ne!(shuffled(1), shuffled(2));
        let mut sorted = shuffled(3);
        sorted.sort_unstable();
        assert_eq!(sorted, (0..20).collect::<Vec<_>>());
        assert_eq!(Random::new(1).pick::<u8>(&[]), None);
    }
}
