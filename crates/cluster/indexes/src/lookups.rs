//! Runs the lookups that wait for one index in one blocking job, which saves a handover to another
//! thread for each of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quipu_runtime::{JobLost, run_blocking};
use tokio::sync::{Mutex as AsyncMutex, Semaphore, oneshot};

/// After this many lookups a job releases its thread, which another index may need.
const LOOKUPS_PER_JOB: usize = 64;

type Lookup = Box<dyn FnOnce() + Send>;

/// The lookups in one index.
#[derive(Default)]
pub(crate) struct Lookups {
    next_number: AtomicU64,
    waiting: Mutex<BTreeMap<u64, Lookup>>,
    /// Held by the job.
    running: Arc<AsyncMutex<()>>,
}

/// Removes a lookup from the waiting ones when its caller ends.
struct Registration<'a>(&'a Lookups, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Lookups {
    /// Runs `lookup` in the job of any caller. Dropping the future affects no other lookup.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        threads: &Arc<Semaphore>,
        lookup: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JobLost> {
        let (sender, mut receiver) = oneshot::channel();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        // The send fails only if the caller no longer needs the result.
        self.waiting.lock().insert(number, Box::new(move || drop(sender.send(lookup()))));
        let _registration = Registration(self, number);

        loop {
            tokio::select! {
                biased;
                result = &mut receiver => return result.map_err(|_| JobLost),
                ended = self.run_job(threads) => ended?,
            }
        }
    }

    async fn run_job(self: &Arc<Self>, threads: &Arc<Semaphore>) -> Result<(), JobLost> {
        let running = Arc::clone(&self.running).lock_owned().await;
        let thread = Arc::clone(threads).acquire_owned().await;
        let lookups = Arc::clone(self);
        let job = move || {
            let _permits = (running, thread);
            for _ in 0..LOOKUPS_PER_JOB {
                let oldest = lookups.waiting.lock().pop_first();
                let Some((_, lookup)) = oldest else { break };
                lookup();
            }
        };
        run_blocking(job).await
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn one_job_runs_the_waiting_lookups_even_if_the_first_caller_is_dropped() {
        let lookups = Arc::<Lookups>::default();
        let threads = Arc::new(Semaphore::new(0));
        let mut calls = [1, 2, 3].map(|it| Box::pin(lookups.run(&threads, move || it)));
        for call in &mut calls {
            assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }

        let [first, second, third] = calls;
        drop(first);
        assert_eq!(lookups.waiting.lock().len(), 2);
        threads.add_permits(1);
        assert_eq!(second.await, Ok(2));
        assert!(lookups.waiting.lock().is_empty());
        assert_eq!(third.await, Ok(3));
    }
}
