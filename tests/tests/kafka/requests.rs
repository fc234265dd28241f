//! Valid Kafka requests for partition 0 of a topic, which tests send as they are or with a defect.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_testkit::KafkaConnection;
use quipu_types::record::ValidatedBatch;

pub(crate) fn produce_request(topic: &str, records: Option<Vec<u8>>) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index: 0, records: records.map(Bytes::from) }];
    let topic_data = vec![TopicProduceData { name: topic.to_owned(), partition_data }];
    ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data, ..Default::default() }
}

/// Sends a request with one batch, and returns the result of that batch.
pub(crate) async fn produce(
    kafka: &mut KafkaConnection,
    request: ProduceRequest,
) -> Result<PartitionProduceResponse> {
    let mut topic = kafka.call(11, request).await?.responses.pop().context("no topic")?;
    topic.partition_responses.pop().context("no partition")
}

/// Stores a batch, and returns its offset.
pub(crate) async fn append(
    kafka: &mut KafkaConnection,
    topic: &str,
    batch: Vec<u8>,
) -> Result<i64> {
    let stored = produce(kafka, produce_request(topic, Some(batch))).await?;
    ensure!(stored.error_code == KafkaError::None, "{stored:?}");
    Ok(stored.base_offset)
}

/// A fetch that does not wait, with the limits of the Java client.
pub(crate) fn fetch_request(topic: &str, fetch_offset: i64) -> FetchRequest {
    let partition =
        FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic =
        FetchTopic { topic: topic.to_owned(), partitions: vec![partition], ..Default::default() };
    FetchRequest { min_bytes: 1, max_bytes: 50 << 20, topics: vec![topic], ..Default::default() }
}

/// Sends a fetch for one partition by topic name, and returns the result of that partition.
pub(crate) async fn fetch(
    kafka: &mut KafkaConnection,
    request: FetchRequest,
) -> Result<PartitionData> {
    let mut topic = kafka.call(12, request).await?.responses.pop().context("no topic")?;
    topic.partitions.pop().context("no partition")
}

/// The batches of a fetched partition, with verified checksums.
pub(crate) fn batches(partition: &PartitionData) -> Result<Vec<ValidatedBatch>> {
    ensure!(partition.error_code == KafkaError::None, "{partition:?}");
    let (mut bytes, mut batches) = (Bytes::from(partition.records.0.concat()), Vec::new());
    while !bytes.is_empty() {
        batches.push(ValidatedBatch::split_first(&mut bytes)?);
    }
    Ok(batches)
}

/// Looks up an offset. `timestamp` is -1 for the end, -2 for the start and -3 for the largest.
pub(crate) async fn list_offset(
    kafka: &mut KafkaConnection,
    topic: &str,
    timestamp: i64,
) -> Result<ListOffsetsPartitionResponse> {
    let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic.to_owned(), partitions }];
    let response = kafka.call(11, ListOffsetsRequest { topics, ..Default::default() }).await;
    response?.topics.pop().and_then(|mut topic| topic.partitions.pop()).context("no partition")
}

/// Requests topics by name, and allows the node to create them.
pub(crate) fn metadata_request(
    names: impl IntoIterator<Item = impl Into<String>>,
) -> MetadataRequest {
    let topic = |name: String| MetadataRequestTopic { name: Some(name), ..Default::default() };
    let topics = Some(names.into_iter().map(Into::into).map(topic).collect());
    MetadataRequest { topics, ..Default::default() }
}

/// A topic with the default numbers of partitions and replicas.
pub(crate) fn new_topic(name: &str, configs: &[(&str, &str)]) -> CreatableTopic {
    let config = |&(name, value): &(&str, &str)| CreatableTopicConfig {
        name: name.to_owned(),
        value: Some(value.to_owned()),
    };
    CreatableTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        configs: configs.iter().map(config).collect(),
        ..Default::default()
    }
}

/// Creates a topic, and returns its description.
pub(crate) async fn create(
    kafka: &mut KafkaConnection,
    topic: CreatableTopic,
) -> Result<CreatableTopicResult> {
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let created = kafka.call(7, request).await?.topics.pop().context("no topic")?;
    ensure!(created.error_code == KafkaError::None, "{created:?}");
    Ok(created)
}

/// All settings of a topic, by their Kafka names.
pub(crate) async fn settings(
    kafka: &mut KafkaConnection,
    topic: &str,
) -> Result<BTreeMap<String, String>> {
    let resource_name = topic.to_owned();
    let resources =
        vec![DescribeConfigsResource { resource_type: 2, resource_name, configuration_keys: None }];
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let result = kafka.call(4, request).await?.results.pop().context("no topic")?;
    ensure!(result.error_code == KafkaError::None, "{result:?}");
    Ok(result.configs.into_iter().map(|it| (it.name, it.value.unwrap_or_default())).collect())
}

/// Changes of a topic's settings, each with a name, an operation and a value.
pub(crate) fn change(
    topic: &str,
    configs: &[(&str, i8, Option<&str>)],
) -> IncrementalAlterConfigsResource {
    let configs = configs.iter().map(|&(name, config_operation, value)| {
        let (name, value) = (name.to_owned(), value.map(str::to_owned));
        IncrementalAlterableConfig { name, config_operation, value }
    });
    let (resource_name, configs) = (topic.to_owned(), configs.collect());
    IncrementalAlterConfigsResource { resource_type: 2, resource_name, configs }
}

/// Deletes the records before `offset`, and returns the result of the partition.
pub(crate) async fn delete_records(
    kafka: &mut KafkaConnection,
    version: i16,
    topic: &str,
    offset: i64,
) -> Result<DeleteRecordsPartitionResult> {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: topic.to_owned(), partitions }];
    let response = kafka.call(version, DeleteRecordsRequest { topics, timeout_ms: 60_000 }).await;
    response?.topics.pop().and_then(|mut topic| topic.partitions.pop()).context("no partition")
}
