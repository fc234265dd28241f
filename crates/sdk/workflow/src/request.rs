//! What callers ask of an instance, and its form in the stream. A request is not trusted.

use quipu_client::Record;
use quipu_types::stream::request::START;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::definition::check_name;
use crate::event::{check_data, check_integers, error_text};

/// Maximum length of a header of a start. Every event of the instance repeats some of them.
const HEADER_BYTES_MAX: usize = 512;

/// A request to an instance.
#[derive(Clone, Debug, PartialEq)]
pub enum Verb {
    /// Ends the step that waits for this signal, now or when the instance reaches it.
    Signal {
        /// The value of `signal` in the step.
        name: String,
        /// The step's output.
        data: Value,
    },
    /// Stops the instance and undoes its steps, unless a pivot succeeds first.
    Cancel {
        /// Why the instance is cancelled. It is recorded in the history.
        reason: Option<String>,
    },
    /// Gives new attempts to the failed steps of a paused instance, to a failed compensation, or to
    /// the open tasks of an overdue instance. They keep their effect keys.
    Retry,
    /// Counts the failed step of a paused instance, or a failed compensation, as done.
    Skip {
        /// The step's output. Default: null. Without one, or with null, a step with
        /// `on_failure: continue` counts as having had no effect.
        output: Option<Value>,
    },
    /// Undoes a paused instance, even past a pivot. A stopping one no longer waits for its tasks.
    Undo,
    /// Ends the instance without undoing its steps.
    Terminate {
        /// Why the instance is terminated. It is recorded in the history.
        reason: Option<String>,
    },
}

impl Verb {
    /// Its name, as in [`Instance::verbs`](crate::Instance::verbs).
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Signal { .. } => "signal",
            Self::Cancel { .. } => "cancel",
            Self::Retry => "retry",
            Self::Skip { .. } => "skip",
            Self::Undo => "undo",
            Self::Terminate { .. } => "terminate",
        }
    }

    /// The subject of its request, which permissions name.
    pub(crate) fn subject(&self) -> String {
        if let Self::Signal { name, .. } = self {
            return format!("signal.{name}");
        }
        self.name().to_owned()
    }

    /// The value of its request.
    pub(crate) fn body(&self) -> Value {
        match self {
            Self::Signal { data, .. } => data.clone(),
            Self::Cancel { reason } | Self::Terminate { reason } => {
                json!({ "reason": reason.clone().map(error_text) })
            }
            Self::Skip { output } => json!({ "output": output }),
            Self::Retry | Self::Undo => json!({}),
        }
    }

    /// Checks the limits that hold for every instance.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Self::Signal { name, data } => {
                check_name("signal", name)?;
                check_data("the signal", data)
            }
            Self::Skip { output } => output.iter().try_for_each(|it| check_data("the output", it)),
            Self::Cancel { .. } | Self::Retry | Self::Undo | Self::Terminate { .. } => Ok(()),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    Start(Value),
    Verb(Verb),
}

/// A request in the stream of an instance.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// What it asks for, or why it is malformed.
    pub(crate) command: Result<Command, String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    reason: Option<String>,
    output: Option<Value>,
}

impl Request {
    /// Returns `None` if the record is not a request.
    pub(crate) fn of(record: &Record) -> Option<Self> {
        let subject = record.request_subject()?;
        if subject == START
            && let Err(why) = check_headers(record)
        {
            return Some(Self { command: Err(why) });
        }
        Some(Self::parse(subject, record.value.as_deref().unwrap_or_default()))
    }

    pub(crate) fn parse(subject: &str, value: &[u8]) -> Self {
        Self { command: parse_command(subject, value) }
    }
}

fn check_headers(record: &Record) -> Result<(), String> {
    for header in &record.headers {
        if header.value().is_some_and(|it| it.len() > HEADER_BYTES_MAX) {
            let key = header.key();
            return Err(format!("the header {key} exceeds {HEADER_BYTES_MAX} bytes: shorten it"));
        }
    }
    Ok(())
}

fn parse_command(subject: &str, value: &[u8]) -> Result<Command, String> {
    if subject == START {
        return parse_value(value).map(Command::Start);
    }
    if let Some(name) = subject.strip_prefix("signal.") {
        let data = parse_value(value)?;
        return Ok(Command::Verb(Verb::Signal { name: name.to_owned(), data }));
    }

    let Arguments { reason, output } = parse_value(value)?;
    Ok(Command::Verb(match subject {
        "cancel" => Verb::Cancel { reason },
        "retry" => Verb::Retry,
        "skip" => Verb::Skip { output },
        "undo" => Verb::Undo,
        "terminate" => Verb::Terminate { reason },
        _ => {
            return Err(format!(
                "the subject {subject:.128} is unknown: use start, signal.NAME, cancel, retry, \
                 skip, undo or terminate"
            ));
        }
    }))
}

fn parse_value<T: DeserializeOwned + Default>(value: &[u8]) -> Result<T, String> {
    if value.is_empty() {
        return Ok(T::default());
    }
    let parsed = quipu_json::from_slice(value).map_err(|error| {
        format!("the value is not the expected JSON: {:.200}", error.to_string())
    })?;
    check_integers(value).map_err(|it| it.to_string())?;
    Ok(parsed)
}
