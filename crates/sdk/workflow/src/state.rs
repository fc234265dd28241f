//! The states of an instance.

use std::fmt;
use std::str::FromStr;

use quipu_client::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The state of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum FlowState {
    /// Its start is stored, and waits for a worker.
    Pending,
    /// It runs its steps.
    Running,
    /// It waits for its open tasks before it undoes its steps.
    Stopping,
    /// A step has failed, and waits for an operator.
    Paused,
    /// Every step succeeded, was skipped, or failed with `on_failure: continue`.
    Completed,
    /// It undoes its steps.
    Compensating,
    /// Its steps are undone. A late result of a step makes it compensate again.
    Compensated,
    /// A step could not be undone, and waits for an operator.
    CompensationFailed,
    /// It failed or was cancelled, and its flow has `compensation: false`.
    Failed,
    /// An operator ended it without undoing its steps.
    Terminated,
    /// Its start was invalid, and no step ran.
    Rejected,
}

impl FlowState {
    /// Every state.
    pub const ALL: [Self; 11] = [
        Self::Pending,
        Self::Running,
        Self::Stopping,
        Self::Paused,
        Self::Completed,
        Self::Compensating,
        Self::Compensated,
        Self::CompensationFailed,
        Self::Failed,
        Self::Terminated,
        Self::Rejected,
    ];

    /// Whether no work is left, for workers or for an operator.
    #[must_use]
    pub const fn is_finished(self) -> bool {
        self.verbs().is_empty()
    }

    /// Whether it waits for an operator.
    #[must_use]
    pub const fn is_stuck(self) -> bool {
        matches!(self, Self::Paused | Self::CompensationFailed)
    }

    /// Whether it has started, and can still complete.
    pub(crate) const fn can_complete(self) -> bool {
        matches!(self, Self::Running | Self::Stopping | Self::Paused)
    }

    /// The verbs that an instance in this state can accept. An overdue one also accepts `retry`.
    #[must_use]
    pub const fn verbs(self) -> &'static [&'static str] {
        match self {
            Self::Pending | Self::Running => &["signal", "cancel", "terminate"],
            Self::Stopping => &["signal", "cancel", "undo", "terminate"],
            Self::Paused => &["signal", "cancel", "retry", "skip", "undo", "terminate"],
            Self::Compensating => &["terminate"],
            Self::CompensationFailed => &["retry", "skip", "terminate"],
            Self::Completed
            | Self::Compensated
            | Self::Failed
            | Self::Terminated
            | Self::Rejected => &[],
        }
    }
}

impl fmt::Display for FlowState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for FlowState {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::deserialize(json!(text.to_uppercase().replace('-', "_"))).map_err(|_| {
            let states = Self::ALL.map(|it| it.to_string()).join(", ");
            Error::invalid(format!("\"{text:.64}\" is not a state: use one of {states}"))
        })
    }
}
