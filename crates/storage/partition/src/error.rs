//! The error types, one per operation.

use std::time::Duration;

use quipu_segment::{Corruption, FileFailure, WriteError};
use quipu_types::{Offset, OperationError, ProducerEpoch, Progress, Sequence};
use serde::{Deserialize, Serialize};

use crate::archive::Miss;

/// Backoff before a client repeats a read of the archive.
const RETRY_ARCHIVE: Duration = Duration::from_millis(500);

/// Why a batch was not appended. The result is the same on every replica.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize,
)]
pub enum AppendRefused {
    /// Batches before this one are missing.
    #[error("sequence {found} is out of order, expected {expected}")]
    #[op(OutOfOrderSequence, effect = None, expected, found)]
    OutOfOrderSequence {
        /// The next sequence of this producer.
        expected: Sequence,
        /// The batch's first sequence.
        found: Sequence,
    },
    /// The producer has a newer epoch.
    #[error("producer is fenced: its current epoch is {current}")]
    #[op(ProducerFenced, effect = None, current)]
    ProducerFenced {
        /// The newest epoch.
        current: ProducerEpoch,
    },
    /// The producer is unknown: it never wrote to this partition, or it was evicted from the full
    /// producer table.
    #[error("producer is unknown or was evicted from the producer table")]
    #[op(UnknownProducer, effect = None)]
    UnknownProducer,
    /// The batch is a duplicate, but too old for its offset to be known. It is stored, so a caller
    /// must not count it as lost.
    #[error("batch was already appended, but its offset is no longer known")]
    #[op(DuplicateSequence, effect = Unknown)]
    DuplicateSequence,
    /// The [`SlotCheck`](crate::SlotCheck) does not hold, so the leader must decide again.
    #[error("another append was stored after the stream had been checked")]
    #[op(PartitionNotReady, effect = None, retry = Duration::from_millis(20))]
    SlotChanged,
    /// The batch is transactional, and its producer and epoch have no open transaction here.
    #[error(
        "the partition is not part of an open transaction of this producer and epoch: the \
         transaction has timed out or was aborted, or the partition was not added to it"
    )]
    #[op(NotInTransaction, effect = None)]
    NotInTransaction,
}

/// The partition's files cannot be written. This is fatal for the process, which replays from its
/// last checkpoint after a restart.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A write to the log failed.
    #[error(transparent)]
    Log(#[from] WriteError),
    /// A snapshot is inconsistent with the local state, or with itself.
    #[error("snapshot does not fit: {reason}")]
    Snapshot {
        /// The inconsistency.
        reason: String,
    },
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Below the log start or above the high watermark.
    #[error("offset {from} is outside of {log_start} to {high_watermark}")]
    OffsetOutOfRange {
        /// The requested offset.
        from: Offset,
        /// First kept offset.
        log_start: Offset,
        /// First offset a reader may not see.
        high_watermark: Offset,
    },
    /// The bytes on this replica are damaged.
    #[error(transparent)]
    Corrupt(#[from] Corruption),
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] FileFailure),
    /// The partition was closed or replaced after the handle was obtained.
    #[error("partition was closed")]
    Closed,
    /// The read needs a piece of the archive that is not in memory. Load it, and read again.
    #[error("{0}")]
    Cold(Miss),
    /// That piece cannot be loaded. The replica's own files are not at fault.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

impl ReadError {
    pub(crate) fn out_of_range(from: Offset, progress: Progress) -> Self {
        Self::OffsetOutOfRange {
            from,
            log_start: progress.log_start(),
            high_watermark: progress.high_watermark(),
        }
    }
}

/// Why archived records cannot be read. Any reader of the topic gets this message, so it has only
/// the file name of an object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum ArchiveError {
    /// The bucket has failed, or has not responded yet.
    #[error("the archive is unavailable: {cause}")]
    #[op(ArchiveUnavailable, retry = RETRY_ARCHIVE)]
    Unavailable { cause: String },
    /// An object that the partition names is missing, or differs from what was uploaded.
    #[error(
        "the archived object {} is missing or damaged: {cause}; check this node's archive.url, \
         and then restore the object or the topic from a backup",
        file_name(.url)
    )]
    #[op(DataCorrupt)]
    Damaged { url: String, cause: String },
}

fn file_name(url: &str) -> &str {
    url.rsplit_once('/').map_or(url, |(_, name)| name)
}

impl From<&Miss> for ArchiveError {
    fn from(miss: &Miss) -> Self {
        Self::Unavailable { cause: format!("{miss}; retry the request") }
    }
}
