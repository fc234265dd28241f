//! The state of a running service.

use std::fmt;

use quipu_client::ConsumerState;
use tokio::sync::watch;

use super::error::ServiceError;

/// The state of a service that was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServiceState {
    /// It is creating its topics or joining its group.
    Starting,
    /// It handles events: it is a member of its group, or receives from its queue.
    Ready,
    /// It has lost its membership, or the connection to its group's coordinator or to all leaders of
    /// its queue, and is retrying.
    Reconnecting,
    /// It cannot deliver events to its target, and is retrying. Only sinks report this.
    Failing,
    /// It starts no further event, and is waiting for its handlers or leaving its group.
    Stopping,
    /// It has stopped, or could not start.
    Stopped,
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Reconnecting => "reconnecting",
            Self::Failing => "failing",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
        })
    }
}

/// The progress of a service's task.
#[derive(Debug)]
pub(super) enum Phase {
    Starting,
    Joined(watch::Receiver<ConsumerState>),
    Stopped(Result<(), ServiceError>),
}

/// Observes a service, and can request its stop.
#[derive(Clone, Debug)]
pub(super) struct Status {
    pub(super) phase: watch::Receiver<Phase>,
    pub(super) stopping: watch::Sender<bool>,
}

impl Status {
    pub(super) fn state(&self) -> ServiceState {
        match &*self.phase.borrow() {
            Phase::Stopped(_) => ServiceState::Stopped,
            Phase::Starting | Phase::Joined(_) if *self.stopping.borrow() => ServiceState::Stopping,
            Phase::Starting => ServiceState::Starting,
            Phase::Joined(membership) => {
                // A member may still report `Joining` just after the coordinator has accepted it.
                let is_member = matches!(
                    *membership.borrow(),
                    ConsumerState::Joining | ConsumerState::Stable { .. } | ConsumerState::Revoking
                );
                if is_member { ServiceState::Ready } else { ServiceState::Reconnecting }
            }
        }
    }

    /// Waits for a phase. Returns the service's error if it has failed by then.
    pub(super) async fn wait_for(
        &self,
        is_reached: fn(&Phase) -> bool,
    ) -> Result<(), ServiceError> {
        match self.phase.clone().wait_for(is_reached).await.as_deref() {
            Ok(Phase::Stopped(result)) => result.clone(),
            Ok(Phase::Starting | Phase::Joined(_)) => Ok(()),
            // The service's runtime has shut down.
            Err(_) => Err(quipu_client::Error::Closed.into()),
        }
    }
}
