//! The errors of the journal, one type per operation.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_types::{LogIndex, ShardId};

use crate::{JournalFileId, JournalPosition};

/// The journal's disk failed, or the journal was closed. Writes whose callbacks had not fired may
/// or may not be on disk, and nothing more will be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("journal accepts no more writes: {reason}")]
pub struct FlushFailed {
    /// The first failure.
    pub reason: Arc<str>,
}

impl FlushFailed {
    pub(crate) fn new(reason: impl Into<Arc<str>>) -> Self {
        Self { reason: reason.into() }
    }
}

/// Why entries could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// Stored bytes failed their check.
    #[error("entry {index} of shard {shard} at {position} is damaged: {damage}")]
    Corruption {
        /// The Raft group.
        shard: ShardId,
        /// The entry.
        index: LogIndex,
        /// Its position in the journal.
        position: JournalPosition,
        /// What is wrong.
        damage: Damage,
    },
    /// The disk returned an error.
    #[error("read entry {index} of shard {shard} at {position}")]
    Io {
        /// The Raft group.
        shard: ShardId,
        /// The entry.
        index: LogIndex,
        /// Its position in the journal.
        position: JournalPosition,
        /// The I/O error.
        source: io::Error,
    },
}

/// What is wrong with stored bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// No frame starts here.
    #[error("no frame starts here")]
    NoFrame,
    /// The frame belongs to another position, or to an earlier use of a recycled file.
    #[error("frame belongs to a different file or position")]
    Misplaced,
    /// The header's checksum does not match.
    #[error("header checksum is {found:#010x}, expected {expected:#010x}")]
    Header {
        /// As stored.
        expected: u32,
        /// As computed.
        found: u32,
    },
    /// The payload's checksum does not match.
    #[error("payload checksum is {found:#010x}, expected {expected:#010x}")]
    Payload {
        /// As stored.
        expected: u32,
        /// As computed.
        found: u32,
    },
    /// The file ends within the frame.
    #[error("file ends within the frame")]
    Short,
    /// The checksums match, but the fields are invalid.
    #[error("fields contradict each other: {0}")]
    Contradiction(&'static str),
}

/// Why a journal could not be opened. Nothing was changed on disk, except possibly in the case of
/// `Io`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Bytes that were once durable are damaged. Truncating here would lose acknowledged entries.
    #[error(
        "journal file {path} is damaged at byte {}: {damage}; later entries of shards {}, and \
         votes, may be lost on this node, but not on the other replicas",
        position.byte,
        comma_separated(shards)
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where the damage starts.
        position: JournalPosition,
        /// What is wrong.
        damage: Damage,
        /// The Raft groups that may have lost entries.
        shards: Vec<ShardId>,
    },
    /// A file that holds entries is missing.
    #[error("journal file {file} is missing; it held entries of shard {shard} from {index} on")]
    Missing {
        /// The missing file, or file number 0 if it is unknown.
        file: JournalFileId,
        /// A Raft group with missing entries.
        shard: ShardId,
        /// The first missing entry.
        index: LogIndex,
    },
    /// The newest file that was in use is missing, was truncated, or has no start frame.
    #[error(
        "journal file {path} is damaged or missing: it was the newest file in use, and had a start \
         frame and at least {bytes} bytes; entries of any shard, and votes, may be lost on this \
         node, but not on the other replicas"
    )]
    NewestLost {
        /// The file.
        path: PathBuf,
        /// The length that the file is known to have had.
        bytes: u64,
    },
    /// Written by another version of this program.
    #[error("journal file {path} has format version {found}; this program reads {expected}")]
    Format {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u16,
        /// The version that this program reads.
        expected: u16,
    },
    /// A setting is out of bounds.
    #[error("{0}")]
    Config(String),
    /// The disk returned an error.
    #[error("{action} {path}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

fn comma_separated(shards: &[ShardId]) -> String {
    let shards: Vec<String> = shards.iter().map(ToString::to_string).collect();
    shards.join(", ")
}

impl OpenError {
    /// Whether this node may have permanently lost votes or acknowledged entries.
    #[must_use]
    pub const fn is_loss(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Missing { .. } | Self::NewestLost { .. } => true,
            Self::Format { .. } | Self::Config(_) | Self::Io { .. } => false,
        }
    }
}
