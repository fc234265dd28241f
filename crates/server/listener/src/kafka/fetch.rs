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
use quipu_kafka_wire::{KafkaError, MarkerHandling, Records, has_gaps, remove_gaps, with_epoch};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::record::Codec;
use quipu_types::{ErrorCode, Offset, TopicId, limits};
use tokio::sync::Semaphore;

use super::call::{Call, NO_NODE, NO_OFFSET, broker_id, isolation, partition_index, wire_offset};
use super::client_profile::ClientProfile;
use super::{epochs, racks};

/// The first version whose clients can decompress Zstandard (KIP-110).
const ZSTD_VERSION: i16 = 10;
/// The first version that identifies topics by id (KIP-516).
const TOPIC_ID_VERSION: i16 = 13;
/// The session epochs of a request that uses no fetch session, and of one that asks for a new one.
const NO_SESSION: i32 = -1;
const NEW_SESSION: i32 = 0;
/// The budget of one response for rewriting compacted batches without their gaps, in decompressed
/// bytes. Once it is spent, a partition's batches end before the next one with gaps, and the client
/// fetches the rest later.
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
    client: ClientProfile,
) -> (FetchResponse, FetchPermit) {
    // Any other epoch continues a fetch session, and the port never creates one.
    if !matches!(request.session_epoch, NO_SESSION | NEW_SESSION) {
        let error_code = KafkaError::FetchSessionIdNotFound;
        return (FetchResponse { error_code, ..Default::default() }, FetchPermit::default());
    }

    deduplicate(&mut request.topics);
    let ids = topic_ids(call, &request.topics).await;

    // A client must learn of an error immediately.
    let may_wait = request.min_bytes > 0 && ids.iter().all(Result::is_ok);
    let wait_ms = if may_wait {
        u32::try_from(request.max_wait_ms).unwrap_or(0).min(limits::FETCH_WAIT_MS_MAX)
    } else {
        0
    };
    let markers = client.marker_handling(call.version);
    let command = FetchCommand {
        positions: positions(&request.topics, &ids),
        bytes_min: byte_count(request.min_bytes),
        bytes_max: byte_count(request.max_bytes),
        deadline: Deadline::after(call.caller.clock(), Duration::from_millis(wait_ms.into())),
        // Kafka clients rotate their partitions themselves (KIP-74).
        first: 0,
        quota: quota.clone(),
        lists_all: true,
        // kafka-go advances past removed records only if the response arrives before its wait ends.
        waits_for_records: markers == MarkerHandling::Skips,
        isolation: isolation(request.isolation_level),
        rack_nodes: racks::nodes(call, &request, client.may_read_followers),
    };
    let offsets = command.positions.iter().map(|position| position.offset).collect();
    let Fetched { partitions, permit } = call.caller.fetch(command).await;

    // On an isolated node, an empty result becomes an error. The consumer would otherwise keep
    // waiting here while a new leader has records.
    let is_isolated = call.caller.broker().is_isolated();
    let stored_results = partitions.into_iter().map(|partition| match partition.result {
        Ok(fetched) if is_isolated && fetched.batches.is_empty() => {
            Err(call.record_code(ErrorCode::LeaderUnknown))
        }
        result => result.map_err(|error| call.record_error(&error)),
    });
    let mut results =
        without_gaps(call, stored_results.collect(), offsets, markers).await.into_iter();

    let mut responses = Vec::with_capacity(request.topics.len());
    for (topic, id) in request.topics.into_iter().zip(ids) {
        let lineage = id.ok().and_then(|id| call.caller.broker().lineage(&id));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            // Only the partitions of a topic with an id were fetched.
            let mut result = match id {
                Ok(_) => results.next().expect("one result per position"),
                Err(error_code) => Err(error_code),
            };
            if let Some(lineage) = &lineage {
                result = apply_lineage(call, lineage, partition, client.sends_epochs, result);
            }
            partitions.push(partition_data(partition.partition, result));
        }
        responses.push(FetchableTopicResponse {
            topic: topic.topic,
            topic_id: topic.topic_id,
            partitions,
        });
    }
    (FetchResponse { responses, ..Default::default() }, permit)
}

