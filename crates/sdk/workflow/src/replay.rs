//! Only a queue's count of deliveries proves that a task has not run before, and a reset, a
//! deletion or a restore loses that count. So a worker asks the queue before it stores that a task
//! had no effect.

use quipu_client::{Record, Result, Retry, framework};
use tokio::time::sleep;

use crate::decide::{Disposition, Outcome};
use crate::event::{Known, Purpose};
use crate::flow::{Flow, OUTAGE_PAUSE};
use crate::history::History;

/// The count of deliveries of a task that may have run.
pub(crate) const REPEATED: u32 = 2;

impl Flow {
    /// Stores what follows from the delivery of a task.
    pub(crate) async fn decide_delivery(
        &self,
        history: &mut History,
        task: u64,
        deliveries: u32,
    ) -> Result<Disposition> {
        let deciding = self.change(history, |_, decision| {
            let needs_proof = deliveries < REPEATED && decision.stopped_step(task).is_some();
            if needs_proof { None } else { Some(decision.deliver(task, deliveries)) }
        });
        let disposition = deciding.await?;
        if let Some(disposition) = disposition {
            return Ok(disposition);
        }

        let is_replayed = self.may_be_replayed(history, task).await?;
        let deliveries = if is_replayed { REPEATED } else { deliveries };
        self.change(history, |_, decision| decision.deliver(task, deliveries)).await
    }

    /// The outcome of a task, given that of its last run. A rejection says nothing about other runs.
    pub(crate) async fn outcome_of_all_runs(
        &self,
        history: &History,
        task: u64,
        outcome: &Outcome,
    ) -> Result<Outcome> {
        let Outcome::Failed { error, is_final } = outcome else { return Ok(outcome.clone()) };
        let progress = &history.progress.tasks[&task];
        let needs_proof =
            progress.scheduled.purpose == Purpose::Run && progress.known < Known::Failed;
        if needs_proof && self.may_be_replayed(history, task).await? {
            let error = format!(
                "the task may have run before its queue was reset, deleted or restored; then: {error}"
            );
            return Ok(Outcome::Unknown { error, is_final: *is_final });
        }
        Ok(outcome.clone())
    }

    async fn may_be_replayed(&self, history: &History, task: u64) -> Result<bool> {
        let queue = self.queue(&history.progress.tasks[&task].scheduled.action);
        match Box::pin(self.is_replayed(&queue, history.record(task))).await {
            Err(error) if error.retry() == Retry::Never => {
                tracing::warn!(queue, %error, "cannot check a task, so its effect is unknown");
                Ok(true)
            }
            result => result,
        }
    }

    async fn is_replayed(&self, queue: &str, task: &Record) -> Result<bool> {
        let queues = self.client().queues();
        loop {
            let description = queues.describe(Some(self.store()), Some(queue)).await?.remove(0);
            let state = description.partitions.iter().find(|it| it.partition == task.partition);
            if let Some(state) = state {
                return Ok(task.offset < state.replayed_end);
            }

            // Unlike a description, this call fails if the partition stays without a leader.
            queues.handling(&description.queue, task.partition, task.offset).await?;
            sleep(framework::with_jitter(OUTAGE_PAUSE)).await;
        }
    }
}
