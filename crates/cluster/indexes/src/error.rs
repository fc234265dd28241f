//! Errors of indexing and of lookups.

use quipu_kv::KvError;
use quipu_node::error::{RETRY_LATER, RouteError};
use quipu_partition::archive::Miss;
use quipu_partition::{ArchiveError, ReadError};
use quipu_types::{Offset, OperationError};

pub(crate) type Result<T, E = IndexError> = std::result::Result<T, E>;

/// Why an index cannot be used now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum IndexError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error("the partition is being indexed, and {lag} records remain")]
    #[op(PartitionNotReady, retry = RETRY_LATER, lag)]
    Indexing { lag: u64 },
    #[error("the node's index failed, and is being restored: {reason}")]
    #[op(PartitionNotReady, retry = RETRY_LATER)]
    Failed { reason: String, is_damaged: bool },
    #[error("the record at offset {offset} is damaged; see `quipu cluster health`: {reason}")]
    #[op(DataCorrupt, retry = RETRY_LATER, offset)]
    Corrupt { offset: Offset, reason: String },
    #[error("reading offset {offset} failed: {reason}")]
    #[op(Internal, retry = RETRY_LATER, offset)]
    Io { offset: Offset, reason: String },
    #[error("the partition is being indexed from the archive")]
    #[op(PartitionNotReady, retry = RETRY_LATER)]
    Cold { miss: Box<Miss> },
    #[error("{reason}")]
    #[op(ArchiveUnavailable, retry = RETRY_LATER)]
    ArchiveUnavailable { reason: String },
    /// Unlike [`Self::Corrupt`], it starts no repair.
    #[error("{reason}")]
    #[op(DataCorrupt, retry = RETRY_LATER)]
    ArchiveDamaged { reason: String },
}

impl IndexError {
    pub(crate) fn of_log(offset: Offset, error: &ReadError) -> Self {
        let reason = error.to_string();
        match error {
            // The partition was just closed or trimmed, and a retry sees that.
            ReadError::Closed | ReadError::OffsetOutOfRange { .. } => RouteError::NotReady.into(),
            ReadError::Corrupt(_) => Self::Corrupt { offset, reason },
            ReadError::Io(_) => Self::Io { offset, reason },
            ReadError::Cold(miss) => Self::Cold { miss: Box::new(miss.clone()) },
            ReadError::Archive(ArchiveError::Unavailable { .. }) => {
                Self::ArchiveUnavailable { reason }
            }
            ReadError::Archive(ArchiveError::Damaged { .. }) => Self::ArchiveDamaged { reason },
        }
    }

    pub(crate) fn malformed_row() -> Self {
        Self::damaged("a row is malformed")
    }

    pub(crate) fn damaged(reason: &str) -> Self {
        Self::Failed { reason: reason.to_owned(), is_damaged: true }
    }
}

impl From<KvError> for IndexError {
    fn from(error: KvError) -> Self {
        Self::Failed { reason: error.to_string(), is_damaged: !error.is_failed_write() }
    }
}

impl From<quipu_delivery::IndexError> for IndexError {
    fn from(error: quipu_delivery::IndexError) -> Self {
        Self::damaged(&error.0)
    }
}
