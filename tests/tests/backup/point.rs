//! A backup point is one instant of all shards, and stays readable while the cluster changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_client::backup::BackupPoint;
use quipu_client::{Client, Codec, ErrorCode, NewRecord, NewTopic, NodeId, ShardId, framework};
use quipu_proto::v1::BackupPartition;
use quipu_testkit::{Cluster, ClusterOptions, metrics, until};
use quipu_types::record::{BatchBuilder, BatchHeader, Record};
use quipu_types::{ProducerEpoch, ProducerId, Sequence};

use super::transactions::{producer, send, with_kafka};

const WAIT: Duration = Duration::from_secs(60);
const STEPS: u32 = 6;

async fn begin(client: &Client) -> Result<BackupPoint> {
    Ok(Box::pin(client.admin().begin_backup(&[], |_| ())).await?)
}

fn partitions<'a>(point: &'a BackupPoint, name: &str) -> Vec<&'a BackupPartition> {
    let id = point.topics.iter().find(|it| it.name == name).map(|it| &it.topic_id);
    point.partitions.iter().filter(|it| Some(&it.topic_id) == id).collect()
}

/// The batches of a topic's first partition.
async fn read(point: &BackupPoint, topic: &str) -> Result<Vec<Bytes>> {
    let partition = partitions(point, topic)[0];
    let (mut batches, mut from) = (Vec::new(), partition.log_start);
    while from < partition.high_watermark {
        batches.extend(point.read(partition, from, 0).await?);
        let last = batches.last().and_then(|it| BatchHeader::decode(it));
        from = last.context("no batch")?.end_offset().get();
    }
    ensure!(from == partition.high_watermark, "the read ends at {from}");
    Ok(batches)
}

async fn refusal(point: &BackupPoint, topic: &str, from: u64) -> Option<ErrorCode> {
    point.read(partitions(point, topic)[0], from, 0).await.err()?.code()
}

