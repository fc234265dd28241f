//! Reads the stream of an instance, and appends to it.

use std::sync::Arc;

use quipu_client::queue::Ticket;
use quipu_client::{
    Error, ErrorCode, NewRecord, Record, Result, TimestampMs, TraceContext, framework,
};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::decide::Decision;
use crate::definition::Definition;
use crate::event::{FlowEvent, FlowState, ID_HEADER, Scheduled, Stored, TENANT_HEADER, decode};
use crate::flow::{CONFLICT_PAUSE, Flow, expected};
use crate::metrics;
use crate::progress::Progress;

/// An instance, as it was read.
pub(crate) struct History {
    pub(crate) key: String,
    pub(crate) tenant: Option<String>,
    /// The trace and the correlation id of its start.
    pub(crate) context: TraceContext,
    pub(crate) records: Vec<Record>,
    pub(crate) progress: Progress,
    /// The time of the read on the cluster's clock.
    pub(crate) read_time: TimestampMs,
    /// The time of the read on the local monotonic clock.
    pub(crate) read_instant: Instant,
    /// What to do if the definition was deleted. It is kept for reading the instance again after a
    /// conflict.
    pub(crate) missing_definition: MissingDefinition,
}

/// What a load does if the definition of the instance was deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingDefinition {
    /// Fail, unless the instance is terminated.
    Reject,
    /// Use a definition without steps, which is enough to show or terminate the instance.
    Accept,
}

/// The field that a delayed task has in addition to those of [`Scheduled`].
#[derive(Deserialize)]
struct DelayedTask {
    ticket: Ticket,
}

impl History {
    /// An estimate of the cluster's current time.
    pub(crate) fn now(&self) -> TimestampMs {
        let elapsed_ms = self.read_instant.elapsed().as_millis().try_into().unwrap_or(i64::MAX);
        TimestampMs::new(self.read_time.get().saturating_add(elapsed_ms))
    }

    pub(crate) fn record(&self, revision: u64) -> &Record {
        &self.records[usize::try_from(revision - 1).expect("the records are in memory")]
    }

    /// The revision of the event with this id.
    pub(crate) fn revision_of(&self, id: &str) -> Option<u64> {
        self.records.iter().rfind(|it| it.header_text(ID_HEADER) == Some(id))?.revision()
    }
}

impl Flow {
    pub(crate) async fn load(&self, key: &str) -> Result<History> {
        self.load_with(key, MissingDefinition::Reject).await
    }

    pub(crate) async fn load_with(&self, key: &str, missing: MissingDefinition) -> Result<History> {
        let page = self.call(self.client().streams().read_all(self.store(), key, 1)).await?;
        let records = page.events;
        let read_time = page.now;
        let read_instant = Instant::now();
        let Some(Stored { event: FlowEvent::FlowStarted { definition, .. }, version, .. }) =
            records.first().map(decode).transpose()?
        else {
            let text = format!("flow {} has no instance with the key {key:?}", self.name());
            return Err(Error::local(ErrorCode::UnknownInstance, text));
        };

        let lookup = self.version(version, &definition).await;
        let code = lookup.as_ref().err().and_then(Error::code);
        let definition = if let Some(
            code @ (ErrorCode::HistoryTruncated | ErrorCode::UnknownFlow),
        ) = code
        {
            let Stored { state, .. } = decode(&records[records.len() - 1])?;
            if missing == MissingDefinition::Reject && state != FlowState::Terminated {
                let id = self.id(key);
                let store = self.store();
                let text = format!(
                    "{id} is {state}, and version {version} of its definition was deleted: see its \
                     events with `quipu stream read {store} KEY`; if it is unfinished, end it with \
                     `quipu flow terminate`, and undo its steps by hand"
                );
                return Err(Error::local(code, text));
            }
            Arc::new(Definition::without_steps(self.name()))
        } else {
            lookup?
        };

        let mut progress = Progress::new(version, definition);
        for record in &records {
            progress.apply(&decode(record)?, record.timestamp);
        }

        let tenant = records[0].header_text(TENANT_HEADER).map(str::to_owned);
        let context = records[0].trace_context();
        Ok(History {
            key: key.to_owned(),
            tenant,
            context,
            records,
            progress,
            read_time,
            read_instant,
            missing_definition: missing,
        })
    }

