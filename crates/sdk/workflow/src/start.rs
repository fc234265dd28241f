//! Starts an instance.

use futures::future::BoxFuture;
use quipu_client::stream::Expected;
use quipu_client::{Error, ErrorCode, Record, Result, TraceContext};
use quipu_events::handled;
use quipu_types::stream::request::START;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;
use uuid::Uuid;

use crate::FlowState;
use crate::decide::Decision;
use crate::definition::invalid;
use crate::event::{ID_HEADER, TENANT_HEADER, check_data};
use crate::flow::Flow;
use crate::history::{History, MissingDefinition};
use crate::metrics;
use crate::request::{Command, Request};
use crate::role::Role;
use crate::verbs::{Sent, to_json};

/// In a `FlowStarted` without a request, the id that the request would have had. The event's own id
/// must be random, because the effect keys derive from it.
const START_ID_HEADER: &str = "ce_startid";

/// An instance to be started. Await it for the instance's id, `NAME/KEY`.
///
/// # Errors
/// `UNKNOWN_FLOW`; `INVALID_FLOW` for an input above 64 KiB; `INSTANCE_EXISTS` if another start has
/// used the key.
#[derive(Debug)]
#[must_use = "the instance starts only when this is awaited"]
pub struct StartFlow {
    flow: Flow,
    input: Result<Value>,
    key: Option<String>,
    tenant: Option<String>,
    request_id: Option<String>,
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

    /// Sets an id that a repetition of this start must have, besides an equal input and tenant.
    pub fn request_id(self, id: impl Into<String>) -> Self {
        Self { request_id: Some(id.into()), ..self }
    }

    /// Starts the instance as awaiting does, and also reports whether the start was a repetition.
    pub async fn send(self) -> Result<Sent> {
        let Self { flow, input, key, tenant, request_id } = self;
        let input = input?;
        check_data("the input", &input).map_err(invalid)?;

        let mut content = json!([input, tenant, request_id]);
        content.sort_all_objects();
        let id = handled::hashed_id(&content.to_string());

        let random_id = Uuid::now_v7().to_string();
        let mut context = TraceContext::current();
        if context.correlation_id().is_none() {
            context = context.with_correlation_id(&random_id);
        }

        let key = key.unwrap_or(random_id);
        if flow.key(&key) != key {
            let name = flow.name();
            return Err(invalid(format!("a key must not start with {name}/, because an id does")));
        }
        // The nodes check this only for a request, and a login that may publish sends none.
        if key.contains(char::is_control) {
            let text = "the key has a control character: remove it".to_owned();
            return Err(Error::local(ErrorCode::InvalidStream, text));
        }

        let start = Start { flow, id, key, input, tenant, context };
        start.flow.in_role(|role| start.run(role)).await
    }
}

impl IntoFuture for StartFlow {
    type Output = Result<String>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.send().await.map(|sent| sent.id) })
    }
}

impl Flow {
    /// Starts an instance of the latest version. It continues the caller's trace.
    ///
    /// It needs the permission `request:STORE/start`. Unless the login may also read and publish,
    /// the instance is `PENDING` until a worker receives the request.
    pub fn start(&self, input: &(impl Serialize + ?Sized)) -> StartFlow {
        let tenant = handled::tenant().map(|it| String::from_utf8_lossy(&it).into_owned());
        StartFlow { flow: self.clone(), input: to_json(input), key: None, tenant, request_id: None }
    }
}

/// A start with its defaults filled in.
struct Start {
    flow: Flow,
    /// Equal for the repetitions of a start.
    id: String,
    key: String,
    input: Value,
    tenant: Option<String>,
    context: TraceContext,
}

impl Start {
    async fn run(&self, role: Role) -> Result<Sent> {
        let result = if role == Role::Writer { self.append().await } else { self.request().await };
        match result {
            Err(error) if error.code() == Some(ErrorCode::StreamConflict) => {
                Box::pin(self.compare_with_existing(role)).await
            }
            result => result,
        }
    }

    /// Stores the answer without its request, which saves an append and a delivery.
    async fn append(&self) -> Result<Sent> {
        let flow = &self.flow;
        let (progress, now) = flow.unstarted(&self.key).await?;
        let mut decision = Decision::new(&progress, now);
        decision.start(self.input.clone());

        let history = History {
            key: self.key.clone(),
            tenant: self.tenant.clone(),
            context: self.context.clone(),
            records: Vec::new(),
            progress,
            read_time: now,
            read_instant: Instant::now(),
        };
        let mut records = flow.records_of(&history, &decision)?;
        records[0] = records[0].clone().header(START_ID_HEADER, &self.id);
        flow.append(&self.key, 0, records, &decision.progress.label()).await?;

        metrics::count(flow.name(), &history.progress, &decision);
        let state = Some(decision.progress.state);
        Ok(Sent { id: flow.id(&self.key), state, is_duplicate: false })
    }

    async fn request(&self) -> Result<Sent> {
        let flow = &self.flow;
        let mut record = flow.request_record(&self.id, &self.input);
        if let Some(tenant) = &self.tenant {
            record = record.header(TENANT_HEADER, tenant);
        }
        let record = record.trace_context(&self.context);

        let streams = flow.client().streams();
        let appended = flow
            .call(streams.request(flow.store(), &self.key, START, Expected::NoStream, record))
            .await?;
        let is_duplicate = appended.receipt.is_duplicate;
        Ok(Sent { id: flow.id(&self.key), state: None, is_duplicate })
    }

    /// Succeeds if the instance that has the key is the result of an equal start.
    async fn compare_with_existing(&self, role: Role) -> Result<Sent> {
        let id = self.flow.id(&self.key);
        let exists = |why: &str| {
            Error::local(ErrorCode::InstanceExists, format!("{id} {why}: use another key"))
        };
        if role == Role::Sender {
            return Err(exists("was started with another input, tenant, request id or login"));
        }

        let history = match self.flow.load_with(&self.key, MissingDefinition::Accept).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownInstance) => {
                return Err(exists("has expired, but retention has not removed all its events"));
            }
            result => result?,
        };
        let state = history.progress.state;
        if state == FlowState::Rejected {
            return Err(exists("had a start that was rejected"));
        }
        if history.tenant != self.tenant {
            return Err(exists("was started with another tenant"));
        }
        if !self.repeats(history.record(1)) {
            return Err(exists("was started with another input or request id"));
        }
        Ok(Sent { id, state: Some(state), is_duplicate: true })
    }

    fn repeats(&self, first: &Record) -> bool {
        let id = Some(self.id.as_str());
        let Some(request) = Request::of(first) else {
            return first.header_text(START_ID_HEADER) == id;
        };
        // A sender chooses its id, so the id does not prove the input.
        first.header_text(ID_HEADER) == id
            && matches!(request.command, Ok(Command::Start(input)) if input == self.input)
    }
}
