//! Invalid topic names, counts and settings.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_testkit::{KafkaConnection, until};

use super::{Bench, TOPIC, WAIT};
use crate::kafka::requests::*;

async fn topic_count(kafka: &mut KafkaConnection) -> Result<usize> {
    Ok(kafka.call(12, MetadataRequest { topics: None, ..Default::default() }).await?.topics.len())
}

#[tokio::test]
async fn an_invalid_topic_gets_kafkas_code_and_is_not_created() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    let names = ["", "..", "a/b", &"x".repeat(250), "__consumer_offsets"];
    let topics = kafka.call(12, metadata_request(names)).await?.topics;
    ensure!(topics.iter().map(|topic| topic.error_code.code()).eq([17; 5]), "{topics:?}");

    let plain = |name| new_topic(name, &[]);
    let assignments = |replicas: [usize; 2]| {
        let assignment = |(partition_index, count)| CreatableReplicaAssignment {
            partition_index,
            broker_ids: vec![1; count],
        };
        (0..).zip(replicas).map(assignment).collect()
    };
    let mut cases = Vec::from(names.map(|name| (plain(name), 17)));
    cases.extend([
        (plain(TOPIC), 36),
        (CreatableTopic { num_partitions: 0, ..plain("none") }, 37),
        (CreatableTopic { num_partitions: i32::MAX, ..plain("many") }, 37),
        (CreatableTopic { replication_factor: 0, ..plain("zero") }, 38),
        (CreatableTopic { replication_factor: 3, ..plain("three") }, 38),
        (CreatableTopic { replication_factor: 100, ..plain("hundred") }, 38),
        (CreatableTopic { assignments: assignments([1, 2]), ..plain("uneven") }, 39),
        (
            CreatableTopic { assignments: assignments([1, 1]), num_partitions: 2, ..plain("both") },
            42,
        ),
        (plain("twice"), 42),
        (plain("twice"), 42),
        (new_topic("key", &[("retension.ms", "1")]), 40),
        (new_topic("value", &[("cleanup.policy", "never")]), 40),
    ]);
    let topics = cases.iter().map(|(topic, _)| topic.clone()).collect();
    let results = kafka.call(7, CreateTopicsRequest { topics, ..Default::default() }).await?.topics;
    ensure!(results.len() == cases.len());
    for (result, (topic, code)) in results.iter().zip(&cases) {
        ensure!((&result.name, result.error_code.code()) == (&topic.name, *code), "{result:?}");
        ensure!(result.error_message.is_some(), "{result:?}");
    }
    let topics = vec![plain("validated")];
    let dry_run = CreateTopicsRequest { topics, validate_only: true, ..Default::default() };
    ensure!(kafka.call(7, dry_run).await?.topics[0].error_code == KafkaError::None);

    let topic_names = ["missing", "a/b", TOPIC, TOPIC].map(str::to_owned).into();
    let deleted = kafka.call(5, DeleteTopicsRequest { topic_names, ..Default::default() }).await?;
    let codes = deleted.responses.iter().map(|topic| topic.error_code.code());
    ensure!(codes.eq([3, 17, 42, 42]), "{deleted:?}");
    ensure!(topic_count(&mut kafka).await? == 1);
    bench.finish().await
}

#[tokio::test]
async fn one_metadata_request_creates_at_most_100_topics_and_only_if_allowed() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    let topics = kafka.call(12, metadata_request([TOPIC; 10_000])).await?.topics;
    ensure!(topics.len() == 1, "a repeated name is described {} times", topics.len());

    let request = metadata_request((0..10_000).map(|number| format!("topic-{number}")));
    let forbidden = MetadataRequest { allow_auto_topic_creation: false, ..request.clone() };
    let topics = kafka.call(12, forbidden).await?.topics;
    ensure!(topics.iter().map(|topic| topic.error_code.code()).eq([3; 10_000]));
    ensure!(topic_count(&mut kafka).await? == 1);

    let topics = kafka.call(12, request).await?.topics;
    ensure!(topics[100..].iter().map(|topic| topic.error_code.code()).eq([5; 9_900]));
    let count = until("a created topic", WAIT, async || {
        let count = topic_count(&mut bench.connect().await?).await?;
        ensure!(count > 1, "there is none");
        Ok(count)
    });
    ensure!(count.await? <= 101);
    bench.finish().await
}
