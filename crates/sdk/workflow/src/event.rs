//! The events of an instance, as `docs/formats/flows.md` describes them.

use quipu_client::{Error, ErrorCode, Record, Result, TimestampMs};
pub(crate) use quipu_types::stream::ID_HEADER;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::definition::{check_size, invalid};
use crate::state::FlowState;

pub(crate) const TENANT_HEADER: &str = "ce_tenant";
/// Maximum nesting depth of an input, an output or a signal's data. It is well below the 128 levels
/// that `serde_json` parses, so that every stored event can be read.
const DEPTH_MAX: usize = 64;
/// The length after which [`FlowEvent::detail`] is cut.
const DETAIL_BYTES_MAX: usize = 200;
/// Maximum length in bytes of an error or a reason in the history.
const ERROR_BYTES_MAX: usize = 2_048;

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
    /// Another decision, as soon as this one is stored.
    Wake,
}

impl Purpose {
    /// Whether the task calls code of the user, and so may have an effect.
    pub(crate) const fn is_action(self) -> bool {
        matches!(self, Self::Run | Self::Undo)
    }
}

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// It is malformed, or exceeds a limit.
    Invalid,
    /// The state of the instance does not allow it.
    WrongState,
}

impl Rejection {
    /// The code with which the sender's call fails.
    #[must_use]
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Invalid => ErrorCode::InvalidFlow,
            Self::WrongState => ErrorCode::WrongFlowState,
        }
    }
}

/// A fact in the history of an instance. `step` is a step's id, and `task` a task's revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
#[expect(missing_docs, reason = "docs/formats/flows.md describes each event and field")]
pub enum FlowEvent {
    Request { subject: String },
    RequestRejected { cause: Rejection, error: String },
    FlowStarted { definition: String, input: Value },
    Task(Scheduled),
    AttemptFailed { step: String, task: u64, error: String },
    AttemptUnknown { step: String, task: u64, error: String, is_presumed: bool },
    StepSucceeded { step: String, task: u64, output: Value },
    StepFailed { step: String, error: String },
    StepSkipped { step: String },
    StepCancelled { step: String },
    StepRetried { step: String },
    StepResolved { step: String, output: Value },
    StepRuledOut { step: String },
    ItemsListed { step: String, items: Vec<Value> },
    ItemsSucceeded { step: String },
    StepCompensated { step: String, task: u64 },
    SignalReceived { name: String, data: Value },
    SignalConsumed { step: String },
    CompensationStarted { error: String },
    CompensationFailed { step: String, error: String },
    CompensationRetried { step: String },
    CompensationSkipped { step: String },
    FlowCancelled { reason: Option<String> },
    DeadlinePassed,
    UndoOrdered,
    FlowRetried,
    FlowStopping { error: String },
    FlowPaused { error: String },
    FlowResumed,
    FlowTerminated { key: String, reason: Option<String> },
    FlowFailed { key: String, result: Value, error: String },
    FlowCompleted { key: String, result: Value, error: Option<String> },
    FlowCompensated { key: String, result: Value },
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
            | Self::StepCancelled { step }
            | Self::StepRetried { step }
            | Self::StepResolved { step, .. }
            | Self::StepRuledOut { step }
            | Self::ItemsListed { step, .. }
            | Self::ItemsSucceeded { step }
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
                Purpose::Wake => "end of the retries".to_owned(),
            },
            Self::FlowStarted { input: data, .. }
            | Self::StepSucceeded { output: data, .. }
            | Self::StepResolved { output: data, .. }
                if !data.is_null() =>
            {
                data.to_string()
            }
            Self::Request { subject } => subject.clone(),
            Self::ItemsListed { items, .. } => format!("{} item(s)", items.len()),
            Self::SignalReceived { name, data } => format!("{name} {data}"),
            Self::AttemptFailed { error, .. }
            | Self::AttemptUnknown { error, .. }
            | Self::StepFailed { error, .. }
            | Self::CompensationStarted { error }
            | Self::CompensationFailed { error, .. }
            | Self::RequestRejected { error, .. }
            | Self::FlowStopping { error }
            | Self::FlowPaused { error }
            | Self::FlowFailed { error, .. }
            | Self::FlowCompleted { error: Some(error), .. }
            | Self::FlowCancelled { reason: Some(error) }
            | Self::FlowTerminated { reason: Some(error), .. } => error.clone(),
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
    /// It had no effect. This refutes a presumption, but not the report of another worker.
    Failed,
    /// A worker has reported that the effect is unknown.
    Unknown,
    Succeeded,
}

/// The value of a record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Stored {
    #[serde(flatten)]
    pub(crate) event: FlowEvent,
    pub(crate) state: FlowState,
    pub(crate) version: u64,
    /// The revision of the request that the event answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<u64>,
}

pub(crate) fn task_type(action: &str) -> String {
    format!("Task.{action}")
}

/// Parses an event of either store of a flow.
pub(crate) fn decode<T: DeserializeOwned>(record: &Record) -> Result<T> {
    let decoded = match record.header_text("ce_eventversion") {
        None | Some("1") => quipu_json::from_slice(record.value.as_deref().unwrap_or_default())
            .map_err(|error| error.to_string()),
        Some(version) => Err(format!("it has version {version}")),
    };
    decoded.map_err(|why| {
        let Record { topic, partition, offset, .. } = record;
        let remedy = if topic.rsplit('.').next() == Some("definition") {
            "apply the definition again".to_owned()
        } else {
            let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
            format!("end {key:?}, without undoing it, with `quipu flow terminate`")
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
    let text = data.to_string();
    quipu_json::check_keys(text.as_bytes()).map_err(|why| format!("{what}: {why}"))?;
    check_size(what, text.len()).map_err(|why| why + ": store it elsewhere and pass a reference")
}

/// Checks the JSON text of an input, an output or a signal. The parser rounds an integer beyond 64
/// bits, so only the text distinguishes it from a float.
///
/// # Errors
/// `INVALID_FLOW` if it has such an integer.
pub fn check_integers(json: &[u8]) -> Result<()> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    // Split at every byte that is in a string or cannot be part of a number.
    let words = json.split(|&byte| {
        if byte == b'"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = byte == b'\\' && !is_escaped;
        is_in_string || !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
    });

    for word in words.filter(|it| !it.is_empty()).map(String::from_utf8_lossy) {
        let is_integer = !word.contains(['.', 'e', 'E']);
        if is_integer && word.parse::<i64>().is_err() && word.parse::<u64>().is_err() {
            return Err(invalid(format!(
                "the integer {word:.64} exceeds 64 bits: pass it as a string or as a float"
            )));
        }
    }
    Ok(())
}

/// An error or a reason, as the history stores it.
pub(crate) fn error_text(text: String) -> String {
    shortened(text, ERROR_BYTES_MAX)
}

pub(crate) fn shortened(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push('…');
    }
    text
}
