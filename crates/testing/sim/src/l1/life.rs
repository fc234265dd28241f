//! The lifetime of one process. It ends instantly, even if the process's tasks keep running.

use quipu_types::NodeId;
use tokio_util::sync::CancellationToken;

/// One run of a process, from its start to its end. Clones refer to the same run.
#[derive(Clone, Debug)]
pub(crate) struct Life {
    node: NodeId,
    number: u64,
    /// Cancelled when the process is asked to stop.
    stopping: CancellationToken,
    over: CancellationToken,
}

impl Life {
    pub(crate) fn begin(node: NodeId, number: u64) -> Self {
        let stopping = CancellationToken::new();
        Self { node, number, stopping, over: CancellationToken::new() }
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    /// Marks the process as stopping. Its Raft groups then stop one after another.
    pub(crate) fn stop(&self) {
        self.stopping.cancel();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Ends the run. Anything that its tasks do afterwards has no visible effect.
    pub(crate) fn end(&self) {
        self.over.cancel();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.is_cancelled()
    }

    /// Waits for `something` or for the end of the run. Returns whether the process is still alive.
    pub(crate) async fn is_going(&self, something: impl Future<Output = ()>) -> bool {
        self.unless_over(something).await.is_some()
    }

    /// Like [`Self::is_going`], but returns the output if the process is still alive.
    pub(crate) async fn unless_over<T>(&self, something: impl Future<Output = T>) -> Option<T> {
        self.over.run_until_cancelled(something).await.filter(|_| !self.is_over())
    }

    /// Waits for the end of the run.
    pub(crate) async fn over(&self) {
        self.over.cancelled().await;
    }
}
