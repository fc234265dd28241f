//! The Kafka port and the client port serve the same topics: records and settings that are written
//! through one are read through the other.

mod admin;
mod any_node;
mod compression;
mod overlap;
mod routing;

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_client::{Codec, NewRecord, NewTopic};
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_runtime::free_ports;
use quipu_testkit::{DevNode, KafkaConnection, read_all, until};
use quipu_types::record::{BatchBuilder, Record, RecordHeader};
use quipu_types::{TimestampMs, limits};
use tokio::process::Command;

use crate::api::bad_input::batch::{Batch, TIME};
use crate::kafka::requests::*;

const WAIT: Duration = Duration::from_secs(60);
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// The record for an offset. Every third one is a tombstone.
fn record(offset: u64) -> Record {
    Record {
        timestamp: TimestampMs::new(TIME + offset.cast_signed()),
        key: Some(Bytes::from(format!("key {offset}"))),
        value: (offset % 3 < 2).then(|| Bytes::from(format!("value {offset} ").repeat(200))),
        headers: vec![RecordHeader::new("source", Some(Bytes::from_static(b"test")))],
    }
}

#[tokio::test]
async fn records_from_quipus_client_are_read_over_the_kafka_port() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let client = node.client().await?;
    client.admin().create_topic(NewTopic::new("fees")).await?;
    let mut offsets = 0..;
    for codec in CODECS {
        let producer = client.producer().compression(codec).build()?;
        for Record { timestamp, key, value, .. } in offsets.by_ref().take(3).map(record) {
            let key = key.context("every record has a key")?;
            let new = match value {
                Some(value) => NewRecord::new("fees", value).key(key),
                None => NewRecord::tombstone("fees", key),
            };
            producer.publish(new.timestamp(timestamp).header("source", "test")).await?;
        }
    }

    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    let topic = kafka.call(12, metadata_request(["fees"])).await?.topics.remove(0);
    let expected: Vec<_> = (0..15).map(|offset| (offset, record(offset))).collect();
    for version in ApiKey::Fetch.versions() {
        let mut request = fetch_request("fees", 0);
        request.topics[0].topic_id = topic.topic_id;
        let partition =
            kafka.call(version, request).await?.responses.remove(0).partitions.remove(0);
        ensure!((partition.high_watermark, partition.last_stable_offset) == (15, 15));
        let (batches, mut read) = (batches(&partition)?, Vec::new());
        for batch in &batches {
            for record in quipu_compression::records(batch, limits::DECOMPRESSED_BYTES_MAX)? {
                let (offset, mut record) = record?;
                // The client adds headers of its own, such as the event id.
                record.headers.retain(|header| header.key() == "source");
                read.push((offset.get(), record));
            }
        }
        ensure!(read == expected, "version {version}: {read:?}");
        ensure!(CODECS.iter().all(|codec| batches.iter().any(|batch| batch.codec() == *codec)));
    }
    for (timestamp, expected) in [
        (-6, (-1, -1)),
        (-5, (-1, -1)),
        (-4, (0, -1)),
        (-3, (14, TIME + 14)),
        (-2, (0, -1)),
        (-1, (15, -1)),
        (TIME + 7, (7, TIME + 7)),
        (TIME + 15, (-1, -1)),
    ] {
        let found = list_offset(&mut kafka, "fees", timestamp).await?;
        ensure!(found.error_code == KafkaError::None, "{found:?}");
        ensure!((found.offset, found.timestamp) == expected, "at {timestamp}: {found:?}");
    }
    Ok(())
}

#[tokio::test]
async fn records_from_the_kafka_port_are_read_by_quipus_client() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    // The first use creates the topic.
    until("the topic's leader", WAIT, async || {
        let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
        let metadata = kafka.call(12, metadata_request(["fees"])).await?;
        ensure!(metadata.brokers[0].port == i32::from(node.kafka_address().port()));
        let partitions = &metadata.topics[0].partitions;
        ensure!(partitions.len() == 1 && partitions[0].leader_id == 1, "{metadata:?}");
        batches(&fetch(&mut kafka, fetch_request("fees", 0)).await?)
    })
    .await?;
    let mut end = 0;
    for (version, codec) in (3..=11).zip(CODECS.into_iter().cycle()) {
        let mut builder = BatchBuilder::new(record(end).timestamp);
        (end..end + 3).try_for_each(|offset| builder.push(&record(offset)))?;
        let batch = quipu_compression::finish(builder, codec)?.bytes().to_vec();
        let request = ProduceRequest { acks: 1, ..produce_request("fees", Some(batch)) };
        let stored = &kafka.call(version, request).await?.responses[0].partition_responses[0];
        ensure!(stored.base_offset == end.cast_signed(), "version {version}: {stored:?}");
        end += 3;
    }

    let read = read_all(&node.client().await?, "fees").await?.into_iter().map(|it| {
        (
            it.offset,
            Record { timestamp: it.timestamp, key: it.key, value: it.value, headers: it.headers },
        )
    });
    let read: Vec<_> = read.collect();
    ensure!(read.iter().cloned().eq((0..end).map(|offset| (offset, record(offset)))), "{read:?}");
    Ok(())
}

