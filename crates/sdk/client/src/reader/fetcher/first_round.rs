//! Makes a member that resumes at its group's positions start with a random partition.
//!
//! A short-lived member stops before its partitions have taken turns. If it started with the first
//! response, every run would read the same partition. So the output is held until each partition
//! was fetched once, and is then shuffled.

use std::time::Duration;

use super::super::output::Output;
use super::{Fetcher, Partition};

/// The round ends at the first tick after this time, even if a node has not responded.
const ROUND_TIMEOUT: Duration = Duration::from_millis(250);

/// The progress of the first fetch of all partitions.
#[derive(Clone, Copy, Debug)]
pub(super) enum FirstRound {
    NotStarted,
    Running { deadline: Duration },
    Over,
}

impl FirstRound {
    pub(super) fn is_running(self) -> bool {
        matches!(self, Self::Running { .. })
    }
}

impl Fetcher {
    /// Starts or ends the first round. Call it before sending requests.
    pub(super) fn advance_first_round(&mut self, now: Duration, output: &Output) {
        match self.first_round {
            FirstRound::NotStarted => {
                if self.plan.is_fixed() || self.partitions.values().any(|it| it.has_response) {
                    self.first_round = FirstRound::Over;
                } else if self.partitions.values().any(|it| it.position > 0) {
                    output.hold();
                    self.first_round = FirstRound::Running { deadline: now + ROUND_TIMEOUT };
                }
            }
            FirstRound::Running { deadline } => {
                if now >= deadline || self.partitions.values().all(Partition::was_tried) {
                    output.release_shuffled();
                    self.first_round = FirstRound::Over;
                }
            }
            FirstRound::Over => {}
        }
    }
}
