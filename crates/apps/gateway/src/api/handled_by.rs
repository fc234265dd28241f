//! The parameter `handled_by`: a request that publishes also waits until a queue has settled.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_client::queue::Queue;
use quipu_client::{NewRecord, Receipt};
use quipu_types::queue::Handling;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::publish::header_text;
use super::{Call, wait_time};
use crate::problem::{Problem, Result};

pub(super) struct HandledBy {
    name: String,
    wait: Duration,
    /// It is known once a record is marked.
    queue: Option<Queue>,
    /// The event types that the queue is known to deliver.
    types: BTreeSet<Option<String>>,
    /// It is set by the first wait, and applies to all records together.
    deadline: Option<Instant>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl HandledBy {
    /// Returns `None` if the request names no queue.
    pub(super) fn of(call: &Call) -> Result<Option<Self>> {
        let query = &call.exchange.query;
        match (query.one("handled_by")?, query.one::<String>("wait")?) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(Problem::invalid("wait", "name the queue: ?handled_by=NAME")),
            (Some(name), wait) => {
                let wait = wait_time(wait.as_deref().or(Some("10s")))?;
                let permit =
                    if wait.is_zero() { None } else { Some(call.session.stream_permit()?) };
                Ok(Some(Self {
                    name,
                    wait,
                    queue: None,
                    types: BTreeSet::new(),
                    deadline: None,
                    _permit: permit,
                }))
            }
        }
    }

    /// Checks that the queue would deliver the record, and tells its handlers not to skip it.
    pub(super) async fn mark(&mut self, call: &Call, record: NewRecord) -> Result<NewRecord> {
        let event_type = header_text(&record.headers, "ce_type").map(str::to_owned);
        if !self.types.contains(&event_type) {
            let queues = call.session.client.queues();
            self.queue = Some(queues.handler(&call.name, &self.name, event_type.as_deref()).await?);
            self.types.insert(event_type);
        }
        Ok(record.header(quipu_events::HANDLED_BY, self.name.clone()))
    }

    /// Waits for a marked record. It is stored, so this cannot fail.
    pub(super) async fn wait(&mut self, call: &Call, receipt: &Receipt) -> Handling {
        let now = Instant::now();
        let time_left = *self.deadline.get_or_insert_with(|| now + self.wait) - now;
        if time_left.is_zero() {
            // Even one query would delay the response while the partition has no leader.
            return Handling::Pending;
        }

        let queue = self.queue.as_ref().expect("`mark` sets it");
        let queues = call.session.client.queues();
        let waiting = Box::pin(queues.wait_settled(queue, receipt, time_left));
        call.tasks.token().run_until_cancelled(waiting).await.unwrap_or(Handling::Pending)
    }
}
