//! The kinds of rows, and everything in which their indexes differ.

use std::ops::Range;

use quipu_metadata::TopicRecord;
use quipu_partition::PartitionHandle;
use quipu_types::health::Problem;
use quipu_types::{Offset, PartitionId, PartitionIndex, TopicName};

use crate::delays::rows as delay_rows;
use crate::error::{IndexError, Result};
use crate::row::{Derived, Keys};
use crate::streams::rows as stream_rows;

/// Identifies an index on a node.
pub(crate) type IndexId = (Kind, PartitionId);

/// A kind of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The events of a store, by stream and revision or id, and its labelled streams.
    Streams,
    /// The delayed and the withdrawn records of a topic with queues.
    Delays,
}

impl Kind {
    pub(crate) const ALL: [Self; 2] = [Self::Streams, Self::Delays];

    /// The kinds of which the partitions of a topic can have rows.
    pub fn of(topic: &TopicRecord) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |kind| kind.applies_to(topic))
    }

    pub(crate) fn applies_to(self, topic: &TopicRecord) -> bool {
        match self {
            Self::Streams => topic.config.is_store,
            Self::Delays => !topic.queues.is_empty(),
        }
    }

    pub(crate) fn keys(self) -> Keys {
        match self {
            Self::Streams => Keys::STREAMS,
            Self::Delays => Keys::DELAYS,
        }
    }

    /// The lowest offset that needs rows. `None` if the partition needs no index.
    pub(crate) fn start(self, handle: &PartitionHandle) -> Option<Offset> {
        let log_start = handle.progress().log_start();
        match self {
            Self::Streams => Some(log_start),
            Self::Delays => handle.queues().borrow().index_from(log_start),
        }
    }

    /// The offset up to which rows can be derived.
    pub(crate) fn end(self, handle: &PartitionHandle) -> Offset {
        match self {
            Self::Streams => handle.progress().high_watermark(),
            Self::Delays => handle.last_stable(),
        }
    }

    /// The offset below which rows may be deleted.
    pub(crate) fn prune_below(self, handle: &PartitionHandle, log_start: Offset) -> Offset {
        match self {
            Self::Streams => log_start,
            // The rows of trimmed delays stay until a census has counted them as lost.
            Self::Delays => handle.queues().borrow().prune_below(log_start),
        }
    }

    /// The rows of the first batches in `offsets`: of at least one, and of about `bytes_max`.
    pub(crate) fn derive(
        self,
        handle: &PartitionHandle,
        offsets: Range<Offset>,
        bytes_max: usize,
    ) -> Result<Derived> {
        match self {
            Self::Streams => stream_rows::derive(handle, offsets, bytes_max),
            Self::Delays => delay_rows::derive(handle, offsets, bytes_max),
        }
    }

    /// The offset of the record with which a row is trimmed or erased.
    pub(crate) fn offset_of(self, value: &[u8]) -> Result<Offset> {
        match self {
            Self::Streams => stream_rows::offset_of(value).ok_or_else(IndexError::malformed_row),
            Self::Delays => quipu_delivery::row_source(value).ok_or_else(IndexError::malformed_row),
        }
    }

    /// Maximum number of unindexed records with which a partition counts as healthy.
    pub(crate) fn lag_max(self) -> u64 {
        match self {
            // A call indexes this many itself in a fraction of a second.
            Self::Streams => 20_000,
            // Most records have no row, and a busy partition gets a fraction of this between passes.
            Self::Delays => 1_000_000,
        }
    }

    pub(crate) fn problem(
        self,
        topic: TopicName,
        partition: PartitionIndex,
        reason: String,
    ) -> Problem {
        match self {
            Self::Streams => Problem::StreamsUnavailable { topic, partition, reason },
            Self::Delays => Problem::DelaysUnavailable { topic, partition, reason },
        }
    }
}
