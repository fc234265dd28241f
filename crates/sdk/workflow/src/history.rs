//! Reads the stream of an instance, and appends to it.

use std::sync::Arc;

use quipu_client::queue::{DUE_HEADER, Ticket};
use quipu_client::{
    Error, ErrorCode, NewRecord, Record, Result, TimestampMs, TraceContext, framework,
};
use serde_json::json;
use tokio::time::Instant;

use crate::decide::Decision;
use crate::definition::Definition;
use crate::event::{FlowEvent, FlowState, ID_HEADER, Scheduled, Stored, TENANT_HEADER, decode};
use crate::flow::{Flow, expected};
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
    /// The time of the read, on the cluster's clock and on the local one.
    pub(crate) read_at: (TimestampMs, Instant),
}

impl History {
    pub(crate) fn now(&self) -> TimestampMs {
        let elapsed_ms = self.read_at.1.elapsed().as_millis().try_into().unwrap_or(i64::MAX);
        TimestampMs::new(self.read_at.0.get().saturating_add(elapsed_ms))
    }

    pub(crate) fn record(&self, revision: u64) -> &Record {
        &self.records[usize::try_from(revision - 1).expect("the records are in memory")]
    }

    /// The revision of the event with this id.
    pub(crate) fn find(&self, id: &str) -> Option<u64> {
        self.records.iter().rfind(|it| it.header_text(ID_HEADER) == Some(id))?.revision()
    }
}

impl Flow {
    pub(crate) async fn load(&self, key: &str) -> Result<History> {
        self.load_for(key, false).await
    }

    /// An instance that is terminated, or is about to be, needs no definition.
    pub(crate) async fn load_for(&self, key: &str, is_terminating: bool) -> Result<History> {
        let page = self.call(self.client().streams().read_all(self.store(), key, 1)).await?;
        let records = page.events;
        let read_at = (page.now, Instant::now());
        let Some(Stored { event: FlowEvent::FlowStarted { definition, .. }, version, .. }) =
            records.first().map(decode).transpose()?
        else {
            let text = format!("flow {} has no instance with the key {key:?}", self.name());
            return Err(Error::local(ErrorCode::UnknownInstance, text));
        };

        let found = self.version(version, &definition).await;
        let code = found.as_ref().err().and_then(Error::code);
        let definition = if let Some(
            code @ (ErrorCode::HistoryTruncated | ErrorCode::UnknownFlow),
        ) = code
        {
            let Stored { state, .. } = decode(&records[records.len() - 1])?;
            if !is_terminating && state != FlowState::Terminated {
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
            found?
        };

        let mut progress = Progress::new(version, definition);
        for record in &records {
            progress.apply(&decode(record)?, record.timestamp);
        }

        let tenant = records[0].header_text(TENANT_HEADER).map(str::to_owned);
        let context = records[0].trace_context();
        Ok(History { key: key.to_owned(), tenant, context, records, progress, read_at })
    }

    /// Appends the events that `decide` emits, the first with `id`. After a conflict, it reads
    /// `history` and decides again. Each conflict is another writer's success, so the loop ends.
    pub(crate) async fn change<T>(
        &self,
        history: &mut History,
        id: Option<&str>,
        decide: impl Fn(&History, &mut Decision) -> Result<T>,
    ) -> Result<T> {
        loop {
            let mut decision = Decision::new(&history.progress, history.now());
            let decided = decide(history, &mut decision)?;
            if decision.events.is_empty() {
                return Ok(decided);
            }

            let Err(error) = Box::pin(self.append(history, &decision, id)).await else {
                metrics::count(self.name(), &history.progress, &decision);
                Box::pin(self.withdraw(history, &decision)).await;
                return Ok(decided);
            };

            // Only the first id is in use if a copy of this request was faster.
            if !matches!(error.code(), Some(ErrorCode::StreamConflict | ErrorCode::EventIdInUse)) {
                return Err(error);
            }
            *history = Box::pin(self.load(&history.key)).await?;
        }
    }

    async fn append(
        &self,
        history: &History,
        decision: &Decision,
        mut id: Option<&str>,
    ) -> Result<()> {
        let mut records = Vec::new();
        for stored in &decision.events {
            let mut record = NewRecord::new(self.store(), json!(stored).to_string());
            if let Some(id) = id.take() {
                record = record.header(ID_HEADER, id);
            }
            if let Some(tenant) = &history.tenant {
                record = record.header(TENANT_HEADER, tenant);
            }
            if let FlowEvent::Task(Scheduled { due: Some(due), .. }) = stored.event {
                record = record.header(DUE_HEADER, due.to_string());
            }
            let record = record.trace_context(&history.context);
            records.push(self.with_envelope(record, &stored.event.name())?);
        }

        let streams = self.client().streams();
        let head = history.progress.revision;
        self.call(streams.append(self.store(), &history.key, expected(head), records))
            .await
            .map(drop)
    }

    /// Cancels the delayed tasks that are no longer wanted. If that fails, a worker acks them when
    /// they are due.
    async fn withdraw(&self, history: &History, decision: &Decision) {
        let wanted = decision.progress.wanted();
        for task in history.progress.wanted() {
            if !wanted.contains(&task)
                && history.progress.tasks[&task].0.due > Some(decision.now)
                && let Ok(store) = framework::topic(self.client(), self.store()).await
            {
                let Record { topic, partition, offset, .. } = history.record(task).clone();
                let ticket = Ticket { topic, topic_id: store.id, partition, offset };
                drop(self.client().queues().cancel(&ticket).await);
            }
        }
    }
}
