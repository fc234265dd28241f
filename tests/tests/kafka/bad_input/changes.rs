//! Invalid requests to add partitions, change settings or delete records.

use anyhow::{Result, ensure};
use quipu_kafka_wire::api::*;
use quipu_testkit::KafkaConnection;

use super::{Bench, TOPIC};
use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::*;

#[tokio::test]
async fn an_invalid_change_of_a_topic_gets_kafkas_code_and_changes_nothing() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    invalid_partitions(&mut kafka).await?;
    invalid_settings(&mut kafka).await?;
    invalid_deletions(&mut kafka).await?;
    bench.finish().await
}

async fn invalid_partitions(kafka: &mut KafkaConnection) -> Result<()> {
    let topic = |name: &str, count, replicas: &[usize]| {
        let assignment = |count: &usize| CreatePartitionsAssignment { broker_ids: vec![1; *count] };
        let assignments = Some(replicas.iter().map(assignment).collect());
        CreatePartitionsTopic { name: name.to_owned(), count, assignments }
    };
    let mut cases =
        Vec::from([1, 0, -1, i32::MAX].map(|count| (vec![topic(TOPIC, count, &[])], 37)));
    cases.extend([
        (vec![topic("missing", 2, &[])], 3),
        (vec![topic("a/b", 2, &[])], 17),
        (vec![topic(TOPIC, 3, &[1])], 39),
        (vec![topic(TOPIC, 2, &[2])], 39),
        (vec![topic(TOPIC, 2, &[]), topic(TOPIC, 3, &[])], 42),
    ]);
    for (topics, code) in cases {
        let expected = vec![(code, true); topics.len()];
        let request = CreatePartitionsRequest { topics, ..Default::default() };
        let results = kafka.call(3, request).await?.results;
        let found = results.iter().map(|it| (it.error_code.code(), it.error_message.is_some()));
        ensure!(found.eq(expected), "{results:?} instead of {code}");
    }
    ensure!(kafka.call(12, metadata_request([TOPIC])).await?.topics[0].partitions.len() == 1);
    Ok(())
}

async fn invalid_settings(kafka: &mut KafkaConnection) -> Result<()> {
    let before = settings(kafka, TOPIC).await?;
    let valid = ("segment.ms", 0, Some("60000"));
    let with = |invalid| vec![change(TOPIC, &[valid, invalid])];
    let crossed_lags =
        [("min.compaction.lag.ms", 0, Some("9000")), ("max.compaction.lag.ms", 0, Some("8000"))];
    let of_type = |resource_type| {
        vec![IncrementalAlterConfigsResource { resource_type, ..change("1", &[valid]) }]
    };
    for (resources, code, message) in [
        (with(("retension.ms", 0, Some("1"))), 40, "did you mean \"retention.ms\""),
        (with(("retension.ms", 1, None)), 40, "did you mean \"retention.ms\""),
        (with(("retention.ms", 0, None)), 40, "has no value"),
        (with(("retention.ms", 0, Some("7d"))), 40, "whole number"),
        (with(("retention.ms", 2, Some("1"))), 40, "is not a list"),
        (with(("cleanup.policy", 2, Some("never"))), 40, "write delete, compact"),
        (with(("compression.type", 0, Some("nonsense"))), 40, "write one of producer, "),
        (with(("min.insync.replicas", 0, Some("0"))), 40, "write 1 or more"),
        (vec![change(TOPIC, &crossed_lags)], 40, "at most max.compaction.lag.ms"),
        (with(("retention.ms", 4, Some("1"))), 42, "operation 4"),
        (with(valid), 42, "more than once"),
        (vec![change(TOPIC, &[valid]); 2], 42, "more than once"),
        (vec![change("missing", &[valid])], 3, "does not exist"),
        (vec![change("a/b", &[valid])], 17, ""),
        (of_type(4), 42, "broker settings cannot be changed"),
        (of_type(8), 42, "resource type 8"),
    ] {
        let count = resources.len();
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        let results = kafka.call(1, request).await?.responses;
        ensure!(results.len() == count, "{results:?}");
        for result in results {
            let explains = result.error_message.as_ref().is_some_and(|it| it.contains(message));
            ensure!(result.error_code.code() == code && explains, "{message}: {result:?}");
        }
    }
    ensure!(settings(kafka, TOPIC).await? == before);
    Ok(())
}

async fn invalid_deletions(kafka: &mut KafkaConnection) -> Result<()> {
    append(kafka, TOPIC, Batch::of(3).done()).await?;
    let topic = |name: &str, partitions: &[(i32, i64)]| {
        let partitions = partitions.iter();
        let partitions = partitions
            .map(|&(partition_index, offset)| DeleteRecordsPartition { partition_index, offset });
        DeleteRecordsTopic { name: name.to_owned(), partitions: partitions.collect() }
    };
    let topics = vec![
        topic("missing", &[(0, -1)]),
        topic(TOPIC, &[(0, 4), (0, -2), (1, -1), (-1, -1), (0, 0)]),
        topic("a/b", &[(0, -1)]),
    ];
    let response = kafka.call(2, DeleteRecordsRequest { topics, timeout_ms: 60_000 }).await?;
    let results = response.topics.iter().flat_map(|topic| &topic.partitions);
    let results = results.map(|it| (it.error_code.code(), it.low_watermark));
    let expected = [(3, -1), (1, -1), (1, -1), (3, -1), (3, -1), (0, 0), (3, -1)];
    ensure!(results.eq(expected), "{response:?}");
    ensure!(list_offset(kafka, TOPIC, -2).await?.offset == 0);
    Ok(())
}