/// Passes events from partition to partition, and commits each before it publishes the reply.
async fn relay(client: &Client, acknowledged: &AtomicU64) -> Result<()> {
    let (producer, admin) = (client.producer().build()?, client.admin());
    for step in (0..STEPS).cycle() {
        let stored = producer.publish(NewRecord::new("steps", "event").partition(step)).await?;
        let end = stored.offset.context("no offset")? + 1;
        acknowledged.fetch_add(1, Ordering::SeqCst);
        admin.commit_offsets("relay", [("steps", step, end)]).await?;
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_reply_lacks_its_cause_and_no_position_is_ahead_in_20_backups() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (client, acknowledged) = (cluster.client().await?, AtomicU64::new(0));
    let topic = client.admin().create_topic(NewTopic::new("steps").partitions(STEPS)).await?;
    let backups = async {
        let (mut saved, mut nodes) = (0, BTreeSet::new());
        for round in 0..20 {
            let before = until("further writes", WAIT, || async {
                Some(acknowledged.load(Ordering::SeqCst)).filter(|it| *it > saved).context("none")
            })
            .await?;
            if round == 15 {
                let to = BTreeMap::from([(0, ShardId::new(topic.partitions[1].shard))]);
                client.admin().move_partitions("steps", &to).await?;
            }
            let point = begin(&client).await?;
            // Ends and positions in the order of their writes, which must be a prefix of all writes.
            let mut counts = Vec::new();
            for it in partitions(&point, "steps") {
                let position = point.positions.iter().find(|at| at.partition == it.partition);
                counts.extend([it.high_watermark, position.map_or(0, |at| at.offset)]);
                nodes.insert(it.node);
            }
            let is_prefix =
                counts.iter().rev().is_sorted() && counts.iter().all(|it| it + 1 >= counts[0]);
            ensure!(is_prefix, "backup {round} is not one instant: {counts:?}");
            saved = counts.iter().sum();
            ensure!(saved >= before, "backup {round} has {saved} of {before} acknowledged writes");
            point.abandon().await;
        }
        ensure!(nodes.len() > 1, "one node led all partitions");
        Ok(())
    };
    tokio::select! {
        failed = Box::pin(relay(&client, &acknowledged)) => failed,
        checked = Box::pin(backups) => checked,
    }
}

/// Writes 1.25 MiB, always with the same keys.
async fn write(client: &Client, topic: &str) -> Result<()> {
    let producer = client.producer().compression(Codec::None).build()?;
    for key in 0..5 {
        producer.publish(NewRecord::new(topic, vec![7; 256 << 10]).key(key.to_string())).await?;
    }
    Ok(())
}

async fn shrinks(client: &Client, topic: &str) -> Result<()> {
    until(&format!("{topic} to shrink"), WAIT, || async {
        let bytes = client.admin().describe_topic(topic).await?.partitions[0].size_bytes;
        ensure!(bytes.is_some_and(|it| it < 3 << 20), "it has {bytes:?} bytes");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_and_compaction_wait_until_the_backup_is_finished() -> Result<()> {
    let mut options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    options.settings.push("storage.retention-interval=100ms".to_owned());
    options.settings.push("storage.checkpoint-interval=1s".to_owned());
    let cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    let admin = client.admin();
    let topic = |name: &str| NewTopic::new(name).set("segment-bytes", "1MiB");
    let compacted =
        |name| topic(name).set("cleanup-policy", "compact").set("compaction-lag-max", "1s");
    for (name, new) in [("fees", topic("fees")), ("states", compacted("states"))] {
        admin.create_topic(new).await?;
        write(&client, name).await?;
    }
    let point = begin(&client).await?;
    let before = [read(&point, "fees").await?, read(&point, "states").await?];
    ensure!(refusal(&point, "fees", 6).await == Some(ErrorCode::Malformed));

    for name in ["fees", "fees", "states", "states"] {
        write(&client, name).await?;
    }
    admin.delete_records("fees", 0, Some(14)).await?;
    // A topic outside the view shows when a checkpoint and compaction have run.
    admin.create_topic(compacted("later")).await?;
    for _ in 0..3 {
        write(&client, "later").await?;
    }
    shrinks(&client, "later").await?;
    let is_same = before == [read(&point, "fees").await?, read(&point, "states").await?];
    ensure!(is_same, "the batches of the view have changed");

    ensure!(admin.describe_cluster().await?.last_backup_ms.is_none());
    point.finish().await?;
    ensure!(admin.describe_cluster().await?.last_backup_ms == Some(point.taken_at_ms));
    let shown = metrics::sum(&cluster, "quipu_backup_last_success_timestamp_seconds", &[]).await?;
    ensure!((shown - point.taken_at_ms as f64 / 1e3).abs() < 1.0, "the metric is {shown}");
    ensure!(refusal(&point, "fees", 0).await == Some(ErrorCode::BackupPointLost));
    shrinks(&client, "states").await?;
    shrinks(&client, "fees").await
}

/// A restore aborts the transaction, so its record must not have replaced the earlier value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_ignores_a_transaction_that_commits_after_the_backup_point() -> Result<()> {
    let settings = ["storage.retention-interval=100ms", "storage.checkpoint-interval=1s"];
    let settings = settings.map(str::to_owned).into();
    let (cluster, ports) =
        with_kafka(ClusterOptions { nodes: 1, settings, ..<_>::default() }).await?;
    let client = cluster.client().await?;
    let create = async |name: &str| {
        let topic = NewTopic::new(name).set("segment-bytes", "1MiB");
        let topic = topic.set("cleanup-policy", "compact").set("compaction-lag-max", "1s");
        client.admin().create_topic(topic).await?;
        write(&client, name).await
    };
    create("states").await?;
    let (mut producer, mut kafka) = producer(ports[0], "late").await?;
    send(&mut kafka, producer.add_partitions(&[("states", 0)])).await?;
    let timestamp = framework::wall();
    let mut builder = BatchBuilder::new(timestamp);
    builder.push(&Record {
        timestamp,
        key: Some("0".into()),
        value: Some("new".into()),
        headers: Vec::new(),
    })?;
    let (mut batch, mut request) = (builder.finish_plain(), producer.produce("states", 0, &[""]));
    let (id, epoch) = (ProducerId::new(producer.producer_id), ProducerEpoch::new(producer.epoch));
    batch.set_producer(id, epoch, Sequence::new(0))?;
    batch.set_transactional();
    request.topic_data[0].partition_data[0].records = Some(batch.bytes().clone());
    send(&mut kafka, request).await?;
    write(&client, "states").await?;
    let point = begin(&client).await?;
    let before = read(&point, "states").await?;
    send(&mut kafka, producer.end(true)).await?;

    // A topic outside the view shows when a checkpoint and compaction have run.
    create("later").await?;
    for _ in 0..2 {
        write(&client, "later").await?;
    }
    shrinks(&client, "later").await?;
    ensure!(before == read(&point, "states").await?, "the batches of the view have changed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for a node that does not respond"]
async fn a_view_outlasts_a_change_of_leader_and_a_lost_one_is_reported() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    for name in ["fees", "fines"] {
        client.admin().create_topic(NewTopic::new(name)).await?;
        write(&client, name).await?;
    }
    let point = begin(&client).await?;
    let BackupPartition { shard, node, .. } = *partitions(&point, "fees")[0];
    client.admin().transfer_leader(ShardId::new(shard), NodeId::new(node % 3 + 1)).await?;
    write(&client, "fees").await?;
    ensure!(read(&point, "fees").await?.len() == 5);

    client.admin().delete_topic("fines").await?;
    until("the deletion to be reported", WAIT, || async {
        ensure!(refusal(&point, "fines", 0).await == Some(ErrorCode::BackupPointLost));
        Ok(())
    })
    .await?;

    cluster.node(node).pause()?;
    ensure!(read(&begin(&client).await?, "fees").await?.len() == 10);
    write(&client, "fees").await?;
    cluster.node(node).kill()?;
    ensure!(refusal(&point, "fees", 0).await == Some(ErrorCode::BackupPointLost));
    Ok(())
}