/// Gives the batches their topic's epoch, or rejects a position from before the restore.
fn apply_lineage(
    call: &Call<'_>,
    lineage: &Lineage,
    partition: &FetchPartition,
    sends_epochs: bool,
    result: Batches,
) -> Batches {
    // Fencing also replaces `OffsetOutOfRange`, after which a consumer could reset its position to
    // the end instead of returning to the backup point.
    let moves_consumer = matches!(result, Ok(_) | Err(KafkaError::OffsetOutOfRange));
    if moves_consumer && epochs::is_fenced(lineage, partition, sends_epochs) {
        return Err(call.record_code(ErrorCode::FencedEpoch));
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
        let seen_partitions = seen.entry((topic.as_str(), *topic_id)).or_default();
        partitions.retain(|partition| seen_partitions.insert(partition.partition));
    }
    topics.retain(|topic| !topic.partitions.is_empty());
}

async fn topic_ids(call: &Call<'_>, topics: &[FetchTopic]) -> Vec<Result<TopicId, KafkaError>> {
    if call.version >= TOPIC_ID_VERSION {
        return topics.iter().map(|topic| Ok(TopicId::new(topic.topic_id))).collect();
    }

    let names: Vec<&str> = topics.iter().map(|topic| topic.topic.as_str()).collect();
    let lacks_zstd = call.version < ZSTD_VERSION;
    let mut ids = Vec::with_capacity(topics.len());
    for lookup in call.caller.topics_named(names, call.default_deadline()).await {
        ids.push(match lookup {
            Ok(topic) if lacks_zstd && topic.config.compression == Some(Codec::Zstd) => {
                Err(call.record_code(ErrorCode::UnsupportedCodec))
            }
            Ok(topic) => Ok(topic.id),
            Err(error) => Err(call.record_error(&error)),
        });
    }
    ids
}

fn positions(topics: &[FetchTopic], ids: &[Result<TopicId, KafkaError>]) -> Vec<FetchPosition> {
    let mut positions = Vec::new();
    for (topic, id) in topics.iter().zip(ids) {
        let Ok(id) = id else { continue };
        positions.extend(topic.partitions.iter().map(|partition| FetchPosition {
            topic: *id,
            partition: partition_index(partition.partition),
            // A negative offset wraps around to a huge one, and is rejected as out of range.
            offset: Offset::new(partition.fetch_offset.cast_unsigned()),
            bytes_max: byte_count(partition.partition_max_bytes),
            wants_previous_checksum: false,
        }));
    }
    positions
}

/// A size from the wire. A negative size counts as 0.
fn byte_count(count: i32) -> usize {
    usize::try_from(count).unwrap_or(0)
}

fn partition_data(partition_index: i32, result: Batches) -> PartitionData {
    match result {
        Ok(FetchedBatches { progress, last_stable, batches, read_replica, .. }) => PartitionData {
            partition_index,
            preferred_read_replica: read_replica.map_or(NO_NODE, broker_id),
            high_watermark: wire_offset(progress.high_watermark()),
            // The list of aborted transactions stays empty, because their records were removed.
            last_stable_offset: wire_offset(last_stable),
            log_start_offset: wire_offset(progress.log_start()),
            records: Records(batches),
            ..Default::default()
        },
        Err(error_code) => PartitionData {
            partition_index,
            error_code,
            high_watermark: NO_OFFSET,
            ..Default::default()
        },
    }
}

/// Removes the gaps of compacted batches. That takes milliseconds, so it runs on the blocking pool.
/// `offsets` has the fetch offset of each result.
async fn without_gaps(
    call: &Call<'_>,
    mut results: Vec<Batches>,
    offsets: Vec<Offset>,
    markers: MarkerHandling,
) -> Vec<Batches> {
    if !results.iter().flatten().any(|fetched| has_gaps(&fetched.batches)) {
        return results;
    }

    let count = results.len();
    let permit = REWRITES.acquire().await.expect("it is never closed");
    let rewriting = run_blocking(move || {
        // The job holds the permit, because it continues if its client disconnects.
        let _permit = permit;
        let mut budget_bytes = REWRITTEN_BYTES_MAX;
        for (result, from) in results.iter_mut().zip(offsets) {
            let Ok(fetched) = result else { continue };
            match remove_gaps(&fetched.batches, from, markers, &mut budget_bytes) {
                Ok(batches) => fetched.batches = batches,
                Err(error) => {
                    tracing::warn!(%error, "cannot send a batch to a Kafka client");
                    *result = Err(KafkaError::KafkaStorageError);
                }
            }
        }
        results
    });

    match rewriting.await {
        Ok(results) => results,
        Err(_job_lost) => vec![Err(call.record_code(ErrorCode::Stopping)); count],
    }
}
