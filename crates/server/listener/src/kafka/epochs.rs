//! Moves a consumer back to the backup point after its topic was restored (KIP-320).
//!
//! Only a restored topic has a leader epoch, which never changes. A consumer that learns of it sends
//! OffsetForLeaderEpoch. Until then, its fetches are rejected and its offset commits are lowered.

use quipu_broker::Lineage;
use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{OffsetQuery, OffsetSpec};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    EpochEndOffset, FetchPartition, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};
use quipu_types::{LeaderEpoch, Offset};

use super::call::{Call, NO_LEADER_EPOCH, NO_OFFSET, partition_index, wire_offset};

/// The highest valid position of a consumer whose last batch had `last_epoch`, if it read that
/// batch before the restore.
pub(super) fn position_max(
    lineage: Option<&Lineage>,
    partition: i32,
    last_epoch: i32,
) -> Option<i64> {
    lineage?.divergence(partition_index(partition), LeaderEpoch::new(last_epoch)).map(wire_offset)
}

/// Whether a fetch comes from a consumer that has not noticed the restore.
///
/// A missing epoch proves that only for a client that `sends_epochs` whenever it knows one.
/// librdkafka sends 0 instead, and kafka-python may send the epoch of its last batch.
pub(super) fn is_fenced(lineage: &Lineage, fetch: &FetchPartition, sends_epochs: bool) -> bool {
    let is_epoch_meaningful = fetch.current_leader_epoch >= 0 || sends_epochs;
    if is_epoch_meaningful && fetch.current_leader_epoch < lineage.epoch().get() {
        return true;
    }
    position_max(Some(lineage), fetch.partition, fetch.last_fetched_epoch)
        .is_some_and(|position_max| fetch.fetch_offset > position_max)
}

/// Handles OffsetForLeaderEpoch. An epoch that no restore has ended lasts to the high watermark.
pub(super) async fn handle(
    call: &Call<'_>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let deadline = call.default_deadline();
    let names = request.topics.iter().map(|it| it.topic.as_str()).collect();
    let lookups = call.caller.topics_named(names, deadline).await;

    let mut queries = Vec::new();
    for (topic, lookup) in request.topics.iter().zip(&lookups) {
        let Ok(record) = lookup else { continue };
        for requested in &topic.partitions {
            let backup_point = position_max(
                record.lineage.as_deref(),
                requested.partition,
                requested.leader_epoch,
            );
            let at = if backup_point.is_some() { OffsetSpec::Earliest } else { OffsetSpec::Latest };
            queries.push(OffsetQuery {
                topic: record.id,
                partition: partition_index(requested.partition),
                at,
                isolation: Isolation::Uncommitted,
            });
        }
    }
    let mut results = call.caller.list_offsets(&queries, deadline).await.into_iter();

    let mut topics = Vec::with_capacity(request.topics.len());
    for (topic, lookup) in request.topics.into_iter().zip(lookups) {
        let record = lookup.map_err(|error| call.record_error(&error));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in &topic.partitions {
            partitions.push(match &record {
                Ok(record) => match results.next().expect("one result per query") {
                    Ok(found) => epoch_end(record.lineage.as_deref(), requested, found.offset),
                    Err(error) => error_result(requested.partition, call.record_error(&error)),
                },
                Err(error_code) => error_result(requested.partition, *error_code),
            });
        }
        topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
    }
    OffsetForLeaderEpochResponse { topics, ..Default::default() }
}

/// Where the requested epoch ends. `log_bound` is the log start if a restore has ended the epoch,
/// and otherwise the high watermark.
fn epoch_end(
    lineage: Option<&Lineage>,
    requested: &OffsetForLeaderPartition,
    log_bound: Option<Offset>,
) -> EpochEndOffset {
    let backup_point = position_max(lineage, requested.partition, requested.leader_epoch);
    // The backup point is raised to the log start. Below the log start, `auto.offset.reset` could
    // move the consumer to the end.
    let end_offset = log_bound.map(wire_offset).max(backup_point);
    EpochEndOffset {
        error_code: KafkaError::None,
        partition: requested.partition,
        leader_epoch: lineage.map_or(requested.leader_epoch, |lineage| lineage.epoch().get()),
        end_offset: end_offset.unwrap_or(NO_OFFSET),
    }
}

fn error_result(partition: i32, error_code: KafkaError) -> EpochEndOffset {
    EpochEndOffset { error_code, partition, leader_epoch: NO_LEADER_EPOCH, end_offset: NO_OFFSET }
}
