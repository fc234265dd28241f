//! The requests that change a topic: more partitions, other settings, fewer records.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_testkit::{DevNode, KafkaConnection};

use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::*;

/// The operations of IncrementalAlterConfigs.
pub(super) const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

#[tokio::test]
async fn partitions_settings_and_records_are_changed_over_the_kafka_port() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    partitions_are_added(&mut kafka).await.context("CreatePartitions")?;
    settings_are_replaced(&node, &mut kafka).await.context("AlterConfigs")?;
    single_settings_are_changed(&mut kafka).await.context("IncrementalAlterConfigs")?;
    a_single_node_has_nothing_to_elect_or_move(&mut kafka).await.context("ElectLeaders")?;
    records_are_deleted(&mut kafka).await.context("DeleteRecords")
}

#[tokio::test]
async fn frameworks_create_their_topics_with_the_names_and_settings_that_kafka_accepts()
-> Result<()> {
    let node = DevNode::start(&[]).await?;
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    // The settings of a Kafka Streams changelog topic for a versioned store, and other common ones.
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "2678400000"),
        ("message.timestamp.type", "CreateTime"),
        ("max.message.bytes", "10485760"),
        ("min.insync.replicas", "2"),
    ];
    create(&mut kafka, new_topic("versions-changelog", &configs)).await?;
    let found = settings(&mut kafka, "versions-changelog").await?;
    ensure!(configs.iter().all(|(name, value)| found[*name] == *value), "{found:?}");

    let heartbeats = "__debezium-heartbeat.shop";
    create(&mut kafka, new_topic(heartbeats, &[])).await?;
    append(&mut kafka, heartbeats, Batch::of(1).done()).await?;
    let all = kafka.call(12, MetadataRequest { topics: None, ..Default::default() }).await?.topics;
    ensure!(all.iter().any(|it| it.name.as_deref() == Some(heartbeats) && !it.is_internal));
    Ok(())
}

async fn partitions_are_added(kafka: &mut KafkaConnection) -> Result<()> {
    create(kafka, new_topic("grown", &[])).await?;
    for version in ApiKey::CreatePartitions.versions() {
        let count = i32::from(version) + 2;
        let assignments =
            (version > 1).then(|| vec![CreatePartitionsAssignment { broker_ids: vec![1] }]);
        let topics = vec![CreatePartitionsTopic { name: "grown".into(), count, assignments }];
        for (validate_only, code, total) in
            [(true, 0, count - 1), (false, 0, count), (false, 37, count)]
        {
            let request = CreatePartitionsRequest {
                topics: topics.clone(),
                timeout_ms: 60_000,
                validate_only,
            };
            let result = kafka.call(version, request).await?.results.remove(0);
            ensure!(result.error_code.code() == code, "version {version}: {result:?}");
            let topic = kafka.call(12, metadata_request(["grown"])).await?.topics.remove(0);
            ensure!(i32::try_from(topic.partitions.len())? == total, "{topic:?}");
        }
    }
    let mut request = produce_request("grown", Some(Batch::of(1).done()));
    request.topic_data[0].partition_data[0].index = 4;
    let stored = produce(kafka, request).await?;
    ensure!(stored.error_code == KafkaError::None, "{stored:?}");
    Ok(())
}

async fn settings_are_replaced(node: &DevNode, kafka: &mut KafkaConnection) -> Result<()> {
    let client = node.client().await?;
    let topic = NewTopic::new("replaced").set("min-acks", "quorum").set("retention-time", "2h");
    client.admin().create_topic(topic).await?;
    let request = |settings: &BTreeMap<String, String>, validate_only| {
        let configs = settings.clone().into_iter();
        let configs = configs.map(|(name, value)| AlterableConfig { name, value: Some(value) });
        let (resource_name, configs) = ("replaced".to_owned(), configs.collect());
        let resources = vec![AlterConfigsResource { resource_type: 2, resource_name, configs }];
        AlterConfigsRequest { resources, validate_only }
    };

    // A console changes one value and writes back everything, including the read-only settings.
    let mut all = settings(kafka, "replaced").await?;
    for version in ApiKey::AlterConfigs.versions() {
        all.insert("segment.ms".into(), (60_001 + i32::from(version)).to_string());
        let result = kafka.call(version, request(&all, false)).await?.responses.remove(0);
        ensure!(result.error_code == KafkaError::None, "version {version}: {result:?}");
        ensure!(settings(kafka, "replaced").await? == all, "version {version}");
    }

    let one = BTreeMap::from([("retention.bytes".to_owned(), "2000000".to_owned())]);
    let result = kafka.call(2, request(&one, true)).await?.responses.remove(0);
    ensure!(result.error_code == KafkaError::None, "{result:?}");
    ensure!(settings(kafka, "replaced").await? == all, "a validation changed the topic");
    kafka.call(2, request(&one, false)).await?;
    let config = client.admin().describe_topic("replaced").await?.config;
    let own = config.iter().filter(|entry| !entry.is_default).map(|entry| entry.key.as_str());
    ensure!(own.eq(["min-acks", "retention-bytes"]), "{config:?}");
    Ok(())
}

