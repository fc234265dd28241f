//! The events of an instance, as `docs/formats/flows.md` describes them.

use std::fmt;
use std::str::FromStr;

use quipu_client::{Error, ErrorCode, Record, Result, TimestampMs};
pub(crate) use quipu_types::stream::ID_HEADER;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::definition::check_size;

pub(crate) const TENANT_HEADER: &str = "ce_tenant";
/// Maximum nesting depth of an input, an output or a signal's data. It is well below the 128 levels
/// that `serde_json` parses, so that every stored event can be read.
const DEPTH_MAX: usize = 64;
/// The length after which [`FlowEvent::detail`] is cut.
const DETAIL_BYTES_MAX: usize = 200;

/// The state of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum FlowState {
    /// It runs its steps.
    Running,
    /// Every step succeeded or was skipped.
    Completed,
    /// It undoes its steps.
    Compensating,
    /// Its steps are undone. A late result of a step makes it compensate again.
    Compensated,
    /// A compensation has no attempts left, and waits for an operator.
    CompensationFailed,
    /// It failed or was cancelled, and its flow has `compensation: false`.
    Failed,
    /// An operator ended it without undoing its steps.
    Terminated,
}

impl FlowState {
    /// Every state.
    pub const ALL: [Self; 7] = [
        Self::Running,
        Self::Completed,
        Self::Compensating,
        Self::Compensated,
        Self::CompensationFailed,
        Self::Failed,
        Self::Terminated,
    ];

    /// Whether no work is left, for workers or for an operator.
    #[must_use]
    pub const fn is_finished(self) -> bool {
        self.verbs().is_empty()
    }

    pub(crate) const fn verbs(self) -> &'static [&'static str] {
        match self {
            Self::Running => &["signal", "cancel", "terminate"],
            Self::Compensating => &["terminate"],
            Self::CompensationFailed => &["retry", "skip", "terminate"],
            Self::Completed | Self::Compensated | Self::Failed | Self::Terminated => &[],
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

/// A task, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    /// The action whose queue delivers it.
    pub action: String,
    /// What it is for.
    pub purpose: Purpose,
    /// Its step, unless it is a timer of the whole instance.
    pub step: Option<String>,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// For a compensation, the round of undoing this step, from 1. Otherwise 0.
    pub round: usize,
    /// The time before which it is not delivered.
    pub due: Option<TimestampMs>,
}

/// What a task is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// The action of a step.
    Run,
    /// The compensation of a step.
    Undo,
    /// The end of a `sleep`.
    Sleep,
    /// The timeout of a `signal`.
    Signal,
    /// The flow's `deadline`.
    Deadline,
    /// The daily report of a failed compensation.
    Reminder,
}

