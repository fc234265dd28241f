//! Delayed records that leave the disks before they are due.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{DUE_HEADER, NewQueue, Receiver, Ticket};
use quipu_client::{Client, NewRecord, NewTopic, Start, TimestampMs};
use quipu_testkit::{replicas, until};

use super::rig::{Rig, WAIT, archived};

const TOPIC: &str = "reminders";
const QUEUE: &str = "sms";
/// It is declared after the release, and starts at the first record.
const LATER_QUEUE: &str = "later";
/// The value of a record without a delay.
const FRESH: &str = "fresh";
const REMINDERS: usize = 1_000;
/// Long enough for a release and a restart.
const DELAY_MS: i64 = 40_000;
/// Long enough for several deferrals of each due record.
const OUTAGE_MS: i64 = 20_000;

/// A topic whose disks have none of its reminders and cancellations.
struct Scene {
    rig: Rig,
    due_ms: i64,
    /// The offset of a cancelled record that follows its cancellation.
    late_copy: u64,
}

impl Scene {
    async fn start() -> Result<Self> {
        let rig = Rig::start(&[]).await?;
        let client = &rig.client;
        client.admin().create_topic(archived(NewTopic::new(TOPIC).partitions(1))).await?;
        declare(client, QUEUE).await?;

        let due_ms = client.now().get() + DELAY_MS;
        // It is due first, so it would arrive before the last reminder.
        let late_copy = Box::pin(publish_cancelled(client, due_ms - 1)).await?;
        for number in 0..REMINDERS {
            let reminder = NewRecord::new(TOPIC, number.to_string());
            drop(client.enqueue(reminder.header(DUE_HEADER, due_ms.to_string())).await?);
        }
        client.flush().await?;

        // This moves the queue's cursor past the reminders.
        let mut receiver = client.queues().receiver([(TOPIC, QUEUE)]);
        Box::pin(exchange_fresh_record(client, &mut receiver)).await?;
        receiver.close().await;

        rig.wait_released(TOPIC).await?;
        Ok(Self { rig, due_ms, late_copy })
    }

    /// Checks that each reminder arrives at its first attempt, and that no cancelled record does.
    async fn drain(&self, queue: &str) -> Result<()> {
        let queues = self.rig.client.queues();
        let mut receiver = queues.receiver([(TOPIC, queue)]);
        let mut missing = BTreeSet::from_iter((0..REMINDERS).map(|number| number.to_string()));
        if queue == LATER_QUEUE {
            missing.insert(FRESH.to_owned());
        }

        while !missing.is_empty() {
            let values = receive(&self.rig.client, &mut receiver, REMINDERS).await?;
            for value in &values {
                ensure!(missing.remove(value), "{queue} delivers {value:?}");
                ensure!(self.rig.client.now().get() >= self.due_ms, "reminder {value} is early");
            }
        }

        until("an empty queue", WAIT, async || {
            let found = queues.describe(Some(TOPIC), Some(queue)).await?.remove(0);
            ensure!(
                found.unavailable.is_empty() && found.unsettled() == 0,
                "{:?}",
                found.partitions
            );
            Ok(())
        })
        .await
    }
}

async fn declare(client: &Client, name: &str) -> Result<()> {
    let queue = NewQueue::new(TOPIC, name).start(Start::Earliest).set("max-deliveries", "1");
    client.queues().declare(queue).await?;
    Ok(())
}

/// Publishes a copy of a record on each side of its cancellation. Returns the offset of the second.
async fn publish_cancelled(client: &Client, due_ms: i64) -> Result<u64> {
    let record = NewRecord::new(TOPIC, "cancelled");
    let ticket = Ticket::new(&record, TimestampMs::new(due_ms));
    let record = ticket.attach(record)?;

    client.publish(record.clone()).await?;
    client.queues().cancel(&ticket).await?;
    client.publish(record).await?.offset.context("the receipt has no offset")
}

/// Acknowledges the next records, which must be at their first attempt, and returns their values.
async fn receive(client: &Client, receiver: &mut Receiver, max: usize) -> Result<Vec<String>> {
    let batch = receiver.receive(max, 2 * WAIT).await?;
    ensure!(!batch.is_empty(), "no record has arrived");

    let acks = Vec::from_iter(batch.iter().map(|locked| locked.receipt.ack()));
    for outcome in client.queues().settle(&acks).await {
        outcome?;
    }

    let mut values = Vec::new();
    for locked in batch {
        let is_first = locked.deliveries == 1 && !locked.is_exhausted;
        ensure!(is_first, "{} has lost an attempt", locked.receipt);
        values.push(String::from_utf8(locked.record.value.unwrap_or_default().to_vec())?);
    }
    Ok(values)
}

async fn exchange_fresh_record(client: &Client, receiver: &mut Receiver) -> Result<()> {
    client.publish(NewRecord::new(TOPIC, FRESH)).await?;
    let values = receive(client, receiver, 1).await?;
    ensure!(values == [FRESH], "{values:?} instead of the fresh record");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until the reminders are due"]
async fn with_rebuilt_indexes_archived_reminders_arrive_and_cancelled_ones_do_not() -> Result<()> {
    let mut scene = Box::pin(Scene::start()).await?;
    let cluster = &mut scene.rig.cluster;
    cluster.kill_all()?;
    for node in cluster.nodes() {
        fs::remove_dir_all(node.dir().join("data/index"))?;
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    scene.drain(QUEUE).await?;

    declare(&scene.rig.client, LATER_QUEUE).await?;
    scene.drain(LATER_QUEUE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until the reminders are due"]
async fn an_archived_cancellation_outlasts_a_trim() -> Result<()> {
    let scene = Box::pin(Scene::start()).await?;
    let admin = scene.rig.client.admin();
    admin.force_delete_records(TOPIC, 0, Some(scene.late_copy)).await?;

    declare(&scene.rig.client, LATER_QUEUE).await?;
    scene.drain(QUEUE).await?;
    scene.drain(LATER_QUEUE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the reminders become due during an outage"]
async fn an_outage_costs_no_attempt_and_blocks_no_fresh_record() -> Result<()> {
    let mut scene = Box::pin(Scene::start()).await?;
    scene.rig.restart_in_outage().await?;
    let client = &scene.rig.client;
    // A change of leader between a lock and its deferral would cost an attempt.
    until("the preferred leader", WAIT, || replicas::preferred_leader(client, TOPIC)).await?;

    let mut receiver = client.queues().receiver([(TOPIC, QUEUE)]);
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    let end_ms = scene.due_ms.max(client.now().get()) + OUTAGE_MS;
    while client.now().get() < end_ms {
        ticks.tick().await;
        Box::pin(exchange_fresh_record(client, &mut receiver)).await?;
    }
    receiver.close().await;

    scene.rig.bucket.end_outage()?;
    scene.drain(QUEUE).await
}
