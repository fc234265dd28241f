//! Fetch: returns stored batches. Only compacted batches and those of restored topics are copied.
//!
//! The leader epochs in a request count only for restored topics. The port reports none for other
//! topics, and librdkafka then sends 0.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use quipu_broker::Lineage;
use quipu_broker::fetch::{
    FetchCommand, FetchPermit, FetchPosition, FetchQuota, Fetched, FetchedBatches,
};
use quipu_kafka_wire::api::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchableTopicResponse, PartitionData,
};
use quipu_kafka_wire::{KafkaError, Records, has_gaps, remove_gaps, with_epoch};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::record::Codec;
use quipu_types::{ErrorCode, Offset, TopicId, limits};
use tokio::sync::Semaphore;

use super::call::{Call, isolation, partition_index, wire_offset};
use super::epochs;

/// The first version whose clients can decompress Zstandard (KIP-110).
const ZSTD_VERSION: i16 = 10;
/// The first version that identifies topics by id (KIP-516).
const TOPIC_ID_VERSION: i16 = 13;
/// The decompressed size of compacted batches after which a response rewrites no more of them.
const REWRITTEN_BYTES_MAX: usize = 16 << 20;

/// Limits the number of responses that are rewritten at a time, and thereby their memory and their
/// share of the blocking pool.
static REWRITES: Semaphore = Semaphore::const_new(2);

/// The result for one partition.
type Batches = Result<FetchedBatches, KafkaError>;

/// Handles a request. Sizes and waits outside their limits are clamped.
///
/// The response lists each requested partition once, in request order. The Java client discards a
/// response that omits one.
pub(super) async fn handle(
    call: &Call<'_>,
    quota: &FetchQuota,
    mut request: FetchRequest,
    sends_epochs: bool,
) -> (FetchResponse, FetchPermit) {
    // Any other epoch continues a fetch session, and the port never creates one.
    if !matches!(request.session_epoch, -1 | 0) {
        let error_code = KafkaError::FetchSessionIdNotFound;
        return (FetchResponse { error_code, ..Default::default() }, FetchPermit::default());
    }

    deduplicate(&mut request.topics);
    let ids = topic_ids(call, &request.topics).await;

    // A client must learn of an error immediately.
    let may_wait = request.min_bytes > 0 && ids.iter().all(Result::is_ok);
    let wait_ms = if may_wait { request.max_wait_ms } else { 0 };
    let wait_ms = u32::try_from(wait_ms).unwrap_or(0).min(limits::FETCH_WAIT_MS_MAX);
    let command = FetchCommand {
        positions: positions(&request.topics, &ids),
        bytes_min: bytes(request.min_bytes),
        bytes_max: bytes(request.max_bytes),
        deadline: Deadline::after(call.caller.clock(), Duration::from_millis(wait_ms.into())),
        // Kafka clients rotate their partitions themselves (KIP-74).
        first: 0,
        share: quota.clone(),
        lists_all: true,
        waits_for_records: true,
        isolation: isolation(request.isolation_level),
    };
    let Fetched { partitions, permit } = call.caller.fetch(command).await;

    // Without an error, a consumer would keep waiting here while a new leader has records.
    let is_isolated = call.caller.broker().is_isolated();
    let results = partitions.into_iter().map(|partition| match partition.result {
        Ok(fetched) if is_isolated && fetched.batches.is_empty() => {
            Err(call.fail_with(ErrorCode::LeaderUnknown))
        }
        result => result.map_err(|error| call.fail(&error)),
    });
    let mut results = without_gaps(call, results.collect()).await.into_iter();

    let responses = request.topics.into_iter().zip(ids).map(|(topic, id)| {
        let lineage = id.ok().and_then(|id| call.caller.broker().lineage(&id));
        let partitions = topic.partitions.iter().map(|partition| {
            let mut result = id.and_then(|_| results.next().expect("one result per position"));
            if let Some(lineage) = &lineage {
                result = of_restored(call, lineage, partition, sends_epochs, result);
            }
            partition_data(partition.partition, result)
        });
        let partitions = partitions.collect();
        FetchableTopicResponse { topic: topic.topic, topic_id: topic.topic_id, partitions }
    });
    (FetchResponse { responses: responses.collect(), ..Default::default() }, permit)
}

