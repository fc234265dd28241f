//! The seeds of randomized tests.

use std::ops::Range;
use std::panic::{self, RefUnwindSafe};

/// The seeds that a test runs: only `QUIPU_SEED` if that is set, and otherwise the first
/// `QUIPU_SEEDS` or `count`.
#[must_use]
pub fn seeds(count: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    match number("QUIPU_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("QUIPU_SEEDS").unwrap_or(count),
    }
}

/// Runs a test for each of the [`seeds`], and prints the seed that fails.
#[expect(clippy::print_stderr, reason = "a failing seed is printed in the test output")]
pub fn for_seeds(count: u64, run: impl Fn(u64) + RefUnwindSafe) {
    for seed in seeds(count) {
        if let Err(panic) = panic::catch_unwind(|| run(seed)) {
            eprintln!("seed {seed} failed; replay it alone with QUIPU_SEED={seed}");
            panic::resume_unwind(panic);
        }
    }
}
