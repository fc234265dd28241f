//! Deliberately planted faults, which verify that the simulator detects them.

use std::fmt;

use clap::ValueEnum;

/// A bug in the program or a misbehaving disk, which some seed must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// Flushes of the journal do nothing: entries are acknowledged before they are durable.
    JournalFlushLies,
    /// A restarted node has lost its last vote.
    VoteIsForgotten,
    /// A restarted node has its log as it was before the last truncation.
    TruncationIsForgotten,
    /// A proposal is acknowledged as soon as the leader's own journal has it.
    AcknowledgedByLeaderAlone,
    /// Any replica that considers itself the leader serves reads without confirming its quorum.
    ReadWithoutRound,
    /// A node returns with an empty disk under its old id.
    WipedNodeReturns,
    /// A snapshot omits the producer state.
    SnapshotWithoutProducers,
    /// A checkpoint does not wait for the journal.
    CheckpointAheadOfJournal,
    /// A state machine's outcome depends on the node.
    ApplyDependsOnNode,
    /// A state machine occasionally skips an entry.
    ApplyIsLost,
    /// A proposal with an unknown outcome is reported as rejected.
    UnknownIsCalledRefused,
    /// Flushes of the tables do nothing.
    TablesFlushLies,
    /// A former replica's data is kept, and the next replica starts on it.
    FormerDataIsKept,
    /// A new replica forms its own Raft group instead of waiting for its leader.
    FreshReplicaForms,
    /// A closed replica still completes its pending writes.
    ClosedGroupGoesOn,
    /// Membership changes follow the local image, even if it is stale.
    OldRecordIsFollowed,
    /// A starting node acts on its local image without checking whether it is stale.
    OldImageIsBelieved,
    /// A learner is promoted to voter immediately, before it has caught up.
    LearnerVotesAtOnce,
    /// A move is marked as complete as soon as it starts, so nodes delete replicas that still vote.
    SettledUnseen,
}

impl Plant {
    /// The faults that a few dozen seeds detect.
    pub const QUICK: [Self; 17] = [
        Self::JournalFlushLies,
        Self::VoteIsForgotten,
        Self::TruncationIsForgotten,
        Self::AcknowledgedByLeaderAlone,
        Self::ReadWithoutRound,
        Self::WipedNodeReturns,
        Self::SnapshotWithoutProducers,
        Self::ApplyDependsOnNode,
        Self::ApplyIsLost,
        Self::UnknownIsCalledRefused,
        Self::TablesFlushLies,
        Self::FormerDataIsKept,
        Self::FreshReplicaForms,
        Self::ClosedGroupGoesOn,
        Self::OldRecordIsFollowed,
        Self::LearnerVotesAtOnce,
        Self::SettledUnseen,
    ];

    /// The fault's name in `quipu_failpoint_names::PLANTS`, if it is planted in the product code.
    pub(crate) const fn of_the_product(self) -> Option<&'static str> {
        match self {
            Self::ClosedGroupGoesOn => Some("plant.group.works-after-close"),
            Self::OldRecordIsFollowed => Some("plant.members.unconfirmed"),
            Self::JournalFlushLies
            | Self::VoteIsForgotten
            | Self::TruncationIsForgotten
            | Self::AcknowledgedByLeaderAlone
            | Self::ReadWithoutRound
            | Self::WipedNodeReturns
            | Self::SnapshotWithoutProducers
            | Self::CheckpointAheadOfJournal
            | Self::ApplyDependsOnNode
            | Self::ApplyIsLost
            | Self::UnknownIsCalledRefused
            | Self::TablesFlushLies
            | Self::FormerDataIsKept
            | Self::FreshReplicaForms
            | Self::OldImageIsBelieved
            | Self::LearnerVotesAtOnce
            | Self::SettledUnseen => None,
        }
    }

    /// The corresponding disk fault, if this is one.
    pub(crate) const fn of_the_disk(self) -> Option<crate::Plant> {
        match self {
            Self::JournalFlushLies => Some(crate::Plant::JournalFlushLies),
            Self::TablesFlushLies => Some(crate::Plant::TablesFlushLies),
            Self::VoteIsForgotten
            | Self::TruncationIsForgotten
            | Self::AcknowledgedByLeaderAlone
            | Self::ReadWithoutRound
            | Self::WipedNodeReturns
            | Self::SnapshotWithoutProducers
            | Self::CheckpointAheadOfJournal
            | Self::ApplyDependsOnNode
            | Self::ApplyIsLost
            | Self::UnknownIsCalledRefused
            | Self::FormerDataIsKept
            | Self::FreshReplicaForms
            | Self::ClosedGroupGoesOn
            | Self::OldRecordIsFollowed
            | Self::OldImageIsBelieved
            | Self::LearnerVotesAtOnce
            | Self::SettledUnseen => None,
        }
    }
}

impl fmt::Display for Plant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no variant is hidden");
        f.write_str(value.get_name())
    }
}
