//! A principal's share of the threads and the memory of the HTTP port.

use std::sync::Arc;
use std::task::Poll;

use futures::future::LocalBoxFuture;
use quipu_client::{Effect, ErrorCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{CALL_TIMEOUT, PORT_BUDGET, PRINCIPAL_BUDGET, Resources};
use crate::memory::Memory;
use crate::problem::{Problem, Result};

/// The limits on the jobs, cores and memory of one principal, or of the whole port. A principal's
/// lists have its own semaphore and then the port's, and a job needs a permit from each. Clones use
/// the same semaphores.
#[derive(Clone, Default)]
pub(crate) struct Share {
    jobs: Vec<Arc<Semaphore>>,
    cores: Vec<Arc<Semaphore>>,
    pub(crate) memory: Memory,
}

impl Share {
    pub(crate) fn of_port() -> Self {
        Self::default().part(&PORT_BUDGET)
    }

    pub(crate) fn for_principal(&self) -> Self {
        self.part(&PRINCIPAL_BUDGET)
    }

    /// Whether a clone or a job exists.
    pub(crate) fn is_used(&self) -> bool {
        Arc::strong_count(&self.jobs[0]) > 1
    }

    fn part(&self, size: &Resources) -> Self {
        let nested_in =
            |outer: &[Arc<Semaphore>], size| [&[Arc::new(Semaphore::new(size))], outer].concat();
        Self {
            jobs: nested_in(&self.jobs, size.jobs),
            cores: nested_in(&self.cores, size.cores),
            memory: self.memory.part(size.bytes),
        }
    }

    /// Runs a job on a thread of its own. It occupies a core only while it computes, so a job that
    /// waits for the cluster delays no other. Dropping the future does not stop a job that has started.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> LocalBoxFuture<'static, Result<T>> + Send + 'static,
    ) -> Result<T> {
        let job_permits =
            tokio::time::timeout(CALL_TIMEOUT, acquire(&self.jobs)).await.map_err(|_| {
                Problem::new(
                    ErrorCode::Overloaded,
                    "too many reads are in progress at this node: retry later",
                )
            })?;

        let cores = self.cores.clone();
        let runtime = tokio::runtime::Handle::current();
        let running = tokio::task::spawn_blocking(move || {
            runtime.block_on(async {
                let _job_permits = job_permits;
                let mut job = job();
                loop {
                    let core_permits = acquire(&cores).await;
                    if let Poll::Ready(result) = futures::poll!(&mut job) {
                        return result;
                    }
                    drop(core_permits);
                    // Sleep until the job's waker is called.
                    futures::pending!();
                }
            })
        });

        running.await.unwrap_or_else(|_| {
            let mut problem =
                Problem::new(ErrorCode::Internal, "the request failed: see the node's log");
            problem.effect = Effect::Unknown;
            Err(problem)
        })
    }
}

async fn acquire(semaphores: &[Arc<Semaphore>]) -> Vec<OwnedSemaphorePermit> {
    let mut permits = Vec::new();
    for semaphore in semaphores {
        permits.push(Arc::clone(semaphore).acquire_owned().await.expect("it is never closed"));
    }
    permits
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use futures::future::{join, join_all};

    use super::*;

    #[tokio::test]
    async fn a_principal_that_computes_gets_one_core_and_blocks_no_other() {
        static COMPUTING: AtomicUsize = AtomicUsize::new(0);
        let port = Share::of_port();
        let busy = port.for_principal();
        let other = port.for_principal();
        let (releases, waits): (Vec<_>, Vec<_>) =
            (0..2 * PORT_BUDGET.jobs).map(|_| mpsc::channel::<()>()).unzip();
        let compute = |wait: mpsc::Receiver<()>| {
            busy.run(|| {
                Box::pin(async move {
                    COMPUTING.fetch_add(1, Ordering::SeqCst);
                    let _ = wait.recv();
                    Ok(COMPUTING.fetch_sub(1, Ordering::SeqCst))
                })
            })
        };
        let release = async {
            while other
                .run(|| Box::pin(async { Ok(COMPUTING.load(Ordering::SeqCst)) }))
                .await
                .unwrap()
                == 0
            {}
            drop(releases);
        };
        let (counts, ()) = join(join_all(waits.into_iter().map(compute)), release).await;
        assert!(counts.into_iter().all(|count| count.unwrap() == 1));
    }
}