/// Gives the batches their topic's epoch, or rejects a position from before the restore.
fn of_restored(
    call: &Call<'_>,
    lineage: &Lineage,
    partition: &FetchPartition,
    sends_epochs: bool,
    result: Batches,
) -> Batches {
    // After `OffsetOutOfRange`, a consumer would continue at the end.
    let moves_consumer = matches!(result, Ok(_) | Err(KafkaError::OffsetOutOfRange));
    if moves_consumer && epochs::is_fenced(lineage, partition, sends_epochs) {
        return Err(call.fail_with(ErrorCode::FencedEpoch));
    }

    let mut fetched = result?;
    for batch in &mut fetched.batches {
        *batch = with_epoch(batch, lineage.epoch());
    }
    Ok(fetched)
}

/// Keeps only the first position of a partition that is listed more than once.
fn deduplicate(topics: &mut Vec<FetchTopic>) {
    let mut seen: HashMap<_, HashSet<i32>> = HashMap::new();
    for FetchTopic { topic, topic_id, partitions } in topics.iter_mut() {
        let seen = seen.entry((topic.as_str(), *topic_id)).or_default();
        partitions.retain(|partition| seen.insert(partition.partition));
    }
    topics.retain(|topic| !topic.partitions.is_empty());
}

async fn topic_ids(call: &Call<'_>, topics: &[FetchTopic]) -> Vec<Result<TopicId, KafkaError>> {
    if call.version >= TOPIC_ID_VERSION {
        return topics.iter().map(|topic| Ok(TopicId::new(topic.topic_id))).collect();
    }
    let names: Vec<&str> = topics.iter().map(|topic| topic.topic.as_str()).collect();
    let found = call.caller.topics_named(names, call.deadline(0)).await.into_iter();
    let ids = found.map(|topic| match topic {
        Ok(topic)
            if call.version < ZSTD_VERSION && topic.config.compression == Some(Codec::Zstd) =>
        {
            Err(call.fail_with(ErrorCode::UnsupportedCodec))
        }
        Ok(topic) => Ok(topic.id),
        Err(error) => Err(call.fail(&error)),
    });
    ids.collect()
}

fn positions(topics: &[FetchTopic], ids: &[Result<TopicId, KafkaError>]) -> Vec<FetchPosition> {
    let mut positions = Vec::new();
    for (topic, id) in topics.iter().zip(ids) {
        let Ok(id) = id else { continue };
        positions.extend(topic.partitions.iter().map(|partition| FetchPosition {
            topic: *id,
            partition: partition_index(partition.partition),
            // A negative offset becomes one above every high watermark.
            offset: Offset::new(partition.fetch_offset.cast_unsigned()),
            bytes_max: bytes(partition.partition_max_bytes),
            wants_previous_checksum: false,
        }));
    }
    positions
}

fn bytes(count: i32) -> usize {
    usize::try_from(count).unwrap_or(0)
}

fn partition_data(partition_index: i32, result: Batches) -> PartitionData {
    match result {
        Ok(FetchedBatches { progress, last_stable, batches, .. }) => PartitionData {
            partition_index,
            high_watermark: wire_offset(progress.high_watermark()),
            // The list of aborted transactions stays empty, because their records were removed.
            last_stable_offset: wire_offset(last_stable),
            log_start_offset: wire_offset(progress.log_start()),
            records: Records(batches),
            ..Default::default()
        },
        Err(error_code) => {
            PartitionData { partition_index, error_code, high_watermark: -1, ..Default::default() }
        }
    }
}

/// Removes the gaps of compacted batches. That takes milliseconds, so it runs on the blocking pool.
async fn without_gaps(call: &Call<'_>, mut results: Vec<Batches>) -> Vec<Batches> {
    if !results.iter().flatten().any(|fetched| has_gaps(&fetched.batches)) {
        return results;
    }

    let count = results.len();
    let turn = REWRITES.acquire().await.expect("it is never closed");
    let rewriting = run_blocking(move || {
        // The job continues if its client disconnects.
        let _turn = turn;
        let mut budget = REWRITTEN_BYTES_MAX;
        for result in &mut results {
            let Ok(fetched) = result else { continue };
            match remove_gaps(&fetched.batches, &mut budget) {
                Ok(batches) => fetched.batches = batches,
                Err(error) => {
                    tracing::warn!(%error, "cannot send a batch to a Kafka client");
                    *result = Err(KafkaError::KafkaStorageError);
                }
            }
        }
        results
    });

    let stopping = |_| (0..count).map(|_| Err(call.fail_with(ErrorCode::Stopping))).collect();
    rewriting.await.unwrap_or_else(stopping)
}
