//! Limits how fast a reader can ask whether keys were erased.
//!
//! An erased record is gone, so a node cannot tell a key that a consumer holds from a guess.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_access::{Bucket, Principal};

use crate::ErasureError;

const KEYS_PER_SECOND: u64 = 1_000;

/// The recent checks of each user at this node.
#[derive(Debug, Default)]
pub struct KeyChecks(BTreeMap<Principal, Bucket>);

impl KeyChecks {
    /// Counts a request, or rejects it until the user's earlier ones are paid for. `now` is monotonic.
    pub fn admit(
        &mut self,
        user: &Principal,
        keys: usize,
        now: Duration,
    ) -> Result<(), ErasureError> {
        self.0.retain(|_, bucket| !bucket.is_full(now));

        let bucket = self.0.entry(user.clone()).or_default();
        let debt = bucket.pause(KEYS_PER_SECOND, now);
        if !debt.is_zero() {
            let pause = debt.max(Duration::from_millis(1));
            return Err(ErasureError::TooManyChecks { limit: KEYS_PER_SECOND, pause });
        }
        bucket.charge(keys as u64, KEYS_PER_SECOND, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_checks_many_keys_waits_and_delays_no_other() {
        let mut checks = KeyChecks::default();
        for (name, second, expected) in
            [("eve", 0, true), ("eve", 8, false), ("ann", 8, true), ("eve", 9, true)]
        {
            let user = Principal::user(name).unwrap();
            let result = checks.admit(&user, 10_000, Duration::from_secs(second));
            assert_eq!(result.is_ok(), expected, "{name} at {second} s");
        }
    }
}
