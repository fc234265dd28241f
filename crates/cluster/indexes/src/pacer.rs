//! Limits background jobs to a share of the time.

use std::sync::Arc;
use std::time::Duration;

use quipu_runtime::Clock;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The pause after a job, as a multiple of its duration. Jobs thus run for 5 % of the time.
const PAUSE_FACTOR: u32 = 19;
/// The pauses that may be outstanding. After a quiet time, jobs run for 3 s without a pause.
const BURST: Duration = Duration::from_secs(57);

/// Runs jobs one at a time, in the order of their arrival.
pub(crate) struct Pacer {
    clock: Clock,
    /// When the pauses of all jobs so far would end, on the monotonic clock.
    rested_at: Arc<Mutex<Duration>>,
}

/// The right to run one job.
pub(crate) struct Turn {
    clock: Clock,
    rested_at: OwnedMutexGuard<Duration>,
}

impl Pacer {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, rested_at: Arc::default() }
    }

    pub(crate) async fn turn(&self) -> Turn {
        let rested_at = Arc::clone(&self.rested_at).lock_owned().await;
        tokio::time::sleep(rested_at.saturating_sub(self.clock.monotonic() + BURST)).await;
        Turn { clock: self.clock.clone(), rested_at }
    }
}

impl Turn {
    pub(crate) fn run<T>(self, job: impl FnOnce() -> T) -> T {
        let started_at = self.clock.monotonic();
        let result = job();
        self.end(started_at);
        result
    }

    fn end(mut self, started_at: Duration) {
        let time = self.clock.monotonic().saturating_sub(started_at);
        *self.rested_at = started_at.max(*self.rested_at) + time + time * PAUSE_FACTOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_burst_a_job_of_one_second_starts_every_twenty() {
        let clock = Clock::fixed(0);
        let pacer = Pacer::new(clock.clone());

        let first_at = clock.monotonic();
        let mut starts = Vec::new();
        for _ in 0..6 {
            let turn = pacer.turn().await;
            let started_at = clock.monotonic();
            tokio::time::sleep(Duration::from_secs(1)).await;
            turn.end(started_at);
            starts.push((started_at - first_at).as_secs());
        }
        assert_eq!(starts, [0, 1, 2, 3, 23, 43]);
    }
}
