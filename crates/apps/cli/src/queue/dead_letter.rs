//! Stores the dead letters of `quipu queue dead-letter`. A record is acked only after its dead letter
//! is stored. Until then it stays exhausted in its queue, for a receiver or for the next command.

use anyhow::Context;
use futures::future::join_all;
use quipu_client::Client;
use quipu_client::queue::{Locked, Queues};
use quipu_worker::{DeadLetterWriter, Failure};

/// The error type in the dead letters.
const ERROR_TYPE: &str = "operator";

pub(super) struct DeadLetters {
    queues: Queues,
    writer: DeadLetterWriter,
    failure: Failure,
}

impl DeadLetters {
    pub(super) fn new(client: &Client, reason: String) -> anyhow::Result<Self> {
        let writer = DeadLetterWriter::new(client)?;
        Ok(Self { queues: client.queues(), writer, failure: Failure::new(ERROR_TYPE, reason) })
    }

    /// Stores the dead letter of each record, and acks the records for which that succeeded.
    pub(super) async fn settle(&self, records: &[Locked]) -> anyhow::Result<()> {
        let Some(first) = records.first() else { return Ok(()) };
        let renewals = Vec::from_iter(records.iter().map(|it| it.receipt.renew()));
        let renewing = async {
            loop {
                tokio::time::sleep(first.lock_time / 3).await;
                // If a lock is lost, a receiver at worst stores a second dead letter.
                self.queues.settle(&renewals).await;
            }
        };
        let results = tokio::select! {
            results = join_all(records.iter().map(|it| self.store(it))) => results,
            never = renewing => never,
        };

        let stored = records.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let acks = Vec::from_iter(stored.map(|(locked, _)| locked.receipt.ack()));
        let outcomes = self.queues.settle(&acks).await;

        for result in results {
            result.context("cannot store a dead letter, so its record stays in the queue")?;
        }
        for outcome in outcomes {
            outcome.context("cannot ack a record, so its dead letter may be stored again")?;
        }
        Ok(())
    }

    async fn store(&self, locked: &Locked) -> quipu_client::Result<()> {
        let Locked { record, receipt, deliveries, dead_letters, .. } = locked;
        let queue = Some(&*receipt.queue);
        self.writer.store(record, queue, *deliveries, &self.failure, dead_letters).await
    }
}
