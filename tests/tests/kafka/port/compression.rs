//! Compression at the leader, on three nodes.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quipu_client::{Codec, NewTopic, TopicChange};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::InitProducerIdRequest;
use quipu_runtime::{Rng, free_ports};
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, metrics, read_all, replicas, until};
use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
use quipu_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs};

use super::WAIT;
use crate::api::bad_input::batch::{Batch, TIME};
use crate::kafka::requests::*;

/// A batch then has about 16 KiB, as by default in the Java client.
const BATCH_RECORDS: usize = 18;

#[tokio::test]
async fn the_leader_compresses_uncompressed_batches() -> Result<()> {
    let mut options = ClusterOptions::default();
    options.settings.push("storage.retention-interval=300ms".to_owned());
    options.settings.push("storage.checkpoint-interval=1s".to_owned());
    let (mut cluster, ports) = (Cluster::prepare(options)?, free_ports(3)?);
    for (id, port) in (1..).zip(&ports) {
        cluster.node(id).set_flag(&format!("listeners.kafka={port}"));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let producer = until("a producer id", WAIT, async || {
        let mut kafka = KafkaConnection::connect(ports[0]).await?;
        let id = kafka.call(5, InitProducerIdRequest::default()).await?;
        ensure!(id.error_code == KafkaError::None, "{id:?}");
        Ok((id.producer_id, id.producer_epoch))
    })
    .await?;
    json_takes_less_disk_and_is_compacted(&cluster, &ports, producer).await?;
    a_retry_with_another_leader_and_codec_is_stored_once(&mut cluster, &ports, producer).await?;
    cluster.end();
    Ok(())
}

/// An order of about 900 bytes with random ids.
fn order(rng: &mut Rng) -> Bytes {
    let items = (0..7).map(|_| {
        let (id, count, cents) = (rng.next_u64(), rng.below(10), rng.below(100_000));
        format!(
            r#"{{"product":"{id:016x}","quantity":{count},"price":{{"cents":{cents},"currency":"EUR"}},"status":"reserved","gift":false}}"#
        )
    });
    let items = Vec::from_iter(items).join(",");
    let (id, customer) = (rng.next_u64(), rng.next_u64());
    format!(r#"{{"order":"{id:016x}","customer":"{customer:016x}","items":[{items}]}}"#).into()
}

/// Sends a batch to each node until one stores it. Returns its offset and that node's index.
async fn store(ports: &[SocketAddr], topic: &str, batch: &[u8]) -> Result<(i64, usize)> {
    until("a leader to store the batch", WAIT, async || {
        let mut errors = Vec::new();
        for (at, port) in ports.iter().enumerate() {
            let mut kafka = KafkaConnection::connect(*port).await?;
            match append(&mut kafka, topic, batch.to_vec()).await {
                Ok(offset) => return Ok((offset, at)),
                Err(error) => errors.push(error.to_string()),
            }
        }
        bail!("{errors:?}")
    })
    .await
}

async fn json_takes_less_disk_and_is_compacted(
    cluster: &Cluster,
    ports: &[SocketAddr],
    (id, epoch): (i64, i16),
) -> Result<()> {
    let client = cluster.client().await?;
    let topic = NewTopic::new("orders").set("compression", "lz4").set("segment-bytes", "1MiB");
    client.admin().create_topic(topic.set("timestamp-type", "log-append")).await?;
    let (mut rng, timestamp, mut ports) = (Rng::seeded(1), TimestampMs::new(TIME), ports.to_vec());
    let orders = Vec::from_iter((0..240 * BATCH_RECORDS).map(|_| order(&mut rng)));
    for (values, first) in orders.chunks(BATCH_RECORDS).zip((0_i32..).step_by(BATCH_RECORDS)) {
        let mut builder = BatchBuilder::new(timestamp);
        for (value, offset) in values.iter().zip(first..) {
            // Each record at an odd offset replaces the one before it.
            let (key, value) = (Some(Bytes::from((offset / 2).to_string())), Some(value.clone()));
            builder.push(&Record { timestamp, key, value, headers: Vec::new() })?;
        }
        let mut batch = builder.finish_plain();
        batch.set_producer(ProducerId::new(id), ProducerEpoch::new(epoch), Sequence::new(first))?;
        let (_, leader) = store(&ports, "orders", batch.bytes()).await?;
        ports.swap(0, leader);
    }
    let all = read_all(&client, "orders").await?;
    ensure!(all.iter().map(|it| it.value.as_ref()).eq(orders.iter().map(Some)));
    ensure!(all.iter().all(|it| it.timestamp > timestamp), "a record has its producer's time");

    replicas::are_identical(cluster, "orders", 1).await?;
    let json = orders.iter().map(Bytes::len).sum::<usize>() as f64;
    let size = client.admin().describe_topic("orders").await?.partitions[0].size_bytes;
    let segments = 3.0 * size.context("the partition has no size")? as f64;
    let journals = metrics::sum(cluster, "quipu_journal_bytes_total", &[]).await?;
    ensure!(segments > 0.0 && journals >= segments, "{journals} and {segments} bytes");
    ensure!(journals + segments <= 2.8 * json, "{journals} and {segments} bytes for {json}");
    let saved = metrics::sum(cluster, "quipu_topic_compression_saved_bytes_total", &[]).await?;
    ensure!((json / 2.0..json).contains(&saved), "{saved} of {json} bytes are counted as saved");

    let change = TopicChange::new("orders").set("cleanup-policy", "compact");
    client.admin().alter_topic(change.set("compaction-lag-max", "1s")).await?;
    let kept = until("compaction", WAIT, async || {
        let kept = read_all(&client, "orders").await?;
        ensure!(kept.len() < all.len(), "no record is removed");
        Ok(kept)
    })
    .await?;
    let is_newest = |record: &quipu_client::Record| record.offset % 2 == 1;
    ensure!(kept.into_iter().filter(is_newest).eq(all.into_iter().filter(is_newest)));
    Ok(())
}

async fn a_retry_with_another_leader_and_codec_is_stored_once(
    cluster: &mut Cluster,
    ports: &[SocketAddr],
    producer: (i64, i16),
) -> Result<()> {
    let (client, mut ports) = (cluster.client().await?, ports.to_vec());
    client.admin().create_topic(NewTopic::new("fees").set("compression", "lz4")).await?;
    let batch =
        |sequence| Batch::with_values(&["paid ".repeat(2_000)]).producer(producer, sequence);
    let (_, leader) = store(&ports, "fees", &batch(0).done()).await?;
    client.admin().alter_topic(TopicChange::new("fees").set("compression", "zstd")).await?;
    for port in &ports {
        until("the node to reject a consumer that lacks Zstandard", WAIT, async || {
            let mut kafka = KafkaConnection::connect(*port).await?;
            let response = kafka.call(9, fetch_request("fees", 0)).await?;
            let code = response.responses[0].partitions[0].error_code;
            ensure!(code == KafkaError::UnsupportedCompressionType, "{code:?}");
            Ok(())
        })
        .await?;
    }
    cluster.node(u64::try_from(leader)? + 1).kill()?;
    ports.remove(leader);
    for sequence in [0_i32, 1] {
        let (offset, _) = store(&ports, "fees", &batch(sequence).done()).await?;
        ensure!(offset == i64::from(sequence), "sequence {sequence} is at offset {offset}");
    }
    until("one batch with each codec", WAIT, async || {
        let (_, leader) = store(&ports, "fees", &batch(1).done()).await?;
        let mut kafka = KafkaConnection::connect(ports[leader]).await?;
        let response = kafka.call(10, fetch_request("fees", 0)).await?;
        let stored = batches(&response.responses[0].partitions[0])?;
        let codecs = Vec::from_iter(stored.iter().map(ValidatedBatch::codec));
        ensure!(codecs == [Codec::Lz4, Codec::Zstd], "{codecs:?}");
        Ok(())
    })
    .await
}