    /// Appends the events that `decide` emits, the first with `id`. After a conflict, it reads
    /// `history` and decides again. Each conflict is another writer's success, so the loop ends.
    pub(crate) async fn change<T>(
        &self,
        history: &mut History,
        id: Option<&str>,
        decide: impl Fn(&History, &mut Decision) -> Result<T>,
    ) -> Result<T> {
        let mut is_retry = false;
        loop {
            let mut decision = Decision::new(&history.progress, history.now());
            let output = decide(history, &mut decision)?;
            if decision.events.is_empty() {
                return Ok(output);
            }

            let Err(error) = Box::pin(self.append(history, &decision, id)).await else {
                metrics::count(self.name(), &history.progress, &decision);
                Box::pin(self.cancel_obsolete_tasks(history, &decision)).await;
                return Ok(output);
            };

            // `EVENT_ID_IN_USE` is a conflict too: a copy of this request has stored the first id.
            if !matches!(error.code(), Some(ErrorCode::StreamConflict | ErrorCode::EventIdInUse)) {
                return Err(error);
            }

            // One conflict is normal, for example when parallel steps report their results.
            if is_retry {
                tokio::time::sleep(framework::with_jitter(CONFLICT_PAUSE)).await;
            }
            is_retry = true;
            *history = Box::pin(self.load_with(&history.key, history.missing_definition)).await?;
        }
    }

    async fn append(
        &self,
        history: &History,
        decision: &Decision,
        first_id: Option<&str>,
    ) -> Result<()> {
        let mut records = Vec::new();
        for stored in &decision.events {
            let mut record = self.record_of(&history.key, stored);
            if records.is_empty()
                && let Some(id) = first_id
            {
                record = record.header(ID_HEADER, id);
            }
            if let Some(tenant) = &history.tenant {
                record = record.header(TENANT_HEADER, tenant);
            }
            let record = record.trace_context(&history.context);
            records.push(self.with_envelope(record, &stored.event.name())?);
        }

        let streams = self.client().streams();
        let head = history.progress.revision;
        self.call(streams.append(self.store(), &history.key, expected(head), records)).await?;
        Ok(())
    }

    /// The record of an event of the instance `key`. A delayed task contains its ticket, so that
    /// any later writer can cancel it.
    fn record_of(&self, key: &str, stored: &Stored) -> NewRecord {
        let mut value = json!(stored);
        let mut headers = Vec::new();
        if let FlowEvent::Task(Scheduled { due: Some(due), .. }) = stored.event {
            let ticket = Ticket::new(&NewRecord::new(self.store(), "").key(key.to_owned()), due);
            value["ticket"] = json!(ticket);
            let [due_header, ticket_header] = ticket.headers();
            headers.push(due_header);
            // An overdue task cannot be cancelled, and its ticket may have expired.
            headers.extend((due > self.client().now()).then_some(ticket_header));
        }
        NewRecord { headers, ..NewRecord::new(self.store(), value.to_string()) }
    }

    /// Cancels the delayed tasks that are no longer awaited. If that fails, a worker acks them when
    /// they are due.
    async fn cancel_obsolete_tasks(&self, history: &History, decision: &Decision) {
        let awaited = decision.progress.awaited_tasks();
        for task in history.progress.awaited_tasks() {
            if !awaited.contains(&task)
                && history.progress.tasks[&task].scheduled.due > Some(decision.now)
                && let Ok(DelayedTask { mut ticket }) = decode(history.record(task))
            {
                // The store may have been restored under another name.
                ticket.topic = Arc::clone(&history.record(task).topic);
                drop(self.client().queues().cancel(&ticket).await);
            }
        }
    }
}
