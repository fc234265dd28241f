//! Starts an instance, and sends it signals and the verbs of operators.

use futures::future::BoxFuture;
use quipu_client::{Error, ErrorCode, Result, TraceContext};
use quipu_events::handled;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;
use uuid::Uuid;

use crate::decide::Verb;
use crate::definition::invalid;
use crate::event::{FlowEvent, FlowState, ID_HEADER, check_data, decode};
use crate::flow::Flow;
use crate::history::{History, MissingDefinition};
use crate::progress::Progress;

/// An instance to be started. Await it for the instance's id, `NAME/KEY`.
///
/// # Errors
/// `UNKNOWN_FLOW`; `INVALID_FLOW` for an input above 64 KiB; `INSTANCE_EXISTS` if the key was used
/// with another input or tenant.
#[derive(Debug)]
#[must_use = "the instance starts only when this is awaited"]
pub struct StartFlow {
    flow: Flow,
    input: Result<Value>,
    key: Option<String>,
    tenant: Option<String>,
}

impl StartFlow {
    /// Sets the key, 1 to 200 bytes, which makes the start safe to repeat. Default: a new UUID.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Sets the tenant of the instance's events and tasks. Default: the handled event's tenant.
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    async fn run(self) -> Result<String> {
        let flow = self.flow;
        let input = self.input?;
        let tenant = self.tenant;
        check_data("the input", &input).map_err(invalid)?;

        let start_event_id = Uuid::now_v7().to_string();
        let key = self.key.unwrap_or_else(|| start_event_id.clone());
        if flow.key(&key) != key {
            let start = format!("{}/", flow.name());
            return Err(invalid(format!("a key must not start with {start}, because an id does")));
        }

        let id = flow.id(&key);
        let (definition_event, now) = flow.latest().await?;
        let mut context = TraceContext::current();
        if context.correlation_id().is_none() {
            context = context.with_correlation_id(&start_event_id);
        }
        let mut history = History {
            key,
            tenant: tenant.clone(),
            context,
            records: Vec::new(),
            progress: Progress::new(
                definition_event.revision().unwrap_or(0),
                flow.parse_cached(&definition_event)?,
            ),
            read_time: now,
            read_instant: Instant::now(),
            missing_definition: MissingDefinition::Reject,
        };

        let definition_id = definition_event.header_text(ID_HEADER).unwrap_or_default();
        // The history starts empty. If the key is in use, the append has a conflict, and `change`
        // calls this closure again with the history of the existing instance.
        flow.change(&mut history, Some(&start_event_id), |history, decision| {
            if history.records.is_empty() {
                decision.start(definition_id.to_owned(), input.clone());
            } else if history.tenant != tenant || input != history.progress.input {
                let what = if history.tenant == tenant { "input" } else { "tenant" };
                let text = format!("{id} was started with another {what}: use another key");
                return Err(Error::local(ErrorCode::InstanceExists, text));
            }
            Ok(id.clone())
        })
        .await
    }
}

impl IntoFuture for StartFlow {
    type Output = Result<String>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl Flow {
    /// Starts an instance of the latest version. It continues the caller's trace.
    pub fn start(&self, input: &(impl Serialize + ?Sized)) -> StartFlow {
        let tenant = handled::tenant().map(|it| String::from_utf8_lossy(&it).into_owned());
        StartFlow { flow: self.clone(), input: to_json(input), key: None, tenant }
    }

    /// Stores a verb in the history of an instance, and returns the state after it. A call that is
    /// repeated with the same `request_id` has no second effect.
    ///
    /// # Errors
    /// `UNKNOWN_INSTANCE`; `WRONG_FLOW_STATE`; `INVALID_FLOW` for a signal that the instance's
    /// version does not have, or that exceeds a limit.
    pub async fn send(&self, id: &str, verb: Verb, request_id: Option<&str>) -> Result<FlowState> {
        let missing = if matches!(verb, Verb::Terminate { .. }) {
            MissingDefinition::Accept
        } else {
            MissingDefinition::Reject
        };
        let mut history = self.load_with(self.key(id), missing).await?;
        let id = self.id(&history.key);
        self.change(&mut history, request_id, |history, decision| {
            if let Some(revision) = request_id.and_then(|it| history.revision_of(it)) {
                let stored: FlowEvent = decode(history.record(revision))?;
                let event = verb.clone().into_event(stored.step());
                if event != stored {
                    let text = format!("another request to {id} had the same id: use a new one");
                    return Err(Error::local(ErrorCode::EventIdInUse, text));
                }
            } else {
                decision.apply_verb(&id, &verb)?;
            }
            Ok(decision.progress.state)
        })
        .await
    }

    /// [`Self::send`] with [`Verb::Signal`].
    pub async fn signal(&self, id: &str, name: &str, data: impl Serialize) -> Result<FlowState> {
        let verb = Verb::Signal { name: name.to_owned(), data: to_json(data)? };
        self.send(id, verb, None).await
    }

    /// [`Self::send`] with [`Verb::Cancel`].
    pub async fn cancel(&self, id: &str) -> Result<FlowState> {
        self.send(id, Verb::Cancel { reason: None }, None).await
    }

    /// [`Self::send`] with [`Verb::Retry`].
    pub async fn retry(&self, id: &str) -> Result<FlowState> {
        self.send(id, Verb::Retry, None).await
    }

    /// [`Self::send`] with [`Verb::Skip`].
    pub async fn skip(&self, id: &str) -> Result<FlowState> {
        self.send(id, Verb::Skip, None).await
    }

    /// [`Self::send`] with [`Verb::Terminate`].
    pub async fn terminate(&self, id: &str) -> Result<FlowState> {
        self.send(id, Verb::Terminate { reason: None }, None).await
    }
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

fn to_json(data: impl Serialize) -> Result<Value> {
    serde_json::to_value(data).map_err(|it| invalid(format!("the data is not JSON: {it}")))
}
