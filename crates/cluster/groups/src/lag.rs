//! Consumer lag: a partition's bounds relative to the positions of its readers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use quipu_node::{Known, Node, Payload, calls};
use quipu_partition::PartitionHandle;
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::{NodeId, Offset, OffsetGaps, PartitionId, Progress, TimestampMs};
use serde::{Deserialize, Serialize};

/// Maximum number of concurrent requests to other nodes.
const REQUESTS_MAX: usize = 16;
/// Maximum number of partitions per request.
const REQUEST_PARTITIONS_MAX: usize = 1_000;
/// How long to wait for the end of a partition, if the caller can do without it.
pub(crate) const END_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a partition relative to a reader's position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReaderLag {
    pub(crate) progress: Progress,
    pub(crate) gaps: OffsetGaps,
    /// The first offset at which there are records for the reader. Compaction has removed all
    /// records between the position and this offset.
    pub(crate) next_record: Offset,
    /// When the batch with the next unread record was written. `None` if there is no unread record.
    pub(crate) oldest_unread: Option<TimestampMs>,
}

impl ReaderLag {
    /// An upper bound on the number of unread records: the used offsets from the position, or from
    /// the next existing record if that is later, to the high watermark.
    pub(crate) fn lag(&self, position: Option<Offset>) -> u64 {
        let first_stored = self.progress.log_start().max(self.next_record);
        let first_unread = position.unwrap_or_default().max(first_stored);
        self.gaps.count(first_unread.get()..self.progress.high_watermark().get())
    }

    /// Whether the replica ends before the position.
    fn is_behind(&self, position: Option<Offset>) -> bool {
        position.is_some_and(|position| position > self.progress.high_watermark())
    }

    /// Age of the oldest unread record. Unit: milliseconds.
    pub(crate) fn lag_ms(&self, now: TimestampMs) -> u64 {
        let age_ms =
            self.oldest_unread.map_or(0, |written| now.get().saturating_sub(written.get()));
        u64::try_from(age_ms).unwrap_or(0)
    }
}

type LagRequest = Vec<(PartitionId, Option<Offset>)>;
type LagResponse = Vec<(PartitionId, ReaderLag)>;

/// Returns the state of partitions relative to the given positions. Partitions whose node does not
/// respond are omitted. If this node has a replica of a partition, that replica is read instead of
/// the leader, because a follower is at most one heartbeat interval behind.
pub(crate) async fn reader_lags(
    local: &Arc<Node>,
    known: &Known,
    positions: LagRequest,
    deadline: Deadline,
) -> BTreeMap<PartitionId, ReaderLag> {
    let mut local_positions = Vec::new();
    let mut remote_positions: BTreeMap<NodeId, LagRequest> = BTreeMap::new();
    for (partition, position) in positions {
        let Ok(route) = known.route(partition.topic, partition.index) else { continue };
        let shard = local.shards.get(route.shard);
        if let Some(handle) = shard.and_then(|shard| shard.partition(partition)) {
            local_positions.push((handle, position));
        } else if let Some(node) = local.leader_elsewhere(route.shard) {
            remote_positions.entry(node).or_default().push((partition, position));
        }
    }
    let local_response = local_lags(Arc::clone(local), local_positions).await;
    let remote_response = remote_lags(local, remote_positions, deadline).await;
    local_response.into_iter().chain(remote_response).collect()
}

/// Like [`reader_lags`], but asks the leader wherever this node's replica ends before the position.
pub(crate) async fn current_lags(
    local: &Arc<Node>,
    known: &Known,
    positions: &BTreeMap<PartitionId, Option<Offset>>,
    deadline: Deadline,
) -> BTreeMap<PartitionId, ReaderLag> {
    let request = Vec::from_iter(positions.clone());
    let mut lags = reader_lags(local, known, request, deadline).await;

    let mut ahead: BTreeMap<NodeId, LagRequest> = BTreeMap::new();
    for (partition, position) in positions {
        if lags.get(partition).is_some_and(|lag| lag.is_behind(*position))
            && let Some(shard) = known.image.shard_of(*partition)
            && let Some(leader) = local.leader_elsewhere(shard)
        {
            ahead.entry(leader).or_default().push((*partition, *position));
        }
    }

    let deadline = deadline.earlier(Deadline::after(&local.clock, END_TIMEOUT));
    lags.extend(remote_lags(local, ahead, deadline).await);
    lags
}

async fn remote_lags(
    local: &Node,
    remote_positions: BTreeMap<NodeId, LagRequest>,
    deadline: Deadline,
) -> LagResponse {
    let mut requests: Vec<(NodeId, LagRequest)> = Vec::new();
    for (node, positions) in remote_positions {
        for chunk in positions.chunks(REQUEST_PARTITIONS_MAX) {
            requests.push((node, chunk.to_vec()));
        }
    }
    let responses: Vec<_> = futures::stream::iter(requests)
        .map(|(node, request)| query_lags(local, node, request, deadline))
        .buffer_unordered(REQUESTS_MAX)
        .collect()
        .await;

    responses.into_iter().flatten().collect()
}

