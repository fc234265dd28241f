//! The error of reading one partition for a client, in a fetch or a search.

use std::time::Duration;

use quipu_partition::{ArchiveError, ReadError};
use quipu_types::{Offset, OperationError, Retry};

use crate::error::{RETRY_LATER, RouteError};

/// Roughly how long it takes to copy a segment from a peer.
const RETRY_AFTER_REPAIR: Duration = Duration::from_secs(1);

/// The reason why a partition cannot be read. Reads have no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum FetchError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The offset is below the log start or above the high watermark.
    #[error("offset {asked} is out of range: the partition has {log_start} up to {high_watermark}")]
    #[op(OffsetOutOfRange, offset = asked, log_start, high_watermark)]
    OffsetOutOfRange {
        /// The requested offset.
        asked: Offset,
        /// First kept offset.
        log_start: Offset,
        /// First offset that is not readable yet.
        high_watermark: Offset,
    },
    /// Stored bytes failed their checksum; they are never served.
    #[error("stored bytes are damaged: {cause}")]
    #[op(DataCorrupt, retry = if *is_repairing { RETRY_AFTER_REPAIR.into() } else { Retry::Never })]
    Corrupt {
        /// The file, the position, and the expected and actual values.
        cause: String,
        /// The offset that was being read.
        asked: Offset,
        /// Whether the data is being repaired from a peer's copy.
        is_repairing: bool,
    },
    /// Archived records cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The disk failed.
    #[error("reading failed: {cause}")]
    #[op(Internal, retry = RETRY_LATER)]
    Io {
        /// The operating system's error message.
        cause: String,
    },
}

impl FetchError {
    /// Converts the error of a partition read at offset `asked` into a fetch error.
    pub fn from_read(error: &ReadError, asked: Offset) -> Self {
        let cause = error.to_string();
        match error {
            ReadError::OffsetOutOfRange { log_start, high_watermark, .. } => {
                let log_start = *log_start;
                let high_watermark = *high_watermark;
                Self::OffsetOutOfRange { asked, log_start, high_watermark }
            }
            ReadError::Closed => Self::Route(RouteError::NotReady),
            ReadError::Corrupt(_) => Self::Corrupt { cause, asked, is_repairing: false },
            ReadError::Io(_) => Self::Io { cause },
            ReadError::Cold(miss) => Self::Archive(miss.into()),
            ReadError::Archive(error) => Self::Archive(error.clone()),
        }
    }
}
