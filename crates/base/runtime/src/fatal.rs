//! Lets a component that cannot continue terminate the process with a reason.

use std::sync::Arc;

use tokio::sync::watch;

/// Why a node cannot continue, with the message for its operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// A component has failed.
    #[error("{0}")]
    Failed(String),
    /// The node was removed from its cluster.
    #[error("{0}")]
    Removed(String),
}

/// A handle for stopping the node. The process exits with the first reason that is reported.
#[derive(Clone, Debug)]
pub struct Fatal {
    reason: Arc<watch::Sender<Option<StopReason>>>,
}

/// Waits for the reason that is reported through a `Fatal`.
#[derive(Clone, Debug)]
pub struct FatalReceiver {
    reason: watch::Receiver<Option<StopReason>>,
}

impl Fatal {
    /// Creates the reporting side and the waiting side.
    #[must_use]
    pub fn new() -> (Self, FatalReceiver) {
        let (sender, receiver) = watch::channel(None);
        (Self { reason: Arc::new(sender) }, FatalReceiver { reason: receiver })
    }

    /// Calls [`Self::stop`] for a component that has failed.
    pub fn stop_node(&self, reason: impl Into<String>) {
        self.stop(StopReason::Failed(reason.into()));
    }

    /// Reports that the node cannot continue. Returns immediately, and may be called from any
    /// thread.
    pub fn stop(&self, reason: StopReason) {
        let is_first = self.reason.send_if_modified(|reported| {
            let is_first = reported.is_none();
            if is_first {
                *reported = Some(reason.clone());
            }
            is_first
        });

        // Log last, so that the node stops even if logging blocks or fails.
        if is_first {
            tracing::error!(reason = reason.to_string(), "node cannot continue");
        }
    }

    /// The reason, if one has been reported.
    #[must_use]
    pub fn reason(&self) -> Option<StopReason> {
        self.reason.borrow().clone()
    }
}

impl FatalReceiver {
    /// Waits for the first reason. Cancel-safe. Never resolves if every [`Fatal`] is dropped
    /// without one.
    pub async fn wait(&mut self) -> StopReason {
        let reason = match self.reason.wait_for(Option::is_some).await {
            Ok(reported) => reported.clone(),
            Err(_all_senders_dropped) => None,
        };
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }
}
