//! Looks up offsets: the log start, the next offset to be written, or the offset for a timestamp.

use std::collections::BTreeMap;

use quipu_consensus::ReadIndexError;
use quipu_node::{BoundsError, Known};
use quipu_partition::ReadError;
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::{
    Offset, OffsetGaps, OperationError, PartitionId, PartitionIndex, ShardId, TimestampMs, TopicId,
};

use crate::Broker;
use crate::error::{RETRY_LATER, RouteError};
use crate::fetch::Isolation;

/// The kind of offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// First kept offset.
    Earliest,
    /// Next offset to be written or, for a committed reader, the last stable offset. Confirmed by a
    /// quorum.
    Latest,
    /// First offset whose timestamp is at or after this.
    At(TimestampMs),
    /// First offset with the largest timestamp.
    MaxTimestamp,
}

/// An offset lookup for one partition.
#[derive(Clone, Copy, Debug)]
pub struct OffsetQuery {
    /// The topic.
    pub topic: TopicId,
    /// The partition's index.
    pub partition: PartitionIndex,
    /// The offset to look up.
    pub at: OffsetSpec,
    pub isolation: Isolation,
}

/// The result of a lookup. It has no offset if no record is at or after the requested time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset.
    pub offset: Option<Offset>,
    /// Its timestamp, for lookups by time.
    pub timestamp: Option<TimestampMs>,
    /// The partition's offset gaps, except for lookups by time.
    pub gaps: OffsetGaps,
}

/// The reason why an offset lookup failed. Reads have no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum ListOffsetsError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The end of the partition could not be confirmed.
    #[error(transparent)]
    Bounds(#[from] BoundsError),
    /// Stored bytes failed their checksum.
    #[error("stored bytes are damaged: {cause}")]
    #[op(DataCorrupt)]
    Corrupt {
        /// The file, the position, and the expected and actual values.
        cause: String,
    },
    /// The disk failed.
    #[error("reading failed: {cause}")]
    #[op(Internal, retry = RETRY_LATER)]
    Io {
        /// The operating system's error message.
        cause: String,
    },
}

/// For each shard, whether a quorum has confirmed that this node is its leader.
type Confirmations = BTreeMap<ShardId, Result<(), ReadIndexError>>;

impl Broker {
    /// Looks up offsets. Returns one result per query, in order.
    ///
    /// "Latest" is linearizable: it covers every append that was acknowledged before the call,
    /// unless a transaction is open before it.
    pub(crate) async fn list_offsets(
        &self,
        queries: &[OffsetQuery],
        deadline: Deadline,
    ) -> Vec<Result<FoundOffset, ListOffsetsError>> {
        let partitions = queries.iter().map(|query| PartitionId::new(query.topic, query.partition));
        let known = self.node.image_with_partitions(partitions, deadline).await;
        let confirmations = self.confirm_leadership(&known, queries, deadline).await;

        let mut results = Vec::with_capacity(queries.len());
        for query in queries {
            results.push(self.find_offset(&known, query, &confirmations).await);
        }
        results
    }

    /// Confirms once per shard that this node is still the leader, for the shards whose latest
    /// offset is requested.
    async fn confirm_leadership(
        &self,
        known: &Known,
        queries: &[OffsetQuery],
        deadline: Deadline,
    ) -> Confirmations {
        // A query that cannot be routed is skipped here. `find_offset` reports its error.
        let shards: BTreeMap<ShardId, _> = queries
            .iter()
            .filter(|query| query.at == OffsetSpec::Latest)
            .filter_map(|query| known.route(query.topic, query.partition).ok())
            .filter_map(|route| self.node.led_shard(route.shard).ok())
            .map(|shard| (shard.id(), shard))
            .collect();
        let requests = shards
            .into_iter()
            .map(async |(id, shard)| (id, shard.group().ensure_linearizable(deadline).await));
        futures::future::join_all(requests).await.into_iter().collect()
    }

    async fn find_offset(
        &self,
        known: &Known,
        query: &OffsetQuery,
        confirmations: &Confirmations,
    ) -> Result<FoundOffset, ListOffsetsError> {
        let route = known.route(query.topic, query.partition)?;
        let shard = self.node.led_shard(route.shard)?;
        let handle = route.find(&shard)?;

        let gaps = handle.gaps();
        let without_timestamp =
            |offset| FoundOffset { offset: Some(offset), timestamp: None, gaps };
        let end = match query.isolation {
            Isolation::Committed => handle.last_stable(),
            Isolation::Uncommitted => handle.progress().high_watermark(),
        };
        match query.at {
            OffsetSpec::Earliest => Ok(without_timestamp(handle.progress().log_start())),
            OffsetSpec::Latest => match confirmations.get(&route.shard) {
                Some(Ok(())) => Ok(without_timestamp(overshoot_if_planted(end))),
                Some(Err(error)) => Err(BoundsError::Unconfirmed(error.clone()).into()),
                // This node became the leader after the confirmation was requested.
                None => Err(RouteError::NotReady.into()),
            },
            OffsetSpec::At(time) => {
                find_by_time(move || handle.offset_for_timestamp(time), end).await
            }
            OffsetSpec::MaxTimestamp => {
                find_by_time(move || handle.offset_of_max_timestamp(end), end).await
            }
        }
    }
}

async fn find_by_time(
    find: impl FnOnce() -> Result<Option<(Offset, TimestampMs)>, ReadError> + Send + 'static,
    end: Offset,
) -> Result<FoundOffset, ListOffsetsError> {
    match run_blocking(find).await.expect("the blocking lookup does not panic") {
        Ok(Some((offset, timestamp))) if offset < end => Ok(FoundOffset {
            offset: Some(offset),
            timestamp: Some(timestamp),
            gaps: OffsetGaps::NONE,
        }),
        Ok(_) => Ok(FoundOffset::default()),
        Err(error) => {
            let cause = error.to_string();
            Err(match error {
                // The prefix was trimmed between the lookup and the read.
                ReadError::OffsetOutOfRange { .. } | ReadError::Closed => {
                    RouteError::NotReady.into()
                }
                ReadError::Corrupt(_) => ListOffsetsError::Corrupt { cause },
                ReadError::Io(_) => ListOffsetsError::Io { cause },
            })
        }
    }
}

/// Returns `end`, unless a deliberate bug is turned on to check that tests detect it.
fn overshoot_if_planted(end: Offset) -> Offset {
    if quipu_failpoint::is_planted("plant.end.beyond-high-watermark") { end.plus(1) } else { end }
}
