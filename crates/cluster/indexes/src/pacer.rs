//! Limits background jobs to a share of the time.

use std::sync::Arc;
use std::time::Duration;

use quipu_runtime::Clock;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The pause after a job, as a multiple of its duration. Jobs thus run for 5 % of the time.
const PAUSE_FACTOR: u32 = 19;
/// The most of a job's duration that causes a pause. A job is a page of about a thousand rows, so
/// one that takes longer has waited for a processor or the disk.
const CHARGE_MAX: Duration = Duration::from_millis(10);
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
        *self.rested_at =
            started_at.max(*self.rested_at) + time + time.min(CHARGE_MAX) * PAUSE_FACTOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_burst_jobs_pause_for_their_work_but_not_for_their_waiting() {
        for (job_ms, period_ms) in [(5, 100), (1_000, 1_190)] {
            let clock = Clock::fixed(0);
            let pacer = Pacer::new(clock.clone());

            let mut starts = Vec::new();
            for _ in 0..1_000 {
                let turn = pacer.turn().await;
                let started_at = clock.monotonic();
                tokio::time::advance(Duration::from_millis(job_ms)).await;
                turn.end(started_at);
                starts.push(started_at.as_millis());
            }
            assert_eq!(starts[2] - starts[1], u128::from(job_ms));
            assert_eq!(starts[999] - starts[998], period_ms);
        }
    }
}
