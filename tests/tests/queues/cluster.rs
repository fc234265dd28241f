//! Queues follow their partitions through failures, moves, trims and growth.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{Locked, NewQueue, Receiver, SettleOutcome};
use quipu_client::{Client, NewRecord, NewTopic, ShardId};
use quipu_proto::v1::{self, queues_client::QueuesClient};
use quipu_testkit::{Cluster, ClusterOptions, metrics, replicas, until};

pub(crate) const TOPIC: &str = "fees";
pub(super) const QUEUE: &str = "billing";
const WAIT: Duration = Duration::from_secs(60);

pub(super) async fn start(nodes: u64, queue: NewQueue) -> Result<(Cluster, Client, Receiver)> {
    let cluster = Cluster::start_with(ClusterOptions { nodes, ..<_>::default() }).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    client.queues().declare(queue.set("lock", "1h")).await?;
    let receiver = client.queues().receiver([(TOPIC, QUEUE)]);
    Ok((cluster, client, receiver))
}

pub(super) async fn publish(
    client: &Client,
    records: impl IntoIterator<Item = NewRecord>,
) -> Result<()> {
    let producer = client.producer().delivery_timeout(WAIT).build()?;
    for record in records {
        drop(producer.enqueue(record).await?);
    }
    producer.close(WAIT).await?;
    Ok(())
}

async fn next(receiver: &mut Receiver) -> Result<Locked> {
    receiver.receive(1, WAIT).await?.pop().context("no record became ready")
}

/// Moves the partition to another shard, which `node` leads as its preferred leader.
pub(crate) async fn move_to(client: &Client, node: u64) -> Result<()> {
    let admin = client.admin();
    let shard = async || anyhow::Ok(admin.describe_topic(TOPIC).await?.partitions[0].shard);
    let from = shard().await?;
    let target = async || {
        let shards = admin.describe_cluster().await?.shards.into_iter();
        let mut led = shards.filter(|it| it.leader == Some(node) && it.replicas[0] == node);
        led.find(|it| ![0, from].contains(&it.shard)).context("the node leads no other shard")
    };
    let to = until("a target", WAIT, target).await?.shard;
    admin.move_partitions(TOPIC, &BTreeMap::from([(0, ShardId::new(to))])).await?;
    until("the move", WAIT, async || (shard().await? == to).then_some(()).context("moving")).await
}

