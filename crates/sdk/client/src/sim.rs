//! Lets a simulator suspend all tasks of a client, as `SIGSTOP` suspends a process.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::ready;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

tokio::task_local! {
    static CURRENT: Process;
}

/// A simulated process: a future, and every task that the client starts from that future, directly
/// or indirectly. Clones refer to the same process.
#[derive(Clone, Debug, Default)]
pub struct Process {
    resumes_at: Arc<Mutex<Option<Instant>>>,
}

impl Process {
    /// Suspends the process: none of its tasks is polled for `duration`.
    pub fn suspend(&self, duration: Duration) {
        *self.resumes_at.lock() = Some(Instant::now() + duration);
    }

    /// Runs `future` as part of this process.
    pub async fn run<F: Future>(self, future: F) -> F::Output {
        let mut future = Box::pin(CURRENT.scope(self.clone(), future));
        let mut timer = pin!(sleep_until(Instant::now()));
        poll_fn(|context| {
            let resumes_at = *self.resumes_at.lock();
            if let Some(at) = resumes_at.filter(|at| Instant::now() < *at) {
                timer.as_mut().reset(at);
                ready!(timer.as_mut().poll(context));
            }
            future.as_mut().poll(context)
        })
        .await
    }

    /// The process that the calling task is part of.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }
}
