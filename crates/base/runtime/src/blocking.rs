//! Runs blocking work, such as disk I/O.

use std::sync::mpsc::{Receiver, TryRecvError};

use tokio::runtime::{Handle, RuntimeFlavor};

/// The runtime shut down before the job finished, or the job panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the background job did not complete")]
pub struct JobLost;

/// Runs `job` on the blocking pool, where it does not block other tasks. On a single-threaded
/// runtime the job runs inline. The simulator uses that runtime, and a second thread would make the
/// order of events nondeterministic.
///
/// Dropping the future does not stop a job that has begun. If the runtime shuts down before the job
/// begins, the future stays pending, and the runtime drops its task.
///
/// # Errors
/// [`JobLost`] if the job panicked.
pub async fn run_blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JobLost> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        tokio::task::yield_now().await;
        return Ok(job());
    }
    match tokio::task::spawn_blocking(job).await {
        Err(error) if error.is_cancelled() => std::future::pending().await,
        result => result.map_err(|_| JobLost),
    }
}

/// Runs `job` on the current thread, for callers that cannot await. The thread's other tasks move
/// to another thread meanwhile.
///
/// # Panics
/// If called from a `LocalSet` task on a multi-threaded runtime.
pub fn run_in_place<T>(job: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(job),
        _ => job(),
    }
}

/// A background job that runs concurrently with its caller.
#[derive(Debug)]
pub struct BackgroundJob<T> {
    receiver: Receiver<T>,
    /// The result, if it has already been received from the channel.
    result: Option<Result<T, JobLost>>,
}

/// Starts `job` on the blocking pool, for callers that cannot await. Without a runtime, or on a
/// single-threaded one, the job runs to completion before this returns; see [`run_blocking`].
pub fn spawn_background<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> BackgroundJob<T> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    // The send fails only if the caller has dropped the job, and so does not need its result.
    let job = move || drop(sender.send(job()));
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            // If the job panics or never runs, the closed channel reports that.
            drop(runtime.spawn_blocking(job));
        }
        _ => job(),
    }
    BackgroundJob { receiver, result: None }
}

impl<T> BackgroundJob<T> {
    /// Whether the job has finished or has been lost.
    pub fn is_done(&mut self) -> bool {
        self.try_receive();
        self.result.is_some()
    }

    fn try_receive(&mut self) {
        if self.result.is_some() {
            return;
        }
        self.result = match self.receiver.try_recv() {
            Ok(value) => Some(Ok(value)),
            Err(TryRecvError::Disconnected) => Some(Err(JobLost)),
            Err(TryRecvError::Empty) => None,
        };
    }

    /// Waits for the job and returns its result. Blocks, as [`run_in_place`] does.
    ///
    /// # Errors
    /// [`JobLost`].
    pub fn wait(mut self) -> Result<T, JobLost> {
        // If the job has finished, avoid `run_in_place`, which moves the thread's other tasks.
        self.try_receive();
        if let Some(result) = self.result {
            return result;
        }
        run_in_place(|| self.receiver.recv()).map_err(|_| JobLost)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_single_threaded_runtime_runs_the_job_inline() {
        let here = thread::current().id();
        assert_eq!(run_blocking(move || thread::current().id()).await, Ok(here));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_multi_threaded_runtime_runs_the_job_on_another_thread() {
        let here = thread::current().id();
        let there = run_blocking(move || thread::current().id()).await;
        assert!(there.is_ok_and(|there| there != here));
        let panicked = run_blocking(|| panic!("on purpose")).await;
        assert_eq!(panicked, Err(JobLost));
    }

    #[test]
    fn a_shutdown_is_not_reported_as_a_panic() {
        let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);

        let _entered = handle.enter();
        let job = pin!(run_blocking(|| ()));
        assert!(job.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_background_job_can_be_waited_for() {
        let (say, hear) = std::sync::mpsc::channel();
        let aside = spawn_background(move || hear.recv());
        say.send(5).unwrap();
        assert_eq!(aside.wait(), Ok(Ok(5)));
        assert_eq!(spawn_background(|| panic!("on purpose")).wait(), Err::<(), _>(JobLost));
    }

    /// The job waits for a task that only this runtime's one worker can run.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_continue_while_a_job_runs_in_place() {
        #[expect(clippy::disallowed_methods, reason = "the job has to be on the worker's thread")]
        let waiting = tokio::spawn(async {
            let (say, hear) = std::sync::mpsc::channel();
            drop(tokio::spawn(async move { say.send(7) }));
            run_in_place(|| hear.recv())
        });
        assert_eq!(waiting.await.unwrap(), Ok(7));
    }
}