async fn exports(cluster: &Cluster, metric: &str, labels: &[&str], expected: f64) -> Result<()> {
    metrics::wait_for(cluster, metric, labels, WAIT, |found| found == expected).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acks_locks_and_delays_survive_a_killed_leader_a_restart_and_a_move() -> Result<()> {
    let (mut cluster, client, mut receiver) = start(3, NewQueue::new(TOPIC, QUEUE)).await?;
    let (admin, queues) = (client.admin(), client.queues());
    let (delayed, ticket) =
        queues.delay(NewRecord::new(TOPIC, "later"), Duration::from_hours(1)).await?;
    client.publish(delayed).await?;
    let partition = async || anyhow::Ok(admin.describe_topic(TOPIC).await?.partitions.remove(0));
    for fault in ["kill", "restart", "move"] {
        publish(&client, ["acked", "locked", "ready"].map(|it| NewRecord::new(TOPIC, it))).await?;
        let (acked, locked) = (next(&mut receiver).await?, next(&mut receiver).await?);
        queues.settle_one(acked.receipt.ack()).await?;

        let leader =
            until("a leader", WAIT, async || partition().await?.leader.context("none")).await?;
        if fault == "kill" {
            cluster.node(leader).kill()?;
        } else if fault == "restart" {
            cluster.kill_all()?;
            cluster.start_all()?;
            cluster.wait_healthy().await?;
        } else {
            move_to(&client, leader % 3 + 1).await?;
        }

        // The lowest ready offset is delivered first, so no earlier record has returned.
        let ready = next(&mut receiver).await?;
        ensure!(ready.receipt.offset == locked.receipt.offset + 1, "{fault}: {}", ready.receipt);
        for record in [locked, ready] {
            ensure!(
                queues.settle_one(record.receipt.renew()).await? == SettleOutcome::Done,
                "{fault}"
            );
            queues.settle_one(record.receipt.ack()).await?;
        }
    }
    // The sum would be higher if an earlier leader still exported its series.
    exports(&cluster, "quipu_queue_records", &[], 1.0).await?;
    exports(&cluster, "quipu_queue_records", &["state=\"delayed\""], 1.0).await?;
    exports(&cluster, "consumer_lag_messages", &[], 0.0).await?;
    queues.cancel(&ticket).await?;
    exports(&cluster, "quipu_queue_records", &[], 0.0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_counts_the_loss_and_the_series_end_with_the_queue() -> Result<()> {
    let (cluster, client, mut receiver) = start(1, NewQueue::new(TOPIC, QUEUE)).await?;
    // More than is admitted ahead, so that both entries and backlog are lost.
    publish(&client, (0..5_000).map(|_| NewRecord::new(TOPIC, "fee"))).await?;
    client.queues().settle_one(next(&mut receiver).await?.receipt.ack()).await?;
    client.admin().force_delete_records(TOPIC, 0, Some(4_990)).await?;
    exports(&cluster, "quipu_queue_lost_total", &["queue=\"billing\""], 4_989.0).await?;
    ensure!(next(&mut receiver).await?.receipt.offset == 4_990);

    client.queues().delete(TOPIC, QUEUE).await?;
    let page = metrics::scrape(cluster.nodes()[0].metrics_address()).await?;
    ensure!(!page.contains("quipu_queue_"), "the series remain");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_receiver_finds_rare_records_in_added_partitions() -> Result<()> {
    let (_cluster, client, mut receiver) =
        start(3, NewQueue::new(TOPIC, QUEUE).set("types", "Paid")).await?;
    let grow = async {
        client.admin().add_partitions(TOPIC, 6).await?;
        let record = |index| NewRecord::new(TOPIC, "fee").partition(index);
        publish(&client, (0..100_000).map(|_| record(5))).await?;
        publish(&client, (1..6).map(|index| record(index).header("ce_type", "Paid"))).await
    };
    let receive = async {
        let mut found = BTreeSet::new();
        for _ in 1..6 {
            let receipt = next(&mut receiver).await?.receipt;
            found.insert((receipt.partition, receipt.offset));
        }
        ensure!(found == [(1, 0), (2, 0), (3, 0), (4, 0), (5, 100_000)].into(), "{found:?}");
        Ok(())
    };
    tokio::try_join!(receive, grow).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: decompresses 1 GB several times"]
async fn small_records_of_many_large_batches_arrive_once_and_in_bounded_memory() -> Result<()> {
    let (cluster, client, mut receiver) =
        start(1, NewQueue::new(TOPIC, QUEUE).set("types", "Paid")).await?;
    let producer = client.producer().batch_bytes(1 << 20).linger(Duration::from_secs(1)).build()?;
    for _ in 0..1_000 {
        drop(producer.enqueue(NewRecord::new(TOPIC, "fee").header("ce_type", "Paid")).await?);
        drop(producer.enqueue(NewRecord::new(TOPIC, vec![7; 1_000_000])).await?);
        producer.flush().await?;
    }
    exports(&cluster, "quipu_queue_records", &["state=\"ready\""], 1_000.0).await?;
    exports(&cluster, "consumer_lag_messages", &[&format!("service=\"{QUEUE}\"")], 1_000.0).await?;
    let mut found = Vec::new();
    while found.len() < 1_000 {
        let records = receiver.receive(1_000, WAIT).await?;
        ensure!(!records.is_empty(), "only {} records arrived", found.len());
        found.extend(records.iter().map(|it| (it.receipt.offset, it.deliveries)));
        let bytes = metrics::sum(&cluster, "process_resident_memory_bytes", &[]).await?;
        ensure!(bytes < 400e6, "the node uses {bytes} bytes");
    }
    ensure!(found.iter().copied().eq((0..1_000).map(|number| (2 * number, 1))), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_ends_when_its_node_loses_or_gains_the_partition_or_the_queue_is_deleted()
-> Result<()> {
    let (cluster, client, _) = start(3, NewQueue::new(TOPIC, QUEUE)).await?;
    let v1::Queue { topic_id, name, queue_id, .. } = client.queues().get(TOPIC, QUEUE).await?;
    let queues = vec![v1::QueueRef { topic_id, name, queue_id }];
    let request = v1::WaitReadyRequest { queues, wait_ms: 30_000 };
    let wait_at = async |node: u64| {
        let address = cluster.nodes()[usize::try_from(node - 1)?].client_address();
        let mut calls = QueuesClient::connect(format!("http://{address}")).await?;
        let response = tokio::time::timeout(Duration::from_secs(25), calls.wait(request.clone()));
        anyhow::Ok(response.await.context("the wait did not end early")??.into_inner())
    };
    let is_waiting = async || {
        let described = client.queues().describe(Some(TOPIC), Some(QUEUE)).await?.remove(0);
        described.partitions.iter().find(|it| it.idle_ms == Some(0)).map(drop).context("no wait")
    };
    let old = until("a leader", WAIT, || replicas::preferred_leader(&client, TOPIC)).await?;
    let (new, third) = (old % 3 + 1, (old + 1) % 3 + 1);
    let transfer = async {
        until("the wait", WAIT, is_waiting).await?;
        move_to(&client, new).await?;
        publish(&client, [NewRecord::new(TOPIC, "fee")]).await
    };
    let changes = async {
        let (lost, gained, ()) = tokio::try_join!(wait_at(old), wait_at(new), transfer)?;
        ensure!(lost == <_>::default() && gained.ready.len() == 1, "{lost:?}, {gained:?}");
        Ok(client.queues().delete(TOPIC, QUEUE).await?)
    };
    let (deleted, ()) = tokio::try_join!(wait_at(third), changes)?;
    ensure!(deleted.error.is_some_and(|error| error.name == "UNKNOWN_QUEUE"));
    Ok(())
}