async fn single_settings_are_changed(kafka: &mut KafkaConnection) -> Result<()> {
    create(kafka, new_topic("changed", &[("segment.ms", "60000")])).await?;
    let mut expected = settings(kafka, "changed").await?;
    let changes = [
        ("retention.ms", SET, Some("120000"), "120000"),
        ("retention.ms", DELETE, None, "-1"),
        ("cleanup.policy", APPEND, Some("compact"), "delete,compact"),
        ("cleanup.policy", APPEND, Some("delete, compact"), "delete,compact"),
        ("cleanup.policy", SUBTRACT, Some("delete"), "compact"),
        ("cleanup.policy", SUBTRACT, Some("compact"), ""),
        ("cleanup.policy", APPEND, Some("compact"), "compact"),
        ("compression.type", SET, Some("zstd"), "zstd"),
        ("compression.type", DELETE, None, "producer"),
        ("leader.replication.throttled.replicas", APPEND, Some("0:1"), "0:1"),
    ];
    for ((name, operation, value, after), version) in changes.into_iter().zip((0..=1).cycle()) {
        for validate_only in [true, false] {
            let resources = vec![change("changed", &[(name, operation, value)])];
            let request = IncrementalAlterConfigsRequest { resources, validate_only };
            let result = kafka.call(version, request).await?.responses.remove(0);
            ensure!(result.error_code == KafkaError::None, "{name}: {result:?}");
            if !validate_only {
                expected.insert(name.to_owned(), after.to_owned());
            }
            let found = settings(kafka, "changed").await?;
            ensure!(found == expected, "operation {operation} on {name}: {found:?}");
        }
    }
    Ok(())
}

async fn a_single_node_has_nothing_to_elect_or_move(kafka: &mut KafkaConnection) -> Result<()> {
    let topic = |name: &str| ElectLeadersTopic { topic: name.into(), partitions: vec![-1, 0, 0] };
    let listed = Some(vec![topic("changed"), topic("missing")]);
    for (election_type, topic_partitions, expected) in [
        (0, listed.clone(), vec![3, 84, 3, 3]),
        (1, listed.clone(), vec![3, 84, 3, 3]),
        (2, listed, vec![42; 4]),
        (0, None, vec![]),
    ] {
        let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: 60_000 };
        let topics = kafka.call(2, request).await?.replica_election_results;
        let results = topics.iter().flat_map(|topic| &topic.partition_result);
        ensure!(results.map(|it| it.error_code.code()).eq(expected), "{topics:?}");
    }
    let moves = kafka.call(0, ListPartitionReassignmentsRequest::default()).await?;
    ensure!(moves == ListPartitionReassignmentsResponse::default(), "{moves:?}");
    Ok(())
}

async fn records_are_deleted(kafka: &mut KafkaConnection) -> Result<()> {
    create(kafka, new_topic("trimmed", &[])).await?;
    append(kafka, "trimmed", Batch::of(9).done()).await?;
    for (version, offset, start) in [(0, 4, 4), (1, 2, 4), (2, -1, 9)] {
        let result = delete_records(kafka, version, "trimmed", offset).await?;
        ensure!((result.error_code.code(), result.low_watermark) == (0, start), "{result:?}");
        ensure!(list_offset(kafka, "trimmed", -2).await?.offset == start);
    }
    let fetched = fetch(kafka, fetch_request("trimmed", 8)).await?;
    ensure!(fetched.error_code == KafkaError::OffsetOutOfRange, "{fetched:?}");
    Ok(())
}
