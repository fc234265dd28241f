//! Looks up offsets: the log start, the next offset to be written, or the offset for a timestamp.

use std::collections::BTreeMap;

use quipu_access::Principal;
use quipu_consensus::ReadIndexError;
use quipu_node::{BoundsError, ColdReader, Known};
use quipu_partition::{ArchiveError, ReadError};
use quipu_runtime::Deadline;
use quipu_types::{
    Offset, OffsetGaps, OperationError, PartitionId, PartitionIndex, Progress, ShardId,
    TimestampMs, TopicId,
};

use crate::Broker;
use crate::error::{RETRY_LATER, RouteError};
use crate::fetch::Isolation;

/// How many lookups of a request run at a time, so that their waits for the archive overlap.
const CONCURRENT_LOOKUPS_MAX: usize = 8;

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
    /// First offset that the leader reads from its disk.
    EarliestLocal,
    /// Last kept offset that is in the archive, if any.
    LatestArchived,
    /// The offset after [`Self::LatestArchived`], at which the next upload starts.
    EarliestUnarchived,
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

/// The result of a lookup. It has no offset if no record matches.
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
    /// The archive cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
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
        principal: &Principal,
        deadline: Deadline,
    ) -> Vec<Result<FoundOffset, ListOffsetsError>> {
        let partitions = queries.iter().map(|query| PartitionId::new(query.topic, query.partition));
        let known = self.node.image_with_partitions(partitions, deadline).await;
        let confirmations = self.confirm_leadership(&known, queries, deadline).await;
        let reader = ColdReader::random(&principal.to_string()).of_principal();
        // If the archive hangs, the local results must still reach the client in time.
        let deadline = deadline.halfway(self.clock());

        let mut results = Vec::with_capacity(queries.len());
        for chunk in queries.chunks(CONCURRENT_LOOKUPS_MAX) {
            let mut lookups = Vec::with_capacity(chunk.len());
            for query in chunk {
                lookups.push(self.find_offset(&known, query, &confirmations, &reader, deadline));
            }
            results.extend(futures::future::join_all(lookups).await);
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
        reader: &ColdReader,
        deadline: Deadline,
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
                let find = move || handle.offset_for_timestamp(time);
                found_by_time(self.node.read(reader, Some(deadline), find).await, end)
            }
            OffsetSpec::MaxTimestamp => {
                let find = move || handle.offset_of_max_timestamp(end);
                found_by_time(self.node.read(reader, Some(deadline), find).await, end)
            }
            OffsetSpec::EarliestLocal => Ok(without_timestamp(handle.local_start())),
            OffsetSpec::LatestArchived => {
                let last = last_archived(handle.archive().end(), handle.progress());
                Ok(last.map(without_timestamp).unwrap_or_default())
            }
            OffsetSpec::EarliestUnarchived => {
                let last = last_archived(handle.archive().end(), handle.progress());
                Ok(last.map(|last| without_timestamp(last.plus(1))).unwrap_or_default())
            }
        }
    }
}

/// The last offset that is both archived and kept.
fn last_archived(archive_end: Offset, bounds: Progress) -> Option<Offset> {
    (archive_end > bounds.log_start()).then(|| Offset::new(archive_end.get() - 1))
}

/// Converts the result of a lookup by time for a reader that sees the offsets below `end`.
fn found_by_time(
    result: Result<Option<(Offset, TimestampMs)>, ReadError>,
    end: Offset,
) -> Result<FoundOffset, ListOffsetsError> {
    match result {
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
                ReadError::Cold(miss) => ArchiveError::from(&miss).into(),
                ReadError::Archive(error) => error.into(),
            })
        }
    }
}

/// Returns `end`, unless a deliberate bug is turned on to check that tests detect it.
fn overshoot_if_planted(end: Offset) -> Offset {
    if quipu_failpoint::is_planted("plant.end.beyond-high-watermark") { end.plus(1) } else { end }
}
