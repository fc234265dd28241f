//! Moves a consumer back to the backup point after its topic was restored (KIP-320).
//!
//! Only a restored topic has a leader epoch, which never changes. A consumer that learns of it sends
//! OffsetForLeaderEpoch. Until then, its fetches are rejected and its offset commits are lowered.

use quipu_broker::Lineage;
use quipu_broker::fetch::Isolation;
use quipu_broker::list_offsets::{OffsetQuery, OffsetSpec};
use quipu_kafka_wire::api::{
    EpochEndOffset, FetchPartition, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};
use quipu_types::LeaderEpoch;

use super::call::{Call, partition_index, wire_offset};

/// The highest valid position of a consumer whose last batch had the epoch `seen`, if it read that
/// batch before the restore.
pub(super) fn position_max(lineage: Option<&Lineage>, partition: i32, seen: i32) -> Option<i64> {
    lineage?.divergence(partition_index(partition), LeaderEpoch::new(seen)).map(wire_offset)
}

/// Whether a fetch comes from a consumer that has not noticed the restore.
///
/// A missing epoch proves that only for a client that `sends_epochs` whenever it knows one.
/// librdkafka sends 0 instead, and kafka-python may send the epoch of its last batch.
pub(super) fn is_fenced(lineage: &Lineage, fetch: &FetchPartition, sends_epochs: bool) -> bool {
    let current = fetch.current_leader_epoch;
    let highest = position_max(Some(lineage), fetch.partition, fetch.last_fetched_epoch);
    ((current >= 0 || sends_epochs) && current < lineage.epoch().get())
        || highest.is_some_and(|highest| fetch.fetch_offset > highest)
}

/// Handles OffsetForLeaderEpoch. An epoch that no restore has ended lasts to the high watermark.
pub(super) async fn handle(
    call: &Call<'_>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let deadline = call.deadline(0);
    let names = request.topics.iter().map(|it| it.topic.as_str()).collect();
    let records = call.caller.topics_named(names, deadline).await;

    let mut queries = Vec::new();
    for (topic, record) in request.topics.iter().zip(&records) {
        let Ok(record) = record else { continue };
        queries.extend(topic.partitions.iter().map(|it| {
            // Below the log start, `auto.offset.reset` could move the consumer to the end.
            let at = position_max(record.lineage.as_deref(), it.partition, it.leader_epoch)
                .map_or(OffsetSpec::Latest, |_| OffsetSpec::Earliest);
            let topic = record.id;
            let partition = partition_index(it.partition);
            OffsetQuery { topic, partition, at, isolation: Isolation::Uncommitted }
        }));
    }
    let mut found = call.caller.list_offsets(&queries, deadline).await.into_iter();

    let topics = request.topics.into_iter().zip(records).map(|(topic, record)| {
        let lineage = record.as_ref().map(|it| it.lineage.as_deref()).map_err(|it| call.fail(it));
        let partitions = topic.partitions.iter().map(|it| {
            let result = lineage.and_then(|lineage| {
                let bound = found.next().expect("one result per query");
                let bound = bound.map_err(|error| call.fail(&error))?.offset.map(wire_offset);
                let end = bound.max(position_max(lineage, it.partition, it.leader_epoch));
                Ok((lineage.map_or(it.leader_epoch, |it| it.epoch().get()), end.unwrap_or(-1)))
            });
            let (leader_epoch, end_offset) = result.unwrap_or((-1, -1));
            let error_code = result.err().unwrap_or_default();
            EpochEndOffset { error_code, partition: it.partition, leader_epoch, end_offset }
        });
        OffsetForLeaderTopicResult { partitions: partitions.collect(), topic: topic.topic }
    });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() }
}
