//! Exponential back-off with an upper bound, and with jitter so that clients do not all retry at
//! the same time.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause. It is short, so that a client notices a new leader soon after an election.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Maximum number of times that the first pause is doubled. It is enough to reach `PAUSE_MAX`, and
/// keeps the factor from overflowing.
const DOUBLINGS_MAX: u32 = 10;

/// The number of consecutive redirects that are followed without a pause.
pub(crate) const IMMEDIATE_REDIRECTS_MAX: u32 = 2;

/// The pause before attempt `failures + 1`. It starts at 20 ms and doubles up to 500 ms, but is
/// never less than `at_least`. The result is multiplied by a random factor between 0.8 and 1.2.
pub(crate) fn pause(failures: u32, at_least: Duration) -> Duration {
    let doublings = failures.saturating_sub(1).min(DOUBLINGS_MAX);
    let exponential_pause = PAUSE_FIRST.saturating_mul(1 << doublings).min(PAUSE_MAX);
    with_jitter(exponential_pause.max(at_least))
}

/// Adds jitter: multiplies a pause by a random factor between 0.8 and 1.2.
pub fn with_jitter(pause: Duration) -> Duration {
    let factor_per_mille = 800 + random() % 401;
    pause.saturating_mul(u32::try_from(factor_per_mille).expect("at most 1200")) / 1000
}

/// A random number from the process's hash seed. It is good enough for jitter and for choosing
/// partitions.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_bound_and_respect_the_server() {
        let none = Duration::ZERO;
        for _ in 0..100 {
            assert!((16..=24).contains(&pause(1, none).as_millis()));
            assert!((64..=96).contains(&pause(3, none).as_millis()));
            assert!((400..=600).contains(&pause(40, none).as_millis()));
            assert!(pause(1, Duration::from_secs(2)) >= Duration::from_millis(1600));
        }
    }
}
