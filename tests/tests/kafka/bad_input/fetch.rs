//! Fetch and ListOffsets requests with values out of bounds.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use tokio::time::Instant;

use super::{Bench, TOPIC};
use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::*;

/// A fetch that waits as long as the node allows.
fn waiting(offset: i64) -> FetchRequest {
    FetchRequest { max_wait_ms: i32::MAX, ..fetch_request(TOPIC, offset) }
}

#[tokio::test]
async fn sizes_are_clamped_and_offsets_outside_the_log_are_rejected() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    for _ in 0..3 {
        append(&mut kafka, TOPIC, Batch::of(3).done()).await?;
    }
    let two = 2 * i32::try_from(Batch::of(3).len())?;
    let mut no_partition_bytes = waiting(0);
    no_partition_bytes.topics[0].partitions[0].partition_max_bytes = -1;
    let begun = Instant::now();
    for (name, request, expected) in [
        ("max_bytes 0", FetchRequest { max_bytes: 0, ..waiting(0) }, &[0][..]),
        ("max_bytes -1", FetchRequest { max_bytes: -1, ..waiting(0) }, &[0]),
        ("partition_max_bytes -1", no_partition_bytes, &[0]),
        (
            "min above max",
            FetchRequest { min_bytes: i32::MAX, max_bytes: two, ..waiting(3) },
            &[3, 6],
        ),
        ("min_bytes 0 at the end", FetchRequest { min_bytes: 0, ..waiting(9) }, &[]),
        ("max_wait -1 at the end", FetchRequest { max_wait_ms: -1, ..waiting(9) }, &[]),
        ("offset inside a batch", waiting(4), &[3, 6]),
    ] {
        let batches = batches(&fetch(&mut kafka, request).await?)?;
        let offsets: Vec<u64> = batches.iter().map(|it| it.header().base_offset.get()).collect();
        ensure!(offsets == expected, "{name}: {offsets:?}");
    }
    for offset in [-1, i64::MIN, 10] {
        let partition = fetch(&mut kafka, waiting(offset)).await?;
        ensure!(partition.error_code == KafkaError::OffsetOutOfRange, "{offset}: {partition:?}");
    }
    let nil_id = &kafka.call(13, waiting(0)).await?.responses[0].partitions[0];
    ensure!(nil_id.error_code == KafkaError::UnknownTopicId, "{nil_id:?}");
    let session = kafka.call(12, FetchRequest { session_id: 5, session_epoch: 1, ..waiting(0) });
    ensure!(session.await?.error_code == KafkaError::FetchSessionIdNotFound);
    ensure!(begun.elapsed().as_secs() < 30, "a fetch waited for max_wait");

    for (topic, timestamp, expected) in [
        (TOPIC, -7, KafkaError::UnsupportedVersion),
        ("missing", -1, KafkaError::UnknownTopicOrPartition),
        ("a/b", -1, KafkaError::UnknownTopicOrPartition),
    ] {
        let found = list_offset(&mut kafka, topic, timestamp).await?;
        ensure!((found.error_code, found.offset) == (expected, -1), "{found:?}");
    }
    bench.finish().await
}

#[tokio::test]
async fn a_fetch_of_50_000_partitions_lists_each_once_in_order() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    let mut request = waiting(0);
    let listed = (0..50_000).rev().chain([0, 7]);
    request.topics[0].partitions =
        listed.map(|partition| FetchPartition { partition, ..Default::default() }).collect();
    request.topics.insert(0, fetch_request("missing", 0).topics.remove(0));
    let response = kafka.call(12, request).await?;
    let results = response.responses.iter().flat_map(|topic| &topic.partitions);
    let results = results.map(|it| (it.partition_index, it.error_code.code()));
    let unknown = (1..50_000).rev().map(|index| (index, 3));
    ensure!(results.eq([(0, 3)].into_iter().chain(unknown).chain([(0, 0)])));
    bench.finish().await
}

#[tokio::test]
async fn a_long_poll_ends_with_new_records_or_with_its_connection() -> Result<()> {
    let mut bench = Bench::start().await?;
    let (mut kafka, mut gone) = (bench.connect().await?, bench.connect().await?);
    let begun = Instant::now();
    let id = kafka.send(12, &waiting(0)).await?;
    gone.send(12, &waiting(0)).await?;
    gone.finish().await?;
    gone.closed().await?;
    append(&mut bench.bystander, TOPIC, Batch::of(1).done()).await?;
    let response = kafka.receive::<FetchRequest>(12, id).await?;
    ensure!(batches(&response.responses[0].partitions[0])?.len() == 1);
    ensure!(begun.elapsed().as_secs() < 30, "a fetch waited for max_wait");
    bench.finish().await
}

#[tokio::test]
#[ignore = "long: waits for the longest fetch, 30 s"]
async fn a_fetch_waits_for_at_most_30_seconds() -> Result<()> {
    let bench = Bench::start().await?;
    let begun = Instant::now();
    let partition = fetch(&mut bench.connect().await?, waiting(0)).await?;
    ensure!(batches(&partition)?.is_empty());
    ensure!((30..45).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
    bench.finish().await
}
