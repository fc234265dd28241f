//! Deliberately planted bugs, which verify that the simulator detects them.

use std::fmt;

use clap::ValueEnum;

/// A bug planted in the product or in a client. At least one seed must detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// An offset commit is stored even if its sender does not own the partition.
    CommitsAreUnfenced,
    /// A group's epoch does not increase when its membership changes.
    EpochStays,
    /// A partition is reassigned before its owner has released it.
    GrantedEarly,
    /// An offset commit is acknowledged as soon as it is proposed.
    CommitAnsweredEarly,
    /// Committed offsets are read without confirming leadership with a quorum.
    ReadWithoutQuorum,
    /// A fetch skips its first record.
    FetchSkips,
    /// A retry of a stored batch is acknowledged with a different offset.
    RetryHasNewOffset,
    /// A request to delete records is acknowledged but has no effect.
    TrimIsIgnored,
    /// Snapshots omit the state of consumer groups.
    GroupsNotInSnapshot,
    /// A producer treats a batch with an unknown outcome as failed and resends it as a new batch.
    UnknownIsSentAnew,
    /// A member commits the offsets that it has fetched instead of the offsets that it has
    /// processed.
    CommitsUnhandled,
    /// A member reports that it has released a partition but keeps consuming it.
    KeepsWhatItLetGo,
    /// A member that rejoins resumes from its own last position instead of the group's committed
    /// offset.
    ResumesWhereItWas,
    /// A member skips deleted records without reporting it.
    SkipsInSilence,
    /// A producer restarts its sequence under the same epoch after it abandoned a batch.
    EpochIsReused,
    /// A producer assumes that the batches of a lost stream were not stored.
    LostStreamHasNoEffect,
    /// A producer matches the results of a request to its batches in reverse order.
    ResultsAreSwapped,
    /// A member treats a commit as stored as soon as it sends it.
    AckedBeforeCommit,
    /// A member starts an assigned partition at its beginning, not at the group's position.
    PositionIsIgnored,
    /// Retention trusts a wall clock that has jumped.
    RetentionFollowsTheWall,
    /// Snapshots and moves omit the state of queues.
    QueuesNotInstalled,
    /// A verdict takes effect with any lock.
    LockIsUnchecked,
    /// A leader creates and removes queues without confirming its metadata.
    SyncIsUnconfirmed,
    /// A queue delivers a delayed record that was cancelled.
    CancelIsIgnored,
    /// A queue delivers a delayed record before its due time.
    DueIsEarly,
    /// A queue loses the records of a parked key.
    SweepSkips,
    /// Apply stores an append to a stream without checking its slot.
    SlotIsUnchecked,
    /// Snapshots and moves omit the slots of streams.
    SlotsNotInstalled,
    /// A stream is read without confirming leadership with a quorum.
    StreamReadIsUnconfirmed,
}

impl Plant {
    /// The planted bugs that are detected within a few dozen seeds.
    pub const QUICK: [Self; 29] = [
        Self::CommitsAreUnfenced,
        Self::EpochStays,
        Self::GrantedEarly,
        Self::CommitAnsweredEarly,
        Self::ReadWithoutQuorum,
        Self::FetchSkips,
        Self::RetryHasNewOffset,
        Self::TrimIsIgnored,
        Self::GroupsNotInSnapshot,
        Self::UnknownIsSentAnew,
        Self::CommitsUnhandled,
        Self::KeepsWhatItLetGo,
        Self::ResumesWhereItWas,
        Self::SkipsInSilence,
        Self::EpochIsReused,
        Self::LostStreamHasNoEffect,
        Self::ResultsAreSwapped,
        Self::AckedBeforeCommit,
        Self::PositionIsIgnored,
        Self::RetentionFollowsTheWall,
        Self::QueuesNotInstalled,
        Self::LockIsUnchecked,
        Self::SyncIsUnconfirmed,
        Self::CancelIsIgnored,
        Self::DueIsEarly,
        Self::SweepSkips,
        Self::SlotIsUnchecked,
        Self::SlotsNotInstalled,
        Self::StreamReadIsUnconfirmed,
    ];

    /// The name in `quipu_failpoint_names::PLANTS`, if the bug is planted in product code.
    pub(super) const fn of_the_product(self) -> Option<&'static str> {
        match self {
            Self::CommitsAreUnfenced => Some("plant.commit.unfenced"),
            Self::EpochStays => Some("plant.group.epoch-kept"),
            Self::GrantedEarly => Some("plant.group.granted-early"),
            Self::CommitAnsweredEarly => Some("plant.commit.before-replication"),
            Self::ReadWithoutQuorum => Some("plant.read.without-quorum"),
            Self::FetchSkips => Some("plant.fetch.one-late"),
            Self::RetryHasNewOffset => Some("plant.dedupe.new-offset"),
            Self::TrimIsIgnored => Some("plant.trim.ignored"),
            Self::GroupsNotInSnapshot => Some("plant.groups.not-in-snapshot"),
            Self::UnknownIsSentAnew => Some("plant.client.sent-anew"),
            Self::CommitsUnhandled => Some("plant.client.commits-unhandled"),
            Self::KeepsWhatItLetGo => Some("plant.client.releases-early"),
            Self::ResumesWhereItWas => Some("plant.client.own-position"),
            Self::SkipsInSilence => Some("plant.client.skips-silently"),
            Self::EpochIsReused => Some("plant.client.epoch-reused"),
            Self::LostStreamHasNoEffect => Some("plant.client.lost-without-effect"),
            Self::ResultsAreSwapped => Some("plant.client.results-swapped"),
            Self::AckedBeforeCommit => Some("plant.client.acked-before-commit"),
            Self::PositionIsIgnored => Some("plant.client.position-ignored"),
            Self::QueuesNotInstalled => Some("plant.queues.not-installed"),
            Self::LockIsUnchecked => Some("plant.queues.lock-unchecked"),
            Self::SyncIsUnconfirmed => Some("plant.queues.sync-unconfirmed"),
            Self::CancelIsIgnored => Some("plant.queues.cancel-ignored"),
            Self::DueIsEarly => Some("plant.queues.due-early"),
            Self::SweepSkips => Some("plant.queues.sweep-skips"),
            Self::SlotIsUnchecked => Some("plant.streams.slot-unchecked"),
            Self::SlotsNotInstalled => Some("plant.streams.slots-not-installed"),
            Self::StreamReadIsUnconfirmed => Some("plant.streams.read-unconfirmed"),
            Self::RetentionFollowsTheWall => None,
        }
    }
}

impl fmt::Display for Plant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no variant is hidden");
        f.write_str(value.get_name())
    }
}