#[tokio::test]
async fn topics_are_created_described_and_deleted_with_kafkas_names() -> Result<()> {
    let node = DevNode::start(&["kafka.create-topics=false"]).await?;
    let client = node.client().await?;
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    client.admin().create_topic(NewTopic::new("native").set("retention-time", "2h")).await?;
    let topic = new_topic("kafka", &[("retention.ms", "1000"), ("compression.type", "gzip")]);
    let created = create(&mut kafka, CreatableTopic { num_partitions: 3, ..topic }).await?;
    ensure!((created.num_partitions, created.replication_factor) == (3, 1), "{created:?}");

    for (resource_type, name, key, expected) in [
        (2, "native", "retention.ms", ("7200000", 1)),
        (2, "kafka", "retention.ms", ("1000", 1)),
        (2, "kafka", "compression.type", ("gzip", 1)),
        (2, "kafka", "cleanup.policy", ("delete", 5)),
        (4, "1", "auto.create.topics.enable", ("false", 4)),
    ] {
        let (resource_name, configuration_keys) = (name.to_owned(), Some(vec![key.to_owned()]));
        let resources =
            vec![DescribeConfigsResource { resource_type, resource_name, configuration_keys }];
        let described = kafka.call(4, DescribeConfigsRequest { resources, ..Default::default() });
        let configs = described.await?.results.remove(0).configs;
        let found =
            configs.iter().map(|it| (it.value.as_deref().unwrap_or("null"), it.config_source));
        ensure!(found.eq([expected]), "{name}: {configs:?}");
    }

    append(&mut kafka, "kafka", Batch::of_size(5_000)?.done()).await?;
    let topics =
        Some(vec![DescribableLogDirTopic { topic: "kafka".into(), partitions: vec![0, 2, 9] }]);
    let dir = kafka.call(4, DescribeLogDirsRequest { topics }).await?.results.remove(0);
    let partitions = dir.topics.iter().flat_map(|topic| &topic.partitions);
    let sizes = partitions.map(|it| (it.partition_index, it.partition_size >= 5_000));
    ensure!(sizes.eq([(0, true), (2, false)]), "{dir:?}");

    let topics = vec![
        DeleteTopicState { name: None, topic_id: created.topic_id },
        DeleteTopicState { name: Some("native".to_owned()), ..Default::default() },
    ];
    let deleted = kafka.call(6, DeleteTopicsRequest { topics, ..Default::default() }).await?;
    ensure!(deleted.responses.iter().all(|it| it.error_code == KafkaError::None), "{deleted:?}");
    let topics = kafka.call(12, metadata_request(["kafka", "native"])).await?.topics;
    let codes = topics.iter().map(|topic| topic.error_code);
    ensure!(codes.eq([KafkaError::UnknownTopicOrPartition; 2]), "{topics:?}");
    Ok(())
}

#[tokio::test]
async fn quipu_dev_prints_another_kafka_port_if_the_default_one_is_in_use() -> Result<()> {
    // If this fails, another process has the port, which serves the test just as well.
    let _occupied = TcpListener::bind("127.0.0.1:9092");
    let registry = TcpListener::bind("127.0.0.1:8081");
    let console = TcpListener::bind("127.0.0.1:8080");
    let home = tempfile::tempdir()?;
    let log = home.path().join("log");
    let mut dev = Command::new(quipu_testkit::quipu_binary()?);
    dev.args(["dev", "--set", "journal.file-bytes=4MiB", "--dir"]).arg(home.path().join("data"));
    for (name, address) in ["client", "peer", "metrics"].iter().zip(free_ports(3)?) {
        dev.args(["--set", &format!("listeners.{name}={address}")]);
    }
    dev.env_clear().env("HOME", home.path()).stdout(Stdio::null()).kill_on_drop(true);
    let _dev = dev.stderr(std::fs::File::create(&log)?).spawn()?;
    let address: std::net::SocketAddr = until("the Kafka address", WAIT, async || {
        let printed = std::fs::read_to_string(&log)?;
        let address = printed.split_once("   kafka ").and_then(|(_, rest)| rest.split_once(' '));
        Ok(address.with_context(|| format!("the output is {printed:?}"))?.0.parse()?)
    })
    .await?;
    let printed = std::fs::read_to_string(&log)?;
    ensure!(printed.contains("   schemas http://127.0.0.1:"), "{printed}");
    ensure!(printed.contains("\nconsole http://127.0.0.1:"), "{printed}");
    ensure!(console.is_err() || !printed.contains(":8080\n"), "{printed}");
    ensure!(registry.is_err() || !printed.contains(":8081 "), "{printed}");
    let mut kafka = KafkaConnection::connect(address).await?;
    let broker = kafka.call(12, MetadataRequest::default()).await?.brokers.remove(0);
    ensure!(format!("{}:{}", broker.host, broker.port) == address.to_string(), "{broker:?}");
    Ok(())
}
