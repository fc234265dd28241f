//! Errors of the operations that deliver records.

use std::ops::RangeInclusive;

use quipu_indexes::IndexError;
use quipu_node::error::{RETRY_LATER, RETRY_SOON, RouteError};
use quipu_shard::ControlError;
use quipu_types::health::Full;
use quipu_types::limits::PARTITION_QUEUE_ENTRIES_MAX;
use quipu_types::queue::{self, DUE_HEADER};
use quipu_types::{Offset, OperationError, Progress};

/// A failure of an operation on the records of a queue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum QueueError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Rejected(#[from] queue::QueueError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("{0}: a cancellation is stored in the log, so add disk space and cancel again")]
    #[op(StorageFull, effect = None, retry = RETRY_LATER, free = _0.free, required = _0.required)]
    StorageFull(Full),
    #[error("{field} is {actual}; it must be {min} to {limit}")]
    #[op(Malformed, effect = None, field, actual, limit)]
    OutOfBounds { field: &'static str, actual: usize, min: usize, limit: usize },
    #[error(
        "offset {offset} is out of range: the partition has {log_start} up to {high_watermark}"
    )]
    #[op(OffsetOutOfRange, effect = None, offset, log_start, high_watermark)]
    OffsetOutOfRange { offset: Offset, log_start: Offset, high_watermark: Offset },
    #[error("the record at offset {offset} is damaged; see `quipu cluster health`: {reason}")]
    #[op(DataCorrupt, effect = None, retry = RETRY_LATER, offset)]
    Corrupt { offset: Offset, reason: String },
    #[error("reading offset {offset} failed: {reason}")]
    #[op(Internal, effect = None, retry = RETRY_LATER, offset)]
    Io { offset: Offset, reason: String },
    #[error("the record at offset {offset} is being loaded from the archive")]
    #[op(PartitionNotReady, effect = None, retry = RETRY_SOON, offset)]
    Loading { offset: Offset },
    #[error("{reason}")]
    #[op(ArchiveUnavailable, effect = None, retry = RETRY_LATER)]
    ArchiveUnavailable { reason: String },
    #[error(
        "the record at offset {offset} has no due time in a header {DUE_HEADER}: only a delayed \
         record can be cancelled"
    )]
    #[op(InvalidDelay, effect = None, offset)]
    NotDelayed { offset: Offset },
    #[error(
        "it is too late to cancel offset {offset}: the record may be delivered, or has been, \
         unless it was cancelled before"
    )]
    #[op(TooLate, effect = None, offset)]
    TooLate { offset: Offset },
    #[error(
        "it is too late to cancel this ticket: the record may be delivered, or has been, unless it \
         was cancelled before"
    )]
    #[op(TooLate, effect = None)]
    TicketTooLate,
    #[error("offset {offset} is behind an open transaction: retry when the transaction has ended")]
    #[op(PartitionNotReady, effect = None, retry = RETRY_LATER, offset)]
    Unstable { offset: Offset },
    #[error("the records are locked for their dead letters, but one cannot be read: {reason}")]
    #[op(Internal, effect = Unknown, retry = RETRY_LATER)]
    LockedUnread { reason: String },
    #[error("the verdicts are applied, but an outcome is not known yet; send them again: {reason}")]
    #[op(PartitionNotReady, effect = Unknown, retry = RETRY_LATER)]
    SettledUnchecked { reason: String },
    #[error(
        "offset {offset} cannot be run or dead-lettered while queues track more than \
         {PARTITION_QUEUE_ENTRIES_MAX} records of its partition: settle or drop some, and retry"
    )]
    #[op(QueueFull, effect = None, offset, limit = PARTITION_QUEUE_ENTRIES_MAX)]
    Full { offset: Offset },
    #[error("no memory for a response became free before the deadline: read the earlier responses")]
    #[op(Overloaded, effect = None, retry = RETRY_LATER)]
    NoResponseMemory,
}

impl QueueError {
    pub(crate) fn out_of_range(offset: Offset, log: Progress) -> Self {
        Self::OffsetOutOfRange {
            offset,
            log_start: log.log_start(),
            high_watermark: log.high_watermark(),
        }
    }

    pub(crate) fn is_indexing(&self) -> bool {
        matches!(self, Self::Index(IndexError::Indexing { .. }))
    }

    /// Whether a record or the index waits for a load from the archive.
    pub(crate) fn is_loading(&self) -> bool {
        matches!(self, Self::Loading { .. } | Self::Index(IndexError::Cold { .. }))
    }
}

pub(crate) fn check_bounds(
    field: &'static str,
    actual: impl TryInto<usize>,
    bounds: RangeInclusive<usize>,
) -> Result<(), QueueError> {
    let actual = actual.try_into().unwrap_or(usize::MAX);
    if bounds.contains(&actual) {
        return Ok(());
    }
    Err(QueueError::OutOfBounds { field, actual, min: *bounds.start(), limit: *bounds.end() })
}
