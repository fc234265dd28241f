//! Fetch errors for a single partition.

use std::time::Duration;

use quipu_partition::ReadError;
use quipu_types::{Effect, ErrorCode, Offset, Retry};

use crate::error::{OperationError, RETRY_LATER, RouteError};

/// Roughly how long it takes to copy a segment from a peer.
const RETRY_AFTER_REPAIR: Duration = Duration::from_secs(1);

/// The reason why a partition cannot be read. Reads have no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The offset is below the log start or above the high watermark.
    #[error("offset {asked} is out of range: the partition has {log_start} up to {high_watermark}")]
    OffsetOutOfRange {
        /// The requested offset.
        asked: Offset,
        /// First kept offset.
        log_start: Offset,
        /// First offset that is not readable yet.
        high_watermark: Offset,
    },
    /// Stored bytes failed their checksum; they are never served.
    #[error("stored bytes are damaged: {words}")]
    Corrupt {
        /// The file, the position, and the expected and actual values.
        words: String,
        /// The offset that was being read.
        asked: Offset,
        /// Whether the data is being repaired from a peer's copy.
        is_mending: bool,
    },
    /// The disk failed.
    #[error("reading failed: {words}")]
    Io {
        /// The operating system's error message.
        words: String,
    },
}

impl FetchError {
    /// Converts the error of a partition read at offset `asked` into a fetch error.
    pub(crate) fn from_read(error: &ReadError, asked: Offset) -> Self {
        let words = error.to_string();
        match error {
            ReadError::OffsetOutOfRange { log_start, high_watermark, .. } => {
                let (log_start, high_watermark) = (*log_start, *high_watermark);
                Self::OffsetOutOfRange { asked, log_start, high_watermark }
            }
            ReadError::Closed => Self::Route(RouteError::NotReady),
            ReadError::Corrupt(_) => Self::Corrupt { words, asked, is_mending: false },
            ReadError::Io(_) => Self::Io { words },
        }
    }
}

impl OperationError for FetchError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Route(error) => error.classify(),
            Self::OffsetOutOfRange { .. } => {
                (ErrorCode::OffsetOutOfRange, Effect::None, Retry::Never)
            }
            Self::Corrupt { is_mending: true, .. } => {
                (ErrorCode::DataCorrupt, Effect::None, Retry::After(RETRY_AFTER_REPAIR))
            }
            Self::Corrupt { .. } => (ErrorCode::DataCorrupt, Effect::None, Retry::Never),
            Self::Io { .. } => (ErrorCode::Internal, Effect::None, Retry::After(RETRY_LATER)),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Route(error) => error.fields(),
            Self::OffsetOutOfRange { asked, log_start, high_watermark } => vec![
                ("offset", asked.to_string()),
                ("log_start", log_start.to_string()),
                ("high_watermark", high_watermark.to_string()),
            ],
            Self::Corrupt { .. } | Self::Io { .. } => Vec::new(),
        }
    }
}
