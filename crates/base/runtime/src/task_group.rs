//! Task groups. They form a tree: cancelling a group cancels its children, and the root waits for
//! all tasks.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Fatal;

/// What happens when a task exits before its group is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnExit {
    /// The task is vital: any exit, by return or by panic, terminates the process.
    StopNode,
    /// The task may exit. A panic is logged.
    Log,
}

/// Owns tasks. Clones are handles to the same group.
#[derive(Clone, Debug)]
pub struct TaskGroup {
    name: Arc<str>,
    fatal: Fatal,
    token: CancellationToken,
    /// Shared by the whole tree, so that the root can wait for all tasks.
    tracker: TaskTracker,
}

impl TaskGroup {
    /// The root of a tree.
    #[must_use]
    pub fn root(name: &str, fatal: Fatal) -> Self {
        Self {
            name: name.into(),
            fatal,
            token: CancellationToken::new(),
            tracker: TaskTracker::new(),
        }
    }

    /// Creates a child group. Cancelling the parent cancels the child, but not the reverse.
    /// [`Self::stop`] waits for the child's tasks, whether it is called on the child or on the
    /// parent.
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        Self {
            name: format!("{}/{name}", self.name).into(),
            fatal: self.fatal.clone(),
            token: self.token.child_token(),
            tracker: self.tracker.clone(),
        }
    }

    /// The handle for reporting a fatal error.
    #[must_use]
    pub const fn fatal(&self) -> &Fatal {
        &self.fatal
    }

    /// The token that is cancelled when the group must stop. Tasks select on it.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Starts a task. When the group is cancelled, the task is dropped at its next await, without
    /// having to watch [`Self::token`]. Use [`Self::spawn_graceful`] for tasks that need to drain.
    pub fn spawn(
        &self,
        name: &str,
        on_exit: OnExit,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let token = self.token.clone();
        let cancellable = async move {
            tokio::select! {
                biased;
                () = token.cancelled() => {}
                () = task => {}
            }
        };
        self.spawn_graceful(name, on_exit, cancellable);
    }

    /// Starts a task that watches [`Self::token`] and exits on its own after cancellation.
    #[expect(clippy::disallowed_methods, reason = "this is the only place that spawns tokio tasks")]
    pub fn spawn_graceful(
        &self,
        name: &str,
        on_exit: OnExit,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let name = format!("{}/{name}", self.name);
        let token = self.token.clone();
        let fatal = self.fatal.clone();
        tokio::spawn(self.tracker.track_future(async move {
            let outcome = AssertUnwindSafe(task).catch_unwind().await;
            report_exit(&name, on_exit, outcome, token.is_cancelled(), &fatal);
        }));
    }

    /// Cancels every task of the group and of its children. Returns immediately.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Cancels the group and waits until every task in the tree has exited. Returns whether that
    /// happened within `wait`. Intended for the root, because children share its tracker.
    pub async fn stop(&self, wait: Duration) -> bool {
        self.token.cancel();
        self.tracker.close();
        tokio::time::timeout(wait, self.tracker.wait()).await.is_ok()
    }
}

fn report_exit(
    name: &str,
    on_exit: OnExit,
    outcome: std::thread::Result<()>,
    is_cancelled: bool,
    fatal: &Fatal,
) {
    let reason = match outcome {
        Ok(()) if is_cancelled || on_exit == OnExit::Log => return,
        Ok(()) => format!("task {name} ended unexpectedly"),
        Err(panic) => format!("task {name} panicked: {}", panic_message(panic.as_ref())),
    };
    match on_exit {
        OnExit::StopNode => fatal.stop_node(reason),
        OnExit::Log => tracing::error!(task = name, reason, "task died"),
    }
}

/// The message of a panic.
#[must_use]
pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&'static str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_vital_task_that_panics_stops_the_node_with_the_panic_message() {
        let (fatal, mut receiver) = Fatal::new();
        let group = TaskGroup::root("node", fatal).child("shard-1");
        group.spawn("apply", OnExit::StopNode, async { panic!("disk is {}", "gone") });
        assert_eq!(
            receiver.wait().await.to_string(),
            "task node/shard-1/apply panicked: disk is gone"
        );
    }

    #[tokio::test]
    async fn a_vital_task_that_returns_stops_the_node() {
        let (fatal, mut receiver) = Fatal::new();
        let group = TaskGroup::root("node", fatal);
        group.spawn("loop", OnExit::StopNode, async {});
        assert_eq!(receiver.wait().await.to_string(), "task node/loop ended unexpectedly");
    }

    #[tokio::test]
    async fn stopping_the_root_ends_all_tasks_without_a_fatal_error() {
        let (fatal, _receiver) = Fatal::new();
        let root = TaskGroup::root("node", fatal.clone());
        let child = root.child("child");
        child.spawn("forever", OnExit::StopNode, std::future::pending());
        let token = child.token();
        child.spawn_graceful("drain", OnExit::StopNode, async move { token.cancelled().await });
        assert!(root.stop(Duration::from_secs(5)).await);
        assert_eq!(fatal.reason(), None);
    }
}
