//! Randomness that is passed as a parameter.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// A small random number generator (splitmix64) for jitter, non-critical ids and seeded tests. Not
/// suitable for secrets.
#[derive(Clone, Debug)]
pub struct Rng {
    state: u64,
}

impl Rng {
    /// The same seed gives the same numbers.
    #[must_use]
    pub const fn seeded(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Creates a generator with a random seed, taken from the standard library's `RandomState`.
    #[must_use]
    pub fn from_entropy() -> Self {
        Self::seeded(RandomState::new().hash_one(()))
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number in `0..bound`; 0 for a bound of 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        let product = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(product >> 64).expect("the high half of a 128-bit product has 64 bits")
    }

    /// `base` plus or minus a random fraction of it: `jitter(1 s, 0.2)` is between 0.8 s and 1.2 s.
    pub fn jitter(&mut self, base: Duration, fraction: f64) -> Duration {
        let random_bits = u32::try_from(self.next_u64() >> 32).expect("32 bits are left");
        let zero_to_one = f64::from(random_bits) / f64::from(u32::MAX);
        let factor = 1.0 + fraction * (2.0 * zero_to_one - 1.0);
        base.mul_f64(factor.max(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_sequence_within_its_bounds() {
        let mut a = Rng::seeded(7);
        let mut b = Rng::seeded(7);
        for bound in 1..1000 {
            let drawn = a.below(bound);
            assert_eq!(drawn, b.below(bound));
            assert!(drawn < bound);
        }
        assert_eq!(a.below(0), 0);
        let jittered = a.jitter(Duration::from_secs(1), 0.2);
        assert!((0.8..=1.2).contains(&jittered.as_secs_f64()), "{jittered:?}");
    }
}
