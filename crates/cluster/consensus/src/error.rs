//! The errors of this crate.

use quipu_types::health::{Problem, StopCause};
use quipu_types::{Effect, EntryId, NodeId, ReplicaId, ShardId};

use crate::state_machine::StateMachineError;

/// A proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader, or it is the leader in a different term than that of the
    /// given `Leadership`.
    #[error("not the leader (leader: {})", describe_leader(*leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// Leadership, or the connection to the leader, was lost after the command was submitted.
    #[error("leadership was lost while the command was in flight")]
    LeadershipLost,
    /// The command is too large to be sent between nodes.
    #[error("a command of {bytes} bytes is too large, the limit is {max}")]
    TooLarge {
        /// The command's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The leader's release cannot decode the bytes as a command of this shard.
    #[error("not a command of this shard: {why}")]
    Invalid {
        /// Why the bytes are invalid.
        why: String,
    },
    /// The deadline passed before the response arrived.
    #[error("the deadline passed")]
    Deadline,
    /// The Raft group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

fn describe_leader(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "unknown".to_owned(), |node| format!("node {node}"))
}

impl ProposeError {
    /// Whether the command may have been, or may still be, applied.
    #[must_use]
    pub const fn effect(&self) -> Effect {
        match self {
            Self::NotLeader { .. } | Self::TooLarge { .. } | Self::Invalid { .. } => Effect::None,
            Self::LeadershipLost | Self::Deadline | Self::Stopped => Effect::Unknown,
        }
    }
}

/// Leadership could not be confirmed for a read. Reads have no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This replica is not the leader.
    #[error("not the leader (leader: {})", describe_leader(*leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// No quorum responded.
    #[error("no quorum of replicas responded")]
    NoQuorum,
    /// The deadline passed.
    #[error("the deadline passed")]
    Deadline,
    /// The Raft group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// A replica stopped at an entry that it cannot apply. Its node and the other shards keep running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.problem())]
pub struct StoppedAt {
    /// The shard.
    pub shard: ShardId,
    /// The entry.
    pub entry: EntryId,
    /// Why it cannot be applied.
    pub why: String,
    /// True if this release cannot decode the entry, false if the code failed while applying it.
    pub is_undecodable: bool,
}

impl StoppedAt {
    /// The health problem, which has the recovery instructions for the operator.
    #[must_use]
    pub fn problem(&self) -> Problem {
        let cause =
            if self.is_undecodable { StopCause::Undecodable } else { StopCause::ApplyFailed };
        Problem::ShardStopped {
            shard: self.shard,
            entry: self.entry.index,
            cause,
            reason: self.why.clone(),
        }
    }
}

/// A Raft group could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenRaftGroupError {
    /// An entry cannot be applied, and a retry would fail in the same way.
    #[error(transparent)]
    StoppedAt(StoppedAt),
    /// The Raft group is already open.
    #[error("the Raft group is already open")]
    AlreadyOpen,
    /// The settings contradict each other.
    #[error("invalid consensus settings: {0}")]
    Config(String),
    /// The journal and the checkpoint are inconsistent.
    #[error("recover the group: {0}")]
    Recovery(String),
    /// The checkpoint's membership is unreadable.
    #[error("read the checkpoint: {0}")]
    Checkpoint(String),
}

/// A checkpoint failed. If the disk was the cause, the node stops.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The journal failed.
    #[error("flush the journal")]
    Journal,
    /// The state machine failed.
    #[error(transparent)]
    StateMachine(#[from] StateMachineError),
    /// The Raft group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// A leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader (leader: {})", describe_leader(*leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter of this Raft group.
    #[error("replica {0} is not a voter")]
    NotVoter(ReplicaId),
    /// The connection to or from the target's node is missing.
    #[error("replica {0} is unreachable, or cannot connect to the leader")]
    NotAlive(ReplicaId),
    /// The target is too far behind.
    #[error("replica {replica} is {entries} entries behind")]
    Behind {
        /// The replica.
        replica: ReplicaId,
        /// Entries it has not flushed yet.
        entries: u64,
    },
    /// The target did not take over in time. An election follows.
    #[error("replica {0} did not take over in time")]
    TimedOut(ReplicaId),
    /// The Raft group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// A Raft group could not be initialized.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitializeError {
    /// The Raft group already has a log or a vote.
    #[error("the Raft group is already initialized")]
    Already,
    /// This replica is not among the members, or the list is empty.
    #[error("this replica is not among the initial members")]
    NotMember,
    /// The Raft group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// A membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeMembersError {
    /// This replica is not the leader.
    #[error("not the leader (leader: {})", describe_leader(*leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The change violates the rules for membership changes.
    #[error("change members: {0}")]
    Refused(String),
    /// Leadership was lost during the change, which may still take effect.
    #[error("leadership was lost during the membership change")]
    LeadershipLost,
    /// The Raft group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// A call to another node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// There is no connection to the node.
    #[error("node {node} is unreachable")]
    Unreachable {
        /// The node.
        node: NodeId,
    },
    /// The connection broke before the response arrived.
    #[error("the connection to node {node} broke")]
    Lost {
        /// The node.
        node: NodeId,
    },
    /// The node has no handler for this kind of call.
    #[error("node {node} has no handler for calls of kind {kind}")]
    NoHandler {
        /// The node.
        node: NodeId,
        /// The kind.
        kind: u32,
    },
    /// The handler returned an error with this message.
    #[error("{0}")]
    Refused(String),
    /// The deadline passed.
    #[error("the deadline passed")]
    Deadline,
}

impl CallError {
    /// Whether the call may have taken effect.
    #[must_use]
    pub const fn effect(&self) -> Effect {
        match self {
            Self::Unreachable { .. } | Self::NoHandler { .. } => Effect::None,
            Self::Lost { .. } | Self::Refused(_) | Self::Deadline => Effect::Unknown,
        }
    }
}
