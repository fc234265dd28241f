//! Deliberately planted bugs, which verify that the simulator detects them.

use std::fmt;

use clap::ValueEnum;

/// A bug planted in the program, or a disk that falsely reports success. At least one seed must
/// detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// Flushes of journal files have no effect.
    JournalFlushLies,
    /// Flushes of the journal directory have no effect.
    JournalFolderFlushLies,
    /// A failed flush of the journal is reported as a success.
    JournalFlushErrorIsHidden,
    /// Flushes of segments have no effect.
    SegmentFlushLies,
    /// Flushes of partition directories have no effect.
    PartitionFolderFlushLies,
    /// A write to a segment is lost without an error.
    SegmentWriteIsLost,
    /// Segments are flushed after the checkpoint row that refers to them, instead of before it.
    CheckpointBeforeFlush,
    /// Flushes of the tables have no effect.
    TablesFlushLies,
    /// A checkpoint does not wait for the journal.
    CheckpointAheadOfJournal,
    /// A snapshot is installed before the truncation of the conflicting log is durable.
    InstallAheadOfJournal,
    /// The journal is purged up to the applied index instead of the checkpointed index.
    PurgeBeforeCheckpoint,
    /// After a restart, the last entry covered by the checkpoint is applied again.
    AppliedTwice,
    /// A conflicting log suffix is not truncated.
    TruncationIsSkipped,
    /// The response to a vote request is sent before the vote is durable.
    VoteIsAnsweredEarly,
    /// An append is acknowledged before it is durable.
    AppendIsAcknowledgedEarly,
    /// Flushes of segment indexes have no effect. This is harmless because indexes are derived
    /// data.
    IndexFlushLies,
}

impl Plant {
    /// The planted bugs that lose data or produce data that was never written.
    pub const HARMFUL: [Self; 15] = [
        Self::JournalFlushLies,
        Self::JournalFolderFlushLies,
        Self::JournalFlushErrorIsHidden,
        Self::SegmentFlushLies,
        Self::PartitionFolderFlushLies,
        Self::SegmentWriteIsLost,
        Self::CheckpointBeforeFlush,
        Self::TablesFlushLies,
        Self::CheckpointAheadOfJournal,
        Self::InstallAheadOfJournal,
        Self::PurgeBeforeCheckpoint,
        Self::AppliedTwice,
        Self::TruncationIsSkipped,
        Self::VoteIsAnsweredEarly,
        Self::AppendIsAcknowledgedEarly,
    ];
}

impl fmt::Display for Plant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no variant is hidden");
        f.write_str(value.get_name())
    }
}
