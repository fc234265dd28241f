//! The only module of this crate that spawns tasks. The server's task groups do not fit here,
//! because a library inside another service must not stop the process. Instead, a task is owned by
//! the handle that started it.

use std::future::Future;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinError, JoinHandle};

const BACKGROUND_THREAD: &str = "quipu-groups";

/// The runtime for the heartbeats and commits of all consumers of the process, which must continue
/// while the application blocks its own threads. It has one thread, started at first use. `None` if
/// it cannot be created.
///
/// Source: `docs/adr/2026-12-28-heartbeats-on-their-own-thread.md`.
pub(crate) fn background() -> Option<&'static Runtime> {
    static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
        Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(BACKGROUND_THREAD)
            .enable_all()
            .build()
            .inspect_err(|error| tracing::warn!(%error, "cannot start the heartbeat thread"))
            .ok()
    });
    RUNTIME.as_ref()
}

/// Whether the caller runs on [`background`].
pub(crate) fn is_in_background() -> bool {
    std::thread::current().name() == Some(BACKGROUND_THREAD)
}

/// A task that is aborted when its handle is dropped.
#[derive(Debug)]
pub struct Task<T = ()>(JoinHandle<T>);

impl<T> Task<T> {
    /// Waits for the task's return value or its join error. May be awaited to completion only once.
    pub async fn result(&mut self) -> Result<T, JoinError> {
        (&mut self.0).await
    }

    /// Aborts the task at its next await point.
    pub fn abort(&self) {
        self.0.abort();
    }

    /// Whether the task has finished, on its own or because its runtime shut down.
    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Starts a task that is stopped when the returned handle is dropped.
pub fn spawn_owned<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Task(spawn(future))
}

/// Like [`spawn_owned`], on another runtime.
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Runtime,
    future: impl Future<Output = T> + Send + 'static,
) -> Task<T> {
    Task(runtime.spawn(future))
}

/// Starts a task that runs until it finishes on its own.
pub fn spawn_detached(future: impl Future<Output = ()> + Send + 'static) {
    drop(spawn(future));
}

#[expect(clippy::disallowed_methods, reason = "the client has no TaskGroup: see the module")]
fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::Process::current() {
        return tokio::spawn(process.run(future));
    }
    tokio::spawn(future)
}
