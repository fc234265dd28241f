//! The seeds of randomized tests.
//!
//! `cargo xtask test` derives `QUIPU_SEED` from the sources, so each change is tested with other
//! seeds. The test harness shows what this module prints only if the test fails.

#![expect(clippy::print_stderr, reason = "the output of a failed test must name its seed")]

use std::ops::Range;

const VARIABLE: &str = "QUIPU_SEED";
/// Maximum number of extra seeds that a test may run to reach its coverage, as a multiple of its
/// usual number of seeds.
const EXTRA_FACTOR: u64 = 10;

/// Returns `QUIPU_SEED`, or 0 if it is not set, and prints how to repeat the calling test.
///
/// # Panics
/// Panics if the variable is not a decimal number.
#[must_use]
pub fn first_seed() -> u64 {
    let text = std::env::var_os(VARIABLE).unwrap_or_else(|| "0".into());
    let Some(first) = text.to_str().and_then(|text| text.parse::<u64>().ok()) else {
        panic!("{VARIABLE} must be a decimal number, but is {text:?}");
    };

    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    eprintln!("repeat with: {VARIABLE}={first} cargo xtask test {test} -- --include-ignored");
    first
}

/// Returns the seeds at these offsets from the [`first_seed`]. The offsets of a long test start
/// where the offsets of its quick test end.
#[must_use]
pub fn seeds(offsets: Range<u64>) -> Seeds {
    Seeds::new(first_seed(), offsets)
}

/// The seeds of one test. If a panic or an error ends the loop over them, the seed is printed.
#[derive(Debug)]
pub struct Seeds {
    /// The remaining seeds that the test always runs.
    usual: Range<u64>,
    /// The remaining extra seeds, which the test runs only until it has reached its coverage.
    extra: Range<u64>,
    usual_count: u64,
    first_offset: u64,
    /// The seed that the test is running.
    running: Option<u64>,
}

impl Seeds {
    fn new(first: u64, offsets: Range<u64>) -> Self {
        let usual = first + offsets.start..first + offsets.end;
        let usual_count = usual.end - usual.start;
        let extra = usual.end..usual.end + EXTRA_FACTOR * usual_count;
        Self { usual, extra, usual_count, first_offset: offsets.start, running: None }
    }

    /// Returns each usual seed, and then further ones until the test `is_covered`. A test that
    /// counts what its seeds exercised uses this, so that unlucky seeds do not fail it. The further
    /// seeds are bounded, so the test must still assert its coverage after the loop. Its
    /// thresholds must be [`Self::scaled`].
    pub fn next_until(&mut self, is_covered: bool) -> Option<u64> {
        self.running = self.usual.next();
        if self.running.is_none() && !is_covered {
            self.running = self.extra.next();
        }
        self.running
    }

    /// A threshold for the usual number of seeds, raised in proportion to the further seeds so far.
    /// Further seeds thus make up for bad luck, but not for an event that has become rarer.
    #[must_use]
    pub const fn scaled(&self, threshold: u64) -> u64 {
        let extra_count = self.extra.start - self.usual.end;
        threshold * (self.usual_count + extra_count) / self.usual_count
    }
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.running = self.usual.next();
        self.running
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if let Some(seed) = self.running {
            let first = seed - self.first_offset;
            eprintln!("seed {seed} failed; with {VARIABLE}={first}, the test starts at that seed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_count_from_the_first_seed() {
        assert_eq!(Vec::from_iter(Seeds::new(100, 2..5)), [102, 103, 104]);
    }

    #[test]
    fn further_seeds_follow_only_until_the_test_is_covered() {
        let mut seeds = Seeds::new(100, 0..1);
        assert_eq!(seeds.next_until(true), Some(100));
        assert_eq!(seeds.next_until(false), Some(101));
        assert_eq!(seeds.next_until(true), None);
    }

    #[test]
    fn a_threshold_grows_with_the_further_seeds() {
        let mut seeds = Seeds::new(100, 0..2);
        let thresholds = [(); 4].map(|()| {
            seeds.next_until(false);
            seeds.scaled(10)
        });
        assert_eq!(thresholds, [10, 10, 15, 20]);
    }

    #[test]
    fn the_seeds_of_a_test_that_is_never_covered_end() {
        let mut seeds = Seeds::new(0, 0..2);
        let last = std::iter::from_fn(|| seeds.next_until(false)).last();
        assert_eq!(last, Some(1 + 2 * EXTRA_FACTOR));
    }
}