/// A fact in the history of an instance. `step` is a step's id, and `task` a task's revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
#[expect(missing_docs, reason = "docs/formats/flows.md describes each event and field")]
pub enum FlowEvent {
    FlowStarted { definition: String, input: Value },
    Task(Scheduled),
    AttemptFailed { step: String, task: u64, error: String },
    AttemptUnknown { step: String, task: u64, error: String, is_presumed: bool },
    StepSucceeded { step: String, task: u64, output: Value },
    StepFailed { step: String, error: String },
    StepSkipped { step: String },
    StepCompensated { step: String, task: u64 },
    SignalReceived { name: String, data: Value },
    SignalConsumed { step: String },
    CompensationStarted { error: String },
    CompensationFailed { step: String, error: String },
    CompensationRetried { step: String },
    CompensationSkipped { step: String },
    FlowCancelled { reason: Option<String> },
    FlowTerminated { reason: Option<String> },
    FlowFailed { error: String },
    FlowCompleted,
    FlowCompensated,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other events lack the field")]
impl FlowEvent {
    /// The event's type: the name of the variant, or `Task.ACTION`.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Task(task) => task_type(&task.action),
            _ => json!(self)["type"].as_str().unwrap_or_default().to_owned(),
        }
    }

    /// The step that the event is about.
    #[must_use]
    pub fn step(&self) -> Option<&str> {
        match self {
            Self::Task(task) => task.step.as_deref(),
            Self::AttemptFailed { step, .. }
            | Self::AttemptUnknown { step, .. }
            | Self::StepSucceeded { step, .. }
            | Self::StepFailed { step, .. }
            | Self::StepSkipped { step }
            | Self::StepCompensated { step, .. }
            | Self::SignalConsumed { step }
            | Self::CompensationFailed { step, .. }
            | Self::CompensationRetried { step }
            | Self::CompensationSkipped { step } => Some(step),
            _ => None,
        }
    }

    /// The revision of the task whose result this is.
    #[must_use]
    pub fn task(&self) -> Option<u64> {
        self.result().map(|(task, _)| task)
    }

    /// If this is a result: the revision of its task, and what is then known about that task.
    pub(crate) const fn result(&self) -> Option<(u64, Known)> {
        match *self {
            Self::AttemptUnknown { task, is_presumed: true, .. } => Some((task, Known::Presumed)),
            Self::AttemptUnknown { task, .. } => Some((task, Known::Unknown)),
            Self::AttemptFailed { task, .. } => Some((task, Known::Failed)),
            Self::StepSucceeded { task, .. } | Self::StepCompensated { task, .. } => {
                Some((task, Known::Succeeded))
            }
            _ => None,
        }
    }

    /// One line for people, which may be empty.
    #[must_use]
    pub fn detail(&self) -> String {
        let text = match self {
            Self::Task(task) => match task.purpose {
                Purpose::Run => format!("attempt {}", task.attempt),
                Purpose::Undo => format!("undo, attempt {}", task.attempt),
                Purpose::Sleep => "end of the sleep".to_owned(),
                Purpose::Signal => "timeout of the signal".to_owned(),
                Purpose::Deadline => "deadline".to_owned(),
                Purpose::Reminder => "daily reminder".to_owned(),
            },
            Self::FlowStarted { input: data, .. } | Self::StepSucceeded { output: data, .. }
                if !data.is_null() =>
            {
                data.to_string()
            }
            Self::SignalReceived { name, data } => format!("{name} {data}"),
            Self::AttemptFailed { error, .. }
            | Self::AttemptUnknown { error, .. }
            | Self::StepFailed { error, .. }
            | Self::CompensationStarted { error }
            | Self::CompensationFailed { error, .. }
            | Self::FlowFailed { error }
            | Self::FlowCancelled { reason: Some(error) }
            | Self::FlowTerminated { reason: Some(error) } => error.clone(),
            _ => String::new(),
        };
        shortened(text, DETAIL_BYTES_MAX).replace(char::is_control, " ")
    }
}

/// What is known about the outcome of a task. The order of the variants matters: a result is stored
/// only if its variant comes after those of the task's earlier results. A repeated report therefore
/// changes nothing, and a late success still replaces an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Known {
    Nothing,
    /// The task was delivered again, so its action is presumed to have run without a report.
    Presumed,
    /// A worker has reported that the effect is unknown.
    Unknown,
    Failed,
    Succeeded,
}

/// The value of a record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Stored {
    #[serde(flatten)]
    pub(crate) event: FlowEvent,
    pub(crate) state: FlowState,
    pub(crate) version: u64,
}

pub(crate) fn task_type(action: &str) -> String {
    format!("Task.{action}")
}

/// Parses an event of either store of a flow.
pub(crate) fn decode<T: DeserializeOwned>(record: &Record) -> Result<T> {
    let decoded = match record.header_text("ce_eventversion") {
        None | Some("1") => serde_json::from_slice(record.value.as_deref().unwrap_or_default())
            .map_err(|error| error.to_string()),
        Some(version) => Err(format!("it has version {version}")),
    };
    decoded.map_err(|why| {
        let Record { topic, partition, offset, .. } = record;
        let remedy = if topic.rsplit('.').next() == Some("definition") {
            "apply the definition again".to_owned()
        } else {
            let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
            format!("remove {key:?}, without undoing it, with `quipu stream delete {topic} KEY`")
        };
        let text = format!(
            "cannot read the event {topic}/{partition}@{offset}: {why:.80}; if a newer version of \
             Quipu wrote it, upgrade this program; if another program did, {remedy}"
        );
        Error::local(ErrorCode::LevelUnsupported, text)
    })
}

/// Checks the limits of an input, an output or a signal.
pub(crate) fn check_data(what: &str, data: &Value) -> Result<(), String> {
    fn check_depth(data: &Value, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("is nested more than {DEPTH_MAX} levels deep: flatten it"));
        }
        let fields = data.as_object().into_iter().flat_map(|it| it.values());
        let mut children = fields.chain(data.as_array().into_iter().flatten());
        children.try_for_each(|it| check_depth(it, depth + 1))
    }

    check_depth(data, 0).map_err(|why| format!("{what} {why}"))?;
    check_size(what, data.to_string().len())
        .map_err(|why| why + ": store it elsewhere and pass a reference")
}

pub(crate) fn shortened(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push('…');
    }
    text
}
