//! The recovery report, and the statistics of a running journal.

use quipu_types::{EntryId, ShardId};

use crate::JournalPosition;

/// What recovery found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Number of files that hold live entries, excluding the newly started one.
    pub files: usize,
    /// Number of live entries across all Raft groups.
    pub entries: u64,
    /// Bytes of frames read.
    pub bytes: u64,
    /// Number of Raft groups found.
    pub groups: usize,
    /// The position at which a torn write was truncated, if the previous process left one.
    pub torn: Option<JournalPosition>,
    /// The Raft groups whose newest entries were truncated as a torn write, although those entries
    /// may instead have been complete and acknowledged, and damaged only afterwards. See
    /// [`crate::RaftGroupState::doubted`].
    pub ambiguous: Vec<Ambiguous>,
}

/// A frame that was truncated although it may once have been complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ambiguous {
    /// The Raft group.
    pub shard: ShardId,
    /// The newest entry that was truncated, if any.
    pub entry: Option<EntryId>,
    /// The position of the Raft group's first truncated frame.
    pub position: JournalPosition,
    /// Why the frame was truncated.
    pub reason: Ambiguity,
}

/// Why a frame that appears to have been written was truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ambiguity {
    /// The frame's header is intact but its body is not.
    BadBody,
    /// The frame is intact, but an earlier frame of the same write is not.
    AfterBadFrame,
}

/// Counters since the journal was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// `fdatasync` calls for frames.
    pub flushes: u64,
    /// How many of the latest flushes in a row each took longer than [`Self::SLOW_FLUSH`].
    pub slow_flushes: u64,
    /// Bytes of frames written.
    pub bytes_written: u64,
    /// Entries written.
    pub entries: u64,
    /// Number of files with live entries, including the file being written.
    pub files: usize,
}

impl JournalStats {
    /// A flush that takes longer is slow. The alert `FlushSlow` has the same threshold.
    pub const SLOW_FLUSH: std::time::Duration = std::time::Duration::from_millis(250);
}
