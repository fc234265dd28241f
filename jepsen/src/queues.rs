//! The publishers and receivers of a queue, which run as processes of `chaos-service`.

mod operator;

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{try_join, try_join_all};
use quipu_client::queue::{Locked, NewQueue, SettleOutcome};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_runtime::Rng;
use quipu_worker::{DeadLetterWriter, Failure};
use tokio::time::sleep;

use crate::history::{Note, Step};
use crate::patience::{Patience, Seconds};

/// The topic of the queue.
pub(crate) const TOPIC: &str = "tasks";
/// The name of the queue, and of the service that receives from it.
pub(crate) const QUEUE: &str = "receives";
const SETTINGS: [(&str, &str); 3] =
    [("order", "key"), ("max-deliveries", "3"), ("first-pause", "100ms")];
pub(crate) const LOCK: Seconds = Seconds { usual: 3, patient: 30 };
/// Few keys, so that most retries block later records.
const KEYS: u64 = 32;
/// More records of one key than get an entry.
const BURST_RECORDS: usize = 48;
/// The longest delay.
const DELAY_MS: u64 = 10_000;
/// The pause after each round of ten records.
const PACE: Duration = Duration::from_millis(250);

/// Writes a note to the log of the process.
pub(crate) type Log = fn(&Note) -> Result<()>;

/// Creates the topic and its queue.
pub(crate) async fn create(client: &Client, patience: Patience) -> Result<()> {
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(4)).await?;
    let lock = format!("{}s", LOCK.with(patience).as_secs());
    let queue = NewQueue::new(TOPIC, QUEUE).set("lock", lock.as_str());
    let queue = SETTINGS.into_iter().fold(queue, |queue, (key, value)| queue.set(key, value));
    client.queues().declare(queue).await?;
    Ok(())
}

/// Publishes records, and acts as an operator.
///
/// # Errors
/// The first failure, after which the process is restarted.
pub async fn publish(client: &Client, patience: Patience, log: Log) -> Result<()> {
    let publishing = Box::pin(publish_rounds(client, patience, log));
    try_join(publishing, Box::pin(operator::run(client, patience, log))).await.map(drop)
}

/// Publishes a burst that parks its key, and then delays one record in ten.
async fn publish_rounds(client: &Client, patience: Patience, log: Log) -> Result<()> {
    let mut rng = Rng::from_entropy();
    let publish_one = |key: u64, due_ms: Option<i64>| {
        publish_task(client, task(key, due_ms), Step::Published { key, due_ms }, log)
    };
    // A slow cluster would take minutes for the records of one key.
    if patience == Patience::Usual {
        let key = rng.below(KEYS);
        try_join_all((0..BURST_RECORDS).map(|_| publish_one(key, None))).await?;
    }
    loop {
        let due_ms = client.now().get() + rng.below(DELAY_MS).cast_signed();
        let round = (0..10).map(|at| publish_one(rng.below(KEYS), (at == 0).then_some(due_ms)));
        try_join_all(round).await?;
        sleep(PACE).await;
    }
}

fn task(key: u64, due_ms: Option<i64>) -> NewRecord {
    let record = NewRecord::new(TOPIC, "task").key(key.to_string());
    match due_ms {
        Some(due_ms) => record.header("quipu-due", due_ms.to_string()),
        None => record,
    }
}

/// Publishes a record, notes its first step, and returns its partition and offset.
async fn publish_task(
    client: &Client,
    task: NewRecord,
    step: Step,
    log: Log,
) -> Result<(u32, u64)> {
    let receipt = client.publish(task).await?;
    let record = (receipt.partition, receipt.offset.context("the offset is not known")?);
    log(&Note::Queue { record, step })?;
    Ok(record)
}

/// Runs four receivers.
///
/// # Errors
/// As [`publish`].
pub async fn receive(client: &Client, patience: Patience, log: Log) -> Result<()> {
    let writer = DeadLetterWriter::new(client)?;
    let receive = async || -> Result<()> {
        let mut receiver = client.queues().receiver([(TOPIC, QUEUE)]);
        loop {
            let requested_ms = client.now().get();
            let records = receiver.receive(16, Duration::MAX).await?;
            try_join_all(
                records.iter().map(|it| handle(client, &writer, it, requested_ms, patience, log)),
            )
            .await?;
        }
    };
    try_join_all((0..4).map(|_| receive())).await.map(drop)
}

/// Acks most records. Some fail or outlast their lock, either at random or at every delivery.
async fn handle(
    client: &Client,
    writer: &DeadLetterWriter,
    locked: &Locked,
    requested_ms: i64,
    patience: Patience,
    log: Log,
) -> Result<()> {
    let (receipt, lock, now) = (&locked.receipt, locked.receipt.lock, || client.now().get());
    let note = |step| log(&Note::Queue { record: (receipt.partition, receipt.offset), step });
    note(Step::Delivered { requested_ms, at_ms: now() })?;
    if !locked.is_exhausted {
        let mut rng = Rng::from_entropy();
        // Waiting for the long locks of a slow cluster to expire would block most keys.
        let may_expire = patience == Patience::Usual;
        let is_late = may_expire && rng.below(200) == 0;
        sleep(if is_late { locked.lock_time } else { Duration::from_millis(20) }).await;
        let settlement = match (receipt.offset % 200, rng.below(100)) {
            (7, _) if may_expire => return Ok(()),
            (13, _) | (_, 0..10) => receipt.nack(),
            (_, 10) => receipt.reject(),
            (_, 11) => receipt.defer(PACE),
            _ => {
                note(Step::Acking { lock, at_ms: now() })?;
                return match client.queues().settle_one(receipt.ack()).await? {
                    SettleOutcome::Done => note(Step::Acked { at_ms: now() }),
                    SettleOutcome::LockLost => note(Step::LockLost { lock }),
                    _ => Ok(()),
                };
            }
        };
        if client.queues().settle_one(settlement).await? != SettleOutcome::Exhausted {
            return Ok(());
        }
    }
    note(Step::Exhausted { at_ms: now() })?;
    // The writer logs a failure, and the record is then delivered again.
    let _ = writer.settle(locked, Failure::new("chaos", "the task failed")).await;
    Ok(())
}
