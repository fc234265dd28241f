//! Appends decisions to the stream of an instance. Every append has a condition and a label.

use std::sync::Arc;

use quipu_client::queue::Ticket;
use quipu_client::stream::Label;
use quipu_client::{ErrorCode, NewRecord, Result, framework};
use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;

use crate::FlowState;
use crate::decide::{Decision, termination};
use crate::event::{FlowEvent, Scheduled, Stored, TENANT_HEADER, decode};
use crate::flow::{CONFLICT_PAUSE, Flow, expected};
use crate::history::History;
use crate::list::parse_label;
use crate::metrics;

/// The field that a delayed task has in addition to those of [`Scheduled`].
#[derive(Deserialize)]
struct DelayedTask {
    ticket: Ticket,
}

impl Flow {
    /// Appends the answers to the open requests, and the events that `decide` emits. After a
    /// conflict or a partial decision, it updates `history` and decides again. Each conflict is
    /// another writer's success, so the loop ends.
    pub(crate) async fn change<T>(
        &self,
        history: &mut History,
        decide: impl Fn(&History, &mut Decision) -> T,
    ) -> Result<T> {
        let mut turn = None;
        loop {
            let mut decision = Decision::new(&history.progress, history.now());
            let output = decide(history, &mut decision);
            if decision.events.is_empty() {
                assert!(!decision.is_partial, "a partial decision has events");
                return Ok(output);
            }

            match Box::pin(self.store_decision(history, &decision)).await {
                Ok(()) if decision.is_partial => {}
                Ok(()) => return Ok(output),
                Err(error) if error.code() != Some(ErrorCode::StreamConflict) => return Err(error),
                // One conflict is normal, for example when parallel steps report their results.
                Err(_) if turn.is_none() => turn = Some(self.0.instances.turn(&history.key).await),
                Err(_) => sleep(framework::with_jitter(CONFLICT_PAUSE)).await,
            }
            Box::pin(self.catch_up(history)).await?;
        }
    }

    /// Answers a request to terminate without reading the history, and returns the state after it.
    pub(crate) async fn terminate_at_head(
        &self,
        key: &str,
        reason: Option<&str>,
        request: u64,
    ) -> Result<FlowState> {
        loop {
            let (head, label) = self.head(key).await?.ok_or_else(|| self.unknown_instance(key))?;
            let text = parse_label(label.phase, &label.text);
            if !label.phase.is_open() {
                return Ok(text.state);
            }

            let reason = reason.map(str::to_owned);
            let (stored, label) = termination(key, text.version, reason, Some(request));
            let record = self.with_envelope(self.record_of(key, &stored), &stored.event.name())?;
            match self.append(key, head, vec![record], &label).await {
                Ok(()) => {
                    metrics::count_transition(self.name(), stored.state);
                    return Ok(stored.state);
                }
                Err(error) if error.code() != Some(ErrorCode::StreamConflict) => return Err(error),
                Err(_) => sleep(framework::with_jitter(CONFLICT_PAUSE)).await,
            }
        }
    }

    async fn store_decision(&self, history: &History, decision: &Decision) -> Result<()> {
        let records = self.records_of(history, decision)?;
        let label = decision.progress.label();
        self.append(&history.key, history.progress.revision, records, &label).await?;

        metrics::count(self.name(), &history.progress, decision);
        Box::pin(self.cancel_obsolete_tasks(history, decision)).await;
        Ok(())
    }

    pub(crate) async fn append(
        &self,
        key: &str,
        head: u64,
        mut records: Vec<NewRecord>,
        label: &Label,
    ) -> Result<()> {
        records.last_mut().expect("an append has an event").headers.push(label.header());
        let streams = self.client().streams();
        self.call(streams.append(self.store(), key, expected(head), records)).await?;
        if !label.phase.is_open() {
            self.0.instances.remove(key);
        }
        Ok(())
    }

    pub(crate) fn records_of(
        &self,
        history: &History,
        decision: &Decision,
    ) -> Result<Vec<NewRecord>> {
        let mut records = Vec::new();
        for stored in &decision.events {
            let mut record = self.record_of(&history.key, stored);
            if let Some(tenant) = &history.tenant {
                record = record.header(TENANT_HEADER, tenant);
            }
            let record = record.trace_context(&history.context);
            records.push(self.with_envelope(record, &stored.event.name())?);
        }
        Ok(records)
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
            if due > self.client().now() {
                headers.push(ticket_header);
            }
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