/// The high watermark of a partition, confirmed by a quorum. `None` if its leader does not respond.
pub(crate) async fn confirmed_end(
    local: &Node,
    known: &Known,
    partition: PartitionId,
    deadline: Deadline,
) -> Option<Offset> {
    let shard = known.route(partition.topic, partition.index).ok()?.shard;
    let leader = local.leader_of(shard)?;
    let call = local.consensus.call(leader, calls::PARTITION_BOUNDS, partition.encode(), deadline);
    let response = call.await.ok()?;
    Some(Progress::decode(response)?.high_watermark())
}

/// The result is empty if the node sends no valid response. Callers treat those lags as unknown.
async fn query_lags(
    local: &Node,
    node: NodeId,
    request: LagRequest,
    deadline: Deadline,
) -> LagResponse {
    let payload = request.encode();
    let call = local.consensus.call(node, calls::STANDINGS, payload, deadline);
    match call.await {
        Ok(response) => LagResponse::decode(response).unwrap_or_default(),
        Err(error) => {
            tracing::debug!(%node, %error, "cannot query the state of partitions");
            LagResponse::new()
        }
    }
}

/// Responds to the lag request of another coordinator.
pub(crate) async fn serve_lags(local: Arc<Node>, request: Bytes) -> Result<Bytes, String> {
    let request = LagRequest::decode(request).ok_or("payload is not a list of positions")?;
    let image = local.image();
    let handles = request.into_iter().filter_map(|(partition, position)| {
        let shard = local.shards.get(image.shard_of(partition)?)?;
        Some((shard.partition(partition)?, position))
    });
    let positions = handles.collect();
    Ok(local_lags(Arc::clone(&local), positions).await.encode())
}

async fn local_lags(
    local: Arc<Node>,
    positions: Vec<(PartitionHandle, Option<Offset>)>,
) -> LagResponse {
    let read_lags = move || {
        let partition_lags = positions.into_iter().map(|(handle, position)| {
            let progress = handle.progress();
            let (next_record, oldest_unread) = local.first_unread(&handle, position);
            // A batch without a timestamp has -1.
            let oldest_unread = oldest_unread.filter(|written| written.get() >= 0);
            (handle.id(), ReaderLag { progress, gaps: handle.gaps(), next_record, oldest_unread })
        });
        partition_lags.collect()
    };
    run_blocking(read_lags).await.expect("computing the lag does not panic")
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    fn partition(index: u32) -> PartitionId {
        PartitionId::new(TopicId::from_bytes([7; 16]), PartitionIndex::new(index))
    }

    fn reader_lag(start: u64, end: u64) -> ReaderLag {
        let progress = Progress::new(Offset::new(start), Offset::new(end));
        let next_record = Offset::new(start);
        ReaderLag {
            progress,
            gaps: OffsetGaps::NONE,
            next_record,
            oldest_unread: Some(TimestampMs::new(1_000)),
        }
    }

    #[test]
    fn lag_counts_what_can_still_be_read() {
        let at = |offset| Some(Offset::new(offset));
        let reader_lag = reader_lag(10, 30);
        assert_eq!(
            (reader_lag.lag(at(25)), reader_lag.lag(at(30)), reader_lag.lag(at(99))),
            (5, 0, 0)
        );
        assert_eq!(
            (reader_lag.lag(None), reader_lag.lag(at(3))),
            (20, 20),
            "records below the log start do not count"
        );
        let compacted = ReaderLag { next_record: Offset::new(30), ..reader_lag.clone() };
        assert_eq!(
            (compacted.lag(None), compacted.lag(at(25))),
            (0, 0),
            "compaction has removed all unread records"
        );
        assert_eq!(reader_lag.lag_ms(TimestampMs::new(4_000)), 3_000);
        assert_eq!(
            reader_lag.lag_ms(TimestampMs::new(500)),
            0,
            "the age is zero if this clock is behind the producer's"
        );
    }

    #[test]
    fn a_replica_is_behind_only_a_position_above_its_end() {
        for (position, is_behind) in [(None, false), (Some(30), false), (Some(31), true)] {
            assert_eq!(reader_lag(10, 30).is_behind(position.map(Offset::new)), is_behind);
        }
    }

    #[test]
    fn requests_and_responses_round_trip_and_other_bytes_are_rejected() {
        let request = vec![(partition(1), None), (partition(2), Some(Offset::new(0)))];
        assert_eq!(request.encode().len(), 1 + 19 + 20);
        assert_eq!(LagRequest::decode(request.encode()), Some(request.clone()));
        assert_eq!(LagRequest::decode(request.encode().slice(1..)), None);
        let none = ReaderLag { oldest_unread: None, ..reader_lag(0, 0) };
        let response = vec![(partition(1), reader_lag(4, 9)), (partition(2), none)];
        assert_eq!(response.encode().len(), 1 + 25 + 23);
        assert_eq!(LagResponse::decode(response.encode()), Some(response.clone()));
        assert_eq!(LagResponse::decode(response.encode().slice(3..)), None);
    }
}
