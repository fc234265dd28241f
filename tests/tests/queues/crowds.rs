//! Stuck keys and long pauses block no other record.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{Locked, NewQueue, QueuePartition, Receiver, SettleOutcome, Settlement};
use quipu_client::{Client, NewRecord};
use quipu_testkit::{replicas, until};

use super::cluster::{QUEUE, TOPIC, publish, start};

pub(super) const WAIT: Duration = Duration::from_secs(180);

pub(super) async fn receive(receiver: &mut Receiver) -> Result<Vec<Locked>> {
    let batch = receiver.receive(1_000, WAIT).await?;
    ensure!(!batch.is_empty(), "no record became ready");
    Ok(batch)
}

/// Waits until the queue has `expected` unsettled records, all of which `count` counts.
pub(super) async fn has_only(
    client: &Client,
    name: &str,
    count: fn(&QueuePartition) -> u64,
    expected: u64,
) -> Result<()> {
    until("the counts", WAIT, async || {
        let queue = client.queues().describe(Some(TOPIC), Some(name)).await?.remove(0);
        let partition = queue.partitions.first().context("the partition has no leader")?;
        let found = (count(partition), queue.unsettled(), partition.lost);
        ensure!(found == (expected, expected, 0), "expected {expected}: {partition:?}");
        Ok(())
    })
    .await
}

async fn settle(
    client: &Client,
    batch: &[Locked],
    verdict: fn(&Locked) -> Settlement,
) -> Result<()> {
    for outcome in client.queues().settle(&Vec::from_iter(batch.iter().map(verdict))).await {
        ensure!(outcome? != SettleOutcome::LockLost);
    }
    Ok(())
}

async fn another_key_is_delivered(client: &Client, receiver: &mut Receiver) -> Result<()> {
    let published = client.publish(NewRecord::new(TOPIC, "fee").key("another")).await?;
    let batch = receive(receiver).await?;
    let offsets = Vec::from_iter(batch.iter().map(|it| Some(it.record.offset)));
    ensure!(offsets == [published.offset], "{offsets:?}");
    settle(client, &batch, |it| it.receipt.ack()).await
}

/// Each key has `per_key` records behind a lock. Then its first `drained` must arrive in order.
async fn check_stuck_keys(keys: u64, per_key: u64, drained: u64) -> Result<()> {
    let queue = NewQueue::new(TOPIC, QUEUE).set("order", "key");
    let (_cluster, client, mut receiver) = start(3, queue).await?;
    until("a leader", WAIT, || replicas::preferred_leader(&client, TOPIC)).await?;
    let record = |offset: u64| NewRecord::new(TOPIC, "fee").key((offset % keys).to_string());
    publish(&client, (0..keys * per_key).map(record)).await?;

    for round in 0..drained {
        let mut heads = Vec::new();
        while (heads.len() as u64) < keys {
            heads.extend(receive(&mut receiver).await?);
        }
        let mut offsets = Vec::from_iter(heads.iter().map(|it| it.record.offset));
        offsets.sort_unstable();
        ensure!(offsets == Vec::from_iter(round * keys..(round + 1) * keys), "{offsets:?}");

        if round == 0 {
            another_key_is_delivered(&client, &mut receiver).await?;
        }
        settle(&client, &heads, |it| it.receipt.ack()).await?;
    }
    has_only(&client, QUEUE, |it| it.ready + it.blocked, keys * (per_key - drained)).await
}

async fn check_pauses(count: u64) -> Result<()> {
    let (_cluster, client, mut receiver) = start(3, NewQueue::new(TOPIC, QUEUE)).await?;
    until("a leader", WAIT, || replicas::preferred_leader(&client, TOPIC)).await?;
    publish(&client, (0..count).map(|_| NewRecord::new(TOPIC, "fee"))).await?;

    let mut paused = Vec::new();
    while (paused.len() as u64) < count {
        let batch = receive(&mut receiver).await?;
        settle(&client, &batch, |it| it.receipt.defer(Duration::from_hours(1))).await?;
        paused.extend(batch.iter().map(|it| it.record.offset));
    }
    paused.sort_unstable();
    ensure!(paused == Vec::from_iter(0..count), "a record was delivered during its pause");

    another_key_is_delivered(&client, &mut receiver).await?;
    has_only(&client, QUEUE, |it| it.retrying, count).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_keys_block_no_other_and_then_arrive_in_order() -> Result<()> {
    Box::pin(check_stuck_keys(3, 50, 50)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: each record of a key takes two commits"]
async fn one_stuck_key_blocks_no_other_and_then_arrives_in_order() -> Result<()> {
    Box::pin(check_stuck_keys(1, 200_000, 100)).await?;
    Box::pin(check_stuck_keys(1, 3_000, 3_000)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 135,000 records"]
async fn nine_hundred_stuck_keys_block_no_other_and_then_arrive_in_order() -> Result<()> {
    Box::pin(check_stuck_keys(900, 150, 150)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_pauses_than_a_queue_has_entries_block_nothing() -> Result<()> {
    Box::pin(check_pauses(26_000)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 100,000 records"]
async fn a_hundred_thousand_pauses_of_an_hour_block_nothing() -> Result<()> {
    Box::pin(check_pauses(100_000)).await
}
