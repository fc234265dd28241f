//! Decides when to log that an operation is still being retried. Retrying silently for minutes
//! would hide a permanent error.

use std::time::Duration;

/// How long an operation may fail before the first warning.
const DELAY: Duration = Duration::from_secs(5);
/// Interval at which the warning is repeated.
const INTERVAL: Duration = Duration::from_secs(30);

/// Limits the rate of warnings about one operation.
#[derive(Debug, Default)]
pub(crate) struct StallWarning {
    /// How long the operation had been failing at the last warning of the current stall.
    warned_after: Option<Duration>,
}

impl StallWarning {
    /// Returns whether the caller must now warn about an operation that has been failing for
    /// `stalled`, and counts that warning as given. Call it regularly, with zero while the operation
    /// succeeds.
    pub(crate) fn claim_warning(&mut self, stalled: Duration) -> bool {
        if stalled < DELAY {
            self.warned_after = None;
            return false;
        }
        let is_due = self.warned_after.is_none_or(|last| stalled >= last + INTERVAL);
        if is_due {
            self.warned_after = Some(stalled);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stall_is_reported_after_five_seconds_and_then_every_thirty() {
        let mut warning = StallWarning::default();
        let stalls = (0..70).chain(0..10);
        let warned: Vec<u64> =
            stalls.filter(|seconds| warning.claim_warning(Duration::from_secs(*seconds))).collect();
        assert_eq!(warned, [5, 35, 65, 5]);
    }
}
