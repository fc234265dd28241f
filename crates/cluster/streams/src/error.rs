//! Errors of the calls for streams.

use quipu_kv::KvError;
use quipu_node::error::{RETRY_LATER, RETRY_SOON, RouteError};
use quipu_partition::ReadError;
use quipu_types::stream::StreamError;
use quipu_types::{Offset, OperationError};

/// A failure to decide about a write, or to read a stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum StreamsError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Rejected(#[from] StreamError),
    #[error("the partition's streams are being indexed, and {lag} records remain")]
    #[op(PartitionNotReady, retry = RETRY_LATER, lag)]
    Indexing { lag: u64 },
    #[error("the index of streams failed, and is being restored: {reason}")]
    #[op(PartitionNotReady, retry = RETRY_LATER)]
    Index { reason: String, is_damaged: bool },
    #[error("no quorum of replicas confirmed the partition's leader in time")]
    #[op(LeadershipLost, retry = RETRY_SOON)]
    Unconfirmed,
    #[error("the deadline passed while the call waited for earlier calls or for the leader's disk")]
    #[op(DeadlineExceeded, retry = RETRY_SOON)]
    Deadline,
    #[error("no memory for a response became free before the deadline: read the earlier responses")]
    #[op(Overloaded, retry = RETRY_LATER)]
    NoResponseMemory,
    #[error("the record at offset {offset} is damaged; see `quipu cluster health`: {reason}")]
    #[op(DataCorrupt, retry = RETRY_LATER, offset)]
    Corrupt { offset: Offset, reason: String },
    #[error("reading offset {offset} failed: {reason}")]
    #[op(Internal, retry = RETRY_LATER, offset)]
    Io { offset: Offset, reason: String },
}

impl StreamsError {
    pub(crate) fn of_log(offset: Offset, error: &ReadError) -> Self {
        let reason = error.to_string();
        match error {
            // The partition was just closed or trimmed, and a retry sees that.
            ReadError::Closed | ReadError::OffsetOutOfRange { .. } => RouteError::NotReady.into(),
            ReadError::Corrupt(_) => Self::Corrupt { offset, reason },
            ReadError::Io(_) => Self::Io { offset, reason },
        }
    }

    pub(crate) fn damaged_index(reason: &str) -> Self {
        Self::Index { reason: reason.to_owned(), is_damaged: true }
    }
}

impl From<KvError> for StreamsError {
    fn from(error: KvError) -> Self {
        Self::Index { reason: error.to_string(), is_damaged: !error.is_failed_write() }
    }
}
