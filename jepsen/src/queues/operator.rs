//! Cancels, revises, replays and purges records. Each command concerns a record that is published
//! for it, and is noted before it is sent, because its outcome may stay unknown.

use anyhow::Result;
use quipu_client::queue::{Delayed, Queue, ReviseOutcome, Revision, Ticket, Verb};
use quipu_client::{Client, NewRecord};
use quipu_runtime::Rng;
use quipu_types::TimestampMs;
use quipu_worker::{DeadLetterWriter, Failure};
use tokio::time::sleep;

use super::{DELAY_MS, KEYS, Log, PACE, QUEUE, TOPIC, publish_task};
use crate::history::{Note, Step};
use crate::patience::Patience;

/// A reset allows repeats, and a purge allows losses. Each therefore has only one partition.
const REPLAYED_PARTITION: u32 = 2;
const PURGED_PARTITION: u32 = 3;
const REPLAYED_OFFSETS: u64 = 20;

struct Operator<'a> {
    client: &'a Client,
    queue: Queue,
    writer: DeadLetterWriter,
    log: Log,
}

pub(super) async fn run(client: &Client, patience: Patience, log: Log) -> Result<()> {
    let queue = client.queues().get(TOPIC, QUEUE).await?;
    let operator = Operator { client, queue, writer: DeadLetterWriter::new(client)?, log };
    let mut rng = Rng::from_entropy();
    loop {
        let key = rng.below(KEYS);
        let due_ms = client.now().get() + rng.below(DELAY_MS).cast_signed();
        let maybe_due_ms = (rng.below(2) == 0).then_some(due_ms);
        // The checker allows both outcomes of a command that has failed.
        let _ = match rng.below(20) {
            0 if patience == Patience::Usual => Box::pin(operator.reset(key)).await,
            1 => Box::pin(operator.purge(key)).await,
            2..6 => Box::pin(operator.revise(Verb::Drop, key, maybe_due_ms)).await,
            6..9 => Box::pin(operator.revise(Verb::DeadLetter, key, maybe_due_ms)).await,
            9..12 => Box::pin(operator.revise(Verb::Run, key, Some(due_ms))).await,
            _ => Box::pin(operator.cancel(key, due_ms)).await,
        };
        sleep(PACE).await;
    }
}

impl Operator<'_> {
    fn note(&self, record: (u32, u64), step: Step) -> Result<()> {
        (self.log)(&Note::Queue { record, step })
    }

    async fn publish(&self, task: NewRecord, key: u64, due_ms: Option<i64>) -> Result<(u32, u64)> {
        publish_task(self.client, task, Step::Published { key, due_ms }, self.log).await
    }

    async fn cancel(&self, key: u64, due_ms: i64) -> Result<()> {
        let task = super::task(key, None);
        let ticket = Ticket::new(&task, TimestampMs::new(due_ms));
        let record = self.publish(ticket.attach(task)?, key, Some(due_ms)).await?;
        self.note(record, Step::Withdrawing)?;
        self.client.queues().cancel(&ticket).await?;
        self.note(record, Step::Cancelled)
    }

    async fn revise(&self, verb: Verb, key: u64, due_ms: Option<i64>) -> Result<()> {
        let now = || self.client.now().get();
        let record = self.publish(super::task(key, due_ms), key, due_ms).await?;
        let is_drop = verb == Verb::Drop;
        self.note(record, if is_drop { Step::Withdrawing } else { Step::Taking { at_ms: now() } })?;

        let (partition, offset) = record;
        let revision = Revision { verb, includes_locked: false };
        let revised =
            self.client.queues().revise(&self.queue, partition, &[offset], revision).await?;
        if is_drop && revised.outcomes == [ReviseOutcome::Done] {
            self.note(record, Step::Dropped { at_ms: now() })?;
        }
        for locked in &revised.locked {
            // After a failure, a receiver stores the dead letter.
            let _ = self.writer.settle(locked, Failure::new("chaos", "an operator gave up")).await;
        }
        Ok(())
    }

    async fn reset(&self, key: u64) -> Result<()> {
        let task = super::task(key, None).partition(REPLAYED_PARTITION);
        let record @ (partition, offset) = self.publish(task, key, None).await?;
        let start = offset.saturating_sub(REPLAYED_OFFSETS);
        self.note(record, Step::Replaying { start })?;
        self.client.queues().reset_partition(&self.queue, partition, start).await?;
        Ok(())
    }

    async fn purge(&self, key: u64) -> Result<()> {
        let queues = self.client.queues();
        let previews = queues.preview_purge(&self.queue, Delayed::Keep).await?;
        // This record follows the preview, so the purge must keep it.
        let task = super::task(key, None).partition(PURGED_PARTITION);
        let record = self.publish(task, key, None).await?;
        self.note(record, Step::Purging)?;
        Ok(queues.purge_partition(&self.queue, previews[PURGED_PARTITION as usize]).await?)
    }
}
