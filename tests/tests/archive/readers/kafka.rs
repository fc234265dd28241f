//! Reads on the Kafka port. They repeat only the errors after which a client keeps its position.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{ApiVersionsRequest, FetchRequest};
use quipu_types::record::{BatchHeader, HEADER_BYTES};

use super::history::{EVENTS, IDEMPOTENT, idempotent_request, timestamp};
use super::scene::{Lines, Source, rack};
use crate::kafka::requests::{fetch, fetch_request, list_offset, produce};

const UNCOMMITTED: i8 = 0;
const COMMITTED: i8 = 1;
const LATEST: i64 = -1;
const MAX_TIMESTAMP: i64 = -3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRIABLE: [KafkaError; 4] = [
    KafkaError::OffsetNotAvailable,
    KafkaError::KafkaStorageError,
    KafkaError::NotLeaderOrFollower,
    KafkaError::RequestTimedOut,
];

async fn retry<T>(
    mut call: impl AsyncFnMut() -> Result<T>,
    code: fn(&T) -> KafkaError,
) -> Result<T> {
    loop {
        let response = call().await?;
        if !RETRIABLE.contains(&code(&response)) {
            return Ok(response);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

pub(super) async fn committed(source: Source<'_>) -> Result<Lines> {
    let leader = source.scene.leader(source.topic).await?;
    fetch_all(source, leader, COMMITTED).await
}

pub(super) async fn uncommitted(source: Source<'_>) -> Result<Lines> {
    let leader = source.scene.leader(source.topic).await?;
    fetch_all(source, leader, UNCOMMITTED).await
}

pub(super) async fn follower(source: Source<'_>) -> Result<Lines> {
    let leader = source.scene.leader(source.topic).await?;
    fetch_all(source, leader % 3 + 1, COMMITTED).await
}

/// The batches that a node returns to a Java client in its rack.
async fn fetch_all(source: Source<'_>, node: u64, isolation_level: i8) -> Result<Lines> {
    let leader = source.scene.leader(source.topic).await?;
    let end =
        list_offset(&mut source.scene.kafka(leader).await?, source.topic, LATEST).await?.offset;

    let mut kafka = source.scene.kafka(node).await?;
    let client_software_name = "apache-kafka-java".to_owned();
    let client_software_version = "4.0.0".to_owned();
    kafka.call(4, ApiVersionsRequest { client_software_name, client_software_version }).await?;

    let mut offset = 0;
    let mut lines = Lines::new();
    while offset < end {
        let rack_id = rack(node);
        let request =
            FetchRequest { rack_id, isolation_level, ..fetch_request(source.topic, offset) };
        let fetched =
            retry(async || fetch(&mut kafka, request.clone()).await, |it| it.error_code).await?;
        ensure!(fetched.error_code == KafkaError::None, "{fetched:?}");
        ensure!(fetched.log_start_offset == 0, "the log starts at {}", fetched.log_start_offset);

        let mut rest = Bytes::from(fetched.records.0.concat());
        while let Some(header) = BatchHeader::decode(&rest) {
            let length = BatchHeader::LENGTH_PREFIX_BYTES + usize::try_from(header.batch_length)?;
            // The twin's batches have other producers and leader epochs.
            let records = rest.split_to(length).slice(HEADER_BYTES..);
            if !header.is_control() && !records.is_empty() {
                lines.push(format!("{} {records:?}", header.base_offset));
            }
            offset = header.end_offset().get().cast_signed();
        }
    }
    Ok(lines)
}

pub(super) async fn lookups(source: Source<'_>) -> Result<Lines> {
    let Source { scene, topic, .. } = source;
    let mut kafka = scene.kafka(scene.leader(topic).await?).await?;
    // One of them is later than every event, and earlier than the markers.
    let between_events = (0..EVENTS).map(|number| timestamp(scene, number).get() + 1);

    let mut lines = Lines::new();
    for at in [MAX_TIMESTAMP].into_iter().chain(between_events) {
        let found =
            retry(async || list_offset(&mut kafka, topic, at).await, |it| it.error_code).await?;
        ensure!(found.error_code == KafkaError::None, "{found:?}");
        lines.push(format!("{at}: offset {} at {}", found.offset, found.timestamp));
    }
    Ok(lines)
}

/// Repeats a stored batch, and then sends other records with its sequence number.
pub(super) async fn duplicate(source: Source<'_>) -> Result<Lines> {
    let Source { scene, topic, .. } = source;
    let mut kafka = scene.kafka(scene.leader(topic).await?).await?;

    let mut lines = Lines::new();
    for (numbers, is_retry) in [(IDEMPOTENT, true), (0..IDEMPOTENT.start, false)] {
        let request = idempotent_request(scene, topic, numbers);
        let stored =
            retry(async || produce(&mut kafka, request.clone()).await, |it| it.error_code).await?;
        ensure!((stored.error_code == KafkaError::None) == is_retry, "{stored:?}");
        lines.push(format!("{:?} at {}", stored.error_code, stored.base_offset));
    }
    Ok(lines)
}
